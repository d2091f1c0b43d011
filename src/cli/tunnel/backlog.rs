//! Tells whether a TCP socket still holds data for its peer, which a reset would discard.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

/// No event reports an ACK, so the socket is checked this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the peer has acknowledged everything, or nothing for `stall`. Only Linux tells, so
/// elsewhere this returns at once.
pub(super) async fn drained(socket: &TcpStream, stall: Duration) {
    let (mut last, mut since) = (None, Instant::now());
    while let Some(left @ 1..) = queued(socket) {
        if last.replace(left) != Some(left) {
            since = Instant::now();
        } else if since.elapsed() >= stall {
            return;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the memory that the socket's unacknowledged data takes.
#[cfg(target_os = "linux")]
pub(super) fn queued(socket: &TcpStream) -> Option<u32> {
    use nix::{getsockopt_impl, libc, sockopt_impl};

    const INDEX: usize = libc::SK_MEMINFO_WMEM_QUEUED as usize;
    sockopt_impl!(
        MemInfo,
        GetOnly,
        libc::SOL_SOCKET,
        libc::SO_MEMINFO,
        [u32; INDEX + 1]
    );
    let info = nix::sys::socket::getsockopt(socket, MemInfo).ok()?;
    Some(info[INDEX])
}

#[cfg(not(target_os = "linux"))]
pub(super) fn queued(_: &TcpStream) -> Option<u32> {
    None
}
