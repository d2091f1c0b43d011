//! A state machine that a test can hold in the middle of a snapshot, a query or a command.

use std::backtrace::Backtrace;
use std::cell::RefCell;
use std::sync::{Arc, Mutex, mpsc};

use aqueduct_raft::StateMachine;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::sync::oneshot;

use crate::chain::journal::{Journal, Set};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Step {
    Encode,
    Decode,
    /// The state is dropped, as when a snapshot replaces it.
    Replace,
    Query,
    Apply,
}

/// Blocks a node's thread until it is dropped. A message makes [`Step::Decode`] fail instead.
pub(super) type Held = mpsc::Sender<()>;

#[derive(Default)]
pub(super) struct Trap(Mutex<Option<(Step, oneshot::Sender<Held>)>>);

thread_local! {
    /// The trap of the node whose runtime owns this thread.
    pub(super) static TRAP: RefCell<Arc<Trap>> = RefCell::default();
}

impl Trap {
    pub(super) fn arm(&self, step: Step) -> impl Future<Output = Held> + use<> {
        let (sender, reached) = oneshot::channel();
        *self.0.lock().unwrap() = Some((step, sender));
        async { reached.await.unwrap() }
    }
}

/// Returns false if the step must fail.
fn pass(step: Step) -> bool {
    // A checksum encodes, decodes and drops a state too.
    let is_checksum = || Backtrace::force_capture().to_string().contains("::audit");
    let is_due = |it: &mut (Step, _)| it.0 == step && !is_checksum();
    let armed = TRAP.with_borrow(|trap| trap.0.lock().unwrap().take_if(is_due));
    if let Some((_, reached)) = armed {
        let (held, released) = mpsc::channel();
        drop(reached.send(held));
        return released.recv().is_err();
    }
    true
}

#[derive(Clone, Default)]
pub(super) struct Trapped(Journal);

impl Serialize for Trapped {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        pass(Step::Encode);
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Trapped {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !pass(Step::Decode) {
            return Err(serde::de::Error::custom("as commanded"));
        }
        Journal::deserialize(deserializer).map(Trapped)
    }
}

impl Drop for Trapped {
    fn drop(&mut self) {
        pass(Step::Replace);
    }
}

impl StateMachine for Trapped {
    const NAME: &str = "trapped";
    type Command = Set;
    type Response = Result<(), Option<u64>>;
    type Query = u64;
    type Answer = Option<u64>;

    fn apply(&mut self, index: u64, set: Set) -> Self::Response {
        assert!(self.0.applied.last().is_none_or(|(last, _)| *last < index));
        pass(Step::Apply);
        self.0.apply(index, set)
    }

    fn query(&self, key: &u64) -> Option<u64> {
        pass(Step::Query);
        self.0.query(key)
    }
}
