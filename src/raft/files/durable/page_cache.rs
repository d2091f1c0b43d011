//! Makes the reads of a database return what its disk holds.
//!
//! After a failed sync, Linux keeps the unwritten pages in its cache as clean ones, and reports no
//! error to the next process. Without those pages the file is as after a power loss, from which
//! redb recovers. But ext4 may then fail to read their blocks until it is mounted again, so they
//! are written once more before they are dropped.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Bound::Unbounded;
use std::os::unix::fs::FileExt;

use redb::StorageBackend;
use redb::backends::FileBackend;
use rustix::fs::{Advice, fadvise};

/// The bytes that are compared at a time. The cache drops only whole huge pages.
const CHUNK_BYTES: usize = 2 << 20;

/// The file must be synced, because only clean pages can be dropped. A sound file is not written.
pub(super) fn reconcile(file: &File) -> io::Result<()> {
    let lock = FileBackend::new(file.try_clone()?);
    // Never write under a running node. Opening the database reports why the lock was refused.
    if matches!(lock.try_lock_range(Unbounded, Unbounded), Ok(true)) {
        let written = write_missing(file);
        written.and(lock.close().map_err(io::Error::from))?;
    }
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

fn write_missing(file: &File) -> io::Result<()> {
    let len = file.metadata()?.len();
    for offset in (0..len).step_by(CHUNK_BYTES) {
        let bytes = (len - offset).min(CHUNK_BYTES as u64);
        let read = || {
            let mut chunk = vec![0; bytes as usize];
            file.read_exact_at(&mut chunk, offset).ok().map(|()| chunk)
        };
        // An unreadable block may be unused. If it is not, redb's own read fails.
        let Some(cached) = read() else { continue };
        fadvise(file, offset, NonZeroU64::new(bytes), Advice::DontNeed)?;
        if read().as_ref() != Some(&cached) {
            file.write_all_at(&cached, offset)?;
            file.sync_data()?;
        }
    }
    Ok(())
}
