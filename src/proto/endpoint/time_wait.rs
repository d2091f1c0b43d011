//! State kept for closed connections: TIME_WAIT entries, and the IDs of recently closed connections
//! ("spent" IDs), which a replayed cookie must not reopen.
//!
//! Neither reserves a port or blocks a new connection, which has a new ID. Expiry times are rounded
//! up to whole seconds, so the timer fires at most once per second however many connections close.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use super::stateless::is_reflector;
use super::table::{KeyedHasher, shrink};
use super::{after, since, whole_seconds};
use crate::connection::LastAck;
use crate::limits::{SPENT_LIFE, TIME_WAIT_ANSWER_GAP, TIME_WAIT_MAX};
use crate::time::Time;
use crate::wire::{AckFields, ConnectionId, Kind, Offset, PacketBuilder, PacketNumber, Window};

/// The size of the ACK that a TIME_WAIT entry sends.
pub(super) const ACK_BYTES: usize = 60;

/// An entry flag: the application has read all received data.
const ALL_READ: u8 = 1;
/// An entry flag: the peer's port is one used in reflection attacks, which normally gets no reply.
const AT_REFLECTOR: u8 = 2;

/// A time in whole seconds since the origin of the clock.
type Second = u32;

/// A connection that this side closed first (RFC 9293 s3.6.1). It takes 64 bytes with its map key.
#[derive(Clone, Copy, Debug)]
struct Entry {
    peer_cid: ConnectionId,
    ack_offset: Offset,
    ack_number: u64,
    /// The peer's address. The port is omitted so that replies survive NAT rebinding.
    ip: Ipv6Addr,
    largest: u32,
    next_number: u32,
    /// The second at which the entry expires.
    expires: Second,
    /// Three times the probe timeout (PTO), in seconds. A full table avoids evicting entries
    /// younger than this.
    three_pto_secs: u8,
    /// A bit set of [`ALL_READ`] and [`AT_REFLECTOR`].
    flags: u8,
    /// The time of the last reply, as the low 16 bits of a count of milliseconds.
    replied_at: u16,
}

/// The relevant properties of a packet received in TIME_WAIT.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LatePacket {
    /// The source address.
    pub(super) from: IpAddr,
    /// The length of the datagram.
    pub(super) len: usize,
    /// Whether the FIN flag is set.
    pub(super) fin: bool,
}

/// How to handle a packet received in TIME_WAIT.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LateAction {
    /// Reply with [`TimeWait::write_ack`].
    Reply,
    /// Do not reply. Either a reply was just sent, or the packet is from another address and is
    /// shorter than the reply.
    Ignore,
}

/// The TIME_WAIT table.
#[derive(Debug)]
pub(super) struct TimeWait {
    life: Duration,
    entries: HashMap<ConnectionId, Entry, KeyedHasher>,
    /// For each secure connection in the table, its final ACK in encrypted form.
    sealed_acks: HashMap<ConnectionId, Box<[u8]>, KeyedHasher>,
    /// The IDs by expiry time. If a FIN extends an entry's life, its ID is moved only when the old
    /// expiry time is reached.
    due: BTreeMap<Second, Vec<ConnectionId>>,
    max: usize,
}

impl TimeWait {
    pub(super) fn new(hash: &KeyedHasher, life: Duration) -> Self {
        TimeWait {
            life,
            entries: HashMap::with_hasher(hash.clone()),
            sealed_acks: HashMap::with_hasher(hash.clone()),
            due: BTreeMap::new(),
            max: TIME_WAIT_MAX,
        }
    }

