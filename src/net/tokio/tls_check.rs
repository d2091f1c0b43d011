//! Keeps a connector's stream from sending plaintext where its URI asks for TLS.

use std::io::{self, IoSlice};
use std::task::Poll;

/// The type of a TLS handshake record, and the major version (RFC 8446 s5.1).
const TLS_START: &[u8] = &[22, 3];

/// The bytes that a stream's next writes must begin with, because its URI asks for TLS.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TlsCheck(&'static [u8]);

impl TlsCheck {
    pub(crate) fn new(needs_tls: bool) -> Self {
        TlsCheck(if needs_tls { TLS_START } else { &[] })
    }

    /// Calls `write`, unless that would send plaintext.
    pub(crate) fn poll_write(
        &mut self,
        bufs: &[IoSlice<'_>],
        write: impl FnOnce() -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let bytes = bufs.iter().flat_map(|it| it.iter());
        if self.0.iter().zip(bytes).any(|(due, byte)| due != byte) {
            let text = "the URI needs TLS, but no TLS connector wraps `Connector::within_tls`";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidInput, text)));
        }
        write().map_ok(|len| {
            self.0 = self.0.get(len..).unwrap_or_default();
            len
        })
    }
}
