//! The commands that read and write keys, and `status`.

use std::io::{self, IsTerminal, Read, Write};

use aqueduct_chain::{ChainClient, ReadFrom, Store, VALUE_BYTES_MAX};
use aqueduct_kv::Expect;
use serde_json::json;

use super::cli::ClientCommand;
use crate::cluster::escape::{message, one_line, one_word, quoted};
use crate::cluster::output::{Done, Escaped, Output, record_json};

pub(crate) async fn run(command: ClientCommand, out: Output) -> Done {
    let written = |rev: u64| {
        out.print(
            format!("written at revision {rev}"),
            json!({ "revision": rev }),
        )
    };
    match command {
        ClientCommand::Put { key, value, target } => {
            let value = value_or_stdin(value)?;
            written(target.connect().await?.put(key, value).await?)
        }
        ClientCommand::Get {
            key,
            from,
            raw,
            target,
        } => {
            let client = target.connect().await?;
            check_member(&client, from)?;
            let record = client.get(key.clone(), from).await?;
            let record = record.ok_or("the key does not exist")?;
            if raw && !io::stdout().is_terminal() {
                io::stdout().write_all(&record.value)?;
                return Ok(io::stdout().flush()?);
            }
            out.print_value(&record.value, record_json(key.as_bytes(), Some(&record)))
        }
        ClientCommand::Delete { key, target } => {
            let existed = target.connect().await?.delete(key).await?;
            let text = if existed {
                "deleted"
            } else {
                "the key did not exist"
            };
            out.print(text, json!({ "deleted": existed }))
        }
        ClientCommand::Cas {
            key,
            expect,
            value,
            target,
        } => {
            let expect = match expect.is_empty() {
                true => Expect::Absent,
                false => Expect::Value(expect.into()),
            };
            let value = Some(value_or_stdin(value)?.into());
            let why = match target.connect().await?.cas(key, expect, value).await? {
                Ok(rev) => return written(rev),
                Err(Some(found)) if found.value.len() > 200 => "holds another value".to_owned(),
                Err(Some(found)) if out.json => format!("holds \"{}\"", one_line(&found.value)),
                Err(Some(found)) => format!("holds {}", quoted(&found.value)),
                Err(None) => "does not exist".to_owned(),
            };
            Err(Escaped(format!("compare-and-swap failed; the key {why}")).into())
        }
        ClientCommand::Status { target } => status(&target.connect().await?, out).await,
    }
}

/// Fails if `from` names a replica that is not a member. The library would silently read from
/// another member instead.
pub(crate) fn check_member(client: &ChainClient<Store>, from: ReadFrom) -> Done {
    match from {
        ReadFrom::Replica(id) if client.chain().members.iter().all(|it| it.id != id) => {
            Err(format!("replica {id} is not a member of the chain").into())
        }
        _ => Ok(()),
    }
}

/// Returns the value, or else reads standard input, stopping just past the size limit.
fn value_or_stdin(value: Option<String>) -> Result<Vec<u8>, String> {
    if let Some(value) = value {
        return Ok(value.into_bytes());
    } else if io::stdin().is_terminal() {
        return Err("give the value as an argument, or redirect standard input".into());
    }
    let mut bytes = Vec::new();
    let read = io::stdin()
        .take(VALUE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes);
    read.map_err(|error| format!("cannot read standard input: {error}"))?;
    Ok(bytes)
}

async fn status(client: &ChainClient<Store>, out: Output) -> Done {
    let (chain, mut failed) = (client.chain(), 0);
    let mut causes = Vec::new();
    for replica in chain.replicas() {
        let (id, role, epoch) = (replica.id, chain.role(replica.lease), chain.epoch);
        let status = client.status(replica).await;
        let is_serving = status.as_ref().is_ok_and(|it| it.is_serving);
        failed += usize::from(role.is_member() && !is_serving);
        let committed = status.as_ref().ok().map(|it| it.committed);
        let problem = match status {
            Ok(status) => status.problem,
            Err(error) => Some(error.to_string()),
        };
        causes.extend(problem.clone().filter(|_| is_serving).map(|it| (id, it)));
        let address = one_word(replica.address.as_bytes());
        let mut text = format!("replica {id} at {address}: {role}, epoch {epoch}");
        text.extend(committed.map(|it| format!(", committed {it}")));
        text.extend(problem.as_ref().map(|it| format!("; {}", message(it))));
        let object = json!({
            "id": id, "address": replica.address, "role": role.to_string(), "epoch": epoch,
            "serving": is_serving, "committed": committed, "problem": problem,
        });
        out.print_escaped(&text, object)?;
    }
    match failed {
        0 => summarize(&causes).map_or(Ok(()), |it| Err(it.into())),
        _ => Err(format!("members not serving: {failed} of {}", chain.members.len()).into()),
    }
}

/// Names every problem, because a replica that merely waits does not know the cause.
fn summarize(causes: &[(u64, String)]) -> Option<String> {
    let named = causes
        .iter()
        .map(|(id, cause)| format!("; replica {id}: {cause}"));
    (!causes.is_empty()).then(|| format!("writes cannot commit{}", String::from_iter(named)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_names_every_cause() {
        assert_eq!(summarize(&[]), None);
        let summary = summarize(&[(1, "it waits".into()), (3, "its disk hangs".into())]);
        let expected = "writes cannot commit; replica 1: it waits; replica 3: its disk hangs";
        assert_eq!(summary.as_deref(), Some(expected));
    }
}