    /// Sets the lifetime of new entries.
    pub(super) fn set_life(&mut self, life: Duration) {
        self.life = life;
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether `cid` has an unexpired entry.
    pub(super) fn contains(&self, now: Time, cid: ConnectionId) -> bool {
        let entry = self.entries.get(&cid);
        entry.is_some_and(|entry| second(now) < entry.expires)
    }

    /// Returns whether `cid` has an entry, even an expired one.
    pub(super) fn holds(&self, cid: ConnectionId) -> bool {
        self.entries.contains_key(&cid)
    }

    /// Returns whether the entry's peer had the address `ip` and a port used in reflection attacks.
    pub(super) fn was_at_reflector(&self, cid: ConnectionId, ip: IpAddr) -> bool {
        let entry = self.entries.get(&cid);
        entry.is_some_and(|entry| entry.flags & AT_REFLECTOR != 0 && entry.ip == mapped(ip))
    }

    /// Adds an entry, evicting an old one if the table is full.
    pub(super) fn insert(&mut self, now: Time, cid: ConnectionId, last: &LastAck) {
        while self.entries.len() >= self.max && self.evict(now) {}
        let life = self.life.max(last.three_pto);
        let flag = |bit: u8, is_set: bool| if is_set { bit } else { 0 };
        let entry = Entry {
            peer_cid: last.peer_cid,
            ack_offset: last.ack_offset,
            ack_number: last.ack_number,
            ip: mapped(last.remote.ip()),
            largest: last.largest.truncate().get(),
            next_number: last.next_number.truncate().get(),
            expires: second_after(now, life),
            three_pto_secs: u8::try_from(seconds_up(last.three_pto)).unwrap_or(u8::MAX),
            flags: flag(ALL_READ, last.all_read)
                | flag(AT_REFLECTOR, is_reflector(last.remote.port())),
            replied_at: millis(now).wrapping_sub(TIME_WAIT_ANSWER_GAP),
        };
        self.entries.insert(cid, entry);
        self.due.entry(entry.expires).or_default().push(cid);
    }

    pub(super) fn set_sealed_ack(&mut self, cid: ConnectionId, ack: Box<[u8]>) {
        if self.holds(cid) {
            self.sealed_acks.insert(cid, ack);
        }
    }

    pub(super) fn sealed_ack(&self, cid: ConnectionId) -> Option<&[u8]> {
        self.sealed_acks.get(&cid).map(|ack| &ack[..])
    }

    /// Decides whether to reply to a numbered packet. A FIN also restarts the entry's timer.
    pub(super) fn on_late(&mut self, now: Time, cid: ConnectionId, late: LatePacket) -> LateAction {
        let Some(entry) = self.entries.get_mut(&cid) else {
            return LateAction::Ignore;
        };
        if late.fin {
            let life = self
                .life
                .max(Duration::from_secs(u64::from(entry.three_pto_secs)));
            entry.expires = second_after(now, life);
        }
        let reply_len = self
            .sealed_acks
            .get(&cid)
            .map_or(ACK_BYTES, |ack| ack.len());
        let is_same_ip = mapped(late.from) == entry.ip;
        let is_rate_limited = millis(now).wrapping_sub(entry.replied_at) < TIME_WAIT_ANSWER_GAP;
        if is_rate_limited || !(is_same_ip || late.len >= reply_len) {
            return LateAction::Ignore;
        }
        entry.replied_at = millis(now);
        LateAction::Reply
    }

    /// Writes the entry's ACK and returns its length, or `None` if there is no entry.
    pub(super) fn write_ack(&mut self, cid: ConnectionId, room: &mut [u8]) -> Option<usize> {
        let entry = self.entries.get_mut(&cid)?;
        let largest = PacketNumber::new(u64::from(entry.largest));
        let next = PacketNumber::new(u64::from(entry.next_number));
        // The entry records only whether the application read everything. If it did not, report all
        // data as unread. That is safe, because the peer ignores an ACK that reports fewer bytes
        // read than an earlier one.
        let most = u32::try_from(entry.ack_offset.get().saturating_sub(1)).unwrap_or(u32::MAX);
        let fields = AckFields {
            delay: Duration::ZERO,
            dropped: false,
            ack_offset: entry.ack_offset,
            window: Window::new(0),
            unread: if entry.flags & ALL_READ != 0 { 0 } else { most },
            ecn: None,
        };
        let mut packet = PacketBuilder::new(room, Kind::Ack, Some(entry.peer_cid), next);
        packet.offset(entry.ack_number);
        packet.ack(&fields, std::iter::once(largest..=largest), 0);
        entry.ack_number = entry.ack_number.saturating_add(1);
        Some(packet.finish())
    }

    /// Returns when the next entries expire.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.due.keys().next().copied().map(start_of)
    }

    /// Removes expired entries.
    pub(super) fn expire(&mut self, now: Time) {
        let now = second(now);
        while let Some(first) = self.due.first_entry().filter(|first| *first.key() <= now) {
            for cid in first.remove() {
                let Some(entry) = self.entries.get(&cid) else {
                    continue;
                };
                if entry.expires > now {
                    self.due.entry(entry.expires).or_default().push(cid);
                } else {
                    self.entries.remove(&cid);
                    self.sealed_acks.remove(&cid);
                }
            }
        }
        shrink(&mut self.entries);
        shrink(&mut self.sealed_acks);
    }

