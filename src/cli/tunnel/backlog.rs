//! Tells how much data a TCP socket still holds, which a reset would discard.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

/// No event reports an ACK, so the socket is checked at intervals that double within this range.
const CHECK_MIN: Duration = Duration::from_millis(10);
const CHECK_MAX: Duration = Duration::from_secs(2);

/// Waits until the peer has acknowledged everything, or nothing for `limit`. Only Linux tells, so
/// elsewhere this returns at once.
pub(super) async fn drained(socket: &TcpStream, limit: Duration) {
    let (mut last, mut since, mut pause) = (None, Instant::now(), CHECK_MIN);
    while let Some(left @ 1..) = queued(socket) {
        if last.replace(left) != Some(left) {
            since = Instant::now();
        } else if since.elapsed() >= limit {
            return;
        }
        sleep(pause).await;
        pause = CHECK_MAX.min(pause * 2);
    }
}

/// Returns the bytes that the socket's peer has not acknowledged. A FIN counts as one.
///
/// The socket libraries have no safe call for `SIOCOUTQ`.
#[cfg(target_os = "linux")]
pub(super) fn queued(socket: &TcpStream) -> Option<u32> {
    let peer = socket.peer_addr().ok()?;
    from_sock_diag(socket.local_addr().ok()?, peer).or_else(|| from_proc(socket, peer))
}

#[cfg(target_os = "linux")]
fn from_sock_diag(local: std::net::SocketAddr, peer: std::net::SocketAddr) -> Option<u32> {
    use std::io::Read;
    use std::net::SocketAddr;

    use nix::libc;

    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const REQUEST_BYTES: u32 = 72;
    /// The offsets of `nlmsg_type`, of the peer's port and of `idiag_wqueue` in the response.
    const OFFSETS: [usize; 3] = [4, 22, 76];

    let parts = |address| match address {
        SocketAddr::V4(it) => (libc::AF_INET, u128::from(it.ip().to_bits()) << 96, 0),
        SocketAddr::V6(it) => (libc::AF_INET6, it.ip().to_bits(), it.scope_id()),
    };
    let ((family, source, _), (_, destination, interface)) = (parts(local), parts(peer));
    // This is an `nlmsghdr` and an `inet_diag_req_v2`, for any state and without a cookie.
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &[0; 8],
        &[family as u8, libc::IPPROTO_TCP as u8, 0, 0],
        &[0xff; 4],
        &local.port().to_be_bytes(),
        &peer.port().to_be_bytes(),
        &source.to_be_bytes(),
        &destination.to_be_bytes(),
        &interface.to_ne_bytes(),
        &[0xff; 8],
    ];
    let (kind, protocol) = (socket2::Type::DGRAM.nonblocking(), libc::NETLINK_SOCK_DIAG);
    let kernel = socket2::Socket::new(libc::AF_NETLINK.into(), kind, Some(protocol.into())).ok()?;
    kernel.send(&request.concat()).ok()?;
    let mut response = [0; 128];
    let len = (&kernel).read(&mut response).ok()?;
    let [kind, port, bytes] = OFFSETS.map(|at| response[..len].get(at..).unwrap_or_default());
    // If the connection has just closed, the response may describe its listener.
    let is_own = kind.starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes())
        && port.starts_with(&peer.port().to_be_bytes());
    is_own.then_some(u32::from_ne_bytes(*bytes.first_chunk()?))
}

/// Searches the list of all sockets, which is slow. A router's kernel often lacks sock_diag(7).
#[cfg(target_os = "linux")]
fn from_proc(socket: &TcpStream, peer: std::net::SocketAddr) -> Option<u32> {
    let inode = rustix::fs::fstat(socket).ok()?.st_ino.to_string();
    let name = if peer.is_ipv4() { "tcp" } else { "tcp6" };
    let table = std::fs::read_to_string(format!("/proc/net/{name}")).ok()?;
    let field = |line, index| str::split_whitespace(line).nth(index);
    let line = table.lines().find(|it| field(it, 9) == Some(&inode))?;
    u32::from_str_radix(field(line, 4)?.split_once(':')?.0, 16).ok()
}

#[cfg(not(target_os = "linux"))]
pub(super) fn queued(_: &TcpStream) -> Option<u32> {
    None
}

/// Returns the bytes that the socket has received, and that have not been read.
#[cfg(unix)]
pub(super) fn unread(socket: &TcpStream) -> u64 {
    rustix::io::ioctl_fionread(socket).unwrap_or(0)
}

#[cfg(not(unix))]
pub(super) fn unread(_: &TcpStream) -> u64 {
    0
}
