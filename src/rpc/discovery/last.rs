//! Lets a pool outlast a resolver that fails.

use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

/// The addresses from the last successful lookup of a pool's target, if the pool keeps them.
#[derive(Debug)]
pub(crate) struct LastAddresses(Option<Mutex<Vec<SocketAddr>>>);

impl LastAddresses {
    /// Keeps addresses only if the server must show who it is before it gets a call. A lookup also
    /// fails if the name is gone, and another server may then have its address.
    pub(crate) fn new(is_identified: bool) -> Self {
        LastAddresses(is_identified.then(Mutex::default))
    }

    /// Records the result of a lookup, and replaces an error with the last addresses, if any.
    pub(crate) fn update(&self, found: io::Result<Vec<SocketAddr>>) -> io::Result<Vec<SocketAddr>> {
        let Some(last) = &self.0 else {
            return found;
        };
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        match found {
            Ok(addresses) => *last = addresses,
            Err(error) if last.is_empty() => return Err(error),
            Err(_) => {}
        }
        Ok(last.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_outlast_a_failure_but_not_an_empty_answer() {
        let (last, found) = (
            LastAddresses::new(true),
            vec!["127.0.0.1:1".parse().unwrap()],
        );
        let fail = || last.update(Err(io::ErrorKind::Other.into())).ok();
        assert_eq!(fail(), None);
        last.update(Ok(found.clone())).unwrap();
        assert_eq!(fail(), Some(found));
        assert_eq!(last.update(Ok(Vec::new())).unwrap(), []);
        assert_eq!(fail(), None);
    }
}
