//! Caches message headers for sends with control messages. nix's `sendmsg` allocates on every call,
//! but its `sendmmsg` can borrow a header.
//!
//! The kernel parses a header's whole control buffer, so each thread keeps one header for each of
//! the few buffer lengths that it uses.

use std::cell::RefCell;

use nix::libc::cmsghdr;
use nix::sys::socket::{ControlMessage, MultiHeaders, SockaddrStorage};

type Header = MultiHeaders<SockaddrStorage>;

thread_local! {
    /// The cached headers, each with the length of its control buffer.
    static KEPT: RefCell<Vec<(usize, Header)>> = const { RefCell::new(Vec::new()) };
}

/// Calls `send` with a header whose control buffer exactly fits the given messages.
pub(super) fn with_header<T>(cmsgs: &[ControlMessage<'_>], send: impl Fn(&mut Header) -> T) -> T {
    let space = cmsgs.iter().map(cmsg_space).sum();
    let new = || Header::preallocate(1, Some(vec![0; space]));
    let sent = KEPT.try_with(|kept| {
        let mut kept = kept.borrow_mut();
        let known = kept.iter().position(|(has, _)| *has == space);
        let index = known.unwrap_or_else(|| {
            kept.push((space, new()));
            kept.len() - 1
        });
        send(&mut kept[index].1)
    });
    // The exit handler still sends data after the thread's thread-locals have been destroyed.
    sent.unwrap_or_else(|_| send(&mut new()))
}

/// Returns the buffer space for a control message, like `CMSG_SPACE` in cmsg(3).
fn cmsg_space(cmsg: &ControlMessage<'_>) -> usize {
    let len = match *cmsg {
        ControlMessage::UdpGsoSegments(size) => size_of_val(size),
        ControlMessage::Ipv4Tos(bits) => size_of_val(bits),
        ControlMessage::Ipv6TClass(bits) => size_of_val(bits),
        ControlMessage::Ipv4PacketInfo(source) => size_of_val(source),
        ControlMessage::Ipv6PacketInfo(source) => size_of_val(source),
        _ => unreachable!("no other control message is sent"),
    };
    size_of::<cmsghdr>() + len.next_multiple_of(size_of::<usize>())
}
