//! The incoming secure connections whose peers are not authenticated yet.
//!
//! ```text
//! SYN or cookie --> Waiting --- CPU time and memory are free ---> Signed --> open, or Refused
//! ```
//!
//! Together they hold at most [`TLS_HANDSHAKES_MEMORY`]. When that is taken, a new handshake
//! displaces a waiting one that has stalled or is in a larger network, or else is ignored. Either
//! way a client only loses time, because its next retransmission begins the handshake again.
//!
//! A client's `connect` returns before the server has read its last flight. So the server signs
//! only what it has the memory to finish, and evicts no signed handshake within [`GRACE`].
//!
//! These handshakes can be evicted for a new one. The eviction of a signed one fails its
//! connection.
//!
//! * One whose client has been silent for 8 s.
//! * One whose client has neither sent nor acknowledged new bytes for 16 s.
//! * The oldest of a larger network, but not within 8 s of its signature.

mod place;
mod pool;
mod slices;
mod starts;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::place::{CONNECTION_BYTES, GRACE, Place, Stage};
use self::pool::Pool;
use self::slices::Slices;
use self::starts::Starts;
use super::network::Network;
use super::{Endpoint, Handle};
use crate::connection::Connection;
use crate::handshake::FragmentSet;
use crate::limits::{FAST_HANDSHAKES_MAX, TLS_HANDSHAKES_MAX, TLS_HANDSHAKES_MEMORY};
use crate::time::Time;

/// A handshake may begin while all hold fewer bytes than this. The rest is for their ClientHellos.
const ADMISSION_LIMIT: usize = TLS_HANDSHAKES_MEMORY / 32 * 31;
/// The server signs while the answered handshakes hold fewer bytes than this.
const SIGNING_LIMIT: usize = TLS_HANDSHAKES_MEMORY / 8 * 6;
/// Their clients' last flights may add to them up to here. The rest is left for waiting handshakes.
const FINISHING_LIMIT: usize = TLS_HANDSHAKES_MEMORY / 8 * 7;
/// A network must leave one byte below each limit free for this many that it holds. Even with its
/// last flights, one network then stays below [`SIGNING_LIMIT`].
const HELD_PER_FREE_BYTE: usize = 4;
/// The most refused handshakes that are kept to repeat their alerts.
const REFUSED_MAX: usize = 1_024;

const _: () = assert!(TLS_HANDSHAKES_MEMORY / CONNECTION_BYTES <= TLS_HANDSHAKES_MAX);

/// The handshakes of one endpoint.
#[derive(Debug, Default)]
pub struct Handshakes {
    places: BTreeMap<Handle, Place>,
    waiting: Pool,
    /// The signed and the refused handshakes.
    answered: Pool,
    refused: BTreeSet<(Time, Handle)>,
    fast: BTreeSet<Handle>,
    /// The connections that have lost their places, and that the driver has yet to abort.
    evicted: BTreeSet<Handle>,
    starts: Starts,
    slices: Slices,
}

/// The flight that a server has signed.
#[derive(Debug)]
pub struct SignedFlight(FragmentSet);

impl Handshakes {
    /// Returns the table of an endpoint.
    pub fn of(endpoint: &mut Endpoint) -> &mut Self {
        &mut endpoint.handshakes
    }

    /// Returns whether a server has signed its flight, which is most of its work for a handshake.
    pub fn has_signed(connection: &Connection) -> bool {
        connection.signed_flight().is_some()
    }

    /// Returns whether a connection has lost its place while it waited. Its client will retransmit,
    /// so a driver keeps that client's TCP connection open.
    pub fn is_displaced(connection: &Connection) -> bool {
        connection.is_tls_displaced()
    }

    /// Returns every connection in the table.
    pub fn all(&self) -> Vec<Handle> {
        self.places.keys().copied().collect()
    }

    /// Returns the memory that is charged to all handshakes.
    pub fn bytes(&self) -> usize {
        self.waiting.bytes().saturating_add(self.answered.bytes())
    }

