//! The receipt file, which lets a commit take one `fsync` instead of two.
//!
//! After a crash, redb treats a one-phase commit with bad checksums as a torn write, and discards
//! it. That is wrong if the commit had completed and was corrupted later. Each durable commit
//! therefore has a number, which is written to the receipt file *after* the `fsync`. If the log's
//! last commit number is below the receipt's, the log has lost acknowledged data. The receipt is
//! not synced, because losing it only disables this check.
//!
//! The file holds `crc32c u32 | version u8 | log ID u64 | commit number u64`, big-endian.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use super::seal::{seal, unseal};
use crate::files::private::private_file;

const VERSION: u8 = 1;

/// Identifies one durable commit of one log file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Serial {
    /// A random ID, which distinguishes this log from a deleted one whose receipt file remains.
    pub(super) log: u64,
    pub(super) commit: u64,
}

#[derive(Debug)]
pub(super) struct Receipt {
    file: File,
    pub(super) path: PathBuf,
}

impl Receipt {
    pub(super) fn beside(log: &Path) -> io::Result<Self> {
        let mut path = log.as_os_str().to_owned();
        path.push(".receipt");
        Ok(Receipt {
            file: private_file().create(true).truncate(false).open(&path)?,
            path: path.into(),
        })
    }

    /// Returns the last commit that is known to be durable, unless the file is empty or corrupt.
    pub(super) fn read(&mut self) -> Option<Serial> {
        let mut bytes = [0; 21];
        self.file.read_exact(&mut bytes).ok()?;
        let (version, log, commit): (u8, [u8; 8], [u8; 8]) = unseal(&bytes).ok()?;
        (version == VERSION).then_some(Serial {
            log: u64::from_be_bytes(log),
            commit: u64::from_be_bytes(commit),
        })
    }

    pub(super) fn write(&mut self, serial: Serial) -> io::Result<()> {
        let fields = (
            VERSION,
            serial.log.to_be_bytes(),
            serial.commit.to_be_bytes(),
        );
        self.file.rewind()?;
        self.file
            .write_all(&seal(&fields).map_err(io::Error::other)?)
    }
}
