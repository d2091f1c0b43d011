//! Handovers on loopback. The old endpoint stays open, so a new listener in the same process takes
//! over its socket as another process would.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, UdpSocket};
use std::thread;
use std::time::Duration;

use aqueduct::{Endpoint, Listener, Stream};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::eventually;

use super::TIMEOUT;
use crate::address_change::remote_config;
use crate::isolated;
use crate::process::spawn_reader;

const ANY: &str = "127.0.0.1:0";
const DELAY: Duration = Duration::from_millis(100);

fn listening() -> (Endpoint, Listener, SocketAddr) {
    let endpoint = Endpoint::bind(ANY).expect("a free port");
    let listener = endpoint.listen().expect("the first");
    let at = endpoint.local_addr().expect("bound");
    (endpoint, listener, at)
}

fn replace(listener: Listener) -> Listener {
    let at = listener.local_addr().expect("bound");
    drop(listener);
    Listener::bind(at).expect("the port is offered")
}

fn slow_relay(to: SocketAddr) -> Relay {
    let impairments = Impairments {
        delay: DELAY,
        ..Impairments::default()
    };
    Relay::start(to, impairments)
}

fn exchange(client: &Stream, server: &Stream) {
    for (mut from, mut to) in [(client, server), (server, client)] {
        let mut got = [0; 4];
        from.write_all(b"ping").expect("open");
        to.set_read_timeout(Some(TIMEOUT)).expect("valid");
        to.read_exact(&mut got).expect("open");
        assert_eq!(&got, b"ping");
    }
}

#[test]
fn old_endpoint_still_opens_connections() {
    isolated(|| {
        let (old, listener, at) = listening();
        let (peer, peer_listener, peer_at) = listening();
        let new = replace(listener);
        for _ in 0..100 {
            let client = old.connect(peer_at).expect("a listener");
            exchange(&client, &peer_listener.accept().expect("a connection").0);
        }
        let client = peer.connect(at).expect("a listener");
        exchange(&client, &new.accept().expect("a connection").0);
        thread::scope(|scope| {
            let theirs = scope.spawn(|| peer.connect_rendezvous(at, 9).expect("a peer"));
            let ours = old.connect_rendezvous(peer_at, 9).expect("a peer");
            exchange(&ours, &theirs.join().expect("no panic"));
        });
        let closed = UdpSocket::bind(ANY).and_then(|it| it.local_addr());
        let refused = old.connect(closed.expect("a port")).expect_err("closed");
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn endpoint_listens_again_unless_replaced() {
    isolated(|| {
        let (old, listener, at) = listening();
        let in_use = |bound: std::io::Result<Listener>| bound.expect_err("taken").kind();
        drop(listener);
        let listener = old.listen().expect("the port is still its own");
        assert_eq!(in_use(Listener::bind(at)), ErrorKind::AddrInUse);
        let new = replace(listener);
        assert_eq!(in_use(old.listen()), ErrorKind::AddrInUse);
        drop(new);
        eventually("the port returns", || old.listen().is_ok());
    });
}

#[test]
fn application_socket_is_not_handed_over() {
    isolated(|| {
        let socket = UdpSocket::bind(ANY).expect("a free port");
        let at = socket.local_addr().expect("bound");
        let endpoint = Endpoint::from_socket(socket).expect("bound");
        drop(endpoint.listen().expect("the first"));
        let error = Listener::bind(at).expect_err("others may listen on it");
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
    });
}

#[test]
fn draining_stream_follows_an_address_change() {
    isolated(|| {
        let old = Endpoint::builder().config(remote_config()).bind(ANY);
        let old = old.expect("a free port");
        let listener = old.listen().expect("the first");
        let relay = Relay::start(old.local_addr().expect("bound"), Impairments::default());
        let client = Stream::connect(relay.local_addr()).expect("a listener");
        let (server, _) = listener.accept().expect("a connection");
        exchange(&client, &server);
        let _new = replace(listener);
        relay.rebind();
        (0..10).for_each(|_| exchange(&client, &server));
    });
}

#[test]
fn draining_stream_detects_a_killed_peer() {
    isolated(|| {
        for is_restarted in [false, true] {
            let (old, listener, _) = listening();
            let (mut child, to) = spawn_reader(ANY.parse().expect("an address"));
            let mut stream = old.connect(to).expect("the child listens");
            stream.write_all(b"hello").expect("open");
            let read = stream.wait_delivered(aqueduct::Delivered::Read, TIMEOUT);
            read.expect("the child reads");
            let _new = replace(listener);
            child.kill().expect("SIGKILL");
            child.wait().expect("it is gone");
            // A new listener answers with UNKNOWN, and a closed port with ICMP.
            let _peer = is_restarted.then(|| Listener::bind(to).expect("a free port"));
            stream.write_all(b"still there?").expect("open");
            stream.set_read_timeout(Some(TIMEOUT)).expect("valid");
            let error = stream.read(&mut [0]).expect_err("no peer");
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        }
    });
}

#[test]
fn handshake_across_a_restart_fails_promptly() {
    isolated(|| {
        let (_old, listener, at) = listening();
        let relay = slow_relay(at);
        let mut client = Stream::connect(relay.local_addr()).expect("a listener");
        let _new = replace(listener);
        client.set_read_timeout(Some(30 * DELAY)).expect("valid");
        let error = client.read(&mut [0]).expect_err("never accepted");
        assert_ne!(error.kind(), ErrorKind::WouldBlock);
        assert_ne!(error.kind(), ErrorKind::TimedOut);
    });
}

#[test]
fn time_wait_outlasts_a_restart() {
    isolated(|| {
        let (old, listener, at) = listening();
        let relay = slow_relay(at);
        let mut client = Stream::connect(relay.local_addr()).expect("a listener");
        let (server, _) = listener.accept().expect("a connection");
        server.shutdown(Shutdown::Write).expect("open");
        assert_eq!(client.read(&mut [0]).expect("a clean EOF"), 0);
        client.write_all(b"last").expect("open");
        client.shutdown(Shutdown::Write).expect("open");
        // Lose the final ACK, so that the client retransmits.
        thread::park_timeout(DELAY / 2);
        relay.cut(true);
        let mut got = Vec::new();
        (&server).read_to_end(&mut got).expect("a clean EOF");
        drop(server);
        assert!(old.wait_idle(TIMEOUT));
        let _new = replace(listener);
        thread::park_timeout(DELAY / 2);
        relay.cut(false);
        client.close(TIMEOUT).expect("acknowledged");
        assert_eq!(got, b"last");
    });
}

#[test]
fn restarts_leave_no_descriptors_or_threads() {
    crate::isolated_with_limit(128, || {
        let count = |what| std::fs::read_dir(format!("/proc/self/{what}")).map(Iterator::count);
        let usage = || ["fd", "task"].map(|what| count(what).expect("/proc"));
        let (endpoint, listener, at) = listening();
        let mut current = (endpoint, listener);
        let before = usage();
        for _ in 0..100 {
            let (_old, listener) = current;
            drop(listener);
            let endpoint = Endpoint::bind(at).expect("the port is offered");
            let listener = endpoint.listen().expect("the first");
            current = (endpoint, listener);
        }
        eventually("only the last one is left", || usage() == before);
    });
}
