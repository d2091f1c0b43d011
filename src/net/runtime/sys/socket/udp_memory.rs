//! How much of the host's memory for UDP the receive buffers of one shard may take.
//!
//! Linux limits all UDP sockets together to the first value of `net.ipv4.udp_mem`. Beyond that, each
//! gets only about 4 KiB, so one large buffer that is full could starve the other programs.

use std::sync::atomic::{AtomicUsize, Ordering};

/// A shard takes one of this many shares, which leaves room for other shards and programs.
const SHARES: u64 = 8;

/// Returns the share in bytes of the kernel's accounting, or `usize::MAX` if it is unknown.
pub(super) fn share() -> usize {
    static SHARE: AtomicUsize = AtomicUsize::new(0);
    if cfg!(not(target_os = "linux")) {
        return usize::MAX;
    }
    if SHARE.load(Ordering::Relaxed) == 0 {
        // A failure is not remembered, because a descriptor may be free next time.
        let Some(total) = total(|path| std::fs::read_to_string(path).ok()) else {
            return usize::MAX;
        };
        let share = usize::try_from(total / SHARES).unwrap_or(usize::MAX);
        SHARE.store(share, Ordering::Relaxed);
    }
    SHARE.load(Ordering::Relaxed)
}

/// Returns the host's limit in bytes. Only the first network namespace shows it, so others assume
/// the default, which is 3/32 of the memory.
fn total(read: impl Fn(&str) -> Option<String>) -> Option<u64> {
    let number =
        |path, word| -> Option<u64> { read(path)?.split_whitespace().nth(word)?.parse().ok() };
    match number("/proc/sys/net/ipv4/udp_mem", 0).zip(page_bytes()) {
        Some((pages, bytes)) => Some(pages.saturating_mul(bytes)),
        None => number("/proc/meminfo", 1).map(|kib| kib.saturating_mul(1_024) / 32 * 3),
    }
}

#[cfg(target_os = "linux")]
fn page_bytes() -> Option<u64> {
    let bytes = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE);
    u64::try_from(bytes.ok()??).ok()
}

#[cfg(not(target_os = "linux"))]
fn page_bytes() -> Option<u64> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_derives_udp_memory_from_the_hosts_size() {
        let meminfo = "MemTotal:  131072 kB\nMemFree:  1024 kB\n";
        let read = |path: &str| (path == "/proc/meminfo").then(|| meminfo.to_owned());
        assert_eq!(total(read), Some(12 << 20));
        assert_eq!(total(|_| None), None);
    }
}
