//! A key-value map as a chain's state machine.

use std::any::TypeId;
use std::collections::BTreeMap;

use aqueduct_kv::{Expect, Versioned};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::client::{ChainClient, ReadFrom};
use crate::error::ChainError;
use crate::machine::StateMachine;

/// The maximum length of a key. Keys cannot be empty.
pub const KEY_BYTES_MAX: usize = 4_096;
/// The maximum length of a value.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// The maximum size of all keys and values, with 64 bytes of overhead for each record.
pub const STORE_BYTES_MAX: usize = 1 << 30;
const RECORD_OVERHEAD_BYTES: usize = 64;

/// A key-value map. A record's revision is the index of the write that set it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "BTreeMap<Bytes, Versioned>")]
pub struct Store {
    records: BTreeMap<Bytes, Versioned>,
    #[serde(skip)]
    bytes: usize,
}

/// A write to a [`Store`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Command {
    /// The key.
    pub key: Bytes,
    /// The condition on the current record, if any.
    pub expect: Option<Expect>,
    /// The new value, or `None` to delete the key.
    pub value: Option<Bytes>,
}

/// The result of a [`Command`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Response {
    /// The key was written or deleted.
    Done {
        /// The revision of the write.
        rev: u64,
        /// Whether the key existed before.
        existed: bool,
    },
    /// The condition does not hold for this record. Nothing was changed.
    NotExpected(Option<Versioned>),
    /// The command exceeds this limit. Nothing was changed.
    Refused(String),
}

impl StateMachine for Store {
    const NAME: &str = "store";
    type Command = Command;
    type Response = Response;
    type Query = Bytes;
    type Answer = Option<Versioned>;

    fn apply(&mut self, rev: u64, command: Command) -> Response {
        if let Err(why) = command.check() {
            return Response::Refused(why);
        }
        let Command { key, expect, value } = command;
        let current = self.records.get(&key);
        if expect.is_some_and(|expect| !expect.holds(current)) {
            return Response::NotExpected(current.cloned());
        }
        let bytes = self.bytes - current.map_or(0, |it| cost(&key, &it.value))
            + value.as_ref().map_or(0, |value| cost(&key, value));
        if bytes > STORE_BYTES_MAX.max(self.bytes) {
            return Response::Refused(format!("the store is full at {STORE_BYTES_MAX} bytes"));
        }
        let create_rev = current.map_or(rev, |it| it.create_rev);
        let before = match value {
            Some(value) => {
                let record = Versioned {
                    value,
                    create_rev,
                    mod_rev: rev,
                    lease: None,
                    is_final: false,
                };
                self.records.insert(key, record)
            }
            None => self.records.remove(&key),
        };
        self.bytes = bytes;
        let existed = before.is_some();
        Response::Done { rev, existed }
    }

    fn query(&self, key: &Bytes) -> Option<Versioned> {
        self.records.get(key).cloned()
    }

    fn affects(command: &Command, key: &Bytes) -> bool {
        command.key == key
    }
}

impl From<BTreeMap<Bytes, Versioned>> for Store {
    fn from(records: BTreeMap<Bytes, Versioned>) -> Self {
        let bytes = records.iter().map(|(key, it)| cost(key, &it.value)).sum();
        Store { records, bytes }
    }
}

/// Returns whether `S` is this crate's own state machine, which needs none of the checks that guard
/// against an application's mistakes.
pub(crate) fn is_store<S: StateMachine>() -> bool {
    TypeId::of::<S>() == TypeId::of::<Store>()
}

fn cost(key: &[u8], value: &[u8]) -> usize {
    RECORD_OVERHEAD_BYTES + key.len() + value.len()
}

impl Command {
    fn check(&self) -> Result<(), String> {
        check_key(&self.key)?;
        match self.value.as_ref().map_or(0, Bytes::len) {
            0..=VALUE_BYTES_MAX => Ok(()),
            _ => Err(format!(
                "the value exceeds the limit of {VALUE_BYTES_MAX} bytes"
            )),
        }
    }
}

