//! The async connection pool. It reconnects automatically, and keeps separate connections for each
//! traffic class.
//!
//! Bodies on one connection are interleaved. But data already in the stream's send buffer, or
//! awaiting retransmission, still delays everything behind it. Separate connections avoid this
//! head-of-line blocking.

use std::fmt;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use aqueduct_net::tokio::Stream;
use aqueduct_proto::Config;
use aqueduct_proto::time::Time;
use bytes::Bytes;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::client::RpcClient;
use super::spawn::{SpawnDriver, as_task};
use crate::discovery::last::LastAddresses;
use crate::discovery::tokio::Resolve;
use crate::msg::client_config::{CallOptions, ClientConfig};
use crate::msg::error::RpcError;
use crate::msg::hello::Hello;
use crate::msg::pool_core::{Choice, Class, PoolConfig, PoolCore, PoolState, PooledClient};
use crate::msg::retry::{Retry, check_no_key};
use crate::task_clock::TaskClock;

type Opening = Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;
type Connect = Box<dyn Fn(Class) -> Opening + Send + Sync>;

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
/// use aqueduct::msg::tokio::{CallCx, Pool, RpcServer};
/// use aqueduct::msg::{CallOptions, Class, ClientConfig, Hello, ServerConfig, Status};
/// use aqueduct::tokio::{Endpoint, Listener};
/// use bytes::Bytes;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let echo = |_: CallCx, body: Bytes| async move { Ok::<_, Status>(body) };
/// # let server = RpcServer::new(Hello::default(), ServerConfig::default(), echo);
/// # let listener = Listener::bind("127.0.0.1:0").await?;
/// # let address = listener.local_addr()?;
/// # tokio::spawn(async move { server.serve(&listener).await });
/// // All connections of this peer share one UDP socket.
/// let endpoint = Endpoint::bind("127.0.0.1:0").await?;
/// let connect = move |_| {
///     let endpoint = endpoint.clone();
///     async move { endpoint.connect(address).await }
/// };
/// let pool = Pool::new(connect, Hello::default(), ClientConfig::default(), 1);
/// let response = pool.call(Class::CONTROL, 1, "quick".into(), &CallOptions::default()).await?;
/// assert_eq!(response, "quick");
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Pool {
    shared: Arc<Shared>,
    is_at_most_once: bool,
}

struct Shared {
    connect: Connect,
    spawn_driver: SpawnDriver,
    hello: Hello,
    config: PoolConfig,
    clock: TaskClock,
    core: Mutex<PoolCore<RpcClient>>,
    changed: Notify,
    /// The task that closes idle connections. It starts after the first connection attempt.
    sweeper: OnceLock<AbortHandle>,
}

impl Pool {
    /// Creates a pool that uses `connect` to open up to `per_class` connections (at least 1) for
    /// each traffic [`Class`].
    ///
    /// The pool neither waits nor retries. See [`PoolConfig::fail_fast`].
    ///
    /// # Panics
    /// As [`Pool::with`].
    pub fn new<O>(
        connect: impl Fn(Class) -> O + Send + Sync + 'static,
        hello: Hello,
        config: ClientConfig,
        per_class: usize,
    ) -> Self
    where
        O: Future<Output = io::Result<Stream>> + Send + 'static,
    {
        Pool::with(connect, hello, PoolConfig::fail_fast(config, per_class))
    }

    /// Creates a pool that uses `connect` to open its connections.
    ///
    /// # Panics
    /// If `hello` is invalid. See [`Hello::is_valid`].
    pub fn with<O>(
        connect: impl Fn(Class) -> O + Send + Sync + 'static,
        hello: Hello,
        config: PoolConfig,
    ) -> Self
    where
        O: Future<Output = io::Result<Stream>> + Send + 'static,
    {
        let connect: Connect = Box::new(move |class| Box::pin(connect(class)));
        Pool::with_spawn(connect, hello, config, as_task)
    }

