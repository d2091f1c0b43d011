//! `aqueduct ssh`, with a script in place of ssh. `tests/shell/cli_ssh.sh` uses real ones.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;
use std::thread;

use crate::process::{Output, PROGRAM, Process, Sandbox};

/// Reports its settings, or runs its last argument after a banner.
const SSH: &str = r#"#!/bin/sh
case "$*" in *HostName=*:1%%%*|*HostName=*:1%[!%]*) echo unknown key >&2; exit 255; esac
[ "$1" != -Z ] || exec echo keys
[ "$1" != -G ] || exec printf 'hostname 127.0.0.1\nport %s\n' "$DIRECT"
case "$*" in *"-l refused"*) echo denied >&2; exit 255; esac
case "$*" in *"-l asked"*) sh -c '(echo open; sleep 20; echo still open) >dialog; :'; exit 255; esac
for command; do :; done
echo banner >&2; printf 'noise\377'
SSH_CONNECTION="127.0.0.1 1 127.0.0.1 $LOCAL" exec sh -c "$command"
"#;
const REMOTE: &str = "it's;$(remote)";

/// Starts a server that greets with `name` and then echoes. Returns its port.
fn sshd(name: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        let mut stream = listener.accept()?.0;
        stream.write_all(name.as_bytes())?;
        io::copy(&mut &stream, &mut &stream)
    });
    port.to_string()
}

fn run(flags: &str) -> Output {
    run_with("SSH-tunnel", flags)
}

fn run_with(greeting: &'static str, flags: &str) -> Output {
    let sandbox = Sandbox::new();
    let mut process = start(&sandbox, greeting, &format!("--stdio {flags}"));
    // A process that fails may have ended already.
    let _ = process.child.stdin.take().unwrap().write_all(b" echo");
    process.finish()
}

fn start(sandbox: &Sandbox, greeting: &'static str, flags: &str) -> Process {
    let mut command = Command::new(PROGRAM);
    fs::write(sandbox.path("ssh"), SSH).unwrap();
    fs::set_permissions(sandbox.path("ssh"), PermissionsExt::from_mode(0o755)).unwrap();
    symlink(PROGRAM, sandbox.path(REMOTE)).unwrap();
    fs::create_dir_all(sandbox.path(".cargo/bin")).unwrap();
    symlink(PROGRAM, sandbox.path(".cargo/bin/aqueduct")).unwrap();
    command
        .env("HOME", sandbox.path(""))
        .env_remove("CARGO_HOME");
    command.env(
        "PATH",
        format!("{}:/bin:/usr/bin", sandbox.path("").display()),
    );
    command.envs([("DIRECT", sshd("direct")), ("LOCAL", sshd(greeting))]);
    sandbox.start_as(command, &format!("ssh {flags} host"))
}

#[test]
fn the_tunnel_opens_despite_a_banner_and_an_odd_path() {
    let output = run(&format!("--no-fallback --remote-path {REMOTE}"));
    assert_eq!(output.expect(0, ""), "SSH-tunnel echo");
}

#[test]
fn a_failure_names_its_remedy_and_continues_unless_forbidden() {
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    for (flags, remedy) in [
        ("--remote-path missing".into(), "install it"),
        ("--remote-path true".into(), "banner"),
        (format!("--remote-path {REMOTE} --ports {port}"), "widen"),
    ] {
        assert_eq!(run(&flags).expect(0, remedy), "direct echo");
        assert_eq!(run(&format!("{flags} --no-fallback")).expect(7, remedy), "");
    }
}

#[test]
fn the_server_is_found_where_cargo_installs_it() {
    assert_eq!(run("--no-fallback").expect(0, ""), "SSH-tunnel echo");
}

#[test]
fn the_caller_gets_tcp_if_sshd_refuses_its_own_host() {
    let output = run_with("Not allowed at this time\r\n", "-4");
    assert_eq!(
        output.expect(0, "its own sshd, which answered: Not allowed at this time"),
        "direct echo"
    );
}

#[test]
fn the_caller_may_log_in_where_its_proxy_cannot() {
    assert_eq!(run("-l refused").expect(0, "denied"), "direct echo");
    assert_eq!(run("--no-fallback -l refused").expect(255, "denied"), "");
}

#[test]
fn a_host_name_may_have_a_zone() {
    for host in ["fe80::1%eth0", "fe80::1%%eth0"] {
        let output = run(&format!("--no-fallback -o HostName={host}"));
        assert_eq!(output.expect(0, ""), "SSH-tunnel echo");
    }
}

#[test]
fn listing_the_keys_opens_no_tunnel() {
    let sandbox = Sandbox::new();
    let listing = start(&sandbox, "", "--no-fallback --remote-path missing -Z");
    assert_eq!(listing.finish().expect(0, ""), "keys\n");
}

#[test]
fn an_interrupt_ends_the_dialog_of_the_first_login() {
    let sandbox = Sandbox::new();
    let dialog = sandbox.path("dialog");
    assert!(
        Command::new("mkfifo")
            .arg(&dialog)
            .status()
            .unwrap()
            .success()
    );
    let client = start(&sandbox, "", "-l asked");
    let mut lines = BufReader::new(fs::File::open(dialog).unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "open");
    client.signal("INT");
    assert_eq!(lines.next().transpose().unwrap(), None);
}
