//! Reads this process's resource usage.

use std::fs;
use std::io;
use std::thread;
use std::time::Duration;

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use nix::sys::time::TimeVal;

/// The names in `/proc/slabinfo` of the kernel objects that make up a socket.
const SOCKET_OBJECTS: [&str; 7] = [
    "TCP",
    "UDP",
    "sock_inode_cache",
    "tcp_bind_bucket",
    "tcp_bind2_bucket",
    "eventpoll_epi",
    "filp",
];

/// Sleeps on the current thread.
#[expect(
    clippy::disallowed_methods,
    reason = "the benchmark waits in real time"
)]
pub(crate) fn pause(time: Duration) {
    thread::sleep(time);
}

/// Returns the CPU time of this process, including threads that have exited.
pub(crate) fn processor_time() -> Duration {
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else {
        return Duration::ZERO;
    };
    duration(usage.user_time()) + duration(usage.system_time())
}

/// Returns this process's voluntary context switches, which approximate its wake-ups.
pub(crate) fn sleeps() -> u64 {
    let usage = getrusage(UsageWho::RUSAGE_SELF);
    usage.map_or(0, |usage| {
        usage.voluntary_context_switches().try_into().unwrap_or(0)
    })
}

fn duration(time: TimeVal) -> Duration {
    let part = |count: i64| u64::try_from(count).unwrap_or(0);
    Duration::from_secs(part(time.tv_sec())) + Duration::from_micros(part(time.tv_usec()))
}

/// Returns the resident memory of this process in bytes.
pub(crate) fn resident_memory() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1_024
}

/// Returns the number of sockets that this process has open.
pub(crate) fn sockets() -> u64 {
    let files = fs::read_dir("/proc/self/fd")
        .into_iter()
        .flatten()
        .flatten();
    let targets = files.filter_map(|file| fs::read_link(file.path()).ok());
    let sockets = targets.filter(|target| target.to_string_lossy().starts_with("socket:"));
    u64::try_from(sockets.count()).unwrap_or(u64::MAX)
}

/// Returns the bytes in all kernel socket objects, or `None` if `/proc/slabinfo` is unreadable.
pub(crate) fn socket_memory() -> Option<u64> {
    let table = fs::read_to_string("/proc/slabinfo").ok()?;
    let bytes = table.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let is_socket = SOCKET_OBJECTS.contains(&words.next()?);
        let objects: u64 = words.next()?.parse().ok()?;
        let size: u64 = words.nth(1)?.parse().ok()?;
        is_socket.then_some(objects * size)
    });
    Some(bytes.sum())
}

/// Raises the open file limit of this process and its children to the hard limit.
///
/// # Errors
///
/// Fails if the limit cannot be read or set.
pub(crate) fn raise_file_limit() -> io::Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, most, most)?)
}
