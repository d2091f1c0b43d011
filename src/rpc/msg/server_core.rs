//! The parts of a server that are the same in the blocking and async APIs: admitting connections,
//! shutting down, and the steps before and after a handler runs.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use aqueduct_proto::crypto::PeerKey;
use aqueduct_proto::time::Time;
use bytes::Bytes;

use super::backlog::{Backlog, Queued, Timing};
use super::calls::Signal;
use super::error::{Status, code, expired_in_queue};
use super::hello::Hello;
use super::link_core::{Handler, Incoming, LinkCore};
use super::reply_cache::{Admission, Execution, Owner, Registration, ReplyCache};
use super::server_config::ServerConfig;
use super::session::{Request, Session};

/// Runs a server's handlers, on threads or as tasks.
pub(super) trait Executor: Sized + Send + Sync + 'static {
    type Link: LinkCore;

    /// Queues a connection's job. Returns a rejected job if there is no capacity.
    fn submit(&self, connection: u64, job: Job<Self>) -> Option<Job<Self>>;
}

/// An incoming call or one-way message that waits for a handler.
pub(super) struct Job<E: Executor> {
    pub(super) executor: Arc<E>,
    pub(super) registration: Option<Arc<Registration>>,
    pub(super) link: Arc<E::Link>,
    pub(super) queued: Queued,
    pub(super) incoming: Incoming<<E::Link as LinkCore>::Signal>,
}

impl<E: Executor> Job<E> {
    /// Rejects the job because the server is overloaded. One-way messages are dropped silently.
    fn refuse(self) {
        if let Incoming::Call(request, _) = self.incoming {
            let status = Status::refused(code::OVERLOADED, "too many calls wait for a handler");
            self.link
                .with(|core, _| core.refuse_unread(request.id, &status));
        }
    }
}

/// A server's settings and connections.
pub(super) struct ServerCore<E: Executor> {
    pub(super) hello: Hello,
    pub(super) config: ServerConfig,
    pub(super) executor: Arc<E>,
    connections: Mutex<Connections<E::Link>>,
    /// Each connection holds a clone, so the reference count says how many exist.
    counter: Arc<()>,
    backlog: Backlog,
    pub(super) cache: Option<ReplyCache>,
    /// The connections beyond the configured limit, for peers whose HELLO has a node name.
    pub(super) reserved: usize,
}

struct Connections<L> {
    /// Those that have ended are removed once they are a fifth of the list.
    links: Vec<Weak<L>>,
    /// The number of connections admitted so far, which is used to number them.
    count: u64,
    /// The reason for refusing new connections, once the server is shutting down.
    refusal: Option<String>,
}

impl<E: Executor> ServerCore<E> {
    /// Creates a server without connections.
    ///
    /// # Panics
    /// If `hello` is invalid.
    pub(super) fn new(hello: Hello, config: ServerConfig, executor: E) -> Self {
        hello.assert_valid();
        ServerCore {
            hello,
            config,
            executor: Arc::new(executor),
            connections: Mutex::new(Connections {
                links: Vec::new(),
                count: 0,
                refusal: None,
            }),
            counter: Arc::default(),
            backlog: Backlog::default(),
            cache: None,
            reserved: 0,
        }
    }

    /// Admits a connection whose peer has authenticated with `key`. The closure `start` must start
    /// the connection's driver. It receives two arguments: a function that creates the session, and
    /// the handler for incoming messages.
    ///
    /// # Errors
    /// If the connection limit is reached, the system's random generator fails, or the closure
    /// `start` fails.
    pub(super) fn admit(
        &self,
        hello: &Hello,
        key: Option<PeerKey>,
        start: impl FnOnce(&dyn Fn(Time) -> Session, Handler<E::Link>) -> io::Result<Arc<E::Link>>,
    ) -> io::Result<()> {
        let mut connections = self.lock();
        let existing = Arc::strong_count(&self.counter) - 1;
        if existing >= self.config.connections + self.reserved {
            return Err(io::Error::other("too many connections"));
        }
        if connections.links.len() > existing + existing / 4 {
            connections.links.retain(|link| link.strong_count() > 0);
        }
        connections.count += 1;
        let node = hello.expect_node.clone();
        let register = |cache: &ReplyCache| cache.register(Owner { key, node });
        let registration = self.cache.as_ref().map(register).transpose()?;
        let offer = registration.as_deref().map(Registration::id);
        let refusal = connections.refusal.as_deref();
        let new_session = |now: Time| {
            let mut session = self.config.session(now, hello, refusal);
            session.offer = offer;
            session.is_reserved = existing >= self.config.connections;
            session
        };
        let link = start(&new_session, self.handler(connections.count, registration))?;
        connections.links.push(Arc::downgrade(&link));
        Ok(())
    }

