//! Reads several sockets of one address as if they were one socket with all their buffers.
//!
//! The further sockets open only once the connections outnumber the datagrams that one buffer
//! holds, or once the first send buffer is full, because each receive then needs a `poll`.

use std::io;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::{RecvBatch, Remaining};

/// The most sockets of an address, unless it has more shards.
const SOCKETS_MAX: usize = 16;
/// The buffers of one shard add up to at most this, in the kernel's accounting. It is what a single
/// socket gets by default from Linux 6.18 on.
const BYTES_MAX: usize = 8 << 20;

/// Returns how many sockets with this receive buffer each shard of a busy listener reads. `share`
/// is the most bytes that the host can afford for them.
pub(super) fn sockets_per_shard(shards: usize, buffer: usize, share: usize) -> usize {
    let wanted = BYTES_MAX.min(share).checked_div(buffer).unwrap_or(0);
    wanted.min(SOCKETS_MAX / shards).max(1)
}

/// Returns how many sockets with this send buffer each shard has, so that the further ones give it a
/// reserve for sending. Those beyond [`sockets_per_shard`] get no packets.
pub(super) fn senders_per_shard(shards: usize, buffer: usize) -> usize {
    let further = BYTES_MAX.checked_div(buffer).unwrap_or(0).max(1);
    (1 + further).min(SOCKETS_MAX / shards).max(1)
}

/// The sockets of one shard. Only the event loop reads them.
#[derive(Debug)]
pub(super) struct Pooled {
    pub(super) sockets: Vec<Arc<UdpSocket>>,
    /// One bit for each socket that was readable at the last poll, and has not been read since.
    unread: AtomicU32,
    /// The kernel's latest count of drops for each socket.
    drops: [AtomicU32; SOCKETS_MAX],
}

impl Pooled {
    pub(super) fn new(sockets: Vec<Arc<UdpSocket>>) -> Self {
        debug_assert!((1..=SOCKETS_MAX).contains(&sockets.len()));
        Pooled {
            sockets,
            unread: AtomicU32::new(0),
            drops: Default::default(),
        }
    }

    /// Calls `read` with the next readable socket, round-robin.
    #[inline(never)]
    pub(super) fn receive(
        &self,
        batches: &mut Vec<RecvBatch>,
        read: impl FnOnce(&UdpSocket, &mut Vec<RecvBatch>) -> io::Result<Remaining>,
    ) -> io::Result<Remaining> {
        let (mut unread, mut is_only) = (self.unread.load(Relaxed), false);
        if unread == 0 {
            unread = self.poll(PollFlags::POLLIN)?;
            is_only = unread.is_power_of_two();
        }
        let index = unread.trailing_zeros() as usize;
        let socket = self.sockets.get(index).ok_or(io::ErrorKind::WouldBlock)?;
        self.unread.store(unread & (unread - 1), Relaxed);
        let remaining = read(socket, batches).map_err(|error| match error.kind() {
            // The datagram had a bad UDP checksum. The other sockets must still be read.
            io::ErrorKind::WouldBlock => io::ErrorKind::Interrupted.into(),
            _ => error,
        })?;
        for count in batches.iter_mut().filter_map(|it| it.drops.as_mut()) {
            self.drops[index].store(*count, Relaxed);
            let counts = self.drops.iter().map(|it| it.load(Relaxed));
            *count = counts.fold(0, u32::wrapping_add);
        }
        Ok(match is_only {
            true => remaining,
            false => Remaining::Unknown,
        })
    }

    /// Returns the sockets that report an error. The kernel may queue an ICMP error on any of them.
    pub(super) fn with_errors(&self) -> impl Iterator<Item = &UdpSocket> {
        let bits = self.poll(PollFlags::POLLERR).unwrap_or(u32::MAX);
        let sockets = self.sockets.iter().enumerate();
        sockets.filter_map(move |(index, socket)| (bits & (1 << index) != 0).then_some(&**socket))
    }

    /// Returns one bit for each socket that has `event`.
    fn poll(&self, event: PollFlags) -> io::Result<u32> {
        let count = self.sockets.len();
        let entry = |index: usize| PollFd::new(self.sockets[index.min(count - 1)].as_fd(), event);
        let entries = &mut std::array::from_fn::<_, SOCKETS_MAX, _>(entry)[..count];
        poll(entries, PollTimeout::ZERO)?;
        let has_event = |it: &PollFd<'_>| it.revents().is_some_and(|it| it.contains(event));
        let bits = entries.iter().rev().map(has_event);
        Ok(bits.fold(0, |all, bit| (all << 1) | u32::from(bit)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_and_their_buffers_are_bounded() {
        let by_shards = [1, 3, 8, 64].map(|it| sockets_per_shard(it, 425_984, usize::MAX));
        assert_eq!(by_shards, [16, 5, 2, 1]);
        let by_buffer =
            [0, 2 << 20, 8 << 20, 16 << 20].map(|it| sockets_per_shard(1, it, usize::MAX));
        assert_eq!(by_buffer, [1, 4, 1, 1]);
        let by_share = [0, 3 << 19].map(|it| sockets_per_shard(1, 425_984, it));
        assert_eq!(by_share, [1, 3]);
        let senders = [
            (1, 425_984),
            (1, 1 << 20),
            (1, 64 << 20),
            (8, 1 << 20),
            (9, 1 << 20),
        ];
        let senders = senders.map(|(shards, buffer)| senders_per_shard(shards, buffer));
        assert_eq!(senders, [16, 9, 2, 2, 1]);
    }
}
