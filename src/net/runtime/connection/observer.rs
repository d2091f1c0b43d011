//! Lets a higher layer learn how a connection fares, even after its stream has been dropped.

use std::fmt::Debug;

use aqueduct_proto::connection::Connection;
use aqueduct_proto::time::Time;

/// Why an [`Observer`] is called.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Occasion {
    /// A timer has expired, as one does repeatedly while the peer is silent.
    Timer,
    /// The application is dropping the stream.
    Release,
    /// The connection has ended.
    Close,
}

pub(crate) trait Observer: Debug + Send {
    /// Runs under the connection's lock, so it must take no lock of the runtime.
    fn observe(&mut self, occasion: Occasion, connection: &Connection, now: Time);
}
