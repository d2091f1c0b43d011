//! Simulates `mio`, with edge-triggered events as in epoll.

use std::collections::BTreeMap;
use std::io;
use std::ops::BitOr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::network::Socket;
use super::sync::{Condvar, Mutex, MutexGuard, held};
use super::world::now;

/// Replaces `mio::Token`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Token(pub(crate) usize);

/// Replaces `mio::Interest`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Interest(u8);

impl Interest {
    pub(crate) const READABLE: Interest = Interest(1);
    pub(crate) const WRITABLE: Interest = Interest(2);
}

impl BitOr for Interest {
    type Output = Interest;

    fn bitor(self, other: Interest) -> Interest {
        Interest(self.0 | other.0)
    }
}

/// Replaces `mio::event::Event`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Event {
    token: Token,
    what: Interest,
}

impl Event {
    pub(crate) fn token(&self) -> Token {
        self.token
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.what.0 & Interest::WRITABLE.0 != 0
    }

    pub(crate) fn is_error(&self) -> bool {
        false
    }
}

/// Replaces `mio::Events`.
#[derive(Debug)]
pub(crate) struct Events(Vec<Event>);

impl Events {
    pub(crate) fn with_capacity(_: usize) -> Self {
        Events(Vec::new())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Event> {
        self.0.iter()
    }
}

/// The pending events of one poll, and the condition variable that signals them.
#[derive(Debug, Default)]
struct Edges {
    state: Mutex<EdgeState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct EdgeState {
    pending: BTreeMap<Token, Interest>,
    /// When the [`TimerFd`] expires.
    timer: Option<Time>,
}

impl Edges {
    /// Sleeps until an event is pending or `timeout` passes. The expiry of the [`TimerFd`] is one.
    fn wait(&self, timeout: Option<Duration>) -> MutexGuard<'_, EdgeState> {
        let until = timeout.map(|timeout| now() + timeout);
        let mut state = held(self.state.lock());
        loop {
            let now = now();
            if state.timer.take_if(|at| *at <= now).is_some() {
                state.pending.insert(TIMER, Interest::READABLE);
            }
            if !state.pending.is_empty() || until.is_some_and(|until| until <= now) {
                return state;
            }
            state = match until.into_iter().chain(state.timer).min() {
                None => held(self.changed.wait(state)),
                Some(until) => held(self.changed.wait_timeout(state, until - now)).0,
            };
        }
    }

    fn change(&self, change: impl FnOnce(&mut EdgeState)) {
        let mut state = held(self.state.lock());
        change(&mut state);
        drop(state);
        self.changed.notify_all();
    }
}

const TIMER: Token = Token(usize::MAX);

/// Replaces the runtime's Linux `TimerFd`.
#[derive(Debug)]
pub(crate) struct TimerFd {
    edges: Arc<Edges>,
    at: Time,
}

impl TimerFd {
    pub(crate) fn new(registry: &Registry) -> io::Result<Self> {
        let (edges, at) = (registry.0.clone(), Time::ZERO);
        Ok(TimerFd { edges, at })
    }

    pub(crate) fn set(&mut self, now: Time, until: Time) -> bool {
        if now < until && !(now < self.at && self.at <= until) {
            self.at = until;
            // As in the kernel, setting the timer discards an expiry that has not been polled.
            self.edges.change(|state| {
                state.pending.remove(&TIMER);
                state.timer = Some(until);
            });
        }
        now < until
    }
}

/// Replaces `mio::Registry`.
#[derive(Clone, Debug)]
pub(crate) struct Registry(Arc<Edges>);

impl Registry {
    pub(crate) fn try_clone(&self) -> io::Result<Registry> {
        Ok(self.clone())
    }

    pub(crate) fn register(
        &self,
        socket: &mut Socket,
        token: Token,
        what: Interest,
    ) -> io::Result<()> {
        if what.0 & Interest::WRITABLE.0 != 0 {
            self.push_event(token, Interest::WRITABLE);
        }
        socket.unwatch(self);
        if what.0 & Interest::READABLE.0 != 0 {
            socket.watch(self.clone(), token);
        }
        Ok(())
    }

    pub(crate) fn reregister(
        &self,
        socket: &mut Socket,
        token: Token,
        what: Interest,
    ) -> io::Result<()> {
        self.register(socket, token, what)
    }

    pub(crate) fn deregister(&self, socket: &mut Socket) -> io::Result<()> {
        socket.unwatch(self);
        Ok(())
    }

    pub(super) fn is_same(&self, other: &Registry) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Adds a pending event for `token`.
    pub(super) fn push_event(&self, token: Token, what: Interest) {
        self.0.change(|state| {
            let known = state.pending.entry(token).or_insert(what);
            *known = *known | what;
        });
    }
}

/// Replaces the runtime's Linux `mute`.
pub(crate) fn mute(
    registry: &Registry,
    socket: &mut Socket,
    token: Token,
    what: Interest,
) -> io::Result<()> {
    registry.reregister(socket, token, Interest(what.0 & !Interest::READABLE.0))
}

/// Replaces `mio::Poll`.
#[derive(Debug)]
pub(crate) struct Poll(Registry);

impl Poll {
    pub(crate) fn new() -> io::Result<Poll> {
        Ok(Poll(Registry(Arc::default())))
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.0
    }

    pub(crate) fn poll(&mut self, events: &mut Events, wait: Option<Duration>) -> io::Result<()> {
        let mut state = self.0.0.wait(wait);
        let taken = std::mem::take(&mut state.pending);
        events.0 = taken
            .into_iter()
            .map(|(token, what)| Event { token, what })
            .collect();
        Ok(())
    }
}

/// Replaces `mio::Waker`.
#[derive(Debug)]
pub(crate) struct Waker {
    registry: Registry,
    token: Token,
}

impl Waker {
    pub(crate) fn new(registry: &Registry, token: Token) -> io::Result<Waker> {
        let registry = registry.clone();
        Ok(Waker { registry, token })
    }

    pub(crate) fn wake(&self) -> io::Result<()> {
        self.registry.push_event(self.token, Interest::READABLE);
        Ok(())
    }
}
