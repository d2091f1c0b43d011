//! Name resolution, with or without a tokio runtime.

use std::borrow::Cow;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;

use tokio::net::ToSocketAddrs;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::runtime::without_signals;

/// Resolves a host name, like `tokio::net::lookup_host`, but with any executor.
///
/// In a runtime, the lookup uses the runtime's blocking pool. Otherwise it runs on a new thread,
/// which inherits the caller's network namespace. A literal address needs no thread.
///
/// ```
/// # use aqueduct_net as aqueduct;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> std::io::Result<()> {
/// let mut addresses = aqueduct::tokio::lookup_host("localhost:7000").await?;
/// assert!(addresses.all(|address| address.ip().is_loopback()));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// If the address is malformed, or the name cannot be resolved.
///
/// # Cancel safety
/// Cancelling does not block. The lookup finishes in the background.
pub async fn lookup_host<A: ToSocketAddrs>(
    host: A,
) -> io::Result<impl Iterator<Item = SocketAddr>> {
    // `ToSocketAddrs` is sealed, so only tokio can resolve `host`, and tokio needs a blocking pool
    // for that.
    let mut lookup = pin!(tokio::net::lookup_host(host));
    if Handle::try_current().is_ok() {
        return lookup.await;
    }
    let runtime = Builder::new_current_thread()
        .thread_name("aqueduct-lookup")
        .build()?;
    let pool = BlockingPool(Some(runtime));
    poll_fn(|cx| {
        let _entered = pool.0.as_ref().map(Runtime::enter);
        without_signals(|| lookup.as_mut().poll(cx))
    })
    .await
}

/// Returns `HOST:PORT` in a form that `ToSocketAddrs` resolves, for the other aqueduct crates.
///
/// Within brackets, `std` accepts only a numeric zone (RFC 4007 s11). It passes any other host to
/// the system's resolver, which knows the interface in `fe80::1%eth0`, but accepts no brackets.
#[doc(hidden)]
pub fn resolvable(address: &str) -> Cow<'_, str> {
    match address
        .strip_prefix('[')
        .and_then(|it| it.rsplit_once("]:"))
    {
        Some((host, port)) if host.contains('%') && address.parse::<SocketAddr>().is_err() => {
            format!("{host}:{port}").into()
        }
        _ => address.into(),
    }
}

/// A runtime without I/O or timers, used only for its blocking pool. Dropping it does not wait for
/// its threads.
struct BlockingPool(Option<Runtime>);

impl Drop for BlockingPool {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
