//! Spaces out the snapshots for a peer that cannot store them.
//!
//! openraft sends the next snapshot at once, and each costs the whole state in bandwidth.

use std::time::Duration;

use super::{Class, Peer};
use crate::net::lock;

/// The pause after the first refusal. It doubles with each further one, up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How often a pause checks whether the peer has restarted.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A peer's last refusal of a snapshot.
#[derive(Debug)]
pub(super) struct RefusedSnapshot {
    pub(super) why: String,
    pause: Duration,
}

impl RefusedSnapshot {
    fn after(before: Option<&Self>, why: String) -> Self {
        let pause = before.map_or(PAUSE_MIN, |it| (it.pause * 2).min(PAUSE_MAX));
        RefusedSnapshot { why, pause }
    }
}

impl Peer {
    /// Records a refusal, and waits until the next attempt is due. A restart of the peer ends the wait,
    /// because it may have removed the cause.
    pub(in crate::net) async fn on_snapshot_refused(&self, text: &str) {
        let why = format!("it cannot store a snapshot: {text}");
        let end = {
            let mut refused = lock(&self.refused_snapshot);
            if refused.is_none() {
                tracing::warn!(addr = self.addr, why, "a member cannot catch up");
            }
            let next = RefusedSnapshot::after(refused.as_ref(), why);
            self.clock.now() + refused.insert(next).pause
        };
        let run = |class| Some(self.connection(class).health()?.1.incarnation);
        let refusing = run(Class::Snapshot);
        while self.clock.now() < end && run(Class::Control).is_none_or(|it| Some(it) == refusing) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Forgets a refusal, because the peer has stored a snapshot or entries.
    pub(in crate::net) fn on_progress(&self) {
        lock(&self.refused_snapshot).take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_between_refused_snapshots_doubles_up_to_a_minute() {
        let next = |before: Option<&_>| RefusedSnapshot::after(before, String::new());
        let refusals = std::iter::successors(Some(next(None)), |it| Some(next(Some(it))));
        let seconds = Vec::from_iter(refusals.take(10).map(|it| it.pause.as_secs()));
        assert_eq!(seconds, [0, 0, 1, 2, 4, 8, 16, 32, 60, 60]);
    }
}
