//! The field offsets and constants shared by decoder and builder (docs/spec/WIRE.md, "Base
//! header").

/// The size of the base header in bytes.
pub(crate) const BASE_LEN: usize = 32;
/// Length of the base header in the units of `header_words`.
pub(super) const BASE_WORDS: u8 = 8;
/// The unit of `header_words`, in bytes.
pub(super) const WORD: usize = 4;
/// Bytes that SYN and SYNACK add to the base header, before their options.
pub(super) const OPENING_LEN: usize = 16;
/// The size of an ACK block without additional ranges and ECN counters, in bytes.
pub(super) const ACK_LEN: usize = 28;
/// The size of each additional ACK range in bytes.
pub(super) const RANGE_LEN: usize = 8;
/// The size of the ECN counters in bytes.
pub(super) const ECN_LEN: usize = 12;
/// One unit of `ack_delay`, in microseconds.
pub(super) const DELAY_UNIT: u16 = 8;

/// Positions of the base header's fields.
pub(super) mod at {
    pub(in crate::wire) const VERSION_TYPE: usize = 0;
    pub(in crate::wire) const FLAGS: usize = 1;
    pub(in crate::wire) const PAYLOAD_LEN: usize = 2;
    pub(in crate::wire) const CHECKSUM: usize = 4;
    pub(in crate::wire) const DCID: usize = 8;
    pub(in crate::wire) const PN: usize = 16;
    pub(in crate::wire) const HEADER_WORDS: usize = 20;
    pub(in crate::wire) const CHANNEL: usize = 21;
    pub(in crate::wire) const AUX: usize = 22;
    pub(in crate::wire) const OFFSET: usize = 24;
}

/// Bits of the flags byte. The key phase bit is reserved, and receivers ignore it.
pub(super) mod flag {
    pub(in crate::wire) const FIN: u8 = 0x01;
    pub(in crate::wire) const ACK: u8 = 0x02;
    pub(in crate::wire) const IMM: u8 = 0x04;
    pub(in crate::wire) const PSH: u8 = 0x08;
    pub(in crate::wire) const KEY_PHASE: u8 = 0x10;
    pub(in crate::wire) const EXT: u8 = 0x20;
    pub(in crate::wire) const RETX: u8 = 0x40;
    pub(in crate::wire) const RESERVED: u8 = 0x80;
}

/// Bits of `ack_flags`.
pub(super) mod ack_flag {
    pub(in crate::wire) const ECN: u8 = 0x01;
    pub(in crate::wire) const DROPPED: u8 = 0x02;
    pub(in crate::wire) const ARRIVAL: u8 = 0x04;
}

/// Option IDs. Bit 7 marks a critical option, which a receiver must understand.
pub(super) mod option {
    pub(in crate::wire) const PAD: u8 = 0x00;
    pub(in crate::wire) const TOKEN: u8 = 0x02;
    pub(in crate::wire) const MAX_ACK_DELAY: u8 = 0x03;
    pub(in crate::wire) const IDLE_TIMEOUT: u8 = 0x04;
    pub(in crate::wire) const DGRAM_MAX: u8 = 0x05;
    pub(in crate::wire) const FEATURES: u8 = 0x06;
    pub(in crate::wire) const INCARNATION: u8 = 0x07;
    pub(in crate::wire) const GREASE: u8 = 0x2a;
    pub(in crate::wire) const COOKIE: u8 = 0x81;
    pub(in crate::wire) const CRITICAL: u8 = 0x80;
}

/// The values of `aux` in PROBE and PATH packets.
pub(super) mod purpose {
    pub(in crate::wire) const LIVENESS: u16 = 0;
    pub(in crate::wire) const MTU: u16 = 1;
    pub(in crate::wire) const CHALLENGE: u16 = 0;
    pub(in crate::wire) const RESPONSE: u16 = 1;
}

/// The type of a packet (docs/spec/WIRE.md, "Types").
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum Kind {
    /// Opens a connection.
    Syn,
    /// Answers a SYN.
    SynAck,
    /// Stream data.
    Data,
    /// An acknowledgement without data.
    Ack,
    /// An unreliable datagram.
    Dgram,
    /// Aborts a connection.
    Rst,
    /// Asks for an acknowledgement.
    Probe,
    /// A path validation challenge or response.
    Path,
    /// Reports that the sender has no such connection.
    Unknown,
    /// Lists the protocol versions that the sender supports.
    Versions,
}

impl Kind {
    /// Returns the 4-bit wire value of the type.
    pub(super) const fn bits(self) -> u8 {
        match self {
            Kind::Syn => 1,
            Kind::SynAck => 2,
            Kind::Data => 3,
            Kind::Ack => 4,
            Kind::Dgram => 5,
            Kind::Rst => 6,
            Kind::Probe => 7,
            Kind::Path => 8,
            Kind::Unknown => 9,
            Kind::Versions => 15,
        }
    }

    /// Returns the type with this 4-bit wire value.
    pub(super) const fn from_bits(bits: u8) -> Option<Kind> {
        Some(match bits {
            1 => Kind::Syn,
            2 => Kind::SynAck,
            3 => Kind::Data,
            4 => Kind::Ack,
            5 => Kind::Dgram,
            6 => Kind::Rst,
            7 => Kind::Probe,
            8 => Kind::Path,
            9 => Kind::Unknown,
            15 => Kind::Versions,
            _ => return None,
        })
    }

    /// Returns whether a packet of this type consumes a packet number and is ack-eliciting.
    pub const fn is_numbered(self) -> bool {
        matches!(self, Kind::Data | Kind::Dgram | Kind::Probe | Kind::Path)
    }

    /// Returns whether this type carries the fixed handshake fields.
    pub(super) const fn is_opening(self) -> bool {
        matches!(self, Kind::Syn | Kind::SynAck)
    }

    /// Returns whether this type may carry an ACK block.
    pub(super) const fn may_carry_ack(self) -> bool {
        self.is_numbered() || matches!(self, Kind::Ack)
    }

    /// Returns whether this type may have a payload. The payload of a SYN is ignored.
    pub(super) const fn may_carry_payload(self) -> bool {
        matches!(self, Kind::Syn | Kind::Data | Kind::Dgram | Kind::Versions)
    }
}
