//! Protocol internals: encoding and decoding of a [`Packet`], as specified in `docs/spec/WIRE.md`.
//!
//! Each datagram holds one packet:
//!
//! ```text
//!  0        1       2             4          8      16   20             21        22    24      32
//!  +--------+-------+-------------+----------+------+----+--------------+---------+-----+--------+
//!  | ver typ| flags | payload_len | checksum | dcid | pn | header_words | channel | aux | offset |
//!  +--------+-------+-------------+----------+------+----+--------------+---------+-----+--------+
//!  | handshake fields: window, clock, service (SYN and SYNACK only)                              |
//!  | ACK block (flag ACK) | options (flag EXT; SYN, SYNACK: always) | payload | zero padding     |
//!  +---------------------------------------------------------------------------------------------+
//! ```
//!
//! [`decode`] never panics and returns validated packets. Only the packet numbers of an ACK block
//! are checked later, by [`AckBlock::expand`].
//!
//! ```
//! # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
//! use aqueduct::protocol::wire::{self, Body, ConnectionId, Kind, PacketBuilder, PacketNumber};
//!
//! let mut buffer = [0; 1200];
//! let dcid = ConnectionId::new(0x1122_3344_5566_7788);
//! let mut packet = PacketBuilder::new(&mut buffer, Kind::Data, dcid, PacketNumber::new(7));
//! packet.offset(1_000);
//! packet.payload(b"hello");
//! let len = packet.finish();
//!
//! let datagram = &buffer[..len];
//! assert!(wire::integrity::is_intact(datagram));
//! let packet = wire::decode(datagram).expect("what the builder writes can be read");
//! let Body::Data(data) = packet.body else { panic!("a DATA packet") };
//! assert_eq!((data.offset.get(), data.payload), (1_000, &b"hello"[..]));
//! ```

mod ack;
mod builder;
mod decode;
pub mod framing;
mod handshake;
pub mod integrity;
mod layout;
mod packet;
mod packet_run;
mod reader;
pub(crate) mod sealed;
mod seq;
mod slab;
mod steering;
#[cfg(test)]
mod tests;
mod transmit;

pub(crate) use ack::Clock;
pub use ack::{AckBlock, AckFields, AckRanges, EcnCounts, InvalidAck};
pub use builder::PacketBuilder;
pub use decode::{PeekedHeader, decode, peek, quoted};
pub(crate) use decode::{decode_data, payload};
pub use handshake::{Opening, Options};
pub(crate) use layout::BASE_LEN;
pub use layout::Kind;
pub use packet::{Body, Data, Flags, Packet, PathMessage, ProbeKind, VERSION};
pub use packet_run::{PacketRun, PlainData};
pub use reader::{DecodeError, ForeignSyn};
pub use sealed::is_sealed;
pub use seq::{
    ConnectionId, Offset, PacketNumber, TruncatedNumber, Window, len_u64, low_u32, range_len,
};
pub use slab::Slab;
pub use steering::steering_byte;
pub use transmit::{Batch, Ecn, Meta, Transmit, Transport};
