//! Waiting without a thread: a task tries, and leaves its waker if there is no answer yet.
//!
//! The waker is left under the lock under which the answer was looked for, so that no change comes in between.

#[cfg(feature = "tokio")]
use std::future::poll_fn;
use std::task::{Context, Poll};

use crate::runtime::connection::{ConnectionState, Side};
use crate::runtime::shard::connection_ref::ConnectionRef;
use crate::runtime::tokio;
use crate::runtime::waiters::Blocked;
use crate::runtime::waiters::tasks::WakerSlot;

impl ConnectionRef {
    /// Tries `attempt`; if it has no answer, perhaps once more after a look into the sockets; if it has none then,
    /// the task is woken when it may have one, from each of the seats.
    ///
    /// As for [`ConnectionRef::block_on`], the attempt must not change anything if it has no answer.
    pub(crate) fn poll_on<T, const N: usize>(
        &self,
        slots: &[(Side, &WakerSlot); N],
        cx: &mut Context<'_>,
        mut attempt: impl FnMut(&mut ConnectionState) -> Option<T>,
    ) -> Poll<Result<T, Blocked>> {
        self.shard.expect_tasks();
        // Dropped on return, when the connection's lock has been released.
        let mut replaced = [const { None }; N];
        let enter = |state: &mut ConnectionState| {
            state.compact();
            for ((side, slot), replaced) in slots.iter().zip(&mut replaced) {
                *replaced = self.waiters(*side).tasks.enter(slot, cx.waker());
            }
        };
        let polls = tokio::is_poll_due(&self.shard);
        if polls {
            if let Some(outcome) = self.try_here(&mut attempt, |_| ()) {
                return Poll::Ready(outcome);
            }
            tokio::poll_now(&self.shard);
        }
        let outcome = self.try_here(&mut attempt, enter);
        if polls || outcome.is_none() {
            tokio::on_poll(&self.shard, outcome.is_some());
        }
        outcome.map_or(Poll::Pending, Poll::Ready)
    }

    /// Tries `attempt` once, and if it has no answer, once more after a look into the sockets.
    pub(crate) fn try_on<T>(
        &self,
        mut attempt: impl FnMut(&mut ConnectionState) -> Option<T>,
    ) -> Result<T, Blocked> {
        if let Some(outcome) = self.try_here(&mut attempt, |_| ()) {
            return outcome;
        }
        tokio::poll_now(&self.shard);
        let outcome = self.try_here(&mut attempt, |_| ());
        outcome.unwrap_or(Err(Blocked::Nonblocking))
    }

    /// Tries `attempt`; if it has no answer, does `or_else` before anybody else can change anything.
    fn try_here<T>(
        &self,
        attempt: &mut impl FnMut(&mut ConnectionState) -> Option<T>,
        or_else: impl FnOnce(&mut ConnectionState),
    ) -> Option<Result<T, Blocked>> {
        if self.shard.is_inherited() {
            return Some(Err(Blocked::Forked));
        }
        let mut state = self.lock();
        if state.orphaned {
            return Some(Err(Blocked::LoopEnded));
        }
        let Some(answer) = attempt(&mut state) else {
            self.remember_to_try_again(&mut state);
            or_else(&mut state);
            self.send_held(state);
            return None;
        };
        self.conclude(state);
        Some(Ok(answer))
    }

    /// Waits until `attempt` has an answer. Dropped before, it has changed nothing.
    #[cfg(feature = "tokio")]
    pub(crate) async fn wait_on<T, const N: usize>(
        &self,
        sides: [Side; N],
        mut attempt: impl FnMut(&mut ConnectionState) -> Option<T>,
    ) -> Result<T, Blocked> {
        let registration = Registration {
            conn: self,
            slots: sides.map(|side| (side, WakerSlot::default())),
        };
        poll_fn(|cx| {
            let slots = registration
                .slots
                .each_ref()
                .map(|(side, slot)| (*side, slot));
            self.poll_on(&slots, cx, &mut attempt)
        })
        .await
    }

    /// Gives a seat back.
    pub(crate) fn leave(&self, side: Side, slot: &WakerSlot) {
        self.waiters(side).tasks.leave(slot);
    }
}

/// The seats of one future.
#[cfg(feature = "tokio")]
struct Registration<'c, const N: usize> {
    conn: &'c ConnectionRef,
    slots: [(Side, WakerSlot); N],
}

#[cfg(feature = "tokio")]
impl<const N: usize> Drop for Registration<'_, N> {
    fn drop(&mut self) {
        for (side, slot) in &self.slots {
            self.conn.leave(*side, slot);
        }
    }
}
