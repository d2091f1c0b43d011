//! The `--tcp` and `--tcp-only` flags.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use crate::outage::{pause, start_endless};
use crate::process::{CLIENT, SERVER, Sandbox, content};
use crate::store::free_addresses;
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
    let sandbox = Sandbox::new();
    let taken = free_addresses(7_000)
        .find_map(|it| TcpListener::bind(it).ok())
        .unwrap();

    let at = taken.local_addr().unwrap();
    let server = sandbox.start(&format!("tunnel serve {at} --to {at} --tcp {SERVER}"));
    server
        .finish()
        .expect(1, &format!("cannot open the TCP port at {at}"));
}

/// Forwards one TCP connection, so slowly toward `to` that data waits in the client's socket.
fn slow_tcp_relay(to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let socket = socket2::SockRef::from(&listener);
    socket.set_recv_buffer_size(16 << 10).unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        let (near, far) = (
            listener.accept().unwrap().0,
            TcpStream::connect(to).unwrap(),
        );
        thread::scope(|scope| {
            scope.spawn(|| {
                let _ = io::copy(&mut &far, &mut &near);
                near.shutdown(Shutdown::Write)
            });
            let mut buffer = [0; 16 << 10];
            while let Ok(len @ 1..) = (&near).read(&mut buffer) {
                let _ = (&far).write_all(&buffer[..len]);
                pause(Duration::from_millis(5));
            }
            let _ = far.shutdown(Shutdown::Both);
        });
    });
    address
}

#[test]
fn exit_delivers_a_reset_behind_data() {
    let sandbox = Sandbox::new();
    let (receiver, at) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox --tcp {SERVER}"));
    let arguments = format!("{} --tcp-only {CLIENT}", slow_tcp_relay(at));
    let sender = start_endless(&sandbox, "a", &arguments);
    let start = Instant::now();
    receiver.signal("INT");
    sender.finish().expect(8, "the receiver has closed");
    receiver.finish().expect(130, "interrupted");
    assert!(start.elapsed() < Duration::from_secs(4));
}

/// A TCP connection to its own port would make it dial again, without end.
#[test]
fn tunnel_does_not_fall_back_to_its_own_listener() {
    let (sandbox, target) = (Sandbox::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let mut free = free_addresses(8_000).filter(|it| TcpListener::bind(it).is_ok());
    let (at, to) = (free.next().unwrap(), target.local_addr().unwrap());
    let connect = |listen: &str, flags: &str| {
        let (port, limit) = (at.port(), "--max-connections 8");
        let command = format!("tunnel connect {at} --listen {listen}:{port} {limit} {flags}");
        sandbox.serve(&command).0
    };
    for (listen, flags, cause) in [
        ("127.0.0.1", "--insecure", "refused"),
        ("0.0.0.0", "--insecure", "refused"),
        ("127.0.0.1", "--insecure --tcp-only", "own --listen"),
    ] {
        let client = connect(listen, flags);
        let line = client.wait_for("cannot connect");
        assert!(line.contains("warning: ") && line.contains(cause), "{line}");
        client.signal("TERM");
        client.finish().expect_without(0, "cannot connect");
    }
    // The server may have the UDP port of that number.
    let _server = sandbox.serve(&format!("tunnel serve {at} --to {to} {SERVER}"));
    let _client = connect("127.0.0.1", CLIENT);
    let [near, far] = open_through(at, &target);
    pass(&near, &far, 1 << 10);
}
