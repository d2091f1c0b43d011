//! The sets of measurements, such as the matrix of paths, fairness and transfer times.

use crate::path::Path;
use crate::stack::Stack;

const RATES: [f64; 3] = [10.0, 100.0, 500.0];
const ROUND_TRIPS: [f64; 3] = [10.0, 40.0, 200.0];
const LOSSES: [f64; 4] = [0.0, 0.1, 1.0, 5.0];
const QUEUES: [f64; 3] = [0.25, 1.0, 5.0];

/// The size of a 1,500-byte packet in kilobits.
const PACKET_KBIT: f64 = 12.0;

/// The warm-up in seconds, after which a single flow has reached its steady rate.
pub(crate) const START: u64 = 3;

/// The head start in milliseconds of the first of two competing flows.
const APART: u64 = 1_000;

/// The transports compared on every path. Each pair is aqueduct and kernel TCP with the same
/// congestion control algorithm.
pub(crate) const PAIRS: [(&str, &str); 3] = [
    ("aqueduct:newreno", "tcp:reno"),
    ("aqueduct:cubic", "tcp:cubic"),
    ("aqueduct:bbr", "tcp:bbr"),
];

/// One measurement to make.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) kind: &'static str,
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
    /// Consecutive transfers of a fixed size.
    Sized {
        stack: Stack,
        bytes: u64,
        times: u64,
    },
    /// Echoed messages sent every `interval` milliseconds, or Raft commits if that is `None`.
    Latency {
        stack: Stack,
        bytes: u64,
        interval: Option<u64>,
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
        let name = self.name();
        let is_loss_based = name.contains("cubic") || name.contains("reno");
        if !is_loss_based {
            return rate;
        }
        let packets = (1.5 / (loss / 100.0)).sqrt();
        rate.min(packets * PACKET_KBIT / rtt)
    }

    /// Returns the name under which the result is stored.
    pub(crate) fn name(&self) -> String {
        match &self.work {
            Work::Flows { stacks, .. } => join(stacks),
            Work::Goodput { stack, .. } => stack.to_string(),
            Work::Sized { stack, bytes, .. } => format!("{stack} {bytes}"),
            Work::Latency {
                stack,
                bytes,
                interval,
                ..
            } => match interval {
                Some(interval) => format!("{stack} echo of {bytes} B every {interval} ms"),
                None => format!("{stack} Raft commit of {bytes} B"),
            },
        }
    }
}

pub(crate) fn join(stacks: &[Stack]) -> String {
    let names: Vec<_> = stacks.iter().map(Stack::to_string).collect();
    names.join(" ")
}

/// Returns the paths of the `matrix` plan. Every rate is combined with every RTT and several loss
/// rates. The queue size rotates from one combination to the next.
pub(crate) fn cells() -> Vec<Path> {
    let mut cells = Vec::new();
    for (i, rate) in RATES.into_iter().enumerate() {
        for (j, rtt) in ROUND_TRIPS.into_iter().enumerate() {
            let mut add = |loss, queue| {
                cells.push(Path {
                    rate,
                    rtt,
                    loss,
                    queue,
                    jitter: 0.0,
                    burst: 0,
                    seed: 1,
                });
            };
            // Without loss the queue size matters most, so test two sizes: one bandwidth-delay
            // product, and either the smaller or the larger size.
            add(LOSSES[0], QUEUES[1]);
            add(LOSSES[0], QUEUES[2 * ((i + j) % 2)]);
            add(LOSSES[1], QUEUES[(i + j) % 3]);
            add(LOSSES[2], QUEUES[(i + j + 1) % 3]);
            if (i + j) % 2 == 0 {
                add(LOSSES[3], QUEUES[(i + j + 2) % 3]);
            }
        }
    }
    cells
}

pub(crate) fn stack(name: &str) -> Stack {
    name.parse().expect("a stack of the plan")
}

pub(crate) fn matrix(seconds: u64) -> Vec<Task> {
    let stacks = || PAIRS.into_iter().flat_map(|(ours, kernel)| [ours, kernel]);
    cells()
        .into_iter()
        .flat_map(|path| stacks().map(move |name| (path, stack(name))))
        .map(|(path, stack)| Task {
            kind: "matrix",
            path,
            work: Work::Flows {
                stacks: vec![stack],
                apart: 0,
                skip: START,
                until: seconds,
            },
        })
        .collect()
}

/// Returns a path of 50 Mbit/s and 40 ms, whose queue holds `queue` bandwidth-delay products.
///
/// The path has jitter to avoid phase effects, which real paths do not show. With a constant delay,
/// an ACK-clocked flow's packets always arrive just before the queue has space. That flow then
/// suffers all the drops, and its competitor none (Floyd and Jacobson, "On Traffic Phase Effects in
/// Packet-Switched Gateways").
pub(crate) fn shared(queue: f64) -> Path {
    Path {
        rate: 50.0,
        rtt: 40.0,
        loss: 0.0,
        queue,
        jitter: 2.0,
        burst: 0,
        seed: 1,
    }
}

