//! SIGINT and SIGTERM end every subcommand, whatever it waits for.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::UdpSocket;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::process::Command;

use aqueduct_testkit::wait::eventually;

use crate::namespace::enter;
use crate::process::{PROGRAM, Process, Sandbox, TIMEOUT, content};

/// The arguments with which each subcommand waits, and its exit code if it chooses one itself.
///
/// `PEER` never responds, `pipe` never has data, and both outputs are blocked.
const WAITS: &[(&str, &str, Option<i32>)] = &[
    ("ssh", "host", None),
    ("keygen", "keySIGNAL", None),
    (
        "tunnel serve",
        "127.0.0.1:0 --to PEER --key pipe --allow client.pub",
        None,
    ),
    ("tunnel connect", "PEER --stdio --insecure", Some(130)),
    ("send", "client.pub PEER --insecure", Some(130)),
    ("receive", "127.0.0.1:0 --into inbox --insecure", Some(130)),
    ("perf serve", "127.0.0.1:0 --insecure", None),
    ("perf connect", "PEER --insecure", None),
    (
        "kv node",
        "--id 1 --listen 127.0.0.1:0 --data n --key pipe --node-key 1=server.pub --allow client.pub",
        None,
    ),
    ("kv get", "a NODES", None),
    ("kv list", "NODES", None),
    ("kv watch", "a NODES", None),
    ("kv put", "a b NODES", None),
    ("kv delete", "a NODES", None),
    ("kv cas", "a b c NODES", None),
    ("kv write-once", "a b NODES", None),
    (
        "kv lock",
        "a --nodes PEER --key pipe --peer server.pub",
        None,
    ),
    (
        "kv elect",
        "a b --nodes PEER --key pipe --peer server.pub",
        None,
    ),
    ("kv lease grant", "10 NODES", None),
    ("kv lease renew", "1 NODES", None),
    ("kv lease revoke", "1 NODES", None),
    ("kv status", "NODES", None),
    ("kv health", "NODES", None),
    ("kv add-learner", "2 PEER NODES", None),
    ("kv remove-learner", "2 NODES", None),
    ("kv change-membership", "1 NODES", None),
    ("kv replace-member", "2 NODES", None),
    ("kv set-address", "2 PEER NODES", None),
    ("kv backup", "file NODES", None),
    ("kv restore", "pipe --id 1 --data r --join 1=PEER", None),
    (
        "kv recover",
        "--id 1 --data r --key pipe --peer server.pub",
        None,
    ),
    ("kv bench", "NODES", None),
    ("kv demo", "--port 65535", None),
    (
        "chain control",
        "--id 1 --control 127.0.0.1:7001 --data c --key pipe --node-key 1=server.pub --allow client.pub",
        None,
    ),
    (
        "chain node",
        "--id 1 --listen 127.0.0.1:0 --data n --key pipe --node-key 1=server.pub --peer server.pub --allow client.pub",
        None,
    ),
    ("chain put", "a b CONTROL", None),
    ("chain get", "a CONTROL", None),
    ("chain delete", "a CONTROL", None),
    ("chain cas", "a b c CONTROL", None),
    ("chain status", "CONTROL", None),
    ("chain bench", "CONTROL", None),
    ("chain demo", "--port 65535", None),
    ("plot", "pipe -o plot.svg", None),
    ("completions", "bash", None),
    ("man", "pipe", None),
    ("dissector", "", None),
];

fn make_pipe(sandbox: &Sandbox) -> File {
    let mut command = Command::new("mkfifo");
    assert!(
        command
            .arg(sandbox.path("pipe"))
            .status()
            .unwrap()
            .success()
    );
    let mut options = File::options();
    (options.read(true).write(true).open(sandbox.path("pipe"))).unwrap()
}

/// Returns a socket that takes no more data, and its peer.
fn blocked() -> (UnixStream, UnixStream) {
    let (mut writer, reader) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write(&[b'.'; 4_096]).is_ok() {}
    writer.set_nonblocking(false).unwrap();
    (writer, reader)
}

/// Returns whether all threads of a process are asleep, and it handles SIGTERM.
fn is_waiting(id: &str) -> Option<bool> {
    let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let caught = status.lines().find_map(|it| it.strip_prefix("SigCgt:"))?;
    let mut threads = fs::read_dir(format!("/proc/{id}/task")).ok()?.flatten();
    let is_asleep = threads.all(|it| {
        fs::read_to_string(it.path().join("status")).is_ok_and(|it| it.contains("State:\tS"))
    });
    Some(is_asleep && u64::from_str_radix(caught.trim(), 16).ok()? >> 14 & 1 == 1)
}

