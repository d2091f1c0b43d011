//! Tests over real sockets in which the client's port changes during a transfer (NAT rebinding).

use std::io::{Read, Write};
use std::net::Shutdown;
use std::thread;
use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::protocol::congestion::Congestion;
use aqueduct::{Listener, Stream};
use aqueduct_testkit::cases;
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::{assert_bytes, bytes, each_ip};

/// The size of a transfer, in bytes. The client's port changes `CHANGES` times during it.
const BYTES: usize = 32 << 20;
const CHANGES: usize = 8;

/// Returns the configuration for a server behind a relay that stands for a NAT on another host. On
/// loopback, the closed port would be believed within 30 ms, and a client can be silent for longer.
pub(crate) fn remote_config() -> Config {
    Config::default().with_unreachable_timeout(Config::default().unreachable_timeout())
}

/// The client uploads, and the relay moves it to a new source port after each chunk.
#[test]
fn upload_survives_nat_rebinding() {
    each_ip(|addr| {
        let listener = Listener::bind_with(addr, &remote_config()).expect("a free port");
        let relay = Relay::start(
            listener.local_addr().expect("bound"),
            Impairments::default(),
        );
        let mut client =
            Stream::connect(relay.local_addr()).expect("the relay leads to a listener");
        let (mut server, peer) = listener.accept().expect("a connection");
        let reader = thread::spawn(move || {
            let mut got = Vec::new();
            server.read_to_end(&mut got).expect("a clean EOF");
            let now = server.peer_addr().expect("open");
            (got, now)
        });
        for chunk in bytes(3, BYTES).chunks(BYTES / CHANGES) {
            client.write_all(chunk).expect("open");
            relay.rebind();
        }
        client.shutdown(Shutdown::Write).expect("open");
        let (got, peer_now) = reader.join().expect("no panic");
        assert_eq!(got.len(), BYTES);
        assert_bytes(3, &got);
        assert_eq!(peer_now, peer, "the peer address stays that of `accept`");
        println!(
            "{CHANGES} new ports under {BYTES} bytes up: {:?}",
            client.info().srtt
        );
    });
}

/// The client requests each chunk from a new source port, and the server must reply to that port.
#[test]
fn server_replies_to_each_new_client_port() {
    each_ip(|addr| {
        let listener = Listener::bind_with(addr, &remote_config()).expect("a free port");
        let relay = Relay::start(
            listener.local_addr().expect("bound"),
            Impairments::default(),
        );
        let mut client =
            Stream::connect(relay.local_addr()).expect("the relay leads to a listener");
        let (mut server, _) = listener.accept().expect("a connection");
        let sender = thread::spawn(move || {
            let data = bytes(4, BYTES);
            let mut request = [0];
            for chunk in data.chunks(BYTES / CHANGES) {
                server.read_exact(&mut request).expect("open");
                server.write_all(chunk).expect("open");
            }
        });
        let mut got = vec![0; BYTES];
        for chunk in got.chunks_mut(BYTES / CHANGES) {
            relay.rebind();
            client.write_all(b"?").expect("open");
            client.read_exact(chunk).expect("open");
        }
        assert_bytes(4, &got);
        sender.join().expect("no panic");
    });
}

/// The client only reads. When the download stalls, the client sends a probe, from which the server
/// learns the new port. Each congestion controller handles the stall differently, so the simulator
/// and the full tier test them all.
#[test]
fn download_survives_rebinding_of_a_silent_client() {
    each_ip(|addr| {
        for congestion in cases([
            Congestion::Auto,
            Congestion::NewReno,
            Congestion::Cubic,
            Congestion::Bbr,
        ]) {
            let config = remote_config().with_congestion(congestion.clone());
            let listener = Listener::bind_with(addr, &config).expect("a free port");
            let relay = Relay::start(
                listener.local_addr().expect("bound"),
                Impairments::default(),
            );
            let mut client =
                Stream::connect(relay.local_addr()).expect("the relay leads to a listener");
            let (mut server, _) = listener.accept().expect("a connection");
            let sender = thread::spawn(move || {
                server.write_all(&bytes(5, BYTES)).expect("open");
                server.close(Duration::from_secs(30)).expect("all is read");
            });
            let mut got = vec![0; BYTES];
            for (number, chunk) in got.chunks_mut(BYTES / CHANGES).enumerate() {
                // Do not change the port before the first chunk, because the client sends a probe
                // only if a transfer stalls midway.
                if number > 0 {
                    relay.rebind();
                }
                client.read_exact(chunk).expect("open");
            }
            assert_bytes(5, &got);
            assert_eq!(client.read(&mut [0]).expect("a clean EOF"), 0);
            println!("{congestion:?}: {CHANGES} new ports under {BYTES} bytes down");
            drop(client);
            sender.join().expect("no panic");
        }
    });
}
