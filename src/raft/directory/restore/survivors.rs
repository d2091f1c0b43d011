//! Asks the other members whether a recovery is needed, and whether this node is the one to recover.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::error::RestoreError;
use super::probe::Probe;

/// What a running node says of itself. Its encoding is part of a `RaftNode`'s protocol.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Survivor {
    /// Its node ID.
    pub id: u64,
    /// The founding ID of its cluster.
    pub founding_id: Option<u128>,
    /// Whether it leads, and has a majority.
    pub is_leading: bool,
    /// The term and the index of its last entry.
    pub last: (u64, u64),
}

impl Survivor {
    /// Returns whether the other node is known to hold the data of another founding.
    fn is_foreign(&self, other: &Survivor) -> bool {
        match (self.founding_id, other.founding_id) {
            (Some(ours), Some(theirs)) => ours != theirs,
            // A node gets the ID along with its entries, so this is a restore that has not run yet.
            (Some(_), None) => other.last > self.last,
            (None, _) => false,
        }
    }
}

/// Asks the other members at each of their addresses, and returns the lost ones that are silent.
pub(super) async fn check_needed<'a, B, N, F: Future<Output = Probe<Survivor>>>(
    ours: Survivor,
    others: BTreeSet<(u64, &'a str)>,
    lost: &[u64],
    probe: impl Fn(&'a str) -> F,
) -> Result<Vec<u64>, RestoreError<B, N>> {
    let (mut answered, mut silent) = (BTreeSet::new(), Vec::new());
    let (mut newer, mut refused) = (None, None);
    for (id, address) in others {
        let theirs = match probe(address).await {
            Probe::Running(theirs) => theirs,
            // A member that answers is not lost, even if it refuses this client.
            Probe::Refused(why) => {
                refused.get_or_insert((id, address, why));
                continue;
            }
            Probe::Closed => {
                let why = "the port is closed, or a firewall rejects it";
                silent.push((id, address, why.into()));
                continue;
            }
            Probe::Unreachable(why) => {
                silent.push((id, address, why));
                continue;
            }
        };
        if theirs.id != id {
            silent.push((id, address, "another node runs there".into()));
            if theirs.founding_id != ours.founding_id {
                continue;
            }
        } else if ours.is_foreign(&theirs) {
            let address = address.to_owned();
            return Err(RestoreError::OtherFounding { id, address });
        }
        answered.insert(theirs.id);
        if theirs.is_leading {
            return Err(RestoreError::ClusterIsRunning(theirs.id));
        }
        if theirs.last > ours.last {
            newer = newer.max(Some((theirs.last, theirs.id)));
        }
    }
    if let Some((_, id)) = newer {
        return Err(RestoreError::NewerSurvivor(id));
    }
    silent.retain(|(id, ..)| !answered.contains(id));
    let absent = BTreeSet::from_iter(silent.iter().map(|(id, ..)| *id));
    let unnamed = silent.into_iter().find(|it| !lost.contains(&it.0));
    let Some((id, address, why)) = refused.or(unnamed) else {
        return Ok(Vec::from_iter(absent));
    };
    let address = address.to_owned();
    Err(RestoreError::Unchecked { id, address, why })
}
