//! What a client can ask.

use std::error::Error;
use std::pin::pin;
use std::time::Duration;

use aqueduct_kv::{
    ClientConfig, Consistency, Expect, KvClient, KvError, LockGuard, NodeStatus, WriteOnce,
};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::node::interrupted;
use crate::{CLUSTER, Command, Nodes, learner};

type Done = Result<(), Box<dyn Error>>;

pub(crate) async fn run(command: Command) -> Done {
    match command {
        Command::Get {
            key,
            eventual,
            nodes,
        } => get(key, eventual, &nodes).await,
        Command::Watch { prefix, nodes } => watch(prefix, &nodes).await,
        Command::Status { nodes } => status(&nodes).await,
        Command::Bench {
            clients,
            seconds,
            nodes,
        } => bench(clients, seconds, &nodes).await,
        Command::Put { ref nodes, .. }
        | Command::Delete { ref nodes, .. }
        | Command::Cas { ref nodes, .. }
        | Command::WriteOnce { ref nodes, .. }
        | Command::Lock { ref nodes, .. }
        | Command::Elect { ref nodes, .. }
        | Command::AddLearner { ref nodes, .. }
        | Command::RemoveLearner { ref nodes, .. }
        | Command::ChangeMembership { ref nodes, .. } => {
            let client = connect(nodes).await?;
            let done = write(command, &client).await;
            // Without this it ends by itself, after a minute.
            let _ = client.close().await;
            done
        }
        Command::Node { .. } | Command::Demo { .. } => unreachable!("they are no client's"),
    }
}

/// What has an effect, and so needs a session.
async fn write(command: Command, client: &KvClient) -> Done {
    match command {
        Command::Put { key, value, .. } => {
            println!("written at revision {}", client.put(key, value).await?);
        }
        Command::Delete { key, .. } => match client.delete(key).await? {
            true => println!("deleted"),
            false => println!("the key did not exist"),
        },
        Command::Cas {
            key, expect, value, ..
        } => {
            let expect = match expect.as_str() {
                "" => Expect::Absent,
                expect => Expect::Value(expect.to_owned().into()),
            };
            match client.cas(key, expect, Some(value.into())).await? {
                Ok(rev) => println!("written at revision {rev}"),
                Err(there) => {
                    return Err(
                        format!("compare-and-swap failed; the key holds {}", text(there)).into(),
                    );
                }
            }
        }
        Command::WriteOnce { key, value, .. } => match client.write_once(key, value).await? {
            WriteOnce::Written(rev) => println!("written permanently at revision {rev}"),
            WriteOnce::Already(there) => {
                return Err(
                    format!("the key already exists and holds {}", text(Some(there))).into(),
                );
            }
        },
        Command::Lock { name, ttl, .. } => {
            hold(client.lock(&name, Duration::from_secs(ttl))).await?;
        }
        Command::Elect { name, me, ttl, .. } => {
            hold(client.campaign(&name, me, Duration::from_secs(ttl))).await?;
        }
        Command::AddLearner { id, address, .. } => learner::add(client, id, &address).await?,
        Command::RemoveLearner { id, .. } => {
            client.remove_learner(id).await?;
            println!("node {id} was removed");
        }
        Command::ChangeMembership { voters, .. } => {
            client.change_membership(voters.clone()).await?;
            println!("the voters are now {voters:?}");
        }
        _ => unreachable!("it needs no session"),
    }
    Ok(())
}

fn config(nodes: &Nodes) -> ClientConfig {
    let mut config = ClientConfig::new(CLUSTER);
    config.timeout = Duration::from_secs(nodes.timeout);
    config
}

pub(crate) async fn connect(nodes: &Nodes) -> Result<KvClient, KvError> {
    KvClient::connect(nodes.nodes.clone(), config(nodes)).await
}

fn reader(nodes: &Nodes) -> Result<KvClient, KvError> {
    KvClient::without_session(nodes.nodes.clone(), config(nodes))
}

fn text(record: Option<aqueduct_kv::Versioned>) -> String {
    record.map_or("nothing".into(), |record| {
        String::from_utf8_lossy(&record.value).into_owned()
    })
}

/// The value goes to the standard output, and nothing else does.
async fn get(key: String, eventual: bool, nodes: &Nodes) -> Done {
    let consistency = match eventual {
        true => Consistency::Eventual,
        false => Consistency::Linearizable,
    };
    let found = reader(nodes)?.find(key, consistency).await?;
    let Some((_, record)) = found.records.first() else {
        return Err(format!("key not found at revision {}", found.applied_index).into());
    };
    println!("{}", String::from_utf8_lossy(&record.value));
    let (rev, now) = (record.mod_rev, found.applied_index);
    eprintln!("(written at revision {rev}, read as of revision {now})");
    Ok(())
}

