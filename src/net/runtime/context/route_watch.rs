//! Reports changes to the host's addresses, links, rules and default routes, through rtnetlink(7).
//!
//! An idle client sends nothing, so without this it would learn of a new network only at its next
//! idle probe. Other systems rely on that probe.
//!
//! A shard uses one descriptor to watch the routes of one network namespace.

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
    use std::time::Duration;

    use aqueduct_proto::time::Time;
    use mio::unix::SourceFd;
    use nix::errno::Errno;
    use nix::sys::socket::{
        AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket,
    };

    use super::ROUTE_WATCH;
    use crate::runtime::sys::{Interest, Mutex, Registry, clock, lock};

    /// `RTNLGRP_LINK`, then `IFADDR`, `ROUTE` and `RULE` for IPv4 and for IPv6.
    const GROUPS: [u32; 7] = [1, 5, 7, 8, 9, 11, 19];
    /// The length of `nlmsghdr`, and of `ifinfomsg` up to its flags.
    const PREFIX_BYTES: usize = 28;
    /// A change is reported again after this time. The kernel announces a lost link or address
    /// first, and then removes its IPv4 routes without a message.
    const SETTLE_TIME: Duration = Duration::from_millis(100);
    /// The most messages that one call reads, so that a busy router cannot hold the event loop.
    const MESSAGES_MAX: usize = 256;

    /// A netlink socket in the namespace of the thread that opened it.
    #[derive(Debug)]
    pub(crate) struct RouteWatch {
        socket: OwnedFd,
        repeat_at: Mutex<Option<Time>>,
    }

    impl RouteWatch {
        pub(crate) fn open(registry: &Registry) -> io::Result<Self> {
            let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
            let protocol = SockProtocol::NetlinkRoute;
            let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?;
            let groups = GROUPS.iter().map(|group| 1 << (group - 1)).sum();
            let (fd, repeat_at) = (socket.as_raw_fd(), Mutex::default());
            bind(fd, &NetlinkAddr::new(0, groups))?;
            registry.register(&mut SourceFd(&fd), ROUTE_WATCH, Interest::READABLE)?;
            Ok(RouteWatch { socket, repeat_at })
        }

        /// Returns when to call [`RouteWatch::take_change`] without an event.
        pub(crate) fn deadline(&self) -> Option<Time> {
            *lock(&self.repeat_at)
        }

        /// Returns whether a source address may have changed since the last call.
        pub(crate) fn take_change(&self, registry: &Registry) -> bool {
            let (is_new, now) = (self.read_messages(registry), clock::now());
            let mut repeat_at = lock(&self.repeat_at);
            if is_new {
                *repeat_at = Some(now + SETTLE_TIME);
            }
            is_new || repeat_at.take_if(|at| *at <= now).is_some()
        }

        /// Reads the pending messages. Returns whether one is relevant.
        fn read_messages(&self, registry: &Registry) -> bool {
            let (fd, mut has_changed) = (self.socket.as_raw_fd(), false);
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

    /// Whether a message concerns a link that is down, a rule, a routable address or a default
    /// route. VPNs install theirs as two routes with a prefix length of 1. The kernel announces an
    /// IPv4 address before it adds the route to its subnet, so that route counts too.
    fn is_relevant(prefix: [u8; PREFIX_BYTES]) -> bool {
        let [start @ .., _, _, c, d, e, f] = prefix;
        let [_, _, _, _, a, b, .., family, length, _, scope, _, protocol] = start;
        let link_flags = i32::from_ne_bytes([c, d, e, f]);
        let is_subnet = i32::from(family) == libc::AF_INET && protocol == libc::RTPROT_KERNEL;
        match u16::from_ne_bytes([a, b]) {
            libc::RTM_NEWLINK | libc::RTM_DELLINK => link_flags & libc::IFF_RUNNING == 0,
            libc::RTM_NEWRULE | libc::RTM_DELRULE => true,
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

    use aqueduct_proto::time::Time;

    use crate::runtime::sys::Registry;

    #[derive(Debug)]
    pub(crate) enum RouteWatch {}

    impl RouteWatch {
        pub(crate) fn open(_: &Registry) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(crate) fn deadline(&self) -> Option<Time> {
            match *self {}
        }

        pub(crate) fn take_change(&self, _: &Registry) -> bool {
            match *self {}
        }
    }
}