    /// Returns a handler that submits one connection's messages to the executor.
    fn handler(&self, number: u64, registration: Option<Arc<Registration>>) -> Handler<E::Link> {
        let (executor, backlog) = (self.executor.clone(), self.backlog.clone());
        let counter = self.counter.clone();
        Box::new(move |link: &Arc<E::Link>, incoming| {
            let _owned_by_the_connection = &counter;
            let job = Job {
                executor: executor.clone(),
                registration: registration.clone(),
                link: link.clone(),
                queued: backlog.enter(),
                incoming,
            };
            if let Some(rejected) = executor.submit(number, job) {
                rejected.refuse();
            }
        })
    }

    /// Sends GOAWAY on all connections, and refuses later ones with the same reason.
    pub(super) fn go_away(&self, why: &str) {
        self.lock().refusal = Some(why.to_owned());
        for link in self.links() {
            link.with(|core, _| core.session.go_away(why));
        }
    }

    /// Closes all connections and cancels all handlers, including those that survive a disconnect.
    pub(super) fn close_all(&self) {
        for link in self.links() {
            let detached = link.with(|core, _| core.take_detached());
            link.close("the server has ended");
            detached.iter().for_each(Signal::raise);
        }
    }

    /// Returns the number of connections that have completed the handshake and are still open.
    pub(super) fn open_connections(&self) -> usize {
        let is_open = |link: &&Arc<E::Link>| link.inspect(|core| core.session.is_open());
        self.links().iter().filter(is_open).count()
    }

    /// Returns the connections that still exist.
    pub(super) fn links(&self) -> Vec<Arc<E::Link>> {
        self.lock().links.iter().filter_map(Weak::upgrade).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Connections<E::Link>> {
        self.connections
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// What to do with a call that has reached the front of the queue.
pub(super) enum Start {
    /// Run the handler.
    Run(RunningCall),
    /// Send this result without running the handler.
    Replay(Result<Bytes, Status>),
    /// Do nothing, because the call was cancelled or ran out of time while it was queued.
    Skip,
}

/// A call whose handler is running.
pub(super) struct RunningCall {
    id: u64,
    execution: Option<Execution>,
    backlog: Backlog,
    started_at: Time,
    /// `None` if the call has no deadline.
    timing: Option<Timing>,
    pub(super) deadline: Option<Time>,
    /// Whether the call survives the loss of its connection.
    pub(super) is_detached: bool,
}

impl RunningCall {
    /// Decides whether to run a call's handler.
    pub(super) fn start<L: LinkCore>(
        link: &Arc<L>,
        registration: Option<&Registration>,
        request: &Request,
        is_cancelled: bool,
        backlog: Backlog,
    ) -> Start {
        let id = request.id;
        let deadline = link.inspect(|core| core.session.deadline(id));
        let started_at = link.now();
        let timing = deadline.zip(request.ext.deadline_ms).map(|(at, timeout)| {
            let left = at - started_at;
            let waited = Duration::from_millis(timeout.into()).saturating_sub(left);
            Timing { waited, left }
        });
        if is_cancelled || timing.is_some_and(|it| backlog.is_too_late(it)) {
            if let Some(timing) = timing {
                backlog.on_end(timing, Duration::ZERO);
            }
            link.with(|core, _| core.refuse_unread(id, &expired_in_queue()));
            return Start::Skip;
        }
        let execution = match Registration::admit(registration, request) {
            Admission::Execute(execution) => execution,
            Admission::Replay(result) => {
                link.with(|core, _| core.discard_body(id));
                return Start::Replay(result);
            }
        };
        let is_detached = execution.is_some() && deadline.is_some();
        if is_detached {
            link.with(|core, _| core.detached.insert(id));
        }
        Start::Run(RunningCall {
            id,
            execution,
            backlog,
            started_at,
            timing,
            deadline,
            is_detached,
        })
    }

    /// Records the result of an at-most-once call in the reply cache. The result is `None` for a
    /// streamed response, which is not stored.
    pub(super) fn finish<L: LinkCore>(
        self,
        link: &Arc<L>,
        result: Option<Result<&Bytes, &Status>>,
    ) {
        if let Some(timing) = self.timing {
            self.backlog.on_end(timing, link.now() - self.started_at);
        }
        let Some(execution) = self.execution else {
            return;
        };
        link.with(|core, _| core.detached.remove(&self.id));
        if let Some(result) = result {
            execution.finish(result);
        }
    }
}
