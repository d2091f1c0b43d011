//! The flags that turn on secure mode.

use std::error::Error;
use std::path::PathBuf;

use aqueduct::Config;
use aqueduct::tokio::{Endpoint, resolvable};
use aqueduct_secure::{
    KeyError, PeerKey, PrivateKey, TrustList, read_public_keys, read_server_keys,
};
use clap::Args;

use super::accepted::LogAccepted;
use super::output::Output;
use crate::allow::{AllowList, Event, describe_change};
use crate::clients::KEY_REMOVED;
use crate::keys::{config, security};
use crate::log_queue::{self, Log};

#[derive(Args, Clone, Default)]
pub(crate) struct ClientKeys {
    /// Encrypt and authenticate with this private key
    #[arg(long = "key", value_name = "FILE", requires = "peer")]
    key_file: Option<PathBuf>,
    /// Comma-separated files of the servers' public keys
    #[arg(
        long,
        value_name = "FILES",
        value_delimiter = ',',
        requires = "key_file"
    )]
    peer: Vec<PathBuf>,
}

impl ClientKeys {
    pub(crate) fn config(&self) -> Result<Config, KeyError> {
        config(self.key_file.as_ref(), read_all(&self.peer)?)
    }
}

/// The flags of [`ClientKeys`], for a command that also runs with neither `--key` nor `--insecure`.
#[derive(Args)]
pub(crate) struct OptionalKeys {
    // `--key` is an alias, because `aqueduct` makes a flag of that name or `--insecure` mandatory.
    /// Ask the other members with this private key, such as the node's own
    #[arg(long, visible_alias = "key", value_name = "FILE", requires = "peer")]
    key_file: Option<PathBuf>,
    /// Comma-separated files of the other members' public keys
    #[arg(
        long,
        value_name = "FILES",
        value_delimiter = ',',
        requires = "key_file"
    )]
    peer: Vec<PathBuf>,
    /// Ask the other members without keys, which is the default
    #[arg(long, conflicts_with_all = ["key_file", "peer"])]
    insecure: bool,
}

impl OptionalKeys {
    pub(crate) fn config(self) -> Result<Config, KeyError> {
        let OptionalKeys { key_file, peer, .. } = self;
        ClientKeys { key_file, peer }.config()
    }
}

#[derive(Args)]
pub(crate) struct NodeKeys {
    /// Encrypt and authenticate with this private key
    #[arg(long, value_name = "FILE", requires = "node_key")]
    pub(crate) key: Option<PathBuf>,
    /// The public key of every node, including this one, as ID=FILE,...
    #[arg(long, value_name = "ID=FILE", value_delimiter = ',', value_parser = id_and_file, requires = "key")]
    node_key: Vec<(u64, PathBuf)>,
    /// Comma-separated files of the clients' public keys, which are reread when they change
    #[arg(long, value_name = "FILES", value_delimiter = ',', requires = "key")]
    pub(crate) allow: Vec<PathBuf>,
}

impl NodeKeys {
    /// Binds an endpoint that trusts the keys of the nodes, and follows the files of `clients`.
    /// Also returns the nodes' keys. From then on, a blocked log does not stall the node.
    pub(crate) async fn bind(
        &self,
        (id, listen): (u64, &str),
        clients: AllowList,
        out: Output,
    ) -> Result<(Endpoint, Vec<(u64, PeerKey)>), Box<dyn Error>> {
        crate::logging::add_time();
        log_queue::write_in_background()?;
        let mut nodes = Vec::new();
        for (id, file) in &self.node_key {
            nodes.extend(read_public_keys(file)?.into_iter().map(|key| (*id, key)));
        }
        let shares_key =
            |(id, key): &&(u64, PeerKey)| nodes.iter().any(|it| it.0 != *id && it.1 == *key);
        if let Some((id, _)) = nodes.iter().find(shares_key) {
            return Err(format!("--node-key gives the key of ID {id} to another ID too").into());
        }
        if let Some(file) = &self.key
            && !nodes.contains(&(id, PrivateKey::load(file)?.public_key()))
        {
            return Err(
                format!("--node-key must list the public half of --key for ID {id}").into(),
            );
        }
        let node_keys = Vec::from_iter(nodes.iter().map(|(_, key)| key.clone()));
        let clients = clients.with_permanent(node_keys.clone());
        let mut config = crate::trace::config();
        if let Some(file) = &self.key {
            config = config.with_security(LogAccepted {
                security: security(file, clients.trusted())?,
                nodes: TrustList::new(node_keys),
                origins: clients.origins(),
                out,
            });
        }
        let builder = Endpoint::builder().config(config);
        let endpoint = Endpoint::bind_with(&*resolvable(listen), builder).await;
        let endpoint = endpoint.map_err(|error| format!("cannot listen on {listen}: {error}"))?;
        if self.key.is_some() {
            crate::logging::show_events_on(|| Log::Stderr);
        } else if !endpoint.local_addr()?.ip().to_canonical().is_loopback() {
            out.warn(&format!(
                "without --key, anyone who can reach {listen} can read and change all data"
            ));
        }
        follow(clients, endpoint.clone(), out)?;
        Ok((endpoint, nodes))
    }
}

fn follow(clients: AllowList, endpoint: Endpoint, out: Output) -> std::io::Result<()> {
    let trusted = clients.trusted().clone();
    clients.watch(move |event| match event {
        Event::Changed(count) => {
            endpoint.abort_peers(KEY_REMOVED, |key| !trusted.contains(key));
            out.inform(&describe_change(count));
        }
        Event::Warning(text) => out.warn(&text),
    })
}

pub(crate) fn read_all(files: &[PathBuf]) -> Result<Vec<PeerKey>, KeyError> {
    let lists: Result<Vec<_>, _> = files.iter().map(read_server_keys).collect();
    Ok(lists?.concat())
}

fn id_and_file(text: &str) -> Result<(u64, PathBuf), &'static str> {
    let (id, file) = text.split_once('=').ok_or("expected ID=FILE")?;
    Ok((
        id.trim().parse().map_err(|_| "the ID is not a number")?,
        file.into(),
    ))
}
