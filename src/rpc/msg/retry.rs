//! Decides whether a pool retries a call, and after what delay.

use std::time::Duration;

use aqueduct_proto::time::Time;

use super::backoff::Backoff;
use super::client_config::CallOptions;
use super::error::{RpcError, code};
use super::hello::Mismatch;
use super::pool_core::PoolConfig;
use super::slots::{Slot, Slots};

/// The number of retries that follow a lost connection without a delay. It is also the default
/// retry limit of a call that has no deadline.
const FAST_RETRIES: u32 = 3;
/// The shortest delay that the pool chooses by itself, so that retries never spin.
const DELAY_MIN: Duration = Duration::from_millis(5);

/// The retry state of one call.
#[derive(Debug)]
pub(super) struct Retry {
    options: CallOptions,
    deadline: Time,
    /// The retry limit. `None` leaves the deadline as the only limit.
    retries_max: Option<u32>,
    retries: u32,
    backoff: Backoff,
    attempt_start: Time,
    maybe_executed: bool,
    /// The reply cache slot that provides the idempotency key of an at-most-once call.
    slot: Option<Slot>,
}

impl Retry {
    pub(super) fn new(now: Time, config: &PoolConfig, options: &CallOptions, seed: u64) -> Self {
        let timeout = options.timeout.or(config.client.call_timeout);
        let deadline = timeout.map_or(Time::MAX, |timeout| now + timeout);
        let default = (deadline == Time::MAX).then_some(FAST_RETRIES);
        let retries_max = config.retries_max.or(default);
        Retry {
            options: CallOptions {
                timeout,
                ..options.clone()
            },
            deadline,
            retries_max,
            retries: 0,
            backoff: Backoff::new(config.backoff_min, config.backoff_max, seed),
            attempt_start: now,
            maybe_executed: false,
            slot: None,
        }
    }

    /// Returns the call's deadline, or [`Time::MAX`] if it has none.
    pub(super) fn deadline(&self) -> Time {
        self.deadline
    }

    /// Gives an at-most-once call an idempotency key. `slots` is the source of keys of the
    /// connection that the call is about to use. Once an attempt may have been executed, the call
    /// keeps that attempt's key.
    pub(super) fn assign_key(&mut self, slots: Option<&Slots>) -> Result<(), RpcError> {
        // Check for at-most-once support on every attempt, because a retry may reach another
        // server, which would ignore the key.
        let slots = slots.ok_or(RpcError::WrongPeer(Mismatch::AtMostOnce))?;
        if self.slot.is_none() {
            self.slot = Some(slots.acquire().ok_or(RpcError::Overloaded)?);
        }
        Ok(())
    }

    /// Starts an attempt, and returns its options.
    pub(super) fn start_attempt(&mut self, now: Time) -> CallOptions {
        self.attempt_start = now;
        CallOptions {
            timeout: self.options.timeout.map(|_| self.deadline - now),
            idem: self.slot.as_ref().map(Slot::key).or(self.options.idem),
            ..self.options.clone()
        }
    }

    /// Records a failed attempt. Returns the delay before the next attempt, or the call's final
    /// error if the call is not retried.
    pub(super) fn on_error(&mut self, now: Time, error: RpcError) -> Result<Duration, RpcError> {
        let delay = self.delay(now, &error);
        self.retries = self.retries.saturating_add(1);
        self.maybe_executed |= error.maybe_executed();
        if !self.maybe_executed {
            self.slot = None;
        }
        delay.ok_or_else(|| self.fail(error))
    }

    /// Returns the call's final error. It reports that the call may have been executed if that is
    /// true of any attempt.
    pub(super) fn fail(&self, last: RpcError) -> RpcError {
        if self.maybe_executed && !last.maybe_executed() {
            return RpcError::Unknown(format!(
                "an earlier attempt may have been executed, and then: {last}"
            ));
        }
        last
    }

    fn delay(&mut self, now: Time, error: &RpcError) -> Option<Duration> {
        if now >= self.deadline || self.retries_max.is_some_and(|max| self.retries >= max) {
            return None;
        }
        let has_key = self.options.idem.is_some() || self.slot.is_some();
        let delay = match remedy(error, has_key)? {
            Remedy::Reconnect if self.retries < FAST_RETRIES => return Some(Duration::ZERO),
            _ if self.retries_max.is_some() => self.backoff.next_delay(),
            _ => self.backoff.next_delay().max(DELAY_MIN),
        };
        // Shorten the delay near the deadline, so that the call can use all of its time. Skip an
        // attempt whose response could not arrive in time. Such an attempt would time out, and turn
        // a definite "not executed" into an unknown outcome.
        let half = (self.deadline - now) / 2;
        let needed = match self.maybe_executed || error.maybe_executed() {
            true => DELAY_MIN,
            false => DELAY_MIN.max(now - self.attempt_start) * 2,
        };
        (half >= needed).then(|| delay.min(half))
    }
}

/// Fails if the caller has set its own idempotency key. An at-most-once server accepts only keys
/// from the sessions that it has issued.
pub(super) fn check_no_key(options: &CallOptions) -> Result<(), RpcError> {
    let why = "an at-most-once pool assigns idempotency keys; leave `CallOptions::idem` unset";
    match options.idem {
        Some(_) => Err(RpcError::NotSent(why.into())),
        None => Ok(()),
    }
}

/// How a failed attempt can be retried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Remedy {
    /// The connection is gone. The pool applies its own backoff to connecting.
    Reconnect,
    /// The peer is busy.
    BackOff,
}

/// Returns how to retry after `error`, or `None` if a retry would fail again or could execute the
/// call twice.
fn remedy(error: &RpcError, has_key: bool) -> Option<Remedy> {
    match error {
        RpcError::NotSent(_) | RpcError::Closed(_) => Some(Remedy::Reconnect),
        RpcError::Unknown(_) if has_key => Some(Remedy::Reconnect),
        RpcError::Overloaded => Some(Remedy::BackOff),
        RpcError::Remote(status) => match status.code {
            code::GOING_AWAY if status.refused => Some(Remedy::Reconnect),
            code::OVERLOADED if status.refused => Some(Remedy::BackOff),
            code::IN_PROGRESS if has_key => Some(Remedy::BackOff),
            _ => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests;
