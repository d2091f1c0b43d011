//! Limits a client's calls in flight, so that they keep succeeding under a lasting overload.
//!
//! The server's backlog rule cannot do this, because the queue is in a replicated log or on a link,
//! where nothing can be skipped. It must form in the client instead.
//!
//! A [`CallWindow`] never fails a call, and is a fair semaphore until one has outlasted its timeout.
//! From then on, until the overload ends:
//!
//! * Calls that have time to finish go first, as in the server.
//! * The limit follows the latency, so that the cluster's queue takes about half of the timeout.
//! * A call that is cancelled in flight keeps its slot for the usual latency, because the cluster
//!   still executes it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_proto::time::Time;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::msg::Class;
use crate::task_clock::TaskClock;

/// Calls that keep waiting beyond their timeout get one slot in this many, so that none starves.
const OVERDUE_INTERVAL: u64 = 16;
/// A server processes only a few requests above this size at once.
const LARGE_BYTES: usize = 64 << 10;

/// Returns 0 for a request of up to 4 KiB, 1 for one of up to 64 KiB, and 2 for a larger one.
///
/// A window counts calls, and its limit suits only those of a similar size. A client therefore has
/// one for each class, so that large calls that time out do not hold back small ones.
pub fn size_class(bytes: usize) -> usize {
    usize::from(bytes > 4 << 10) + usize::from(bytes > LARGE_BYTES)
}

/// Returns the connection for a request of this size. A large one fills the stream's send buffer,
/// where others would wait behind it.
pub fn connection_class(bytes: usize) -> Class {
    match bytes > LARGE_BYTES {
        true => Class::BULK,
        false => Class::NORMAL,
    }
}

/// When a call arrived, and its number.
type Arrival = (Time, u64);

/// The calls of one client that are in flight or waiting.
#[derive(Clone, Debug)]
pub struct CallWindow {
    clock: TaskClock,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    timeout: Duration,
    /// It changes by fractions of a call.
    limit: f64,
    limit_min: f64,
    limit_max: f64,
    in_flight: u32,
    waiting: BTreeMap<Arrival, oneshot::Sender<()>>,
    arrivals: u64,
    admissions: u64,
    is_overloaded: bool,
    /// The time in flight of the last call that ended in time.
    latency: Duration,
    /// The least such time since the limit was halved, which estimates that of an idle cluster.
    latency_min: Duration,
}

/// One call's place in a [`CallWindow`]. Dropping it after the timeout counts as timing out.
/// Dropping it earlier, without [`CallSlot::finish`], counts as cancelling the call.
#[derive(Debug)]
pub struct CallSlot<'a> {
    window: &'a CallWindow,
    arrival: Arrival,
    admitted: Option<oneshot::Receiver<()>>,
    /// How long it waited for the window, and when it was sent.
    sent: Option<(Duration, Time)>,
    is_finished: bool,
}

/// The slot of a call that was cancelled in flight. Dropping it frees the slot.
struct Abandoned(CallWindow);

