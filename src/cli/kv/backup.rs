//! The command that writes a backup to a file or to standard output.

use std::io::{self, IsTerminal};
use std::path::Path;

use aqueduct_kv::{Consistency, KvClient};
use serde_json::json;

use crate::cluster::output::{Done, Output};

pub(super) async fn run(
    client: KvClient,
    file: &Path,
    consistency: Consistency,
    out: Output,
) -> Done {
    if file == Path::new("-") || is_standard_output(file) {
        return to_standard_output(client, consistency, out).await;
    }
    let written = client.backup(file, consistency).await;
    let file = file.display().to_string();
    let revision = written.map_err(|error| format!("cannot back up to {file}: {error}"))?;
    out.print(
        format!("{file} holds revision {revision}"),
        json!({ "file": file, "revision": revision }),
    )
}

async fn to_standard_output(client: KvClient, consistency: Consistency, out: Output) -> Done {
    if io::stdout().is_terminal() {
        return Err("standard output is a terminal; redirect it, or name a file".into());
    }
    let written = client.backup_to(io::stdout(), consistency).await;
    let revision =
        written.map_err(|error| format!("cannot back up to standard output: {error}"))?;
    out.inform(&format!("the backup holds revision {revision}"));
    Ok(())
}

/// Returns whether `path` leads to the open file of standard output, as `/dev/stdout` does. Replacing
/// that file by its name would leave the reader of the output without a backup.
#[cfg(unix)]
fn is_standard_output(path: &Path) -> bool {
    use std::os::fd::AsFd;
    use std::os::unix::fs::MetadataExt;

    let output = io::stdout().as_fd().try_clone_to_owned();
    let output = output.and_then(|it| std::fs::File::from(it).metadata());
    matches!((output, path.metadata()), (Ok(a), Ok(b)) if (a.dev(), a.ino()) == (b.dev(), b.ino()))
}

#[cfg(not(unix))]
fn is_standard_output(_: &Path) -> bool {
    false
}
