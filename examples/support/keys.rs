//! The flags that turn on secure mode.

use std::path::PathBuf;

use aqueduct::Config;

#[derive(clap::Args)]
pub(crate) struct Keys {
    /// Encrypt and authenticate with this private key. Needs a build with --features secure
    #[arg(long, global = true, value_name = "FILE", requires = "peer")]
    key: Option<PathBuf>,
    /// Comma-separated files of the public keys to trust: the server's, or the allowed clients'
    #[arg(
        long,
        visible_alias = "allow",
        global = true,
        value_name = "FILES",
        requires = "key"
    )]
    peer: Vec<PathBuf>,
}

impl Keys {
    pub(crate) fn config(&self) -> Result<Config, String> {
        match (&self.key, &self.peer[..]) {
            #[cfg(feature = "secure")]
            (Some(key), peers) => secure(key, peers).map_err(|error| error.to_string()),
            (None, []) => Ok(Config::new()),
            _ => Err("--key needs a build with --features secure".to_owned()),
        }
    }
}

#[cfg(feature = "secure")]
fn secure(key: &std::path::Path, peers: &[PathBuf]) -> std::io::Result<Config> {
    use aqueduct::secure::{PrivateKey, Security, read_public_keys};
    let (key, mut trusted) = (PrivateKey::load(key)?, Vec::new());
    for path in peers {
        // The name of an existing file may contain a comma.
        match path.to_str().filter(|_| !path.exists()) {
            Some(list) => {
                for file in list.split(',') {
                    trusted.extend(read_public_keys(file)?);
                }
            }
            None => trusted.extend(read_public_keys(path)?),
        }
    }
    Ok(Config::new().with_security(Security::new(&key, trusted)))
}
