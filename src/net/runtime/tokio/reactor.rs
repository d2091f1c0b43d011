//! How tokio's reactor learns that an event loop has work.
//!
//! The reactor watches an outer epoll instance that contains only the loop's epoll descriptor. The
//! outer one can be muted while the driver task is scheduled anyway. Otherwise every packet would
//! wake an idle worker thread, which would find nothing to do.

use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::Arc;
use std::task::{Context, Poll};

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::runtime::sys::Registry;

/// An event loop's registration with the reactor.
#[derive(Debug)]
pub(super) struct Registration {
    outer: AsyncFd<Outer>,
    registry: Arc<Registry>,
    is_muted: bool,
}

#[derive(Debug)]
struct Outer(Epoll);

impl AsRawFd for Outer {
    fn as_raw_fd(&self) -> RawFd {
        self.0.0.as_raw_fd()
    }
}

impl Registration {
    /// Registers an event loop with the current runtime's reactor.
    ///
    /// # Panics
    /// If the current runtime has no reactor.
    #[expect(
        deprecated,
        reason = "the replacement is unsafe, and an owned descriptor already meets its contract"
    )]
    pub(super) fn new(registry: &Arc<Registry>) -> io::Result<Self> {
        let outer = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        outer.add(registry.as_fd(), EpollEvent::new(EpollFlags::EPOLLIN, 0))?;
        Ok(Registration {
            outer: AsyncFd::with_interest(Outer(outer), Interest::READABLE)?,
            registry: registry.clone(),
            is_muted: false,
        })
    }

    /// Stops notifications until the next [`Registration::poll_loop_event`].
    pub(super) fn mute(&mut self) {
        // If this fails, the only cost is needless wakeups.
        self.is_muted = self.is_muted || self.set_interest(EpollFlags::empty()).is_ok();
    }

    /// Waits for an event, including one that arrived while muted. Fails if the runtime shuts down.
    pub(super) fn poll_loop_event(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.is_muted) {
            self.set_interest(EpollFlags::EPOLLIN)?;
        }
        let polled = self.outer.poll_read_ready(cx);
        polled.map_ok(|mut ready| ready.clear_ready())
    }

    fn set_interest(&self, flags: EpollFlags) -> io::Result<()> {
        let Outer(outer) = self.outer.get_ref();
        Ok(outer.modify(self.registry.as_fd(), &mut EpollEvent::new(flags, 0))?)
    }
}
