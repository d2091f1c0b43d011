//! Lets a thread sleep until an event loop has events, without consuming them (Linux).
//!
//! The loop's epoll descriptor is itself registered with a second epoll instance. Any thread can
//! enable or disable that registration without waking the sleeper.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};

use super::Registry;

const WAKEUP: u64 = 0;
const EVENTS: u64 = 1;

/// Where the background thread sleeps while it does not run the event loop.
#[derive(Debug)]
pub(crate) struct Standby {
    epoll: Epoll,
    wakeup: EventFd,
    registry: Arc<Registry>,
}

impl Standby {
    /// Whether [`Standby::watch`] can succeed on this platform.
    pub(crate) const CAN_WATCH: bool = true;

    pub(crate) fn new(registry: &Arc<Registry>) -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let wakeup = EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?;
        // Edge-triggered, so the counter never has to be read.
        let readable = EpollFlags::EPOLLIN | EpollFlags::EPOLLET;
        epoll.add(&wakeup, EpollEvent::new(readable, WAKEUP))?;
        epoll.add(
            registry.as_fd(),
            EpollEvent::new(EpollFlags::empty(), EVENTS),
        )?;
        Ok(Standby {
            epoll,
            wakeup,
            registry: registry.clone(),
        })
    }

    /// Makes the event loop's next event wake the thread in [`Standby::wait`], once. Returns false
    /// if the system call fails.
    pub(crate) fn watch(&self) -> bool {
        self.set_interest(EpollFlags::EPOLLIN)
    }

    /// Cancels [`Standby::watch`].
    pub(crate) fn unwatch(&self) {
        // A failure costs one needless wakeup.
        self.set_interest(EpollFlags::empty());
    }

    fn set_interest(&self, flags: EpollFlags) -> bool {
        let mut event = EpollEvent::new(flags | EpollFlags::EPOLLONESHOT, EVENTS);
        self.epoll.modify(self.registry.as_fd(), &mut event).is_ok()
    }

    /// Ends the current or the next wait.
    pub(crate) fn wake(&self) {
        if let Err(error) = self.wakeup.write(1) {
            aqueduct_proto::log!(WARN, %error, "cannot wake the background thread");
        }
    }

    /// Sleeps, and returns true if the loop has an event. May return early.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> bool {
        let timeout = timeout.and_then(|timeout| EpollTimeout::try_from(timeout).ok());
        let mut events = [EpollEvent::empty(); 2];
        let count = self.epoll.wait(&mut events, timeout).unwrap_or(0);
        events[..count].iter().any(|event| event.data() == EVENTS)
    }
}
