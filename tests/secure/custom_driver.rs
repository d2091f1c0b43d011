//! A driver that uses only the documented calls of the core, as another crate would.

use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct::Config;
use aqueduct::connection::{Connection, Event};
use aqueduct::endpoint::{Endpoint, Handle, Listening, Route};
use aqueduct::sim::content;
use aqueduct::time::Time;
use aqueduct::wire::{Batch, Meta};

use crate::secure::keys::Keys;

struct Host {
    endpoint: Endpoint,
    config: Arc<Config>,
    peer: SocketAddr,
    connection: Option<(Handle, Connection)>,
    unsent: Vec<u8>,
    read: Vec<u8>,
}

impl Host {
    /// Handles the datagrams of one instant, and returns those to send.
    fn step(&mut self, now: Time, received: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        let mut sent = Vec::from_iter(received.into_iter().filter_map(|it| self.receive(now, it)));
        let Some((handle, connection)) = &mut self.connection else {
            return sent;
        };
        if connection.poll_timeout().is_some_and(|it| it.at <= now) {
            connection.handle_timeout(now);
        }
        self.unsent
            .drain(..connection.write(&self.unsent).unwrap_or(0));
        if self.unsent.is_empty() {
            connection.shutdown_write();
        }
        let (mut buffer, mut batch) = ([0; 4_096], Batch::new());
        while let Ok(len @ 1..) = connection.read(&mut buffer) {
            self.read.extend(&buffer[..len]);
        }
        while connection.poll_transmit(now, &mut batch).is_some() {
            sent.extend(batch.datagrams().map(Vec::from));
            batch.clear();
        }
        while let Some(event) = connection.poll_event() {
            match event {
                Event::Opened { peer_cid } => self.endpoint.on_opened(*handle, peer_cid),
                Event::Closed(record) => {
                    self.endpoint.remove(now, *handle, record);
                    if let Some(ack) = connection.take_sealed_ack() {
                        self.endpoint.set_sealed_ack(connection.local_cid(), ack);
                    }
                }
                Event::Failed(reason) => panic!("{reason}"),
                _ => {}
            }
        }
        sent
    }

    /// Returns the stateless reply, if there is one.
    fn receive(&mut self, now: Time, mut datagram: Vec<u8>) -> Option<Vec<u8>> {
        let (meta, len, mut reply) = (
            Meta {
                from: self.peer,
                to_ip: None,
                ecn: None,
            },
            datagram.len(),
            Batch::new(),
        );
        if self.endpoint.find_sealed(&datagram).is_some() {
            self.connection
                .as_mut()?
                .1
                .handle_sealed(now, &meta, &mut datagram, len);
            return None;
        }
        let packet = match self
            .endpoint
            .handle_datagram(now, &meta, &datagram, &mut reply)
        {
            Route::Connection(_, packet) => packet,
            Route::Arrival(arrival, packet) => {
                self.connection = Some(self.endpoint.accept(now, arrival, self.config.clone()));
                packet
            }
            Route::Reply(_) => return Some(reply.bytes().into()),
            Route::Drop(_) => return None,
        };
        self.connection
            .as_mut()?
            .1
            .handle_packet(now, &meta, &packet, len);
        None
    }
}

#[test]
fn released_calls_carry_a_stream_through_loss_and_close_it() {
    let (secure, mut data) = (Keys::new().configs(), vec![0; 100_000]);
    content::fill(1, 0, &mut data);
    let with_cookie = secure.clone().map(|it| it.with_fast_handshake(false));
    for [client, server] in [[Config::new(), Config::new()], secure, with_cookie] {
        let [mut client, mut server] = [(1, client), (2, server)].map(|(number, config)| Host {
            endpoint: Endpoint::new(Arc::default(), [number; 32]),
            config: Arc::new(config),
            peer: ([192, 0, 2, 3 - number], 4_000).into(),
            connection: None,
            unsent: data.clone(),
            read: Vec::new(),
        });
        server
            .endpoint
            .set_listening(Listening::Yes, &server.config);
        client.connection = client
            .endpoint
            .connect(Time::ZERO, client.peer, client.config.clone())
            .ok();
        let (mut datagrams, mut losses) = (Vec::new(), (1..).map(|it| it % 11 == 0));
        for millis in 0..3_000 {
            let host = if millis % 2 == 0 {
                &mut client
            } else {
                &mut server
            };
            datagrams = host.step(Time::from_millis(millis), datagrams);
            datagrams.retain(|_| losses.next() == Some(false));
        }
        for host in [client, server] {
            assert!(host.read == data && host.endpoint.is_empty());
        }
    }
}
