//! How other threads reach a sleeping loop: a list of commands, and a wake-up that is asked for once.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use aqueduct_proto::wire::Meta;

use crate::runtime::sys::socket::Icmp;
use crate::runtime::sys::{AtomicBool, Mutex, Waker, lock};

/// Packets that wait for another shard, and their bytes, beyond which more are dropped, as a full socket would drop them.
const OFFERS_MAX: usize = 1_024;
const OFFERED_BYTES_MAX: usize = 4 << 20;
/// The same for those that all shards are asked about: each makes work for every one of them.
const QUESTIONS_MAX: usize = 64;

/// What a loop can be asked to do.
#[derive(Debug)]
pub(crate) enum Command {
    /// Look whether anything is left to serve: an owner has gone.
    Review,
    /// Take what came to a sibling's socket.
    ForwardedPacket(ForwardedPacket),
    /// End as if the loop had a bug.
    #[cfg(test)]
    Panic,
}

/// What came to another shard's socket.
#[derive(Debug)]
pub(crate) enum ForwardedPacket {
    Datagram {
        meta: Meta,
        bytes: Box<[u8]>,
    },
    /// An ICMP error about a packet to this address, which it quotes.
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

/// What waits for the loop, and how many bytes of it are packets.
#[derive(Debug, Default)]
struct Queue {
    commands: Vec<Command>,
    bytes: usize,
}

/// The letters for one loop.
#[derive(Debug)]
pub(crate) struct Mailbox {
    queue: Mutex<Queue>,
    waker: Waker,
    /// Whether a wake-up is on its way that the loop has not seen.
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

    /// Leaves a command and wakes the loop.
    pub(crate) fn send(&self, command: Command) {
        lock(&self.queue).commands.push(command);
        self.wake();
    }

    /// Leaves what came to another shard's socket; it may be lost.
    pub(crate) fn offer(&self, packet: ForwardedPacket, is_for_all: bool) {
        let most = if is_for_all {
            QUESTIONS_MAX
        } else {
            OFFERS_MAX
        };
        let mut queue = lock(&self.queue);
        if queue.commands.len() < most && queue.bytes < OFFERED_BYTES_MAX {
            queue.bytes += packet.len();
            queue.commands.push(Command::ForwardedPacket(packet));
            drop(queue);
            self.wake();
        }
    }

    /// Wakes the loop; costs a system call only if none is on its way.
    pub(crate) fn wake(&self) {
        if !self.woken.swap(true, Ordering::AcqRel) {
            self.alert();
        }
    }

    /// Wakes the loop although a wake-up is on its way: a task that could not take the turns has seen that one, and rests.
    pub(crate) fn ring(&self) {
        self.woken.store(true, Ordering::Release);
        self.alert();
    }

    fn alert(&self) {
        if let Err(error) = self.waker.wake() {
            report(&error);
        }
    }

    /// Takes all commands. Whoever writes one from now on wakes the loop again.
    pub(crate) fn take(&self) -> Vec<Command> {
        if !self.woken.swap(false, Ordering::AcqRel) {
            return Vec::new();
        }
        std::mem::take(&mut *lock(&self.queue)).commands
    }
}

fn report(error: &io::Error) {
    tracing::warn!(%error, "cannot wake the event loop");
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mio::{Events, Poll, Token};

    use super::*;

    #[test]
    fn what_is_for_others_has_a_bound() {
        let poll = Poll::new().unwrap();
        let mailbox = Mailbox::new(mio::Waker::new(poll.registry(), Token(0)).unwrap());
        let packet = |len| ForwardedPacket::Error {
            to: "127.0.0.1:1".parse().unwrap(),
            error: Icmp::PortUnreachable,
            quoted: vec![0; len].into(),
        };
        let kept = |len, is_for_all| {
            (0..2_000).for_each(|_| mailbox.offer(packet(len), is_for_all));
            mailbox.take().len()
        };
        assert_eq!(kept(1, true), QUESTIONS_MAX);
        assert_eq!(kept(1, false), OFFERS_MAX);
        assert_eq!(kept(64 << 10, false), OFFERED_BYTES_MAX / (64 << 10));
    }

    #[test]
    fn many_wake_ups_are_one_event_and_no_command_is_lost() {
        let mut poll = Poll::new().unwrap();
        let mailbox = Mailbox::new(mio::Waker::new(poll.registry(), Token(0)).unwrap());
        let mut events = Events::with_capacity(8);
        for round in 0..3 {
            for _ in 0..=round {
                mailbox.send(Command::Review);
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
    fn a_ring_is_heard_although_a_wake_up_was_seen_and_not_obeyed() {
        let mut poll = Poll::new().unwrap();
        let mailbox = Mailbox::new(mio::Waker::new(poll.registry(), Token(0)).unwrap());
        let mut events = Events::with_capacity(8);
        mailbox.send(Command::Review);
        poll.poll(&mut events, None).unwrap();
        mailbox.wake();
        poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        assert!(events.is_empty());
        mailbox.ring();
        poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
        assert!(!events.is_empty());
        assert_eq!(mailbox.take().len(), 1);
    }
}
