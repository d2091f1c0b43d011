//! TLS without tokio: rustls's own blocking stream around the blocking `aqueduct::Stream`.

use std::io::{Read, Write};
use std::net::SocketAddr;

use aqueduct::{Listener, Stream};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConnection, ServerConnection, StreamOwned};

use crate::tls::{Identity, trusting};
use crate::{Error, pattern};

/// The size of the message, in bytes.
const LEN: usize = 500_000;

/// Accepts one client, reads until EOF, and echoes the data.
pub fn serve(listener: &Listener, identity: &Identity) -> Result<(), Error> {
    let (stream, _) = listener.accept()?;
    let tls = ServerConnection::new(identity.config.clone())?;
    let mut stream = StreamOwned::new(tls, stream);
    let mut got = Vec::new();
    stream.read_to_end(&mut got)?;
    stream.write_all(&got)?;
    stream.conn.send_close_notify();
    stream.flush()?;
    Ok(())
}

/// Connects, trusting only `certificate`, then sends a message and checks the echo.
pub fn call(addr: SocketAddr, certificate: CertificateDer<'static>) -> Result<(), Error> {
    let tls = ClientConnection::new(trusting(certificate)?, ServerName::try_from("localhost")?)?;
    let mut stream = StreamOwned::new(tls, Stream::connect(addr)?);
    let sent = pattern(LEN);
    stream.write_all(&sent)?;
    // `close_notify` ends only this direction, so the response can still be read.
    stream.conn.send_close_notify();
    stream.flush()?;
    let mut got = Vec::new();
    stream.read_to_end(&mut got)?;
    assert_eq!(got, sent);
    Ok(())
}