impl CallWindow {
    /// Creates a window of at most `limit` calls, which all have this timeout.
    pub fn new(limit: u32, timeout: Duration) -> Self {
        let state = State {
            timeout,
            limit_min: 1.0,
            limit_max: limit.into(),
            ..State::default()
        };
        CallWindow {
            clock: TaskClock::start(),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Creates a window whose limit never falls, so that an overload changes only the order.
    pub fn fixed(limit: u32, timeout: Duration) -> Self {
        let window = CallWindow::new(limit, timeout);
        window.lock().limit_min = limit.into();
        window
    }

    /// Adds a call. Start its timer after this, so that the slot sees when it has timed out.
    pub fn enter(&self) -> CallSlot<'_> {
        let mut state = self.lock();
        if state.in_flight == 0 {
            (state.limit, state.is_overloaded) = (state.limit_max, false);
        }
        state.arrivals += 1;
        let arrival = (self.clock.now(), state.arrivals);
        let admitted = if state.has_room() {
            state.in_flight += 1;
            None
        } else {
            let (admit, admitted) = oneshot::channel();
            state.waiting.insert(arrival, admit);
            Some(admitted)
        };
        CallSlot {
            window: self,
            arrival,
            admitted,
            sent: None,
            is_finished: false,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CallSlot<'_> {
    /// Waits until the call may be sent, and returns how long that took.
    ///
    /// # Cancel safety
    /// The call keeps its place.
    pub async fn ready(&mut self) -> Duration {
        if let Some(admitted) = &mut self.admitted {
            let _ = admitted.await;
        }
        let now = self.window.clock.now();
        let waited = now - self.arrival.0;
        (self.admitted, self.sent) = (None, Some((waited, now)));
        waited
    }

    /// Leaves the time since [`CallSlot::ready`] out of the call's duration.
    pub fn on_sent(&mut self) {
        self.sent = self
            .sent
            .map(|(waited, _)| (waited, self.window.clock.now()));
    }

    /// Ends a call that has its result.
    pub fn finish(mut self) {
        self.is_finished = true;
    }
}

impl Drop for CallSlot<'_> {
    fn drop(&mut self) {
        let (mut state, now) = (self.window.lock(), self.window.clock.now());
        let sent = self.sent.map(|(waited, at)| (waited, now - at));
        match sent {
            Some((waited, took)) if waited + took >= state.timeout => state.on_timeout(took),
            Some((_, took)) if self.is_finished => state.on_response(took),
            Some(_) => {}
            None => state.is_overloaded |= now - self.arrival.0 >= state.timeout,
        }
        if let Some((_, took)) = sent.filter(|_| !self.is_finished && state.is_overloaded) {
            let rest = state.latency.saturating_sub(took);
            drop(state);
            return Abandoned(self.window.clone()).free_after(rest);
        }
        if state.waiting.remove(&self.arrival).is_none() {
            state.in_flight -= 1;
        }
        state.admit(now);
    }
}

impl Abandoned {
    fn free_after(self, delay: Duration) {
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                tokio::time::sleep(delay).await;
                drop(self);
            });
        }
    }
}

impl Drop for Abandoned {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.in_flight -= 1;
        state.admit(self.0.clock.now());
    }
}

impl State {
    fn has_room(&self) -> bool {
        f64::from(self.in_flight + 1) <= self.limit
    }

    fn on_response(&mut self, took: Duration) {
        (self.latency, self.latency_min) = (took, self.latency_min.min(took));
        if self.is_overloaded {
            // The limit changes by at most half in each round trip.
            let target = self.timeout - (self.timeout - self.latency_min) / 2;
            let step = (1.0 - took.div_duration_f64(target)) / 2.0;
            self.limit = (self.limit + step).clamp(self.limit_min, self.limit_max);
        }
    }

    fn on_timeout(&mut self, took: Duration) {
        self.is_overloaded = true;
        // A call that was sent late says nothing about the cluster.
        if took > self.timeout / 2 {
            self.limit = (self.limit.min(self.in_flight.into()) / 2.0).max(self.limit_min);
            self.latency_min = self.timeout;
        }
    }

    fn admit(&mut self, now: Time) {
        while self.has_room() {
            let Some(admit) = self.next(now).and_then(|it| self.waiting.remove(&it)) else {
                self.is_overloaded &= self.limit < self.limit_max;
                return;
            };
            self.in_flight += 1;
            self.admissions += 1;
            let _ = admit.send(());
        }
    }

    /// Chooses a waiting call. Under overload, that is the oldest that has used at most half of the
    /// time that it can spare, or else the newest. Overdue calls keep their order.
    fn next(&self, now: Time) -> Option<Arrival> {
        let oldest = *self.waiting.first_key_value()?.0;
        let newest = *self.waiting.last_key_value()?.0;
        let is_overdue = |(at, _): Arrival| now - at >= self.timeout;
        let is_owed = is_overdue(oldest) && self.admissions.is_multiple_of(OVERDUE_INTERVAL);
        if !self.is_overloaded || is_owed || is_overdue(newest) {
            return Some(oldest);
        }
        let wait_max = (self.timeout - self.latency) / 2;
        let earliest = Time::ZERO + (now - Time::ZERO).saturating_sub(wait_max);
        let timely = self.waiting.range((earliest, 0)..).next();
        Some(timely.map_or(newest, |(arrival, _)| *arrival))
    }
}

#[cfg(test)]
mod tests;
