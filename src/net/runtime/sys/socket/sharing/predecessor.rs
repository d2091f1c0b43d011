//! An earlier listener on the same sockets, and the choice of the packets that are relayed to it.
//!
//! The successor's endpoint must never see a packet of a predecessor's connection, because it would
//! answer with UNKNOWN and so end that connection. The same holds the other way round.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};

use aqueduct_proto::wire::{self, Body, Kind};

use super::channel::Channel;
use super::message::{HEADER_MAX, Message};
use crate::runtime::sys::lock;
use crate::runtime::sys::socket::RecvBatch;

/// The most connections of one predecessor.
const IDS_MAX: usize = 1 << 20;
/// The most connection IDs in one message.
const IDS_PER_MESSAGE: usize = 512;
const CONTROL_MAX: usize = HEADER_MAX + 8 * IDS_PER_MESSAGE;
/// How often a request is made if the other process closes the channel, as it does when it exits.
const REQUESTS_MAX: usize = 4;

/// A process that still has connections on the sockets.
#[derive(Debug)]
pub(super) struct Predecessor {
    channel: Channel,
    /// Its local connection IDs. After the takeover, this lock also guards receiving from `channel`.
    ids: Mutex<HashSet<u64>>,
}

impl Channel {
    /// Completes a takeover by sending the successor all connection IDs.
    pub(crate) fn send_ids(&self, ids: &[wire::ConnectionId]) -> io::Result<()> {
        for chunk in ids.chunks(IDS_PER_MESSAGE) {
            let bytes = Vec::from_iter(chunk.iter().flat_map(|id| id.get().to_be_bytes()));
            self.send(&Message::Add(&bytes))?;
        }
        self.send(&Message::Done)
    }
}

impl Predecessor {
    /// Requests the sockets of the offer in this slot. Returns `None` if the slot is free.
    pub(super) fn request(
        local: SocketAddr,
        slot: usize,
    ) -> io::Result<Option<(Self, Vec<OwnedFd>)>> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
        for _ in 0..REQUESTS_MAX {
            let channel = Channel::connect(local, slot);
            match channel.and_then(|channel| channel.map(Self::over).transpose()) {
                Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset) => {}
                Err(error) if error.kind() == UnexpectedEof => {}
                Err(error) if error.kind() == WouldBlock => {
                    return Err(io::Error::new(TimedOut, "its process does not respond"));
                }
                result => return result,
            }
        }
        Err(io::Error::other("its process refuses to share it"))
    }

    fn over(channel: Channel) -> io::Result<(Self, Vec<OwnedFd>)> {
        channel.send(&Message::Request)?;
        let sockets = channel.receive_sockets()?;
        let (mut ids, mut buffer) = (HashSet::new(), [0; CONTROL_MAX]);
        loop {
            match channel.receive(&mut buffer)? {
                Message::Done => break,
                message => apply(&mut ids, &message)?,
            }
        }
        channel.clear_timeout()?;
        let ids = Mutex::new(ids);
        Ok((Predecessor { channel, ids }, sockets))
    }

    /// Keeps the connection IDs current until the channel closes.
    pub(super) fn follow(&self) {
        while self.channel.wait() {
            self.update();
        }
    }

    /// Applies the messages that have arrived.
    fn update(&self) {
        let (mut ids, mut buffer) = (lock(&self.ids), [0; CONTROL_MAX]);
        while let Ok(message) = self.channel.try_receive(&mut buffer) {
            if let Err(error) = apply(&mut ids, &message) {
                aqueduct_proto::log!(WARN, %error, "cannot relay for a connection of an earlier listener");
            }
        }
    }

    /// Relays a message. If the predecessor has fallen behind, it is lost like any packet.
    pub(super) fn send(&self, message: &Message<'_>) {
        if let Err(error) = self.channel.try_send(message) {
            aqueduct_proto::log!(TRACE, %error, "dropped a packet for an earlier listener");
        }
    }

    pub(super) fn close(&self) {
        self.channel.close();
    }
}

fn apply(ids: &mut HashSet<u64>, message: &Message<'_>) -> io::Result<()> {
    match *message {
        Message::Add(bytes) if ids.len() + bytes.len() / 8 > IDS_MAX => {
            let why = format!("its process has more than {IDS_MAX} connections");
            return Err(io::Error::other(why));
        }
        Message::Add(bytes) => {
            let added = bytes.chunks(8).filter_map(|id| id.try_into().ok());
            ids.extend(added.map(u64::from_be_bytes));
        }
        Message::Remove(id) => _ = ids.remove(&id),
        _ => return Err(io::ErrorKind::InvalidData.into()),
    }
    Ok(())
}

/// The endpoints that must see a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Target {
    Own,
    Predecessor(usize),
    /// Its owner is not known, and the other endpoints drop it without a reply.
    All,
}

