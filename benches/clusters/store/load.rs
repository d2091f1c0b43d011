//! Clients that write 100-byte values in a loop, each in its own session.

use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::msg::tokio::RpcClient;
use aqueduct::msg::{Codec, Postcard};
use aqueduct_kv::{Cmd, Request};
use bytes::Bytes;
use tokio::task::JoinSet;

use crate::Outcome;
use crate::node::WRITE;
use crate::transport::Transport;
use aqueduct_benchkit::now;
use aqueduct_benchkit::statistics::{nanos, per_second, percentile};

/// Returns the writes per second, and their median latency in nanoseconds.
pub(crate) async fn measure(
    transport: Transport,
    leader: SocketAddr,
    clients: usize,
    time: Duration,
) -> Outcome<(u64, u64)> {
    let connector = transport.connector(leader).await?;
    let mut working = JoinSet::new();
    let mut connected = Vec::new();
    for _ in 0..clients {
        connected.push(connector.connect(leader).await?);
    }
    let begin = now();
    for (number, client) in (1_u128..).zip(connected) {
        working.spawn(work(client, number, time));
    }
    let mut times = Vec::new();
    while let Some(worked) = working.join_next().await {
        times.extend(worked??);
    }
    let rate = per_second(u64::try_from(times.len())?, begin.elapsed());
    times.sort_unstable();
    Ok((rate, percentile(&times, 50)))
}

async fn work(client: RpcClient, session: u128, time: Duration) -> Outcome<Vec<u64>> {
    let open = Request::without_session(Cmd::SessionOpen { client: session });
    call(&client, WRITE, Postcard.encode(&open)?).await?;
    let (begin, mut times) = (now(), Vec::new());
    while begin.elapsed() < time {
        // Use the clock, so that the sequence number exceeds those of all earlier rounds.
        let seq = nanos(std::time::UNIX_EPOCH.elapsed()?);
        let put = Cmd::Put {
            key: format!("{session}/{}", times.len() % 100).into(),
            value: vec![b'x'; 100].into(),
            lease: None,
        };
        let request = Request {
            client: session,
            seq,
            ack_below: seq,
            cmd: put,
        };
        let body = Postcard.encode(&request)?;
        let called = now();
        call(&client, WRITE, body).await?;
        times.push(nanos(called.elapsed()));
    }
    Ok(times)
}

/// Makes a call whose response is a success flag. Returns an error if the flag is false.
pub(crate) async fn call(client: &RpcClient, method: u16, body: Bytes) -> Outcome<()> {
    let response = client.call(method, body).await?;
    let is_done: bool = Postcard.decode(&response)?;
    is_done
        .then_some(())
        .ok_or("the leader rejected the request".into())
}
