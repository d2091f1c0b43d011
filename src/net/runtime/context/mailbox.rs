//! Lets other threads send commands to an event loop and wake it. Repeated wakeups are merged.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use aqueduct_proto::time::Time;
use aqueduct_proto::wire::Meta;

use crate::runtime::sys::socket::Icmp;
use crate::runtime::sys::tcp::TcpSocket;
use crate::runtime::sys::{AtomicBool, Mutex, Token, Waker, lock};

/// The limits on queued packets from other shards. Further ones are dropped, as by a full socket.
const FORWARDED_MAX: usize = 1_024;
const FORWARDED_BYTES_MAX: usize = 4 << 20;
/// A lower limit on the number of queued packets, for those that are forwarded to all shards,
/// because every shard must process them.
const BROADCASTS_MAX: usize = 64;

/// A request to an event loop.
#[derive(Debug)]
pub(crate) enum Command {
    /// Check whether the loop can end, because an owner has released the shard.
    CheckFinished,
    /// Process a packet that arrived on another shard's socket.
    ForwardedPacket(ForwardedPacket),
    /// Serve a link that another shard has accepted.
    Link(AcceptedLink),
    /// Read and close the dedicated socket with this token, whose direct reader has ended.
    CloseDedicated(Token),
    /// End the loop, because a thread has failed while it used a direct reader.
    Stop,
    /// Panic, to simulate a bug in the loop.
    #[cfg(test)]
    Panic,
    /// Wait at the barrier twice, so that a test can stop the loop and resume it.
    #[cfg(all(test, target_os = "linux", not(feature = "_portable")))]
    Pause(std::sync::Arc<std::sync::Barrier>),
}

/// A TCP connection from which nothing has been read.
#[derive(Debug)]
pub(crate) struct AcceptedLink {
    pub(crate) socket: TcpSocket,
    pub(crate) remote: SocketAddr,
    /// When it was accepted.
    pub(crate) since: Time,
}

/// A packet that arrived on another shard's socket.
#[derive(Debug)]
pub(crate) enum ForwardedPacket {
    Datagram {
        meta: Meta,
        bytes: Box<[u8]>,
    },
    /// An ICMP error that quotes a packet sent to `to`.
    Error {
        to: SocketAddr,
        error: Icmp,
        quoted: Box<[u8]>,
    },
}

impl ForwardedPacket {
    pub(crate) fn len(&self) -> usize {
        match self {
            ForwardedPacket::Datagram { bytes, .. } => bytes.len(),
            ForwardedPacket::Error { quoted, .. } => quoted.len(),
        }
    }
}

/// The pending commands, and the total size of the packets among them.
#[derive(Debug, Default)]
struct Queue {
    commands: Vec<Command>,
    bytes: usize,
}

/// The command queue and waker of one event loop.
#[derive(Debug)]
pub(crate) struct Mailbox {
    queue: Mutex<Queue>,
    waker: Waker,
    /// Whether a wakeup is pending that the loop has not yet handled.
    woken: AtomicBool,
}

impl Mailbox {
    pub(crate) fn new(waker: Waker) -> Self {
        Mailbox {
            queue: Mutex::default(),
            waker,
            woken: AtomicBool::new(false),
        }
    }

    /// Queues a command and wakes the loop.
    pub(crate) fn send(&self, command: Command) {
        lock(&self.queue).commands.push(command);
        self.wake();
    }

    /// Queues a packet from another shard, or drops it if the mailbox is full.
    pub(crate) fn offer(&self, packet: ForwardedPacket, is_broadcast: bool) {
        let most = if is_broadcast {
            BROADCASTS_MAX
        } else {
            FORWARDED_MAX
        };
        let mut queue = lock(&self.queue);
        if queue.commands.len() < most && queue.bytes < FORWARDED_BYTES_MAX {
            queue.bytes += packet.len();
            queue.commands.push(Command::ForwardedPacket(packet));
            drop(queue);
            self.wake();
        }
    }

    /// Queues a link from another shard, or closes it if the mailbox is full.
    pub(crate) fn offer_link(&self, link: AcceptedLink) {
        let mut queue = lock(&self.queue);
        if queue.commands.len() < FORWARDED_MAX {
            queue.commands.push(Command::Link(link));
            drop(queue);
            self.wake();
        }
    }

    /// Wakes the loop. This makes a system call only if no wakeup is pending.
    pub(crate) fn wake(&self) {
        if !self.woken.swap(true, Ordering::AcqRel) {
            self.signal();
        }
    }

    /// Wakes the loop even if a wakeup is pending. The driver task may have consumed the pending
    /// wakeup's event, failed to take the driver lock, and gone back to waiting.
    #[cfg(any(test, all(feature = "tokio", target_os = "linux")))]
    pub(crate) fn force_wake(&self) {
        self.woken.store(true, Ordering::Release);
        self.signal();
    }

    fn signal(&self) {
        if let Err(error) = self.waker.wake() {
            report(&error);
        }
    }

    /// Takes all commands. The next command wakes the loop again.
    pub(crate) fn take(&self) -> Vec<Command> {
        if !self.woken.swap(false, Ordering::AcqRel) {
            return Vec::new();
        }
        std::mem::take(&mut *lock(&self.queue)).commands
    }
}

fn report(error: &io::Error) {
    let error = error.to_string();
    aqueduct_proto::log!(WARN, %error, "cannot wake the event loop");
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mio::{Events, Poll, Token};

    use super::*;

    #[test]
    fn forwarded_packet_queue_is_bounded() {
        let poll = Poll::new().unwrap();
        let mailbox = Mailbox::new(mio::Waker::new(poll.registry(), Token(0)).unwrap());
        let packet = |len| ForwardedPacket::Error {
            to: "127.0.0.1:1".parse().unwrap(),
            error: Icmp::PortUnreachable,
            quoted: vec![0; len].into(),
        };
        let kept = |len, is_broadcast| {
            (0..2_000).for_each(|_| mailbox.offer(packet(len), is_broadcast));
            mailbox.take().len()
        };
        assert_eq!(kept(1, true), BROADCASTS_MAX);
        assert_eq!(kept(1, false), FORWARDED_MAX);
        assert_eq!(kept(64 << 10, false), FORWARDED_BYTES_MAX / (64 << 10));
    }

    #[test]
    fn wakeups_merge_without_losing_commands() {
        let mut poll = Poll::new().unwrap();
        let mailbox = Mailbox::new(mio::Waker::new(poll.registry(), Token(0)).unwrap());
        let mut events = Events::with_capacity(8);
        for round in 0..3 {
            for _ in 0..=round {
                mailbox.send(Command::CheckFinished);
            }
            poll.poll(&mut events, None).unwrap();
            assert_eq!(events.iter().count(), 1);
            assert_eq!(mailbox.take().len(), round + 1);
            assert!(mailbox.take().is_empty());
        }
        poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        assert!(events.is_empty());
    }

    #[test]
    fn forced_wakeup_is_not_merged_with_a_pending_one() {
        let mut poll = Poll::new().unwrap();
        let mailbox = Mailbox::new(mio::Waker::new(poll.registry(), Token(0)).unwrap());
        let mut events = Events::with_capacity(8);
        mailbox.send(Command::CheckFinished);
        poll.poll(&mut events, None).unwrap();
        mailbox.wake();
        poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        assert!(events.is_empty());
        mailbox.force_wake();
        poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        assert!(!events.is_empty());
        assert_eq!(mailbox.take().len(), 1);
    }
}
