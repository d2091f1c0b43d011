//! A chain's keys in the control plane.
//!
//! `chain/NAME/config` is the membership record. A replica creates `chain/NAME/live/LEASE` before
//! the record lists it, and that key exists until the lease ends. So do `chain/NAME/layout/LEASE`,
//! which holds the shapes of the replica's types, and `chain/NAME/data/LEASE`, its [`Inventory`].
//!
//! `chain-watermark/NAME` is the [`Watermark`]. It changes often, so it lies outside the prefix that
//! every replica and client watches.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aqueduct_kv::{
    Answer, Cmd, Compare, Consistency, Expect, KvClient, KvError, Op, OpAnswer, Txn, Versioned,
};
use aqueduct_raft::internal::Schema;
use bytes::Bytes;

use crate::membership::{Chain, Evidence, Inventory, Watermark};
use crate::value::{decode, encode};

/// The pause before a replica repeats a call that has failed.
pub(crate) const RETRY: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub(crate) struct Control {
    pub(crate) kv: KvClient,
    prefix: String,
    watermark_key: Bytes,
}

/// A watermark, and the founding ID of the control plane to which it was written.
pub type StoredWatermark = (Watermark, Option<u128>);

/// A chain's keys as of one revision.
#[derive(Debug, Default)]
pub(crate) struct View {
    pub(crate) rev: u64,
    pub(crate) record: Option<Versioned>,
    pub(crate) live: BTreeSet<u64>,
    /// The encoded schema of each lease whose replica has one.
    schemas: BTreeMap<u64, Bytes>,
    inventories: Vec<Inventory>,
}

impl View {
    /// Checks the types of each running member.
    pub(crate) fn check_types(
        &self,
        chain: &Chain,
        check: impl Fn(&Schema) -> Result<(), String>,
    ) -> Result<(), String> {
        for member in &chain.members {
            if let Some(schema) = self.schemas.get(&member.lease) {
                let checked = Schema::decode(schema).and_then(|it| check(&it));
                checked.map_err(|why| format!("replica {}: {why}", member.id))?;
            }
        }
        Ok(())
    }

    /// Returns the membership, or why it does not suit this state machine.
    pub(crate) fn chain(&self, machine: &str) -> Result<Option<Chain>, String> {
        let chain = self.record.as_ref().map(|it| Chain::decode(&it.value));
        match chain.transpose() {
            Err(error) => Err(format!(
                "cannot read its record in the control plane: {error}"
            )),
            Ok(Some(chain)) if chain.machine != machine => Err(format!(
                "its state machine is {:?}, not {machine:?}",
                chain.machine
            )),
            Ok(chain) => Ok(chain),
        }
    }
}

impl Control {
    pub(crate) fn new(kv: KvClient, name: &str) -> Self {
        Control {
            kv,
            prefix: format!("chain/{name}/"),
            watermark_key: format!("chain-watermark/{name}").into(),
        }
    }

    /// Returns the founding ID of the control plane, which a restore or recovery changes.
    pub(crate) fn founding_id(&self) -> Option<u128> {
        aqueduct_kv::internal::founding_id(&self.kv)
    }

    pub(crate) async fn read(&self) -> Result<View, KvError> {
        let (mut view, mut after) = (View::default(), None);
        let [types, data] = ["layout", "data"].map(|it| format!("{}{it}/", self.prefix));
        loop {
            let is_first = after.is_none();
            let page = self
                .kv
                .range(self.prefix.clone(), after, Consistency::Linearizable);
            let page = page.await?;
            // The record sorts first, so the `live` keys are read with it or after it. A listed
            // lease is therefore missing only if it has ended.
            if is_first {
                view.rev = page.applied_index;
            }
            after = page.records.last().map(|(key, _)| key.clone());
            for (key, record) in page.records {
                if key == self.record_key() {
                    view.record = Some(record);
                } else if key.starts_with(types.as_bytes()) {
                    view.schemas.extend(record.lease.zip(Some(record.value)));
                } else if key.starts_with(data.as_bytes()) {
                    view.inventories.extend(decode::<Inventory>(&record.value));
                } else {
                    view.live.extend(record.lease);
                }
            }
            if !page.has_more || after.is_none() {
                return Ok(view);
            }
        }
    }

