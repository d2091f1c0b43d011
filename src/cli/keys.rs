//! Creates keys, and reads the key flags of servers and clients.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aqueduct::Config;
use aqueduct_secure::{KeyError, PeerKey, PrivateKey, Security, TrustList, read_server_keys_of};
use sha2::{Digest, Sha256};

use crate::allow::{AllowList, Event, Role, describe_change};
use crate::clients::Clients;
use crate::error::{Code, Error, announce, log};

#[derive(clap::Args)]
pub(crate) struct ServerKeys {
    /// This side's private key
    #[arg(long, value_name = "FILE", requires = "allow")]
    key: Option<PathBuf>,
    /// Comma-separated files of the clients' public keys, which are reread when they change
    #[arg(long, value_name = "FILES", value_delimiter = ',')]
    allow: Vec<PathBuf>,
}

#[derive(clap::Args)]
pub(crate) struct ClientKeys {
    /// This side's private key
    #[arg(long, value_name = "FILE", requires = "peer")]
    key: Option<PathBuf>,
    /// Comma-separated files of the server's public keys, or of ssh-keyscan's output for it
    #[arg(long, value_name = "FILES", value_delimiter = ',')]
    peer: Vec<PathBuf>,
}

impl ServerKeys {
    /// Reads the keys, and starts to follow the `--allow` files. The server must admit each
    /// connection to the returned [`Clients`], which reports through `log`.
    pub(crate) fn load(
        &self,
        log: impl Fn(&str) + Clone + Send + Sync + 'static,
    ) -> Result<(Config, Arc<Clients>), Error> {
        crate::logging::add_time();
        crate::logging::show_events();
        let invalid = |error| Error::new(Code::Usage, error);
        let allowed = AllowList::load(&[(Role::Client, &self.allow)]).map_err(invalid)?;
        let (mut config, trusted) = (crate::trace::config(), allowed.trusted().clone());
        if let Some(file) = &self.key {
            config = config.with_security(security(file, &trusted).map_err(invalid)?);
        }
        let origins = allowed.origins();
        let find = move |key: &PeerKey| trusted.contains(key).then(|| origins.describe(key));
        let clients = Clients::new(find, log.clone());
        let watched = clients.clone();
        let watching = allowed.watch(move |event| match event {
            Event::Changed(count) => {
                watched.end_removed();
                log(&describe_change(count));
            }
            Event::Warning(text) => log(&format!("warning: {text}")),
        });
        watching.map_err(Error::other)?;
        Ok((config, clients))
    }

    /// Prints the address that the server listens on, with a warning if that is unsafe.
    pub(crate) fn announce(&self, address: SocketAddr) {
        announce(format_args!("listening on {address}"));
        if self.key.is_none() && !address.ip().to_canonical().is_loopback() {
            log(format_args!(
                "warning: anyone who can reach {address} can connect, and nothing is encrypted"
            ));
        }
    }
}

impl ClientKeys {
    pub(crate) fn file(&self) -> Option<&Path> {
        self.key.as_deref()
    }

    /// Returns the configuration for a connection to `server`, which has the form `HOST:PORT`.
    pub(crate) fn config(&self, server: &str) -> Result<Config, Error> {
        let host = server.rsplit_once(':').map_or(server, |it| it.0);
        let host = host.trim_matches(['[', ']']);
        let lists = self.peer.iter().map(|it| read_server_keys_of(it, host));
        lists
            .collect::<Result<Vec<_>, _>>()
            .and_then(|lists| config(self.key.as_ref(), lists.concat()))
            .map_err(|error| Error::new(Code::Usage, error))
    }
}

/// Returns the SHA-256 of a key in DER, in hexadecimal.
pub(crate) fn fingerprint(key: &PeerKey) -> String {
    hex::encode(Sha256::digest(key.der()))
}

pub(crate) fn generate(files: &[PathBuf]) -> Result<(), Error> {
    if let Some(file) = files.iter().find(|file| file.symlink_metadata().is_ok()) {
        return Err(Error::new(
            Code::Other,
            format!("{} exists already", file.display()),
        ));
    }
    let create = |file: &PathBuf| {
        let key = PrivateKey::generate()?;
        key.save(file)?;
        let (file, fingerprint) = (file.display(), fingerprint(&key.public_key()));
        log(format_args!(
            "wrote {file} and {file}.pub, fingerprint {fingerprint}"
        ));
        Ok::<(), KeyError>(())
    };
    files
        .iter()
        .try_for_each(create)
        .map_err(|error| Error::new(Code::Other, error))
}

pub(crate) fn config(key: Option<&PathBuf>, trusted: Vec<PeerKey>) -> Result<Config, KeyError> {
    let Some(file) = key else {
        return Ok(crate::trace::config());
    };
    Ok(crate::trace::config().with_security(security(file, &TrustList::new(trusted))?))
}

pub(crate) fn security(file: &Path, trusted: &TrustList) -> Result<Security, KeyError> {
    let key = PrivateKey::load(file)?;
    #[cfg(unix)]
    warn_if_world_readable(file);
    Ok(Security::with_trust_list(&key, trusted))
}

#[cfg(unix)]
fn warn_if_world_readable(file: &Path) {
    use std::os::unix::fs::PermissionsExt;
    static WARNED: std::sync::Once = std::sync::Once::new();
    if file
        .metadata()
        .is_ok_and(|it| it.permissions().mode() & 0o004 != 0)
    {
        WARNED.call_once(|| {
            log(format_args!(
                "warning: every user can read the private key {0}; run `chmod 600 {0}`",
                file.display()
            ));
        });
    }
}
