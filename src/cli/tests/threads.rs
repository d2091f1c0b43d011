//! The command under a limit on threads.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::files::{assert_arrived, place_with_tree};
use crate::process::{PROGRAM, Process, Sandbox};

/// Starts the command as a user who has no other process. The limit does not apply to root.
fn start(sandbox: &Sandbox, limit: u32, arguments: &str) -> Process {
    let (mut command, user) = (Command::new("prlimit"), 100_000 + std::process::id());
    command.args([
        &format!("--nproc={limit}"),
        "setpriv",
        &format!("--reuid={user}"),
        "./aqueduct",
    ]);
    command.env("TOKIO_WORKER_THREADS", "1");
    sandbox.start_as(command, arguments)
}

#[test]
fn a_limit_gives_a_result_or_a_clear_error() {
    let sandbox = place_with_tree();
    if std::os::unix::fs::chown(sandbox.path(""), Some(100_000), None).is_err() {
        return aqueduct_testkit::skip("changing the user needs root");
    }
    fs::set_permissions(sandbox.path(""), PermissionsExt::from_mode(0o777)).unwrap();
    fs::copy(PROGRAM, sandbox.path("aqueduct")).unwrap();
    let (_free, free) = sandbox.serve("receive 127.0.0.1:0 --into free --force --insecure");
    let mut has_arrived = false;
    for limit in 1..=9 {
        for (command, result) in [
            (format!("send tree - {free}"), "verified 6 files"),
            (format!("perf connect {free}"), "check the port"),
            (
                format!("tunnel connect localhost:{} --stdio", free.port()),
                "check the port",
            ),
            (
                "kv status --nodes 127.0.0.1:1 --timeout 1".into(),
                "no node answers",
            ),
        ] {
            let output = start(&sandbox, limit, &format!("{command} --insecure")).finish();
            let text = format!("{output:?}");
            let is_clear = text.contains(result) || text.contains("cannot start a thread");
            assert!(is_clear && !text.contains("panicked"), "{limit}: {text}");
        }
        let receiver = start(
            &sandbox,
            limit,
            "receive 127.0.0.1:0 --into inbox --force --once --insecure",
        );
        let first = receiver.wait_for("");
        if let Some(to) = first.strip_prefix("listening on ") {
            sandbox.run(&format!("send tree {to} --insecure"));
        }
        let text = format!("{first} {:?}", receiver.finish());
        has_arrived = text.contains("verified 5 files");
        assert!(
            has_arrived || text.contains("cannot start a thread"),
            "{limit}: {text}"
        );
    }
    assert!(has_arrived);
    assert_arrived(&sandbox);
}
