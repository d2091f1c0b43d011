//! Memory for the header of a message with notes: `sendmsg` would allocate it at each call, `sendmmsg` borrows it.
//!
//! The kernel reads all of a header's room as notes, so each thread has one for each length that it needs: a handful.

use std::cell::RefCell;

use nix::libc::cmsghdr;
use nix::sys::socket::{ControlMessage, MultiHeaders, SockaddrStorage};

type Header = MultiHeaders<SockaddrStorage>;

thread_local! {
    /// By the bytes that they have for notes.
    static KEPT: RefCell<Vec<(usize, Header)>> = const { RefCell::new(Vec::new()) };
}

/// Lends a header that these notes fill.
pub(super) fn with_header<T>(notes: &[ControlMessage<'_>], send: impl Fn(&mut Header) -> T) -> T {
    let room = notes.iter().map(room_for).sum();
    let new = || Header::preallocate(1, Some(vec![0; room]));
    let sent = KEPT.try_with(|kept| {
        let mut kept = kept.borrow_mut();
        let known = kept.iter().position(|(has, _)| *has == room);
        let index = known.unwrap_or_else(|| {
            kept.push((room, new()));
            kept.len() - 1
        });
        send(&mut kept[index].1)
    });
    // Where a thread ends its headers are gone, and what the exit of the process drains is still to be sent.
    sent.unwrap_or_else(|_| send(&mut new()))
}

/// `CMSG_SPACE` of cmsg(3).
fn room_for(note: &ControlMessage<'_>) -> usize {
    let len = match *note {
        ControlMessage::UdpGsoSegments(size) => size_of_val(size),
        ControlMessage::Ipv4Tos(bits) => size_of_val(bits),
        ControlMessage::Ipv6TClass(bits) => size_of_val(bits),
        ControlMessage::Ipv4PacketInfo(source) => size_of_val(source),
        ControlMessage::Ipv6PacketInfo(source) => size_of_val(source),
        _ => unreachable!("no other note is sent"),
    };
    size_of::<cmsghdr>() + len.next_multiple_of(size_of::<usize>())
}
