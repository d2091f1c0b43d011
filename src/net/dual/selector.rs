//! Lets a thread wait for TCP sockets and for aqueduct at once.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use mio::event::Source;
use mio::{Events, Interest, Token};

/// Wakes for a registered socket, or through the waker of its [`Selector::context`]. It does not
/// say which, so the caller tries all its operations again.
pub(super) struct Selector {
    poll: Mutex<mio::Poll>,
    waker: Waker,
}

struct Wakeup(mio::Waker);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        if let Err(error) = self.0.wake() {
            aqueduct_proto::log!(WARN, %error, "cannot wake a thread that accepts or connects");
        }
    }
}

impl Selector {
    pub(super) fn new() -> io::Result<Self> {
        let poll = mio::Poll::new()?;
        let wakeup = Wakeup(mio::Waker::new(poll.registry(), Token(0))?);
        Ok(Selector {
            poll: Mutex::new(poll),
            waker: Arc::new(wakeup).into(),
        })
    }

    pub(super) fn context(&self) -> Context<'_> {
        Context::from_waker(&self.waker)
    }

    pub(super) fn register(&self, socket: &mut impl Source, interest: Interest) -> io::Result<()> {
        let poll = self.poll.lock().unwrap_or_else(PoisonError::into_inner);
        poll.registry().register(socket, Token(1), interest)
    }

    pub(super) fn wait(&self, timeout: Option<Duration>) -> io::Result<()> {
        let mut poll = self.poll.lock().unwrap_or_else(PoisonError::into_inner);
        match poll.poll(&mut Events::with_capacity(2), timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            result => result,
        }
    }
}
