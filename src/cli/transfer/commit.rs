//! Makes received files durable in batches, so that many small files share the latency of `fsync`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;

use super::failure::Failure;
use super::inbox::Claim;
use super::part::Closed;
use super::report::Arrival;

/// The maximum number of received files and new directories that are synced in one batch.
pub(super) const BATCH_MAX: usize = 1_024;
/// The maximum number of threads that sync at once. A journaling file system combines concurrent
/// syncs into one commit.
const THREADS_MAX: usize = 16;

pub(super) enum Change {
    /// A file whose digest is verified, with its partial file. The partial file is `None` if the
    /// receiver already had an identical file.
    File(Arrival, Option<Box<(Claim, Closed)>>),
    /// A directory that must be synced because a subdirectory was created in it.
    Directory(PathBuf),
}

/// Syncs the files and gives them their final names, in order. Returns the files that are now
/// durable, and the error that stopped the rest, if any.
pub(super) fn commit(batch: Vec<Change>) -> (Vec<Arrival>, Result<(), Failure>) {
    let (mut files, mut directories) = (Vec::new(), BTreeSet::new());
    for change in batch {
        match change {
            Change::File(arrival, written) => files.push((arrival, written)),
            Change::Directory(path) => _ = directories.insert(path),
        }
    }
    let synced = in_parallel(&files, |(_, written)| match written.as_deref() {
        Some((claim, part)) => part
            .sync(claim.part_path())
            .map_err(|error| Failure::writing(claim.part_path(), error)),
        None => Ok(()),
    });
    let mut arrivals = Vec::new();
    let placed = files
        .into_iter()
        .zip(synced)
        .try_for_each(|((arrival, written), synced)| {
            synced?;
            if let Some((claim, part)) = written.as_deref() {
                claim.place(part)?;
                directories.insert(claim.directory().to_owned());
            }
            arrivals.push(arrival);
            Ok(())
        });
    let sync = |path: &PathBuf| sync_directory(path).map_err(|error| Failure::writing(path, error));
    match in_parallel(&Vec::from_iter(directories), sync)
        .into_iter()
        .collect()
    {
        Ok(()) => (arrivals, placed),
        Err(failure) => (Vec::new(), Err(failure)),
    }
}

fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let shares = items.chunks(items.len().div_ceil(THREADS_MAX).max(1));
        let threads = Vec::from_iter(
            shares.map(|share| scope.spawn(|| Vec::from_iter(share.iter().map(&work)))),
        );
        threads
            .into_iter()
            .flat_map(|it| it.join().expect("syncing does not panic"))
            .collect()
    })
}

/// Syncs `directory`, so that new names in it survive a power failure.
fn sync_directory(directory: &Path) -> io::Result<()> {
    if cfg!(unix) {
        File::open(directory)?.sync_all()
    } else {
        Ok(())
    }
}
