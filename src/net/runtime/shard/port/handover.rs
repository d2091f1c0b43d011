//! Lets another process bind an address while this one finishes its connections.
//!
//! This module answers requests for the sockets, and passes the packets that a successor relays to
//! their shards.

use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::drive::local_cid;
use aqueduct_proto::wire::{ConnectionId, steering_byte};

use super::Port;
use crate::runtime::context::mailbox::ForwardedPacket;
use crate::runtime::shard::Shard;
use crate::runtime::sys::socket::sharing::{Channel, MESSAGE_MAX, Message, Offer};
use crate::runtime::sys::spawn;

/// The pause after `accept` has failed, usually for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

impl Port {
    /// Answers requests until the offer closes.
    fn serve(self: &Arc<Self>, offer: &Offer) {
        while !offer.is_closed() {
            match offer.accept() {
                Ok(Some(channel)) => self.hand_over(offer, &Arc::new(channel)),
                Ok(None) => {}
                Err(_) if offer.is_closed() => {}
                Err(_) => std::thread::park_timeout(ACCEPT_PAUSE),
            }
        }
    }

    fn hand_over(self: &Arc<Self>, offer: &Offer, channel: &Arc<Channel>) {
        let parts = self.parts();
        let no_dedicated = self.close_dedicated();
        let added = self.shared.add_successor(offer, channel);
        drop(no_dedicated);
        if added.is_err() {
            return self.remove_successor(channel);
        }
        self.update_interest();
        if self.shards.len() == 1 {
            // Only a member of a group processes forwarded packets.
            Shard::form_group(&parts);
        }
        let ids = Vec::from_iter(parts.iter().flat_map(|(shard, _)| shard.connection_ids()));
        let (port, successor) = (self.clone(), channel.clone());
        let receive = move || {
            port.receive(&successor);
            port.remove_successor(&successor);
        };
        let started = channel.clear_timeout();
        let started = started.and_then(|()| spawn("aqueduct-relay".into(), receive));
        if let Err(error) = started.and_then(|()| channel.send_ids(&ids)) {
            aqueduct_proto::log!(WARN, %error, "cannot hand the port over to another process");
            self.remove_successor(channel);
        }
    }

    fn remove_successor(&self, channel: &Arc<Channel>) {
        self.shared.remove_successor(channel);
        self.update_interest();
    }

    /// Registers the sockets for reading only if this process reads them. This also waits for any
    /// call on them that began before the change.
    fn update_interest(&self) {
        for (shard, udp) in self.parts() {
            udp.watch_writable(&shard.context.registry);
        }
    }

    /// Passes a successor's packets to their shards until the channel closes.
    fn receive(&self, successor: &Channel) {
        let mut buffer = vec![0; MESSAGE_MAX];
        while let Ok(message) = successor.receive(&mut buffer) {
            match message {
                Message::Datagrams {
                    meta,
                    stride,
                    bytes,
                } => bytes.chunks(stride.into()).for_each(|datagram| {
                    self.forward(steering_byte(datagram), || ForwardedPacket::Datagram {
                        meta,
                        bytes: datagram.into(),
                    });
                }),
                Message::Error { to, error, quoted } => self.forward(None, || {
                    let quoted = quoted.into();
                    ForwardedPacket::Error { to, error, quoted }
                }),
                _ => {}
            }
        }
    }

    /// Forwards a packet to the shard that `steering` selects, or else to all.
    fn forward(&self, steering: Option<u8>, packet: impl Fn() -> ForwardedPacket) {
        let shards = match steering.map(|byte| usize::from(byte) % self.shards.len()) {
            Some(index) => &self.shards[index..=index],
            None => &self.shards,
        };
        for shard in shards.iter().filter_map(|(shard, _)| shard.upgrade()) {
            shard.context.mailbox.offer(packet(), steering.is_none());
        }
    }
}

impl Shard {
    /// Lets another process bind the shard's address. No shard of that address may be listening.
    pub(crate) fn offer_port(&self) {
        let Some(port) = self.lock().sharing.port.clone() else {
            return;
        };
        let served = port.clone();
        let serve = |offer: Arc<_>| spawn("aqueduct-offer".into(), move || served.serve(&offer));
        if let Err(error) = port.shared.offer(serve) {
            aqueduct_proto::log!(WARN, %error, "the port stays in use until its connections end");
        }
    }

    /// Undoes [`Shard::offer_port`]. Returns false if a new listener has taken the address.
    pub(crate) fn withdraw_port(&self) -> bool {
        let port = self.lock().sharing.port.clone();
        port.is_none_or(|port| port.shared.withdraw())
    }

    /// Returns the local IDs of the connections that may still get packets. It unpacks none of
    /// them, because no process reads the socket meanwhile.
    fn connection_ids(&self) -> Vec<ConnectionId> {
        let state = self.lock();
        let open = state
            .connections
            .iter()
            .flatten()
            .filter_map(|it| local_cid(&state.endpoint, it.handle));
        let closed = state.sharing.closed.iter().map(|(_, id)| *id);
        open.chain(closed).collect()
    }
}
