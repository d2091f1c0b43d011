//! Commands that change keys, leases and locks.

use std::error::Error;
use std::io::{self, IsTerminal, Read};
use std::pin::pin;
use std::time::Duration;

use aqueduct_kv::{
    Answer, Cmd, Expect, KvClient, KvError, Limits, LockGuard, Versioned, WriteOnce,
};
use serde_json::json;

use super::chain_guard::check_chains;
use super::cli::{Lease, Nodes, Write};
use super::refusal::with_refusal;
use crate::cluster::escape::quoted;
use crate::cluster::output::{Done, Escaped, Output};
use crate::signals;

pub(crate) async fn run(command: Write, out: Output) -> Done {
    check_chains(&command, out).await?;
    let written = |rev: u64, how| {
        out.print(
            format!("written {how}at revision {rev}"),
            json!({ "revision": rev }),
        )
    };
    match command {
        Write::Put {
            key,
            value,
            lease,
            nodes,
            ..
        } => {
            let (key, value) = (key.into(), value_or_stdin(value)?.into());
            match execute(&nodes, Cmd::Put { key, value, lease }).await? {
                Answer::Written { rev } => written(rev, ""),
                _ => Err(KvError::Nonsense.into()),
            }
        }
        Write::Delete { key, nodes, .. } => {
            let existed = in_session(&nodes, async |it| Ok(it.delete(key).await?)).await?;
            let text = if existed {
                "deleted"
            } else {
                "the key did not exist"
            };
            out.print(text, json!({ "deleted": existed }))
        }
        Write::Cas {
            key,
            expect,
            value,
            nodes,
            ..
        } => {
            let expect = if expect.is_empty() {
                Expect::Absent
            } else {
                Expect::Value(expect.into())
            };
            let value = Some(value_or_stdin(value)?.into());
            match in_session(&nodes, async |it| Ok(it.cas(key, expect, value).await?)).await? {
                Ok(rev) => written(rev, ""),
                Err(found) => Err(holds("compare-and-swap failed; the key", found, out).into()),
            }
        }
        Write::Once {
            key, value, nodes, ..
        } => {
            let value = value_or_stdin(value)?;
            match in_session(&nodes, async |it| Ok(it.write_once(key, value).await?)).await? {
                WriteOnce::Written(rev) => written(rev, "permanently "),
                WriteOnce::Already(found) => {
                    Err(holds("the key already exists and", Some(found), out).into())
                }
            }
        }
        Write::Lock { name, ttl, nodes } => {
            let ttl = Duration::from_secs(ttl);
            in_session(&nodes, async |it| hold(it.lock(&name, ttl), out).await).await
        }
        Write::Elect {
            name,
            me,
            ttl,
            nodes,
        } => {
            let ttl = Duration::from_secs(ttl);
            in_session(&nodes, async |it| {
                hold(it.campaign(&name, me, ttl), out).await
            })
            .await
        }
        Write::Lease(command) => lease(command, out).await,
    }
}

async fn lease(command: Lease, out: Output) -> Done {
    match command {
        Lease::Grant { ttl, nodes } => {
            let ttl_ms = ttl.saturating_mul(1_000);
            match execute(&nodes, Cmd::LeaseGrant { ttl_ms }).await? {
                Answer::Granted { id } => out.print(id.to_string(), json!({ "lease": id })),
                _ => Err(KvError::Nonsense.into()),
            }
        }
        Lease::Renew { id, nodes } => {
            let client = nodes.without_session()?;
            let renewed = client.renew_lease(id).await;
            renewed.map_err(|error| with_refusal(error.into(), &client))?;
            out.print("renewed", json!({ "lease": id }))
        }
        Lease::Revoke { id, nodes, .. } => {
            match execute(&nodes, Cmd::LeaseRevoke { id, term: None }).await? {
                Answer::Revoked { ended: true } => out.print("revoked", json!({ "lease": id })),
                _ => Err(KvError::NotHeld.into()),
            }
        }
    }
}

async fn execute(nodes: &Nodes, cmd: Cmd) -> Result<Answer, Box<dyn Error>> {
    in_session(nodes, async |client| Ok(client.execute(cmd).await?)).await
}

async fn in_session<T>(
    nodes: &Nodes,
    work: impl AsyncFnOnce(&KvClient) -> Result<T, Box<dyn Error>>,
) -> Result<T, Box<dyn Error>> {
    let client = nodes.connect().await?;
    let result = work(&client).await;
    let result = result.map_err(|error| with_refusal(error, &client));
    if result.as_ref().is_err_and(|error| error.is::<LockLost>()) {
        // The next holder starts in a tenth of the TTL, so neither the message nor the exit may
        // wait for the cluster.
        aqueduct::set_exit_drain(Duration::ZERO);
        return result;
    }
    // Close the session now. If that fails, the session expires after a minute.
    let _ = tokio::time::timeout(Duration::from_secs(2), client.close()).await;
    result
}

fn value_or_stdin(value: Option<String>) -> Result<Vec<u8>, Box<dyn Error>> {
    if let Some(value) = value {
        return Ok(value.into());
    }
    if io::stdin().is_terminal() {
        return Err("give the value as an argument, or redirect standard input".into());
    }
    let (limit, mut value) = (Limits::default().value_bytes, Vec::new());
    let read = io::stdin()
        .take(u64::try_from(limit)? + 1)
        .read_to_end(&mut value);
    if read.map_err(|error| format!("cannot read standard input: {error}"))? > limit {
        return Err(
            format!("standard input exceeds the limit of {limit} bytes for a value").into(),
        );
    }
    Ok(value)
}

/// Builds the error message "START holds VALUE" from the text in `start` and the record's value.
/// With `--json`, the value is not quoted or shortened.
fn holds(start: &str, record: Option<Versioned>, out: Output) -> Escaped {
    let value = record.map_or("nothing".into(), |record| {
        let (text, quoted) = (
            String::from_utf8_lossy(&record.value),
            quoted(&record.value),
        );
        let is_plain = quoted == format!("\"{text}\"") && !matches!(&*text, "" | "nothing");
        match out.json || is_plain {
            true => text.into_owned(),
            false => quoted,
        }
    });
    Escaped(format!("{start} holds {value}"))
}

#[derive(Debug, thiserror::Error)]
#[error("the lease expired, so the lock was lost")]
struct LockLost;

/// Waits for a lock, and holds it until the program is interrupted.
async fn hold(lock: impl Future<Output = Result<LockGuard, KvError>>, out: Output) -> Done {
    let (mut lock, mut signals) = (pin!(lock), signals::drain()?);
    let soon = tokio::time::timeout(Duration::from_millis(300), &mut lock);
    let guard = match soon.await {
        Ok(guard) => guard?,
        Err(_) => {
            out.progress("waiting for the current holder");
            tokio::select! {
                guard = lock => guard?,
                () = signals.wait() => {
                    aqueduct::set_exit_drain(signals::EXIT_DRAIN);
                    return Ok(());
                }
            }
        }
    };
    let token = guard.token();
    out.print(
        format!("held, fencing token {token}"),
        json!({ "held": true, "token": token }),
    )?;
    tokio::select! {
        () = guard.lease().lost() => Err(LockLost.into()),
        () = signals.wait() => {
            guard.release().await?;
            out.print("released", json!({ "held": false, "token": token }))
        }
    }
}
