//! Opens and closes files so that no failed sync goes unnoticed. The store and the chain share this.

#[cfg(any(target_os = "linux", target_os = "android"))]
mod page_cache;

use std::io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;
use std::{fmt, fs, io};

use redb::{Builder, Database, DatabaseError, StorageError};
use tokio::sync::watch;

use crate::files::private::private_file;

/// The pauses between attempts to take a busy file or port double from this, and total 5 s.
const BUSY_PAUSE_MIN: Duration = Duration::from_millis(10);
const BUSY_RETRIES: u32 = 9;

static BEFORE_SYNC: OnceLock<fn(&Path)> = OnceLock::new();

/// Calls `hook` with the path before each sync of a log or a snapshot, so that a test can slow down
/// the disk of one node. Only the first call in a process has an effect.
pub fn intercept_syncs(hook: fn(&Path)) {
    BEFORE_SYNC.get_or_init(|| hook);
}

pub(crate) fn before_sync(path: &Path) {
    BEFORE_SYNC.get().inspect(|hook| hook(path));
}

/// The first failure of a node's files, after which the node must stop. Clones share it, and do not
/// keep a file open.
#[derive(Clone, Debug, Default)]
pub struct DiskFailure(watch::Sender<Option<String>>);

impl DiskFailure {
    /// Records and logs a failure, unless there is one already.
    pub fn set(&self, why: impl fmt::Display) {
        let why = why.to_string();
        let fill = |it: &mut Option<String>| it.is_none() && it.replace(why.clone()).is_none();
        if self.0.send_if_modified(fill) {
            tracing::error!(why, "the disk has failed, so this node stops");
        }
    }

    /// Returns the failure, if there is one.
    pub fn get(&self) -> Option<String> {
        self.0.borrow().clone()
    }

    /// Waits for the failure.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait(&self) -> String {
        // The channel cannot close, because `self` is a sender.
        let _ = self.0.subscribe().wait_for(Option::is_some).await;
        self.get().unwrap_or_default()
    }
}

/// A database that reports a failure of the syncs that close it, which redb's own `Drop` ignores.
#[derive(Debug)]
pub struct OpenDatabase {
    db: Option<Database>,
    name: String,
    failure: DiskFailure,
}

impl OpenDatabase {
    /// Wraps a database. `name` stands for it in the message of a failure.
    pub fn new(db: Database, name: String, failure: DiskFailure) -> Self {
        let db = Some(db);
        OpenDatabase { db, name, failure }
    }
}

impl Deref for OpenDatabase {
    type Target = Database;

    fn deref(&self) -> &Database {
        self.db.as_ref().expect("only `drop` takes it")
    }
}

impl DerefMut for OpenDatabase {
    fn deref_mut(&mut self) -> &mut Database {
        self.db.as_mut().expect("only `drop` takes it")
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.db.take().map(Database::close) {
            self.failure
                .set(format!("{} cannot be closed: {error}", self.name));
        }
    }
}

/// Repeats `open` for up to 5 s while it fails with an error that `is_busy` accepts. A node that was
/// just dropped releases its port and its files a moment later.
///
/// # Errors
/// The last error of `open`.
///
/// # Cancel safety
/// As that of `open`.
pub async fn retry_while_busy<T, E, F: Future<Output = Result<T, E>>>(
    mut open: impl FnMut() -> F,
    is_busy: impl Fn(&E) -> bool,
) -> Result<T, E> {
    for retry in 0..BUSY_RETRIES {
        match open().await {
            Err(error) if is_busy(&error) => {}
            opened => return opened,
        }
        tokio::time::sleep(BUSY_PAUSE_MIN * (1 << retry)).await;
    }
    open().await
}

/// Returns whether an error of redb's I/O means that the file is invalid or truncated.
pub fn is_damage(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
    )
}

/// Creates a directory and its missing parents, with mode 0700, so that they survive a power loss.
///
/// # Errors
/// Any file system error.
pub fn create_directory(path: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing = path.ancestors().take_while(is_missing).count();
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path)?;
    path.ancestors().take(missing).try_for_each(sync_name)
}

/// Makes the creation, renaming or removal of `path` durable.
///
/// # Errors
/// Any file system error.
pub fn sync_name(path: &Path) -> io::Result<()> {
    before_sync(path);
    if cfg!(unix) {
        let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
        fs::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()?;
    } else if path.is_file() {
        // Windows documents no flush of a directory. That of a file includes its metadata.
        fs::File::options().write(true).open(path)?.sync_all()?;
    }
    Ok(())
}

/// Atomically creates an empty database at `path`. If the file exists, ensures instead that all that
/// can be read from it, and every name in its directory, is on the disk.
///
/// redb initializes a new file in two steps, and a crash between them would leave a file that looks
/// corrupt.
///
/// # Errors
/// Any file system error.
pub fn begin_database(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        let file = fs::File::options().read(true).write(true).open(path)?;
        file.sync_all()?;
        #[cfg(any(target_os = "linux", target_os = "android"))]
        page_cache::reconcile(&file)?;
        return sync_name(path);
    }
    let unfinished = path.with_extension("unfinished");
    let _ = fs::remove_file(&unfinished);
    private_file().create_new(true).open(&unfinished)?;
    let begun = Builder::new().create(&unfinished);
    begun
        .and_then(Database::close)
        .map_err(|error| match error {
            DatabaseError::Storage(StorageError::Io(error)) => error,
            error => io::Error::other(error),
        })?;
    fs::rename(&unfinished, path)?;
    // Sync the file's directory entry, or a power loss could remove the file and the vote in it.
    // The directory may be new too, so its own entry is synced next.
    sync_name(path)?;
    match path.parent().map_or(Ok(()), sync_name) {
        // The directory's parent need not be readable, or on a file system that can be written.
        Err(error)
            if matches!(
                error.kind(),
                PermissionDenied | InvalidInput | ReadOnlyFilesystem
            ) =>
        {
            Ok(())
        }
        synced => synced,
    }
}
