//! The layout of a node's data directory, and the checks when it is opened.

use std::io;

use aqueduct_raft::internal::{CURRENT, DirectoryError, LOG, SAVED, STATE, make_private, open_log};
use aqueduct_raft::{OpenError, PeerIdentity, RedbLog};

use super::address_change::{MOVED, MOVED_PART};
use super::config::{NodeConfig, NodeError};
use super::disk::StoreError;
use super::machine::{KvStore, KvTypes};

const FILES: [&str; 8] = [
    LOG,
    "log.redb.receipt",
    STATE,
    "state.redb",
    CURRENT,
    SAVED,
    MOVED,
    MOVED_PART,
];

pub(super) fn open(config: &NodeConfig) -> Result<(KvStore, RedbLog<KvTypes>), NodeError> {
    let me = PeerIdentity::of(config.cluster, &config.id)?;
    let state = config.folder.join(STATE);
    let open_store = || KvStore::open(&state, &me, config.limits);
    let has_state = || match state.exists().then(open_store).transpose() {
        Ok(store) => Ok(store.is_some_and(|it| it.applied_index() > 0)),
        // Its message would advise deleting it, but only the log could rebuild it.
        Err(StoreError::Damaged { .. }) => Ok(true),
        Err(error) => Err(error),
    };
    let log = open_log(&config.folder, &me, has_state).map_err(|error| match error {
        DirectoryError::Unfinished => NodeError::Unfinished,
        DirectoryError::MissingLog => NodeError::Mismatched,
        DirectoryError::State(error) => NodeError::Store(error),
        DirectoryError::Log(mut error) => {
            match &mut error {
                OpenError::Corrupt { what, .. } => {
                    *what += &format!(" ({})", config.folder.join(LOG).display());
                }
                OpenError::Io(cause) => {
                    *cause = io::Error::new(cause.kind(), format!("cannot open `{LOG}`: {cause}"));
                }
                _ => {}
            }
            error.into()
        }
    })?;
    let store = open_store()?;
    make_private(&config.folder, |name| FILES.contains(&name));
    Ok((store, log))
}
