//! The layout of a node's directory, and how it is opened.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::config::NodeConfig;
use super::error::NodeError;
use super::format::Format;
use super::state::MachineType;
use super::store::{STATE, Store, Types};
use crate::durable::{create_directory, retry_while_busy, sync_name};
use crate::identity::PeerIdentity;
use crate::local::StartError;
use crate::log::{OpenError, RedbLog};
use crate::private::make_private;
use crate::schema::{InUse, Schema};
use crate::snapshots::CURRENT;

const LOG: &str = "log.redb";
const RECEIPT: &str = "log.redb.receipt";

/// Opens the store, and returns it with the schema to record once the log has been replayed. Tests
/// supply a `log` that is not in the directory.
pub(super) async fn open(
    config: &NodeConfig,
    machine: MachineType,
    schema: &Schema,
    log: Option<RedbLog<Types>>,
) -> Result<(Arc<Store>, Bytes), NodeError> {
    let (me, owned) = (config.identity(machine.name)?, config.clone());
    let unusable = |why| NodeError::directory(&config.directory, why);
    let mut log = match log {
        Some(log) => log,
        None => open_log(&config.directory, &me).await.map_err(unusable)?,
    };
    let has_snapshot = config.directory.join(STATE).join(CURRENT).exists();
    let (state, commands) = (has_snapshot.then_some(0), 0);
    let adopted = schema.adopt(log.schema().as_deref(), InUse { state, commands });
    let adopted = adopted.map_err(unusable)?;
    let opening = tokio::task::spawn_blocking(move || {
        // Commands are checked before they are proposed.
        log.checks_entries = false;
        let (state, cluster) = (owned.directory.join(STATE), me.cluster);
        // The last run may have ended before the snapshot's name was durable.
        let synced = create_directory(&state).and_then(|()| sync_name(&state.join(CURRENT)));
        let store = synced.and_then(|()| Store::open(&owned, Format { cluster, machine }, log));
        store.map_err(|error| format!("`{STATE}/{CURRENT}`: {error}"))
    });
    let store = opening
        .await
        .map_err(NodeError::failed)?
        .map_err(unusable)?;
    let is_own = |name: &str| [LOG, RECEIPT, STATE, CURRENT].contains(&name);
    make_private(&config.directory, is_own);
    Ok((Arc::new(store), adopted))
}

/// Converts the error of a node that was started from `directory`.
pub(super) fn start_error(directory: &Path, error: StartError) -> NodeError {
    match error {
        StartError::Profile(why) => NodeError::Config(why),
        StartError::Gap { .. } => {
            let why = format!("`{STATE}/{CURRENT}` is missing, or older than the log");
            NodeError::directory(directory, why)
        }
        StartError::Failed(why) => NodeError::Failed(why),
    }
}

async fn open_log(directory: &Path, me: &PeerIdentity) -> Result<RedbLog<Types>, String> {
    let open = || {
        let (directory, me) = (directory.to_owned(), me.clone());
        let opening = tokio::task::spawn_blocking(move || open_log_once(&directory, &me));
        async { opening.await.map_err(io::Error::other)? }
    };
    let opened = retry_while_busy(open, |error| matches!(error, OpenError::InUse)).await;
    opened.map_err(|error| match error {
        OpenError::WrongCluster { .. } => "it belongs to another cluster or state machine".into(),
        OpenError::WrongNode { .. } => "it belongs to another node ID".into(),
        OpenError::Io(error) => error.to_string(),
        error => error.to_string(),
    })
}

fn open_log_once(directory: &Path, me: &PeerIdentity) -> Result<RedbLog<Types>, OpenError> {
    create_directory(directory)?;
    let path = directory.join(LOG);
    let has_log = path.metadata().is_ok_and(|it| it.len() > 0);
    if !has_log && directory.join(STATE).exists() {
        return Err(io::Error::other(format!("it has `{STATE}`, but `{LOG}` is missing")).into());
    }
    RedbLog::open(path, me)
}
