//! Remembers resolved addresses, for use while the resolver fails.

use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

/// The addresses from the last successful lookup of one name.
#[derive(Default, Debug)]
pub(crate) struct LastResolved(Mutex<Vec<SocketAddr>>);

impl LastResolved {
    /// Records the result of a lookup, and replaces an error with the last addresses, if any.
    pub(crate) fn update(&self, found: io::Result<Vec<SocketAddr>>) -> io::Result<Vec<SocketAddr>> {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match found {
            Ok(found) => *last = found,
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
    fn failed_lookup_yields_the_last_addresses() {
        let (last, address) = (LastResolved::default(), "127.0.0.1:1".parse().unwrap());
        let fail = || last.update(Err(io::ErrorKind::Other.into())).ok();
        assert_eq!(fail(), None);
        last.update(Ok(vec![address])).unwrap();
        assert_eq!(fail(), Some(vec![address]));
        assert_eq!(last.update(Ok(Vec::new())).unwrap(), []);
        assert_eq!(fail(), None);
    }
}
