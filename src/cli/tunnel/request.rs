//! Sends and reads the request of a connection, if both peers support requests.

use std::io::{self, ErrorKind};

use aqueduct::tokio::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::pipe;
use super::protocol::{Action, HEADER, Request, ServiceName, VERSION};
use crate::transport::Server;

/// Returns whether the peer has announced in the handshake that it is a tunnel.
pub(super) fn is_supported(stream: &Stream) -> bool {
    stream.blocking().peer_role() == Some(VERSION)
}

/// Sends `request`. A server of version 1 would pass it on to its target, and so gets nothing.
pub(super) async fn send(stream: &mut Stream, request: Request) -> io::Result<()> {
    stream.set_zero_linger()?;
    Server::Tunnel.check(stream.blocking())?;
    if is_supported(stream) {
        return stream.write_all(&request.encode()).await;
    }
    if request.name.is_empty() {
        return Ok(());
    }
    let why = "the server is not `tunnel serve`, so it has no named services; omit the name";
    Err(io::Error::new(ErrorKind::InvalidData, why))
}

/// Reads the client's request. A client of version 1 always connects to the unnamed target.
pub(super) async fn read(stream: &mut Stream) -> io::Result<Request> {
    if !is_supported(stream) {
        let (action, name) = (Action::Connect, ServiceName::default());
        return Ok(Request {
            run: None,
            action,
            name,
        });
    }
    let mut header = [0; HEADER];
    stream.read_exact(&mut header).await?;
    let mut body = vec![0; Request::body_len(header).unwrap_or(0)];
    stream.read_exact(&mut body).await?;
    Request::decode(header, &body).ok_or_else(|| {
        stream.abort(pipe::BAD_REQUEST);
        io::Error::new(ErrorKind::InvalidData, "its request is malformed")
    })
}

/// Tells the client that its `Check`, `Listen` or `End` request is granted.
pub(super) async fn confirm(stream: &mut Stream) -> io::Result<()> {
    stream.write_u8(0).await
}

pub(super) async fn confirmation(stream: &mut Stream) -> io::Result<()> {
    match stream.read_u8().await? {
        0 => Ok(()),
        _ => Err(io::Error::new(
            ErrorKind::InvalidData,
            "the response is malformed",
        )),
    }
}
