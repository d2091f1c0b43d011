//! The state of an event loop.
//!
//! Each part keeps its own invariants, and knows nothing of the loop that uses it.

mod pending;
mod postponed;
pub(crate) mod read_ahead;
mod ready;

pub(crate) use self::pending::Pending;
#[cfg(test)]
pub(crate) use self::postponed::DATAGRAMS_BEFORE_TIMEOUT;
pub(crate) use self::postponed::Postponed;
pub(crate) use self::ready::ReadySockets;
use crate::runtime::reader::Reader;
use crate::runtime::sys::Poll;

/// The state that only the holder of the driver lock may use.
#[derive(Debug)]
pub(crate) struct LoopState {
    reader: Reader,
    work: Work,
}

/// The work that one step of an iteration leaves to a later one.
#[derive(Debug, Default)]
pub(crate) struct Work {
    ready: ReadySockets,
    postponed: Postponed,
    pending: Pending,
}

impl LoopState {
    pub(crate) fn new(poll: Poll) -> Self {
        LoopState {
            reader: Reader::new(poll),
            work: Work::default(),
        }
    }

    #[inline]
    pub(crate) fn parts(&mut self) -> (&mut Reader, &mut Work) {
        (&mut self.reader, &mut self.work)
    }
}

impl Work {
    #[inline]
    pub(crate) fn parts(&mut self) -> (&mut ReadySockets, &mut Postponed, &mut Pending) {
        (&mut self.ready, &mut self.postponed, &mut self.pending)
    }
}
