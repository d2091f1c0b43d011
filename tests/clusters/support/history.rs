//! [`Recorder`], which records the clients' calls and responses for the linearizability checkers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::register::{Call, Operation, Reply};

/// An operation with logical timestamps from before it was sent and after its response arrived.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Timed {
    pub operation: Operation,
    pub called: u64,
    /// When the response arrived, or `None` if none did. Without a response, the operation may take
    /// effect at any later time, or never.
    pub returned: Option<u64>,
}

/// The operations of one key.
pub type History = Vec<Timed>;

/// Records operations from any thread. Clones share the same histories.
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    now: u64,
    keys: BTreeMap<String, History>,
}

/// An operation in flight. If it is dropped, its outcome is recorded as unknown.
#[derive(Debug)]
pub struct Open {
    recorder: Recorder,
    key: String,
    at: usize,
}

impl Recorder {
    /// Records the start of a call. Call this before sending it.
    pub fn call(&self, key: &str, call: Call) -> Open {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.now += 1;
        let called = inner.now;
        let history = inner.keys.entry(key.to_owned()).or_default();
        let operation = Operation { call, reply: None };
        history.push(Timed {
            operation,
            called,
            returned: None,
        });
        Open {
            recorder: self.clone(),
            key: key.to_owned(),
            at: history.len() - 1,
        }
    }

    /// Returns the history of each key so far.
    pub fn histories(&self) -> BTreeMap<String, History> {
        let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.keys.clone()
    }
}

impl Open {
    /// Records the response. Call this after receiving it.
    pub fn reply(self, reply: Reply) {
        let inner = &self.recorder.inner;
        let mut inner = inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.now += 1;
        let now = inner.now;
        let history = inner.keys.get_mut(&self.key);
        let timed = &mut history.expect("begun before")[self.at];
        timed.returned = Some(now);
        timed.operation.reply = Some(reply);
    }
}
