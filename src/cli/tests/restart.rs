//! A server that takes over the port of a draining one, in other PID and user namespaces.

use std::net::TcpListener;
use std::process::Command;

use crate::namespace::enter;
use crate::process::{CLIENT, PROGRAM, SERVER, Sandbox};
use crate::tunnel::{open_through, pass};

/// Starts each server under `unshare` with its flags, and awaits a line from the new one.
fn restart(old: &[&str], new: &[&str], awaited: &str) {
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let to = target.local_addr().unwrap();
    let serve = |flags| {
        let mut command = Command::new("unshare");
        command.args(flags).arg(PROGRAM);
        sandbox.start_as(
            command,
            &format!("tunnel serve 127.0.0.1:4000 --to {to} {SERVER}"),
        )
    };
    let old = serve(old);
    old.wait_for("listening on");
    let connect = format!("tunnel connect 127.0.0.1:4000 --listen 127.0.0.1:0 {CLIENT}");
    let (_client, entrance) = sandbox.serve(&connect);
    let [near, far] = open_through(entrance, &target);
    old.signal("TERM");
    old.wait_for("draining");
    let new = serve(new);
    let line = new.wait_for("127.0.0.1:4000");
    assert!(line.contains(awaited), "{line}");
    pass(&near, &far, 10_000);
}

#[test]
fn port_passes_to_another_pid_namespace() {
    if enter() {
        restart(&[], &["--pid", "--kill-child"], "listening on");
    }
}

#[test]
fn port_does_not_pass_where_other_users_have_the_same_id() {
    if enter() {
        let nobody = ["--map-user=65534"];
        restart(&nobody, &nobody, "its user cannot be identified");
        restart(&nobody, &[], "cannot listen");
    }
}