    /// Like [`Pool::with`], but `spawn_driver` starts the driver of each connection.
    pub(in crate::msg) fn with_spawn(
        connect: Connect,
        hello: Hello,
        config: PoolConfig,
        spawn_driver: SpawnDriver,
    ) -> Self {
        hello.assert_valid();
        let shared = Shared {
            connect,
            spawn_driver,
            hello,
            clock: TaskClock::start(),
            core: Mutex::new(PoolCore::new(config.clone(), seed())),
            config,
            changed: Notify::new(),
            sweeper: OnceLock::new(),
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
    /// # use aqueduct::msg::tokio::{CallCx, RpcServer};
    /// # use aqueduct::msg::{ServerConfig, Status};
    /// # use aqueduct::tokio::Listener;
    /// # use bytes::Bytes;
    /// use aqueduct::Config;
    /// use aqueduct::msg::{CallOptions, Class, Hello, PoolConfig, tokio::Pool};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let echo = |_: CallCx, body: Bytes| async move { Ok::<_, Status>(body) };
    /// # let server = RpcServer::new(Hello::default(), ServerConfig::default(), echo);
    /// # let listener = Listener::bind("127.0.0.1:0").await?;
    /// # let port = listener.local_addr()?.port();
    /// # tokio::spawn(async move { server.serve(&listener).await });
    /// let target = ("localhost", port);
    /// let pool = Pool::to(target, Config::default(), Hello::default(), PoolConfig::default());
    /// let response = pool.call(Class::NORMAL, 1, "hello".into(), &CallOptions::default()).await?;
    /// assert_eq!(response, "hello");
    /// assert_eq!(pool.state(Class::NORMAL).open, 1);
    /// # Ok(())
    /// # }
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
        let last = LastAddresses::new(stream.is_secure() || hello.restricts_peer());
        let known = Arc::new((target, last, stream.with_connect_timeout(timeout)));
        let connect = move |_| {
            let known = known.clone();
            async move {
                let (target, last, stream) = &*known;
                Stream::connect_with(&last.update(target.resolve().await)?[..], stream).await
            }
        };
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
    ///
    /// # Panics
    /// Outside a runtime with I/O and timers.
    ///
    /// # Cancel safety
    /// A connection attempt continues for later callers.
    pub async fn client(&self, class: Class) -> Result<RpcClient, RpcError> {
        self.client_until(class, Time::MAX).await
    }

    /// Like [`Pool::client`], for a call whose deadline is `end`.
    async fn client_until(&self, class: Class, end: Time) -> Result<RpcClient, RpcError> {
        let shared = &self.shared;
        let (until, failures) =
            shared.with(|core, now| (core.wait_deadline(now, end), core.failures(now, class)));
        let mut waiter: Option<Waiter<'_>> = None;
        loop {
            let mut changed = pin!(shared.changed.notified());
            // Register for change notifications before checking the pool's state, so that none is
            // missed.
            changed.as_mut().enable();
            let now = shared.clock.now();
            let wait_error = |_: &Waiter<'_>| {
                shared.with(|core, now| core.wait_error(now, class, (failures, until)))
            };
            if let Some(error) = waiter.as_ref().and_then(wait_error) {
                return Err(error);
            }
            let wake = match shared.with(|core, now| core.choose(now, class)) {
                Choice::Take(client) => return Ok(client),
                Choice::Connect(again) => {
                    tokio::spawn(shared.clone().open(class));
                    again.map_or(until, |at| at.min(until))
                }
                Choice::Wait(at) => at.map_or(until, |at| at.min(until)),
            };
            if waiter.is_none() {
                waiter = Some(Waiter::take(shared, class)?);
            }
            let _ = timeout(wake - now, changed).await;
        }
    }

    /// Calls a method, and retries within the timeout when that is safe.
    ///
    /// # Errors
    /// As [`RpcClient::call`] and [`Pool::client`].
    ///
    /// # Panics
    /// As [`Pool::client`].
    ///
    /// # Cancel safety
    /// As [`RpcClient::call`].
    pub async fn call(
        &self,
        class: Class,
        method: u16,
        body: Bytes,
        options: &CallOptions,
    ) -> Result<Bytes, RpcError> {
        let Shared { config, clock, .. } = &*self.shared;
        if self.is_at_most_once {
            check_no_key(options)?;
        }
        let mut retry = Retry::new(clock.now(), config, options, seed());
        loop {
            let client = self.client_until(class, retry.deadline()).await;
            let client = client.map_err(|error| retry.fail(error))?;
            let keyed = match self.is_at_most_once {
                true => retry.assign_key(client.slots().as_ref()),
                false => Ok(()),
            };
            let options = retry.start_attempt(clock.now());
            let result = match keyed {
                Ok(()) => client.call_with(method, body.clone(), &options).await,
                Err(error) => Err(error),
            };
            let delay = match result {
                Ok(response) => return Ok(response),
                Err(error) => retry.on_error(clock.now(), error)?,
            };
            if !delay.is_zero() {
                sleep(delay).await;
            }
        }
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.shared.lock().open()
    }

    /// Returns the status of the connections of a traffic class.
    pub fn state(&self, class: Class) -> PoolState {
        self.shared.with(|core, now| core.state(now, class))
    }

    /// Closes the idle connections now, and returns the time until another may expire.
    pub(in crate::msg) fn sweep(&self) -> Option<Duration> {
        self.shared.sweep()
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, PoolCore<RpcClient>> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<T>(&self, act: impl FnOnce(&mut PoolCore<RpcClient>, Time) -> T) -> T {
        let mut core = self.lock();
        let result = act(&mut core, self.clock.now());
        let removed = core.take_removed();
        drop(core);
        drop(removed);
        result
    }

    /// Opens a connection and records the result.
    async fn open(self: Arc<Self>, class: Class) {
        let attempt = Attempt {
            shared: &self,
            class,
        };
        let opened = match (self.connect)(class).await {
            Ok(stream) => {
                let (hello, config) = (self.hello.clone(), self.config.client());
                RpcClient::over_with(stream, hello, config, self.spawn_driver).await
            }
            Err(error) => Err(RpcError::NotSent(error.to_string())),
        };
        attempt.end(opened);
        if self.config.idle_timeout.is_some() {
            let spawn = || tokio::spawn(sweep(Arc::downgrade(&self))).abort_handle();
            self.sweeper.get_or_init(spawn);
        }
    }

    /// Closes connections that have been idle for too long, and returns the time until another may
    /// expire.
    fn sweep(&self) -> Option<Duration> {
        self.with(|core, now| core.sweep(now).map(|at| at - now))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Some(sweeper) = self.sweeper.get() {
            sweeper.abort();
        }
    }
}

/// Returns a seed for backoff jitter. If the system's random generator fails, all pools use the
/// same delays.
fn seed() -> u64 {
    let mut seed = [0; 8];
    let _ = getrandom::fill(&mut seed);
    u64::from_ne_bytes(seed)
}

/// Closes connections that have been idle for too long, until the pool is dropped.
async fn sweep(pool: std::sync::Weak<Shared>) {
    while let Some(shared) = pool.upgrade() {
        let delay = shared.sweep().or(shared.config.idle_timeout);
        drop(shared);
        sleep(delay.unwrap_or(Duration::MAX)).await;
    }
}

/// A guard that counts a caller as waiting for a connection, until the guard is dropped.
struct Waiter<'p> {
    shared: &'p Shared,
    class: Class,
}

impl<'p> Waiter<'p> {
    fn take(shared: &'p Shared, class: Class) -> Result<Self, RpcError> {
        if shared.lock().begin_wait(class) {
            Ok(Waiter { shared, class })
        } else {
            Err(RpcError::Overloaded)
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.shared.lock().end_wait(self.class);
    }
}

/// A connection attempt. Dropping it unfinished records a failure, so that the pool always learns
/// the result.
struct Attempt<'p> {
    shared: &'p Shared,
    class: Class,
}

impl Attempt<'_> {
    fn end(self, opened: Result<RpcClient, RpcError>) {
        self.report(opened);
        std::mem::forget(self);
    }

    fn report(&self, opened: Result<RpcClient, RpcError>) {
        let class = self.class;
        self.shared.with(|core, now| match opened {
            Ok(client) => core.on_opened(now, class, client),
            Err(error) => core.on_failed(now, class, error),
        });
        self.shared.changed.notify_waiters();
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.report(Err(RpcError::NotSent(
            "the connection attempt was cancelled".into(),
        )));
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("per_class", &self.shared.config.per_class)
            .field("connections", &self.connections())
            .finish_non_exhaustive()
    }
}
