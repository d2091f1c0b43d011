//! Resolves a name for each connection, and can outlast a resolver that fails or hangs.
//!
//! A failed lookup may also mean that the name is gone, and that another host has its address. The
//! last addresses therefore suit only a peer that must prove who it is before it gets any data.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::runtime::spawn;
use crate::tokio::resolvable;

/// The most names that are remembered. Peers supply them.
const NAMES_MAX: usize = 256;

/// The names of a cluster's nodes, each of which must show that it belongs to the cluster.
#[derive(Default, Debug)]
pub struct Names(Mutex<BTreeMap<String, Name>>);

impl Names {
    /// Returns the name `HOST:PORT`, with what its earlier lookups have found.
    pub fn get(&self, text: &str) -> Name {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() == NAMES_MAX && !names.contains_key(text) {
            names.pop_first();
        }
        let entry = names.entry(text.to_owned());
        let name = entry.or_insert_with(|| Name::remembering(text, |_, _| ()));
        name.clone()
    }
}

/// A `HOST:PORT`, and the result of its lookups. Clones share that.
#[derive(Clone, Debug)]
pub struct Name {
    text: Arc<str>,
    state: watch::Sender<Lookups>,
    /// Only a name that keeps its last addresses has this.
    warn: Option<fn(&str, &io::Error)>,
}

#[derive(Default, Debug)]
struct Lookups {
    /// When the running lookup began. Connections share it, so a hung resolver blocks one thread.
    running_since: Option<Instant>,
    addresses: Vec<SocketAddr>,
    /// Why the latest lookup failed.
    error: Option<io::Error>,
}

impl Name {
    /// Creates a name that has no last addresses, so that each call gets the resolver's response.
    pub fn new(text: &str) -> Self {
        let (text, state, warn) = (text.into(), watch::Sender::default(), None);
        Name { text, state, warn }
    }

    /// Creates a name that keeps the addresses from its last successful lookup. `warn` gets the name
    /// and the error whenever its lookups begin to fail.
    pub fn remembering(text: &str, warn: fn(&str, &io::Error)) -> Self {
        let warn = Some(warn);
        Name {
            warn,
            ..Name::new(text)
        }
    }

    /// Returns `HOST:PORT`.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Starts a lookup, so that there are addresses if the resolver fails later.
    pub fn prefetch(&self) {
        if self.text.parse::<SocketAddr>().is_err() {
            self.look_up();
        }
    }

    /// Resolves the name. Returns the last addresses if that fails, or if the lookup of an earlier
    /// call has no response yet.
    ///
    /// # Errors
    /// If the lookup fails, and there are no last addresses.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let is_running = self.state.borrow().running_since.is_some();
        self.wait(is_running.then_some(Duration::ZERO)).await
    }

    /// Resolves the name. Returns the last addresses if that fails, or once the lookup has run
    /// for `limit`.
    ///
    /// # Errors
    /// As [`Name::resolve`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn resolve_within(&self, limit: Duration) -> io::Result<Vec<SocketAddr>> {
        self.wait(Some(limit)).await
    }

    async fn wait(&self, limit: Option<Duration>) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = self.text.parse() {
            return Ok(vec![address]);
        }
        let mut changes = self.state.subscribe();
        let began = self.look_up();
        let finished = async {
            _ = changes.wait_for(|it| it.running_since != Some(began)).await;
        };
        let is_known = self.warn.is_some() && !self.state.borrow().addresses.is_empty();
        match limit.and_then(|it| began.checked_add(it)) {
            Some(deadline) if is_known => _ = timeout_at(deadline, finished).await,
            _ => finished.await,
        }
        let state = self.state.borrow();
        match &state.error {
            Some(error) if state.addresses.is_empty() => {
                Err(io::Error::new(error.kind(), error.to_string()))
            }
            _ => Ok(state.addresses.clone()),
        }
    }

    /// Starts a lookup unless one is running, and returns when it began.
    fn look_up(&self) -> Instant {
        let mut began = Instant::now();
        let is_new = self.state.send_if_modified(|state| {
            let is_new = state.running_since.is_none();
            began = *state.running_since.get_or_insert(began);
            is_new
        });
        if is_new {
            // At a limit on threads, tokio's blocking pool would panic or wait.
            let name = self.clone();
            let started = spawn("aqueduct-lookup".into(), move || {
                name.finish(resolvable(&name.text).to_socket_addrs().map(Vec::from_iter));
            });
            if let Err(error) = started {
                self.finish(Err(error));
            }
        }
        began
    }

    fn finish(&self, found: io::Result<Vec<SocketAddr>>) {
        self.state.send_modify(|state| {
            state.running_since = None;
            let error = match found {
                Ok(addresses) if !addresses.is_empty() => {
                    (state.addresses, state.error) = (addresses, None);
                    return;
                }
                Ok(_) => io::Error::new(ErrorKind::NotFound, "it has no address"),
                Err(error) => error,
            };
            match self.warn {
                None => state.addresses.clear(),
                Some(warn) if state.error.is_none() && !state.addresses.is_empty() => {
                    warn(&self.text, &error);
                }
                Some(_) => {}
            }
            state.error = Some(error);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn remembered_names_are_bounded_and_outlast_failures() {
        let (names, found) = (Names::default(), vec!["127.0.0.1:1".parse().unwrap()]);
        // A name without a port fails before it reaches the resolver.
        let error = names.get("a").resolve().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        names.get("a").finish(Ok(found.clone()));
        assert_eq!(names.get("a").resolve().await.unwrap(), found);

        let (name, hung) = (names.get("a"), Some(Instant::now()));
        name.state.send_modify(|it| it.running_since = hung);
        assert_eq!(name.resolve().await.unwrap(), found);
        let limit = Duration::from_millis(1);
        assert_eq!(name.resolve_within(limit).await.unwrap(), found);
        assert_eq!(name.state.borrow().running_since, hung, "it is shared");

        for name in 0..2 * NAMES_MAX {
            names.get(&name.to_string());
        }
        assert_eq!(names.0.lock().unwrap().len(), NAMES_MAX);
    }
}
