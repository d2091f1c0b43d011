//! Opens UDP sockets, and sets the options that all systems support.
//!
//! The buffer size and GRO are set at once, and not when bulk data arrives. Otherwise the first
//! flight could overflow the default buffer of a client that is busy.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use socket2::{Domain, Protocol, SockRef, Type};

use super::{SocketOptions, ports, udp_memory};

/// The smallest buffer size to fall back to. Every system grants it, and less would be useless.
const BUFFER_MIN: usize = 64 << 10;

/// The largest send buffer to request. Queued data delays all later packets on the socket,
/// especially on a slow device. This size keeps the fastest device busy until the event loop's next
/// iteration.
const SEND_BUFFER_MAX: usize = 512 << 10;

/// The most times that the system is asked for a different port because it chose a recently used
/// one. Each attempt opens a socket.
const REBINDS_MAX: usize = 8;

/// Opens and binds a socket. `SO_REUSEADDR` stays off, so that a second bind of the port fails.
pub(super) fn open_plain(options: &SocketOptions) -> io::Result<std::net::UdpSocket> {
    let mut socket = new_nonblocking(Domain::for_address(options.bind))?;
    #[cfg(target_os = "linux")]
    if options.reuse_port {
        socket.set_reuse_port(true)?;
    }
    if options.bind.port() != 0 {
        socket.bind(&options.bind.into())?;
    } else if !ports::bind_fresh(&socket, options) {
        socket = bind_any(socket, options)?;
    }
    if let Some(peer) = options.peer {
        socket.connect(&peer.into())?;
    }
    enlarge_buffers(&socket, options.buffer);
    Ok(socket.into())
}

/// Lets the system choose the port, and choose again if that one was used recently.
fn bind_any(mut socket: socket2::Socket, options: &SocketOptions) -> io::Result<socket2::Socket> {
    let bound = socket.bind(&options.bind.into());
    bound.map_err(|error| port_exhaustion_error(error, options))?;
    for _ in 0..REBINDS_MAX {
        let local = socket.local_addr()?.as_socket();
        if local.is_none_or(|local| ports::is_fresh(local.port(), options.peer)) {
            break;
        }
        let other = new_nonblocking(Domain::for_address(options.bind));
        match other.and_then(|other| other.bind(&options.bind.into()).map(|()| other)) {
            Ok(other) => socket = other,
            Err(_) => break,
        }
    }
    Ok(socket)
}

/// Prepares a socket that the application has opened.
pub(super) fn adopt_plain(socket: &std::net::UdpSocket, options: &SocketOptions) -> io::Result<()> {
    let socket = SockRef::from(socket);
    if socket.r#type()? != Type::DGRAM || options.bind.port() == 0 {
        let why = format!("the socket at {} is not a bound UDP socket", options.bind);
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    socket.set_nonblocking(true)?;
    // A privileged application may have forced the buffers above the system's limit, and then any
    // request for a new size would shrink them. So use a temporary socket to find out what size a
    // request would yield.
    let sample = new_nonblocking(Domain::for_address(options.bind))?;
    enlarge_buffers(&sample, options.buffer);
    let granted = sample.recv_buffer_size()?;
    if socket.recv_buffer_size()? < granted && !force_receive_buffer(&socket, granted) {
        request_buffer(options.buffer, |bytes| socket.set_recv_buffer_size(bytes));
    }
    if socket.send_buffer_size()? < sample.send_buffer_size()? {
        let to_send = options.buffer.min(SEND_BUFFER_MAX);
        request_buffer(to_send, |bytes| socket.set_send_buffer_size(bytes));
    }
    Ok(())
}

/// Converts ephemeral port exhaustion to the error that TCP's `connect` reports.
fn port_exhaustion_error(error: io::Error, options: &SocketOptions) -> io::Error {
    if error.kind() != io::ErrorKind::AddrInUse || options.peer.is_none() {
        return error;
    }
    let why = "no local UDP port is free; use Endpoint::connect to share one";
    io::Error::new(io::ErrorKind::AddrNotAvailable, why)
}

