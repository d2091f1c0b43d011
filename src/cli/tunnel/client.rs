//! The `tunnel connect` command.

use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct::Delivered;
use aqueduct::tokio::Stream;
use tokio::io::{AsyncWriteExt, BufReader, copy_buf};
use tokio::net::{TcpListener, TcpStream};

use super::dialer::Dialer;
use super::service::{self, Options, Service};
use super::{loopback, pipe};
use crate::address::{ListenAddress, accept_any};
use crate::error::{Code, Error, log};

const STDIO_BUFFER_BYTES: usize = 256 << 10;

pub(super) async fn listen(
    address: &ListenAddress,
    dialer: Dialer,
    options: Options,
) -> Result<(), Error> {
    let (signals, dialer) = (service::signals()?, Arc::new(dialer));
    service::start_log()?;
    let listeners = address.bind_tcp()?;
    for (listener, address) in &listeners {
        loopback::limit(listener.into(), *address).map_err(Error::listen(*address))?;
        log(format_args!("listening on {address}"));
        if !address.ip().to_canonical().is_loopback() {
            log(format_args!(
                "warning: anyone who can reach {address} can use the tunnel"
            ));
        }
    }
    let client = Client { listeners, dialer };
    service::run(signals, client, options.max_connections(), options).await;
    Ok(())
}

struct Client {
    listeners: Vec<(TcpListener, SocketAddr)>,
    dialer: Arc<Dialer>,
}

impl Service for Client {
    type Stream = TcpStream;

    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        accept_any(&mut self.listeners, TcpListener::poll_accept).await
    }

    fn serve(
        &self,
        local: TcpStream,
        _: SocketAddr,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        let dialer = self.dialer.clone();
        async move {
            local.set_zero_linger().map_err(Error::lost)?;
            // Box the future, so that its memory is freed once the connection is open.
            let (remote, _permit) = Box::pin(dialer.connect()).await?;
            pipe::join(local, remote).await.map_err(Error::lost)
        }
    }

    /// All connections lead to one server. While it is silent, a new one would not work either.
    fn make_room(&self) -> bool {
        false
    }

    fn refuse(&self, stream: TcpStream) {
        let _ = stream.set_zero_linger();
    }
}

pub(super) async fn stdio(dialer: Dialer) -> Result<(), Error> {
    let mut signals = service::signals()?;
    let session = async {
        let (mut remote, _permit) = dialer.connect().await?;
        let result = exchange(&mut remote).await;
        result.map_err(|error| Error::lost(pipe::explain(Some(&remote), error)))
    };
    tokio::select! {
        result = session => result,
        // Exit silently: ssh sends SIGHUP to its ProxyCommand after each session, and would show
        // any message to the user.
        _ = signals.recv() => Err(Error::new(Code::Interrupted, "")),
    }
}

async fn exchange(remote: &mut Stream) -> io::Result<()> {
    remote.set_zero_linger()?;
    let (from_remote, mut to_remote) = remote.split();
    let up = async {
        let mut stdin = BufReader::with_capacity(STDIO_BUFFER_BYTES, tokio::io::stdin());
        copy_buf(&mut stdin, &mut to_remote).await?;
        to_remote.shutdown().await
    };
    let down = async {
        let mut from_remote = BufReader::with_capacity(STDIO_BUFFER_BYTES, from_remote);
        copy_buf(&mut from_remote, &mut tokio::io::stdout()).await?;
        close_stdout()
    };
    let (mut up, mut down) = (Box::pin(up), Box::pin(down));
    tokio::select! {
        // Finish reading even if sending failed, because the server may already have responded.
        sent = &mut up => sent.and(down.as_mut().await)?,
        received = &mut down => {
            received?;
            if !io::stdin().is_terminal() {
                up.as_mut().await?;
            }
        }
    }
    drop((up, down));
    remote.shutdown().await?;
    remote.wait_delivered(Delivered::Acked).await?;
    remote.set_linger(None)
}

/// Closes standard output, so that its reader sees end of file while this process still runs.
fn close_stdout() -> io::Result<()> {
    #[cfg(unix)]
    rustix::stdio::dup2_stdout(std::fs::File::options().write(true).open("/dev/null")?)?;
    Ok(())
}
