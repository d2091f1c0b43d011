//! The identity of a network namespace.
//!
//! On Linux each thread has its own namespace, and a socket stays in the one where it was opened.
//! Any thread may drive a connection, so a thread must check that it is in the connection's
//! namespace before it opens a socket for that connection.

/// A network namespace. It is unknown on other systems, and without `/proc` or nsfs.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Namespace(Option<u64>);

impl Namespace {
    /// Returns the namespace of the calling thread.
    #[cfg(all(target_os = "linux", not(model)))]
    pub(crate) fn current() -> Self {
        use std::fs;
        use std::os::unix::fs::MetadataExt;
        use std::sync::LazyLock;

        const LINK: &str = "/proc/thread-self/ns/net";
        // Only an inode of nsfs identifies a namespace. In earlier releases of gVisor, the link
        // stays within procfs, and has another inode for each thread.
        static LACKS_NSFS: LazyLock<bool> = LazyLock::new(|| {
            let both = fs::metadata(LINK).ok().zip(fs::symlink_metadata(LINK).ok());
            both.is_some_and(|(target, link)| target.dev() == link.dev())
        });
        if *LACKS_NSFS {
            return Namespace(None);
        }
        // The link reads `net:[INODE]` (namespaces(7)).
        let link = fs::read_link(LINK).unwrap_or_default();
        let inode = link.to_str().and_then(|it| it.split(['[', ']']).nth(1));
        Namespace(inode.and_then(|it| it.parse().ok()))
    }

    #[cfg(not(all(target_os = "linux", not(model))))]
    pub(crate) fn current() -> Self {
        Namespace(None)
    }

    /// Like [`Namespace::current`], once the library has started its threads.
    ///
    /// A thread needs `CAP_SYS_ADMIN` to change its namespace. It can gain that only in a new user
    /// namespace, which a process with several threads cannot enter (unshare(2), setns(2)). So a
    /// thread without it keeps its namespace until it forks.
    #[cfg(all(target_os = "linux", not(model)))]
    pub(crate) fn current_among_threads() -> Self {
        use rustix::thread::{CapabilitySet, capabilities};

        use super::process::UntilFork;

        thread_local!(static FIXED: UntilFork<Option<Namespace>> = const { UntilFork::new() });
        let fixed = UntilFork::get(&FIXED, || {
            let may_move = capabilities(None)
                .ok()?
                .permitted
                .contains(CapabilitySet::SYS_ADMIN);
            (!may_move).then(Namespace::current)
        });
        fixed.unwrap_or_else(Namespace::current)
    }

    #[cfg(not(all(target_os = "linux", not(model))))]
    pub(crate) fn current_among_threads() -> Self {
        Namespace::current()
    }

    /// Returns a number that identifies the namespace, if it is known.
    pub(crate) fn id(self) -> Option<u64> {
        self.0
    }

    /// Whether the calling thread is in this namespace. Also true if this namespace or the thread's
    /// is unknown.
    pub(crate) fn is_current(self) -> bool {
        let both = self.0.zip(Namespace::current().0);
        both.is_none_or(|(own, current)| own == current)
    }
}

#[cfg(all(test, target_os = "linux", not(model)))]
mod tests {
    use nix::sched::{CloneFlags, unshare};
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    use super::*;

    #[test]
    fn only_a_thread_that_cannot_move_remembers_its_namespace() {
        let without_privilege = || {
            let mut sets = capabilities(None).unwrap();
            sets.effective.remove(CapabilitySet::SYS_ADMIN);
            sets.permitted.remove(CapabilitySet::SYS_ADMIN);
            set_capabilities(None, sets).unwrap();
            let remembered = Namespace::current_among_threads();
            unshare(CloneFlags::CLONE_NEWNET).unwrap_err();
            unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNET).unwrap_err();
            assert_eq!(remembered, Namespace::current());
        };
        let with_privilege = move || {
            let before = Namespace::current_among_threads();
            match unshare(CloneFlags::CLONE_NEWNET) {
                Ok(()) => assert_ne!(Namespace::current_among_threads(), before),
                Err(errno) => aqueduct_testkit::skip(format!("no new namespace: {errno}")),
            }
            std::thread::spawn(without_privilege).join().unwrap();
        };
        std::thread::spawn(with_privilege).join().unwrap();
    }
}
