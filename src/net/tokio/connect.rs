//! Connecting to one of several addresses, for tasks.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};

use aqueduct_proto::config::Config;
use aqueduct_proto::time::Time;
use tokio::net::ToSocketAddrs;

use super::lookup::lookup_host;
use crate::Stream as Blocking;
use crate::connect::{is_opened, no_address};
use crate::error::{failed, of_blocked};
use crate::race::{Race, Step};
use crate::runtime::tokio::Sleep;
use crate::runtime::{self, OwnedConnection, Side, WakerSlot};

/// A connection that is not open yet, and where the task waits for it.
struct Attempt {
    owner: Option<OwnedConnection>,
    slot: WakerSlot,
}

impl Attempt {
    fn new(owner: OwnedConnection) -> Self {
        Attempt {
            owner: Some(owner),
            slot: WakerSlot::default(),
        }
    }

    fn poll(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(OwnedConnection(conn)) = &self.owner else {
            return Poll::Pending;
        };
        let opened = conn.poll_on(&[(Side::Write, &self.slot)], cx, is_opened);
        opened.map(|opened| match opened {
            Ok(opened) => opened.map_err(|reason| failed(conn.peer, reason)),
            Err(blocked) => Err(of_blocked(conn.peer, blocked)),
        })
    }

    fn leave(&self) {
        if let Some(OwnedConnection(conn)) = &self.owner {
            conn.leave(Side::Write, &self.slot);
        }
    }

    fn into_owner(mut self) -> Option<OwnedConnection> {
        self.leave();
        self.owner.take()
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.leave();
    }
}

/// The attempts of one `connect`.
struct Runners<B> {
    race: Race,
    begin: B,
    attempts: Vec<Attempt>,
    sleep: Sleep,
    last: Option<io::Error>,
}

impl<B: Fn(SocketAddr) -> io::Result<OwnedConnection>> Runners<B> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<OwnedConnection>> {
        loop {
            match self.race.step(runtime::now()) {
                Step::Begin(addr) => match (self.begin)(addr) {
                    Ok(owner) => self.attempts.push(Attempt::new(owner)),
                    // What an address that was called has said tells more.
                    Err(error) => {
                        let error = self.last.take().unwrap_or(error);
                        self.on_failed(error);
                    }
                },
                Step::Wait(until) => {
                    if let Poll::Ready((attempt, opened)) = self.poll_attempts(cx) {
                        match opened {
                            Err(error) => self.on_failed(error),
                            Ok(()) => {
                                return Poll::Ready(attempt.into_owner().ok_or_else(no_address));
                            }
                        }
                    } else if until.is_none_or(|until| !self.is_due(until, cx)) {
                        return Poll::Pending;
                    }
                }
                Step::Lost => return Poll::Ready(Err(self.last.take().unwrap_or_else(no_address))),
            }
        }
    }

    /// Whether it is time for the next address. Without a descriptor for a timer nobody wakes the task then, but what has
    /// begun does.
    fn is_due(&mut self, until: Time, cx: &mut Context<'_>) -> bool {
        matches!(self.sleep.poll(until, cx), Poll::Ready(Ok(())))
    }

    /// Takes the first attempt out that is open or has failed.
    fn poll_attempts(&mut self, cx: &mut Context<'_>) -> Poll<(Attempt, io::Result<()>)> {
        for at in 0..self.attempts.len() {
            if let Poll::Ready(opened) = self.attempts[at].poll(cx) {
                return Poll::Ready((self.attempts.swap_remove(at), opened));
            }
        }
        Poll::Pending
    }

    fn on_failed(&mut self, error: io::Error) {
        self.last = Some(error);
        self.race.on_failed(runtime::now());
    }
}

/// Begins connections to the addresses in a [`Race`], until one is open; the error of the last one that failed.
pub(super) async fn open_first<A: ToSocketAddrs>(
    addr: A,
    config: &Config,
    begin: impl Fn(SocketAddr) -> io::Result<OwnedConnection>,
) -> io::Result<Blocking> {
    let mut runners = Runners {
        race: Race::new(lookup_host(addr).await?),
        begin,
        attempts: Vec::new(),
        sleep: Sleep::default(),
        last: None,
    };
    let owner = poll_fn(|cx| runners.poll(cx)).await?;
    Ok(Blocking::from_owner(owner, config))
}
