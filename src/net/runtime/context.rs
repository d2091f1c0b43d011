//! The part of a shard that its connections, and other shards, may use.

pub(super) mod direct;
pub(super) mod mailbox;
pub(super) mod route_watch;

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use aqueduct_proto::time::Time;

use self::direct::DirectReaders;
use self::mailbox::{Command, Mailbox};
use self::route_watch::RouteWatch;
use super::sys::{AtomicBool, Mutex, MutexGuard, Registry, Token, Waker, lock};
use super::tcp::Links;
use super::tcp::acceptor::Acceptor;
use super::timers::Timers;
use super::udp::UdpIo;
use super::udp::batches::Batches;

/// The token of the mailbox's waker. No socket uses it.
pub(crate) const WAKER: Token = Token(0);

/// A shard's timers, mailbox and buffers. Their locks come last in the lock order.
#[derive(Debug)]
pub(crate) struct ShardContext {
    timers: Mutex<Timers>,
    pub(crate) mailbox: Mailbox,
    pub(crate) registry: Arc<Registry>,
    pub(crate) batches: Batches,
    pub(crate) direct_readers: DirectReaders,
    pub(crate) links: Links,
    pub(crate) acceptor: Acceptor,
    /// Opened for the first stream that can fail over to another network. `None` if that failed.
    route_watch: OnceLock<Option<RouteWatch>>,
    ended: AtomicBool,
}

impl ShardContext {
    pub(crate) fn new(registry: &Registry) -> io::Result<Self> {
        Ok(ShardContext {
            timers: Mutex::new(Timers::new(registry)?),
            mailbox: Mailbox::new(Waker::new(registry, WAKER)?),
            registry: Arc::new(registry.try_clone()?),
            batches: Batches::default(),
            direct_readers: DirectReaders::default(),
            links: Links::default(),
            acceptor: Acceptor::default(),
            route_watch: OnceLock::new(),
            ended: AtomicBool::new(false),
        })
    }

    pub(crate) fn timers(&self) -> MutexGuard<'_, Timers> {
        lock(&self.timers)
    }

    /// Has the event loop close a dedicated socket, without losing its datagrams.
    pub(crate) fn close_if_dedicated<W>(&self, udp: &UdpIo<W>) {
        if udp.shared().is_some() {
            udp.end_dedication();
            self.mailbox.send(Command::CloseDedicated(udp.token));
        }
    }

    /// Starts to watch the host's addresses and routes, unless that has been tried.
    pub(crate) fn watch_routes(&self) {
        self.route_watch.get_or_init(|| {
            let watch = RouteWatch::open(&self.registry);
            let watch =
                watch.map_err(|error| aqueduct_proto::log!(DEBUG, %error, "cannot watch routes"));
            watch.ok()
        });
    }

    /// Whether the host's addresses or routes have changed since the last call.
    pub(crate) fn take_route_change(&self) -> bool {
        let watch = self.route_watch.get().and_then(Option::as_ref);
        watch.is_some_and(|watch| watch.take_change(&self.registry))
    }

    /// Returns when the routes must be checked again.
    pub(crate) fn route_deadline(&self) -> Option<Time> {
        self.route_watch.get()?.as_ref()?.deadline()
    }

    /// Whether the event loop has ended, so that the shard cannot serve new connections.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }
}
