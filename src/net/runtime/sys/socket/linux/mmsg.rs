//! The `recvmmsg` system call.
//!
//! rustix has no wrapper for it. That of nix does not reset the buffer lengths that the kernel
//! overwrites, so later calls would truncate addresses and control messages.

#![expect(unsafe_code, reason = "no safe wrapper of `recvmmsg` serves")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use nix::libc;

/// The most messages that one call receives.
pub(super) const MESSAGES_MAX: usize = 8;
/// Space for both kinds of packet info and of ECN bits, the GRO segment size and the drop count,
/// with extra room for options that were set on an adopted socket.
const CONTROL_BYTES: usize = 256;

/// Everything that the kernel reports about a message, other than its data.
#[derive(Clone, Debug)]
#[repr(C, align(8))]
pub(super) struct Header {
    control: [u8; CONTROL_BYTES],
    /// The source address, as a `sockaddr_in` or `sockaddr_in6`.
    pub(super) name: [u8; size_of::<libc::sockaddr_in6>()],
    control_len: usize,
    /// The length of the data in bytes.
    pub(super) len: usize,
    pub(super) is_truncated: bool,
}

impl Header {
    pub(super) const EMPTY: Header = Header {
        control: [0; CONTROL_BYTES],
        name: [0; size_of::<libc::sockaddr_in6>()],
        control_len: 0,
        len: 0,
        is_truncated: false,
    };

    /// Returns the encoded control messages.
    pub(super) fn control(&self) -> &[u8] {
        self.control.get(..self.control_len).unwrap_or_default()
    }
}

/// Receives up to one message for each buffer and header, without blocking. Returns their number.
///
/// # Errors
/// Fails only if no message was received. The kernel keeps a later error for the next call.
#[inline]
#[allow(
    clippy::unnecessary_cast,
    reason = "the C libraries differ in these types"
)]
pub(super) fn recvmmsg<'a>(
    socket: BorrowedFd<'_>,
    buffers: impl Iterator<Item = &'a mut [u8]>,
    headers: &mut [Header],
) -> io::Result<usize> {
    // SAFETY: Both structures hold only integers and raw pointers, for which zero is valid.
    let mut messages: [libc::mmsghdr; MESSAGES_MAX] = unsafe { std::mem::zeroed() };
    // SAFETY: As above.
    let mut slices: [libc::iovec; MESSAGES_MAX] = unsafe { std::mem::zeroed() };
    let mut count: libc::c_uint = 0;
    let slots = messages.iter_mut().zip(&mut slices).zip(&mut *headers);
    for (((message, slice), header), buffer) in slots.zip(buffers) {
        (slice.iov_base, slice.iov_len) = (buffer.as_mut_ptr().cast(), buffer.len());
        let message = &mut message.msg_hdr;
        (message.msg_iov, message.msg_iovlen) = (slice, 1);
        message.msg_name = header.name.as_mut_ptr().cast();
        message.msg_namelen = header.name.len() as _;
        message.msg_control = header.control.as_mut_ptr().cast();
        message.msg_controllen = CONTROL_BYTES as _;
        count += 1;
    }
    let (first, flags) = (messages.as_mut_ptr(), libc::MSG_DONTWAIT as _);
    // SAFETY: The first `count` messages point into `slices`, `headers` and the buffers, with
    // their true lengths. All of those are borrowed exclusively until this function returns, and
    // the kernel keeps no pointer.
    let received = unsafe {
        libc::recvmmsg(
            socket.as_raw_fd(),
            first,
            count,
            flags,
            std::ptr::null_mut(),
        )
    };
    let received = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
    for (message, header) in messages.iter().zip(headers).take(received) {
        header.len = message.msg_len as usize;
        header.control_len = message.msg_hdr.msg_controllen as usize;
        header.is_truncated = message.msg_hdr.msg_flags & libc::MSG_TRUNC != 0;
    }
    Ok(received)
}
