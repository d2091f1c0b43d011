//! The state that the simulator keeps for the application on one end of a connection.

use aqueduct_proto::error::CloseReason;
use aqueduct_proto::time::Time;

use super::{HostId, Rng};

/// The history of one end of a connection, which remains available after it closes.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The host of this end.
    pub host: HostId,
    /// When the handshake completed at this end.
    pub opened_at: Option<Time>,
    /// Bytes accepted by `write`.
    pub written: u64,
    /// Bytes returned by `read`.
    pub read: u64,
    /// When the application read the end of the peer's stream.
    pub end_at: Option<Time>,
    /// The error reported to the application.
    pub failure: Option<CloseReason>,
    /// When the connection closed.
    pub closed_at: Option<Time>,
}

/// The simulator's record of an application's calls, kept separately from the connection.
#[derive(Debug)]
pub(super) struct AppState {
    pub(super) report: Report,
    /// Why the connection has failed, even if the application has yet to see that.
    pub(super) failure: Option<CloseReason>,
    pub(super) flow: usize,
    pub(super) peer_flow: Option<usize>,
    pub(super) wake_wanted: Option<Time>,
    /// The last read found no data, so a real application would now be blocked in it.
    pub(super) is_reading: bool,
    pub(super) is_read_shut: bool,
    pub(super) is_released: bool,
    pub(super) is_aborted: bool,
    pub(super) rng: Rng,
}

impl AppState {
    pub(super) fn new(host: HostId, flow: usize, rng: Rng) -> Self {
        let report = Report {
            host,
            opened_at: None,
            written: 0,
            read: 0,
            end_at: None,
            failure: None,
            closed_at: None,
        };
        AppState {
            report,
            failure: None,
            flow,
            peer_flow: None,
            wake_wanted: None,
            is_reading: false,
            is_read_shut: false,
            is_released: false,
            is_aborted: false,
            rng,
        }
    }
}