/// Waits for a lock, and holds it until the program is interrupted.
async fn hold(lock: impl Future<Output = Result<LockGuard, KvError>>) -> Done {
    let (mut lock, mut interrupted) = (pin!(lock), pin!(interrupted()));
    let soon = tokio::time::timeout(Duration::from_millis(300), &mut lock);
    let guard = match soon.await {
        Ok(guard) => guard?,
        Err(_) => {
            println!("waiting for the current holder");
            tokio::select! {
                guard = lock => guard?,
                () = &mut interrupted => return Ok(()),
            }
        }
    };
    println!("held, fencing token {}", guard.token());
    tokio::select! {
        () = guard.lease().lost() => Err("the lease expired, so the lock was lost".into()),
        () = interrupted => {
            guard.release().await?;
            println!("released");
            Ok(())
        }
    }
}

async fn watch(prefix: String, nodes: &Nodes) -> Done {
    let client = reader(nodes)?;
    let now = client.range(prefix.clone(), None, Consistency::Linearizable);
    let mut at = now.await?.applied_index;
    println!("from revision {at} on");
    loop {
        let (events, upto) = match client.watch(prefix.clone(), at).await {
            // Nobody answers: somebody will.
            Err(KvError::Unavailable { .. }) => continue,
            watched => watched?,
        };
        for event in events {
            let key = String::from_utf8_lossy(&event.key).into_owned();
            match event.record {
                Some(record) => println!("{} {key} = {}", event.rev, text(Some(record))),
                None => println!("{} {key} is deleted", event.rev),
            }
        }
        at = upto;
    }
}

/// The states of Raft, with the terms, as the nodes see them.
async fn status(nodes: &Nodes) -> Done {
    let client = reader(nodes)?;
    println!("{}", line_of_heads());
    for address in &nodes.nodes {
        match client.status(address).await {
            Ok(status) => println!("{address:<22}{}", line(&status)),
            Err(_) => println!("{address:<22}   - does not answer"),
        }
    }
    Ok(())
}

fn line_of_heads() -> String {
    format!(
        "{:<22}{:>4} {:<10}{:>6}{:>8}{:>10}{:>10}  {:<10}{}",
        "address", "id", "state", "term", "leader", "applied", "snapshot", "majority", "voters"
    )
}

fn line(status: &NodeStatus) -> String {
    let number = |number: Option<u64>| number.map_or("-".into(), |number| number.to_string());
    format!(
        "{:>4} {:<10}{:>6}{:>8}{:>10}{:>10}  {:<10}{:?}",
        status.id,
        status.state,
        status.term,
        number(status.leader),
        status.applied_index,
        number(status.snapshot_index),
        majority(status),
        status.voters
    )
}

/// Whether a leader reaches one; nobody else can tell.
fn majority(status: &NodeStatus) -> &'static str {
    match (status.state.as_str(), status.has_quorum) {
        ("Leader", true) => "yes",
        ("Leader", false) => "no",
        _ => "-",
    }
}

async fn bench(clients: usize, seconds: u64, nodes: &Nodes) -> Done {
    let mut connecting = JoinSet::new();
    for _ in 0..clients {
        let nodes = nodes.clone();
        connecting.spawn(async move { connect(&nodes).await });
    }
    let mut connected = Vec::new();
    while let Some(client) = connecting.join_next().await {
        connected.push(client??);
    }
    let end = deadline(Duration::from_secs(seconds));
    let mut tasks = Vec::new();
    for (number, client) in connected.into_iter().enumerate() {
        tasks.push(tokio::spawn(async move {
            let mut times = Vec::new();
            while !end.elapsed().gt(&Duration::ZERO) {
                let begin = deadline(Duration::ZERO);
                let key = format!("bench/{number}/{}", times.len() % 100);
                client.put(key, vec![b'x'; 100]).await?;
                times.push(begin.elapsed());
            }
            client.close().await?;
            Ok::<_, KvError>(times)
        }));
    }
    let mut times = Vec::new();
    for task in tasks {
        times.extend(task.await??);
    }
    times.sort_unstable();
    let rate = u64::try_from(times.len())? / seconds.max(1);
    let at = |percent: usize| {
        times
            .get(times.len() * percent / 100)
            .copied()
            .unwrap_or_default()
    };
    println!("{rate} writes/s, p50 {:.2?}, p99 {:.2?}", at(50), at(99));
    Ok(())
}

/// So long from now.
pub(crate) fn deadline(after: Duration) -> Instant {
    Instant::now() + after
}
