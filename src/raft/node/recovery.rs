//! Restores a node's directory from a backup, or recovers a cluster from it.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use aqueduct_rpc::msg::tokio::RpcClient;
use aqueduct_rpc::msg::{ClientConfig, Codec, Hello, Postcard, RpcError};
use bytes::Bytes;
use openraft::RaftLogReader;

use super::backup::{Backup, MAGIC};
use super::config::NodeConfig;
use super::directory::{self, Opened};
use super::error::NodeError;
use super::format::Format;
use super::protocol::STATUS;
use super::runtime::Boxed;
use super::state::State;
use super::store::Types;
use crate::admission::identity::PeerIdentity;
use crate::directory::restore::{
    self, LOG, Probe, Restorable, Restored, Source, Survivor, create_snapshot,
};
use crate::files::backup::Magic;
use crate::local::LocalNode;
use crate::log::RedbLog;
use crate::machine::Versions;
use crate::machine::sessions::Sessions;
use crate::types::applied::Applied;
use crate::types::leader_mode::StoredMembership;
use crate::wire::WIRE_VERSION;

/// How long another member may take to connect, and again to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// An error from [`RaftNode::restore`](super::RaftNode::restore) or
/// [`RaftNode::recover`](super::RaftNode::recover).
pub type RestoreError = restore::RestoreError<io::Error, NodeError>;

type Restoring<'a> = Boxed<'a, Result<Restored, RestoreError>>;

pub(super) fn restore<'a>(
    backup: &'a Path,
    config: &'a NodeConfig,
    versions: Versions,
) -> Restoring<'a> {
    Box::pin(async move {
        let node = Node::new(config, versions)?;
        // That member would otherwise create an empty cluster.
        if let Some(lowest) = config.members.keys().next().filter(|it| **it != config.id) {
            let why = format!("restore only node {lowest}, which has the lowest ID");
            return Err(RestoreError::Node(NodeError::Config(why)));
        }
        Ok(restore::restore(&node, backup, config.members.clone())
            .await?
            .0)
    })
}

pub(super) fn recover<'a>(
    config: &'a NodeConfig,
    lost: &'a [u64],
    versions: Versions,
) -> Restoring<'a> {
    Box::pin(async move {
        let node = Node::new(config, versions)?;
        let alone = [(config.id, config.members[&config.id].clone())].into();
        Ok(restore::recover(&node, Some(alone), &config.members, lost)
            .await?
            .0)
    })
}

struct Node<'a> {
    config: &'a NodeConfig,
    versions: Versions,
    me: PeerIdentity,
}

impl<'a> Node<'a> {
    fn new(config: &'a NodeConfig, versions: Versions) -> Result<Self, RestoreError> {
        let checked = config.check().map_err(NodeError::Config);
        let me = checked.and_then(|()| config.identity(versions.name));
        let me = me.map_err(RestoreError::Node)?;
        Ok(Node {
            config,
            versions,
            me,
        })
    }

    fn unusable(&self, why: impl ToString) -> RestoreError {
        RestoreError::Node(NodeError::directory(&self.config.directory, why))
    }
}

impl Restorable for Node<'_> {
    const MAGIC: Magic = MAGIC;
    type Types = Types;
    type Content = Backup;
    type Summary = ();
    type BackupError = io::Error;
    type NodeError = NodeError;

    fn place(&self) -> (u64, &Path) {
        (self.config.id, &self.config.directory)
    }

    fn source(&self, content: &Backup) -> Source {
        Source {
            founding_id: content.founding_id,
            last: (content.head.term, content.head.index),
        }
    }

    fn members(&self, content: &Backup) -> Result<restore::Addresses, RestoreError> {
        Ok(content.head.members.clone())
    }

    fn read(&self, backup: File) -> io::Result<Backup> {
        Backup::read(backup, &self.versions)
    }

    fn write(&self, content: &Backup, backup: &mut impl Write) -> io::Result<()> {
        content.write(backup)
    }

    async fn salvage(&self) -> Result<(Backup, RedbLog<Types>), RestoreError> {
        let (config, versions) = (self.config, &self.versions);
        let opened = directory::open(config, versions.clone(), &versions.schema(), None).await;
        let Opened { store, schema } = opened.map_err(RestoreError::Node)?;
        let mut log = store.log.clone();
        let next = LocalNode::check_log(&mut log, &store).await;
        let next =
            next.map_err(|it| RestoreError::Node(directory::start_error(&config.directory, it)))?;
        let entries = log.try_get_log_entries(next..).await;
        let mut state = store.state().await?.clone();
        for entry in entries.map_err(|it| self.unusable(it))? {
            state
                .apply(versions, entry)
                .map_err(|it| self.unusable(it))?;
        }
        Ok((
            Backup::new(state, versions.name, schema, log.founding_id()),
            log,
        ))
    }

    async fn probe(&self, address: &str) -> Probe<Survivor> {
        let ask = |stream| async {
            let hello = Hello {
                cluster: self.me.cluster,
                node: self.me.node.clone(),
                wire: WIRE_VERSION,
                ..Hello::default()
            };
            let config = ClientConfig::default()
                .with_hello_timeout(PROBE_TIMEOUT)
                .with_call_timeout(Some(PROBE_TIMEOUT));
            let asking = async {
                let client = RpcClient::over(stream, hello, config).await?;
                Ok(Postcard.decode(&client.call(STATUS, Bytes::new()).await?)?)
            };
            asking.await.map_err(|error: RpcError| error.to_string())
        };
        restore::probe(address, &self.config.transport, PROBE_TIMEOUT, ask).await
    }

    async fn create(
        &self,
        content: Backup,
        members: StoredMembership,
    ) -> Result<((), RedbLog<Types>), RestoreError> {
        let last = *members.log_id();
        let state = State {
            applied: Applied { last, members },
            stage: content.head.stage,
            sessions: Sessions::default(),
            has_commands: true,
            machine: content.machine,
        };
        let (cluster, versions) = (self.me.cluster, self.versions.clone());
        let format = Format { cluster, versions };
        create_snapshot(&self.config.directory, |out| format.write(state, out))?;
        let log = RedbLog::open(self.config.directory.join(LOG), &self.me);
        let log = log.map_err(|it| self.unusable(it))?;
        log.save_schema(content.head.schema).await?;
        Ok(((), log))
    }
}
