//! Downloads a backup.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;
use std::time::Duration;

use aqueduct_raft::internal::{Draft, Scratch};
use aqueduct_rpc::internal::TaskClock;
use aqueduct_rpc::msg::{CallOptions, Postcard, RpcError};
use tokio::io::AsyncWriteExt;

use super::connections::CallError;
use super::{KvClient, KvError};
use crate::backup::{MAGIC, origin, verify};
use crate::protocol::{BACKUP, Consistency, NOT_ADMINISTRATOR};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How many failed transfers start the timeout again. Without a limit, a node that fails each one
/// would keep a backup running for ever.
const RESTARTS_MAX: u32 = 8;

/// The reason why one node has delivered no backup.
struct Failure {
    why: String,
    stage: Stage,
}

/// How far an attempt has come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Unreached,
    OtherFounding,
    Refused,
    /// The node has accepted the request, so the time did not go into the lookup.
    Accepted,
}

impl KvClient {
    /// Writes a backup of the running cluster to a file, and returns its revision.
    ///
    /// The file is verified and synced before it appears at `path`. It replaces an earlier backup
    /// of the same cluster, but no other file ([`io::ErrorKind::AlreadyExists`]). A restored cluster
    /// counts as another one. A symbolic link is followed. On Unix, the file has mode 0600.
    ///
    /// [`Consistency::Eventual`] works without a majority. The client's timeout
    /// limits the lookup of a node, not the transfer. If a transfer fails, the lookup and its
    /// timeout start again, up to eight times. See [`restore`](crate::restore).
    ///
    /// # Errors
    /// An error of the file system, or one that wraps [`KvError::Unavailable`],
    /// [`KvError::OtherFounding`], or [`KvError::Invalid`] if the client's key may not take backups.
    ///
    /// # Cancel safety
    /// Cancelling leaves either the old file or the complete new one.
    pub async fn backup(
        &self,
        path: impl AsRef<Path>,
        consistency: Consistency,
    ) -> io::Result<u64> {
        let draft = Draft::create(path.as_ref(), MAGIC)?;
        let revision = self.fetch(draft.file(), consistency).await?;
        let publish = move || {
            draft
                .check_is_successor(origin)
                .and_then(|()| draft.publish())
        };
        tokio::task::spawn_blocking(publish).await??;
        Ok(revision)
    }

    /// Like [`KvClient::backup`], but writes to `output`, on a thread that may block.
    ///
    /// The backup is first stored in [`std::env::temp_dir`] and verified, so `output` gets nothing
    /// of a transfer that fails.
    ///
    /// # Errors
    /// As [`KvClient::backup`], or an error of `output`.
    ///
    /// # Cancel safety
    /// Once the writing to `output` has begun, it continues in the background.
    pub async fn backup_to(
        &self,
        mut output: impl Write + Send + 'static,
        consistency: Consistency,
    ) -> io::Result<u64> {
        let directory = std::env::temp_dir();
        let mut scratch = Scratch::beside(&directory.join("aqueduct-backup")).map_err(|error| {
            let text = format!("cannot create a file in {}: {error}", directory.display());
            io::Error::new(error.kind(), text)
        })?;
        let revision = self.fetch(&scratch.file, consistency).await?;
        let copy = move || {
            // The closure must own all of `scratch`, which removes the file.
            let scratch = &mut scratch;
            scratch.file.rewind()?;
            io::copy(&mut scratch.file, &mut output)?;
            output.flush()
        };
        tokio::task::spawn_blocking(copy).await??;
        Ok(revision)
    }

    /// Fills `file` with a verified backup from any node, and returns its revision.
    async fn fetch(&self, file: &File, consistency: Consistency) -> io::Result<u64> {
        let (router, clock) = (&self.shared.router, TaskClock::start());
        let mut end = clock.now() + router.timeout();
        let (mut tried, mut restarts, mut why) = (0, 0, BTreeSet::new());
        let mut furthest = (Stage::Unreached, String::new());
        for address in router.addresses().iter().cycle() {
            tried += 1;
            let result = match self.download(address, file, consistency).await? {
                Ok(()) => check(file.try_clone()?).await?,
                Err(failure) => Err(failure),
            };
            let failure = match result {
                Ok(revision) => return Ok(revision),
                Err(failure) => failure,
            };
            why.insert(format!("{address}: {}", failure.why));
            furthest = furthest.max((failure.stage, address.clone()));
            if failure.stage == Stage::Accepted && restarts < RESTARTS_MAX {
                (end, restarts) = (clock.now() + router.timeout(), restarts + 1);
            } else if clock.now() >= end {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        let why = Vec::from_iter(why).join("; ");
        Err(io::Error::other(match furthest {
            (Stage::OtherFounding, address) => KvError::OtherFounding { address },
            _ => KvError::Unavailable { tried, why },
        }))
    }

    /// Downloads a backup from one node. The outer error is a local I/O error. The inner error
    /// concerns only that node, so the caller may try another.
    async fn download(
        &self,
        address: &str,
        mut file: &File,
        consistency: Consistency,
    ) -> io::Result<Result<(), Failure>> {
        file.set_len(0)?;
        file.rewind()?;
        let mut file = tokio::fs::File::from_std(file.try_clone()?);
        let request = Postcard
            .encode_unchecked(&consistency)
            .map_err(io::Error::other)?;
        let started = async {
            let client = self.shared.router.connect(address).await?;
            let (mut writer, reader) = client.call_streaming(BACKUP, &CallOptions::default())?;
            // If sending fails, reading the response reports the error too.
            let _ = writer.send(request).await;
            writer.finish();
            Ok::<_, CallError>(reader)
        };
        let mut reader = match started.await {
            Ok(reader) => reader,
            Err(error @ CallError::OtherFounding) => {
                return Ok(Err(Failure::new(error, Stage::OtherFounding)));
            }
            Err(error) => return Ok(Err(Failure::new(error, Stage::Unreached))),
        };
        let mut stage = Stage::Refused;
        let ended = loop {
            match reader.next_chunk().await {
                Ok(Some(chunk)) => file.write_all(&chunk).await?,
                Ok(None) => break Ok(()),
                Err(RpcError::Remote(status)) if status.code == NOT_ADMINISTRATOR => {
                    let refusal = KvError::Invalid(status.text);
                    return Err(io::Error::new(io::ErrorKind::PermissionDenied, refusal));
                }
                Err(error @ RpcError::Remote(_)) => break Err(Failure::new(error, stage)),
                // A node sends nothing while it exports its state, which can take long too.
                Err(error) => break Err(Failure::new(error, Stage::Accepted)),
            }
            stage = Stage::Accepted;
        };
        file.flush().await?;
        Ok(ended)
    }
}

impl Failure {
    fn new(why: impl ToString, stage: Stage) -> Self {
        let why = why.to_string();
        Failure { why, stage }
    }
}

/// Verifies a downloaded backup, and returns its revision.
async fn check(file: File) -> io::Result<Result<u64, Failure>> {
    Ok(
        match tokio::task::spawn_blocking(move || verify(&file)).await? {
            Ok(0) => Err(Failure::new("the node has no data yet", Stage::Refused)),
            Ok(revision) => Ok(revision),
            Err(error) => Err(Failure::new(error, Stage::Accepted)),
        },
    )
}
