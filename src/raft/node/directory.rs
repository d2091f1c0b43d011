//! Opens a node's directory, and checks that its log and its snapshot fit together.

use std::path::Path;
use std::sync::Arc;

use openraft::storage::RaftLogStorage;

use super::config::NodeConfig;
use super::error::NodeError;
use super::format::Format;
use super::state::MachineType;
use super::store::{STATE, Store, Types};
use crate::durable::{create_directory, sync_name};
use crate::identity::PeerIdentity;
use crate::log::{OpenError, RedbLog};
use crate::snapshots::CURRENT;

const LOG: &str = "log.redb";

/// Opens the store. Tests supply a `log` that is not in the directory.
pub(super) async fn open(
    config: &NodeConfig,
    machine: MachineType,
    log: Option<RedbLog<Types>>,
) -> Result<Arc<Store>, NodeError> {
    let (me, owned) = (config.identity(machine.name)?, config.clone());
    let opening = tokio::task::spawn_blocking(move || {
        let mut log = log.map_or_else(|| open_log(&owned.directory, &me), Ok)?;
        // Commands are checked before they are proposed.
        log.checks_entries = false;
        let (state, cluster) = (owned.directory.join(STATE), me.cluster);
        // The last run may have ended before the snapshot's name was durable.
        let synced = create_directory(&state).and_then(|()| sync_name(&state.join(CURRENT)));
        let store = synced.and_then(|()| Store::open(&owned, Format { cluster, machine }, log));
        store.map_err(|error| format!("`{STATE}/{CURRENT}`: {error}"))
    });
    let unusable = |why| NodeError::directory(&config.directory, why);
    let store = opening
        .await
        .map_err(NodeError::failed)?
        .map_err(unusable)?;
    let applied = store.state().await.map_err(NodeError::failed)?.applied.last;
    let mut log = store.log.clone();
    let stored = log.get_log_state().await.map_err(NodeError::failed)?;
    if stored.last_purged_log_id > applied {
        return Err(unusable(format!(
            "`{STATE}/{CURRENT}` is missing, or older than the log"
        )));
    }
    log.reconcile(applied).await.map_err(NodeError::failed)?;
    Ok(Arc::new(store))
}

fn open_log(directory: &Path, me: &PeerIdentity) -> Result<RedbLog<Types>, String> {
    create_directory(directory).map_err(|error| error.to_string())?;
    let path = directory.join(LOG);
    let has_log = path.metadata().is_ok_and(|it| it.len() > 0);
    if !has_log && directory.join(STATE).exists() {
        return Err(format!("it has `{STATE}`, but `{LOG}` is missing"));
    }
    RedbLog::open(path, me).map_err(|error| match error {
        OpenError::WrongCluster { .. } => "it belongs to another cluster or state machine".into(),
        OpenError::WrongNode { .. } => "it belongs to another node ID".into(),
        error => error.to_string(),
    })
}
