//! Downloads a backup.

use std::io::{self, Seek};
use std::path::Path;
use std::time::Duration;

use aqueduct_raft::internal::Draft;
use aqueduct_rpc::internal::TaskClock;
use aqueduct_rpc::msg::{CallOptions, Codec, Postcard, RpcError};
use tokio::io::AsyncWriteExt;

use super::{KvClient, KvError};
use crate::backup::{MAGIC, origin, verify};
use crate::protocol::{BACKUP, Consistency, NOT_ADMINISTRATOR};

const RETRY_DELAY: Duration = Duration::from_millis(200);

impl KvClient {
    /// Writes a backup of the running cluster to a file, and returns its revision.
    ///
    /// The file is verified and synced before it appears at `path`. It replaces an earlier backup
    /// of the same cluster, but no other file ([`io::ErrorKind::AlreadyExists`]). A restored cluster
    /// counts as another one. On Unix, the file has mode 0600.
    ///
    /// [`Consistency::Eventual`] works without a majority. The client's timeout
    /// limits the search for a node, not the transfer. See [`restore`](crate::restore).
    ///
    /// # Errors
    /// An error of the file system, or one that wraps [`KvError::Unavailable`], or
    /// [`KvError::Invalid`] if the client's key may not take backups.
    ///
    /// # Cancel safety
    /// Cancelling leaves either the old file or the complete new one.
    pub async fn backup(
        &self,
        path: impl AsRef<Path>,
        consistency: Consistency,
    ) -> io::Result<u64> {
        let (router, clock) = (&self.shared.router, TaskClock::start());
        let end = clock.now() + router.timeout();
        let mut draft = Draft::create(path.as_ref(), MAGIC)?;
        let (mut tried, mut why) = (0, Vec::new());
        for address in router.addresses().iter().cycle() {
            tried += 1;
            let mut result = self.download(address, &mut draft, consistency).await?;
            if result.is_ok() {
                let verify = move || {
                    (
                        verify(&draft.file).map_err(|error| error.to_string()),
                        draft,
                    )
                };
                let verified;
                (verified, draft) = tokio::task::spawn_blocking(verify).await?;
                match verified {
                    Ok(0) => result = Err("the node has no data yet".into()),
                    Ok(revision) => {
                        let publish = move || {
                            draft
                                .check_is_successor(origin)
                                .and_then(|()| draft.publish())
                        };
                        tokio::task::spawn_blocking(publish).await??;
                        return Ok(revision);
                    }
                    Err(error) => result = Err(error),
                }
            }
            why.extend(result.err().map(|why| format!("{address}: {why}")));
            why.sort();
            why.dedup();
            if clock.now() >= end {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        let why = why.join("; ");
        Err(io::Error::other(KvError::Unavailable { tried, why }))
    }

    /// Downloads a backup from one node. The outer error is a local I/O error. The inner error
    /// concerns only that node, so the caller may try another.
    async fn download(
        &self,
        address: &str,
        draft: &mut Draft,
        consistency: Consistency,
    ) -> io::Result<Result<(), String>> {
        draft.file.set_len(0)?;
        draft.file.rewind()?;
        let mut file = tokio::fs::File::from_std(draft.file.try_clone()?);
        let request = Postcard.encode(&consistency).map_err(io::Error::other)?;
        let started = async {
            let client = self.shared.router.connect(address).await?;
            let (mut writer, reader) = client.call_streaming(BACKUP, &CallOptions::default())?;
            // If sending fails, reading the response reports the error too.
            let _ = writer.send(request).await;
            writer.finish();
            Ok::<_, RpcError>(reader)
        };
        let mut reader = match started.await {
            Ok(reader) => reader,
            Err(error) => return Ok(Err(error.to_string())),
        };
        loop {
            match reader.next_chunk().await {
                Ok(Some(chunk)) => file.write_all(&chunk).await?,
                Err(RpcError::Remote(status)) if status.code == NOT_ADMINISTRATOR => {
                    let refusal = KvError::Invalid(status.text);
                    return Err(io::Error::new(io::ErrorKind::PermissionDenied, refusal));
                }
                ended => {
                    file.flush().await?;
                    return Ok(ended.map(drop).map_err(|error| error.to_string()));
                }
            }
        }
    }
}
