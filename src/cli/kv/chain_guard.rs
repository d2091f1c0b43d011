//! Prevents a mistyped `kv` command from stopping a chain replication cluster that keeps its
//! configuration and leases in this store.
//!
//! A chain counts as running while a key `chain/NAME/live/LEASE` is attached to the lease `LEASE`.
//! Other keys below `chain/` are not guarded. The configuration of a stopped chain is not guarded
//! either, because recovery needs to delete it.

use std::time::Duration;

use aqueduct_kv::{Consistency, KvClient, KvError};
use tokio::time::Instant;

use super::cli::{Lease, Nodes, Write};
use crate::cluster::output::{Done, Output};

const POLL: Duration = Duration::from_millis(100);

/// Fails if the command would change a running chain's keys or leases.
pub(crate) async fn check_chains(command: &Write, out: Output) -> Done {
    match command {
        Write::Put {
            key, guard, nodes, ..
        }
        | Write::Delete { key, guard, nodes }
        | Write::Cas {
            key, guard, nodes, ..
        }
        | Write::Once {
            key, guard, nodes, ..
        } if !guard.force => check_key(key, nodes, out).await,
        Write::Lease(Lease::Revoke { id, guard, nodes }) if !guard.force => {
            check_lease(*id, nodes).await
        }
        _ => Ok(()),
    }
}

/// Fails if `key` controls a running chain. First waits up to `--timeout` for the replicas' leases
/// to expire, because a lease outlives a killed replica and survives a restore from a backup.
async fn check_key(key: &str, nodes: &Nodes, out: Output) -> Done {
    let Some((name, rest)) = split(key) else {
        return Ok(());
    };
    if rest != "config" && !rest.starts_with("live/") {
        return Ok(());
    }
    let (client, start) = (nodes.without_session()?, Instant::now());
    let (prefix, mut has_warned) = (format!("chain/{name}/live/"), false);
    while find_replica(&client, &prefix, |_| true).await?.is_some() {
        if start.elapsed() >= nodes.timeout() {
            return Err(format!(
                "chain {name} is running, and changing this key can stop it. Stop its replicas \
                 and let their leases end, or use --force"
            )
            .into());
        }
        if !std::mem::replace(&mut has_warned, true) {
            out.warn(&format!(
                "this key controls chain {name}; waiting for its replicas' leases to end"
            ));
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

async fn check_lease(id: u64, nodes: &Nodes) -> Done {
    match find_replica(&nodes.without_session()?, "chain/", |lease| lease == id).await? {
        None => Ok(()),
        Some(name) => Err(format!(
            "lease {id} belongs to a replica of chain {name}, which could serve stale reads after \
             losing it. Stop the replica instead, or use --force"
        )
        .into()),
    }
}

/// Finds the first replica key below `prefix` whose lease satisfies `matches`, and returns the name
/// of its chain.
async fn find_replica(
    client: &KvClient,
    prefix: &str,
    matches: impl Fn(u64) -> bool,
) -> Result<Option<String>, KvError> {
    let mut after = None;
    loop {
        let page = client.range(prefix.to_owned(), after, Consistency::Linearizable);
        let page = page.await?;
        let found = page.records.iter().find_map(|(key, record)| {
            let lease = record.lease.filter(|lease| matches(*lease))?;
            let (name, rest) = split(std::str::from_utf8(key).ok()?)?;
            (rest == format!("live/{lease}")).then(|| name.to_owned())
        });
        after = page.records.last().map(|(key, _)| key.clone());
        if found.is_some() || !page.has_more || after.is_none() {
            return Ok(found);
        }
    }
}

/// Splits `chain/NAME/REST`.
fn split(key: &str) -> Option<(&str, &str)> {
    key.strip_prefix("chain/")?.split_once('/')
}
