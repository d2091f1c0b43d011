//! Determines whether the peer has received what was written.

use std::time::Duration;

use aqueduct_proto::connection::Connection;
use aqueduct_proto::error::CloseReason;

use crate::runtime::{self, Blocked, ConnectionState, Limit, Side};

/// The stage of delivery that `wait_delivered` waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivered {
    /// The peer's transport has acknowledged the data.
    Acked,
    /// The peer's application has read the data.
    Read,
}

/// Blocks until the data is delivered, the connection fails or `timeout` expires.
pub(super) fn wait(
    conn: &runtime::ConnectionRef,
    what: Delivered,
    timeout: Duration,
) -> Result<Result<(), CloseReason>, Blocked> {
    conn.block_on(
        Side::Delivery,
        |_| Limit::After(timeout),
        |state| delivery(state, what),
    )
}

/// Returns `Ok` if all data is delivered, an error if it never will be, and `None` while delivery
/// is still possible.
pub(super) fn delivery(
    state: &mut ConnectionState,
    what: Delivered,
) -> Option<Result<(), CloseReason>> {
    let failure = state.failure();
    delivery_on(state.connection(), failure, what)
}

/// As [`delivery`]. `failure` is the reason that the connection's last flush has reported, if any.
pub(super) fn delivery_on(
    connection: &Connection,
    failure: Option<CloseReason>,
    what: Delivered,
) -> Option<Result<(), CloseReason>> {
    let done = match what {
        Delivered::Acked => connection.is_all_acked(),
        Delivered::Read => connection.is_all_read_by_peer(),
    };
    if done {
        return Some(Ok(()));
    }
    // After a normal close, the peer can no longer report what its application reads.
    // The reason for a failure becomes known only in the next flush, which wakes this waiter.
    let has_ended = connection.is_over() && !connection.is_failed();
    failure.or(has_ended.then_some(CloseReason::Ended)).map(Err)
}
