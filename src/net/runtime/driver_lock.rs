//! Who takes the turns of a shard: its own thread, or a thread of the application that waits anyway.
//!
//! A thread that blocks in `read` and sleeps until another thread has received its data pays for two
//! wake-ups where the kernel's TCP pays for one. So a waiting thread takes the turns itself: it leads.
//! The shard's own thread lets go when it is asked to, and takes over again when nobody leads.
//!
//! ```text
//!                   asks                       leaves
//!   background  ---------->  a waiting thread ---------->  nobody
//!        ^                                                    |
//!        +------- at once if others wait, else after a tick --+
//! ```
//! Only the sole waiting thread of a shard leads: where many wait, passing the turns on would cost as
//! much as it spares. A thread in `accept` leads too, but makes way for one that reads or writes.
//!
//! Invariant: when nobody holds the turns, the background thread looks again within two ticks;
//! when the application holds them, the holder looks at every event and deadline of the shard.

use std::io;
use std::sync::PoisonError;
use std::time::Duration;

use aqueduct_proto::endpoint::Handle;

use super::sys::{Condvar, Mutex, MutexGuard, lock};

/// How long nobody needs to have led before the background thread takes over. It bounds what others pay
/// while the application leads now and then: the peers of a thread that waits for another shard, or does
/// not wait at all, are served one or two ticks late. Longer ticks spare nothing that can be measured.
const TICK: Duration = Duration::from_millis(1);
/// Ticks of one and the same lead after which the background thread sleeps until it is called.
const TICKS_BEFORE_PARK: u32 = 5;

/// The right to take turns, and who has it.
#[derive(Debug)]
pub(crate) struct DriverLock<T> {
    state: Mutex<State<T>>,
    /// The background thread waits here while it does not hold the turns.
    background: Condvar,
    /// A thread that asked for the turns waits here.
    asking: Condvar,
}

#[derive(Debug)]
struct State<T> {
    /// The turns, while nobody holds them. Boxed: they change hands at every wait.
    loop_state: Option<Box<T>>,
    holder: Holder,
    /// Somebody waits for the holder to let go.
    asked: bool,
    /// Threads that wait to read or to write, the leader included.
    waiting: usize,
    /// Threads that wait in `accept`.
    accepting: usize,
    /// How often the application let go of the turns.
    releases: u64,
    /// The background thread sleeps without a tick.
    asleep: bool,
    /// There is a background thread.
    has_thread: bool,
    /// A runtime's task takes the turns when nobody else has them; there is no background thread then.
    driven: bool,
    /// The task wanted the turns while somebody had them.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    missed: bool,
    /// The loop is to end, or has ended.
    ended: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Holder {
    Nobody,
    Background,
    Application(Rank),
}

/// What a thread of the application waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rank {
    /// A connection that nobody has accepted yet: makes way.
    Accept,
    /// Its own connection.
    Stream,
}

impl Rank {
    fn of(target: WaitTarget) -> Self {
        match target {
            WaitTarget::Arrival => Rank::Accept,
            _ => Rank::Stream,
        }
    }
}

