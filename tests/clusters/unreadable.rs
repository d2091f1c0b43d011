//! A state machine whose types postcard can write, but not always read.

use aqueduct_chain::StateMachine;
use serde::{Deserialize, Serialize};

/// A value that can be read back unless it is `Json` or `Sparse`.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Value {
    #[default]
    Plain,
    Json(serde_json::Value),
    Sparse {
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<u8>,
        rest: (u8, Vec<u8>),
    },
    Nested(Box<Value>),
    Text(String),
}

/// Returns a value with this many levels.
pub(crate) fn nested(levels: usize) -> Value {
    (0..levels).fold(Value::Plain, |inner, _| Value::Nested(inner.into()))
}

/// Returns a value that decodes without an error, but as another one.
pub(crate) fn misread() -> Value {
    let (ttl, rest) = (None, (1, vec![7, 0]));
    Value::Sparse { ttl, rest }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Echo(Value),
    Pad(String),
    RespondUnreadably,
    BecomeUnreadable,
    Panic,
    /// Gives the state this many levels.
    Deepen(usize),
    RespondAtLength(usize),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Careless {
    commands: u64,
    value: Value,
}

impl StateMachine for Careless {
    const NAME: &str = "careless";
    type Command = Command;
    type Response = Value;
    /// Whether to answer readably, with the number of commands.
    type Query = bool;
    type Answer = Result<u64, Value>;

    fn apply(&mut self, _: u64, command: Command) -> Value {
        self.commands += 1;
        match command {
            Command::Echo(value) => return value,
            Command::Pad(_) => {}
            Command::RespondUnreadably => return misread(),
            Command::BecomeUnreadable => self.value = Value::Json(1.into()),
            Command::Deepen(levels) => self.value = nested(levels),
            Command::RespondAtLength(bytes) => return Value::Text("x".repeat(bytes)),
            Command::Panic => panic!("as commanded"),
        }
        Value::Plain
    }

    fn query(&self, is_readable: &bool) -> Self::Answer {
        is_readable.then_some(self.commands).ok_or_else(misread)
    }
}
