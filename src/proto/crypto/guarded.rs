//! Turns a panic in the application's TLS callbacks into the failure of one handshake.
//!
//! Resolvers, verifiers and signers run when a session starts or reads. That happens in the event
//! loop, where a panic would end every connection.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::{KeyChange, PeerKey, Provider, Session, Side, TlsInfo};
use crate::error::SecureError;

/// The most characters of a panic message that are reported. It may quote the peer's input.
const MESSAGE_CHARS_MAX: usize = 200;

/// A provider or a session whose panics become errors.
#[derive(Debug)]
pub(crate) struct Guarded<T: ?Sized>(pub(crate) Box<T>);

impl Provider for Guarded<dyn Provider> {
    fn start(&self, side: Side, parameters: Vec<u8>) -> Result<Box<dyn Session>, SecureError> {
        let session = guard(|| self.0.start(side, parameters))??;
        Ok(Box::new(Guarded(session)))
    }

    fn key_life_log2(&self) -> u8 {
        self.0.key_life_log2()
    }

    fn for_host(&self, host: &str) -> Result<Option<Box<dyn Provider>>, SecureError> {
        self.0.for_host(host)
    }
}

impl Session for Guarded<dyn Session> {
    fn read(&mut self, bytes: &[u8], were_encrypted: bool) -> Result<(), (SecureError, u8)> {
        guard(|| self.0.read(bytes, were_encrypted))
            .map_err(|error| (error, SecureError::INTERNAL_ALERT))?
    }

    fn write(&mut self, bytes: &mut Vec<u8>) -> Option<KeyChange> {
        self.0.write(bytes)
    }

    fn is_complete(&self) -> bool {
        self.0.is_complete()
    }

    fn peer_parameters(&self) -> Option<&[u8]> {
        self.0.peer_parameters()
    }

    fn peer_key(&self) -> Option<PeerKey> {
        self.0.peer_key()
    }

    fn tls_info(&self) -> TlsInfo {
        self.0.tls_info()
    }
}

fn guard<T>(call: impl FnOnce() -> T) -> Result<T, SecureError> {
    // A session is dropped after its first error, so nothing sees its broken state.
    catch_unwind(AssertUnwindSafe(call)).map_err(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or(payload.downcast_ref::<&str>().copied());
        let panic = String::from_iter(text.unwrap_or_default().chars().take(MESSAGE_CHARS_MAX));
        let error = SecureError::Failed(format!("a TLS callback panicked: {panic:?}").into());
        crate::log!(WARN, target: "aqueduct::secure", ?panic, "a TLS callback panicked");
        error
    })
}
