//! Tests the example `heartbeats` as a process.

#[expect(dead_code, reason = "the other examples' tests use the rest")]
#[path = "../programs/examples/process.rs"]
mod process;

#[test]
fn heartbeats_report_a_killed_peer() {
    let start = |arguments: [&str; 2]| process::start("heartbeats", &arguments.map(str::to_owned));
    let mut peer = start(["listen", "127.0.0.1:0"]);
    let address = peer
        .line()
        .strip_prefix("listening on ")
        .unwrap()
        .to_owned();
    let mut watcher = start(["connect", &address]);
    assert_eq!(watcher.line(), format!("{address} is up"));
    peer.kill();
    let output = watcher.finish();
    output.expect(0);
    // The verdict varies, because a busy machine may silence the peer before it is killed.
    assert!(
        output.stdout.starts_with(&format!("{address} is down")),
        "{output:?}"
    );
}
