//! Opens the log in a node's directory.

pub(crate) mod restore;

use std::io;
use std::path::Path;

use crate::admission::identity::PeerIdentity;
use crate::directory::restore::{LOG, UNFINISHED};
use crate::files::durable::create_directory;
use crate::log::{OpenError, RedbLog};
use crate::types::StandardTypes;

/// Why a directory has no usable log.
#[derive(Debug)]
pub enum DirectoryError<E> {
    /// A restore or a recovery was interrupted.
    Unfinished,
    /// It has a state, but its log is missing or empty.
    MissingLog,
    /// The directory or the log cannot be opened.
    Log(OpenError),
    /// The state cannot be read.
    State(E),
}

impl<E> From<io::Error> for DirectoryError<E> {
    fn from(error: io::Error) -> Self {
        DirectoryError::Log(error.into())
    }
}

/// Opens the log, which checks the directory's owner, so call it before anything else is created there.
/// A missing log is created, unless `has_state` finds data that it must have belonged to. This blocks.
///
/// The log does not decode its entries again, so they must have been checked before they were proposed.
///
/// # Errors
/// See [`DirectoryError`].
pub fn open_log<C: StandardTypes, E>(
    directory: &Path,
    me: &PeerIdentity,
    has_state: impl FnOnce() -> Result<bool, E>,
) -> Result<RedbLog<C>, DirectoryError<E>> {
    if directory.join(UNFINISHED).try_exists()? {
        return Err(DirectoryError::Unfinished);
    }
    create_directory(directory)?;
    let path = directory.join(LOG);
    let has_log = path.metadata().is_ok_and(|it| it.len() > 0);
    if !has_log && has_state().map_err(DirectoryError::State)? {
        return Err(DirectoryError::MissingLog);
    }
    let mut log = RedbLog::open(path, me).map_err(DirectoryError::Log)?;
    log.checks_entries = false;
    Ok(log)
}