    /// Reads what is known about the writes of a chain that `view` shows to be down. The inner error
    /// says why the watermark is unreadable.
    pub(crate) async fn evidence(&self, view: &View) -> Result<Result<Evidence, String>, KvError> {
        let key = self.watermark_key.clone();
        let stored = self.kv.get(key, Consistency::Linearizable).await?;
        Ok(match stored.map(|it| decode(&it.value)).transpose() {
            Ok(stored) => Ok(Evidence {
                // A restored control plane has missed what its head did after the backup.
                watermark: stored.map(|(watermark, founding_id): StoredWatermark| Watermark {
                    is_final: watermark.is_final && founding_id == self.founding_id(),
                    ..watermark
                }),
                inventories: view.inventories.clone(),
            }),
            Err(error) => Err(format!(
                "cannot read its watermark in the control plane: {error}"
            )),
        })
    }

    /// Stores a watermark, unless its head's lease has ended. `revision` is that of the key, as far
    /// as the caller knows it. The comparison keeps a call that has timed out from undoing this one.
    pub(crate) async fn store_watermark(
        &self,
        watermark: &Watermark,
        revision: &mut Option<u64>,
    ) -> Result<(), KvError> {
        let key = || self.watermark_key.clone();
        loop {
            let conditions = [
                (self.lease_key("live", watermark.head), Expect::Exists),
                (key(), revision.map_or(Expect::Absent, Expect::Rev)),
            ];
            let txn = Txn {
                cmp: conditions
                    .map(|(key, expect)| Compare { key, expect })
                    .into(),
                then: vec![Op::Put {
                    key: key(),
                    value: encode(&(watermark, self.founding_id())),
                    lease: None,
                }],
                els: vec![Op::Get { key: key() }],
            };
            let Answer::Txn { rev, results, .. } = self.kv.txn(txn).await? else {
                return Err(KvError::Nonsense);
            };
            let found = match &results[..] {
                [OpAnswer::Written] => {
                    *revision = Some(rev);
                    return Ok(());
                }
                [OpAnswer::Got(found)] => found.as_ref().map(|it| it.mod_rev),
                _ => return Err(KvError::Nonsense),
            };
            if std::mem::replace(revision, found) == found {
                return Err(KvError::NotHeld);
            }
        }
    }

    /// Waits until a key may have changed after a revision. It can return early.
    pub(crate) async fn changed(&self, mut rev: u64) {
        loop {
            match self.kv.watch(self.prefix.clone(), rev).await {
                Ok((events, upto)) if events.is_empty() => rev = upto,
                _ => return,
            }
        }
    }

    /// Replaces the record that `view` has. The next view shows whether that succeeded.
    pub(crate) async fn propose(&self, view: &View, chain: &Chain) -> Result<(), KvError> {
        let expect = view.record.as_ref();
        let expect = expect.map_or(Expect::Absent, |it| Expect::Rev(it.mod_rev));
        let swap = self.kv.cas(self.record_key(), expect, Some(chain.encode()));
        swap.await.map(drop)
    }

    /// Takes a lease for a replica, and returns its ID.
    pub(crate) async fn register(
        &self,
        inventory: Inventory,
        ttl: Duration,
        schema: Bytes,
    ) -> Result<u64, KvError> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let Answer::Granted { id: lease } = self.kv.execute(Cmd::LeaseGrant { ttl_ms }).await?
        else {
            return Err(KvError::Nonsense);
        };
        let put = |kind, value| Cmd::Put {
            key: self.lease_key(kind, lease),
            value,
            lease: Some(lease),
        };
        let types = self.kv.execute(put("layout", schema));
        let data = self.kv.execute(put("data", encode(&inventory)));
        let live = self
            .kv
            .execute(put("live", inventory.id.to_string().into()));
        tokio::try_join!(types, data, live).map(|_| lease)
    }

    /// Ends a lease and the session, which would otherwise expire by themselves.
    pub(crate) async fn deregister(self, lease: u64) -> Result<(), KvError> {
        let revoke = Cmd::LeaseRevoke {
            id: lease,
            term: None,
        };
        self.kv.execute(revoke).await?;
        self.kv.close().await
    }

    fn record_key(&self) -> Bytes {
        format!("{}config", self.prefix).into()
    }

    fn lease_key(&self, kind: &str, lease: u64) -> Bytes {
        format!("{}{kind}/{lease}", self.prefix).into()
    }
}

/// Returns whether every further call of the same kind fails with this error too.
pub(crate) fn needs_new_client(error: &KvError) -> bool {
    matches!(
        error,
        KvError::SessionExpired | KvError::OtherFounding { .. }
    )
}
