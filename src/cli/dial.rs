//! Resolves a peer's name, and connects to the first of its addresses that responds.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::Config;
use aqueduct_net::names::Name;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::error::{Code, Error, log};

/// How long a lookup may delay connections when earlier addresses are known.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay between the starts of two attempts (RFC 8305 s5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the `HOST:PORT` of a server, which is resolved for each connection. It keeps its last
/// addresses only if `config` makes the server prove its key, because another host may have them.
pub(crate) fn name(text: &str, config: &Config) -> Name {
    if !config.is_secure() {
        return Name::new(text);
    }
    let name = Name::remembering(text, |name, why| {
        log(format_args!(
            "warning: cannot resolve {name}: {why}; using its last addresses"
        ));
    });
    name.prefetch();
    name
}

/// Returns the addresses of `name`, or any last ones that it keeps while the resolver fails or hangs.
pub(crate) async fn resolve(name: &Name) -> Result<Vec<SocketAddr>, Error> {
    name.resolve_within(LOOKUP_TIMEOUT).await.map_err(|why| {
        let text = format!("cannot resolve {}: {why}", name.as_str());
        Error::new(Code::Resolve, text)
    })
}

/// Races `addresses` as `Stream::connect` does (RFC 8305), for TCP and for endpoints of one family.
/// If all attempts fail, returns the last error.
pub(crate) async fn race<T, F>(
    addresses: &[SocketAddr],
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let mut waiting = interleaved(addresses).into_iter();
    let (mut attempts, mut last) = (JoinSet::new(), None);
    loop {
        if let Some(address) = waiting.next() {
            attempts.spawn(connect(address));
        }
        let ended = match waiting.len() {
            0 => Ok(attempts.join_next().await),
            _ => timeout(ATTEMPT_DELAY, attempts.join_next()).await,
        };
        match ended {
            Ok(Some(ended)) => match ended? {
                Ok(connected) => return Ok(connected),
                // That this host lacks one family says less than another address's error.
                Err(error) if last.is_some() && is_unroutable(&error) => {}
                Err(error) => last = Some(error),
            },
            Ok(None) => return Err(last.unwrap_or_else(|| ErrorKind::InvalidInput.into())),
            Err(_) => {}
        }
    }
}

fn is_unroutable(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable
    )
}

/// Alternates the address families, starting with that of the first address (RFC 8305 s4).
fn interleaved(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut counts = [0, 0];
    let mut ranked = Vec::from_iter(addresses.iter().map(|address| {
        let family = usize::from(address.is_ipv6() != addresses[0].is_ipv6());
        counts[family] += 1;
        (counts[family], family, *address)
    }));
    ranked.sort_unstable();
    ranked.into_iter().map(|(.., address)| address).collect()
}

/// Returns the address to bind, in order to reach `peer` from any interface.
pub(crate) fn wildcard(peer: SocketAddr) -> &'static str {
    match peer {
        SocketAddr::V4(_) => "0.0.0.0:0",
        SocketAddr::V6(_) => "[::]:0",
    }
}
