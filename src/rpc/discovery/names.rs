//! Resolves the names of a cluster's nodes, and outlasts a resolver that fails or hangs.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct_net::tokio::{lookup_host, resolvable};
use tokio::time::timeout;

/// The most names that are remembered. Peers supply them.
const NAMES_MAX: usize = 256;

/// The addresses from the last successful lookup of each name. A pool has one target, named `()`.
#[derive(Default, Debug)]
pub struct Names<Name = String>(Mutex<BTreeMap<Name, Known>>);

#[derive(Debug)]
struct Known {
    addresses: Vec<SocketAddr>,
    /// A lookup is still running, or its caller has timed out.
    is_unanswered: bool,
}

impl Names {
    /// Resolves `HOST:PORT`. Returns the last addresses if that fails, or if the previous call got
    /// no response.
    ///
    /// # Errors
    /// If the lookup fails, and no earlier one succeeded.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        match self.begin(name) {
            Some(last) => Ok(last),
            None => {
                let found = lookup_host(&*resolvable(name)).await.map(Vec::from_iter);
                self.update(name.to_owned(), found)
            }
        }
    }

    /// Like [`Names::resolve`], but waits only for `limit` if there are earlier addresses.
    ///
    /// # Errors
    /// As [`Names::resolve`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn resolve_within(&self, name: &str, limit: Duration) -> io::Result<Vec<SocketAddr>> {
        let last = self.lock().get(name).map(|it| it.addresses.clone());
        match last {
            Some(last) => timeout(limit, self.resolve(name)).await.unwrap_or(Ok(last)),
            None => self.resolve(name).await,
        }
    }

    /// Returns the addresses to use instead of a lookup.
    fn begin(&self, name: &str) -> Option<Vec<SocketAddr>> {
        let mut names = self.lock();
        let known = names.get_mut(name)?;
        known.is_unanswered = !known.is_unanswered;
        (!known.is_unanswered).then(|| known.addresses.clone())
    }
}

impl<Name: Ord> Names<Name> {
    /// Records the result of a lookup, and replaces an error with the last addresses, if any.
    pub(crate) fn update(
        &self,
        name: Name,
        found: io::Result<Vec<SocketAddr>>,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut names = self.lock();
        let last = names
            .remove(&name)
            .map(|it| it.addresses)
            .filter(|it| !it.is_empty());
        let addresses = found.or_else(|error| last.ok_or(error))?;
        if names.len() == NAMES_MAX {
            names.pop_first();
        }
        let known = Known {
            addresses: addresses.clone(),
            is_unanswered: false,
        };
        names.insert(name, known);
        Ok(addresses)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Name, Known>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembered_names_are_bounded_and_outlast_failures() {
        let (names, found) = (
            Names::<String>::default(),
            vec!["127.0.0.1:1".parse().unwrap()],
        );
        let fail = || {
            names
                .update("a".into(), Err(io::ErrorKind::Other.into()))
                .ok()
        };
        assert_eq!((names.begin("a"), fail()), (None, None));
        names.update("a".into(), Ok(found.clone())).unwrap();
        assert_eq!((names.begin("a"), fail()), (None, Some(found.clone())));
        let hung = [(); 3].map(|()| names.begin("a"));
        assert_eq!(hung, [None, Some(found.clone()), None]);
        assert_eq!(names.update("a".into(), Ok(Vec::new())).unwrap(), []);
        assert_eq!(fail(), None);
        for name in 0..2 * NAMES_MAX {
            names.update(name.to_string(), Ok(found.clone())).unwrap();
        }
        assert_eq!(names.lock().len(), NAMES_MAX);
    }
}
