//! The layout of a node's data directory, and the checks when it is opened.

use std::io;

use aqueduct_raft::internal::{
    CURRENT, LOG, SAVED, STATE, UNFINISHED, make_private, trust_entries,
};
use aqueduct_raft::{OpenError, PeerIdentity, RedbLog};

use super::config::{NodeConfig, NodeError};
use super::machine::{KvStore, KvTypes};

const FILES: [&str; 6] = [LOG, "log.redb.receipt", STATE, "state.redb", CURRENT, SAVED];

pub(super) fn open(config: &NodeConfig) -> Result<(KvStore, RedbLog<KvTypes>), NodeError> {
    if config.folder.join(UNFINISHED).try_exists()? {
        return Err(NodeError::Unfinished);
    }
    let me = PeerIdentity::of(config.cluster, &config.id)?;
    let log = config.folder.join(LOG);
    // Open an existing log first, which checks its owner. No files are then created in a directory
    // that belongs to another node.
    let existing = log
        .try_exists()?
        .then(|| RedbLog::open(&log, &me))
        .transpose()
        .map_err(|mut error| {
            match &mut error {
                OpenError::Corrupt { what, .. } => *what += &format!(" ({})", log.display()),
                OpenError::Io(cause) => {
                    *cause = io::Error::new(cause.kind(), format!("cannot open `{LOG}`: {cause}"))
                }
                _ => {}
            }
            error
        })?;
    let store = KvStore::open(config.folder.join(STATE), &me, config.limits)?;
    let log = match existing {
        Some(log) => log,
        None if store.applied_index() > 0 => return Err(NodeError::Mismatched),
        None => RedbLog::open(log, &me)?,
    };
    make_private(&config.folder, |name| FILES.contains(&name));
    Ok((store, trust_entries(log)))
}
