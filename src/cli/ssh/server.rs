//! The server that a client starts for its one connection.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use aqueduct::Config;
use aqueduct::tokio::Listener;
use aqueduct_secure::{PrivateKey, Security, parse_public_keys};
use tokio::time::sleep;

use super::flags::Flags;
use super::offer::Offer;
use crate::error::{Code, Error, print};
use crate::outage::Outage;
use crate::signals;
use crate::tunnel::single;

/// How long the server waits for its client.
const WAIT: Duration = Duration::from_secs(30);
/// How often it checks meanwhile whether the client has logged out.
#[cfg(unix)]
const LOGOUT_CHECK: Duration = Duration::from_millis(100);
/// At a shutdown, sshd gets the same signal as the server, which has this time to pass on its close.
const SIGNAL_DELAY: Duration = Duration::from_secs(2);

pub(super) async fn run(client_key: &str, flags: &Flags) -> Result<(), Error> {
    let sshd = sshd().ok_or_else(|| Error::other("SSH_CONNECTION does not name the sshd"))?;
    let client = parse_public_keys(client_key, "--serve").map_err(Error::other)?;
    let key = PrivateKey::generate().map_err(Error::other)?;
    let config = Config::new().with_security(Security::new(&key, client));
    let outage = flags.outage.unwrap_or(Outage::HOUR);
    let any = match sshd {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    for address in flags.ports.clone().map(|port| SocketAddr::new(any, port)) {
        let listener = match single::bind(address, config.clone(), outage).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse => continue,
            bound => bound.map_err(Error::listen(address))?,
        };
        let (port, key) = (address.port(), key.public_key().to_string());
        print(format!("{}\n", Offer { port, key }).as_bytes())?;
        return serve(listener, sshd).await;
    }
    Err(Error::other(
        "every UDP port of the range is in use; widen --ports",
    ))
}

async fn serve(listener: Listener, sshd: SocketAddr) -> Result<(), Error> {
    #[cfg(unix)]
    let logout = super::linger::hangup(std::io::stdout(), LOGOUT_CHECK);
    #[cfg(not(unix))]
    let logout = std::future::pending::<()>();
    let remote = tokio::select! {
        biased;
        accepted = single::accept(&listener, WAIT) => accepted.map_err(Error::lost)?,
        // The client has logged out without connecting. Exit at once to free the UDP port, because
        // the server that its next attempt starts may have no other.
        () = logout => return Err(Error::new(Code::Lost, "")),
    };
    let mut signals = signals::drain()?;
    let stopped = async {
        signals.wait().await;
        sleep(SIGNAL_DELAY).await;
    };
    // The listener stays open, so that no other process takes over its port.
    tokio::select! {
        served = single::serve(remote, sshd, WAIT) => served.map_err(Error::lost),
        () = stopped => Err(Error::new(Code::Interrupted, "")),
    }
}

/// Returns the local address at which sshd has accepted the login.
fn sshd() -> Option<SocketAddr> {
    let connection = std::env::var("SSH_CONNECTION").ok()?;
    let mut words = connection.split(' ').skip(2);
    let address = (words.next()?, words.next()?.parse().ok()?);
    address.to_socket_addrs().ok()?.next()
}
