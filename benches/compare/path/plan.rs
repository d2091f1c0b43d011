//! Describes one measurement.

use crate::latency::Reply;
use crate::path::Path;
use crate::stack::Stack;

/// The size of a 1,500-byte packet in kilobits.
const PACKET_KBIT: f64 = 12.0;

/// The warm-up in seconds, after which a single flow has reached its steady rate.
pub(crate) const START: u64 = 3;

/// One measurement to make.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) path: Path,
    pub(crate) work: Work,
}

#[derive(Clone, Debug)]
pub(crate) enum Work {
    /// Concurrent flows. `apart` is the delay in milliseconds between their starts. Each flow is
    /// measured between the times `skip` and `until`, in seconds after its own start.
    Flows {
        stacks: Vec<Stack>,
        apart: u64,
        skip: u64,
        until: u64,
    },
    /// One flow, measured by what the server reads between two seconds. A flow that stalls has a
    /// result too.
    Goodput { stack: Stack, from: u64, until: u64 },
    /// One flow, measured by what the server reads in each second up to `until`.
    Timeline { stack: Stack, until: u64 },
    /// One connect and upload. It is stopped after `limit` seconds, and then counts with that time.
    Transfer {
        stack: Stack,
        megabytes: u64,
        limit: u64,
    },
    /// Messages sent every `interval` milliseconds.
    Latency {
        stack: Stack,
        reply: Reply,
        bytes: u64,
        interval: u64,
        times: u64,
    },
}

impl Task {
    /// Sets the seed of the random loss pattern.
    pub(crate) fn with_seed(mut self, seed: u64) -> Self {
        self.path.seed = seed;
        self
    }

    /// Estimates the throughput in Mbit/s. For loss-based congestion control, random loss can keep
    /// it below the path's rate (Mathis et al., 1997).
    pub(crate) fn load(&self) -> f64 {
        let Path {
            rate, rtt, loss, ..
        } = self.path;
        let name = self.subject();
        let is_loss_based = name.contains("cubic") || name.contains("reno");
        if !is_loss_based {
            return rate;
        }
        let packets = (1.5 / (loss / 100.0)).sqrt();
        rate.min(packets * PACKET_KBIT / rtt)
    }

    /// Returns the case of its records: the path, and any size or messages.
    pub(crate) fn case(&self) -> String {
        match &self.work {
            Work::Flows { .. } | Work::Goodput { .. } | Work::Timeline { .. } => {
                self.path.to_string()
            }
            Work::Transfer { megabytes, .. } => format!("{}; {megabytes} MB", self.path),
            Work::Latency {
                reply,
                bytes,
                interval,
                ..
            } => format!(
                "{}; {} of {bytes} B every {interval} ms",
                self.path,
                reply.name()
            ),
        }
    }

    /// Returns the subject of its records: the stacks, separated by spaces.
    pub(crate) fn subject(&self) -> String {
        Vec::from_iter(self.work.stacks().iter().map(Stack::to_string)).join(" ")
    }
}

impl Work {
    pub(crate) fn stacks(&self) -> &[Stack] {
        match self {
            Work::Flows { stacks, .. } => stacks,
            Work::Goodput { stack, .. }
            | Work::Timeline { stack, .. }
            | Work::Transfer { stack, .. }
            | Work::Latency { stack, .. } => std::slice::from_ref(stack),
        }
    }
}

pub(crate) fn stack(name: &str) -> Stack {
    name.parse().expect("a stack of the plan")
}

/// Returns a path of 50 Mbit/s and 40 ms, whose queue holds `queue` bandwidth-delay products.
///
/// The path has jitter to avoid phase effects, which real paths do not show. With a constant delay,
/// an ACK-clocked flow's packets always arrive just before the queue has space. That flow then
/// suffers all the drops, and its competitor none (Floyd and Jacobson, "On Traffic Phase Effects in
/// Packet-Switched Gateways").
pub(crate) fn shared(queue: f64) -> Path {
    Path {
        jitter: 2.0,
        ..Path::new(50.0, 40.0, 0.0, queue)
    }
}
