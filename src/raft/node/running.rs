//! [`Running`]: starts and stops Raft and its tasks.
//!
//! The futures are boxed so that they are compiled in this crate, and not in each application.

mod audit;
mod forward;
mod listen;
mod requests;

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_net::WeakListener;
use aqueduct_net::tokio::Endpoint;
use tokio::task::JoinSet;
use tokio::time::timeout;

pub use self::requests::NodeStatus;
pub(super) use self::requests::{Forms, Source, Written};
use super::config::NodeConfig;
use super::directory::{self, Opened};
use super::error::NodeError;
use super::leading::Leading;
use super::program::Application;
use super::runtime::{Boxed, NodeRuntime};
use super::service::{HANDLERS_MAX, NodeService};
use super::store::Types;
use super::window::Window;
use crate::local::{CLOSE_TIMEOUT, LocalConfig, LocalNode, SnapshotInterval};
use crate::log::RedbLog;
use crate::machine::Versions;
use crate::machine::audit::Sampler;
use crate::machine::schema::Schema;
use crate::machine::sessions::ClientSession;
use crate::net::server::RaftServer;
use crate::net::{LINK_CALLS_MAX, RaftNet};

/// How long connections may take to close before they are reset.
const LINGER: Duration = Duration::from_millis(100);

/// A node whose commands and responses are encoded. Dropping it stops Raft.
pub(super) struct Running {
    config: NodeConfig,
    endpoint: Endpoint,
    listener: WeakListener,
    leading: Arc<Leading>,
    session: ClientSession,
    /// Bounds the writes that this node forwards, so that none waits at the leader for long.
    forwarding: Window,
    server: RaftServer,
    _tasks: JoinSet<()>,
    runtime: Arc<NodeRuntime>,
}

impl Running {
    /// Starts a node. Tests supply the socket and the log.
    pub(super) fn start(
        runtime: NodeRuntime,
        config: NodeConfig,
        versions: Versions,
        parts: Option<(UdpSocket, RedbLog<Types>)>,
    ) -> Boxed<'static, Result<Self, NodeError>> {
        let runtime = Arc::new(runtime);
        Box::pin(async move {
            config.check().map_err(NodeError::Config)?;
            for number in 0..=versions.newest() {
                let version = versions.get(number).map_err(NodeError::Config)?;
                (version.default)().encode().map_err(NodeError::config)?;
            }
            let schema = versions.schema();
            let starting = async {
                let (socket, log) = parts.unzip();
                let endpoint = listen::bind(&config, socket)
                    .await
                    .map_err(NodeError::Listen)?;
                let opened = directory::open(&config, versions, &schema, log).await?;
                Running::assemble(runtime.clone(), config, schema, endpoint, opened).await
            };
            runtime.enter(starting).await
        })
    }

    async fn assemble(
        runtime: Arc<NodeRuntime>,
        config: NodeConfig,
        schema: Schema,
        endpoint: Endpoint,
        opened: Opened,
    ) -> Result<Self, NodeError> {
        let store = opened.store;
        directory::check_replay(&config, &store, &schema).await?;
        let (id, name, log) = (config.id, store.format.versions.name, store.log.clone());
        let program = Application::new(schema, store.stage.subscribe());
        let program = Arc::new(program.map_err(NodeError::Config)?);
        let listener = endpoint.listen().map_err(NodeError::Listen)?;
        let net = RaftNet::builder(endpoint.clone(), config.identity(name)?)
            .node_keys(config.keys.clone())
            .program(program.clone())
            .log(&log)
            .profile(&config.profile);
        let net = net.build().map_err(NodeError::config)?;
        let settings = LocalConfig {
            id,
            name,
            profile: &config.profile,
            snapshots: SnapshotInterval {
                entries: config.snapshot_after,
                bytes: config.snapshot_after_bytes,
            },
        };
        let mut tasks = JoinSet::new();
        let local = LocalNode::start(settings, net.clone(), log, store.clone(), &mut tasks).await;
        let local = local.map_err(|error| directory::start_error(&config.directory, error))?;
        let saved = local.log.save_schema(opened.schema).await;
        saved.map_err(NodeError::failed)?;
        let leading = Arc::new(Leading::new(local, store, program, config.timeout));
        tasks.spawn(audit::run(leading.clone()));
        tasks.spawn(leading.clone().upgrade_cluster());
        let limits = net.server_config().with_threads(HANDLERS_MAX);
        let service = NodeService::new(leading.clone());
        let weak_listener = listener.downgrade();
        let server = leading.local.serve(listener, limits, service);
        let founder = config.members.keys().next().copied().unwrap_or(id);
        if founder == id {
            let initializing = leading.local.initialize(config.members.clone());
            // This fails only if Raft stops, which `failure` reports.
            tasks.spawn(async move { drop(initializing.await) });
        } else if leading.local.monitor.data().last_log.is_none() {
            tracing::info!(
                "waiting for node {founder} to create the cluster, or to be added to it"
            );
        }
        Ok(Running {
            forwarding: Window::new(LINK_CALLS_MAX, config.timeout),
            config,
            endpoint,
            listener: weak_listener,
            leading,
            session: ClientSession::default(),
            server,
            _tasks: tasks,
            runtime,
        })
    }

    /// Returns why the node has stopped by itself, if it has.
    pub(super) fn failure(&self) -> Option<NodeError> {
        self.leading.failure()
    }

    /// Completes when Raft has stopped. The future does not keep the files open.
    pub(super) fn stopped(&self) -> Boxed<'static, ()> {
        Box::pin(self.leading.local.stopped())
    }

    pub(super) fn shutdown(self: Arc<Self>) -> Boxed<'static, Result<(), NodeError>> {
        let (endpoint, runtime) = (self.endpoint.clone(), self.runtime.clone());
        let closing = async move {
            let mut closing = self.leading.local.shutdown().await;
            // With a last checksum, the next start checks its whole replay. A state machine or a disk
            // that has failed reports that below.
            let _ = self.leading.store.take_checksum(Sampler::finish).await;
            let _ = self.leading.store.save_audit(true).await;
            self.server.shutdown().await;
            let listener = self.listener.clone();
            drop(self);
            closing.log_closed().await;
            endpoint.close(LINGER).await;
            listener.vacate().await;
            closing
                .into_failure()
                .map(NodeError::of)
                .map_or(Ok(()), Err)
        };
        // The task finishes even if the caller is cancelled, and the caller may have no timers.
        let closed = runtime.handle().clone().spawn(async move {
            let closed = timeout(CLOSE_TIMEOUT, closing).await;
            drop(runtime);
            closed.unwrap_or_else(|_| Err(NodeError::failed("the files are still open")))
        });
        Box::pin(async { closed.await.map_err(NodeError::failed)? })
    }
}
