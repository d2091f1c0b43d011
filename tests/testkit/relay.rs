//! A UDP relay that drops, delays, reorders, duplicates and corrupts datagrams on loopback.
//!
//! Clients send to [`Relay::local_addr`]. Each gets its own socket toward the target, as behind a
//! NAT. For each client and direction, the seed alone decides which faults the n-th datagram gets.
//! The same seed therefore reproduces the faults of a run, but not its timing.

mod faults;
mod worker;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;

use mio::{Poll, Token, Waker};

pub use faults::{Cuts, Impairments};
use worker::{Worker, bind, loopback_address};

const WAKER: Token = Token(1);

/// A running relay; dropping it stops its thread.
#[derive(Debug)]
pub struct Relay {
    local_addr: SocketAddr,
    shared: Arc<Shared>,
    waker: Waker,
    thread: Option<JoinHandle<()>>,
}

impl Relay {
    /// Starts a relay for a test, and prints its impairments and seed.
    ///
    /// # Panics
    /// If [`Relay::spawn`] fails.
    pub fn start(target: SocketAddr, impairments: Impairments) -> Relay {
        println!("relay: {impairments:?}");
        Relay::spawn(target, impairments, Cuts::default()).expect("the relay starts")
    }

    /// Starts a relay to `target` on a free loopback port of the same address family.
    ///
    /// # Errors
    ///
    /// If a socket or the relay's thread cannot be created.
    pub fn spawn(target: SocketAddr, impairments: Impairments, cuts: Cuts) -> io::Result<Relay> {
        let front = bind(loopback_address(target))?;
        let local_addr = front.local_addr()?;
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), WAKER)?;
        let shared = Arc::new(Shared {
            cuts,
            ..Shared::default()
        });
        let theirs = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("relay".into())
            .spawn(move || {
                let worker = Worker::new(poll, front, target, impairments, theirs);
                if let Err(error) = worker.and_then(Worker::run) {
                    eprintln!("the relay stopped: {error}");
                }
            })?;
        Ok(Relay {
            local_addr,
            shared,
            waker,
            thread: Some(thread),
        })
    }

    /// Returns the address that clients send to.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Starts or stops dropping every datagram.
    pub fn cut(&self, is_cut: bool) {
        self.shared.is_cut.store(is_cut, Relaxed);
    }

    /// Gives every client a new port toward the target, as a NAT does after losing its mappings.
    pub fn rebind(&self) {
        self.shared.rebind.store(true, Relaxed);
        self.waker.wake().expect("the relay's thread can be woken");
    }

    /// Returns the counters so far. A datagram that has just arrived may not be counted yet.
    pub fn counts(&self) -> Counts {
        let read = |counter: &AtomicU64| counter.load(Relaxed);
        Counts {
            received: read(&self.shared.received),
            bytes_received: read(&self.shared.bytes_received),
            passed: read(&self.shared.passed),
            lost: read(&self.shared.lost),
            reordered: read(&self.shared.reordered),
            duplicated: read(&self.shared.duplicated),
            corrupted: read(&self.shared.corrupted),
            overflowed: read(&self.shared.overflowed),
        }
    }

    /// Stops the relay and returns its final counters.
    pub fn stop(mut self) -> Counts {
        self.end();
        self.counts()
    }

    fn end(&mut self) {
        self.shared.stop.store(true, Relaxed);
        if let (Ok(()), Some(thread)) = (self.waker.wake(), self.thread.take()) {
            // If the thread panicked, its message has already been printed.
            let _ = thread.join();
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.end();
    }
}

/// The datagram counters of a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Datagrams received from either side.
    pub received: u64,
    /// The bytes of those datagrams.
    pub bytes_received: u64,
    /// Datagrams forwarded, including duplicates.
    pub passed: u64,
    /// Datagrams dropped by random loss or by a partition.
    pub lost: u64,
    /// Datagrams given an extra delay, so that later ones can arrive first.
    pub reordered: u64,
    /// Datagrams sent twice.
    pub duplicated: u64,
    /// Datagrams sent with a flipped bit.
    pub corrupted: u64,
    /// Datagrams dropped because a queue or a socket buffer was full.
    pub overflowed: u64,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    is_cut: AtomicBool,
    rebind: AtomicBool,
    cuts: Cuts,
    received: AtomicU64,
    bytes_received: AtomicU64,
    passed: AtomicU64,
    lost: AtomicU64,
    reordered: AtomicU64,
    duplicated: AtomicU64,
    corrupted: AtomicU64,
    overflowed: AtomicU64,
}

#[cfg(test)]
mod tests;
