//! The flags that turn on secure mode.

use std::path::PathBuf;

use aqueduct::Config;

#[derive(clap::Args)]
pub(crate) struct Keys {
    /// Encrypt and authenticate with this private key. Needs a build with --features secure
    #[arg(long, global = true, value_name = "FILE", requires = "peer")]
    key: Option<PathBuf>,
    /// A file of the public keys to trust: the server's, or those of the allowed clients
    #[arg(
        long,
        visible_alias = "allow",
        global = true,
        value_name = "FILE",
        requires = "key"
    )]
    peer: Option<PathBuf>,
}

impl Keys {
    pub(crate) fn config(&self) -> Result<Config, String> {
        match (&self.key, &self.peer) {
            #[cfg(feature = "secure")]
            (Some(key), Some(peer)) => aqueduct::secure::Security::from_files(key, peer)
                .map(|security| Config::new().with_security(security))
                .map_err(|error| error.to_string()),
            (None, None) => Ok(Config::new()),
            _ => Err("--key needs a build with --features secure".to_owned()),
        }
    }
}
