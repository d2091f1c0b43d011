//! The messages between processes that share a port.
//!
//! Each starts with a version and a type. Integers are big-endian.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};

use aqueduct_proto::error::Unreachable;
use aqueduct_proto::wire::{Ecn, Meta};

use crate::runtime::sys::socket::Icmp;

const VERSION: u8 = 1;
/// An upper bound on the length of a message without its payload.
pub(super) const HEADER_MAX: usize = 64;

/// A message. A takeover consists of `Request`, `Sockets`, any number of `Add`, and `Done`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Message<'a> {
    /// Asks a predecessor for its sockets.
    Request,
    /// Carries the predecessor's sockets in a control message.
    Sockets,
    /// Connection IDs of the predecessor, 8 bytes each.
    Add(&'a [u8]),
    /// A connection ID that the predecessor no longer needs.
    Remove(u64),
    /// The predecessor has stopped reading, and has sent all its connection IDs.
    Done,
    /// Datagrams for the predecessor. All but the last are `stride` bytes long.
    Datagrams {
        meta: Meta,
        stride: u16,
        bytes: &'a [u8],
    },
    /// An ICMP error that quotes a packet sent to `to`, perhaps by the predecessor.
    Error {
        to: SocketAddr,
        error: Icmp,
        quoted: &'a [u8],
    },
}

impl<'a> Message<'a> {
    /// Returns the header and the payload.
    pub(super) fn encode(&self) -> (Vec<u8>, &'a [u8]) {
        let mut header = Vec::with_capacity(HEADER_MAX);
        header.extend([VERSION, 0]);
        let (kind, payload): (u8, &[u8]) = match *self {
            Message::Request => (1, &[]),
            Message::Sockets => (2, &[]),
            Message::Add(ids) => (3, ids),
            Message::Remove(id) => {
                header.extend(id.to_be_bytes());
                (4, &[])
            }
            Message::Done => (5, &[]),
            Message::Datagrams {
                meta,
                stride,
                bytes,
            } => {
                put_address(&mut header, meta.from);
                put_ip(&mut header, meta.to_ip);
                header.push(match meta.ecn {
                    None => 0,
                    Some(Ecn::Ect1) => 1,
                    Some(Ecn::Ect0) => 2,
                    Some(Ecn::Ce) => 3,
                });
                header.extend(stride.to_be_bytes());
                (6, bytes)
            }
            Message::Error { to, error, quoted } => {
                put_address(&mut header, to);
                header.push(match error {
                    Icmp::PortUnreachable => 0,
                    Icmp::Unreachable(Unreachable::Network) => 2,
                    Icmp::Unreachable(_) => 1,
                    Icmp::Rejected => 3,
                });
                (7, quoted)
            }
        };
        header[1] = kind;
        (header, payload)
    }

    /// Returns `None` for a malformed message, or one of another version.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let [VERSION, kind] = reader.take()? else {
            return None;
        };
        Some(match kind {
            1 => Message::Request,
            2 => Message::Sockets,
            3 => Message::Add(reader.0),
            4 => Message::Remove(u64::from_be_bytes(reader.take()?)),
            5 => Message::Done,
            6 => Message::Datagrams {
                meta: Meta {
                    from: reader.address()?,
                    to_ip: reader.ip()?,
                    ecn: reader.one_of([None, Some(Ecn::Ect1), Some(Ecn::Ect0), Some(Ecn::Ce)])?,
                },
                stride: Some(u16::from_be_bytes(reader.take()?)).filter(|it| *it > 0)?,
                bytes: reader.0,
            },
            7 => Message::Error {
                to: reader.address()?,
                error: reader.one_of([
                    Icmp::PortUnreachable,
                    Icmp::Unreachable(Unreachable::Host),
                    Icmp::Unreachable(Unreachable::Network),
                    Icmp::Rejected,
                ])?,
                quoted: reader.0,
            },
            _ => return None,
        })
    }
}

fn put_ip(header: &mut Vec<u8>, ip: Option<IpAddr>) {
    match ip {
        None => header.push(0),
        Some(IpAddr::V4(ip)) => header.extend([4].into_iter().chain(ip.octets())),
        Some(IpAddr::V6(ip)) => header.extend([6].into_iter().chain(ip.octets())),
    }
}

fn put_address(header: &mut Vec<u8>, address: SocketAddr) {
    put_ip(header, Some(address.ip()));
    header.extend(address.port().to_be_bytes());
    if let SocketAddr::V6(address) = address {
        header.extend(address.flowinfo().to_be_bytes());
        header.extend(address.scope_id().to_be_bytes());
    }
}

/// The unread part of a message. Its methods return `None` if that is malformed.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    fn one_of<T: Copy, const N: usize>(&mut self, values: [T; N]) -> Option<T> {
        let [index] = self.take()?;
        values.get(usize::from(index)).copied()
    }

    fn ip(&mut self) -> Option<Option<IpAddr>> {
        match self.take()? {
            [0] => Some(None),
            [4] => Some(Some(self.take::<4>()?.into())),
            [6] => Some(Some(self.take::<16>()?.into())),
            _ => None,
        }
    }

    fn address(&mut self) -> Option<SocketAddr> {
        let (ip, port) = (self.ip()??, u16::from_be_bytes(self.take()?));
        let IpAddr::V6(ip) = ip else {
            return Some(SocketAddr::new(ip, port));
        };
        let [flow, scope] = [self.take()?, self.take()?].map(u32::from_be_bytes);
        Some(SocketAddrV6::new(ip, port, flow, scope).into())
    }
}

/// Checks that a message that decodes from `bytes` survives encoding.
#[cfg(fuzzing)]
pub fn check_handover_message(bytes: &[u8]) {
    if let Some(message) = Message::decode(bytes) {
        let (header, payload) = message.encode();
        assert!(header.len() <= HEADER_MAX);
        assert_eq!(Message::decode(&[&header, payload].concat()), Some(message));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn messages_survive_encoding_and_corruption(
            from: SocketAddr, to_ip: Option<IpAddr>, stride in 1_u16.., bytes: Vec<u8>,
            ecn in prop::sample::select(vec![None, Some(Ecn::Ect0), Some(Ecn::Ect1), Some(Ecn::Ce)]),
            at in 0..HEADER_MAX, noise: u8,
        ) {
            let (meta, bytes) = (Meta { from, to_ip, ecn }, &bytes[..]);
            let error = Icmp::Unreachable(Unreachable::Network);
            for message in [
                Message::Add(bytes),
                Message::Remove(stride.into()),
                Message::Datagrams { meta, stride, bytes },
                Message::Error { to: from, error, quoted: bytes },
            ] {
                let (header, payload) = message.encode();
                prop_assert!(header.len() <= HEADER_MAX);
                let mut encoded = [&header, payload].concat();
                prop_assert_eq!(Message::decode(&encoded), Some(message));
                let at = at % header.len();
                prop_assert_eq!(Message::decode(&encoded[..at]), None);
                encoded[at] ^= noise;
                prop_assert!(noise == 0 || Message::decode(&encoded) != Some(message));
            }
        }
    }
}
