//! The blocking connection pool. It reconnects automatically, and keeps separate connections for
//! each traffic class.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aqueduct_net::Stream;
use aqueduct_proto::Config;
use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::oneshot;

use super::callbacks::Callbacks;
use super::client::RpcClient;
use super::eager_task;
use super::runtime::{LazyRuntime, Purpose, Runtime, not_sent};
use crate::discovery::Resolve;
use crate::discovery::last::LastAddresses;
use crate::msg::client_config::{CallOptions, ClientConfig};
use crate::msg::error::RpcError;
use crate::msg::hello::Hello;
use crate::msg::pool_core::{Class, PoolConfig, PoolState};
use crate::msg::tokio as asynchronous;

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
    inner: asynchronous::Pool,
    runtime: Arc<LazyRuntime>,
    /// The queue that the clients of each traffic class share.
    callbacks: Arc<Mutex<BTreeMap<Class, Callbacks>>>,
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
        let runtime = Arc::new(LazyRuntime::new(Purpose::Clients));
        let (connect, workers) = (Arc::new(connect), runtime.clone());
        let connect_on_worker = Box::new(move |class| {
            let (connect, (done, opened)) = (connect.clone(), oneshot::channel());
            let work = Box::new(move || drop(done.send(connect(class))));
            workers.running().run_on_worker(work);
            let opening = async {
                let panicked = |_| io::Error::other("connecting panicked");
                aqueduct_net::tokio::Stream::from_std(opened.await.map_err(panicked)??)
            };
            opening.boxed()
        });
        Pool {
            inner: asynchronous::Pool::with_spawn(
                connect_on_worker,
                hello,
                config,
                eager_task::spawn,
            ),
            runtime,
            callbacks: Arc::default(),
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
        let last = LastAddresses::new(stream.is_secure() || hello.restricts_peer());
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
        self.inner = self.inner.with_at_most_once();
        self
    }

    /// Returns the least loaded connection of a traffic class, or opens one if the limit allows.
    ///
    /// # Errors
    /// The last attempt's error, or [`RpcError::Overloaded`] if too many callers wait.
    pub fn client(&self, class: Class) -> Result<RpcClient, RpcError> {
        let runtime = self.runtime()?;
        let client = runtime.block_on(self.inner.client(class))?;
        let mut callbacks = self
            .callbacks
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let callbacks = callbacks.entry(class).or_default().clone();
        Ok(RpcClient::new(client, runtime.clone(), callbacks))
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
        let runtime = self.runtime()?;
        runtime.block_on(self.inner.call(class, method, body, options))
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.inner.connections()
    }

    /// Returns the status of the connections of a traffic class.
    pub fn state(&self, class: Class) -> PoolState {
        self.inner.state(class)
    }

    /// Closes connections that have been idle for too long, and returns the time until another may
    /// expire. The pool also closes them by itself.
    pub fn sweep(&self) -> Option<Duration> {
        self.inner.sweep()
    }

    fn runtime(&self) -> Result<&Runtime, RpcError> {
        self.runtime.get_or_start().map_err(not_sent)
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
