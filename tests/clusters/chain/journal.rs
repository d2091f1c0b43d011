//! A state machine of registers that also records which commands it applied.

use aqueduct::msg::{Codec, Postcard};
use aqueduct_chain::StateMachine;
use aqueduct_chain::internal::Write;
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Hash, Debug, Serialize, Deserialize)]
pub(crate) struct Journal {
    /// The index of each command that changed a register, or tried to.
    pub(crate) applied: Vec<(u64, Set)>,
    registers: std::collections::BTreeMap<u64, u64>,
}

/// Sets a register to the command's unique `id`, unless `expect` is given and does not match.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) struct Set {
    pub(crate) id: u64,
    pub(crate) key: u64,
    pub(crate) expect: Option<Option<u64>>,
}

impl Set {
    pub(crate) fn write(self, session: u128) -> Write {
        Write::Command {
            session,
            seq: self.id,
            ack_below: self.id.saturating_sub(1_000),
            command: Postcard.encode(&self).unwrap(),
        }
    }
}

impl StateMachine for Journal {
    const NAME: &str = "journal";
    type Command = Set;
    type Response = Result<(), Option<u64>>;
    type Query = u64;
    type Answer = Option<u64>;

    fn apply(&mut self, index: u64, set: Set) -> Self::Response {
        self.applied.push((index, set));
        let current = self.query(&set.key);
        if set.expect.is_some_and(|expect| expect != current) {
            return Err(current);
        }
        self.registers.insert(set.key, set.id);
        Ok(())
    }

    fn query(&self, key: &u64) -> Option<u64> {
        self.registers.get(key).copied()
    }

    fn affects(set: &Set, key: &u64) -> bool {
        set.key == *key
    }
}
