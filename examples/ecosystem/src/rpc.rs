//! An echo service with tarpc. Its transport accepts any stream, so only the stream type differs
//! from the TCP version.

use std::net::SocketAddr;

use aqueduct::tokio::{Listener, Stream};
use futures_util::StreamExt;
use tarpc::server::{BaseChannel, Channel};
use tarpc::tokio_serde::formats::Json;
use tarpc::{client, context, serde_transport};
use tokio_util::codec::LengthDelimitedCodec;

use crate::Error;

/// The number of concurrent calls.
const CALLS: usize = 50;

#[tarpc::service]
pub trait Echo {
    /// Returns its argument.
    async fn echo(said: String) -> String;
}

#[derive(Clone)]
struct Wall;

impl Echo for Wall {
    async fn echo(self, _: context::Context, said: String) -> String {
        said
    }
}

/// Serves one client until it disconnects, running each call in its own task.
pub async fn serve(listener: &Listener) -> Result<(), Error> {
    let (stream, _) = listener.accept().await?;
    let framed = LengthDelimitedCodec::builder().new_framed(stream);
    BaseChannel::with_defaults(serde_transport::new(framed, Json::default()))
        .execute(Wall.serve())
        .for_each(|answer| async {
            tokio::spawn(answer);
        })
        .await;
    Ok(())
}

/// Makes concurrent calls of increasing size, and checks the responses.
pub async fn call(addr: SocketAddr) -> Result<(), Error> {
    let stream = Stream::connect(addr).await?;
    let framed = LengthDelimitedCodec::builder().new_framed(stream);
    let transport = serde_transport::new(framed, Json::default());
    let client = EchoClient::new(client::Config::default(), transport).spawn();
    let calls = (0..CALLS).map(|round| {
        let client = client.clone();
        async move {
            let said = "~".repeat(round * 1_000);
            let heard = client.echo(context::current(), said.clone()).await?;
            assert_eq!(heard, said);
            Ok::<(), Error>(())
        }
    });
    futures_util::future::try_join_all(calls).await?;
    Ok(())
}
