//! Lets a client end the connections that an earlier process on its host has left at the server.
//!
//! The server cannot tell a killed client from a sleeping one, but the client's host can. Each
//! process, or *run*, puts a random ID in its requests, and locks an empty file that is named after
//! it. The system releases a lock only when its process has ended, so a run that is asleep, draining
//! or on another host is never taken for dead.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::sleep;

use super::protocol::RunId;
use crate::backoff::Backoff;
use crate::error::Error;

/// How often the locks of runs that are still alive are tested.
const LOCK_CHECK: Duration = Duration::from_secs(1);
/// The longest pause before the server is asked again.
const RETRY_MAX: Duration = Duration::from_secs(8);

/// The locked file of this process.
pub(super) struct Run {
    pub(super) id: RunId,
    path: PathBuf,
    lock: File,
}

/// The files of the runs with the same host, server and key file that existed when this one began.
pub(super) struct Earlier(Vec<(RunId, PathBuf)>);

impl Run {
    pub(super) fn begin(server: &str, key: Option<&Path>) -> io::Result<(Run, Earlier)> {
        let key = key
            .map(std::path::absolute)
            .transpose()?
            .unwrap_or_default();
        // Hosts may share a home directory, and a network file system drops a sleeping host's locks.
        // An address may lead to another server in another network namespace.
        let scope = format!("{} {server} {}", host_name(), key.display());
        let directory = state_directory().ok_or(io::Error::other("there is no home directory"))?;
        let directory = directory.join("aqueduct-tunnel");
        let explain = |error| io::Error::other(format!("{}: {error}", directory.display()));
        Run::begin_in(&directory, &scope).map_err(explain)
    }

    fn begin_in(directory: &Path, scope: &str) -> io::Result<(Run, Earlier)> {
        let mut builder = DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.recursive(true).create(directory)?;
        let prefix = format!("v1-{:08x}-", crc32fast::hash(scope.as_bytes()));
        let earlier = fs::read_dir(directory)?.flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let id = u128::from_str_radix(name.strip_prefix(&prefix)?, 16).ok()?;
            Some((RunId(id), entry.path()))
        });
        let earlier = Earlier(earlier.collect());
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(io::Error::other)?;
        let id = RunId(u128::from_be_bytes(id));
        let path = directory.join(format!("{prefix}{:032x}", id.0));
        // The file gets its name only once it is locked.
        let file = tempfile::NamedTempFile::new_in(directory)?;
        file.as_file().try_lock()?;
        let lock = file.persist(&path)?;
        Ok((Run { id, path, lock }, earlier))
    }

    /// Removes the file of a run whose connections have all ended.
    pub(super) fn finish(self) {
        drop(self.lock);
        // If the file stays, the next run only asks the server in vain.
        let _ = fs::remove_file(self.path);
    }
}

impl Earlier {
    /// Calls `end` for each run once it is dead, until that succeeds, and then removes its file.
    pub(super) async fn end_all<F>(mut self, end: impl Fn(RunId) -> F)
    where
        F: Future<Output = Result<(), Error>>,
    {
        let mut backoff = Backoff::default();
        while !self.0.is_empty() {
            let Some(index) = self.0.iter().position(|(_, path)| is_unlocked(path)) else {
                sleep(LOCK_CHECK).await;
                continue;
            };
            let (id, path) = self.0.swap_remove(index);
            // The startup check and the connections report why the server cannot be reached.
            while path.exists() && end(id).await.is_err() {
                sleep(backoff.next().min(RETRY_MAX)).await;
            }
            let _ = fs::remove_file(path);
        }
    }
}

/// The lock is shared, so that two processes that test it do not take each other for its owner.
fn is_unlocked(path: &Path) -> bool {
    match File::open(path) {
        Ok(file) => file.try_lock_shared().is_ok(),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

fn state_directory() -> Option<PathBuf> {
    let set = ["STATE_DIRECTORY", "XDG_STATE_HOME", "LOCALAPPDATA"].map(std::env::var_os);
    // systemd separates several directories as `PATH` does.
    let mut first = (set.iter().flatten()).filter_map(|it| std::env::split_paths(it).next());
    let found = first.find(|it| it.is_absolute());
    found.or_else(|| Some(std::env::home_dir()?.join(".local/state")))
}

#[cfg(unix)]
fn host_name() -> String {
    let system = nix::sys::utsname::uname();
    system.map_or(String::new(), |it| it.nodename().to_string_lossy().into())
}

#[cfg(not(unix))]
fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn only_runs_of_the_same_scope_are_ended_until_that_succeeds() {
        let directory = tempfile::tempdir().unwrap();
        let begin = |scope| Run::begin_in(directory.path(), scope).unwrap();
        // The name that a run with the ID 7 has left in version 1 of the format.
        let stored = "v1-40ad90c4-00000000000000000000000000000007";
        File::create(directory.path().join(stored)).unwrap();
        drop(begin("other db:4000 /key"));
        let ((_own, earlier), asked) = (begin("here db:4000 /key"), RefCell::new(Vec::new()));
        let fail_once = async |id| {
            asked.borrow_mut().push(id);
            match asked.borrow().len() {
                1 => Err(Error::other("refused")),
                _ => Ok(()),
            }
        };
        earlier.end_all(fail_once).await;
        assert_eq!(asked.into_inner(), [RunId(7); 2]);
        assert_eq!(directory.path().read_dir().unwrap().count(), 2);
    }
}
