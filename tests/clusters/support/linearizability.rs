//! Linearizability checkers. A history is linearizable if each operation can be assigned an instant
//! between its call and its response, such that all responses are correct in that order.

use std::collections::{BTreeSet, HashSet};

use crate::history::{History, Timed};
use crate::register::Register;

/// Returns whether a history is linearizable. The feature `porcupine` adds an independent checker.
///
/// # Panics
/// If the checkers disagree, which means that one has a bug.
pub fn is_linearizable(history: &History) -> bool {
    let ours = by_states(history);
    #[cfg(feature = "porcupine")]
    assert_eq!(
        by_porcupine(history),
        ours,
        "the checkers disagree on {history:#?}"
    );
    ours
}

#[cfg(feature = "porcupine")]
impl porcupine_rs::Model for Register {
    type State = Register;
    type Op = crate::register::Operation;
    type Metadata = ();

    fn init() -> Register {
        Register::default()
    }

    fn step(state: &Register, operation: &Self::Op) -> (bool, Register) {
        let after = state.step(operation);
        (after.is_some(), after.unwrap_or(*state))
    }
}

/// Checks linearizability with `porcupine-rs`. Operations without a response are treated as
/// returning at the end of the history.
#[cfg(feature = "porcupine")]
fn by_porcupine(history: &History) -> bool {
    let time = |at: u64| i64::try_from(at).unwrap();
    let operations = history.iter().map(|timed| porcupine_rs::Operation {
        client_id: None,
        call_time: time(timed.called),
        return_time: timed.returned.map_or(i64::MAX, time),
        op: timed.operation.clone(),
        metadata: None,
    });
    porcupine_rs::check_operations::<Register>(&operations.collect::<Vec<_>>())
}

/// Returns all calls and responses in time order, as `(time, operation index, is_call)`. Operations
/// without a response return at the end.
fn events(history: &History) -> Vec<(u64, usize, bool)> {
    let mut events = Vec::new();
    for (
        at,
        Timed {
            called, returned, ..
        },
    ) in history.iter().enumerate()
    {
        events.push((*called, at, true));
        events.push((returned.unwrap_or(u64::MAX), at, false));
    }
    events.sort_unstable();
    events
}

/// A possible state of the register, with the pending operations that have taken effect in it.
type Possible = (Register, BTreeSet<usize>);

/// Checks linearizability in one pass over the calls and responses, tracking the set of all
/// possible register states.
fn by_states(history: &History) -> bool {
    let mut possible = HashSet::from([(Register::default(), BTreeSet::new())]);
    let mut open = BTreeSet::new();
    for (_, at, is_call) in events(history) {
        if is_call {
            open.insert(at);
        } else if history[at].returned.is_some() {
            // The operation must have taken effect by now, possibly after other pending ones.
            possible = close(history, &possible, &open, at);
            open.remove(&at);
        }
        if possible.is_empty() {
            return false;
        }
    }
    true
}

/// Returns all states that are reachable by applying pending operations until the operation with
/// the index `must` has taken effect.
fn close(
    history: &History,
    possible: &HashSet<Possible>,
    open: &BTreeSet<usize>,
    must: usize,
) -> HashSet<Possible> {
    let mut closed = HashSet::new();
    let mut seen = possible.clone();
    let mut left: Vec<Possible> = possible.iter().cloned().collect();
    while let Some((state, done)) = left.pop() {
        if done.contains(&must) {
            let mut done = done;
            done.remove(&must);
            closed.insert((state, done));
            continue;
        }
        for next in open.difference(&done) {
            let Some(after) = state.step(&history[*next].operation) else {
                continue;
            };
            // Without a response, an operation may stay pending instead of changing nothing. Trying
            // both would double the states for each such operation.
            if after == state && history[*next].returned.is_none() {
                continue;
            }
            let mut done = done.clone();
            done.insert(*next);
            if seen.insert((after, done.clone())) {
                left.push((after, done));
            }
        }
    }
    closed
}
