//! Encrypted datagrams that reach a socket as one GRO batch.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, UdpSocket};
use std::thread;
use std::time::Duration;

use aqueduct::sim::content;
use aqueduct::{Config, Listener, Stream};
use nix::sys::socket::{setsockopt, sockopt::UdpGsoSegment};

use crate::secure::keys::Keys;

/// This many full datagrams make a batch that a connection does not copy.
const BATCH: usize = 32;

/// Turns each full datagram of the client into a batch of copies, of which all but one are forged.
fn relay(socket: &UdpSocket, server: SocketAddr) {
    let (mut buffer, mut client, mut count) = (vec![0; 1 << 16], server, 0);
    socket
        .set_read_timeout(Some(Duration::from_secs(10)))
        .unwrap();
    while let Ok((len, from)) = socket.recv_from(&mut buffer) {
        let mut batch = buffer[..len].to_vec();
        let to = if from == server {
            client
        } else {
            client = from;
            server
        };
        if to == server && (1_100..2_000).contains(&len) {
            batch = batch.repeat(BATCH);
            for (at, copy) in batch.chunks_mut(len).enumerate() {
                copy[len / 2] ^= u8::from(at != count % BATCH);
            }
            count += 1;
        }
        if len < 2_000 {
            setsockopt(socket, UdpGsoSegment, &len.try_into().unwrap()).unwrap();
            socket.send_to(&batch, to).unwrap();
        }
    }
}

#[test]
fn forged_datagrams_spoil_no_other_in_their_batch() {
    let [client, server] = Keys::new()
        .securities()
        .map(|it| Config::new().with_security(it));
    let listener = Listener::bind_with("127.0.0.1:0", &server).unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (entrance, exit) = (socket.local_addr().unwrap(), listener.local_addr().unwrap());
    thread::spawn(move || relay(&socket, exit));
    let mut stream = Stream::connect_with(entrance, &client).unwrap();
    let (mut sent, mut received) = (vec![0; 100_000], Vec::new());
    content::fill(1, 0, &mut sent);
    stream.write_all(&sent).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let (mut accepted, _) = listener.accept().unwrap();
    accepted
        .set_read_timeout(Some(Duration::from_secs(10)))
        .unwrap();
    accepted.read_to_end(&mut received).unwrap();
    assert!(received == sent);
    let info = accepted.info();
    assert!(
        info.packets_rejected > 100 && info.packets_duplicate > 100,
        "{info:?}"
    );
}
