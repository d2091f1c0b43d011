//! Writes one packet into the caller's buffer; never allocates.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::layout::{
    ACK_LEN, BASE_LEN, DELAY_UNIT, ECN_LEN, OPENING_LEN, RANGE_LEN, WORD, ack_flag, at, flag,
    option,
};
use super::{
    AckFields, Clock, ConnectionId, EcnCounts, Flags, Kind, Opening, Options, PacketNumber,
    TruncatedNumber, VERSION, integrity,
};
use crate::crypto::TAG_BYTES;
use crate::limits::{ACK_RANGES_ENCODE_MAX, COOKIE_BYTES_MAX, SYN_BYTES};

/// A packet under construction. Write its parts in this order: header fields, handshake fields
/// (`opening`), ACK block, options, payload. Then call `finish`.
///
/// Calls that would produce an undecodable packet, such as a payload in an ACK, an ACK block in a
/// SYN, or parts in the wrong order, are bugs in the caller and panic in debug builds.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
/// use aqueduct::protocol::wire::{
///     AckFields, ConnectionId, Kind, Offset, PacketBuilder, PacketNumber, Window,
/// };
///
/// let mut buffer = [0; 1200];
/// let dcid = ConnectionId::new(42);
/// let mut packet = PacketBuilder::new(&mut buffer, Kind::Ack, dcid, PacketNumber::new(9));
/// packet.offset(1);
/// let fields = AckFields {
///     delay: std::time::Duration::ZERO,
///     dropped: false,
///     ack_offset: Offset::new(500),
///     window: Window::new(65_536),
///     unread: 0,
///     ecn: None,
/// };
/// let received = [PacketNumber::new(5)..=PacketNumber::new(8)];
/// packet.ack(&fields, received.into_iter(), 0);
/// assert_eq!(packet.finish(), 32 + 28);
/// ```
#[derive(Debug)]
pub struct PacketBuilder<'b> {
    buffer: &'b mut [u8],
    kind: Kind,
    version: u8,
    flags: u8,
    dcid: u64,
    pn: TruncatedNumber,
    aux: u16,
    offset: u64,
    /// The bytes written so far, including the space for the base header that `finish` fills in.
    len: usize,
    /// The length of the header. It equals `len` until a payload or padding is written.
    header_len: usize,
    payload_len: usize,
    /// Bytes at the end that are kept free for an authentication tag.
    trailer: usize,
}

impl<'b> PacketBuilder<'b> {
    /// Starts a packet in `buffer`, whose length is the maximum datagram size.
    ///
    /// `pn` is a [`PacketNumber`], or a [`TruncatedNumber`] if a reply echoes a received number.
    ///
    /// # Panics
    /// This and every other method panics if the buffer is too short for what is written.
    pub fn new(
        buffer: &'b mut [u8],
        kind: Kind,
        dcid: Option<ConnectionId>,
        pn: impl Into<TruncatedNumber>,
    ) -> Self {
        debug_assert_eq!(
            dcid.is_none(),
            kind == Kind::Syn,
            "every packet but a SYN has a receiver's id"
        );
        PacketBuilder {
            buffer,
            kind,
            version: VERSION,
            flags: 0,
            dcid: dcid.map_or(0, ConnectionId::get),
            pn: pn.into(),
            aux: 0,
            offset: 0,
            len: BASE_LEN,
            header_len: BASE_LEN,
            payload_len: 0,
            trailer: 0,
        }
    }

    /// Leaves room for an authentication tag and omits the checksum, because the packet will be
    /// encrypted.
    pub(crate) fn reserve_tag(&mut self) {
        self.trailer = TAG_BYTES;
    }

    /// Overrides the protocol version. Use it only for a VERSIONS packet, which echoes the version
    /// of the SYN that it answers.
    pub fn version(&mut self, version: u8) {
        debug_assert!(
            version == VERSION || self.kind == Kind::Versions,
            "only VERSIONS may carry another version"
        );
        debug_assert!(version < 16, "a version has four bits");
        self.version = version;
    }

