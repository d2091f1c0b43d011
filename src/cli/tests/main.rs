//! The `aqueduct` command as its users run it. `tests/shell/cli_programs.sh` adds real programs and
//! paths.

#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, unused_imports, reason = "some tests need Linux")
)]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::disallowed_methods, reason = "processes run in real time")]

// The modules and tests for Unix need its signals, modes, links or shell.
#[cfg(unix)]
mod allow;
#[cfg(unix)]
mod backup;
#[cfg(unix)]
mod blocked_log;
mod callers;
#[cfg(unix)]
mod cluster;
#[cfg(unix)]
mod control_plane;
#[cfg(target_os = "linux")]
mod dead_peer;
#[cfg(target_os = "linux")]
mod disk;
mod files;
#[cfg(unix)]
mod help;
#[cfg(target_os = "linux")]
mod hung_disk;
#[cfg(unix)]
mod lines;
mod logs;
mod messages;
mod metrics;
mod mismatch;
mod names;
mod namespace;
mod outage;
#[cfg(target_os = "linux")]
mod overload;
mod perf;
mod platforms;
mod process;
#[cfg(unix)]
mod remedies;
#[cfg(target_os = "linux")]
mod restart;
#[cfg(target_os = "linux")]
mod service;
#[cfg(unix)]
mod services;
#[cfg(target_os = "linux")]
mod signals;
#[cfg(unix)]
mod ssh;
#[cfg(unix)]
mod store;
mod stored;
#[cfg(unix)]
mod tcp;
#[cfg(target_os = "linux")]
mod terminal;
#[cfg(target_os = "linux")]
mod threads;
#[cfg(unix)]
mod trees;
mod tunnel;
#[cfg(target_os = "linux")]
mod watched;

use process::Sandbox;

/// Returns the words of each subcommand, and whether it has further ones. The first has no words.
fn subcommands() -> Vec<(String, bool)> {
    fn walk(words: &str, command: &clap::Command, found: &mut Vec<(String, bool)>) {
        found.push((words.trim().into(), command.has_subcommands()));
        for it in command.get_subcommands() {
            walk(&format!("{words} {}", it.get_name()), it, found);
        }
    }
    let mut found = Vec::new();
    walk("", &aqueduct_cli::definition(), &mut found);
    found
}

#[test]
fn every_network_command_needs_keys_or_insecure() {
    let sandbox = Sandbox::new();
    for command in [
        "tunnel serve 127.0.0.1:0 --to 127.0.0.1:1",
        "tunnel connect 127.0.0.1:1 --stdio",
        "send . 127.0.0.1:1",
        "receive 127.0.0.1:0 --into inbox",
        "perf serve 127.0.0.1:0",
        "perf connect 127.0.0.1:1",
        "kv get a",
        "kv node --id 1 --listen 127.0.0.1:0 --data n1",
        "chain get a",
    ] {
        sandbox.run(command).expect(2, "--insecure");
        sandbox
            .run(&format!("{command} --insecure --key server"))
            .expect(2, "cannot be used with");
    }
    sandbox
        .run("send . 127.0.0.1:1 --key server.pub --peer server.pub")
        .expect(2, "this is a public key");
    sandbox.run("keygen server").expect(1, "exists");
}

#[cfg(unix)]
#[test]
fn world_readable_private_key_causes_a_warning() {
    use std::os::unix::fs::PermissionsExt;
    let (sandbox, command) = (
        Sandbox::new(),
        "send missing 127.0.0.1:1 --key client --peer server.pub",
    );
    sandbox.run(command).expect_without(3, "warning");
    std::fs::set_permissions(sandbox.path("client"), PermissionsExt::from_mode(0o644)).unwrap();
    sandbox.run(command).expect(3, "chmod 600 client");
}

