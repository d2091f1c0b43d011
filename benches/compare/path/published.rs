//! The plans behind docs/reference/RESULTS.md, and the plan of random paths.

use aqueduct_testkit::random::Random;

use crate::latency::Reply::{self, Echo, Response};
use crate::path::{Directions, Fade, Path};
use crate::plan::{START, Task, Work, shared, stack};

/// The encrypted transports. The last two back off on every loss.
const ENCRYPTED: [&str; 6] = [
    "aqueduct:secure",
    "tls:bbr",
    "quinn:bbr",
    "kcptun:fast3",
    "tls:cubic",
    "quinn:cubic",
];
const PLAINTEXT: [&str; 2] = ["aqueduct:default", "tcp:bbr"];

fn goodputs(path: Path, names: &[&str], from: u64, until: u64) -> Vec<Task> {
    let work = |name: &&str| Work::Goodput {
        stack: stack(name),
        from,
        until,
    };
    let task = |work| Task { path, work };
    names.iter().map(work).map(task).collect()
}

/// Returns the goodput of the encrypted transports under increasing random loss.
pub(crate) fn loss(seconds: u64) -> Vec<Task> {
    let paths = [0.0, 1.0, 5.0, 10.0].map(|loss| Path::new(100.0, 40.0, loss, 1.0));
    let stacks = ENCRYPTED.map(|it| {
        if it == "kcptun:fast3" {
            "kcptun:bulk"
        } else {
            it
        }
    });
    let tasks = |path| goodputs(path, &stacks, START, seconds);
    paths.into_iter().flat_map(tasks).collect()
}

/// Returns the time of whole transfers on long paths, each of at most `limit` seconds.
pub(crate) fn transfers(limit: u64) -> Vec<Task> {
    let mut tasks = Vec::new();
    for (megabytes, rate, rtt) in [
        (1, 100.0, 200.0),
        (10, 100.0, 200.0),
        (10, 20.0, 600.0),
        (100, 250.0, 600.0),
    ] {
        for loss in [0.0, 2.0] {
            let names = ["aqueduct:secure", "tls:bbr", "quinn:bbr", "tls:cubic"];
            tasks.extend(names.map(|name| Task {
                path: Path::new(rate, rtt, loss, 1.0),
                work: Work::Transfer {
                    stack: stack(name),
                    megabytes,
                    limit,
                },
            }));
        }
    }
    tasks
}

/// Returns the latency of echoes and responses on the encrypted transports.
pub(crate) fn messages(seconds: u64) -> Vec<Task> {
    let random = Path::new(10.0, 80.0, 5.0, 1.0);
    let bursts = Path { burst: 3, ..random };
    // The large messages exceed the rate that CUBIC reaches on this path.
    let workloads = [
        (random, Echo, 200, 20, &ENCRYPTED[..]),
        (random, Echo, 20_000, 100, &ENCRYPTED[..4]),
        (bursts, Echo, 200, 20, &ENCRYPTED[..4]),
        (random, Response, 100_000, 500, &ENCRYPTED[..4]),
    ];
    latencies(&workloads, seconds)
}

/// Returns goodputs and latencies on paths that lose the data, but not its ACKs.
pub(crate) fn data_loss(seconds: u64) -> Vec<Task> {
    let names = &ENCRYPTED[..3];
    let losing = |lossy, path| Path { lossy, ..path };
    let near = Path {
        jitter: 5.0,
        ..Path::new(20.0, 4.0, 3.0, 12.5)
    };
    let uploads = [Path::new(100.0, 40.0, 5.0, 1.0), near]
        .map(|path| goodputs(losing(Directions::ToServer, path), names, START, seconds));
    let [up, down] = [Directions::ToServer, Directions::ToClient]
        .map(|it| losing(it, Path::new(10.0, 80.0, 5.0, 1.0)));
    let workloads = [
        (up, Echo, 200, 20, names),
        (down, Response, 100_000, 500, names),
    ];
    [uploads.concat(), latencies(&workloads, 2 * seconds)].concat()
}

