//! Reports changes to the host's addresses and default routes, through rtnetlink(7).
//!
//! An idle client sends nothing, so without this it would learn of a new network only at its next
//! idle probe. Other systems rely on that probe.

use crate::runtime::sys::Token;

/// The token of the netlink socket. No UDP socket uses it.
pub(crate) const ROUTE_WATCH: Token = Token(usize::MAX - 2);

#[cfg(all(target_os = "linux", not(model)))]
pub(crate) use linux::RouteWatch;
#[cfg(not(all(target_os = "linux", not(model))))]
pub(crate) use unsupported::RouteWatch;

#[cfg(all(target_os = "linux", not(model)))]
mod linux {
    use std::io;
    use std::os::fd::{AsRawFd, OwnedFd};

    use mio::unix::SourceFd;
    use nix::errno::Errno;
    use nix::sys::socket::{
        AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket,
    };

    use super::ROUTE_WATCH;
    use crate::runtime::sys::{Interest, Registry};

    /// `RTMGRP_IPV4_IFADDR`, `RTMGRP_IPV4_ROUTE`, `RTMGRP_IPV6_IFADDR` and `RTMGRP_IPV6_ROUTE`.
    const GROUPS: u32 = 0x10 | 0x40 | 0x100 | 0x400;
    /// The length of `nlmsghdr`, and of the six bytes that start `ifaddrmsg` and `rtmsg`.
    const PREFIX_BYTES: usize = 22;
    /// The most messages that one call reads, so that a busy router cannot hold the event loop.
    const MESSAGES_MAX: usize = 256;

    /// A netlink socket in the namespace of the thread that opened it.
    #[derive(Debug)]
    pub(crate) struct RouteWatch(OwnedFd);

    impl RouteWatch {
        pub(crate) fn open(registry: &Registry) -> io::Result<Self> {
            let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
            let protocol = SockProtocol::NetlinkRoute;
            let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?;
            let fd = socket.as_raw_fd();
            bind(fd, &NetlinkAddr::new(0, GROUPS))?;
            registry.register(&mut SourceFd(&fd), ROUTE_WATCH, Interest::READABLE)?;
            Ok(RouteWatch(socket))
        }

        /// Reads the pending messages. Returns whether a source address may have changed.
        pub(crate) fn take_change(&self, registry: &Registry) -> bool {
            let (fd, mut has_changed) = (self.0.as_raw_fd(), false);
            for _ in 0..MESSAGES_MAX {
                let mut prefix = [0; PREFIX_BYTES];
                match recv(fd, &mut prefix, MsgFlags::empty()) {
                    Ok(_) => has_changed |= is_relevant(prefix),
                    // The kernel has dropped messages.
                    Err(Errno::ENOBUFS) => has_changed = true,
                    Err(_) => return has_changed,
                }
            }
            // Register again, because otherwise no event would report the remaining messages.
            let again = registry.reregister(&mut SourceFd(&fd), ROUTE_WATCH, Interest::READABLE);
            has_changed || again.is_err()
        }
    }

    /// Whether a message concerns a routable address or a default route. VPNs install theirs as two
    /// routes with a prefix length of 1. The kernel announces an IPv4 address before it adds the
    /// route to its subnet, so that route counts too.
    fn is_relevant(prefix: [u8; PREFIX_BYTES]) -> bool {
        let [_, _, _, _, a, b, .., family, length, _, scope, _, protocol] = prefix;
        let is_subnet = i32::from(family) == libc::AF_INET && protocol == libc::RTPROT_KERNEL;
        match u16::from_ne_bytes([a, b]) {
            libc::RTM_NEWADDR | libc::RTM_DELADDR => scope < libc::RT_SCOPE_LINK,
            libc::RTM_NEWROUTE if is_subnet => true,
            libc::RTM_NEWROUTE | libc::RTM_DELROUTE => length <= 1,
            _ => false,
        }
    }
}

#[cfg(not(all(target_os = "linux", not(model))))]
mod unsupported {
    use std::io;

    use crate::runtime::sys::Registry;

    #[derive(Debug)]
    pub(crate) enum RouteWatch {}

    impl RouteWatch {
        pub(crate) fn open(_: &Registry) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(crate) fn take_change(&self, _: &Registry) -> bool {
            match *self {}
        }
    }
}