    /// Sets the FIN, IMM, PSH and RETX flags.
    pub fn flags(&mut self, flags: Flags) {
        debug_assert!(
            self.kind == Kind::Data || !(flags.fin || flags.push),
            "only DATA has FIN and PSH"
        );
        let others = self.flags & !(flag::FIN | flag::IMM | flag::PSH | flag::RETX);
        self.flags = others
            | (u8::from(flags.fin) * flag::FIN)
            | (u8::from(flags.imm) * flag::IMM)
            | (u8::from(flags.push) * flag::PSH)
            | (u8::from(flags.retransmitted) * flag::RETX);
    }

    /// Sets the reserved bit. Senders randomize it so that receivers cannot come to depend on it.
    pub fn reserved_bit(&mut self, set: bool) {
        self.set_flag(flag::RESERVED, set);
    }

    /// Sets the `aux` field, whose meaning depends on the packet type.
    pub fn aux(&mut self, aux: u16) {
        self.aux = aux;
    }

    /// Sets the offset field.
    pub fn offset(&mut self, offset: u64) {
        self.offset = offset;
    }

    /// Writes the fixed handshake fields of a SYN or SYNACK.
    pub fn opening(&mut self, opening: &Opening) {
        debug_assert!(self.kind.is_opening(), "only SYN and SYNACK open");
        debug_assert_eq!(self.len, BASE_LEN, "the opening follows the base header");
        self.offset(opening.cid.get());
        self.aux(opening.max_datagram);
        let part: &mut [u8] = self.extend_header(OPENING_LEN);
        part[..4].copy_from_slice(&opening.window.get().to_be_bytes());
        part[4..8].copy_from_slice(&opening.clock.to_be_bytes());
        part[8..].copy_from_slice(&opening.service.to_be_bytes());
    }

    /// Writes an ACK block for `ranges`, the received packet numbers in descending order.
    ///
    /// The first range is always written. Up to `ACK_RANGES_ENCODE_MAX` more follow, as long as
    /// `reserve` bytes of the buffer remain free.
    ///
    /// # Panics
    /// If there is no range.
    #[inline(always)]
    pub fn ack(
        &mut self,
        fields: &AckFields,
        mut ranges: impl Iterator<Item = RangeInclusive<PacketNumber>>,
        reserve: usize,
    ) {
        debug_assert!(self.kind.may_carry_ack(), "this kind carries no ACK block");
        debug_assert!(
            u64::from(fields.unread) <= fields.ack_offset.get(),
            "unread bytes must not exceed the ACK offset"
        );
        let top = ranges.next().expect("an ACK block has a range");
        let ecn_len = fields.ecn.map_or(0, |_| ECN_LEN);
        self.set_flag(flag::ACK, true);
        let block_at = self.len;
        let (run, is_whole) = count_below(&top);
        let block = self.extend_header(ACK_LEN);
        block[..4].copy_from_slice(&top.end().truncate().get().to_be_bytes());
        block[4..6].copy_from_slice(&delay_units(fields.delay).to_be_bytes());
        block[6] = 0;
        block[7] = ack_flags(fields);
        block[8..16].copy_from_slice(&fields.ack_offset.get().to_be_bytes());
        block[16..20].copy_from_slice(&fields.window.get().to_be_bytes());
        block[20..24].copy_from_slice(&fields.unread.to_be_bytes());
        block[24..].copy_from_slice(&run.to_be_bytes());
        // If the first range was too long to encode in full, omit the lower ranges, because each
        // gap is measured from the start of the range above it.
        if ranges.size_hint().1 != Some(0) && is_whole {
            let room = self.room().saturating_sub(ecn_len + reserve);
            let count = encode_ranges(&mut self.buffer[self.len..][..room], *top.start(), ranges);
            self.extend_header(usize::from(count) * RANGE_LEN);
            self.buffer[block_at + 6] = count;
        }
        if let Some(counts) = fields.ecn {
            self.ecn_counts(counts);
        }
    }

    /// Ends the ACK block with the arrival time of its largest packet, if `reserve` bytes stay free.
    #[inline]
    pub(crate) fn ack_arrival(&mut self, Clock(micros): Clock, reserve: usize) {
        let bytes = micros.to_be_bytes();
        if self.room() >= reserve + bytes.len() {
            self.buffer[BASE_LEN + 7] |= ack_flag::ARRIVAL;
            self.extend_header(bytes.len()).copy_from_slice(&bytes);
        }
    }

