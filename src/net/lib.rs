//! Streams, listeners and endpoints on UDP sockets, with blocking, tokio and mio APIs.
//!
//! Applications depend on the `aqueduct` crate, which re-exports these types.

#![cfg_attr(docsrs, feature(doc_cfg))]
// `cargo test --lib` also selects the concurrency model's build, which lacks the sockets of these tests.
#![cfg(not(all(model, test)))]

mod binding;
mod close;
mod connect;
mod copy;
mod datagrams;
mod delivery;
#[cfg(feature = "_tasks")]
pub mod dual;
mod endpoint;
mod error;
mod exit;
mod listener;
#[cfg(not(model))]
mod log;
#[cfg(all(feature = "mio", target_os = "linux"))]
pub mod mio;
pub mod monitor;
#[cfg(feature = "_names")]
#[doc(hidden)]
pub mod names;
mod options;
mod race;
mod runtime;
#[cfg(feature = "sim")]
pub mod sim;
mod stream;
#[cfg(feature = "tokio")]
pub mod tokio;
#[cfg(feature = "tokio")]
mod weak;

#[cfg(not(model))]
#[doc(hidden)]
pub use self::log::bypass_log_queue;
pub use close::{CloseError, Closed};
pub use delivery::Delivered;
pub use endpoint::{Endpoint, EndpointBuilder, Report};
pub use error::StreamError;
pub use exit::{ExitGuard, drain, set_exit_drain};
pub use listener::{Incoming, Listener};
#[cfg(all(fuzzing, target_os = "linux"))]
pub use runtime::check_handover_message;
#[cfg(model)]
pub use runtime::sys::model;
#[doc(hidden)]
pub use runtime::sys::reset_scheduling;
pub use stream::Stream;
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use weak::{WeakListener, WeakStream};

/// The runtime's clocks, for the other aqueduct crates.
#[cfg(not(model))]
#[doc(hidden)]
pub mod system_clock {
    pub use crate::runtime::sys::clock::{boot, now, wall};
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use super::*;

    fn assert_auto_traits<T>()
    where
        T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Debug + 'static,
    {
    }

    #[test]
    fn public_types_have_tcp_stream_auto_traits() {
        assert_auto_traits::<Stream>();
        assert_auto_traits::<Listener>();
        assert_auto_traits::<Incoming<'static>>();
        assert_auto_traits::<Endpoint>();
        assert_auto_traits::<EndpointBuilder>();
        assert_auto_traits::<StreamError>();
        assert_auto_traits::<CloseError>();
    }
}
