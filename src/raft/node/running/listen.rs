//! Binds a node's address.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use aqueduct_net::tokio::{Endpoint, resolvable};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::files::durable::retry_while_busy;
use crate::node::config::NodeConfig;

/// How long a start waits for the other members' names, if its own has only loopback addresses.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Binds the configured address, unless a test supplies the socket.
pub(super) async fn bind(config: &NodeConfig, socket: Option<UdpSocket>) -> io::Result<Endpoint> {
    let builder = || Endpoint::builder().config(config.transport.clone());
    if let Some(socket) = socket {
        return Endpoint::from_socket_with(socket, builder());
    }
    let own = &config.members[&config.id];
    let address = config.listen.as_ref().unwrap_or(own);
    let name = resolvable(address);
    let bind = || Endpoint::bind_with(&*name, builder());
    let with_address = |it: io::Error| io::Error::new(it.kind(), format!("{address}: {it}"));
    let is_busy = |it: &io::Error| it.kind() == io::ErrorKind::AddrInUse;
    let endpoint = retry_while_busy(bind, is_busy)
        .await
        .map_err(with_address)?;
    let ip = endpoint.local_addr()?.ip();
    let is_name = config.listen.is_none() && own.parse::<SocketAddr>().is_err();
    if is_name
        && ip.is_loopback()
        && let Some(id) = remote_member(config).await
    {
        return Err(io::Error::other(format!(
            "this host resolves {own} to the loopback address {ip}, which node {id} cannot reach; \
             set `listen` to the address at which the others reach this node, or correct /etc/hosts"
        )));
    }
    Ok(endpoint)
}

/// Returns a member whose name resolves in time, and to no loopback address.
async fn remote_member(config: &NodeConfig) -> Option<u64> {
    let lookups = config
        .members
        .clone()
        .into_iter()
        .map(|(id, address)| async move {
            let name = resolvable(&address);
            let found = timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(&*name)).await;
            let mut found = found.ok()?.ok()?;
            found
                .all(|it| !it.ip().to_canonical().is_loopback())
                .then_some(id)
        });
    JoinSet::from_iter(lookups)
        .join_all()
        .await
        .into_iter()
        .flatten()
        .min()
}
