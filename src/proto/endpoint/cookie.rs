//! SYN cookies, which carry a SYN's parameters so that a listener keeps no state (RFC 4987 s3.6).
//!
//! ```text
//! at   0        1        2        3       11        15        23          27      31
//!      version  key id   present  clock   promised  peer cid  peer first  window  max datagram
//! at   33             37            41         43        47           55
//!      max ack delay  idle timeout  dgram max  features  incarnation  hash, 16 bytes
//! ```
//!
//! The keyed hash also covers the local connection ID, and its second half the client's address.
//! Over TCP only the first half is checked, so that a handshake can move there: TCP has validated
//! the new address itself.
//!
//! The key changes every [`COOKIE_KEY_PERIOD`] (an epoch). The current and the previous key are
//! accepted, and a cookie is valid for [`COOKIE_LIFE`].
//!
//! The local connection ID and initial packet number are a keyed hash of the client and the epoch,
//! so a retransmitted SYN gets the same values.

use std::fmt;
use std::hint::black_box;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::random::{Key, Random, connection_id, first_number, key, keyed_hash};
use super::shard::Shard;
use super::{since, whole_seconds};
use crate::limits::{COOKIE_BYTES_MAX, COOKIE_KEY_PERIOD, COOKIE_LIFE};
use crate::stream::SMALL_WINDOW;
use crate::time::Time;
use crate::wire::{ConnectionId, Opening, Packet, PacketNumber, Transport, Window};

/// The version of the cookie layout shown in the module documentation. Increment it whenever that
/// layout changes.
const VERSION: u8 = 2;
const BODY_BYTES: usize = 55;
const HALF_HASH_BYTES: usize = 8;
/// The size of a cookie in bytes.
pub(super) const COOKIE_BYTES: usize = BODY_BYTES + 2 * HALF_HASH_BYTES;
const _: () = assert!(COOKIE_BYTES <= COOKIE_BYTES_MAX);

/// The parameters from a client's SYN that its connection needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SynParams {
    pub(super) cid: ConnectionId,
    pub(super) first: PacketNumber,
    pub(super) window: Window,
    pub(super) max_datagram: u16,
    pub(super) max_ack_delay: Option<Duration>,
    pub(super) idle_timeout: Option<Duration>,
    pub(super) dgram_max: Option<u16>,
    pub(super) features: Option<u32>,
    pub(super) incarnation: Option<u64>,
}

impl SynParams {
    pub(super) fn new(packet: &Packet<'_>, opening: &Opening) -> Self {
        let options = &packet.options;
        SynParams {
            cid: opening.cid,
            first: PacketNumber::new(u64::from(packet.pn.get())),
            window: opening.window,
            max_datagram: opening.max_datagram,
            max_ack_delay: options.max_ack_delay,
            idle_timeout: options.idle_timeout,
            dgram_max: options.dgram_max,
            features: options.features,
            incarnation: options.incarnation,
        }
    }
}

/// A new cookie, with the connection ID and initial packet number for the SYNACK.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct IssuedCookie {
    pub(super) cid: ConnectionId,
    pub(super) first: PacketNumber,
    pub(super) cookie: [u8; COOKIE_BYTES],
}

/// The handshake state recovered from a valid cookie.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct VerifiedCookie {
    pub(super) params: SynParams,
    /// The window advertised in the SYNACK.
    pub(super) advertised: Window,
    /// The initial packet number announced in the SYNACK.
    pub(super) first: PacketNumber,
    /// The time since the cookie was issued.
    pub(super) age: Duration,
}

/// The reason why a cookie was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BadCookie {
    /// The cookie was not issued by this endpoint, was issued to another client, or was modified.
    Forged,
    /// The cookie is too old, or its key is no longer accepted.
    Expired,
}

/// Issues and verifies cookies, without any per-client state.
pub(super) struct Cookies {
    /// The root key. The cookie key of each key rotation period (epoch) is derived from it.
    root: Key,
    /// The key from which connection IDs and initial packet numbers are derived.
    identity: Key,
    /// The endpoint's shard, which is encoded in its connection IDs.
    pub(super) shard: Shard,
}

impl Cookies {
    pub(super) fn new(random: &mut Random) -> Self {
        Cookies {
            root: random.key(),
            identity: random.key(),
            shard: Shard::SINGLE,
        }
    }

