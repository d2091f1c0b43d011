//! [`Reader`]: what a thread needs in order to sleep on sockets and to read them.

mod inbound;
mod poller;
mod waits;

pub(crate) use self::inbound::{Inbound, datagram_count};
pub(crate) use self::poller::Poller;
pub(crate) use self::waits::{KEEP_FOR, Wait, Waits};
use super::sys::Poll;

/// Each event loop has one, and so has each stream with a direct reader.
#[derive(Debug)]
pub(crate) struct Reader {
    poller: Poller,
    inbound: Inbound,
}

impl Reader {
    pub(crate) fn new(poll: Poll) -> Self {
        Reader {
            poller: Poller::new(poll),
            inbound: Inbound::new(),
        }
    }

    #[inline]
    pub(crate) fn parts(&mut self) -> (&mut Poller, &mut Inbound) {
        (&mut self.poller, &mut self.inbound)
    }
}
