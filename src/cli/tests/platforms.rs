//! Behavior that needs different code on Windows, macOS or gVisor.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::time::{Duration, UNIX_EPOCH};

use crate::files::{assert_arrived, place_with_tree, transfer};
use crate::process::{CLIENT, SERVER, Sandbox};

#[test]
fn a_receiver_waits_through_a_pause() {
    let sandbox = Sandbox::new();
    let (_receiver, to) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    let mut sender = sandbox.start(&format!("send - {to} {CLIENT}"));
    std::thread::park_timeout(Duration::from_millis(2_500));
    sender
        .child
        .stdin
        .take()
        .unwrap()
        .write_all(b"late")
        .unwrap();
    sender.finish().expect(0, "1 file");
    assert_eq!(fs::read(sandbox.path("inbox/stdin")).unwrap(), b"late");
}

#[test]
fn stdio_ends_its_output_while_its_input_is_open() {
    aqueduct_testkit::wait::with_watchdog(|| {
        let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
        let to = target.local_addr().unwrap();
        let (_server, to) = sandbox.serve(&format!("tunnel serve 127.0.0.1:0 --to {to} {SERVER}"));
        let mut client = sandbox.start(&format!("tunnel connect {to} --stdio {CLIENT}"));
        target.accept().unwrap().0.write_all(b"bye").unwrap();
        let output = io::read_to_string(client.child.stdout.as_mut().unwrap());
        assert_eq!(output.unwrap(), "bye");
        client.finish().expect(0, "");
    });
}

#[test]
fn an_archive_keeps_and_updates_times() {
    let sandbox = place_with_tree();
    for seconds in [1_000_000_000, 1_500_000_000] {
        let file = File::options().write(true).open(sandbox.path("tree/small"));
        file.unwrap()
            .set_modified(UNIX_EPOCH + Duration::from_secs(seconds))
            .unwrap();
        transfer(&sandbox, "tree --archive --resume", "").expect(0, "5 files");
        assert_arrived(&sandbox);
        for name in ["tree/small", "tree/a"] {
            let time = |side| sandbox.path(side).join(name).metadata()?.modified();
            assert_eq!(time("inbox").unwrap(), time("").unwrap(), "{name}");
        }
    }
}

/// Which names are the same depends on the file system of the temporary directory.
#[test]
fn two_names_are_both_stored_or_a_reported_conflict() {
    for [one, other] in [
        ["Notes", "notes"],
        ["caf\u{e9}", "cafe\u{301}"],
        ["Dir/x", "dir/x"],
    ] {
        let sandbox = Sandbox::new();
        for (side, name) in [("1", one), ("2", other)] {
            let path = sandbox.path(side).join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, side).unwrap();
        }
        let (code, message, content) = match sandbox.path("1").join(other).exists() {
            true => (10, "conflicts with a name", "1"),
            false => (0, "2 files", "2"),
        };
        let paths = format!("1/{one} 2/{other}").replace("/x", "");
        for flags in ["", " --resume"] {
            transfer(&sandbox, &format!("{paths}{flags}"), " --force").expect(code, message);
            let read = |name| fs::read_to_string(sandbox.path("inbox").join(name)).unwrap();
            assert_eq!([read(one), read(other)], ["1", content]);
        }
    }
}

#[cfg(windows)]
#[test]
fn wildcards_and_backslashes_work_on_the_command_line() {
    let sandbox = place_with_tree();
    transfer(&sandbox, r"tree\S*L tree\? --exclude a\b", "").expect(0, "3 files");
    transfer(&sandbox, "*.none client.pub", "").expect(3, "*.none");
    transfer(&sandbox, "- --name nul.txt", "").expect(10, "device");
}

#[test]
fn a_killed_server_is_noticed_over_either_transport() {
    let check = |flag: &str| {
        let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
        let flags = format!("--tcp --to {} {SERVER}", target.local_addr().unwrap());
        let (server, to) = sandbox.serve(&format!("tunnel serve 127.0.0.1:0 {flags}"));
        let mut client = sandbox.start(&format!("tunnel connect {to} --stdio {CLIENT}{flag}"));
        let mut accepted = target.accept().unwrap().0;
        accepted.write_all(b"!").unwrap();
        client
            .child
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut [0])
            .unwrap();
        drop(server);
        client.finish().expect(8, "connection lost");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check(" --tcp-only"));
        check("");
    });
}