fn target(predecessors: &[Arc<Predecessor>], datagram: &[u8]) -> Target {
    let Ok(header) = wire::peek(datagram) else {
        return Target::Own;
    };
    let id = match (header.kind, header.dcid) {
        // It carries the peer's ID.
        (Kind::Unknown, _) if !wire::is_sealed(datagram) => return Target::All,
        (_, Some(id)) => id.get(),
        (_, None) => {
            let syn = wire::decode(datagram).map(|packet| packet.body);
            if !matches!(syn, Ok(Body::Syn(opening)) if opening.service != 0) {
                return Target::Own;
            }
            // A simultaneous open, whose next packets need the ID.
            predecessors.iter().for_each(|it| it.update());
            return Target::All;
        }
    };
    if !header.kind.is_numbered() && header.kind != Kind::Ack {
        // This may be the response to a predecessor's SYN. That process announces a new connection's
        // ID just before it sends the SYN, so the announcement may still be unread.
        predecessors.iter().for_each(|it| it.update());
    }
    let is_owner = |it: &Arc<Predecessor>| lock(&it.ids).contains(&id);
    if let Some(index) = predecessors.iter().position(is_owner) {
        return Target::Predecessor(index);
    }
    // Only the endpoint that issued a cookie answers it. A predecessor refuses the connection,
    // which would otherwise time out.
    let has_cookie = || wire::decode(datagram).is_ok_and(|it| it.options.cookie.is_some());
    if header.kind.is_numbered() && !wire::is_sealed(datagram) && has_cookie() {
        return Target::All;
    }
    Target::Own
}

/// Relays the predecessors' datagrams in `bytes`, and moves the others to its start. Returns their
/// total length.
pub(super) fn relay(
    predecessors: &[Arc<Predecessor>],
    batch: &RecvBatch,
    bytes: &mut [u8],
) -> usize {
    let stride = u16::try_from(batch.stride.max(1)).unwrap_or(u16::MAX);
    let step = usize::from(stride);
    let (mut start, mut kept) = (0, 0);
    let mut next = bytes.chunks(step).next().map(|it| target(predecessors, it));
    while let Some(to) = next.take() {
        let mut end = bytes.len().min(start + step);
        for datagram in bytes[end..].chunks(step) {
            next = Some(target(predecessors, datagram)).filter(|it| *it != to);
            if next.is_some() {
                break;
            }
            end += datagram.len();
        }
        let message = Message::Datagrams {
            meta: batch.meta,
            stride,
            bytes: &bytes[start..end],
        };
        match to {
            Target::Own => {}
            Target::Predecessor(index) => predecessors[index].send(&message),
            Target::All => predecessors.iter().for_each(|it| it.send(&message)),
        }
        if !matches!(to, Target::Predecessor(_)) {
            if kept < start {
                bytes.copy_within(start..end, kept);
            }
            kept += end - start;
        }
        start = end;
    }
    kept
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use aqueduct_proto::wire::Meta;

    use super::super::channel::{MESSAGE_MAX, Offer};
    use super::*;

    #[test]
    fn predecessor_ids_are_bounded() {
        let mut ids = HashSet::from_iter(1..IDS_MAX as u64);
        apply(&mut ids, &Message::Add(&[0xff; 8])).unwrap();
        apply(&mut ids, &Message::Add(&[0xfe; 8])).unwrap_err();
        apply(&mut ids, &Message::Remove(1)).unwrap();
        assert_eq!(ids.len(), IDS_MAX - 1);
    }

    /// GRO merges the packets of all connections that share a pair of addresses.
    #[test]
    fn mixed_batch_is_split_between_processes() {
        let port = UdpSocket::bind("127.0.0.1:0").unwrap();
        let from = port.local_addr().unwrap();
        let offer = Offer::bind(from).unwrap();
        let channel = Channel::connect(from, 0).unwrap().unwrap();
        channel.send(&Message::Request).unwrap();
        let old = offer.accept().unwrap().unwrap();
        let ids = Mutex::new(HashSet::from([1]));
        let predecessors = [Arc::new(Predecessor { channel, ids })];
        let data = |(id, len): (u8, usize)| {
            let mut packet = vec![0; len];
            (packet[0], packet[15], packet[20]) = (0x13, id, 8);
            packet
        };
        let packets = [(2, 64), (1, 64), (1, 64), (3, 64), (1, 64), (4, 40)].map(data);
        let mut bytes = packets.concat();
        let (to_ip, ecn) = (None, None);
        let meta = Meta { from, to_ip, ecn };
        let batch = RecvBatch {
            meta,
            len: bytes.len(),
            stride: 64,
            truncated: false,
            drops: None,
        };
        let kept = relay(&predecessors, &batch, &mut bytes);
        assert_eq!(bytes[..kept], [0, 3, 5].map(|it| &packets[it][..]).concat());
        let mut buffer = vec![0; MESSAGE_MAX];
        for run in [&packets[1..3], &packets[4..5]] {
            let (stride, bytes) = (64, &run.concat()[..]);
            let expected = Message::Datagrams {
                meta,
                stride,
                bytes,
            };
            assert_eq!(old.try_receive(&mut buffer).unwrap(), expected);
        }
        old.try_receive(&mut buffer).unwrap_err();
    }
}
