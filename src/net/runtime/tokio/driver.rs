//! A shard without a thread of its own: a task of tokio's takes its turns.
//!
//! All that a loop waits for meets in one descriptor: the sockets, the mailbox and, here, a timer are on one
//! `epoll` instance, and that instance is itself something to poll. tokio's reactor watches it, and wakes the
//! task when anything is on it. Between two polls nobody holds the turns: whoever looks for data may take one
//! in passing ([`Shard::look`]), and a thread that blocks may lead as ever.
//!
//! Invariant: whoever held the turns while something came, and whoever leaves deadlines behind, rings the
//! mailbox, so that the task looks again.
//!
//! When the runtime goes, its tasks are dropped, and this one starts a thread for the connections that are left.
//! So does a stream that becomes one for threads: they may well keep the runtime from running.

use std::future::Future;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use tokio::io::unix::AsyncFd;
use tokio::runtime::{self, Handle};
use tokio::task::yield_now;

pub(crate) use super::nap::Nap;
use super::platform::Mutex;
use super::shard::Shard;
use super::turn::{Flow, Glance, Patience, Turns};
use super::vigil::Vigil;
use super::{background, clock, lock};
use aqueduct_proto::endpoint::Endpoint;
use aqueduct_proto::time::Time;

/// Turns that one poll of the task takes before it lets other tasks run.
const TURNS_PER_POLL: usize = 4;
/// Looks before a wait that found nothing, after which most are left out: where each answer is waited for, as in a
/// ping-pong, a look costs a system call and never finds it.
const DRY_LOOKS_MAX: u32 = 2;
/// Of those that are left out, every so many-th is taken all the same.
const DRY_LOOKS_PAUSE: u32 = 32;

/// The shards that runtimes drive: of each runtime one of its own, and those of its endpoints.
static DRIVEN: Mutex<Vec<(runtime::Id, Bond, Weak<Shard>)>> = Mutex::new(Vec::new());

/// Those of one runtime.
pub(super) fn shards_of(id: runtime::Id) -> Vec<Arc<Shard>> {
    let driven = lock(&DRIVEN);
    let of_it = driven.iter().filter(|(of, ..)| *of == id);
    of_it.filter_map(|(.., shard)| shard.upgrade()).collect()
}

/// Starts a shard that the current runtime drives; without a runtime, one with a thread.
///
/// # Panics
/// If the runtime has no reactor (`enable_io`).
pub(crate) fn start(endpoint: Endpoint) -> io::Result<Arc<Shard>> {
    let Ok(handle) = Handle::try_current() else {
        return super::start(endpoint);
    };
    let (shard, driver) = prepare(endpoint, Bond::Endpoint)?;
    let mut driven = lock(&DRIVEN);
    driven.retain(|(.., shard)| is_driven(shard));
    driven.push((handle.id(), Bond::Endpoint, Arc::downgrade(&shard)));
    drop(driven);
    drop(handle.spawn(driver));
    Ok(shard)
}

/// The shard of all streams that own their socket and were opened in the current runtime; without a runtime,
/// the process's.
///
/// # Panics
/// As [`start`].
pub(crate) fn common() -> io::Result<Arc<Shard>> {
    let Ok(handle) = Handle::try_current() else {
        return super::common();
    };
    let id = handle.id();
    let mut known = lock(&DRIVEN);
    known.retain(|(.., shard)| is_driven(shard));
    let mut found = known.iter();
    let found = found.find(|(of, bond, _)| (*of, *bond) == (id, Bond::Runtime));
    if let Some(shard) = found.and_then(|(.., shard)| shard.upgrade()) {
        return Ok(shard);
    }
    let (shard, driver) = prepare(Endpoint::new(Arc::default(), super::seed()?), Bond::Runtime)?;
    known.push((id, Bond::Runtime, Arc::downgrade(&shard)));
    drop(known);
    drop(handle.spawn(driver));
    Ok(shard)
}

fn is_driven(shard: &Weak<Shard>) -> bool {
    let shard = shard.upgrade();
    shard.is_some_and(|it| it.baton.is_driven() && !it.has_ended())
}

/// A shard, and the task that is to drive it.
fn prepare(endpoint: Endpoint, bond: Bond) -> io::Result<(Arc<Shard>, Driver)> {
    let shard = super::prepare(endpoint)?;
    match Driver::new(&shard, bond) {
        Ok(driver) => Ok((shard, driver)),
        Err(error) => {
            shard.end();
            Err(error)
        }
    }
}

/// Whose a shard is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bond {
    /// An endpoint's, which tells when it needs it no more.
    Endpoint,
    /// The runtime's: it needs it no more when it goes.
    Runtime,
}

/// The task that takes a shard's turns.
#[derive(Debug)]
struct Driver {
    shard: Arc<Shard>,
    /// All that the loop waits for.
    epoll: AsyncFd<OwnedFd>,
    bond: Bond,
    /// A turn is due, whatever the reactor says.
    due: Option<Look>,
    /// Whether to look again before a rest.
    vigil: Vigil,
}

/// How a task of the runtime looks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Look {
    /// At everything.
    Whole,
    /// At what had something last; if that has nothing, at everything.
    Glance,
    /// At what had something last.
    GlanceAlone,
}

