//! [`LogFile`]: commits to the database, and returns unused space to the file system.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use super::disk::{self, Commit, Write};
use super::error::{CorruptionLocation, OpenError};
use super::open::record;
use super::receipt::{Receipt, Serial};
use super::seal::seal;
use super::sweep::Sweep;
use crate::files::durable::{OpenDatabase, before_sync};

/// This much unused space is tolerated without a compaction.
const SLACK_BYTES: u64 = 16 << 20;
/// A larger log is not compacted, because appends would wait too long.
const COMPACT_BYTES_MAX: u64 = 64 << 20;

/// The database. Only compaction needs exclusive access.
#[derive(Clone, Debug)]
pub(super) struct Db(Arc<RwLock<OpenDatabase>>);

impl Db {
    pub(super) fn new(db: OpenDatabase) -> Self {
        Db(Arc::new(RwLock::new(db)))
    }

    pub(super) fn get(&self) -> RwLockReadGuard<'_, OpenDatabase> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(super) struct LogFile {
    db: Db,
    sweep: Sweep,
    /// The state of a log that is a real file. It is `None` on a custom redb backend, which has no
    /// receipt file to record the last durable commit and uses two-phase commits instead.
    on_disk: Option<OnDisk>,
}

#[derive(Debug)]
struct OnDisk {
    path: PathBuf,
    receipt: Receipt,
    serial: Serial,
}

impl LogFile {
    /// Fails if the log at `path` has lost a commit that its receipt file records as durable.
    pub(super) fn new(db: Db, sweep: Sweep, path: Option<PathBuf>) -> Result<Self, OpenError> {
        let mut file = LogFile {
            db,
            sweep,
            on_disk: None,
        };
        let Some(path) = path else {
            return Ok(file);
        };
        let mut receipt = Receipt::beside(&path)?;
        let stored: Option<Serial> = record(&file.db.get(), disk::SERIAL)?;
        let pair = stored.zip(receipt.read());
        if pair.is_some_and(|(log, receipt)| log.log == receipt.log && log.commit < receipt.commit)
        {
            let what = format!(
                "it lacks its latest commit, which {} records; it is corrupt or an older copy",
                receipt.path.display()
            );
            return Err(OpenError::Corrupt {
                at: CorruptionLocation::File,
                what,
            });
        }
        let serial = stored.unwrap_or_else(|| Serial {
            log: getrandom::u64().unwrap_or(0),
            commit: 0,
        });
        if stored.is_none() {
            // Use a two-phase commit, so that crash recovery never rolls back to a state without
            // the commit number that is compared with the receipt file.
            let writes = [serial_record(serial)?];
            let written = disk::commit(
                &file.db.get(),
                writes.iter(),
                Commit::TwoPhase,
                &mut Sweep::default(),
            );
            written.map_err(std::io::Error::other)?;
        }
        file.on_disk = Some(OnDisk {
            path,
            receipt,
            serial,
        });
        Ok(file)
    }

    pub(super) fn commit<'w>(
        &mut self,
        writes: impl Iterator<Item = &'w Write>,
        durable: bool,
    ) -> Result<(), redb::Error> {
        let (db, sweep) = (self.db.get(), &mut self.sweep);
        let Some(on_disk) = self.on_disk.as_mut().filter(|_| durable) else {
            let mode = if durable {
                Commit::TwoPhase
            } else {
                Commit::Lazy
            };
            return disk::commit(&db, writes, mode, sweep);
        };
        before_sync(&on_disk.path);
        on_disk.serial.commit += 1;
        let serial = serial_record(on_disk.serial)?;
        let writes: Vec<_> = writes.collect();
        disk::commit(
            &db,
            writes.into_iter().chain([&serial]),
            Commit::OnePhase,
            sweep,
        )?;
        Ok(on_disk.receipt.write(on_disk.serial)?)
    }

    /// Does one step of reclaiming disk space, and returns whether more steps remain. `live` is the
    /// size in bytes of the entries that are not purged.
    pub(super) fn reclaim_space(&mut self, live: u64) -> Result<bool, redb::Error> {
        let Some(on_disk) = &self.on_disk else {
            return Ok(false);
        };
        if !self.sweep.is_finished() {
            disk::commit(
                &self.db.get(),
                [&Write::Sweep].into_iter(),
                Commit::Lazy,
                &mut self.sweep,
            )?;
            return Ok(true);
        }
        let len = fs::metadata(&on_disk.path).map_or(0, |file| file.len());
        // redb rounds each value up to a power of two, and grows the file by doubling.
        if live <= COMPACT_BYTES_MAX && len > 4 * live + SLACK_BYTES {
            let mut db = self.db.0.write().unwrap_or_else(PoisonError::into_inner);
            db.compact(redb::CompactionMode::Balanced)?;
        }
        Ok(false)
    }
}

fn serial_record(serial: Serial) -> std::io::Result<Write> {
    Ok(Write::Meta {
        name: disk::SERIAL,
        sealed: seal(&serial).map_err(std::io::Error::other)?,
        durable: true,
    })
}
