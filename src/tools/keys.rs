//! The flags that turn on secure mode in the examples.

use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub struct Keys {
    /// Encrypt and authenticate with this private key. Needs a build with --features secure
    #[arg(long, global = true, value_name = "FILE", requires = "peer")]
    key: Option<PathBuf>,
    /// Comma-separated files of the public keys to trust: the server's, or the allowed clients'
    #[arg(
        long,
        visible_alias = "allow",
        global = true,
        value_name = "FILES",
        value_delimiter = ',',
        requires = "key"
    )]
    peer: Vec<PathBuf>,
}

impl Keys {
    /// Returns the files of the private key and of the trusted keys, or `None` for plaintext.
    pub fn files(&self) -> Option<(&Path, Vec<&Path>)> {
        let peers = self.peer.iter().map(PathBuf::as_path);
        Some((self.key.as_deref()?, peers.collect()))
    }
}