    /// Returns whether any handshake waits for [`Handshakes::poll_start`].
    #[inline]
    pub fn has_deferred(endpoint: &Endpoint) -> bool {
        !endpoint.handshakes.starts.is_empty()
    }

    /// Returns when to call [`Handshakes::poll_start`]. Any packet can change that while handshakes
    /// are [deferred](Handshakes::has_deferred).
    pub fn start_deadline(endpoint: &Endpoint) -> Option<Time> {
        let table = &endpoint.handshakes;
        let (_, network) = table.starts.peek()?;
        if table.has_room(network, SIGNING_LIMIT) {
            return Some(Time::ZERO);
        }
        Some(table.answered.next_eviction(network, GRACE)?.0)
    }

    /// Returns the next connection for [`Handshakes::start`]. Call it until it returns `None`, each
    /// time with a new reading of the clock. Then poll the endpoint for evictions.
    pub fn poll_start(&mut self, now: Time, has_unread: bool) -> Option<Handle> {
        if self.answered.has_stalled(now) {
            self.starts.on_abandoned();
        }
        let next = self.starts.peek().filter(|(_, network)| {
            self.slices.has_time(now, has_unread) && self.make_room_to_sign(now, *network)
        });
        match next {
            Some((handle, network)) => self.starts.remove(handle, network),
            None => self.slices.end(now),
        }
        next.map(|(handle, _)| handle)
    }

    /// Lets a deferred handshake read its fragments. Pass a result to [`Handshakes::on_signed`].
    pub fn start(now: Time, connection: &mut Connection) -> Option<SignedFlight> {
        connection.resume_tls(now);
        connection.signed_flight().map(SignedFlight)
    }

    /// Records that a handshake has answered its ClientHello.
    pub fn on_signed(&mut self, now: Time, handle: Handle, flight: SignedFlight) {
        self.update(handle, |place| {
            place.enter(now, Stage::Signed);
            place.sent = flight.0;
        });
    }

    /// Returns whether a SYN may begin a handshake.
    pub(super) fn has_fast_room(&self, network: Network) -> bool {
        self.fast.len() < FAST_HANDSHAKES_MAX
            && self.bytes() < ADMISSION_LIMIT
            && self.has_room(network, SIGNING_LIMIT)
    }

    /// Returns whether a handshake with a cookie may begin. That may displace others.
    pub(super) fn make_room_to_wait(&mut self, now: Time, network: Network) -> bool {
        while self.bytes() >= ADMISSION_LIMIT {
            match self.waiting.next_eviction(network, Duration::ZERO) {
                Some((at, handle)) if at <= now => self.evict(handle),
                _ => return false,
            }
        }
        true
    }

    /// Returns whether the server may sign for a client in `network`. That may evict others.
    fn make_room_to_sign(&mut self, now: Time, network: Network) -> bool {
        self.make_room(now, network, SIGNING_LIMIT)
    }

    /// Adds a handshake. `is_fast` says that it began with a SYN.
    pub(super) fn insert(&mut self, now: Time, handle: Handle, network: Network, is_fast: bool) {
        self.put(handle, Place::new(now, network, is_fast));
        self.enqueue(handle, network);
    }

    /// Records an unsealed DGRAM for a connection, which need not be in the table. Returns false if
    /// there is no memory for it. The client then retransmits it.
    pub(super) fn admit_fragment(
        &mut self,
        now: Time,
        handle: Handle,
        id: u64,
        payload: &[u8],
    ) -> bool {
        let Some(&place) = self.places.get(&handle) else {
            return true;
        };
        let received = place.received | FragmentSet::carried_by(id, payload);
        let acked = place.acked | (place.sent & FragmentSet::acked_by(id, payload));
        match place.stage {
            Stage::Waiting => self.enqueue(handle, place.network),
            Stage::Signed if received != place.received => {
                // Each fragment raises the limit of its own handshake by more than it takes.
                // Otherwise partial flights could fill the memory, and none could finish.
                let limit = FINISHING_LIMIT.saturating_add(place.bytes().saturating_mul(8));
                if !self.make_room(now, place.network, limit) {
                    return false;
                }
            }
            Stage::Signed | Stage::Refused => {}
        }
        self.update(handle, |it| it.on_packet(now, received, acked));
        true
    }