impl Driver {
    #[expect(
        deprecated,
        reason = "its successor is unsafe to call; an owned descriptor keeps what that one asks for"
    )]
    fn new(shard: &Arc<Shard>, bond: Bond) -> io::Result<Self> {
        let epoll = AsyncFd::with_interest(
            shard.registry.as_fd().try_clone_to_owned()?,
            tokio::io::Interest::READABLE,
        )?;
        // Nobody else knows the shard yet.
        let _ = shard.dry_looks.set(AtomicU32::new(0));
        shard.baton.begin_task();
        Ok(Driver {
            shard: shard.clone(),
            epoll,
            bond,
            due: Some(Look::Whole),
            vigil: Vigil::new(),
        })
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let look = match self.due.take() {
                Some(look) => look,
                None => match self.epoll.poll_read_ready(cx) {
                    Poll::Pending => return Poll::Pending,
                    // The runtime shuts down: the drop of this task sees to the rest.
                    Poll::Ready(Err(_)) => return Poll::Ready(()),
                    Poll::Ready(Ok(mut ready)) => {
                        ready.clear_ready();
                        Look::Glance
                    }
                },
            };
            let (advance, found) = self.shard.advance(look);
            self.due = match advance {
                Advance::Ended => return Poll::Ready(()),
                Advance::GoesOn => Some(Look::Glance),
                Advance::Rests => None,
            };
            if self.watches(found) && self.due.is_none() {
                self.due = Some(Look::GlanceAlone);
            }
            if self.due.is_some() {
                // Once others were polled: a runtime of one thread polls the future of `block_on`, which may be who waits for the data,
                // only when no task is left, and one of several wakes another thread for a task that calls itself.
                let _ = pin!(yield_now()).poll(cx);
                return Poll::Pending;
            }
        }
    }
}

impl Driver {
    /// Takes note of what a look has found; whether to look again although there was nothing.
    fn watches(&mut self, found: Glance) -> bool {
        let mode = match found {
            Glance::Nothing => return self.vigil.goes_on(clock::now()),
            Glance::Something => None,
            Glance::Data(mode) => Some(mode),
        };
        self.vigil.on_arrival(clock::now(), mode);
        false
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if self.shard.has_ended() {
            return;
        }
        if self.bond == Bond::Runtime {
            self.shard.disown();
        }
        if self.shard.review() {
            self.shard.end();
        } else if let Err(error) = background::serve(&self.shard) {
            tracing::warn!(%error, "no thread could be started for the streams of a runtime that has gone");
            self.shard.end();
        }
    }
}

/// What is left after some turns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Advance {
    /// Nothing, before the reactor says so; or somebody else has the turns, and rings when he leaves them.
    Rests,
    /// Something to do now.
    GoesOn,
    /// The loop has ended, or a thread has taken over.
    Ended,
}

impl Shard {
    /// Takes a turn if the shard is a runtime's and nobody holds the turns: what a socket holds then counts as here.
    pub(crate) fn look(self: &Arc<Self>) {
        if self.baton.is_driven() && self.advance(Look::Whole).0 == Advance::GoesOn {
            self.mailbox.ring();
        }
    }

    /// Whether who finds nothing should look before it waits: seldom while such looks find nothing.
    pub(crate) fn is_look_due(&self) -> bool {
        self.dry_looks.get().is_some_and(|dry_looks| {
            let dry = dry_looks.load(Ordering::Relaxed);
            dry < DRY_LOOKS_MAX || dry % DRY_LOOKS_PAUSE == 0
        })
    }

    /// Somebody found nothing and waits, or has looked and found what it waited for.
    pub(crate) fn on_look(&self, has_found: bool) {
        if let Some(dry_looks) = self.dry_looks.get() {
            let dry = dry_looks.load(Ordering::Relaxed);
            let dry = if has_found { 0 } else { dry.wrapping_add(1) };
            dry_looks.store(dry, Ordering::Relaxed);
        }
    }

    /// Serves what there is to serve, without sleeping; what a glance has found, if that was asked for.
    fn advance(self: &Arc<Self>, look: Look) -> (Advance, Glance) {
        let Some(mut turns) = self.baton.take_for_driver() else {
            let is_over = self.has_ended() || !self.baton.is_driven();
            let advance = if is_over {
                Advance::Ended
            } else {
                Advance::Rests
            };
            return (advance, Glance::Nothing);
        };
        let mut found = Glance::Nothing;
        if look != Look::Whole {
            let glanced = catch_unwind(AssertUnwindSafe(|| turns.glance()));
            let Ok((Flow::Continue, glance)) = glanced else {
                return (self.stop(turns), found);
            };
            found = glance;
            let has_data = matches!(found, Glance::Data(_));
            if has_data || (look == Look::GlanceAlone && found == Glance::Nothing) {
                // Who waits for it comes first; the rest is done while the answer is on its way.
                let was_missed = self.baton.give_back_by_driver(turns);
                let goes_on = has_data || was_missed;
                let advance = if goes_on {
                    Advance::GoesOn
                } else {
                    Advance::Rests
                };
                return (advance, found);
            }
        }
        (self.take_turns(turns), found)
    }

    fn take_turns(self: &Arc<Self>, mut turns: Box<Turns>) -> Advance {
        for _ in 0..TURNS_PER_POLL {
            // It neither sleeps nor looks twice: the reactor waits.
            let mut passing = Patience {
                limit: Some(Time::ZERO),
                ..Patience::default()
            };
            let turned = catch_unwind(AssertUnwindSafe(|| turns.turn(&mut passing)));
            if !matches!(turned, Ok(Ok(Flow::Continue))) {
                return self.stop(turns);
            }
            if !turns.has_more() {
                break;
            }
        }
        let has_more = turns.has_more() || !turns.set_alarm();
        let was_missed = self.baton.give_back_by_driver(turns);
        if has_more || was_missed {
            Advance::GoesOn
        } else {
            Advance::Rests
        }
    }

    /// The loop cannot go on, or has nothing left to serve.
    fn stop(&self, turns: Box<Turns>) -> Advance {
        drop(turns);
        self.end();
        // For the task, if this is another's look into the sockets.
        self.mailbox.wake();
        Advance::Ended
    }
}
