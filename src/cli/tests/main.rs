//! The `aqueduct` command as its users run it. `tests/shell/cli_programs.sh` adds real programs and
//! paths.

#![cfg(unix)]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::disallowed_methods, reason = "processes run in real time")]

mod allow;
mod cluster;
mod control_plane;
mod files;
mod lines;
mod names;
mod namespace;
mod outage;
mod perf;
mod process;
mod services;
mod store;
mod tcp;
mod trees;
mod tunnel;

use process::Sandbox;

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
