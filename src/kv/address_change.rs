//! Applies each address of [`NodeConfig::moved`](crate::NodeConfig::moved) once.
//!
//! The setting may stay in a service file. A file therefore lists the entries that have had their
//! effect, so that a restart does not undo a later change of address.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aqueduct_raft::internal::{Leadership, Membership, Term, private_file, sync_name};
use aqueduct_rpc::msg::{Codec, Postcard};
use openraft::{BasicNode, ChangeMembers};
use tokio::sync::watch;

use super::config::NodeConfig;
use super::shared::NodeShared;

/// The file of the entries that have had their effect, within a node's directory.
pub(super) const MOVED: &str = "moved";
/// The name of that file while it is written.
pub(super) const MOVED_PART: &str = "moved.part";
const VERSION: u8 = 1;
const RETRY: Duration = Duration::from_millis(50);

pub(super) type Addresses = BTreeMap<u64, String>;

/// The entries of the setting.
pub(super) struct AddressChange {
    path: PathBuf,
    done: Addresses,
    /// The entries that override the membership.
    pub(super) pending: watch::Sender<Addresses>,
}

impl AddressChange {
    /// Reads the file, and removes the entries from it that the setting no longer has.
    pub(super) fn open(config: &NodeConfig) -> io::Result<Self> {
        let path = config.folder.join(MOVED);
        let with_path = |it: io::Error| io::Error::new(it.kind(), format!("`{MOVED}`: {it}"));
        let mut pending = config.moved.clone();
        let mut done = Addresses::new();
        if path.try_exists()? {
            if !pending.is_empty() {
                let stored = read(&path).map_err(with_path)?;
                done.extend(pending.extract_if(.., |id, it| stored.get(id) == Some(&*it)));
            }
            write(&path, &done).map_err(with_path)?;
        }
        Ok(AddressChange {
            path,
            done,
            pending: watch::Sender::new(pending),
        })
    }

    /// Returns the task that proposes the pending addresses while this node is the leader. Call it
    /// before the node serves, so that it sees the membership as it was stored.
    pub(super) fn run(mut self, shared: Arc<NodeShared>) -> impl Future<Output = ()> {
        let stored = shared.local.monitor.server().clone();
        let stored = [stored.membership_config, stored.committed_membership_config];
        let stored = stored.map(|it| it.membership().clone());
        async move {
            while !self.pending.borrow().is_empty() && !shared.local.has_stopped() {
                tokio::time::sleep(RETRY).await;
                if let Some(members) = committed_members(&shared) {
                    self.settle(&shared, &stored, &members);
                    let pending = self.pending.borrow().clone();
                    propose(&shared, &pending).await;
                }
            }
        }
    }

    /// Ends the override of each node that has its new address, or has got any other since the start.
    fn settle(&mut self, shared: &NodeShared, stored: &[Membership], members: &Membership) {
        let mut pending = self.pending.borrow().clone();
        let is_done = |id: &u64, address: &mut String| {
            members.get_node(id).is_none_or(|node| {
                node.addr == *address || stored.iter().all(|it| it.get_node(id) != Some(node))
            })
        };
        let done = Addresses::from_iter(pending.extract_if(.., is_done));
        if done.is_empty() {
            return;
        }
        for (id, address) in done {
            shared.local.net.override_address(id, None);
            self.done.insert(id, address);
        }
        if let Err(error) = write(&self.path, &self.done) {
            tracing::warn!(%error, "cannot write `{MOVED}`, so a restart applies the addresses again");
        }
        self.pending.send_replace(pending);
    }
}

async fn propose(shared: &NodeShared, pending: &Addresses) {
    if pending.is_empty() || shared.local.leader() != Leadership::Here {
        return;
    }
    let nodes = pending.iter().map(|(id, at)| (*id, BasicNode::new(at)));
    let change = ChangeMembers::SetNodes(nodes.collect());
    let term = Term::current(&shared.local.monitor);
    let changing = shared.local.raft.change_membership(change, false);
    match term.wait(changing).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::debug!(%error, "the new addresses were not stored"),
        Err(outcome) => tracing::debug!(?outcome, "the new addresses may not be stored"),
    }
}

/// Returns the latest membership, unless another leader may still replace it.
fn committed_members(shared: &NodeShared) -> Option<Membership> {
    let server = shared.local.monitor.server();
    let latest = &server.membership_config;
    (*latest == server.committed_membership_config).then(|| latest.membership().clone())
}

fn read(path: &Path) -> io::Result<Addresses> {
    let why = "this release cannot read the file; delete it to apply the new addresses again";
    let addresses = match &fs::read(path)?[..] {
        [VERSION, addresses @ ..] => Postcard.decode(addresses).ok(),
        _ => None,
    };
    addresses.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, why))
}

fn write(path: &Path, done: &Addresses) -> io::Result<()> {
    if done.is_empty() {
        fs::remove_file(path)?;
    } else {
        let (part, bytes) = (
            path.with_file_name(MOVED_PART),
            Postcard.encode(&(VERSION, done.clone())),
        );
        let mut file = private_file().create(true).truncate(true).open(&part)?;
        file.write_all(&bytes.map_err(io::Error::other)?)?;
        file.sync_all()?;
        fs::rename(part, path)?;
    }
    sync_name(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_of_version_1_lists_the_entries_that_are_ignored() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join(MOVED);
        let mut config = NodeConfig::new(1, 1, directory.path());
        config.moved = [(1, "a:1".into()), (2, "c:1".into())].into();
        fs::write(&path, b"\x01\x02\x01\x03a:1\x02\x03b:1").expect("it is written");
        let change = AddressChange::open(&config).expect("it is read");
        assert_eq!(*change.pending.borrow(), [(2, "c:1".into())].into());
        assert_eq!(fs::read(&path).expect("it exists"), b"\x01\x01\x01\x03a:1");

        fs::write(&path, b"\x02").expect("it is written");
        assert!(AddressChange::open(&config).is_err());
        config.moved.clear();
        assert!(AddressChange::open(&config).is_ok() && !path.exists());
    }
}
