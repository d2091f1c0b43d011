//! An echo server and its clients, each on a current-thread runtime. Without a configuration, both
//! use kernel TCP.

use std::io;
use std::net::SocketAddr;

use aqueduct::Config;
use aqueduct::tokio::{Endpoint, Listener, Stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use crate::MESSAGE;

/// The most requests that are outstanding.
const GROUP: usize = 100;
const ADDRESS: &str = "127.0.0.1:0";

/// Prints the server's address, and serves its connections until they have all ended.
pub(crate) fn serve(config: Option<&Config>, connections: u32) -> io::Result<()> {
    run(async |tasks| {
        if let Some(config) = config {
            let listener = Listener::bind_with(ADDRESS, config).await?;
            println!("{}", listener.local_addr()?);
            for _ in 0..connections {
                tasks.spawn(respond(listener.accept().await?.0));
            }
        } else {
            let listener = TcpListener::bind(ADDRESS).await?;
            println!("{}", listener.local_addr()?);
            for _ in 0..connections {
                tasks.spawn(respond(listener.accept().await?.0));
            }
        }
        Ok(())
    })
}

/// Sends `requests` in all, and checks the responses.
pub(crate) fn request(
    to: SocketAddr,
    config: Option<&Config>,
    connections: u32,
    requests: u32,
) -> io::Result<()> {
    run(async |_| match config {
        Some(config) if connections as usize > GROUP => {
            // A socket for each would exceed the usual limit on descriptors.
            let endpoint =
                Endpoint::bind_with(ADDRESS, Endpoint::builder().config(config.clone())).await?;
            ask(async || endpoint.connect(to).await, connections, requests).await
        }
        Some(config) => {
            ask(
                async || Stream::connect_with(to, config).await,
                connections,
                requests,
            )
            .await
        }
        None => ask(async || TcpStream::connect(to).await, connections, requests).await,
    })
}

/// Runs `start`, and then the tasks that it has spawned.
fn run(start: impl AsyncFnOnce(&mut JoinSet<io::Result<()>>) -> io::Result<()>) -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut tasks = JoinSet::new();
        start(&mut tasks).await?;
        tasks.join_all().await.into_iter().collect()
    })
}

async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = [0; 4_096];
    loop {
        match stream.read(&mut buffer).await? {
            0 => return stream.shutdown().await,
            len => stream.write_all(&buffer[..len]).await?,
        }
    }
}

/// Sends one request on each connection of a group, and then reads the responses. Independent
/// clients would reach the server in batches whose size depends on the machine's load.
async fn ask<S: AsyncRead + AsyncWrite + Unpin>(
    connect: impl AsyncFn() -> io::Result<S>,
    connections: u32,
    requests: u32,
) -> io::Result<()> {
    let (mut streams, mut response) = (Vec::new(), [0; MESSAGE]);
    for _ in 0..connections {
        streams.push(connect().await?);
    }
    for round in 0..requests / connections {
        let request = [round.to_le_bytes()[0]; MESSAGE];
        for group in streams.chunks_mut(GROUP) {
            for stream in &mut *group {
                stream.write_all(&request).await?;
            }
            for stream in group {
                stream.read_exact(&mut response).await?;
                if response != request {
                    return Err(io::Error::other("the response differs from the request"));
                }
            }
        }
    }
    for mut stream in streams {
        stream.shutdown().await?;
        stream.read_to_end(&mut Vec::new()).await?;
    }
    Ok(())
}
