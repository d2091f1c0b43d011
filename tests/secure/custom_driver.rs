//! The driver of the example `custom_driver`, under loss and in virtual time.

#[path = "../../examples/custom_driver/host.rs"]
mod host;

use std::net::SocketAddr;

use aqueduct::Config;
use aqueduct::protocol::time::Time;
use aqueduct::sim::content;

use self::host::Host;
use crate::secure::keys::Keys;

struct Side {
    host: Host,
    peer: SocketAddr,
    unsent: Vec<u8>,
    read: Vec<u8>,
}

impl Side {
    /// Handles the datagrams of one instant, and returns those to send.
    fn step(&mut self, now: Time, received: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        for mut datagram in received {
            self.host.receive(now, self.peer, &mut datagram);
        }
        if let Some(connection) = self.host.connection() {
            assert_eq!(connection.take_error(), None);
            self.unsent
                .drain(..connection.write(&self.unsent).unwrap_or(0));
            if self.unsent.is_empty() {
                connection.shutdown_write();
            }
            let mut buffer = [0; 4_096];
            while let Ok(len @ 1..) = connection.read(&mut buffer) {
                self.read.extend(&buffer[..len]);
            }
        }
        self.host.poll(now);
        self.host.outbox.drain(..).map(|(_, it)| it).collect()
    }
}

#[test]
fn example_driver_carries_a_stream_through_loss_and_closes_it() {
    let (secure, mut data) = (Keys::new().configs(), vec![0; 100_000]);
    content::fill(1, 0, &mut data);
    let with_cookie = secure.clone().map(|it| it.with_fast_handshake(false));
    for [client, server] in [[Config::new(), Config::new()], secure, with_cookie] {
        let [mut client, mut server] = [(1, client), (2, server)].map(|(number, config)| Side {
            host: Host::new(config, [number; 32]),
            peer: ([192, 0, 2, 3 - number], 4_000).into(),
            unsent: data.clone(),
            read: Vec::new(),
        });
        server.host.listen();
        client.host.connect(Time::ZERO, client.peer).unwrap();
        let (mut datagrams, mut losses) = (Vec::new(), (1..).map(|it| it % 11 == 0));
        for millis in 0..3_000 {
            let side = if millis % 2 == 0 {
                &mut client
            } else {
                &mut server
            };
            datagrams = side.step(Time::from_millis(millis), datagrams);
            datagrams.retain(|_| losses.next() == Some(false));
        }
        for side in [client, server] {
            assert!(side.read == data && side.host.is_done());
        }
    }
}