/// Returns the goodput of each second of an upload, until ten seconds after a fade.
pub(crate) fn fade() -> Vec<Task> {
    let fade = Fade {
        from: 8,
        until: 13,
        loss: 60.0,
    };
    let path = Path {
        lossy: Directions::ToServer,
        fade: Some(fade),
        ..Path::new(5.0, 90.0, 3.0, 1.0)
    };
    let task = |name: &&str| Task {
        path,
        work: Work::Timeline {
            stack: stack(name),
            until: fade.until + 10,
        },
    };
    ENCRYPTED[..3].iter().map(task).collect()
}

/// Each workload has a path, a kind of reply, its bytes, its interval in ms, and the stacks.
fn latencies(workloads: &[(Path, Reply, u64, u64, &[&str])], seconds: u64) -> Vec<Task> {
    let mut tasks = Vec::new();
    for &(path, reply, bytes, interval, names) in workloads {
        tasks.extend(names.iter().map(|name| Task {
            path,
            work: Work::Latency {
                stack: stack(name),
                reply,
                bytes,
                interval,
                times: seconds * 1_000 / interval,
            },
        }));
    }
    tasks
}

/// Returns the goodput of the default controller and of kernel BBR on difficult paths.
pub(crate) fn difficult(seconds: u64) -> Vec<Task> {
    let paths = [
        Path::new(20.0, 40.0, 20.0, 1.0),
        Path {
            jitter: 10.0,
            burst: 5,
            ..Path::new(50.0, 20.0, 2.0, 2.0)
        },
        Path {
            jitter: 10.0,
            ..Path::new(100.0, 20.0, 0.0, 0.1)
        },
        Path::new(200.0, 1.0, 2.0, 4.0),
        Path::new(500.0, 10.0, 0.0, 1.0),
    ];
    let tasks = |path| goodputs(path, &PLAINTEXT, START, seconds);
    paths.into_iter().flat_map(tasks).collect()
}

/// Returns the default controller and kernel BBR, each beside one kernel CUBIC flow.
pub(crate) fn competition(seconds: u64) -> Vec<Task> {
    let task = |queue, name| Task {
        path: shared(queue),
        work: Work::Flows {
            stacks: vec![stack(name), stack("tcp:cubic")],
            apart: 0,
            skip: seconds / 4,
            until: seconds,
        },
    };
    let tasks = |queue| PLAINTEXT.map(|name| task(queue, name));
    [0.25, 1.0, 4.0].into_iter().flat_map(tasks).collect()
}

/// Returns the goodput of the default controller and of kernel BBR on a path drawn from `seed`.
pub(crate) fn drawn(seed: u64, seconds: u64) -> Vec<Task> {
    let mut random = Random::quiet(seed);
    let draws = [(); 6].map(|()| random.next() % 1_000);
    let uniform = |index: usize| draws[index] as f64 / 1e3;
    let log_uniform = |index, low: f64, high: f64| low * (high / low).powf(uniform(index));
    // Short decimals keep the name of the path readable.
    let round = |value: f64| (value * 100.0).round() / 100.0;
    let (rate, rtt) = (log_uniform(0, 0.064, 300.0), log_uniform(1, 2.0, 600.0));
    let two_packets = 24.0 / (rate * rtt);
    let path = Path {
        rate: round(rate),
        rtt: round(rtt),
        loss: round(25.0 * uniform(2)),
        lossy: Directions::Both,
        queue: round(log_uniform(3, 0.1, 10.0).max(1.1 * two_packets)),
        jitter: round(rtt * uniform(4)),
        burst: log_uniform(5, 1.0, 15.0).round() as u32,
        fade: None,
        seed,
    };
    goodputs(path, &PLAINTEXT, seconds / 4, seconds)
}