    /// Writes the options.
    ///
    /// # Panics
    /// If a cookie or token is longer than `COOKIE_BYTES_MAX`.
    #[inline]
    pub fn options(&mut self, options: &Options<'_>) {
        let len = encode_options(&mut self.buffer[self.len..], options);
        self.extend_header(len);
        self.set_flag(flag::EXT, len > 0 && !self.kind.is_opening());
    }

    /// Returns the space left for the payload, in bytes. Write the ACK block and options first.
    pub fn room(&self) -> usize {
        self.buffer.len() - self.len - self.trailer
    }

    /// Appends to the payload.
    pub fn payload(&mut self, data: &[u8]) {
        self.extend_payload(data.len()).copy_from_slice(data);
    }

    /// Extends the payload by `len` bytes, and returns them for writing.
    #[inline]
    pub(crate) fn extend_payload(&mut self, len: usize) -> &mut [u8] {
        debug_assert!(
            len == 0 || self.kind.may_carry_payload(),
            "this kind has no payload"
        );
        debug_assert_eq!(
            self.len,
            self.header_len + self.payload_len,
            "no payload behind the padding"
        );
        let begin = self.len;
        self.len += len;
        self.payload_len += len;
        &mut self.buffer[begin..self.len]
    }

    /// Pads the datagram with zeros to `len` bytes, unless it is already that long.
    pub fn pad_to(&mut self, len: usize) {
        if len > self.len {
            self.buffer[self.len..len].fill(0);
            self.len = len;
        }
    }

    /// Writes the base header and checksum, and returns the datagram's length. A SYN is padded to
    /// its minimum size.
    ///
    /// # Panics
    /// If the payload is longer than a datagram can be.
    #[inline(always)]
    pub fn finish(mut self) -> usize {
        if self.kind == Kind::Syn {
            self.pad_to(SYN_BYTES);
        }
        debug_assert!(
            self.kind != Kind::Ack || self.flags & flag::ACK != 0,
            "an ACK has an ACK block"
        );
        debug_assert!(
            !self.kind.is_opening() || self.header_len >= BASE_LEN + OPENING_LEN,
            "SYN and SYNACK have an opening"
        );
        self.pad_to(self.header_len + self.payload_len + self.trailer);
        let base = self.base();
        let datagram = &mut self.buffer[..self.len];
        datagram[..BASE_LEN].copy_from_slice(&base);
        if self.trailer == 0 {
            let checksum = integrity::checksum_of_new(datagram).to_be_bytes();
            datagram[at::CHECKSUM..at::DCID].copy_from_slice(&checksum);
        }
        self.len
    }

    /// Encodes the base header with a zero checksum.
    #[inline]
    fn base(&self) -> [u8; BASE_LEN] {
        let words = u8::try_from(self.header_len / WORD).expect("all parts together fit a header");
        let payload_len = u16::try_from(self.payload_len).expect("a payload fits a datagram");
        let mut base = [0; BASE_LEN];
        base[at::VERSION_TYPE] = (self.version << 4) | self.kind.bits();
        base[at::FLAGS] = self.flags;
        base[at::PAYLOAD_LEN..at::CHECKSUM].copy_from_slice(&payload_len.to_be_bytes());
        base[at::DCID..at::PN].copy_from_slice(&self.dcid.to_be_bytes());
        base[at::PN..at::HEADER_WORDS].copy_from_slice(&self.pn.get().to_be_bytes());
        base[at::HEADER_WORDS] = words;
        base[at::AUX..at::OFFSET].copy_from_slice(&self.aux.to_be_bytes());
        base[at::OFFSET..].copy_from_slice(&self.offset.to_be_bytes());
        base
    }

    #[inline]
    fn ecn_counts(&mut self, counts: EcnCounts) {
        let part = self.extend_header(ECN_LEN);
        part[..4].copy_from_slice(&counts.ect0.to_be_bytes());
        part[4..8].copy_from_slice(&counts.ect1.to_be_bytes());
        part[8..].copy_from_slice(&counts.ce.to_be_bytes());
    }

    /// Extends the header by `len` bytes, and returns them for writing.
    #[inline]
    fn extend_header(&mut self, len: usize) -> &mut [u8] {
        debug_assert_eq!(
            self.len, self.header_len,
            "no header behind a payload or padding"
        );
        let begin = self.len;
        self.len += len;
        self.header_len = self.len;
        &mut self.buffer[begin..self.len]
    }

