//! Keeps a state that may be the last right one, before the leader's snapshot replaces it.

use std::{fs, io};

use super::Store;
use crate::files::durable::create_directory;
use crate::machine::audit::SET_ASIDE_MAX;

/// The directory of those states, within the node's.
pub(in crate::node) const ASIDE: &str = "aside";

/// Writes a backup of the state, if this node has heard of a difference. This blocks.
pub(super) fn keep(store: &Store) -> io::Result<()> {
    if !store.audit().has_differed() {
        return Ok(());
    }
    let backup = store.backup(None)?;
    let path = store.aside.join(format!("{}.backup", backup.head.index));
    // The file exists if an earlier snapshot was refused after it was written.
    if backup.head.index == 0 || path.try_exists()? {
        return Ok(());
    }
    create_directory(&store.aside)?;
    if fs::read_dir(&store.aside)?.count() >= SET_ASIDE_MAX {
        let path = store.aside.display();
        tracing::warn!(%path, "states have differed, but too many are set aside to keep another");
        return Ok(());
    }
    backup.save(&path)?;
    let path = path.display();
    tracing::warn!(%path, "states have differed, so this one was set aside for the leader's snapshot");
    Ok(())
}
