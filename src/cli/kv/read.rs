//! Commands that read keys.

use std::io::{self, IsTerminal, Write};

use aqueduct_kv::{Consistency, Found, KvClient, KvError};
use serde_json::json;

use super::cli::Read;
use crate::cluster::escape::{one_line, one_word};
use crate::cluster::output::{Done, Output, record_json};

const TOO_BUSY: &str = "the keys change faster than this host receives the changes, so they cannot \
    be listed at one revision. Use a longer prefix or --by-page, or run the command closer to the nodes";

pub(crate) async fn run(command: Read, out: Output) -> Done {
    match command {
        Read::Get {
            key,
            raw,
            freshness,
            nodes,
        } => get(&nodes.without_session()?, key, freshness.into(), raw, out).await,
        Read::List {
            prefix,
            keys,
            by_page,
            freshness,
            nodes,
        } => {
            let (client, consistency) = (nodes.without_session()?, freshness.into());
            let print = |found: &Found| print_records(found, keys, out);
            match by_page {
                true => list_pages(&client, prefix, consistency, print).await,
                false => match client.list(prefix, consistency).await {
                    Err(KvError::Compacted) => Err(TOO_BUSY.into()),
                    found => print(&found?),
                },
            }
        }
        Read::Watch {
            prefix,
            after,
            nodes,
        } => watch(&nodes.without_session()?, prefix, after, out).await,
    }
}

/// Prints the value of `key` to standard output. In text mode, the revisions go to standard error.
async fn get(
    client: &KvClient,
    key: String,
    consistency: Consistency,
    raw: bool,
    out: Output,
) -> Done {
    let found = client.find(key, consistency).await?;
    let revision = found.applied_index;
    let Some((key, record)) = found.records.first() else {
        return Err(format!("key not found at revision {revision}").into());
    };
    if raw && !io::stdout().is_terminal() {
        io::stdout().write_all(&record.value)?;
        return Ok(io::stdout().flush()?);
    }
    let mut object = record_json(key, Some(record));
    object["revision"] = revision.into();
    out.print_value(&record.value, object)?;
    if !out.json {
        eprintln!(
            "(written at revision {}, read as of revision {revision})",
            record.mod_rev
        );
    }
    Ok(())
}

async fn list_pages(
    client: &KvClient,
    prefix: String,
    mut consistency: Consistency,
    print: impl Fn(&Found) -> Done,
) -> Done {
    let mut after = None;
    loop {
        let page = client.range(prefix.clone(), after, consistency).await?;
        print(&page)?;
        if !page.has_more {
            return Ok(());
        }
        after = page.records.last().map(|(key, _)| key.clone());
        // Later pages must be at least as recent as this one, whichever node serves them.
        consistency = Consistency::Sequential(page.applied_index);
    }
}

fn print_records(found: &Found, keys: bool, out: Output) -> Done {
    for (key, record) in &found.records {
        let record = (!keys).then_some(record);
        let text = record.map_or_else(|| one_line(key), |it| assignment(key, &it.value));
        let mut object = record_json(key, record);
        object["revision"] = found.applied_index.into();
        out.print_escaped(&text, object)?;
    }
    Ok(())
}

async fn watch(client: &KvClient, prefix: String, after: Option<u64>, out: Output) -> Done {
    let now = client
        .find(prefix.clone(), Consistency::Linearizable)
        .await?;
    let mut at = after.unwrap_or(now.applied_index);
    out.progress(&format!("from revision {at} on"));
    let mut is_waiting = false;
    loop {
        let (events, upto) = match client.watch(prefix.clone(), at).await {
            Err(error @ KvError::Unavailable { .. }) => {
                if !std::mem::replace(&mut is_waiting, true) {
                    out.warn(&format!("{error}; still trying"));
                }
                continue;
            }
            watched => watched?,
        };
        (at, is_waiting) = (upto, false);
        for event in events {
            let change = match &event.record {
                Some(record) => assignment(&event.key, &record.value),
                None => format!("{} is deleted", one_word(&event.key)),
            };
            let mut object = record_json(&event.key, event.record.as_ref());
            object["revision"] = event.rev.into();
            object["deleted"] = json!(event.record.is_none());
            out.print_escaped(&format!("{} {change}", event.rev), object)?;
        }
    }
}

fn assignment(key: &[u8], value: &[u8]) -> String {
    format!("{} = {}", one_word(key), one_line(value))
}