    fn set_flag(&mut self, bit: u8, set: bool) {
        self.flags = if set {
            self.flags | bit
        } else {
            self.flags & !bit
        };
    }
}

/// Writes the ACK ranges below packet number `start` that fit into `buffer`. Returns their number.
#[inline(never)]
fn encode_ranges(
    buffer: &mut [u8],
    mut start: PacketNumber,
    ranges: impl Iterator<Item = RangeInclusive<PacketNumber>>,
) -> u8 {
    let mut count = 0;
    let parts = buffer.as_chunks_mut::<RANGE_LEN>().0.iter_mut();
    for (part, range) in parts.take(ACK_RANGES_ENCODE_MAX).zip(ranges) {
        debug_assert!(
            range.end().plus(1) < start && range.start() <= range.end(),
            "ranges go down, with a gap between any two"
        );
        let gap = start.since(*range.end()).checked_sub(2).map(u32::try_from);
        // The gap is too large to encode, so this range and all lower ones are omitted.
        let Some(Ok(gap)) = gap else { break };
        let (len, is_whole) = count_below(&range);
        part[..4].copy_from_slice(&gap.to_be_bytes());
        part[4..].copy_from_slice(&len.to_be_bytes());
        count += 1;
        start = *range.start();
        if !is_whole {
            break;
        }
    }
    count
}

impl Options<'_> {
    /// Returns the encoded length of options that hold only this cookie.
    pub(crate) fn cookie_len(cookie: &[u8]) -> usize {
        (2 + cookie.len()).next_multiple_of(WORD)
    }
}

/// Writes the options, padded to whole words, and returns their length.
#[inline(never)]
fn encode_options(buffer: &mut [u8], options: &Options<'_>) -> usize {
    let mut len = 0;
    let mut put = |id: u8, value: &[u8]| {
        assert!(
            value.len() <= COOKIE_BYTES_MAX,
            "a cookie or token is at most {COOKIE_BYTES_MAX} bytes long"
        );
        let value_len = u8::try_from(value.len()).expect("a value's length fits a byte");
        let part = &mut buffer[len..][..2 + value.len()];
        part[..2].copy_from_slice(&[id, value_len]);
        part[2..].copy_from_slice(value);
        len += part.len();
    };
    if let Some(cookie) = options.cookie {
        put(option::COOKIE, cookie);
    }
    if let Some(token) = options.token {
        put(option::TOKEN, token);
    }
    if let Some(delay) = options.max_ack_delay {
        put(option::MAX_ACK_DELAY, &saturate(delay.as_micros()));
    }
    if let Some(timeout) = options.idle_timeout {
        put(option::IDLE_TIMEOUT, &saturate(timeout.as_millis()));
    }
    if let Some(bytes) = options.dgram_max {
        put(option::DGRAM_MAX, &bytes.to_be_bytes());
    }
    if let Some(bits) = options.features {
        put(option::FEATURES, &bits.to_be_bytes());
    }
    if let Some(incarnation) = options.incarnation {
        put(option::INCARNATION, &incarnation.to_be_bytes());
    }
    if options.grease {
        put(option::GREASE, &[]);
    }
    let padded = len.next_multiple_of(WORD);
    buffer[len..padded].fill(0);
    padded
}

/// Returns the range's length minus 1, saturated to `u32`, and whether that value is exact.
fn count_below(range: &RangeInclusive<PacketNumber>) -> (u32, bool) {
    let count = u32::try_from(range.end().since(*range.start()));
    (count.unwrap_or(u32::MAX), count.is_ok())
}

fn ack_flags(fields: &AckFields) -> u8 {
    let ecn = if fields.ecn.is_some() {
        ack_flag::ECN
    } else {
        0
    };
    let dropped = if fields.dropped { ack_flag::DROPPED } else { 0 };
    ecn | dropped
}

fn delay_units(delay: Duration) -> u16 {
    match delay.as_secs() {
        0 => u16::try_from(delay.subsec_micros() / u32::from(DELAY_UNIT)).unwrap_or(u16::MAX),
        _ => u16::MAX,
    }
}

fn saturate(number: u128) -> [u8; 4] {
    u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes()
}