/// Starts the command as the first process of a PID namespace. Returns its ID too, once it waits.
fn start_first(sandbox: &Sandbox, output: &UnixStream, arguments: &str) -> (Process, String) {
    let mut command = Command::new("unshare");
    command.args(["--pid", "--kill-child", PROGRAM]);
    command.env(
        "PATH",
        format!("{}:/usr/bin:/bin", sandbox.path("").display()),
    );
    let outputs = [(); 2].map(|()| OwnedFd::from(output.try_clone().unwrap()).into());
    let outer = sandbox.start_as_writing_to(command, outputs, arguments.trim());
    let children = format!("/proc/{0}/task/{0}/children", outer.child.id());
    let id = || fs::read_to_string(&children).unwrap().trim().to_owned();
    eventually(arguments, || is_waiting(&id()) == Some(true));
    (outer, id())
}

fn exit_code(mut process: Process, what: &str) -> Option<i32> {
    eventually(what, || process.child.try_wait().unwrap().is_some());
    process.child.wait().unwrap().code()
}

#[test]
fn every_subcommand_stops_as_a_first_process() {
    let all = crate::subcommands().into_iter();
    let all = Vec::from_iter(all.filter(|it| !it.1).map(|it| it.0));
    assert_eq!(all, Vec::from_iter(WAITS.iter().map(|it| it.0)));
    if !enter() {
        return;
    }
    let (sandbox, (output, _reader)) = (Sandbox::new(), blocked());
    let (_pipe, _peer) = (make_pipe(&sandbox), UdpSocket::bind("127.0.0.1:9").unwrap());
    fs::write(sandbox.path("ssh"), "#!/bin/sh\nread line <pipe\n").unwrap();
    fs::set_permissions(sandbox.path("ssh"), PermissionsExt::from_mode(0o755)).unwrap();
    for (name, arguments, code) in WAITS {
        let started = [("INT", 130), ("TERM", 143)].map(|(signal, usual)| {
            let line = format!("{name} {arguments}")
                .replace("NODES", "--nodes PEER --timeout 600 --insecure")
                .replace("CONTROL", "--control PEER --timeout 600 --insecure")
                .replace("PEER", "127.0.0.1:9")
                .replace("SIGNAL", signal);
            let (outer, id) = start_first(&sandbox, &output, &line);
            let mut kill = Command::new("kill");
            assert!(kill.args(["-s", signal, &id]).status().unwrap().success());
            (outer, usual)
        });
        for (outer, usual) in started {
            let found = exit_code(outer, name);
            // A command that has not come as far as its own cleanup has the usual code.
            assert!(
                found == Some(usual) || found == code.or(Some(usual)),
                "{name}: {found:?}"
            );
        }
    }
}

#[test]
fn signal_ends_a_transfer_in_every_phase() {
    let (sandbox, peer) = (Sandbox::new(), UdpSocket::bind("127.0.0.1:0").unwrap());
    let to = peer.local_addr().unwrap();
    let connecting = sandbox.start(&format!("send client.pub {to} --insecure"));
    peer.set_read_timeout(Some(TIMEOUT)).unwrap();
    peer.recv(&mut [0; 2_000]).unwrap();
    connecting.signal("INT");
    connecting.finish().expect(130, "error: interrupted");

    // The receiver's output is never read to its end, and the sender's input never ends.
    let (mut writing, to) = sandbox.serve("receive 127.0.0.1:0 --stdout --insecure");
    let mut reading = sandbox.start(&format!("send - {to} --insecure"));
    let input = reading.child.stdin.as_mut().unwrap();
    input.write_all(&content(300_000)).unwrap();
    let output = writing.child.stdout.as_mut().unwrap();
    output.read_exact(&mut [0]).unwrap();
    for (process, name) in [(reading, "send"), (writing, "receive")] {
        process.signal("TERM");
        assert_eq!(exit_code(process, name), Some(130));
    }
}

/// A supervisor takes death by its own signal for a clean stop, and a shell ends a loop after it.
#[test]
fn signal_ends_a_server_that_is_still_starting() {
    use std::os::unix::process::ExitStatusExt;

    let sandbox = Sandbox::new();
    drop(make_pipe(&sandbox));
    let starting = WAITS.iter().filter(|it| it.1.contains("--key pipe"));
    for (name, arguments, _) in starting {
        let line = format!("{name} {arguments}").replace("PEER", "127.0.0.1:9");
        let mut process = sandbox.start(&line);
        // This returns once the command has opened its key.
        let _key = File::create(sandbox.path("pipe")).unwrap();
        process.signal("TERM");
        eventually(name, || process.child.try_wait().unwrap().is_some());
        assert_eq!(process.child.wait().unwrap().signal(), Some(15), "{name}");
    }
}