impl<T> DriverLock<T> {
    /// Nobody holds the turns yet, and there are none: see [`DriverLock::begin`].
    pub(crate) fn new(loop_state: T) -> Self {
        DriverLock {
            state: Mutex::new(State {
                loop_state: Some(Box::new(loop_state)),
                holder: Holder::Nobody,
                asked: false,
                waiting: 0,
                accepting: 0,
                releases: 0,
                asleep: false,
                has_thread: false,
                driven: false,
                #[cfg(all(feature = "tokio", target_os = "linux"))]
                missed: false,
                ended: false,
            }),
            background: Condvar::new(),
            asking: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        lock(&self.state)
    }

    // --- the background thread --------------------------------------------------------------------

    /// Waits until the background thread is needed; `None` when the loop is to end.
    pub(crate) fn take_for_background(&self) -> Option<Box<T>> {
        let mut state = self.lock();
        let (mut seen, mut same) = (state.releases, 0);
        loop {
            if state.ended {
                return None;
            }
            let is_free = state.holder == Holder::Nobody && !state.asked;
            let is_needed = state.waiting > 0 || state.releases == seen;
            if is_free && is_needed && state.loop_state.is_some() {
                state.holder = Holder::Background;
                return state.loop_state.take();
            }
            same = if state.releases == seen { same + 1 } else { 0 };
            seen = state.releases;
            state = self.park(state, same);
        }
    }

    /// Sleeps for a tick, or, while one lead lasts, until it ends.
    fn park<'s>(&self, mut state: MutexGuard<'s, State<T>>, same: u32) -> MutexGuard<'s, State<T>> {
        let is_led = state.holder != Holder::Nobody || state.asked;
        if is_led && same >= TICKS_BEFORE_PARK {
            state.asleep = true;
            let woken = self.background.wait(state);
            let mut state = woken.unwrap_or_else(PoisonError::into_inner);
            state.asleep = false;
            return state;
        }
        let woken = self.background.wait_timeout(state, TICK);
        woken.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Whether somebody waits for the turns.
    pub(crate) fn is_asked(&self) -> bool {
        self.lock().asked
    }

    /// The background thread lets go.
    pub(crate) fn give_back(&self, loop_state: Box<T>) {
        self.lock().put(loop_state);
        self.asking.notify_all();
    }

    /// There is to be a background thread, and no task: `spawn` starts it, unless there is one. While it does, nobody else looks.
    pub(crate) fn begin_background(
        &self,
        spawn: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let mut state = self.lock();
        if !state.has_thread {
            spawn()?;
            state.has_thread = true;
        }
        state.driven = false;
        Ok(())
    }

    /// The loop has ended: nobody leads any more. Returns the turns, to be dropped.
    pub(crate) fn end(&self) -> Option<Box<T>> {
        let mut state = self.lock();
        state.ended = true;
        self.background.notify_one();
        self.asking.notify_all();
        state.loop_state.take()
    }

    // --- a runtime's task ---------------------------------------------------------------------------

