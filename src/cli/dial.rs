//! Resolves a peer's name, and connects to the first of its addresses that responds.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use aqueduct::tokio::resolvable;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::{Code, Error, log};

/// How long a lookup may delay connections when earlier addresses are known.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay between the starts of two attempts (RFC 8305 s5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// A `HOST:PORT` that is resolved for each connection. While the resolver fails or hangs, the
/// addresses from the last successful lookup are used.
pub(crate) struct Name {
    text: String,
    state: watch::Sender<Lookups>,
}

#[derive(Default)]
struct Lookups {
    /// When the running lookup began. Connections share it, so a hung resolver blocks one thread.
    running_since: Option<Instant>,
    addresses: Vec<SocketAddr>,
    /// Why the latest lookup failed.
    error: Option<String>,
}

impl Name {
    /// Starts the first lookup.
    pub(crate) fn new(text: String) -> Arc<Self> {
        let state = watch::Sender::default();
        let name = Arc::new(Name { text, state });
        if name.text.parse::<SocketAddr>().is_err() {
            name.look_up();
        }
        name
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    pub(crate) async fn resolve(self: &Arc<Self>) -> Result<Vec<SocketAddr>, Error> {
        if let Ok(address) = self.text.parse() {
            return Ok(vec![address]);
        }
        let mut changes = self.state.subscribe();
        let began = self.look_up();
        let finished = async {
            _ = changes.wait_for(|it| it.running_since != Some(began)).await;
        };
        let is_known = !self.state.borrow().addresses.is_empty();
        match is_known {
            true => _ = timeout_at(began + LOOKUP_TIMEOUT, finished).await,
            false => finished.await,
        }
        let state = self.state.borrow();
        if state.addresses.is_empty() {
            let why = state.error.as_deref().unwrap_or_default();
            let text = format!("cannot resolve {}: {why}", self.text);
            return Err(Error::new(Code::Resolve, text));
        }
        Ok(state.addresses.clone())
    }

    /// Starts a lookup unless one is running, and returns when it began.
    fn look_up(self: &Arc<Self>) -> Instant {
        if let Some(began) = self.state.borrow().running_since {
            return began;
        }
        let (name, began) = (self.clone(), Instant::now());
        self.state.send_modify(|it| it.running_since = Some(began));
        let started = crate::threads::spawn(move || {
            let found = resolvable(&name.text).to_socket_addrs().map(Vec::from_iter);
            name.state.send_modify(|it| it.finish(&name.text, found));
        });
        if let Err(error) = started {
            self.state
                .send_modify(|it| it.finish(&self.text, Err(error)));
        }
        began
    }
}

impl Lookups {
    fn finish(&mut self, name: &str, found: io::Result<Vec<SocketAddr>>) {
        self.running_since = None;
        let why = match found {
            Ok(addresses) if !addresses.is_empty() => {
                (self.addresses, self.error) = (addresses, None);
                return;
            }
            Ok(_) => "it has no address".to_owned(),
            Err(error) => error.to_string(),
        };
        if self.error.is_none() && !self.addresses.is_empty() {
            log(format_args!(
                "warning: cannot resolve {name}: {why}; using its last addresses"
            ));
        }
        self.error = Some(why);
    }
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
