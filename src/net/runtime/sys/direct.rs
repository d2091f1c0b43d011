//! Where a stream can have a direct reader, and how many streams may.
//!
//! Once the CPU is full, each thread with a direct reader gets as much of it as the event loop,
//! which receives for all other streams. So direct readers exist only while every busy stream can
//! have one.
//!
//! A direct reader's socket is registered with two polls, which only Linux's socket allows.

use std::io;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};

use super::Poll;
#[cfg(model)]
pub(crate) use super::model::mute;
use super::process::descriptor_limit;
#[cfg(not(model))]
use super::{Interest, Registry, Token, socket::Socket};

/// Whether streams can have direct readers on this platform.
pub(crate) const CAN_READ_DIRECTLY: bool = cfg!(any(
    model,
    all(target_os = "linux", not(feature = "_portable"))
));

/// The most direct readers of a process. With more busy streams, the event loop finds several
/// datagrams in each iteration, and so needs fewer wakeups for each.
const READERS_MAX: usize = 64;
/// A process has at most one direct reader for this many descriptors of its limit.
const DESCRIPTORS_PER_READER: usize = 32;

#[cfg(not(model))]
static DEMAND: Demand = Demand::new();
#[cfg(model)]
shuttle::lazy_static! {
    static ref DEMAND: Demand = Demand::new();
}

/// The direct readers of a process, and the streams that compete for them.
struct Demand {
    granted: AtomicUsize,
    /// The busy streams of the last even and the last odd period. The low byte has their number,
    /// and the rest that of the period. A lock could stay taken in a forked child.
    busy: [AtomicU32; 2],
}

impl Demand {
    const fn new() -> Self {
        Demand {
            granted: AtomicUsize::new(0),
            busy: [const { AtomicU32::new(0) }; 2],
        }
    }

    fn add_busy(&self, period: u32) {
        let add = |old| (period << 8) | u32::from(count_in(period, old).saturating_add(1));
        self.busy[period as usize % 2].update(Relaxed, Relaxed, add);
    }

    /// Returns the number of busy streams in this period or the one before, whichever is larger.
    fn busy(&self, period: u32) -> usize {
        let count = |period| count_in(period, self.busy[period as usize % 2].load(Relaxed));
        count(period).max(count(period.wrapping_sub(1))).into()
    }
}

/// Decodes an element of [`Demand::busy`], which is 0 if it is about another period.
fn count_in(period: u32, encoded: u32) -> u8 {
    u8::try_from(encoded ^ (period << 8)).unwrap_or(0)
}

/// Counts a stream as busy in the period with this number. Call it at most once for each.
pub(crate) fn count_busy(period: u32) {
    DEMAND.add_busy(period);
}

/// Whether the process has a direct reader for each of its busy streams.
pub(crate) fn has_enough(period: u32) -> bool {
    DEMAND.busy(period) <= readers_max()
}

fn readers_max() -> usize {
    READERS_MAX.min(descriptor_limit() / DESCRIPTORS_PER_READER)
}

/// The right to use the descriptors of one direct reader.
#[derive(Debug)]
pub(crate) struct Permit(());

impl Permit {
    /// Returns a permit and the direct reader's poll. It fails if half of the descriptors are in
    /// use, because the application needs the rest more.
    pub(crate) fn acquire() -> io::Result<(Permit, Poll)> {
        let max = readers_max();
        let add = |granted| (granted < max).then_some(granted + 1);
        let added = DEMAND.granted.try_update(Relaxed, Relaxed, add);
        added.map_err(|_| io::ErrorKind::QuotaExceeded)?;
        let permit = Permit(());
        let poll = Poll::new()?;
        #[cfg(all(target_os = "linux", not(model)))]
        if super::process::free_descriptors(&poll) < descriptor_limit() / 2 {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        Ok((permit, poll))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        DEMAND.granted.fetch_sub(1, Relaxed);
    }
}

/// Registers a socket for errors only, and for writing if `interest` includes that.
///
/// mio has no empty interest. `Interest::PRIORITY` cannot stand in for one, because Linux then
/// wakes the polling thread for each datagram, only to put it back to sleep.
#[cfg(all(target_os = "linux", not(model)))]
pub(crate) fn mute(
    registry: &Registry,
    socket: &mut Socket,
    token: Token,
    interest: Interest,
) -> io::Result<()> {
    use rustix::event::epoll::{EventData, EventFlags, modify};

    let mut flags = EventFlags::ET;
    flags.set(EventFlags::OUT, interest.is_writable());
    let data = EventData::new_u64(token.0 as u64);
    Ok(modify(registry, &*socket.as_socket(), data, flags)?)
}

/// Fails, because this platform has no direct readers.
#[cfg(not(any(target_os = "linux", model)))]
pub(crate) fn mute(_: &Registry, _: &mut Socket, _: Token, _: Interest) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_streams_count_in_their_period_and_the_next() {
        for first in [0, 7, (1 << 24) - 1] {
            let demand = Demand::new();
            (0..300).for_each(|_| demand.add_busy(first));
            (0..3).for_each(|_| demand.add_busy(first + 1));
            assert_eq!([1, 2, 3].map(|it| demand.busy(first + it)), [255, 3, 0]);
            demand.add_busy(first + 2);
            assert_eq!([2, 3].map(|it| demand.busy(first + it)), [3, 1]);
        }
    }
}
