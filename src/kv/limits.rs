//! [`Limits`] on the size of requests and of the stored data.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::answer::Refusal;
use super::command::{Cmd, Op, Txn};

/// The fixed size in bytes that is charged for each record, in addition to its key and value. It
/// bounds the number of tiny records.
pub(super) const RECORD_OVERHEAD: usize = 64;

/// Limits on requests and stored data, with their defaults.
///
/// They affect which commands succeed, so all nodes must use the same ones. A request is never
/// larger than 4 MiB.
///
/// A peer or a snapshot with other limits is refused.
///
/// ```
/// # mod aqueduct { pub use aqueduct_kv as kv; }
/// use aqueduct::kv::{Cmd, Limits, Refusal};
///
/// let long = Cmd::Delete { key: vec![b'k'; 5_000].into() };
/// assert_eq!(Limits::default().check(&long), Err(Refusal::KeyLength));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Limits {
    /// The maximum key size in bytes. Keys must not be empty. Default 4 KiB.
    pub key_bytes: usize,
    /// The maximum value size in bytes. Default 1 MiB.
    pub value_bytes: usize,
    /// The maximum number of comparisons in a transaction, and of operations in each of its
    /// branches. Default 128.
    pub txn_ops: usize,
    /// The maximum total size in bytes of the keys and values in a transaction's comparisons and
    /// operations. It also limits the response. Default 2 MiB.
    pub txn_bytes: usize,
    /// The maximum total size in bytes of all keys and values, counting 64 extra bytes per record.
    /// Default 1 GiB.
    pub store_bytes: usize,
    /// The maximum number of sessions. Default 4,096.
    pub sessions: usize,
    /// The number of unacknowledged responses per session at which further commands are refused.
    /// The refusals are cached as responses too, and the session is closed once it has twice this
    /// number. Default 256.
    pub session_results: usize,
    /// The bytes of unacknowledged responses per session at which further commands are refused.
    /// Default 1 MiB.
    pub session_bytes: usize,
    /// Like `session_bytes`, but for all sessions together. Default 256 MiB.
    pub results_bytes: usize,
    /// The maximum number of leases. Default 16,384.
    pub leases: usize,
    /// The maximum number of keys per lease, which are all deleted at once when it ends. Default
    /// 1,024.
    pub lease_keys: usize,
    /// The minimum lease TTL in milliseconds. Default 100.
    pub lease_ttl_min_ms: u64,
    /// The maximum lease TTL in milliseconds. Default one day.
    pub lease_ttl_max_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            key_bytes: 4 << 10,
            value_bytes: 1 << 20,
            txn_ops: 128,
            txn_bytes: 2 << 20,
            store_bytes: 1 << 30,
            sessions: 4_096,
            session_results: 256,
            session_bytes: 1 << 20,
            results_bytes: 256 << 20,
            leases: 16_384,
            lease_keys: 1_024,
            lease_ttl_min_ms: 100,
            lease_ttl_max_ms: Duration::from_secs(86_400).as_secs() * 1_000,
        }
    }
}

impl Limits {
    /// Checks the limits that do not depend on the state, so that a node can reject a command
    /// before proposing it.
    ///
    /// # Errors
    /// The limit that was exceeded.
    pub fn check(&self, cmd: &Cmd) -> Result<(), Refusal> {
        match cmd {
            Cmd::Put { key, value, .. } | Cmd::WriteOnce { key, value } => {
                self.check_key(key)?;
                self.check_value(value)
            }
            Cmd::Delete { key } => self.check_key(key),
            Cmd::Cas {
                key, expect, value, ..
            } => {
                self.check_key(key)?;
                self.check_value(expect.value().unwrap_or_default())?;
                self.check_value(value.as_deref().unwrap_or_default())
            }
            Cmd::Txn(txn) => self.check_txn(txn),
            Cmd::LeaseGrant { ttl_ms } => {
                let range = self.lease_ttl_min_ms..=self.lease_ttl_max_ms;
                range.contains(ttl_ms).then_some(()).ok_or(Refusal::Ttl)
            }
            Cmd::LeaseRevoke { .. }
            | Cmd::SessionOpen { .. }
            | Cmd::SessionClose { .. }
            | Cmd::SessionExpire { .. } => Ok(()),
        }
    }

    fn check_key(&self, key: &[u8]) -> Result<(), Refusal> {
        let fits = !key.is_empty() && key.len() <= self.key_bytes;
        fits.then_some(()).ok_or(Refusal::KeyLength)
    }

    fn check_value(&self, value: &[u8]) -> Result<(), Refusal> {
        let fits = value.len() <= self.value_bytes;
        fits.then_some(()).ok_or(Refusal::ValueLength)
    }

    fn check_txn(&self, txn: &Txn) -> Result<(), Refusal> {
        let lengths = [txn.cmp.len(), txn.then.len(), txn.els.len()];
        if lengths.into_iter().any(|length| length > self.txn_ops) {
            return Err(Refusal::TxnLength);
        }
        let mut bytes = 0_usize;
        for cmp in &txn.cmp {
            let value = cmp.expect.value().unwrap_or_default();
            self.check_key(&cmp.key)?;
            self.check_value(value)?;
            bytes += cmp.key.len() + value.len();
        }
        for op in txn.then.iter().chain(&txn.els) {
            self.check_key(op.key())?;
            bytes += op.key().len();
            if let Op::Put { value, .. } = op {
                self.check_value(value)?;
                bytes += value.len();
            }
        }
        let fits = bytes <= self.txn_bytes;
        fits.then_some(()).ok_or(Refusal::TxnLength)
    }
}

/// The maximum size in bytes of the consensus engine's metadata in a snapshot. A log position and a
/// membership of hundreds of nodes need far less.
pub(super) const ENGINE_BYTES_MAX: usize = 1 << 20;
