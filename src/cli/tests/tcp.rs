//! The `--tcp` and `--tcp-only` flags.

use std::net::TcpListener;

use crate::process::{CLIENT, SERVER, Sandbox, content};
use crate::tunnel::{open_through, pass};

#[test]
fn tunnel_logs_its_use_of_tcp() {
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let to = target.local_addr().unwrap();
    let (server, at) = sandbox.serve(&format!(
        "tunnel serve 127.0.0.1:0 --to {to} --tcp {SERVER}"
    ));
    let connect = format!("tunnel connect {at} --listen 127.0.0.1:0 --tcp-only {CLIENT}");
    let (client, entrance) = sandbox.serve(&connect);
    let [near, far] = open_through(entrance, &target);
    pass(&near, &far, 1 << 20);
    client.wait_for("using TCP");
    server.wait_for("using TCP");
}

#[test]
fn tcp_only_needs_a_receiver_with_tcp() {
    let sandbox = Sandbox::new();
    std::fs::write(sandbox.path("file"), content(1 << 20)).unwrap();
    let refused = "refused the TCP connection; check the address, and that the server has --tcp";
    for (flag, code, message) in [("", 7, refused), (" --tcp", 0, "using TCP")] {
        let (receiver, at) =
            sandbox.serve(&format!("receive 127.0.0.1:0 --into in {SERVER}{flag}"));
        let sender = sandbox.start(&format!("send file {at} --tcp-only {CLIENT}"));
        sender.finish().expect(code, message);
        if code == 0 {
            receiver.wait_for("using TCP");
        } else {
            let tunnel = format!("tunnel connect {at} --stdio --tcp-only {CLIENT}");
            sandbox.run(&tunnel).expect(code, message);
        }
    }
    assert!(std::fs::read(sandbox.path("in/file")).unwrap() == content(1 << 20));
}

#[test]
fn taken_tcp_port_is_named_in_the_error() {
    let (sandbox, taken) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let at = taken.local_addr().unwrap();
    let server = sandbox.start(&format!("tunnel serve {at} --to {at} --tcp {SERVER}"));
    server
        .finish()
        .expect(1, &format!("cannot open the TCP port at {at}"));
}
