//! The configuration of congestion control: the algorithm and its initial parameters.

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Controller;
use crate::limits::BURST_SEGMENTS;

/// The congestion control algorithm of a connection.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
/// use aqueduct::Config;
/// use aqueduct::protocol::congestion::Congestion;
///
/// let config = Config::new().with_congestion(Congestion::NewReno);
/// assert!(matches!(config.congestion(), Congestion::NewReno));
/// ```
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum Congestion {
    /// NewReno as in RFC 9002 s7. It recovers slowly on paths with a large bandwidth-delay product.
    NewReno,
    /// CUBIC (RFC 9438) with HyStart++ (RFC 9406).
    Cubic,
    /// BBR version 3 (draft-ietf-ccwg-bbr) on every path. Unlike the draft, it measures random loss
    /// and jitter and tolerates them, and bounds its own queue.
    Bbr,
    /// The default: CUBIC if a path's first RTT is below 2 ms, and otherwise [`Congestion::Bbr`]. It
    /// switches a low-RTT path to BBR too if that is lossy or keeps a long queue. Only CUBIC uses ECN.
    #[default]
    Auto,
    /// A controller created by [`Congestion::custom`].
    Custom(Custom),
}

impl Congestion {
    /// Uses a custom controller. `make` is called once per path of each connection.
    pub fn custom(
        make: impl Fn(Setup) -> Box<dyn Controller> + Send + Sync + UnwindSafe + RefUnwindSafe + 'static,
    ) -> Self {
        Congestion::Custom(Custom(Arc::new(make)))
    }
}

/// A factory for custom controllers.
#[derive(Clone)]
pub struct Custom(Arc<Make>);

type Make = dyn Fn(Setup) -> Box<dyn Controller> + Send + Sync + UnwindSafe + RefUnwindSafe;

impl Custom {
    pub(super) fn make(&self, setup: Setup) -> Box<dyn Controller> {
        (self.0)(setup)
    }
}

impl fmt::Debug for Custom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Custom")
    }
}

/// The initial parameters of a controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// The maximum datagram size in bytes.
    pub mtu: u16,
    /// The seed for the controller's randomness.
    pub seed: u64,
    /// See [`Config::with_loss_tolerance`](crate::Config::with_loss_tolerance).
    pub loss_tolerance: u16,
    /// See [`Config::with_max_burst_segments`](crate::Config::with_max_burst_segments).
    pub max_burst_segments: u16,
}

impl Setup {
    /// Returns default parameters and a fixed seed for datagrams of up to `mtu` bytes.
    pub fn new(mtu: u16) -> Self {
        Setup {
            mtu,
            seed: 0,
            loss_tolerance: 0,
            max_burst_segments: BURST_SEGMENTS,
        }
    }
}
