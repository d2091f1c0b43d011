//! Clients that do the same thing again and again.

use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::kv::{Cmd, Request};
use aqueduct::msg::tokio::RpcClient;
use aqueduct::msg::{Codec, Postcard};
use bytes::Bytes;
use tokio::task::JoinSet;

use crate::Outcome;
use crate::carrier::Carrier;
use crate::node::{READ_ALONE, READ_BATCHED, WRITE};
use crate::support::now;
use crate::support::statistics::{nanos, per_second, percentile};

/// What clients do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Load {
    /// 100 bytes, each in a session.
    Write,
    /// So many reads for each call, one after the other.
    ReadBatched(u64),
    ReadAlone(u64),
}

/// How many of them are done a second, and the median time of one, nanoseconds.
pub(crate) async fn measure(
    carrier: Carrier,
    leader: SocketAddr,
    clients: usize,
    time: Duration,
    load: Load,
) -> Outcome<(u64, u64)> {
    let door = carrier.door(leader).await?;
    let mut working = JoinSet::new();
    let mut connected = Vec::new();
    for _ in 0..clients {
        connected.push(door.connect(leader).await?);
    }
    let begin = now();
    for (number, client) in (1_u128..).zip(connected) {
        working.spawn(work(client, number, time, load));
    }
    let mut times = Vec::new();
    while let Some(worked) = working.join_next().await {
        times.extend(worked??);
    }
    let rate = per_second(u64::try_from(times.len())?, begin.elapsed());
    times.sort_unstable();
    Ok((rate, percentile(&times, 50)))
}

async fn work(client: RpcClient, session: u128, time: Duration, load: Load) -> Outcome<Vec<u64>> {
    let open = Request::without_session(Cmd::SessionOpen { client: session });
    if load == Load::Write {
        call(&client, WRITE, Postcard.encode(&open)?).await?;
    }
    let (begin, mut times) = (now(), Vec::new());
    while begin.elapsed() < time {
        // Greater than those of any run before.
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
        let (method, body) = match load {
            Load::Write => (WRITE, Postcard.encode(&request)?),
            Load::ReadBatched(times) => (READ_BATCHED, Postcard.encode(&times)?),
            Load::ReadAlone(times) => (READ_ALONE, Postcard.encode(&times)?),
        };
        let called = now();
        call(&client, method, body).await?;
        times.push(nanos(called.elapsed()));
    }
    Ok(times)
}

async fn call(client: &RpcClient, method: u16, body: Bytes) -> Outcome<()> {
    let answer = client.call(method, body).await?;
    let is_done: bool = Postcard.decode(&answer)?;
    is_done
        .then_some(())
        .ok_or("the leader does not do it".into())
}
