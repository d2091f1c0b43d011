//! Makes received files durable in batches, so that many small files share the latency of `fsync`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::failure::Failure;
use super::inbox::Claim;
use super::part::Closed;
use super::place::Place;
use super::pool::in_parallel;
use super::report::Arrival;

/// The maximum number of received files and new directories that are synced in one batch.
pub(super) const BATCH_MAX: usize = 1_024;

/// An entry that is stored, but not yet durable.
#[derive(Default)]
pub(super) struct Change {
    pub(super) index: u64,
    /// Whether the entry has no index and needs no `Done`, as when a verdict has confirmed it.
    pub(super) is_confirmed: bool,
    /// Present if the entry is a file.
    pub(super) arrival: Option<Arrival>,
    /// The partial file, unless the receiver already had an identical file.
    pub(super) written: Option<Box<(Claim, Closed)>>,
    /// The directory that holds the entry. It is synced for an existing entry too, because the
    /// transfer that created the entry may have failed to do so.
    pub(super) directory: Option<Place>,
}

/// Syncs the files and gives them their final names. Returns the result for each change.
pub(super) fn commit(batch: &[Change]) -> Vec<Result<(), Failure>> {
    let files = Vec::from_iter(batch.iter().filter_map(|it| it.written.as_deref()));
    let mut synced = in_parallel(&files, |(claim, part)| claim.sync(part)).into_iter();
    let placed = Vec::from_iter(batch.iter().map(|change| match change.written.as_deref() {
        Some((claim, part)) => {
            synced.next().expect("each file has a result")?;
            claim.place(part)
        }
        None => Ok(()),
    }));
    let directories = BTreeSet::from_iter(batch.iter().filter_map(|it| it.directory.as_ref()));
    let directories = Vec::from_iter(directories);
    let synced = in_parallel(&directories, |place| place.sync_directory());
    let synced = BTreeMap::from_iter(directories.into_iter().zip(synced));
    let result = |(change, placed): (&Change, Result<(), Failure>)| {
        placed?;
        match change
            .directory
            .as_ref()
            .map(|place| (place, &synced[place]))
        {
            Some((place, Err(error))) => {
                let error = io::Error::new(error.kind(), error.to_string());
                Err(Failure::updating(&place.path(), error))
            }
            _ => Ok(()),
        }
    };
    batch.iter().zip(placed).map(result).collect()
}

/// Syncs `directories`, and returns whether all are durable.
pub(super) fn sync_directories(directories: BTreeSet<Place>) -> bool {
    let synced = in_parallel(&Vec::from_iter(directories), Place::sync_directory);
    synced.iter().all(Result::is_ok)
}
