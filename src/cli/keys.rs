//! Creates keys, and reads the key flags of servers and clients.

use std::net::SocketAddr;
use std::path::PathBuf;

use aqueduct::Config;
use aqueduct_secure::{KeyError, PrivateKey};

use crate::cluster::keys::{config, read_all};
use crate::error::{Code, Error, log};

#[derive(clap::Args)]
pub(crate) struct ServerKeys {
    /// This side's private key
    #[arg(long, value_name = "FILE", requires = "allow")]
    key: Option<PathBuf>,
    /// Comma-separated files of the clients' public keys
    #[arg(long, value_name = "FILES", value_delimiter = ',')]
    allow: Vec<PathBuf>,
}

#[derive(clap::Args)]
pub(crate) struct ClientKeys {
    /// This side's private key
    #[arg(long, value_name = "FILE", requires = "peer")]
    key: Option<PathBuf>,
    /// The server's public key
    #[arg(long, value_name = "FILE")]
    peer: Vec<PathBuf>,
}

impl ServerKeys {
    pub(crate) fn config(&self) -> Result<Config, Error> {
        crate::refusals::log();
        load(self.key.as_ref(), &self.allow)
    }

    /// Prints the address that the server listens on, with a warning if that is unsafe.
    pub(crate) fn announce(&self, address: SocketAddr) {
        log(format_args!("listening on {address}"));
        if self.key.is_none() && !address.ip().to_canonical().is_loopback() {
            log(format_args!(
                "warning: anyone who can reach {address} can connect, and nothing is encrypted"
            ));
        }
    }
}

impl ClientKeys {
    pub(crate) fn config(&self) -> Result<Config, Error> {
        load(self.key.as_ref(), &self.peer)
    }
}

fn load(key: Option<&PathBuf>, trusted: &[PathBuf]) -> Result<Config, Error> {
    read_all(trusted)
        .and_then(|trusted| config(key, trusted))
        .map_err(|error| Error::new(Code::Usage, error))
}

pub(crate) fn generate(files: &[PathBuf]) -> Result<(), Error> {
    if let Some(file) = files.iter().find(|file| file.symlink_metadata().is_ok()) {
        return Err(Error::new(
            Code::Other,
            format!("{} exists already", file.display()),
        ));
    }
    let create = |file: &PathBuf| {
        PrivateKey::generate()?.save(file)?;
        log(format_args!("wrote {0} and {0}.pub", file.display()));
        Ok::<(), KeyError>(())
    };
    files
        .iter()
        .try_for_each(create)
        .map_err(|error| Error::new(Code::Other, error))
}
