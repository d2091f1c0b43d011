//! The server that a client starts for its one connection.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use aqueduct::Config;
use aqueduct_secure::{PrivateKey, Security, parse_public_keys};

use super::flags::Flags;
use super::offer::Offer;
use crate::error::{Error, print};
use crate::outage::Outage;
use crate::tunnel::single;

/// How long the server waits for its client.
const WAIT: Duration = Duration::from_secs(30);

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
        return single::serve(listener, sshd, WAIT)
            .await
            .map_err(Error::lost);
    }
    Err(Error::other(
        "every UDP port of the range is in use; widen --ports",
    ))
}

/// Returns the local address at which sshd has accepted the login.
fn sshd() -> Option<SocketAddr> {
    let connection = std::env::var("SSH_CONNECTION").ok()?;
    let mut words = connection.split(' ').skip(2);
    let address = (words.next()?, words.next()?.parse().ok()?);
    address.to_socket_addrs().ok()?.next()
}
