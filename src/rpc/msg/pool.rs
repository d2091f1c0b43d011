//! The blocking connection pool. It reconnects automatically, and keeps separate connections for
//! each traffic class.
//!
//! Bodies on one connection are interleaved. But data already in the stream's send buffer, or
//! awaiting retransmission, still delays everything behind it. Separate connections avoid this
//! head-of-line blocking.

use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use aqueduct_net::{Stream, system_clock};
use aqueduct_proto::Config;
use aqueduct_proto::time::Time;
use bytes::Bytes;

use super::client::{CallOptions, ClientConfig, RpcClient};
use super::error::RpcError;
use super::hello::Hello;
use super::pool_core::{Choice, Class, PoolConfig, PoolCore, PoolState, PooledClient};
use super::retry::{Retry, check_no_key};
use crate::discovery::Resolve;

type Connect = Box<dyn Fn(Class) -> io::Result<Stream> + Send + Sync>;

impl PooledClient for RpcClient {
    fn failure(&self) -> Option<RpcError> {
        RpcClient::failure(self)
    }

    fn calls(&self) -> usize {
        RpcClient::calls(self)
    }
}

/// A pool of connections to one peer, opened on demand and reopened after failures. Clones share
/// it.
///
/// By default, a call waits for a connection and is retried until its deadline. It is retried only
/// if it was not executed, or has an idempotency key from [`Pool::with_at_most_once`] or
/// [`CallOptions::idem`]. Connections open in the background, so a connection attempt continues
/// even if its caller stops waiting.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_net::*, aqueduct_rpc::*}; }
/// use aqueduct::msg::{CallCx, CallOptions, Class, ClientConfig, Hello, Pool};
/// # use aqueduct::msg::{RpcServer, ServerConfig};
/// use aqueduct::{Endpoint, Listener};
/// use bytes::Bytes;
///
/// # let echo = |_: &CallCx, body: Bytes| Ok(body);
/// # let server = RpcServer::new(Hello::default(), ServerConfig::default(), echo);
/// # let listener = Listener::bind("127.0.0.1:0")?;
/// # let address = listener.local_addr()?;
/// # std::thread::spawn(move || server.serve(&listener));
/// // All connections of this peer share one UDP socket.
/// let endpoint = Endpoint::bind("127.0.0.1:0")?;
/// let connect = move |_| endpoint.connect(address);
/// let pool = Pool::new(connect, Hello::default(), ClientConfig::default(), 1);
/// let response = pool.call(Class::CONTROL, 1, "quick".into(), &CallOptions::default())?;
/// assert_eq!(response, "quick");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Pool {
    shared: Arc<Shared>,
    is_at_most_once: bool,
}

struct Shared {
    connect: Connect,
    hello: Hello,
    config: PoolConfig,
    core: Mutex<PoolCore<RpcClient>>,
    changed: Condvar,
}

impl Pool {
    /// Creates a pool that uses `connect` to open up to `per_class` connections (at least 1) for
    /// each traffic [`Class`].
    ///
    /// The pool neither waits nor retries. See [`PoolConfig::fail_fast`].
    ///
    /// # Panics
    /// As [`Pool::with`].
    pub fn new(
        connect: impl Fn(Class) -> io::Result<Stream> + Send + Sync + 'static,
        hello: Hello,
        config: ClientConfig,
        per_class: usize,
    ) -> Self {
        Pool::with(connect, hello, PoolConfig::fail_fast(config, per_class))
    }

    /// Creates a pool that opens connections with `connect`, which must have its own timeout.
    ///
    /// # Panics
    /// If `hello` is invalid; see [`Hello::is_valid`].
    pub fn with(
        connect: impl Fn(Class) -> io::Result<Stream> + Send + Sync + 'static,
        hello: Hello,
        config: PoolConfig,
    ) -> Self {
        hello.assert_valid();
        let shared = Shared {
            connect: Box::new(connect),
            hello,
            core: Mutex::new(PoolCore::new(config.clone(), seed())),
            config,
            changed: Condvar::new(),
        };
        Pool {
            shared: Arc::new(shared),
            is_at_most_once: false,
        }
    }

