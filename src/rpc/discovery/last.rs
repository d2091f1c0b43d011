//! Lets a pool outlast a resolver that fails.

use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

/// The addresses from the last successful lookup of a pool's target.
#[derive(Default, Debug)]
pub(crate) struct LastAddresses(Mutex<Vec<SocketAddr>>);

impl LastAddresses {
    /// Records the result of a lookup, and replaces an error with the last addresses, if any.
    pub(crate) fn update(&self, found: io::Result<Vec<SocketAddr>>) -> io::Result<Vec<SocketAddr>> {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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
            LastAddresses::default(),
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
