//! The state of an event loop, which moves between threads with the driver lock.
//!
//! Each part keeps its own invariants, and knows nothing of the loop that uses it.

mod inbound;
mod pending;
mod poller;
mod postponed;
pub(crate) mod read_ahead;
mod ready;
mod waits;

pub(crate) use self::inbound::{Inbound, datagram_count};
pub(crate) use self::pending::Pending;
pub(crate) use self::poller::Poller;
#[cfg(test)]
pub(crate) use self::postponed::DATAGRAMS_BEFORE_TIMEOUT;
pub(crate) use self::postponed::Postponed;
pub(crate) use self::ready::ReadySockets;
pub(crate) use self::waits::{Wait, Waits};
use crate::runtime::sys::Poll;

/// The state that only the holder of the driver lock may use.
#[derive(Debug)]
pub(crate) struct LoopState {
    poller: Poller,
    inbound: Inbound,
    ready: ReadySockets,
    postponed: Postponed,
    pending: Pending,
    waits: Waits,
}

/// The parts of a [`LoopState`], in the order of its fields.
pub(crate) type Parts<'a> = (
    &'a mut Poller,
    &'a mut Inbound,
    &'a mut ReadySockets,
    &'a mut Postponed,
    &'a mut Pending,
    &'a mut Waits,
);

impl LoopState {
    pub(crate) fn new(poll: Poll) -> Self {
        LoopState {
            poller: Poller::new(poll),
            inbound: Inbound::new(),
            ready: ReadySockets::default(),
            postponed: Postponed::default(),
            pending: Pending::default(),
            waits: Waits::new(),
        }
    }

    #[inline]
    pub(crate) fn parts(&mut self) -> Parts<'_> {
        let LoopState {
            poller,
            inbound,
            ready,
            postponed,
            pending,
            waits,
        } = self;
        (poller, inbound, ready, postponed, pending, waits)
    }

    pub(crate) fn waits(&mut self) -> &mut Waits {
        &mut self.waits
    }
}