#[cfg(target_os = "linux")]
pub(crate) fn new_nonblocking(domain: Domain) -> io::Result<socket2::Socket> {
    socket2::Socket::new(domain, Type::DGRAM.nonblocking(), Some(Protocol::UDP))
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn new_nonblocking(domain: Domain) -> io::Result<socket2::Socket> {
    let socket = socket2::Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Requests large kernel buffers. A refusal is not an error, since it only reduces throughput.
fn enlarge_buffers(socket: &socket2::Socket, bytes: usize) {
    let to_send = bytes.min(SEND_BUFFER_MAX);
    enlarge_receive_buffer(socket, bytes);
    request_buffer(to_send, |bytes| socket.set_send_buffer_size(bytes));
    // The kernel grants the same size for the same request, so check the result only once.
    if READ_BACK.swap(bytes, Ordering::Relaxed) != bytes {
        let to_receive = socket.recv_buffer_size().unwrap_or(0);
        warn_if_small(bytes, to_receive, "net.core.rmem_max");
        let granted = socket.send_buffer_size().unwrap_or(0);
        warn_if_small(to_send, granted, "net.core.wmem_max");
    }
}

/// Requests a receive buffer. A privileged process exceeds `net.core.rmem_max`, but only up to its
/// share of the host's memory for UDP.
fn enlarge_receive_buffer(socket: &socket2::Socket, bytes: usize) {
    let (doubled, share) = (bytes.saturating_mul(2), udp_memory::share());
    if doubled <= share && force_receive_buffer(socket, doubled) {
        return;
    }
    request_buffer(bytes, |bytes| socket.set_recv_buffer_size(bytes));
    if doubled > share && socket.recv_buffer_size().is_ok_and(|it| it < share) {
        force_receive_buffer(socket, share);
    }
}

/// Sets the receive buffer regardless of `net.core.rmem_max`, which needs `CAP_NET_ADMIN`. After one
/// refusal, the process saves itself the system call. `bytes` is the size that Linux then reports,
/// which is twice that of a request.
#[cfg(target_os = "linux")]
fn force_receive_buffer(socket: &socket2::Socket, bytes: usize) -> bool {
    use std::sync::atomic::AtomicBool;

    use nix::sys::socket::{setsockopt, sockopt::RcvBufForce};

    static MAY_FORCE: AtomicBool = AtomicBool::new(true);
    let bytes = bytes.min(i32::MAX as usize) / 2;
    let is_set =
        MAY_FORCE.load(Ordering::Relaxed) && setsockopt(socket, RcvBufForce, &bytes).is_ok();
    MAY_FORCE.store(is_set, Ordering::Relaxed);
    is_set
}

#[cfg(not(target_os = "linux"))]
fn force_receive_buffer(_: &socket2::Socket, _: usize) -> bool {
    false
}

/// Requests `bytes`, and halves the request each time it is refused. Linux silently caps the size.
/// The BSDs reject a size above their limit and keep a default that fills within milliseconds.
fn request_buffer(mut bytes: usize, request: impl Fn(usize) -> io::Result<()>) {
    while request(bytes).is_err() && bytes / 2 >= BUFFER_MIN {
        bytes /= 2;
    }
}

/// The last requested buffer size whose result was checked.
static READ_BACK: AtomicUsize = AtomicUsize::new(0);

/// Logs a warning that names the sysctl to raise, if less than half of the request was granted.
fn warn_if_small(asked: usize, granted: usize, sysctl: &'static str) {
    if granted < asked / 2 {
        aqueduct_proto::log!(
            WARN,
            asked,
            granted,
            "the kernel grants small UDP buffers and may drop datagrams; raise sysctl {sysctl}"
        );
    }
}

/// Sets the TTL or hop limit of outgoing packets. `v4` is true for an IPv4 socket.
pub(crate) fn set_ttl(socket: &SockRef<'_>, v4: bool, ttl: u32) -> io::Result<()> {
    if v4 {
        socket.set_ttl_v4(ttl)
    } else {
        socket.set_unicast_hops_v6(ttl)?;
        // A dual-stack socket uses this option for IPv4 peers. An IPv6-only one may reject it.
        let _ = socket.set_ttl_v4(ttl);
        Ok(())
    }
}

/// Returns the TTL or hop limit of outgoing packets.
pub(super) fn ttl(socket: &SockRef<'_>, v4: bool) -> io::Result<u32> {
    if v4 {
        socket.ttl_v4()
    } else {
        socket.unicast_hops_v6()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// The default buffer can overflow within milliseconds (haproxy #2473, quic-go #2255).
    #[test]
    fn refused_buffer_size_is_halved_and_retried() {
        for (granted, asked) in [(usize::MAX, 1), (3 << 20, 3), (0, 8)] {
            let log = RefCell::new(Vec::new());
            request_buffer(8 << 20, |bytes| {
                log.borrow_mut().push(bytes);
                if bytes <= granted {
                    return Ok(());
                }
                Err(io::ErrorKind::OutOfMemory.into())
            });
            let halves: Vec<usize> = (0..asked).map(|n| (8 << 20) >> n).collect();
            assert_eq!(log.into_inner(), halves);
        }
        let log = RefCell::new(Vec::new());
        request_buffer(4_096, |bytes| {
            log.borrow_mut().push(bytes);
            Ok(())
        });
        assert_eq!(
            log.into_inner(),
            [4_096],
            "a size below the minimum is still requested"
        );
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn socket_gets_requested_buffer_up_to_rmem_max() {
        let most =
            std::fs::read_to_string("/proc/sys/net/core/rmem_max").expect("the sysctl is readable");
        let most: usize = most.trim().parse().expect("a number");
        let options = SocketOptions::at("127.0.0.1:0".parse().expect("an address"), 8 << 20);
        let socket = open_plain(&options).expect("a free port");
        let granted = SockRef::from(&socket).recv_buffer_size().expect("a size");
        assert!(granted >= most.min(8 << 20), "{granted} of {most}");
        let force =
            nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::RcvBufForce, &1);
        assert!(
            force.is_err() || granted >= 16 << 20,
            "a privileged process got {granted}"
        );
    }

    #[test]
    fn adopted_socket_keeps_the_larger_buffer() {
        let size = |it: &std::net::UdpSocket| SockRef::from(it).recv_buffer_size().unwrap();
        let sizes = [64 << 10, 6 << 20, 8 << 20, 64 << 20, 1 << 30];
        for (before, asked) in sizes.into_iter().flat_map(|a| sizes.map(|b| (a, b))) {
            let (socket, other) = (with_buffer(before), with_buffer(asked));
            let larger = size(&socket).max(size(&other));
            let options = SocketOptions::at(socket.local_addr().unwrap(), asked);
            adopt_plain(&socket, &options).unwrap();
            assert_eq!(size(&socket), larger, "from {before} to {asked}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn forced_buffer_leaves_udp_memory_to_other_sockets() {
        let sysctl = |name| -> Option<u64> {
            let text = std::fs::read_to_string(format!("/proc/sys/net/{name}")).ok()?;
            text.split_whitespace().next()?.parse().ok()
        };
        let page = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE);
        // A container does not show `udp_mem`. Another test checks the share that is assumed there.
        let share = sysctl("ipv4/udp_mem").map_or(udp_memory::share() as u64, |pages| {
            pages * page.unwrap().unwrap() as u64 / 8
        });
        let size = |socket| SockRef::from(socket).recv_buffer_size().unwrap() as u64;
        let (forced, plain) = (with_buffer(1 << 30), with_buffer(BUFFER_MIN));
        SockRef::from(&plain).set_recv_buffer_size(1 << 29).unwrap();
        let (granted, most) = (size(&forced), share.max(size(&plain)));
        assert!(granted <= most, "{granted} exceeds {most}");
    }

    fn with_buffer(bytes: usize) -> std::net::UdpSocket {
        open_plain(&SocketOptions::at("127.0.0.1:0".parse().unwrap(), bytes)).unwrap()
    }
}
