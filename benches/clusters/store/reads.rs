//! Measures how much concurrent linearizable reads gain from sharing leadership confirmations.
//!
//! This runs only over `RaftNet`. openraft creates new clients for each confirmation, so the
//! benchmark's own minimal Raft network would reconnect every time.

use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::msg::tokio::RpcClient;
use aqueduct::msg::{Codec, Postcard};
use aqueduct_kv::KvTypes;
use aqueduct_raft::ReadBatcher;
use openraft::Raft;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::Outcome;
use crate::load::call;
use crate::transport::Transport;
use aqueduct_benchkit::now;
use aqueduct_benchkit::statistics::{Samples, per_second, print_table, ratio};

/// The method for a read. The request is a [`Confirmation`], and the response is a success flag.
pub(crate) const READ: u16 = 4;

const CLIENTS: usize = 64;

/// How a read confirms that its node is the leader.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Confirmation {
    Unbatched,
    Batched,
    /// The read skips the confirmation. This gives the highest rate that batching could reach.
    Skipped,
}

/// The server side of reads.
#[derive(Clone)]
pub(crate) struct Reads {
    raft: Raft<KvTypes>,
    batcher: ReadBatcher<KvTypes>,
}

impl Reads {
    pub(crate) fn new(raft: Raft<KvTypes>) -> Self {
        let batcher = ReadBatcher::new(raft.clone());
        Reads { raft, batcher }
    }

    /// Confirms leadership, and returns whether a read that starts now may be served.
    pub(crate) async fn confirm(&self, how: Confirmation) -> bool {
        match how {
            Confirmation::Unbatched => self.raft.ensure_linearizable().await.is_ok(),
            Confirmation::Batched => self.batcher.linearizable().await.is_ok(),
            Confirmation::Skipped => true,
        }
    }
}

#[derive(Clone)]
enum Client {
    /// A client that runs as a task in the leader's process, so it reads without RPC.
    Local(Reads),
    Remote(RpcClient),
}

impl Client {
    /// Reads in a loop for `time`, and returns the number of reads.
    async fn work(self, how: Confirmation, time: Duration) -> Outcome<u64> {
        let (begin, mut count) = (now(), 0);
        while begin.elapsed() < time {
            match &self {
                Client::Local(reads) if reads.confirm(how).await => {}
                Client::Local(_) => return Err("the leader is not confirmed".into()),
                Client::Remote(client) => call(client, READ, Postcard.encode(&how)?).await?,
            }
            count += 1;
        }
        Ok(count)
    }
}

/// Returns the total reads per second of all clients.
async fn rate(clients: &[Client], how: Confirmation, time: Duration) -> Outcome<u64> {
    let begin = now();
    let working: JoinSet<_> = clients
        .iter()
        .map(|it| it.clone().work(how, time))
        .collect();
    let count: Outcome<u64> = working.join_all().await.into_iter().sum();
    Ok(per_second(count?, begin.elapsed()))
}

async fn row(
    name: &str,
    clients: &[Client],
    rounds: usize,
    time: Duration,
) -> Outcome<Vec<String>> {
    let [mut unbatched, mut batched, mut skipped] = <[Samples; 3]>::default();
    let are_remote = matches!(clients, [Client::Remote(_), ..]);
    for _ in 0..rounds {
        unbatched.add(rate(clients, Confirmation::Unbatched, time).await?);
        batched.add(rate(clients, Confirmation::Batched, time).await?);
        if are_remote {
            skipped.add(rate(clients, Confirmation::Skipped, time).await?);
        }
    }
    let show = |rates: &Samples| rates.show(|rate| rate.to_string());
    let gain = |rates: &Samples| [show(rates), ratio(rates.median(), unbatched.median())];
    let mut row = vec![name.to_owned(), show(&unbatched)];
    row.extend(gain(&batched));
    if are_remote {
        row.extend(gain(&skipped));
    }
    Ok(row)
}

/// Measures reads on `leader`, whose address is `at`.
pub(crate) async fn run(
    leader: Raft<KvTypes>,
    at: SocketAddr,
    rounds: usize,
    time: Duration,
) -> Outcome<()> {
    let connector = Transport::Store.connector(at).await?;
    let mut remote = Vec::new();
    for _ in 0..CLIENTS {
        remote.push(Client::Remote(connector.connect(at).await?));
    }
    let local = Client::Local(Reads::new(leader));
    let mut rows = Vec::new();
    for (name, clients) in [
        ("in the leader's process", vec![local; CLIENTS]),
        ("on one connection", vec![remote[0].clone(); CLIENTS]),
        ("on a connection each", remote),
    ] {
        rows.push(row(name, &clients, rounds, time).await?);
    }
    let title = format!("reads/s of {CLIENTS} clients");
    let head = [
        &title,
        "unbatched",
        "batched",
        "ratio",
        "unconfirmed",
        "ratio",
    ];
    print_table(&head, &rows);
    Ok(())
}
