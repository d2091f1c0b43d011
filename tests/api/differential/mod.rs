//! Applies random sequences of calls to kernel TCP and to aqueduct, and compares every result.
//!
//! `differences` lists what may differ. `AQUEDUCT_SEED=N` replays one sequence. Full buffers and
//! calls that race with packets in flight are not covered, because their results depend on timing.

use std::fmt::Debug;
use std::io::{self, Write};
use std::ops::Range;
use std::sync::Mutex;
use std::{env, thread};

use aqueduct_testkit::tier;

use self::differences::Counts;
use self::sockets::Outcome;

mod connection;
mod differences;
mod operations;
mod sequence;
mod sockets;

/// The number of sequences that run at once. Sequences mostly wait for timers, so many can run in
/// parallel. With this many, the process stays below the usual limit of 1,024 file descriptors.
const THREADS: usize = 16;

/// The calls of one sequence and their results.
#[derive(Default)]
struct Log {
    calls: String,
    counts: Counts,
}

impl Log {
    fn begin(&mut self, target: String, call: impl Debug) {
        self.calls += &format!("\n  {target}: {call:?}");
    }

    /// Requires that both transports gave the same result, and returns it.
    fn compare(&mut self, kernel: Outcome, aqueduct: &Outcome) -> Result<Outcome, String> {
        self.counts.results += 1;
        if kernel != *aqueduct {
            return Err(format!(
                "the kernel returned {kernel}, but aqueduct {aqueduct}"
            ));
        }
        self.calls += &format!(" -> {kernel}");
        Ok(kernel)
    }

    /// Requires that aqueduct's result is `declared`, the result that docs/SEMANTICS.md specifies.
    fn require(&mut self, declared: &Outcome, aqueduct: &Outcome) -> Result<(), String> {
        if declared != aqueduct {
            return Err(format!(
                "the manual declares {declared}, but aqueduct returned {aqueduct}"
            ));
        }
        self.calls += &format!(" -> {declared} (declared difference)");
        Ok(())
    }

    /// Requires that a call succeeded on both transports, and returns both values.
    fn both<K, A>(
        &mut self,
        kernel: io::Result<K>,
        aqueduct: io::Result<A>,
    ) -> Result<(K, A), String> {
        self.counts.results += 1;
        match (kernel, aqueduct) {
            (Ok(kernel), Ok(aqueduct)) => Ok((kernel, aqueduct)),
            (kernel, aqueduct) => Err(format!(
                "the kernel returned {:?}, and aqueduct {:?}",
                kernel.map(drop),
                aqueduct.map(drop)
            )),
        }
    }
}

/// The state that the threads share.
struct Run {
    seeds: Range<u64>,
    counts: Counts,
    /// The seed and the report of each failed sequence.
    failures: Vec<(u64, String)>,
}

/// Runs sequences until none is left or one has failed.
fn work(run: &Mutex<Run>) {
    let lock = || run.lock().expect("no thread panics with the lock");
    loop {
        let Some(seed) = lock().seeds.next() else {
            return;
        };
        let mut log = Log::default();
        log.counts.sequences = 1;
        let result = sequence::run(&operations::generate(seed), &mut log);
        let mut run = lock();
        run.counts.add(&log.counts);
        if let Err(problem) = result {
            run.failures
                .push((seed, format!("{}\n  {problem}", log.calls)));
            run.seeds = 0..0;
        }
    }
}

#[test]
fn random_call_sequences_match_kernel_tcp() {
    crate::isolated(compare_sequences);
}

fn compare_sequences() {
    let replay = env::var("AQUEDUCT_SEED").ok();
    let replay = replay.map(|seed| seed.parse::<u64>().expect("AQUEDUCT_SEED is a number"));
    let seeds = replay.map_or(0..tier(400, 100_000), |seed| seed..seed + 1);
    println!("seeds {seeds:?}");
    let run = Mutex::new(Run {
        seeds,
        counts: Counts::default(),
        failures: Vec::new(),
    });
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| work(&run));
        }
    });
    let run = run.into_inner().expect("no thread has panicked");
    // The test harness would hide the output of `eprint!`.
    let _ = write!(io::stderr(), "{}", run.counts);
    if let Some((seed, report)) = run.failures.iter().min() {
        println!("AQUEDUCT_SEED={seed} fails:{report}");
        if let Some(report) = sequence::shrink(operations::generate(*seed)) {
            println!("A shorter sequence that fails:{report}");
        }
        panic!("undeclared difference from kernel TCP; replay with AQUEDUCT_SEED={seed}");
    }
    let unmet = run.counts.unmet();
    assert!(
        replay.is_some() || unmet.is_empty(),
        "declared, but never met: {unmet:?}"
    );
}
