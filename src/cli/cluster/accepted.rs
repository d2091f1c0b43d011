//! Logs the keys of a node's clients. The library accepts their connections, so the command sees
//! them only in the TLS handshake.

use aqueduct::error::SecureError;
use aqueduct::protocol::crypto::{KeyChange, PeerKey, Provider, Session, Side};
use aqueduct_secure::{Security, TrustList};

use super::output::Output;
use crate::allow::Origins;

#[derive(Debug)]
pub(super) struct LogAccepted {
    pub(super) security: Security,
    /// The keys of the other nodes, which are not logged.
    pub(super) nodes: TrustList,
    pub(super) origins: Origins,
    pub(super) out: Output,
}

impl Provider for LogAccepted {
    fn start(&self, side: Side, parameters: Vec<u8>) -> Result<Box<dyn Session>, SecureError> {
        let session = self.security.start(side, parameters)?;
        Ok(match side {
            Side::Client => session,
            Side::Server => Box::new(Logged {
                session,
                nodes: self.nodes.clone(),
                origins: self.origins.clone(),
                out: self.out,
            }),
        })
    }

    fn key_life_log2(&self) -> u8 {
        self.security.key_life_log2()
    }
}

struct Logged {
    session: Box<dyn Session>,
    nodes: TrustList,
    origins: Origins,
    out: Output,
}

impl Session for Logged {
    fn read(&mut self, bytes: &[u8], were_encrypted: bool) -> Result<(), (SecureError, u8)> {
        self.session.read(bytes, were_encrypted)?;
        let key = self.peer_key().filter(|_| self.is_complete());
        if let Some(key) = key.filter(|key| !self.nodes.contains(key)) {
            let key = self.origins.describe(&key);
            self.out.inform(&format!("accepted key {key}"));
        }
        Ok(())
    }

    fn write(&mut self, bytes: &mut Vec<u8>) -> Option<KeyChange> {
        self.session.write(bytes)
    }

    fn is_complete(&self) -> bool {
        self.session.is_complete()
    }

    fn peer_parameters(&self) -> Option<&[u8]> {
        self.session.peer_parameters()
    }

    fn peer_key(&self) -> Option<PeerKey> {
        self.session.peer_key()
    }
}