fn check_key(key: &[u8]) -> Result<(), String> {
    match key.len() {
        1..=KEY_BYTES_MAX => Ok(()),
        len => Err(format!(
            "the key has {len} bytes; it must have 1 to {KEY_BYTES_MAX}"
        )),
    }
}

/// The methods of a key-value client. They fail as [`ChainClient::execute`] and
/// [`ChainClient::query`] do.
impl ChainClient<Store> {
    /// Reads a key.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn get(
        &self,
        key: impl Into<Bytes>,
        from: ReadFrom,
    ) -> Result<Option<Versioned>, ChainError> {
        let key = key.into();
        check_key(&key).map_err(ChainError::Invalid)?;
        self.query(&key, from).await
    }

    /// Writes a value and returns its revision.
    ///
    /// # Cancel safety
    /// A cancelled write is applied once or not at all.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<u64, ChainError> {
        match self.change(key.into(), None, Some(value.into())).await? {
            Response::Done { rev, .. } => Ok(rev),
            other => Err(failure(other)),
        }
    }

    /// Deletes a key and returns whether it existed.
    ///
    /// # Cancel safety
    /// A cancelled write is applied once or not at all.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<bool, ChainError> {
        match self.change(key.into(), None, None).await? {
            Response::Done { existed, .. } => Ok(existed),
            other => Err(failure(other)),
        }
    }

    /// Writes (`Some`) or deletes (`None`) a key if the condition holds. Returns the new revision,
    /// or else the current record.
    ///
    /// # Cancel safety
    /// A cancelled write is applied once or not at all.
    pub async fn cas(
        &self,
        key: impl Into<Bytes>,
        expect: Expect,
        value: Option<Bytes>,
    ) -> Result<Result<u64, Option<Versioned>>, ChainError> {
        match self.change(key.into(), Some(expect), value).await? {
            Response::Done { rev, .. } => Ok(Ok(rev)),
            Response::NotExpected(current) => Ok(Err(current)),
            other => Err(failure(other)),
        }
    }

    async fn change(
        &self,
        key: Bytes,
        expect: Option<Expect>,
        value: Option<Bytes>,
    ) -> Result<Response, ChainError> {
        let command = Command { key, expect, value };
        command.check().map_err(ChainError::Invalid)?;
        self.execute(&command).await
    }
}

fn failure(response: Response) -> ChainError {
    match response {
        Response::Refused(why) => ChainError::Invalid(why),
        _ => ChainError::Incompatible("the response does not fit the command".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(store: &mut Store, key: String, value: Option<Bytes>) -> Response {
        let (key, expect) = (key.into(), None);
        store.apply(1, Command { key, expect, value })
    }

    #[test]
    fn the_limits_hold_whatever_a_client_sends() {
        let mut store = Store::default();
        let is_refused = |response| matches!(response, Response::Refused(_));
        let large = Bytes::from(vec![0; VALUE_BYTES_MAX + 1]);
        assert!(is_refused(set(&mut store, String::new(), None)));
        assert!(is_refused(set(
            &mut store,
            "k".repeat(KEY_BYTES_MAX + 1),
            None
        )));
        assert!(is_refused(set(&mut store, "k".into(), Some(large.clone()))));

        let value = || Some(large.slice(1..));
        let stored = (0..2_000).position(|n| is_refused(set(&mut store, n.to_string(), value())));
        assert_eq!((stored, store.records.len()), (Some(1_023), 1_023));
        assert!(!is_refused(set(&mut store, "0".into(), value())));
        assert!(!is_refused(set(&mut store, "0".into(), None)));
        assert!(!is_refused(set(&mut store, "new".into(), value())));
        assert_eq!(Store::from(store.records.clone()).bytes, store.bytes);
    }
}