#[test]
fn command_prints_version_completions_and_dissector() {
    let sandbox = Sandbox::new();
    for (command, expected) in [
        ("--version", concat!("aqueduct ", env!("CARGO_PKG_VERSION"))),
        ("--help", "Exit codes:"),
        ("completions bash", "--insecure"),
        ("completions zsh", "#compdef aqueduct"),
        ("dissector", "register_heuristic"),
    ] {
        assert!(
            sandbox.run(command).expect(0, "").contains(expected),
            "{command}"
        );
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_server_under_nohup_outlives_its_terminal() {
    let (sandbox, mut nohup) = (Sandbox::new(), std::process::Command::new("nohup"));
    nohup.arg(process::PROGRAM);
    let server = sandbox.start_as(nohup, "receive 127.0.0.1:0 --into inbox --insecure");
    let address = server
        .wait_for("listening on ")
        .replace("listening on ", "");
    server.signal("HUP");
    sandbox
        .run(&format!("send client.pub {address} --insecure"))
        .expect(0, "1 file");
}

/// Other systems have no `/proc/self/status`.
#[cfg(target_os = "linux")]
#[test]
fn nohup_is_respected_without_proc() {
    if !namespace::enter() {
        return;
    }
    let mut mount = std::process::Command::new("mount");
    assert!(
        mount
            .args(["-t", "tmpfs", "none", "/proc"])
            .status()
            .unwrap()
            .success()
    );
    a_server_under_nohup_outlives_its_terminal();
    let sandbox = Sandbox::new();
    let (server, _) = sandbox.serve("tunnel serve 127.0.0.1:0 --to 127.0.0.1:1 --insecure");
    server.signal("HUP");
    server.finish().expect(130, "stopped by SIGHUP");
}

#[test]
fn key_flags_are_repeated_or_separated_by_commas() {
    let sandbox = Sandbox::new();
    let allow = "--allow server.pub,unknown.pub --allow client.pub";
    let (_receiver, address) = sandbox.serve(&format!(
        "receive 127.0.0.1:0 --into inbox --force --key server {allow}"
    ));
    for peer in ["unknown.pub,server.pub", "server.pub --peer unknown.pub"] {
        let command = format!("send client.pub {address} --key client --peer {peer}");
        sandbox.run(&command).expect(0, "1 file");
    }
}

#[test]
fn plot_draws_what_trace_records() {
    let sandbox = Sandbox::new();
    std::fs::write(sandbox.path("file"), process::content(100_000)).unwrap();
    let (receiver, address) =
        sandbox.serve("receive 127.0.0.1:0 --into inbox --once --insecure --trace traces/in");
    let send = |to| sandbox.run(&format!("send file {address} --insecure --trace {to}"));
    send("file/below").expect(2, "cannot write traces");
    send("traces/out").expect(0, "1 file");
    receiver.finish().expect(0, "1 file");
    for directory in ["traces/in", "traces/out"] {
        let mut files = std::fs::read_dir(sandbox.path(directory)).unwrap();
        let trace = files.next().unwrap().unwrap().path();
        let text = std::fs::read_to_string(&trace).unwrap();
        assert!(text.matches("\"stream\"").count() > 2 && text.ends_with('\n'));
        let command = format!("plot {} -o {directory}.svg", trace.display());
        sandbox.run(&command).expect(0, "");
        let svg = std::fs::read_to_string(sandbox.path(&format!("{directory}.svg")));
        assert!(svg.unwrap().contains("<polyline"));
    }
    sandbox
        .run("plot traces/out -o one.svg")
        .expect_without(0, "largest");
    std::fs::write(sandbox.path("traces/out/short.sqlog"), "x").unwrap();
    sandbox
        .run("plot traces/out -o two.svg")
        .expect(0, "client.sqlog, the largest of 2");
    let read = |name| std::fs::read(sandbox.path(name)).unwrap();
    assert!(["one.svg", "two.svg"].map(read) == ["traces/out.svg"; 2].map(read));
    sandbox
        .run("plot traces -o none.svg")
        .expect(1, "no .sqlog file");
}
