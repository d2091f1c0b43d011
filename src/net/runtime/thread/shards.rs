//! Starts shards and keeps the list of those in this process.

use std::io;
use std::sync::Arc;

use aqueduct_proto::config::EndpointConfig;
use aqueduct_proto::endpoint::Endpoint;

use crate::runtime::shard::Shard;
use crate::runtime::shard::watched::Watched;
use crate::runtime::sys::{Mutex, lock, seed};
use crate::runtime::totals::{Direction, Totals};

/// All shards of the process, for [`shards`].
#[cfg(not(model))]
static SHARDS: Mutex<Registry> = Mutex::new(Registry::EMPTY);
/// The shard of the streams that own their socket.
#[cfg(not(model))]
static COMMON: Mutex<Option<Arc<Shard>>> = Mutex::new(None);
#[cfg(model)]
shuttle::lazy_static! {
    static ref SHARDS: Mutex<Registry> = Mutex::new(Registry::EMPTY);
    static ref COMMON: Mutex<Option<Arc<Shard>>> = Mutex::new(None);
}

struct Registry {
    shards: Vec<Watched>,
    /// The counts of the shards that have been removed.
    removed: Option<Totals>,
}

impl Registry {
    const EMPTY: Registry = Registry {
        shards: Vec::new(),
        removed: None,
    };

    fn insert(&mut self, shard: Watched) {
        self.shards.retain(|old| {
            let is_gone = old.is_gone();
            if is_gone {
                old.add_to(self.removed.get_or_insert_default(), Direction::BOTH);
            }
            !is_gone
        });
        self.shards.push(shard);
    }
}

/// Creates the protocol endpoints for one address, one per shard.
pub(crate) fn endpoints(config: &Arc<EndpointConfig>) -> io::Result<Vec<Endpoint>> {
    Ok(match config.shards() {
        1 => vec![Endpoint::new(config.clone(), seed()?)],
        _ => Endpoint::several(config.clone(), seed()?),
    })
}

/// Creates a shard for `endpoint`, and starts its background thread.
pub(crate) fn start(endpoint: Endpoint) -> io::Result<Arc<Shard>> {
    let shard = prepare(endpoint)?;
    super::serve(&shard).inspect_err(|_| shard.end())?;
    Ok(shard)
}

/// Creates and registers a shard that has no driver yet.
pub(crate) fn prepare(endpoint: Endpoint) -> io::Result<Arc<Shard>> {
    let shard = Arc::new(Shard::new(endpoint)?);
    let watched = Watched::new(&shard);
    lock(&SHARDS).insert(watched);
    Ok(shard)
}

/// Gives up ownership of the process-wide shard at the end of a model test, so that its thread can
/// exit.
#[cfg(model)]
pub(crate) fn disown_common() {
    if let Some(shard) = lock(&COMMON).take() {
        shard.disown();
    }
}

/// Returns the shard of all streams that own their socket, and starts it on first use.
pub(crate) fn common() -> io::Result<Arc<Shard>> {
    let mut common = lock(&COMMON);
    let is_served = |shard: &&Arc<Shard>| !shard.context.has_ended() && !shard.is_inherited();
    if let Some(shard) = common.as_ref().filter(is_served) {
        return Ok(shard.clone());
    }
    let shard = start(Endpoint::new(Arc::default(), seed()?))?;
    *common = Some(shard.clone());
    Ok(shard)
}

/// Returns the shards of this process, excluding those inherited through `fork`.
pub(crate) fn shards() -> Vec<Arc<Shard>> {
    let registry = lock(&SHARDS);
    registry.shards.iter().filter_map(Watched::shard).collect()
}

/// Returns the shards of this process, and the counts of all earlier ones.
pub(crate) fn watched() -> (Vec<Watched>, Totals) {
    let registry = lock(&SHARDS);
    (
        registry.shards.clone(),
        registry.removed.clone().unwrap_or_default(),
    )
}
