//! A set of trusted keys that can change while connections use it.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use aqueduct_proto::crypto::PeerKey;

/// The public keys that a server or a client trusts. Clones share one list.
///
/// A change applies to every handshake that completes after it. Open connections continue: end
/// those of a removed key with `Stream::abort` or `Endpoint::abort_peers`.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_net::*, aqueduct_proto::*, aqueduct_secure as secure}; }
/// use aqueduct::secure::{PrivateKey, Security, TrustList};
/// use aqueduct::{Config, Endpoint};
///
/// # let [server, old, new] = [(); 3].map(|()| PrivateKey::generate().unwrap());
/// let trusted = TrustList::new([old.public_key()]);
/// let config = Config::new().with_security(Security::with_trust_list(&server, &trusted));
/// let endpoint = Endpoint::builder().config(config).bind("127.0.0.1:0")?;
///
/// trusted.replace([new.public_key()]);
/// endpoint.abort_peers(0, |key| !trusted.contains(key));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Default)]
pub struct TrustList(Arc<RwLock<BTreeSet<PeerKey>>>);

impl TrustList {
    /// Creates a list of `keys`. An empty list trusts no peer.
    pub fn new(keys: impl IntoIterator<Item = PeerKey>) -> Self {
        TrustList(Arc::new(RwLock::new(keys.into_iter().collect())))
    }

    /// Replaces all keys at once. A key that is in both lists is trusted throughout.
    pub fn replace(&self, keys: impl IntoIterator<Item = PeerKey>) {
        // Build and free the sets outside the lock, which handshakes wait for.
        let mut keys = BTreeSet::from_iter(keys);
        let mut current = self.0.write().unwrap_or_else(PoisonError::into_inner);
        std::mem::swap(&mut *current, &mut keys);
    }

    /// Returns whether `key` is trusted now.
    pub fn contains(&self, key: &PeerKey) -> bool {
        self.read().contains(key)
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeSet<PeerKey>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for TrustList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let len = self.read().len();
        f.debug_struct("TrustList").field("len", &len).finish()
    }
}

#[cfg(test)]
mod tests {
    use aqueduct_proto::crypto::{Provider, Session, Side};
    use aqueduct_proto::error::SecureError;

    use super::*;
    use crate::{PrivateKey, Security};

    /// Passes on the next flight of `from`. `before_last` runs before its last byte.
    fn pass(
        from: &mut dyn Session,
        to: &mut dyn Session,
        is_encrypted: &mut bool,
        before_last: &dyn Fn(),
    ) -> Result<(), SecureError> {
        loop {
            let mut bytes = Vec::new();
            let has_new_keys = from.write(&mut bytes).is_some();
            if let Some((last, rest)) = bytes.split_last() {
                to.read(rest, *is_encrypted).map_err(|it| it.0)?;
                before_last();
                to.read(&[*last], *is_encrypted).map_err(|it| it.0)?;
            } else if !has_new_keys {
                return Ok(());
            }
            *is_encrypted |= has_new_keys;
        }
    }

    /// Runs a handshake. `late` runs just before the client's last flight is complete.
    fn handshake(sides: &[Security; 2], late: &dyn Fn()) -> Result<(), SecureError> {
        let mut client = sides[0].start(Side::Client, vec![0])?;
        let mut server = sides[1].start(Side::Server, vec![0])?;
        let (mut up, mut down) = (false, false);
        pass(&mut *client, &mut *server, &mut up, &|| {})?;
        pass(&mut *server, &mut *client, &mut down, &|| {})?;
        pass(&mut *client, &mut *server, &mut up, late)?;
        assert!(client.is_complete() && server.is_complete());
        Ok(())
    }

    #[test]
    fn replaced_list_applies_to_unfinished_handshakes() {
        let keys = [(); 2].map(|()| PrivateKey::generate().unwrap());
        let lists = [1, 0].map(|peer| TrustList::new([keys[peer].public_key()]));
        let sides = [0, 1].map(|it| Security::with_trust_list(&keys[it], &lists[it]));
        for (list, peer) in lists.iter().zip([&keys[1], &keys[0]]) {
            list.replace([]);
            let refused = handshake(&sides, &|| {});
            assert!(matches!(refused, Err(SecureError::Untrusted(_))));
            list.clone().replace([peer.public_key()]);
            assert_eq!(handshake(&sides, &|| {}), Ok(()));
        }
        let refused = handshake(&sides, &|| lists[1].replace([]));
        assert!(matches!(refused, Err(SecureError::Untrusted(_))));
    }
}