    pub(super) fn contains(&self, handle: Handle) -> bool {
        self.places.contains_key(&handle)
    }

    /// Records that the server has refused a client, and has freed its session.
    pub(super) fn on_refused(&mut self, at: Time, handle: Handle) {
        let is_full = self.refused.len() >= REFUSED_MAX;
        if let Some(&(_, oldest)) = self.refused.first().filter(|_| is_full) {
            self.evict(oldest);
        }
        if let Some(mut place) = self.remove(handle) {
            place.enter(at, Stage::Refused);
            place.is_fast = false;
            self.put(handle, place);
        }
    }

    /// Forgets a connection that has opened.
    pub(super) fn on_opened(&mut self, handle: Handle) {
        self.remove(handle);
    }

    /// Forgets a connection that has ended.
    pub(super) fn on_closed(&mut self, handle: Handle) {
        if (self.remove(handle)).is_some_and(|it| it.stage != Stage::Refused) {
            self.starts.on_abandoned();
        }
    }

    #[inline]
    pub(super) fn take_evicted(&mut self) -> Option<Handle> {
        (!self.evicted.is_empty()).then(|| self.evicted.pop_first())?
    }

    fn enqueue(&mut self, handle: Handle, network: Network) {
        (self.starts).push(handle, network, self.answered.bytes_of(network));
    }

    fn has_room(&self, network: Network, limit: usize) -> bool {
        let left_free = self.answered.bytes_of(network) / HELD_PER_FREE_BYTE;
        self.answered.bytes().saturating_add(left_free) < limit
    }

    fn make_room(&mut self, now: Time, network: Network, limit: usize) -> bool {
        while !self.has_room(network, limit) {
            match self.answered.next_eviction(network, GRACE) {
                Some((at, handle)) if at <= now => self.evict(handle),
                _ => return false,
            }
        }
        true
    }

    /// Changes a place. If that exceeds the bound on memory, it displaces waiting handshakes.
    fn update(&mut self, handle: Handle, change: impl FnOnce(&mut Place)) {
        if let Some(mut place) = self.take(handle) {
            change(&mut place);
            self.put(handle, place);
        }
        while self.bytes() > TLS_HANDSHAKES_MEMORY {
            match self.waiting.oldest_of_largest_network() {
                Some(oldest) => self.evict(oldest),
                None => break,
            }
        }
    }

    fn evict(&mut self, handle: Handle) {
        self.remove(handle);
        self.evicted.insert(handle);
    }

    fn remove(&mut self, handle: Handle) -> Option<Place> {
        self.evicted.remove(&handle);
        let place = self.take(handle)?;
        self.starts.remove(handle, place.network);
        Some(place)
    }

    /// Stores a place, and adds it to the indices of its stage.
    fn put(&mut self, handle: Handle, place: Place) {
        self.places.insert(handle, place);
        self.fast.extend(place.is_fast.then_some(handle));
        match place.stage {
            Stage::Waiting => return self.waiting.insert(place.member(handle)),
            Stage::Signed => {}
            Stage::Refused => self.refused.extend([(place.since, handle)]),
        }
        self.answered.insert(place.member(handle));
        (self.starts).set_load(place.network, self.answered.bytes_of(place.network));
    }

    /// Undoes [`Handshakes::put`].
    fn take(&mut self, handle: Handle) -> Option<Place> {
        let place = self.places.remove(&handle)?;
        self.fast.remove(&handle);
        if place.stage == Stage::Waiting {
            self.waiting.remove(place.member(handle));
        } else {
            self.refused.remove(&(place.since, handle));
            self.answered.remove(place.member(handle));
            (self.starts).set_load(place.network, self.answered.bytes_of(place.network));
        }
        Some(place)
    }
}

#[cfg(test)]
mod tests;
