//! The `tunnel serve` command.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::tokio::{Listener, Stream};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::pipe;
use super::service::{self, Options};
use crate::error::{Code, Error};
use crate::keys::ServerKeys;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn run(
    address: SocketAddr,
    to: Arc<str>,
    config: &Config,
    keys: &ServerKeys,
    options: Options,
) -> Result<(), Error> {
    let signals = service::signals()?;
    let listener = Listener::bind_with(address, config)
        .await
        .map_err(Error::listen(address))?;
    keys.announce(listener.local_addr().map_err(Error::listen(address))?);
    let accept = async move || listener.accept().await;
    let refuse = |stream: Stream| stream.abort(pipe::AT_LIMIT);
    service::run(
        signals,
        options,
        accept,
        |stream| serve(stream, to.clone()),
        refuse,
    )
    .await;
    Ok(())
}

async fn serve(remote: Stream, to: Arc<str>) -> Result<(), Error> {
    remote.set_zero_linger().map_err(Error::lost)?;
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(&*to)).await;
    match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(local) => pipe::join(local, remote).await.map_err(Error::lost),
        Err(error) => {
            remote.abort(pipe::NO_TARGET);
            Err(Error::new(
                Code::Connect,
                format!("cannot connect to {to}: {error}"),
            ))
        }
    }
}
