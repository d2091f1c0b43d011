//! The sequential specification of one key, against which histories are checked.

/// An operation that a client requests on a key.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Call {
    Get,
    Put(u64),
    Delete,
    /// Compare-and-swap. If `expect` is `None`, the key must be absent. If `value` is `None`, the
    /// swap deletes the key.
    Swap {
        expect: Option<u64>,
        value: Option<u64>,
    },
    WriteOnce(u64),
}

/// The response to a call.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Reply {
    /// The value that was read.
    Value(Option<u64>),
    Done,
    /// The write was rejected, and this is the current value.
    Not(Option<u64>),
}

/// A call with its reply, which is `None` if the outcome is unknown.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Operation {
    pub call: Call,
    pub reply: Option<Reply>,
}

/// The state of one key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Register {
    value: Option<u64>,
    is_final: bool,
}

impl Register {
    /// Executes a call, and returns the new state and the reply.
    pub fn execute(self, call: &Call) -> (Register, Reply) {
        let with = |value| Register { value, ..self };
        match *call {
            Call::Get => (self, Reply::Value(self.value)),
            Call::WriteOnce(_) if self.value.is_some() => (self, Reply::Not(self.value)),
            Call::WriteOnce(value) => {
                let is_final = true;
                let value = Some(value);
                (Register { value, is_final }, Reply::Done)
            }
            Call::Swap { expect, .. } if expect != self.value => (self, Reply::Not(self.value)),
            _ if self.is_final => (self, Reply::Not(self.value)),
            Call::Put(value) => (with(Some(value)), Reply::Done),
            Call::Delete => (with(None), Reply::Done),
            Call::Swap { value, .. } => (with(value), Reply::Done),
        }
    }

    /// Returns the state after an operation, or `None` if its reply is impossible in this state.
    pub fn step(self, operation: &Operation) -> Option<Register> {
        let (after, reply) = self.execute(&operation.call);
        let fits = operation.reply.as_ref().is_none_or(|told| *told == reply);
        fits.then_some(after)
    }
}
