//! Races aqueduct against plain TCP.

use std::io;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use aqueduct_proto::error::{CloseReason, ResetCode};
use aqueduct_proto::time::Time;

use super::failures::FAILURES;
use crate::StreamError;
use crate::connect::no_address;
use crate::race::{ATTEMPT_DELAY, Race, Step};
use crate::runtime::sys::lock;

/// How long aqueduct may still take once TCP has failed at every address. It covers two lost SYNs.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Protocol {
    Aqueduct,
    Tcp,
}

pub(super) type Candidate = (Protocol, SocketAddr);

/// One call of `connect`. Dropping it closes the attempts that have not won.
pub(super) struct Dial<F> {
    race: Race<Candidate>,
    attempts: Vec<(Candidate, Pin<Box<F>>)>,
    began: Time,
    deadline: Time,
    /// The addresses at which TCP has not failed.
    tcp_left: usize,
    /// The last error of TCP, which is the one that a program for TCP expects.
    error: Option<io::Error>,
}

impl<S, F: Future<Output = io::Result<S>>> Dial<F> {
    pub(super) fn new(
        addrs: impl Iterator<Item = SocketAddr>,
        now: Time,
        timeout: Duration,
    ) -> Self {
        let addrs = Race::new(addrs);
        let both = |&addr| {
            let mut both = [(Protocol::Aqueduct, addr), (Protocol::Tcp, addr)];
            if lock(&FAILURES).on_connect(addr, now) {
                both.reverse();
            }
            both
        };
        // Even a short timeout must leave time for TCP.
        let delay = ATTEMPT_DELAY.min(timeout / 4);
        Dial {
            race: Race::in_order(addrs.addresses().iter().flat_map(both).collect(), delay),
            attempts: Vec::new(),
            began: now,
            deadline: now + timeout,
            tcp_left: addrs.addresses().len(),
            error: None,
        }
    }

    /// Returns the result, or the time at which to call again unless the waker is woken before.
    pub(super) fn poll(
        &mut self,
        now: Time,
        cx: &mut Context<'_>,
        begin: impl Fn(Candidate) -> F,
    ) -> ControlFlow<io::Result<S>, Time> {
        let error = loop {
            match self.take_finished(cx) {
                Some((winner, Ok(stream))) => {
                    self.record(winner, now);
                    return ControlFlow::Break(Ok(stream));
                }
                Some((_, Err(error))) if requires_secure_mode(&error) => break error,
                Some(((protocol, _), Err(error))) => self.on_failed(protocol, error, now),
                None => match self.race.step(now) {
                    Step::AllFailed => break self.error.take().unwrap_or_else(no_address),
                    _ if now >= self.deadline => {
                        let error = self.error.take().filter(|_| self.tcp_left == 0);
                        break error.unwrap_or_else(timed_out);
                    }
                    Step::Begin(next) => self.attempts.push((next, Box::pin(begin(next)))),
                    Step::Wait(at) => {
                        return ControlFlow::Continue(at.unwrap_or(Time::MAX).min(self.deadline));
                    }
                },
            }
        };
        ControlFlow::Break(Err(error))
    }

    /// A win of TCP says nothing about aqueduct if TCP had the head start.
    fn record(&self, winner: Candidate, now: Time) {
        let (protocol, addr) = winner;
        if protocol == Protocol::Aqueduct {
            lock(&FAILURES).on_race_won(addr);
        } else if self.race.addresses().iter().find(|it| it.1 == addr) != Some(&winner) {
            lock(&FAILURES).on_race_lost(addr, self.began, now);
        }
    }

    fn take_finished(&mut self, cx: &mut Context<'_>) -> Option<(Candidate, io::Result<S>)> {
        (0..self.attempts.len()).find_map(|at| match self.attempts[at].1.as_mut().poll(cx) {
            Poll::Ready(result) => Some((self.attempts.remove(at).0, result)),
            Poll::Pending => None,
        })
    }

    fn on_failed(&mut self, protocol: Protocol, error: io::Error, now: Time) {
        self.race.on_failed(now);
        if protocol == Protocol::Tcp {
            self.error = Some(error);
            self.tcp_left -= 1;
            if self.tcp_left == 0 {
                self.deadline = self.deadline.min(now + GRACE);
            }
        }
    }
}

/// Returns whether the server has refused plaintext, which it must then not get over TCP either.
fn requires_secure_mode(error: &io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|it| it.downcast_ref()),
        Some(StreamError::Failed {
            reason: CloseReason::Unsupported(ResetCode::MODE),
            ..
        })
    )
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "connection timed out")
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;
    use std::io::ErrorKind::{self, ConnectionRefused, TimedOut};
    use std::task::Waker;

    use super::Protocol::{Aqueduct, Tcp};
    use super::*;

    /// After how many milliseconds an attempt ends, and whether it succeeds.
    type Response = (u64, bool);
    const SILENT: Response = (1 << 30, false);

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, 1], port))
    }

    /// Returns the result of a connect in virtual time, and its duration in milliseconds.
    fn dial(port: u16, aqueduct: Response, tcp: Response) -> (Result<Protocol, ErrorKind>, u64) {
        thread_local!(static CLOCK: Cell<u64> = const { Cell::new(0) });
        let (now, start) = (&CLOCK, CLOCK.get());
        let begin = |(protocol, _)| {
            let (delay, opens) = if protocol == Tcp { tcp } else { aqueduct };
            let at = now.get() + delay;
            poll_fn(move |_| match now.get() >= at {
                true => Poll::Ready(opens.then_some(protocol).ok_or(ConnectionRefused.into())),
                false => Poll::Pending,
            })
        };
        let mut dial = Dial::new(
            [addr(port)].into_iter(),
            Time::from_millis(start),
            GRACE * 20,
        );
        let cx = &mut Context::from_waker(Waker::noop());
        loop {
            if let ControlFlow::Break(end) = dial.poll(Time::from_millis(now.get()), cx, begin) {
                return (end.map_err(|it| it.kind()), now.get() - start);
            }
            now.set(now.get() + 10);
        }
    }

    #[test]
    fn tcp_follows_a_refusal_at_once_and_silence_after_250_ms() {
        assert_eq!(dial(1, (20, false), (20, true)), (Ok(Tcp), 40));
        assert_eq!(dial(2, SILENT, (20, true)), (Ok(Tcp), 270));
        assert_eq!(dial(3, (600, true), (600, true)), (Ok(Aqueduct), 600));
    }

    #[test]
    fn a_remembered_server_gets_tcp_first_until_that_fails() {
        assert_eq!(dial(4, SILENT, (20, true)), (Ok(Tcp), 270));
        assert_eq!(dial(4, SILENT, (20, true)), (Ok(Tcp), 270));
        assert_eq!(dial(4, SILENT, (20, true)), (Ok(Tcp), 20));
        assert_eq!(dial(4, (20, true), (20, false)), (Ok(Aqueduct), 40));
        assert_eq!(dial(4, (20, true), (20, true)), (Ok(Aqueduct), 20));
    }

    #[test]
    fn a_failed_connect_has_the_error_of_tcp() {
        assert_eq!(
            dial(5, (20, false), (20, false)),
            (Err(ConnectionRefused), 40)
        );
        assert_eq!(
            dial(5, SILENT, (20, false)),
            (Err(ConnectionRefused), 1_270)
        );
        assert_eq!(dial(5, (20, false), SILENT), (Err(TimedOut), 20_000));
    }
}
