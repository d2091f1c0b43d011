//! With `CLUSTER_KEYS=1`, the clusters on loopback use secure mode. All nodes share one key, and
//! all clients an administrator's key.

use std::io;
use std::net::SocketAddr;
use std::sync::LazyLock;

use aqueduct::Config;
use aqueduct::tokio::Endpoint;
use aqueduct_kv::Access;
use aqueduct_secure::{PrivateKey, Security};

const NODE: usize = 0;
const CLIENT: usize = 1;

static KEYS: LazyLock<Option<[PrivateKey; 2]>> = LazyLock::new(|| {
    std::env::var_os("CLUSTER_KEYS").map(|_| [(); 2].map(|()| PrivateKey::generate().unwrap()))
});

fn transport(holder: usize) -> Config {
    let Some(keys) = &*KEYS else {
        return Config::new();
    };
    let trusted = keys.iter().map(PrivateKey::public_key);
    Config::new().with_security(Security::new(&keys[holder], trusted))
}

pub fn client() -> Config {
    transport(CLIENT)
}

/// Binds a node's endpoint, by default to a free port.
pub async fn bind(address: Option<SocketAddr>) -> io::Result<Endpoint> {
    let address = address.unwrap_or(([127, 0, 0, 1], 0).into());
    Endpoint::bind_with(address, Endpoint::builder().config(transport(NODE))).await
}

pub fn access() -> Access {
    let mut access = Access::default();
    if let Some(keys) = &*KEYS {
        access.nodes = (0..20).map(|id| (id, keys[NODE].public_key())).collect();
        access.admins = vec![keys[CLIENT].public_key()];
    }
    access
}
