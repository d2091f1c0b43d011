//! Runs each seed twice, and names the first datagram in which the runs differ.

use std::cell::RefCell;

use super::Record;

thread_local! {
    static RUN: RefCell<Option<Run>> = const { RefCell::new(None) };
}

/// The two runs of one seed.
struct Run {
    seed: u64,
    has_simulation: bool,
    first: Vec<Record>,
    /// During the second run, how many of its events have been compared.
    compared: Option<usize>,
}

/// Yields each seed twice, and checks that both iterations of a loop send and deliver the same datagrams.
///
/// [`seeds`](crate::seeds) does that by itself if the environment has `AQUEDUCT_REPEAT=1`. Create the
/// simulations in the body of the loop, on its thread. Of secure mode, only times and lengths are compared.
///
/// # Panics
/// At the first event in which the runs differ, or if an iteration creates no simulation on its thread.
pub fn twice(seeds: impl IntoIterator<Item = u64>) -> impl Iterator<Item = u64> {
    Twice(seeds.into_iter())
}

struct Twice<I>(I);

impl<I: Iterator<Item = u64>> Iterator for Twice<I> {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        let run = match RUN.take() {
            Some(run @ Run { compared: None, .. }) => {
                assert!(
                    run.has_simulation,
                    "seed {} has created no simulation on this thread, so nothing is compared",
                    run.seed
                );
                Run {
                    compared: Some(0),
                    ..run
                }
            }
            ended => {
                if let Some(run) = ended {
                    run.compare(None);
                }
                Run {
                    seed: self.0.next()?,
                    has_simulation: false,
                    first: Vec::new(),
                    compared: None,
                }
            }
        };
        let seed = run.seed;
        RUN.set(Some(run));
        Some(seed)
    }
}

impl<I> Drop for Twice<I> {
    fn drop(&mut self) {
        RUN.take();
    }
}

impl Run {
    /// Compares the next event of the second run, or its end.
    fn compare(&self, second: Option<&Record>) {
        let (seed, number) = (self.seed, self.compared.unwrap_or(0));
        let first = self.first.get(number);
        if first.map(Record::repeatable) != second.map(Record::repeatable) {
            let [first, second] =
                [first, second].map(|it| it.map_or("the end".into(), Record::to_string));
            let second = if first == second {
                "the same, with other content".into()
            } else {
                second
            };
            panic!(
                "seed {seed} does not repeat. Its runs first differ in event {number}:\n{first}\n{second}\n\
                 Look for `select!`, a `HashMap`, the wall clock, a thread or a random number"
            );
        }
    }
}

/// Returns whether this thread is in a loop over [`twice`].
pub(crate) fn is_active() -> bool {
    RUN.with_borrow(Option::is_some)
}

/// Records a new simulation, and returns whether its events are compared.
pub(crate) fn on_simulation() -> bool {
    RUN.with_borrow_mut(|run| run.as_mut().map(|it| it.has_simulation = true).is_some())
}

pub(super) fn on_event(record: Record) {
    // A panic ends the comparison, because dropped streams still send.
    let Some(mut run) = RUN.take() else { return };
    match run.compared {
        None => run.first.push(record),
        Some(number) => {
            run.compare(Some(&record));
            run.compared = Some(number + 1);
        }
    }
    RUN.set(Some(run));
}
