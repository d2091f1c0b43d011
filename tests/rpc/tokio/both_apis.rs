//! Wraps the blocking and the tokio RPC API in one blocking interface, so that a test can run over
//! both. The test can also reset the server's connections.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Mutex};
use std::thread;
use std::time::Duration;

use aqueduct::msg::{
    self, AtMostOnceConfig, CallOptions, Class, Hello, IdemKey, PoolConfig, RpcError, ServerConfig,
    Status,
};
use aqueduct::{Config, Listener, Stream};
use aqueduct_testkit::wait::with_watchdog;
use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_multi_thread().enable_all().build().unwrap());

#[derive(Clone, Copy, Debug)]
pub(crate) enum Api {
    Blocking,
    Tokio,
}

pub(crate) fn each_api(case: fn(Api)) {
    for api in [Api::Blocking, Api::Tokio] {
        println!("{api:?}");
        with_watchdog(move || case(api));
    }
}

/// The arguments of a test handler.
pub(crate) struct Call<'c> {
    pub(crate) body: Bytes,
    pub(crate) key: Option<IdemKey>,
    pub(crate) is_cancelled: &'c dyn Fn() -> bool,
}

type Serve = Box<dyn Fn(Stream) + Send>;

/// A listening address whose server can be replaced. Clones share it.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) address: SocketAddr,
    api: Api,
    serve: Arc<Mutex<Option<Serve>>>,
    streams: Arc<Mutex<Vec<Stream>>>,
}

impl Host {
    pub(crate) fn new(api: Api, config: &Config) -> Self {
        let listener = Listener::bind_with("127.0.0.1:0", config).unwrap();
        let host = Host {
            address: listener.local_addr().unwrap(),
            api,
            serve: Arc::default(),
            streams: Arc::default(),
        };
        let theirs = host.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let clone = stream.try_clone().unwrap();
                theirs.streams.lock().unwrap().push(clone);
                match &*theirs.serve.lock().unwrap() {
                    Some(serve) => serve(stream),
                    None => stream.abort(256),
                }
            }
        });
        host
    }

    /// Starts a new server, and drops the previous one.
    pub(crate) fn start(
        &self,
        option: Option<AtMostOnceConfig>,
        handler: impl Fn(Call<'_>) -> Result<Bytes, Status> + Send + Sync + 'static,
    ) {
        let (hello, config) = (Hello::default(), ServerConfig::default());
        let serve: Serve = match self.api {
            Api::Blocking => {
                let server = msg::RpcServer::new(hello, config, move |cx: &msg::CallCx, body| {
                    let (key, is_cancelled) = (cx.ext.idem, &|| cx.is_cancelled());
                    handler(Call {
                        body,
                        key,
                        is_cancelled,
                    })
                });
                let server = option
                    .into_iter()
                    .fold(server, msg::RpcServer::with_at_most_once);
                Box::new(move |stream| server.serve_stream(stream).unwrap())
            }
            Api::Tokio => {
                let handler = Arc::new(handler);
                let function = move |cx: msg::tokio::CallCx, body| {
                    let handler = handler.clone();
                    async move {
                        let (key, is_cancelled) = (cx.ext.idem, &|| cx.is_cancelled());
                        tokio::task::block_in_place(|| {
                            handler(Call {
                                body,
                                key,
                                is_cancelled,
                            })
                        })
                    }
                };
                let server = msg::tokio::RpcServer::new(hello, config, function);
                let server = option
                    .into_iter()
                    .fold(server, msg::tokio::RpcServer::with_at_most_once);
                Box::new(move |stream| {
                    let _context = RUNTIME.enter();
                    let stream = aqueduct::tokio::Stream::from_std(stream).unwrap();
                    server.serve_stream(stream).unwrap();
                })
            }
        };
        *self.serve.lock().unwrap() = Some(serve);
    }

    /// Resets every connection.
    pub(crate) fn reset(&self) {
        let streams = std::mem::take(&mut *self.streams.lock().unwrap());
        streams.iter().for_each(|stream| stream.abort(256));
    }
}

pub(crate) enum Pool {
    Blocking(msg::Pool),
    Tokio(msg::tokio::Pool),
}

impl Pool {
    pub(crate) fn to(api: Api, address: SocketAddr, stream: Config, config: PoolConfig) -> Self {
        let hello = Hello::default();
        match api {
            Api::Blocking => Pool::Blocking(msg::Pool::to(address, stream, hello, config)),
            Api::Tokio => Pool::Tokio(msg::tokio::Pool::to(address, stream, hello, config)),
        }
    }

    pub(crate) fn with_at_most_once(self) -> Self {
        match self {
            Pool::Blocking(pool) => Pool::Blocking(pool.with_at_most_once()),
            Pool::Tokio(pool) => Pool::Tokio(pool.with_at_most_once()),
        }
    }

    pub(crate) fn call(&self, body: impl Into<Bytes>) -> Result<Bytes, RpcError> {
        self.call_with(body.into(), &CallOptions::default())
    }

    pub(crate) fn call_with(&self, body: Bytes, options: &CallOptions) -> Result<Bytes, RpcError> {
        match self {
            Pool::Blocking(pool) => pool.call(Class::NORMAL, 1, body, options),
            Pool::Tokio(pool) => RUNTIME.block_on(pool.call(Class::NORMAL, 1, body, options)),
        }
    }
}

/// Returns the default pool configuration with a short backoff.
pub(crate) fn short_backoff() -> PoolConfig {
    PoolConfig::default().with_backoff(Duration::from_millis(2), Duration::from_millis(10))
}
