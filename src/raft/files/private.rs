//! Keeps stored data from the other users of the host. The store and the chain share this.

use std::fs::{File, OpenOptions};
use std::path::Path;

/// Returns options that open a file for reading and writing, and create it with mode 0600.
pub fn private_file() -> OpenOptions {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.read(true).write(true);
    options
}

/// Removes other users' access to a node's files, whose names `is_own` accepts, and to each
/// directory that holds nothing else. The group keeps its access, and a failure is only logged.
pub fn make_private(directory: &Path, is_own: fn(&str) -> bool) {
    #[cfg(unix)]
    unix::restrict(directory, is_own, unix::DEPTH_MAX);
    #[cfg(not(unix))]
    let _ = (directory, is_own);
}

#[cfg(unix)]
mod unix {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    /// The deepest files are a replica's `aside/N-KIND/FILE`. The limit also ends a cycle of links.
    pub(crate) const DEPTH_MAX: u8 = 3;
    const OTHERS: u32 = 0o007;
    /// It marks a directory that is meant to be shared, such as `/tmp`.
    const STICKY: u32 = 0o1000;

    /// Returns whether all that is at or below `path` is the node's own.
    pub(crate) fn restrict(path: &Path, is_own: fn(&str) -> bool, depth: u8) -> bool {
        let Ok(metadata) = path.metadata() else {
            return false;
        };
        let mode = metadata.permissions().mode();
        let mut is_all_own = mode & STICKY == 0;
        if !metadata.is_file() {
            let Some(entries) = fs::read_dir(path).ok().filter(|_| depth > 0) else {
                return false;
            };
            for entry in entries {
                is_all_own &= entry.is_ok_and(|it| {
                    it.file_name().to_str().is_some_and(is_own)
                        && restrict(&it.path(), is_own, depth - 1)
                });
            }
        }
        if is_all_own
            && mode & OTHERS != 0
            && let Err(error) = fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))
        {
            tracing::warn!(path = %path.display(), %error, "cannot remove other users' access");
        }
        is_all_own
    }
}
