//! The layout of a node's directory, and how it is opened.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::RaftLogStorage;
use openraft::{LogIdOptionExt, RaftLogReader};

use super::config::NodeConfig;
use super::entry::{Operation, Payload};
use super::error::NodeError;
use super::format::Format;
use super::state::State;
use super::store::{ASIDE, Store, Types, read};
use crate::admission::identity::PeerIdentity;
use crate::directory::restore::{LOG, SAVED, STATE};
use crate::directory::{self, DirectoryError};
use crate::files::durable::{retry_while_busy, sync_name};
use crate::files::private::make_private;
use crate::files::snapshots::{CURRENT, SnapshotDir};
use crate::local::{LocalNode, StartError};
use crate::log::{OpenError, RedbLog};
use crate::machine::Versions;
use crate::machine::audit::Audit;
use crate::machine::schema::{InUse, Schema};

const RECEIPT: &str = "log.redb.receipt";

/// An open directory.
pub(super) struct Opened {
    pub(super) store: Arc<Store>,
    /// The schema to record once the log has been replayed.
    pub(super) schema: Bytes,
}

/// Opens the store, unless this program would misread it. Tests supply a `log` that is not in the
/// directory.
pub(super) async fn open(
    config: &NodeConfig,
    versions: Versions,
    schema: &Schema,
    log: Option<RedbLog<Types>>,
) -> Result<Opened, NodeError> {
    let me = config.identity(versions.name)?;
    let unusable = |why| NodeError::directory(&config.directory, why);
    let mut log = match log {
        Some(log) => log,
        None => open_log(&config.directory, &me).await.map_err(unusable)?,
    };
    let logged = newest_logged_version(&mut log).await.map_err(unusable)?;
    let (cluster, owned, schema) = (me.cluster, config.clone(), schema.clone());
    let format = Format { cluster, versions };
    let loading = tokio::task::spawn_blocking(move || load(&owned, format, &schema, log, logged));
    let opened = loading
        .await
        .map_err(NodeError::failed)?
        .map_err(unusable)?;
    let is_own = |name: &str| [LOG, RECEIPT, STATE, CURRENT, SAVED, ASIDE].contains(&name);
    make_private(&config.directory, is_own);
    Ok(opened)
}

/// Returns the newest version of the state machine to which an entry of the log upgrades, or 0.
async fn newest_logged_version(log: &mut RedbLog<Types>) -> Result<usize, String> {
    let state = log.get_log_state().await.map_err(|it| it.to_string())?;
    let (mut next, end) = (
        state.last_purged_log_id.next_index(),
        state.last_log_id.next_index(),
    );
    let mut newest = 0;
    while next < end {
        let entries = log.limited_get_log_entries(next, end).await;
        let entries = entries.map_err(|it| it.to_string())?;
        next += entries.len().max(1) as u64;
        for entry in entries {
            if let Payload::V1(Operation::Upgrade(version)) = entry.payload {
                newest = newest.max(version);
            }
        }
    }
    Ok(newest)
}

/// Compares the types, and then decodes the current snapshot, if there is one. This blocks.
fn load(
    config: &NodeConfig,
    format: Format,
    schema: &Schema,
    log: RedbLog<Types>,
    logged: usize,
) -> Result<Opened, String> {
    let in_snapshot = |error: io::Error| format!("`{STATE}/{CURRENT}`: {error}");
    let directory = config.directory.join(STATE);
    let files = SnapshotDir::open(&directory, log.disk_failure()).map_err(in_snapshot)?;
    // The last run may have ended before the snapshot's name was durable.
    let file = sync_name(&directory.join(CURRENT)).and_then(|()| files.current());
    let bytes = file.and_then(|it| it.map(|it| read(&it, u64::MAX)).transpose());
    let bytes = bytes.map_err(in_snapshot)?;
    let head = bytes.as_deref().map(|it| format.verify(it)).transpose();
    let head = head.map_err(in_snapshot)?;

    let state = head.as_ref().map(|it| it.stage.version());
    let newest = logged.max(state.unwrap_or(0));
    format.versions.get(newest)?;
    let commands = Some(newest);
    let audit = Audit::open(config.id, log.checksum().as_deref())?;
    let schema = schema.adopt(log.schema().as_deref(), InUse { state, commands })?;
    let state = head.map_or_else(|| Ok(State::new(&format.versions)), |it| format.decode(it));
    let state = state.map_err(in_snapshot)?;
    let store = Arc::new(Store::new(config, format, (log, files), state, audit));
    Ok(Opened { store, schema })
}

/// Fails if the log gives another state than it gave the last run, unless `config` accepts that.
pub(super) async fn check_replay(
    config: &NodeConfig,
    store: &Arc<Store>,
    schema: &Schema,
) -> Result<(), NodeError> {
    let checked = LocalNode::check_log(&mut store.log.clone(), store).await;
    checked.map_err(|it| start_error(&config.directory, it))?;
    // A node without a snapshot may change the type of its state freely.
    let is_comparable = |version| {
        let (state, commands) = (Some(version), None);
        let adopted = schema.adopt(store.log.schema().as_deref(), InUse { state, commands });
        adopted.is_ok()
    };
    match store
        .check_replay(is_comparable)
        .await
        .map_err(NodeError::failed)?
    {
        Some(index) if config.accept_other_state != Some(index) => {
            Err(NodeError::OtherState { index })
        }
        _ => store.save_audit(true).await.map_err(NodeError::failed),
    }
}

/// Converts the error of a node that was started from `directory`.
pub(super) fn start_error(directory: &Path, error: StartError) -> NodeError {
    match error {
        StartError::Profile(why) => NodeError::Config(why),
        StartError::Gap { .. } => {
            let why = format!("`{STATE}/{CURRENT}` is missing, or older than the log");
            NodeError::directory(directory, why)
        }
        StartError::Refused(refusal) => NodeError::Refused(refusal),
        StartError::Failed(why) => NodeError::Failed(why),
    }
}

async fn open_log(directory: &Path, me: &PeerIdentity) -> Result<RedbLog<Types>, String> {
    let open = || {
        let (directory, me) = (directory.to_owned(), me.clone());
        let opening = tokio::task::spawn_blocking(move || {
            directory::open_log(&directory, &me, || {
                Ok::<_, Infallible>(directory.join(STATE).exists())
            })
        });
        async { opening.await.map_err(io::Error::other)? }
    };
    let is_busy = |error: &_| matches!(error, DirectoryError::Log(OpenError::InUse));
    retry_while_busy(open, is_busy)
        .await
        .map_err(|error| match error {
            DirectoryError::Unfinished => {
                "a restore or a recovery was interrupted; repeat it".into()
            }
            DirectoryError::MissingLog => format!("it has `{STATE}`, but `{LOG}` is missing"),
            DirectoryError::Log(OpenError::WrongCluster { .. }) => {
                "it belongs to another cluster or state machine".into()
            }
            DirectoryError::Log(OpenError::WrongNode { .. }) => {
                "it belongs to another node ID".into()
            }
            DirectoryError::Log(OpenError::Io(error)) => error.to_string(),
            DirectoryError::Log(error) => error.to_string(),
        })
}
