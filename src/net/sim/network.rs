//! [`Network`]: the simulator and the tasks that wait for it, which a world lends to the host that runs.
//!
//! A [`Sim`] cannot leave its thread, but a stream must be `Send`. So a stream holds only a key, and
//! finds the simulator in a thread-local variable.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use aqueduct_sim::{ConnectionKey, HostId, Sim};

thread_local! {
    static LENT: RefCell<Option<(Box<Network>, HostId)>> = const { RefCell::new(None) };
}

/// Tells the streams of different worlds apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct WorldId(usize);

pub(super) struct Network {
    pub(super) id: WorldId,
    pub(super) sim: Sim,
    /// The simulator's applications have a clone, through which they wake the tasks.
    pub(super) waiting: Rc<RefCell<Waiting>>,
    /// The endpoint of each loopback address that a host has used.
    pub(super) loopback_ports: BTreeMap<(HostId, SocketAddr), HostId>,
    /// The address that each port has last dialed on its own host.
    pub(super) dialed: BTreeMap<SocketAddr, SocketAddr>,
}

#[derive(Default)]
pub(super) struct Waiting {
    pub(super) connections: BTreeMap<ConnectionKey, Waiters>,
    /// Keyed by the endpoint of the listener's port.
    pub(super) listeners: BTreeMap<HostId, Backlog>,
    /// The listeners whose backlog has become full.
    pub(super) full: Vec<HostId>,
    /// The hosts that have a woken task.
    pub(super) woken: BTreeSet<HostId>,
    /// The wakeups that wait until their host's clock has caught up with their cause.
    pub(super) deferred: BTreeMap<HostId, Vec<Waker>>,
    /// The host whose clock has caught up, while it runs.
    pub(super) current: Option<HostId>,
}

/// The tasks that wait for one connection or listener, and their hosts.
#[derive(Default)]
pub(super) struct Waiters(Vec<(HostId, Waker)>);

/// The connections that wait for `accept`.
pub(super) struct Backlog {
    pub(super) host: HostId,
    pub(super) bound: SocketAddr,
    pub(super) limit: usize,
    pub(super) queue: VecDeque<(ConnectionKey, SocketAddr)>,
    pub(super) acceptors: Waiters,
}

impl Waiters {
    pub(super) fn add(&mut self, host: HostId, waker: &Waker) {
        if !self.0.iter().any(|(_, it)| it.will_wake(waker)) {
            self.0.push((host, waker.clone()));
        }
    }
}

impl Waiting {
    /// Returns whether a task must not see its socket yet, because that has changed after the time that
    /// its host's clock shows.
    pub(super) fn is_deferred(&self, host: HostId, waker: &Waker) -> bool {
        let deferred = self.deferred.get(&host);
        deferred.is_some_and(|all| all.iter().any(|it| it.will_wake(waker)))
    }

    /// Lets a host's tasks see the present.
    pub(super) fn on_caught_up(&mut self, host: HostId) {
        self.current = Some(host);
        self.deferred
            .remove(&host)
            .into_iter()
            .flatten()
            .for_each(Waker::wake);
    }

    fn wake(&mut self, waiters: Waiters) {
        for (host, waker) in waiters.0 {
            self.woken.insert(host);
            match self.current == Some(host) {
                true => waker.wake(),
                false => self.deferred.entry(host).or_default().push(waker),
            }
        }
    }

    pub(super) fn on_changed(&mut self, key: ConnectionKey) {
        if let Some(waiters) = self.connections.remove(&key) {
            self.wake(waiters);
        }
    }

    /// Queues a connection for a listener. Returns false if that has been dropped.
    pub(super) fn on_arrived(
        &mut self,
        port: HostId,
        key: ConnectionKey,
        peer: SocketAddr,
    ) -> bool {
        let Some(backlog) = self.listeners.get_mut(&port) else {
            return false;
        };
        backlog.queue.push_back((key, peer));
        let acceptors = std::mem::take(&mut backlog.acceptors);
        self.full
            .extend((backlog.queue.len() > backlog.limit).then_some(port));
        self.wake(acceptors);
        true
    }
}

impl Network {
    pub(super) fn new(seed: u64) -> Self {
        static WORLDS: AtomicUsize = AtomicUsize::new(0);
        Network {
            id: WorldId(WORLDS.fetch_add(1, Ordering::Relaxed)),
            sim: Sim::new(seed),
            waiting: Rc::default(),
            loopback_ports: BTreeMap::new(),
            dialed: BTreeMap::new(),
        }
    }

    /// Makes the network in `slot` available to the tasks of `host` while `run` runs.
    pub(super) fn lend<T>(
        slot: &mut Option<Box<Network>>,
        host: HostId,
        run: impl FnOnce() -> T,
    ) -> T {
        struct Loan<'a>(&'a mut Option<Box<Network>>);
        impl Drop for Loan<'_> {
            fn drop(&mut self) {
                *self.0 = LENT.take().map(|it| it.0);
            }
        }
        LENT.set(slot.take().map(|it| (it, host)));
        let _loan = Loan(slot);
        run()
    }

    /// Calls `act` with the lent network and the host that runs.
    pub(super) fn current<T>(
        act: impl FnOnce(&mut Network, HostId) -> io::Result<T>,
    ) -> io::Result<T> {
        LENT.with_borrow_mut(|lent| match lent {
            Some((network, host)) => act(network, *host),
            None => Err(outside()),
        })
    }

    /// Like [`Network::current`], for a handle that belongs to one world.
    pub(super) fn of<T>(
        id: WorldId,
        act: impl FnOnce(&mut Network, HostId) -> io::Result<T>,
    ) -> io::Result<T> {
        Network::current(|network, host| match network.id == id {
            true => act(network, host),
            false => Err(outside()),
        })
    }
}

fn outside() -> io::Error {
    io::Error::other("a simulated socket works only in the tasks of its `World`")
}

/// Lets a task change the simulation, for example to start a partition once a request is sent.
///
/// `act` must not use a stream or a listener.
///
/// # Panics
/// Outside the tasks of a [`World`](super::World).
pub fn with_sim<T>(act: impl FnOnce(&mut Sim) -> T) -> T {
    let result = Network::current(|network, _| Ok(act(&mut network.sim)));
    result.expect("only a task of a `World` can reach its simulator")
}
