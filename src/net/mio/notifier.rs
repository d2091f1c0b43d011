//! Reports readiness to mio through an `eventfd`.

use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Wake, Waker};

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::runtime::WakerSlot;

/// The maximum value of an `eventfd` counter. At this value the descriptor is not writable.
const FULL: u64 = u64::MAX - 1;

/// The kind of mio event that a notifier produces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EventKind {
    /// The descriptor is readable while the notifier is set.
    Readable,
    /// The descriptor is writable while the notifier is set.
    Writable,
}

/// A readiness flag that a wakeup sets, and that an operation clears when it would block.
#[derive(Debug)]
struct Notifier {
    fd: EventFd,
    kind: EventKind,
    /// The lock is held across the system call, so that the flag and the descriptor always agree.
    is_set: Mutex<bool>,
}

impl Notifier {
    fn set(&self, on: bool) {
        let mut is_set = self.is_set.lock().unwrap_or_else(PoisonError::into_inner);
        if *is_set == on {
            return;
        }
        let is_nonzero = on == (self.kind == EventKind::Readable);
        let done = match (is_nonzero, self.kind) {
            (false, _) => self.fd.read().map(drop),
            (true, EventKind::Readable) => self.fd.write(1).map(drop),
            (true, EventKind::Writable) => self.fd.write(FULL).map(drop),
        };
        match done {
            Ok(()) => *is_set = on,
            Err(error) => tracing::warn!(%error, "cannot signal readiness to mio"),
        }
    }
}

impl Wake for Notifier {
    fn wake(self: Arc<Self>) {
        self.set(true);
    }
}

/// A notifier with its waker, its waker slot and its registration with mio.
#[derive(Debug)]
pub(super) struct Readiness {
    pub(super) slot: WakerSlot,
    pub(super) waker: Waker,
    notifier: Arc<Notifier>,
    is_registered: bool,
}

impl Readiness {
    /// Creates a notifier that is initially set.
    pub(super) fn new(kind: EventKind) -> io::Result<Self> {
        let fd = EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?;
        let notifier = Arc::new(Notifier {
            fd,
            kind,
            is_set: Mutex::new(kind == EventKind::Writable),
        });
        notifier.set(true);
        Ok(Readiness {
            slot: WakerSlot::default(),
            waker: notifier.clone().into(),
            notifier,
            is_registered: false,
        })
    }

    /// Signals that an operation may succeed.
    pub(super) fn set(&self) {
        self.notifier.set(true);
    }

    /// Clears the readiness after an operation would have blocked. The next wakeup sets it again.
    pub(super) fn clear(&self) {
        self.notifier.set(false);
    }

    /// Registers the descriptor with mio if `wanted` is true, and deregisters it otherwise.
    pub(super) fn set_registered(
        &mut self,
        registry: &Registry,
        token: Token,
        wanted: bool,
    ) -> io::Result<()> {
        let fd = self.notifier.fd.as_fd().as_raw_fd();
        let interest = match self.notifier.kind {
            EventKind::Readable => Interest::READABLE,
            EventKind::Writable => Interest::WRITABLE,
        };
        match (self.is_registered, wanted) {
            (false, true) => registry.register(&mut SourceFd(&fd), token, interest)?,
            (true, true) => registry.reregister(&mut SourceFd(&fd), token, interest)?,
            (true, false) => registry.deregister(&mut SourceFd(&fd))?,
            (false, false) => {}
        }
        self.is_registered = wanted;
        Ok(())
    }
}

/// The read and write notifiers of a stream.
#[derive(Debug)]
pub(super) struct StreamReadiness {
    pub(super) read: Readiness,
    pub(super) write: Readiness,
}

impl StreamReadiness {
    /// Creates both notifiers, initially set.
    pub(super) fn new() -> io::Result<Self> {
        Ok(StreamReadiness {
            read: Readiness::new(EventKind::Readable)?,
            write: Readiness::new(EventKind::Writable)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mio::{Events, Poll};

    use super::*;

    #[test]
    fn mio_reports_readiness_only_while_notifier_is_set() {
        for kind in [EventKind::Readable, EventKind::Writable] {
            let mut poll = Poll::new().unwrap();
            let mut events = Events::with_capacity(4);
            let mut readiness = Readiness::new(kind).unwrap();
            readiness
                .set_registered(poll.registry(), Token(3), true)
                .unwrap();
            for _ in 0..3 {
                poll.poll(&mut events, None).unwrap();
                let event = events.iter().next().expect("the notifier is set");
                assert_eq!(event.is_readable(), kind == EventKind::Readable);
                assert_eq!(event.is_writable(), kind == EventKind::Writable);
                readiness.clear();
                poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
                assert!(events.is_empty());
                readiness.waker.wake_by_ref();
                readiness.set();
            }
            readiness
                .set_registered(poll.registry(), Token(3), false)
                .unwrap();
            poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
            assert!(events.is_empty());
        }
    }
}
