//! Waiting from a task: attempts an operation, and registers a waker if it would block.
//!
//! The attempt and the registration happen under the same lock, so no wakeup can be lost.

use std::future::poll_fn;
use std::task::{Context, Poll};

use crate::runtime::connection::{ConnectionState, Side};
use crate::runtime::shard::connection_ref::ConnectionRef;
use crate::runtime::waiters::Blocked;
use crate::runtime::waiters::tasks::WakerSlot;

impl ConnectionRef {
    /// Calls `attempt`. If it returns `None`, registers the waker in each of `slots`.
    ///
    /// As in [`ConnectionRef::block_on`], an attempt that returns `None` must not modify the
    /// connection.
    #[inline]
    pub(crate) fn poll_on<T, const N: usize>(
        &self,
        slots: &[(Side, &WakerSlot); N],
        cx: &mut Context<'_>,
        mut attempt: impl FnMut(&mut ConnectionState) -> Option<T>,
    ) -> Poll<Result<T, Blocked>> {
        // The replaced wakers are dropped on return, after the connection's lock has been released.
        let mut replaced = [const { None }; N];
        let outcome = self.try_here(
            &mut attempt,
            #[inline(always)]
            |state| {
                state.compact();
                self.rely_on_event_loop(state);
                for ((side, slot), replaced) in slots.iter().zip(&mut replaced) {
                    *replaced = self.waiters(*side).tasks.enter(slot, cx.waker());
                }
            },
        );
        outcome.map_or(Poll::Pending, Poll::Ready)
    }

    /// Calls `attempt`. If it returns `None`, polls the sockets and calls it once more.
    #[cfg(any(feature = "tokio", all(feature = "mio", target_os = "linux")))]
    pub(crate) fn try_on<T>(
        &self,
        mut attempt: impl FnMut(&mut ConnectionState) -> Option<T>,
    ) -> Result<T, Blocked> {
        if let Some(outcome) = self.try_here(&mut attempt, |_| ()) {
            return outcome;
        }
        crate::runtime::tokio::poll_now(&self.shard);
        let outcome = self.try_here(&mut attempt, |_| ());
        outcome.unwrap_or(Err(Blocked::Nonblocking))
    }

    /// Calls `attempt`. If it returns `None`, calls `or_else` before releasing the lock.
    #[inline]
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
        let Some(result) = attempt(&mut state) else {
            self.schedule_memory_retry(&mut state);
            or_else(&mut state);
            self.send_held(state);
            return None;
        };
        self.finish_call(state);
        Some(Ok(result))
    }

    /// Waits until `attempt` returns `Some`. Cancelling the future has no effect on the connection.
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

    /// Calls `query`, and registers the waker in each of `slots`, which must never hold another.
    /// Returns `None` in a forked child.
    #[cfg(all(feature = "mio", target_os = "linux"))]
    pub(crate) fn watch<T>(
        &self,
        slots: &[(Side, WakerSlot)],
        waker: &std::task::Waker,
        query: impl FnOnce(&mut ConnectionState) -> T,
    ) -> Option<T> {
        let watch = |state: &mut ConnectionState| {
            for (side, slot) in slots {
                drop(self.waiters(*side).tasks.enter(slot, waker));
            }
            query(state)
        };
        (!self.shard.is_inherited()).then(|| self.inspect(watch))
    }

    /// Releases a task's waker slot.
    pub(crate) fn leave(&self, side: Side, slot: &WakerSlot) {
        self.waiters(side).tasks.leave(slot);
    }
}

/// The waker slots of one future, which are released on drop.
struct Registration<'c, const N: usize> {
    conn: &'c ConnectionRef,
    slots: [(Side, WakerSlot); N],
}

impl<const N: usize> Drop for Registration<'_, N> {
    fn drop(&mut self) {
        for (side, slot) in &self.slots {
            self.conn.leave(*side, slot);
        }
    }
}
