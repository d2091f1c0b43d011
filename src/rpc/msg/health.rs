//! The status of an RPC connection.

use crate::detect::Evidence;

/// The status of an RPC connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Health {
    /// Whether the connection is ready for calls.
    pub is_open: bool,
    /// The peer's reason for refusing new calls, if it has sent GOAWAY.
    #[doc(alias("go_away_reason", "draining"))]
    pub leaves: Option<String>,
    /// The number of outgoing calls awaiting a response.
    pub calls: usize,
    /// Transport-level information about the peer, for a failure detector. It is `None` after the
    /// connection has ended, or if the stream is not an aqueduct stream.
    pub evidence: Option<Evidence>,
}
