//! The `tunnel connect` command.

use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct::tokio::{Endpoint, Stream};
use aqueduct::{Config, Delivered};
use tokio::io::{AsyncWriteExt, BufReader, copy_buf};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio::sync::OnceCell;

use super::pipe;
use super::service::{self, Options};
use crate::error::{Code, Error, log};

const BACKLOG: u32 = 4_096;
const STDIO_BUFFER_BYTES: usize = 256 << 10;

/// Opens connections to the server, which share one UDP socket per address family.
pub(super) struct Dialer {
    server: String,
    config: Config,
    endpoints: [OnceCell<Endpoint>; 2],
}

impl Dialer {
    pub(super) fn new(server: String, config: Config) -> Self {
        let endpoints = Default::default();
        Dialer {
            server,
            config,
            endpoints,
        }
    }

    async fn connect(&self) -> Result<Stream, Error> {
        let server = &self.server;
        let unresolved =
            |error| Error::new(Code::Resolve, format!("cannot resolve {server}: {error}"));
        let mut failure = unresolved(io::Error::other("it has no address"));
        for address in lookup_host(server).await.map_err(unresolved)? {
            match self.connect_to(address).await {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = Error::connect(server, &pipe::explain(None, error)),
            }
        }
        Err(failure)
    }

    async fn connect_to(&self, address: SocketAddr) -> io::Result<Stream> {
        let family = usize::from(address.is_ipv6());
        let bind = || {
            Endpoint::bind_with(
                ["0.0.0.0:0", "[::]:0"][family],
                Endpoint::builder().config(self.config.clone()),
            )
        };
        self.endpoints[family]
            .get_or_try_init(bind)
            .await?
            .connect(address)
            .await
    }
}

pub(super) async fn listen(
    address: SocketAddr,
    dialer: Dialer,
    options: Options,
) -> Result<(), Error> {
    let (signals, dialer) = (service::signals()?, Arc::new(dialer));
    let listener = bind(address).map_err(Error::listen(address))?;
    log(format_args!(
        "listening on {}",
        listener.local_addr().map_err(Error::listen(address))?
    ));
    if !address.ip().to_canonical().is_loopback() {
        log(format_args!(
            "warning: anyone who can reach {address} can use the tunnel"
        ));
    }
    let accept = async move || listener.accept().await;
    let refuse = |stream: TcpStream| _ = stream.set_zero_linger();
    service::run(
        signals,
        options,
        accept,
        |stream| serve(stream, dialer.clone()),
        refuse,
    )
    .await;
    Ok(())
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv6() {
        TcpSocket::new_v6()?
    } else {
        TcpSocket::new_v4()?
    };
    // Set SO_REUSEADDR only on Unix. On Windows, it would let another process take the port.
    socket.set_reuseaddr(cfg!(unix))?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

async fn serve(local: TcpStream, dialer: Arc<Dialer>) -> Result<(), Error> {
    local.set_zero_linger().map_err(Error::lost)?;
    // Box the future, so that its memory is freed once the connection is open.
    let remote = Box::pin(dialer.connect()).await?;
    pipe::join(local, remote).await.map_err(Error::lost)
}

pub(super) async fn stdio(dialer: Dialer) -> Result<(), Error> {
    let mut signals = service::signals()?;
    let session = async {
        let mut remote = dialer.connect().await?;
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