/// Returns the fairness measurements: one flow against one kernel CUBIC flow in both starting
/// orders, and ten flows of the same stack.
pub(crate) fn shares() -> Vec<Task> {
    let flows = |kind, queue, stacks: Vec<Stack>| Task {
        kind,
        path: shared(queue),
        work: Work::Flows {
            apart: if kind == "share" { APART } else { 0 },
            stacks,
            skip: 10,
            until: 60,
        },
    };
    let mut tasks = Vec::new();
    for queue in [1.0, 4.0] {
        for name in [
            "aqueduct:cubic",
            "aqueduct:bbr",
            "aqueduct:default",
            "aqueduct:newreno",
            "tcp:bbr",
            "tcp:cubic",
        ] {
            let pair = [stack(name), stack("tcp:cubic")];
            tasks.push(flows("share", queue, pair.to_vec()));
            if pair[0] != pair[1] {
                tasks.push(flows("share", queue, pair.into_iter().rev().collect()));
            }
        }
    }
    for name in ["aqueduct:cubic", "aqueduct:bbr", "tcp:cubic", "tcp:bbr"] {
        tasks.push(flows("jain", 1.0, vec![stack(name); 10]));
    }
    tasks
}

/// Returns transfers of 100 KB, 1 MB and 20 MB at 100 Mbit/s and 40 ms, with and without loss.
pub(crate) fn sizes() -> Vec<Task> {
    let mut tasks = Vec::new();
    for loss in [0.0, 1.0] {
        for name in [
            "tcp:cubic",
            "aqueduct:cubic",
            "aqueduct:bbr",
            "aqueduct:auto",
            "aqueduct:default",
            "tcp:bbr",
        ] {
            for (bytes, times) in [(100_000, 20), (1_000_000, 20), (20_000_000, 20)] {
                tasks.push(Task {
                    kind: "sized",
                    path: Path {
                        rate: 100.0,
                        rtt: 40.0,
                        loss,
                        queue: 1.0,
                        jitter: 0.0,
                        burst: 0,
                        seed: 1,
                    },
                    work: Work::Sized {
                        stack: stack(name),
                        bytes,
                        times,
                    },
                });
            }
        }
    }
    tasks
}

/// Returns single-flow measurements that compare BBR and CUBIC under random loss and deep queues.
pub(crate) fn figures(seconds: u64) -> Vec<Task> {
    let path = Path::new;
    let paths = [
        path(100.0, 40.0, 0.0, 1.0),
        path(100.0, 40.0, 0.1, 1.0),
        path(100.0, 40.0, 1.0, 1.0),
        path(100.0, 40.0, 5.0, 1.0),
        path(20.0, 200.0, 1.0, 1.0),
        path(100.0, 40.0, 0.0, 5.0),
    ];
    let stacks = [
        "aqueduct:bbr",
        "aqueduct:bbr+150",
        "aqueduct:default",
        "aqueduct:cubic",
        "tcp:cubic",
        "tcp:bbr",
    ];
    paths
        .into_iter()
        .flat_map(|path| stacks.map(|name| (path, name)))
        .map(|(path, name)| Task {
            kind: "figures",
            path,
            work: Work::Flows {
                stacks: vec![stack(name)],
                apart: 0,
                skip: START,
                until: seconds,
            },
        })
        .collect()
}

/// Returns measurements of the default controller, kernel BBR and kcptun under heavy or bursty
/// loss.
pub(crate) fn lossy(seconds: u64) -> Vec<Task> {
    let path = Path::new;
    let paths = [
        path(100.0, 40.0, 5.0, 1.0),
        path(100.0, 40.0, 10.0, 1.0),
        Path {
            jitter: 10.0,
            burst: 5,
            ..path(50.0, 20.0, 2.0, 2.0)
        },
        path(200.0, 1.0, 2.0, 4.0),
        path(20.0, 40.0, 20.0, 1.0),
        path(20.0, 40.0, 25.0, 1.0),
    ];
    let task = |path, name| Task {
        kind: "lossy",
        path,
        work: Work::Flows {
            stacks: vec![stack(name)],
            apart: 0,
            skip: START,
            until: seconds,
        },
    };
    let all = |path| ["aqueduct:default", "tcp:bbr", "kcptun:fast3"].map(|name| task(path, name));
    paths.into_iter().flat_map(all).collect()
}

/// Returns measurements of echoes and Raft commits at 10 Mbit/s and 80 ms with 5% loss.
pub(crate) fn latency(seconds: u64) -> Vec<Task> {
    let task = |name, bytes, interval: Option<u64>| Task {
        kind: "latency",
        path: Path::new(10.0, 80.0, 5.0, 1.0),
        work: Work::Latency {
            stack: stack(name),
            bytes,
            interval,
            times: seconds * 1_000 / interval.unwrap_or(100),
        },
    };
    let ours = ["aqueduct:default", "aqueduct:nofec"];
    let mut tasks = Vec::new();
    for (bytes, interval) in [(200, 20), (20_000, 100)] {
        let names = ours.into_iter().chain(["tcp:bbr", "kcptun:fast3"]);
        tasks.extend(names.map(|name| task(name, bytes, Some(interval))));
    }
    tasks.extend(ours.map(|name| task(name, 200, None)));
    tasks
}
