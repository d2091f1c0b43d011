//! The `ProxyCommand`, which joins ssh's pipes to the host's sshd.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::tokio::Stream;
use aqueduct_secure::{PrivateKey, Security, parse_public_keys};
use tokio::process::Child;
use tokio::time::timeout;

use super::flags::Flags;
use super::launch::{Failure, launch};
use super::plain;
use super::settings::Settings;
use crate::error::{Code, Error, log};
use crate::tunnel::{signals, single, stdio};

/// How long the tunnel may take to open, if plain ssh can replace it, and if not.
const OPEN_TIMEOUT: Duration = Duration::from_millis(2_400);
const OPEN_TIMEOUT_STRICT: Duration = Duration::from_secs(20);
/// ssh sends SIGHUP as it exits. The stream then gets this time to close, because a reset may be
/// lost, and the server would wait for the whole outage.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn run(flags: &Flags, settings: &Settings) -> Result<(), Error> {
    // sftp ignores SIGINT for its ssh, so that Ctrl-C ends only a transfer.
    #[cfg(unix)]
    crate::nohup::respect(crate::nohup::Signal::SIGINT);
    let mut signals = signals()?;
    let mut session = pin!(session(flags, settings));
    tokio::select! {
        result = &mut session => return result,
        _ = signals.recv() => drop(timeout(CLOSE_TIMEOUT, session).await),
    }
    Err(Error::new(Code::Interrupted, ""))
}

async fn session(flags: &Flags, settings: &Settings) -> Result<(), Error> {
    let carried = match open(flags, settings).await {
        Ok((stream, _login)) => stdio::carry(&stream).await,
        Err(Failure::Login) => return Err(Error::new(Code::Ssh, "")),
        Err(Failure::Tunnel(why)) => {
            log(flags.fall_back(why)?);
            plain::carry(plain::connect(settings).await?).await
        }
    };
    carried.map_err(|error| match error.kind() {
        // Either side may close first at the end of a session. ssh reports an early end itself.
        ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::NotConnected => {
            Error::new(Code::Lost, "")
        }
        _ => Error::lost(error),
    })
}

/// Starts the server, and connects to it.
async fn open(flags: &Flags, settings: &Settings) -> Result<(Stream, Child), Failure> {
    let key = PrivateKey::generate().map_err(io::Error::other)?;
    let (offer, login) = launch(flags, settings, &key.public_key()).await?;
    let peer = parse_public_keys(&offer.key, "the server's key").map_err(io::Error::other)?;
    let config = Config::new().with_security(Security::new(&key, peer));
    let connect =
        async { single::connect(&settings.resolve(offer.port).await?, config, flags.outage).await };
    let limit = if flags.no_fallback {
        OPEN_TIMEOUT_STRICT
    } else {
        OPEN_TIMEOUT
    };
    let (host, port) = (settings.host(), offer.port);
    let why = match timeout(limit, connect).await {
        Ok(Ok(stream)) => return Ok((stream, login)),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionReset => {
            format!("{host} cannot connect to its own sshd; allow connections from that host")
        }
        _ if settings.has_proxy() => {
            format!(
                "cannot reach UDP port {port} of {host}; it needs a route without the jump host"
            )
        }
        _ => format!(
            "cannot reach UDP port {port} of {host}; open it in the firewall, or set --ports"
        ),
    };
    Err(io::Error::other(why).into())
}