    /// Issues a cookie for a SYN from `from`. `window` is the window that the SYNACK advertises.
    pub(super) fn issue(
        &self,
        now: Time,
        from: SocketAddr,
        params: &SynParams,
        window: Window,
    ) -> IssuedCookie {
        let epoch = epoch(now);
        // TLS authenticates the window. If memory pressure begins or ends between two copies of a SYN,
        // their SYNACKs must therefore belong to different connections.
        let is_small = window.get() <= SMALL_WINDOW;
        let cid = self.local_cid(if is_small { !epoch } else { epoch }, from, params.cid);
        let first = self.first_number(cid);
        let body = Body {
            issued: now,
            advertised: window,
            params: *params,
        };
        let mut cookie = [0; COOKIE_BYTES];
        body.encode(key_id(epoch), &mut Writer(&mut cookie[..BODY_BYTES]));
        let hash = self.hash(epoch, &cookie[..BODY_BYTES], from, cid);
        cookie[BODY_BYTES..].copy_from_slice(&hash);
        IssuedCookie { cid, first, cookie }
    }

    /// Verifies a cookie that the client at `from` sent to the local connection ID `cid`.
    pub(super) fn verify(
        &self,
        now: Time,
        (from, transport): (SocketAddr, Transport),
        cid: ConnectionId,
        cookie: &[u8],
    ) -> Result<VerifiedCookie, BadCookie> {
        let cookie: &[u8; COOKIE_BYTES] = cookie.try_into().map_err(|_| BadCookie::Forged)?;
        if cookie[0] != VERSION {
            return Err(BadCookie::Forged);
        }
        let epoch = live_epochs(now)
            .find(|epoch| key_id(*epoch) == cookie[1])
            .ok_or(BadCookie::Expired)?;
        let good = self.hash(epoch, &cookie[..BODY_BYTES], from, cid);
        let checked = match transport {
            Transport::Udp => good.len(),
            Transport::Tcp => HALF_HASH_BYTES,
        };
        let both = good.get(..checked).zip(cookie[BODY_BYTES..].get(..checked));
        if !both.is_some_and(|(good, hash)| is_equal(good, hash)) {
            return Err(BadCookie::Forged);
        }
        let body = Body::decode(&mut Reader(&cookie[2..BODY_BYTES])).ok_or(BadCookie::Forged)?;
        let age = since(now, body.issued);
        if age > COOKIE_LIFE {
            return Err(BadCookie::Expired);
        }
        Ok(VerifiedCookie {
            params: body.params,
            advertised: body.advertised,
            first: self.first_number(cid),
            age,
        })
    }

    /// Derives the local connection ID for a client.
    fn local_cid(&self, epoch: u64, from: SocketAddr, peer: ConnectionId) -> ConnectionId {
        let mut input = [0; 8 + ADDRESS_BYTES + 8];
        let mut writer = Writer(&mut input);
        writer.put(&epoch.to_be_bytes());
        writer.address(from);
        writer.put(&peer.get().to_be_bytes());
        let (cid, _) = keyed_hash(&self.identity, &input);
        self.shard.encode_in(connection_id(cid))
    }

    /// Derives the initial packet number for the local connection ID `cid`.
    fn first_number(&self, cid: ConnectionId) -> PacketNumber {
        first_number(keyed_hash(&self.identity, &cid.get().to_be_bytes()).0)
    }

    /// Hashes the cookie body, connection ID and client address with the key of `epoch`.
    fn hash(&self, epoch: u64, body: &[u8], from: SocketAddr, cid: ConnectionId) -> Key {
        let mut input = [0; BODY_BYTES + 8 + ADDRESS_BYTES];
        let mut writer = Writer(&mut input);
        writer.put(body);
        writer.put(&cid.get().to_be_bytes());
        writer.address(from);
        let epoch_key = key(keyed_hash(&self.root, &epoch.to_be_bytes()));
        let (without_address, _) = keyed_hash(&epoch_key, &input[..BODY_BYTES + 8]);
        let (with_address, _) = keyed_hash(&epoch_key, &input);
        key((without_address, with_address))
    }
}

impl fmt::Debug for Cookies {
    /// Omits the keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cookies")
    }
}

/// Returns the current epoch: the number of cookie key rotation periods since the clock's origin.
fn epoch(now: Time) -> u64 {
    const SECONDS: u64 = COOKIE_KEY_PERIOD.as_secs();
    whole_seconds(now) / SECONDS
}

/// Returns the epochs whose keys are accepted: the current and the previous one.
fn live_epochs(now: Time) -> impl Iterator<Item = u64> {
    let current = epoch(now);
    [Some(current), current.checked_sub(1)]
        .into_iter()
        .flatten()
}

/// Returns the low byte of the epoch, which is enough to distinguish the two accepted epochs.
fn key_id(epoch: u64) -> u8 {
    let [.., low] = epoch.to_be_bytes();
    low
}

