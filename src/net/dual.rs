//! A listener and a stream that also speak plain TCP, so that hosts can upgrade in any order.
//!
//! The listener accepts aqueduct and ordinary TCP clients on one port number. The stream uses
//! aqueduct where the server has it, and plain TCP otherwise.
//!
//! ```
//! # use aqueduct_net as aqueduct;
//! use aqueduct::dual::{Listener as TcpListener, Stream as TcpStream};
//!
//! let listener = TcpListener::bind("127.0.0.1:0")?;
//! let _old_client = std::net::TcpStream::connect(listener.local_addr()?)?;
//! assert!(!listener.accept()?.0.is_aqueduct());
//!
//! let old_server = std::net::TcpListener::bind("127.0.0.1:0")?;
//! assert!(!TcpStream::connect(old_server.local_addr()?)?.is_aqueduct());
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! # Choosing the protocol
//!
//! A connect tries aqueduct first. It adds TCP as soon as UDP is refused, or after 250 ms of
//! silence, and keeps the connection that opens first. If both open, the server sees the other one
//! close without data.
//!
//! A stream never changes its protocol, and no byte is inspected or added. So TLS works above both,
//! and so do protocols in which the server speaks first.
//!
//! A [monitor](crate::monitor) does not count plain TCP streams. When a client takes TCP, its other
//! attempt counts as refused or aborted.
//!
//! # After failures
//!
//! The process remembers aqueduct's failures at the last 1,024 addresses that had one, and gives
//! TCP the head start there for a while:
//!
//! | Failures in a row | 1 | 2 | 3 | 4 or more |
//! |---|---|---|---|---|
//! | TCP opened first despite aqueduct's head start | No change | 2 s | 8 s | 30 s |
//! | A stream failed | 2 s | 30 s, 8 connects | 2 min, 32 connects | 10 min, 128 connects |
//!
//! Connections that overlap count as one failure. A slow application or a reset is no failure. A
//! stream has failed in these cases:
//!
//! * It is dropped or ends after data or probes have gone unanswered for 250 ms and four RTTs.
//! * They go unanswered for 10 s and four RTTs.
//! * It has failed over at least twice, and on average more than once in 10 s.
//!
//! After two or more failed streams, one connect tries aqueduct again, and the others follow 15 s
//! later unless that stream fails too. Its request can fail, so block UDP entirely on a path that
//! cuts flows.
//!
//! Lost races are forgotten when aqueduct wins one. Failed streams are forgotten when a later one
//! of at least the same size closes normally without a failover, or after 10 minutes back on
//! aqueduct.
//!
//! # Configuration
//!
//! Secure mode is an error, because blocking UDP would remove the encryption. So is a `TcpMode`
//! other than `Off`, because its framing needs the same TCP port. Of the other settings, only
//! `nodelay` and the connect timeout apply to plain TCP.

/// Evaluates an expression for either variant of `Self`, or of the named enum.
macro_rules! either {
    ($value:expr, $inner:ident => $body:expr) => {
        either!(Self, $value, $inner => $body)
    };
    ($enum:ident, $value:expr, $inner:ident => $body:expr) => {
        match $value {
            $enum::Aqueduct($inner) => $body,
            $enum::Tcp($inner) => $body,
        }
    };
}

/// Defines methods that both variants have. Each returns an `io::Result` of the given type.
macro_rules! forward {
    ($(fn $name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {$(
        #[doc = concat!("Calls `", stringify!($name), "` on the inner stream.")]
        ///
        /// # Errors
        /// Returns the error of that call.
        pub fn $name(&self, $($arg: $type),*) -> std::io::Result<$result> {
            either!(self, inner => inner.$name($($arg),*))
        }
    )*};
}

mod dial;
mod failures;
mod listener;
mod outcome;
mod selector;
mod setup;
mod stream;
#[cfg(feature = "tokio")]
pub mod tokio;

pub use listener::{Incoming, Listener};
pub use stream::Stream;