    /// Evicts an entry. Examines the few entries that expire first, and prefers one whose age
    /// exceeds three times its probe timeout (PTO). Returns false if there is nothing to evict.
    fn evict(&mut self, now: Time) -> bool {
        const SCAN_MAX: usize = 16;
        let now = second(now);
        let Some(mut first) = self.due.first_entry() else {
            return false;
        };
        let bucket = first.get_mut();
        let life = self.life;
        let is_past_three_pto = |cid: &ConnectionId| {
            self.entries.get(cid).is_none_or(|entry| {
                let life = seconds_up(life).max(u32::from(entry.three_pto_secs));
                let created = entry.expires.saturating_sub(life);
                now >= created.saturating_add(u32::from(entry.three_pto_secs))
            })
        };
        let at = bucket.iter().take(SCAN_MAX).position(is_past_three_pto);
        let victim = match at.unwrap_or_default() {
            at if at < bucket.len() => Some(bucket.swap_remove(at)),
            _ => None,
        };
        if bucket.is_empty() {
            first.remove();
        }
        if let Some(victim) = victim {
            self.entries.remove(&victim);
            self.sealed_acks.remove(&victim);
        }
        true
    }

    /// Returns the number of allocated entries.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.entries.capacity() + self.due.values().map(Vec::capacity).sum::<usize>()
    }
}

/// The IDs of recently closed connections, which a replayed cookie could otherwise reopen.
#[derive(Debug)]
pub(super) struct Spent {
    ids: HashMap<ConnectionId, (), KeyedHasher>,
    /// The IDs with their closing times, oldest first.
    closed: VecDeque<(Time, ConnectionId)>,
}

impl Spent {
    pub(super) fn new(hash: &KeyedHasher) -> Self {
        Spent {
            ids: HashMap::with_hasher(hash.clone()),
            closed: VecDeque::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.closed.len()
    }

    pub(super) fn contains(&self, cid: ConnectionId) -> bool {
        self.ids.contains_key(&cid)
    }

    /// Adds an ID. The caller enforces the size limit.
    pub(super) fn insert(&mut self, now: Time, cid: ConnectionId) {
        if self.ids.insert(cid, ()).is_none() {
            self.closed.push_back((now, cid));
        }
    }

    /// Returns when the oldest ID expires, rounded up to a whole second.
    pub(super) fn deadline(&self) -> Option<Time> {
        let (closed, _) = self.closed.front()?;
        Some(start_of(second_after(*closed, SPENT_LIFE)))
    }

    /// Removes expired IDs.
    pub(super) fn expire(&mut self, now: Time) {
        while let Some((closed, cid)) = self.closed.front() {
            if since(now, *closed) < SPENT_LIFE {
                break;
            }
            self.ids.remove(cid);
            self.closed.pop_front();
        }
        shrink(&mut self.ids);
        if self.closed.len() < self.closed.capacity() / 8 {
            self.closed.shrink_to(self.closed.len().saturating_mul(2));
        }
    }

    /// Returns the number of allocated entries.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.ids.capacity() + self.closed.capacity()
    }
}

/// Returns `now` rounded down to a whole second.
fn second(now: Time) -> Second {
    Second::try_from(whole_seconds(now)).unwrap_or(Second::MAX)
}

/// Returns `now + life` rounded up to a whole second.
fn second_after(now: Time, life: Duration) -> Second {
    seconds_up(since(after(now, life), Time::ZERO))
}

/// Returns the duration in seconds, rounded up.
fn seconds_up(duration: Duration) -> Second {
    let up = u64::from(duration.subsec_nanos() > 0);
    Second::try_from(duration.as_secs().saturating_add(up)).unwrap_or(Second::MAX)
}

/// Returns the instant at which `second` begins.
fn start_of(second: Second) -> Time {
    after(Time::ZERO, Duration::from_secs(u64::from(second)))
}

/// Returns the low 16 bits of `now` in milliseconds.
fn millis(now: Time) -> u16 {
    u16::try_from(now.as_micros() / 1_000 % 0x1_0000).unwrap_or_default()
}

/// Converts an address to IPv6, which is smaller than `IpAddr` because it has no enum tag.
fn mapped(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

#[cfg(test)]
mod tests;