    /// Whether a runtime's task takes the turns.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn is_driven(&self) -> bool {
        self.lock().driven
    }

    /// A runtime's task begins to take the turns.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn begin_task(&self) {
        self.lock().driven = true;
    }

    /// Takes the turns if nobody holds them or asks for them. Otherwise whoever lets go tells the task.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn take_for_driver(&self) -> Option<Box<T>> {
        let mut state = self.lock();
        let is_free = state.driven && state.holder == Holder::Nobody && !state.asked;
        state.missed = !is_free;
        let loop_state = if is_free {
            state.loop_state.take()
        } else {
            None
        };
        if loop_state.is_some() {
            state.holder = Holder::Background;
        }
        loop_state
    }

    /// Lets go; whether the task wanted them meanwhile.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn give_back_by_driver(&self, loop_state: Box<T>) -> bool {
        let mut state = self.lock();
        state.put(loop_state);
        // A system call, whether or not anybody waits.
        if state.asked {
            self.asking.notify_all();
        } else if state.asleep {
            // A thread has taken over from the task, and found it at work.
            self.background.notify_one();
        }
        std::mem::take(&mut state.missed)
    }

    // --- threads of the application -----------------------------------------------------------------

    /// Registers a waiting thread. Calls `interrupt` if the holder must be woken to hand over.
    pub(crate) fn enter(&self, target: WaitTarget, interrupt: impl FnOnce()) -> Ticket<T> {
        let rank = Rank::of(target);
        let mut ticket = Ticket {
            rank,
            loop_state: None,
            has_asked: false,
        };
        let mut state = self.lock();
        *state.count(rank) += 1;
        if state.ended || state.asked || !state.is_best(rank) {
            return ticket;
        }
        match state.holder {
            Holder::Nobody => {
                state.holder = Holder::Application(rank);
                ticket.loop_state = state.loop_state.take();
            }
            Holder::Background | Holder::Application(Rank::Accept) => {
                state.asked = true;
                ticket.has_asked = true;
                interrupt();
            }
            Holder::Application(Rank::Stream) => {}
        }
        ticket
    }

    /// Waits for the holder to hand over. The caller must hold no lock, as the holder may need it.
    pub(crate) fn obtain(&self, ticket: &mut Ticket<T>) {
        let mut state = self.lock();
        while state.loop_state.is_none() && !state.ended {
            state = self
                .asking
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
        state.asked = false;
        ticket.has_asked = false;
        ticket.loop_state = state.loop_state.take();
        if ticket.loop_state.is_some() {
            state.holder = Holder::Application(ticket.rank);
        }
    }

    /// Hands the lock from a thread in `accept` to a reader or writer that has requested it.
    pub(crate) fn make_way(&self, ticket: &mut Ticket<T>) {
        if ticket.rank == Rank::Stream {
            return;
        }
        let mut state = self.lock();
        if let Some(loop_state) = ticket.loop_state.take_if(|_| state.asked) {
            state.put(loop_state);
            self.asking.notify_all();
        }
    }

    /// Stops the event loop. Returns true if no background thread will end the shard.
    pub(crate) fn stop(&self, ticket: &mut Ticket<T>) -> bool {
        let mut state = self.lock();
        state.ended = true;
        let is_driven = state.driven;
        drop(state);
        self.background.notify_one();
        ticket.loop_state = None;
        is_driven
    }

    /// Deregisters a thread and releases the lock if it holds it. Calls `wake_task` if a tokio
    /// task must resume driving.
    pub(crate) fn leave(&self, ticket: &mut Ticket<T>, has_driven: bool, wake_task: impl FnOnce()) {
        let mut state = self.lock();
        *state.count(ticket.rank) -= 1;
        if ticket.has_asked {
            state.asked = false;
        }
        let was_holder = ticket.loop_state.is_some();
        if let Some(loop_state) = ticket.loop_state.take() {
            state.put(loop_state);
            state.releases += u64::from(has_driven);
        }
        if state.driven {
            wake_task();
        }
        if state.holder != Holder::Nobody {
            return;
        }
        // A thread that requested the lock and leaves without it must also wake a parked
        // background thread, which released the lock for that request.
        if state.asked {
            self.asking.notify_all();
        } else if state.asleep || (was_holder && state.waiting > 0) {
            self.background.notify_one();
        }
    }
}

impl<T> State<T> {
    fn count(&mut self, rank: Rank) -> &mut usize {
        match rank {
            Rank::Stream => &mut self.waiting,
            Rank::Accept => &mut self.accepting,
        }
    }

    /// Whether a thread that has just begun to wait should lead.
    fn is_best(&self, rank: Rank) -> bool {
        match rank {
            Rank::Stream => self.waiting == 1,
            Rank::Accept => self.waiting == 0 && self.accepting == 1,
        }
    }

    fn put(&mut self, loop_state: Box<T>) {
        self.loop_state = Some(loop_state);
        self.holder = Holder::Nobody;
    }
}

/// What a waiting thread has to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    /// Take a turn: [`Waiting::iterate`].
    Driver,
    /// Let go of every lock and call [`Waiting::obtain`].
    Requester,
    /// Sleep until woken.
    Follower,
}

/// A thread's registration, from [`DriverLock::enter`] until [`DriverLock::leave`].
#[derive(Debug)]
pub(crate) struct Ticket<T> {
    rank: Rank,
    /// The guarded value, while this thread holds the lock.
    loop_state: Option<Box<T>>,
    has_asked: bool,
}

impl<T> Ticket<T> {
    pub(crate) fn role(&self) -> Role {
        match (&self.loop_state, self.has_asked) {
            (Some(_), _) => Role::Driver,
            (None, true) => Role::Requester,
            (None, false) => Role::Follower,
        }
    }

    pub(crate) fn held(&mut self) -> Option<&mut T> {
        self.loop_state.as_deref_mut()
    }
}

/// What the thread that takes the turns waits for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum WaitTarget {
    /// Nothing of its own.
    #[default]
    Nothing,
    /// A packet for this connection.
    Packet(Handle),
    /// Somebody new.
    Arrival,
    /// Data for any connection whose task waits for some.
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    Data,
}
