//! The identity of the process, and its limits.

use std::io;

/// Identifies the process that created a value, without a system call.
#[derive(Debug)]
pub(crate) struct Process(#[cfg(not(model))] forkguard::Guard);

#[cfg(not(model))]
impl Process {
    pub(crate) fn current() -> io::Result<Self> {
        let guard = forkguard::Guard::try_new().map_err(io::Error::other)?;
        Ok(Process(guard))
    }

    /// Whether the calling process is a forked descendant of the process that this value
    /// identifies.
    #[inline]
    pub(crate) fn is_inherited(&self) -> bool {
        self.0.clone().detected_fork()
    }
}

#[cfg(model)]
impl Process {
    pub(crate) fn current() -> io::Result<Self> {
        Ok(Process())
    }

    pub(crate) fn is_inherited(&self) -> bool {
        false
    }
}

/// Returns how many file descriptors the process may open.
pub(crate) fn descriptor_limit() -> usize {
    #[cfg(all(unix, not(model)))]
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    #[cfg(not(all(unix, not(model))))]
    let limit: Option<u64> = None;
    limit.map_or(usize::MAX, |limit| {
        usize::try_from(limit).unwrap_or(usize::MAX)
    })
}
