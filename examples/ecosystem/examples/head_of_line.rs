//! Measures head-of-line blocking. Sends the same requests over HTTP/1.1 and HTTP/2, on one
//! connection and on several, without packet loss and with 2% loss.
//!
//! `cargo run --release --example head_of_line` prints the table in README.md. A relay in this
//! process adds 20 ms of delay in each direction, and drops packets using a seeded RNG. The content
//! of every response is checked.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::tokio::{Endpoint, Listener, Stream};
use aqueduct_ecosystem::{Error, pattern};
use aqueduct_testkit::relay::{Cuts, Impairments, Relay};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The number of requests in a run. All of them are ready to send when the run starts.
const REQUESTS: usize = 64;
/// The size of each response, in bytes.
const ANSWER: usize = 64 << 10;
/// The number of connections in the multi-connection cases.
const SEVERAL: usize = 8;
/// The number of runs per case, each with a different seed.
const ROUNDS: u64 = 7;
/// The one-way delay.
const DELAY: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Version {
    Http1,
    Http2,
}

/// The sorted completion times of a run's requests, measured from the start of the run.
type Times = Vec<Duration>;

#[tokio::main]
async fn main() -> Result<(), Error> {
    println!(
        "| loss | HTTP/1.1, 1 connection | HTTP/1.1, {SEVERAL} | HTTP/2, 1 connection | HTTP/2, {SEVERAL} |"
    );
    println!("|---|---|---|---|---|");
    for loss in [0.0, 0.02] {
        let mut cells = Vec::new();
        for (version, connections) in [
            (Version::Http1, 1),
            (Version::Http1, SEVERAL),
            (Version::Http2, 1),
            (Version::Http2, SEVERAL),
        ] {
            let mut rounds = Vec::new();
            for seed in 1..=ROUNDS {
                rounds.push(run(version, connections, loss, seed).await?);
            }
            cells.push(cell(&rounds));
        }
        println!("| {} % | {} |", loss * 100.0, cells.join(" | "));
    }
    println!();
    println!(
        "{REQUESTS} requests at once, {} KiB each, {} ms of round trip; median of {ROUNDS} rounds, seeds 1 to {ROUNDS}: \
         half of the answers / all answers after so many ms",
        ANSWER >> 10,
        2 * DELAY.as_millis(),
    );
    Ok(())
}

/// Formats a table cell: the time until half of the responses had arrived, and until all had. Both
/// are medians over the repetitions of the measurement.
fn cell(rounds: &[Times]) -> String {
    let median = |pick: &dyn Fn(&Times) -> Duration| {
        let mut all: Vec<Duration> = rounds.iter().map(pick).collect();
        all.sort();
        all[all.len() / 2].as_millis()
    };
    let half = median(&|times| times[times.len() / 2]);
    let all = median(&|times| times[times.len() - 1]);
    format!("{half} / {all}")
}

/// Starts a server, sends it all requests through a relay, and returns their completion times.
async fn run(version: Version, connections: usize, loss: f64, seed: u64) -> Result<Times, Error> {
    let listener = Listener::bind("127.0.0.1:0").await?;
    let impairments = Impairments {
        loss,
        delay: DELAY,
        seed,
        ..Impairments::default()
    };
    let relay = Relay::spawn(listener.local_addr()?, impairments, Cuts::default())?;
    let server = tokio::spawn(serve(listener, version));
    // All connections share one UDP socket.
    let endpoint = Endpoint::bind("127.0.0.1:0").await?;
    let mut streams = Vec::new();
    for _ in 0..connections {
        streams.push(endpoint.connect(relay.local_addr()).await?);
    }
    let began = Instant::now();
    let mut clients = JoinSet::new();
    for stream in streams {
        let count = REQUESTS / connections;
        let addr = relay.local_addr();
        clients.spawn(async move {
            match version {
                Version::Http1 => one_after_the_other(stream, addr, count, began).await,
                Version::Http2 => all_at_once(stream, addr, count, began).await,
            }
        });
    }
    let mut times = Times::new();
    while let Some(client) = clients.join_next().await {
        times.extend(client??);
    }
    times.sort();
    assert_eq!(times.len(), REQUESTS);
    server.abort();
    Ok(times)
}

async fn serve(listener: Listener, version: Version) -> Result<(), Error> {
    loop {
        let io = TokioIo::new(listener.accept().await?.0);
        match version {
            Version::Http1 => {
                let serving = hyper::server::conn::http1::Builder::new()
                    .serve_connection(io, service_fn(answer));
                tokio::spawn(serving);
            }
            Version::Http2 => {
                let serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                    .serve_connection(io, service_fn(answer));
                tokio::spawn(serving);
            }
        }
    }
}

async fn answer(_: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    Ok(Response::new(Full::new(pattern(ANSWER).into())))
}

fn request(addr: SocketAddr) -> Result<Request<Empty<Bytes>>, Error> {
    Ok(Request::get(format!("http://{addr}/")).body(Empty::new())?)
}

/// Reads and checks a response, and returns the time elapsed since `began`.
async fn taken(answer: Response<Incoming>, began: Instant) -> Result<Duration, Error> {
    let body = answer.into_body().collect().await?.to_bytes();
    let time = began.elapsed();
    assert!(body == pattern(ANSWER), "another answer");
    Ok(time)
}

/// Sends `count` requests over HTTP/1.1, one at a time.
async fn one_after_the_other(
    stream: Stream,
    addr: SocketAddr,
    count: usize,
    began: Instant,
) -> Result<Times, Error> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let mut times = Times::new();
    for _ in 0..count {
        sender.ready().await?;
        let answer = sender.send_request(request(addr)?).await?;
        times.push(taken(answer, began).await?);
    }
    Ok(times)
}

/// Sends `count` requests over HTTP/2, all at once.
async fn all_at_once(
    stream: Stream,
    addr: SocketAddr,
    count: usize,
    began: Instant,
) -> Result<Times, Error> {
    let builder = http2::Builder::new(TokioExecutor::new());
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let mut requests = JoinSet::new();
    for _ in 0..count {
        let mut sender = sender.clone();
        let request = request(addr)?;
        requests.spawn(async move {
            sender.ready().await?;
            let answer = sender.send_request(request).await?;
            taken(answer, began).await
        });
    }
    let mut times = Times::new();
    while let Some(time) = requests.join_next().await {
        times.push(time??);
    }
    Ok(times)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_http_configuration_gets_all_responses() -> Result<(), Error> {
        tokio::runtime::Runtime::new()?.block_on(async {
            for version in [Version::Http1, Version::Http2] {
                for connections in [1, SEVERAL] {
                    let times = run(version, connections, 0.02, 1).await?;
                    assert_eq!(times.len(), REQUESTS, "{version:?} over {connections}");
                }
            }
            Ok(())
        })
    }
}