    /// Creates a pool of connections to `target`.
    ///
    /// The target is resolved again for each connection, and each connection has its own UDP
    /// socket.
    ///
    /// ```
    /// # mod aqueduct { pub use {aqueduct_net::*, aqueduct_proto::*, aqueduct_rpc::*}; }
    /// use aqueduct::msg::{CallCx, CallOptions, Class, Hello, Pool, PoolConfig};
    /// # use aqueduct::msg::{RpcServer, ServerConfig};
    /// use aqueduct::{Config, Listener};
    /// use bytes::Bytes;
    ///
    /// # let echo = |_: &CallCx, body: Bytes| Ok(body);
    /// # let server = RpcServer::new(Hello::default(), ServerConfig::default(), echo);
    /// # let listener = Listener::bind("127.0.0.1:0")?;
    /// # let port = listener.local_addr()?.port();
    /// # std::thread::spawn(move || server.serve(&listener));
    /// let target = ("localhost", port);
    /// let pool = Pool::to(target, Config::default(), Hello::default(), PoolConfig::default());
    /// let response = pool.call(Class::NORMAL, 1, "hello".into(), &CallOptions::default())?;
    /// assert_eq!(response, "hello");
    /// assert_eq!(pool.state(Class::NORMAL).open, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn to(
        target: impl Resolve + 'static,
        stream: Config,
        hello: Hello,
        config: PoolConfig,
    ) -> Self {
        // Limit the duration of a connection attempt. By the time its caller stops waiting, the
        // name may resolve to another address.
        let timeout = config.attempt_timeout(stream.connect_timeout());
        let stream = stream.with_connect_timeout(timeout);
        let last = crate::discovery::LastResolved::default();
        let connect = move |_| Stream::connect_with(&last.update(target.resolve())?[..], &stream);
        Pool::with(connect, hello, config)
    }

    /// Makes the calls of this handle and its later clones execute at most once, so that any call
    /// can be retried after a broken connection.
    ///
    /// The server needs [`RpcServer::with_at_most_once`](super::RpcServer::with_at_most_once). The
    /// option applies to [`Pool::call`], not to clients from [`Pool::client`].
    /// A call then has these further errors:
    ///
    /// * [`Mismatch::AtMostOnce`](crate::msg::Mismatch::AtMostOnce) if the server lacks the option.
    /// * [`code::SESSION_EXPIRED`](crate::msg::code::SESSION_EXPIRED) if a retry finds no stored
    ///   response, as after a restart. The call may have been executed.
    /// * [`RpcError::NotSent`] if [`CallOptions::idem`] is set, because the pool assigns the keys.
    #[must_use]
    pub fn with_at_most_once(mut self) -> Self {
        self.is_at_most_once = true;
        self
    }

    /// Returns the least loaded connection of a traffic class, or opens one if the limit allows.
    ///
    /// # Errors
    /// The last attempt's error, or [`RpcError::Overloaded`] if too many callers wait.
    pub fn client(&self, class: Class) -> Result<RpcClient, RpcError> {
        self.client_until(class, Time::MAX)
    }

    /// Like [`Pool::client`], for a call whose deadline is `end`.
    fn client_until(&self, class: Class, end: Time) -> Result<RpcClient, RpcError> {
        let shared = &self.shared;
        // Declare this before the lock guard, so that the removed clients are dropped after
        // unlocking. Dropping a client runs the callbacks of its calls.
        let mut removed = Vec::new();
        let mut core = shared.lock();
        let now = system_clock::now();
        let (until, failures) = (core.wait_deadline(now, end), core.failures(now, class));
        let mut is_first = true;
        loop {
            let now = system_clock::now();
            let wait_error = (!is_first).then(|| core.wait_error(now, class, (failures, until)));
            if let Some(error) = wait_error.flatten() {
                removed.append(&mut core.take_removed());
                return Err(error);
            }
            is_first = false;
            let choice = core.choose(now, class);
            removed.append(&mut core.take_removed());
            let wake = match choice {
                Choice::Take(client) => return Ok(client),
                Choice::Connect(again) if shared.spawn_open(class) => {
                    again.map_or(until, |at| at.min(until))
                }
                Choice::Connect(_) => {
                    let error = RpcError::NotSent("cannot start the connecting thread".into());
                    core.on_failed(now, class, error);
                    now
                }
                Choice::Wait(at) => at.map_or(until, |at| at.min(until)),
            };
            core = shared.wait(core, class, wake - now)?;
        }
    }

    /// Calls a method, and retries within the timeout when that is safe.
    ///
    /// # Errors
    /// As [`RpcClient::call`] and [`Pool::client`].
    pub fn call(
        &self,
        class: Class,
        method: u16,
        body: Bytes,
        options: &CallOptions,
    ) -> Result<Bytes, RpcError> {
        let config = &self.shared.config;
        if self.is_at_most_once {
            check_no_key(options)?;
        }
        let mut retry = Retry::new(system_clock::now(), config, options, seed());
        loop {
            let client = self.client_until(class, retry.deadline());
            let client = client.map_err(|error| retry.fail(error))?;
            let keyed = match self.is_at_most_once {
                true => retry.assign_key(client.slots().as_ref()),
                false => Ok(()),
            };
            let options = retry.start_attempt(system_clock::now());
            let result = match keyed {
                Ok(()) => client.call_with(method, body.clone(), &options),
                Err(error) => Err(error),
            };
            let delay = match result {
                Ok(response) => return Ok(response),
                Err(error) => retry.on_error(system_clock::now(), error)?,
            };
            if !delay.is_zero() {
                self.shared.sleep(delay);
            }
        }
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.shared.lock().open()
    }

    /// Returns the status of the connections of a traffic class.
    pub fn state(&self, class: Class) -> PoolState {
        self.shared.change(|core, now| core.state(now, class))
    }

    /// Closes connections that have been idle for too long, and returns the time until another may
    /// expire. Each RPC through the pool also closes such connections.
    pub fn sweep(&self) -> Option<Duration> {
        self.shared
            .change(|core, now| core.sweep(now).map(|at| at - now))
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, PoolCore<RpcClient>> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, act: impl FnOnce(&mut PoolCore<RpcClient>, Time) -> T) -> T {
        let mut core = self.lock();
        let result = act(&mut core, system_clock::now());
        let removed = core.take_removed();
        drop(core);
        drop(removed);
        result
    }

    /// Spawns a thread that opens a connection and records the result. Returns false if spawning
    /// fails.
    fn spawn_open(self: &Arc<Self>, class: Class) -> bool {
        let shared = self.clone();
        let thread = thread::Builder::new().name("aqueduct-msg-open".to_owned());
        thread.spawn(move || shared.open(class)).is_ok()
    }

    fn open(&self, class: Class) {
        let opened = catch_unwind(AssertUnwindSafe(|| {
            let stream = (self.connect)(class);
            let stream = stream.map_err(|error| RpcError::NotSent(error.to_string()))?;
            RpcClient::over(stream, self.hello.clone(), self.config.client())
        }));
        let panicked = |_| Err(RpcError::NotSent("connecting panicked".into()));
        let opened = opened.unwrap_or_else(panicked);
        let now = system_clock::now();
        let mut core = self.lock();
        match opened {
            Ok(client) => core.on_opened(now, class, client),
            Err(error) => core.on_failed(now, class, error),
        }
        drop(core);
        self.changed.notify_all();
    }

    /// Waits until a connection attempt ends, for at most `time`. Fails if too many callers wait.
    fn wait<'p>(
        &'p self,
        mut core: MutexGuard<'p, PoolCore<RpcClient>>,
        class: Class,
        time: Duration,
    ) -> Result<MutexGuard<'p, PoolCore<RpcClient>>, RpcError> {
        if !core.begin_wait(class) {
            return Err(RpcError::Overloaded);
        }
        let waited = self.changed.wait_timeout(core, time);
        core = waited.unwrap_or_else(PoisonError::into_inner).0;
        core.end_wait(class);
        Ok(core)
    }

    /// Sleeps for the whole `delay`, even if the pool's state changes meanwhile.
    fn sleep(&self, delay: Duration) {
        let waited = self
            .changed
            .wait_timeout_while(self.lock(), delay, |_| true);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }
}

/// Returns a seed for backoff jitter. If the system's random generator fails, all pools use the
/// same delays.
pub(super) fn seed() -> u64 {
    let mut seed = [0; 8];
    let _ = getrandom::fill(&mut seed);
    u64::from_ne_bytes(seed)
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("per_class", &self.shared.config.per_class)
            .field("connections", &self.connections())
            .finish_non_exhaustive()
    }
}