/// Compares two slices in constant time.
fn is_equal(a: &[u8], b: &[u8]) -> bool {
    let difference = a.iter().zip(b).fold(0, |all, (a, b)| all | (a ^ b));
    a.len() == b.len() && black_box(difference) == 0
}

/// The contents of a cookie, without its version, key ID and hash.
struct Body {
    issued: Time,
    advertised: Window,
    params: SynParams,
}

/// The bits of the `present` byte, which records the options that the SYN contained.
mod present {
    pub(super) const MAX_ACK_DELAY: u8 = 1;
    pub(super) const IDLE_TIMEOUT: u8 = 2;
    pub(super) const DGRAM_MAX: u8 = 4;
    pub(super) const FEATURES: u8 = 8;
    pub(super) const INCARNATION: u8 = 16;
}

impl Body {
    fn encode(&self, key_id: u8, writer: &mut Writer<'_>) {
        let params = &self.params;
        let bit = |is_present: bool, bit: u8| if is_present { bit } else { 0 };
        let present = bit(params.max_ack_delay.is_some(), present::MAX_ACK_DELAY)
            | bit(params.idle_timeout.is_some(), present::IDLE_TIMEOUT)
            | bit(params.dgram_max.is_some(), present::DGRAM_MAX)
            | bit(params.features.is_some(), present::FEATURES)
            | bit(params.incarnation.is_some(), present::INCARNATION);
        let max_ack_delay = params.max_ack_delay.unwrap_or_default().as_micros();
        let idle_timeout = params.idle_timeout.unwrap_or_default().as_millis();
        writer.put(&[VERSION, key_id, present]);
        writer.put(&self.issued.as_nanos().to_be_bytes());
        writer.put(&self.advertised.get().to_be_bytes());
        writer.put(&params.cid.get().to_be_bytes());
        writer.put(&params.first.truncate().get().to_be_bytes());
        writer.put(&params.window.get().to_be_bytes());
        writer.put(&params.max_datagram.to_be_bytes());
        writer.put(&saturate(max_ack_delay).to_be_bytes());
        writer.put(&saturate(idle_timeout).to_be_bytes());
        writer.put(&params.dgram_max.unwrap_or_default().to_be_bytes());
        writer.put(&params.features.unwrap_or_default().to_be_bytes());
        writer.put(&params.incarnation.unwrap_or_default().to_be_bytes());
    }

    /// Reads the output of [`Body::encode`], starting after the version and key ID.
    fn decode(reader: &mut Reader<'_>) -> Option<Body> {
        let [present] = reader.take()?;
        let has = |bit: u8| present & bit != 0;
        Some(Body {
            issued: Time::from_nanos(reader.u64()?),
            advertised: Window::new(reader.u32()?),
            params: SynParams {
                cid: ConnectionId::new(reader.u64()?)?,
                first: PacketNumber::new(u64::from(reader.u32()?)),
                window: Window::new(reader.u32()?),
                max_datagram: reader.u16()?,
                max_ack_delay: has(present::MAX_ACK_DELAY)
                    .then_some(Duration::from_micros(u64::from(reader.u32()?))),
                idle_timeout: has(present::IDLE_TIMEOUT)
                    .then_some(Duration::from_millis(u64::from(reader.u32()?))),
                dgram_max: has(present::DGRAM_MAX).then_some(reader.u16()?),
                features: has(present::FEATURES).then_some(reader.u32()?),
                incarnation: has(present::INCARNATION).then_some(reader.u64()?),
            },
        })
    }
}

/// Converts to `u32`, saturating.
fn saturate(number: u128) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// The size of an address in a hash input: an IPv6 or IPv4-mapped address, and a port.
const ADDRESS_BYTES: usize = 18;

/// A cursor over the unwritten part of a buffer.
struct Writer<'b>(&'b mut [u8]);

impl Writer<'_> {
    fn put(&mut self, bytes: &[u8]) {
        let room = std::mem::take(&mut self.0);
        debug_assert!(bytes.len() <= room.len(), "the buffer fits every field");
        if let Some((head, rest)) = room.split_at_mut_checked(bytes.len()) {
            head.copy_from_slice(bytes);
            self.0 = rest;
        }
    }

    fn address(&mut self, address: SocketAddr) {
        let ip = match address.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        self.put(&ip.octets());
        self.put(&address.port().to_be_bytes());
    }
}

/// A cursor over the unread part of a buffer.
struct Reader<'d>(&'d [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    fn u16(&mut self) -> Option<u16> {
        self.take().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_be_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_be_bytes)
    }
}

#[cfg(test)]
mod tests;
