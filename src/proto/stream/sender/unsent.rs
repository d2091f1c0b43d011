//! Limits the data that is written but not yet sent, like `TCP_NOTSENT_LOWAT`.
//!
//! On a slow link, a full send buffer would take many seconds to drain, while the program already
//! waits for a response. The limit follows the path's rate, so it has no effect on a fast one. Data
//! in flight does not count, because loss recovery needs that part of the buffer.
//!
//! A buffer that has grown for a long path also takes only a little beyond the peer's window.
//! Otherwise each reader that pauses would leave a full buffer behind.

use super::{SendConditions, Sender};
use crate::config::DEFAULT_SEND_BUFFER;
use crate::wire::len_u64;

/// The smallest limit, so that a message of usual size takes one write.
const UNSENT_MIN: u64 = 64 << 10;
/// The limit is what the pacer sends in a second divided by this. That gives a writer enough time
/// to be scheduled.
const PARTS_OF_SECOND: u64 = 4;

impl Sender {
    /// Returns how many of `len` bytes may be written now.
    #[inline]
    pub(super) fn unsent_room(&self, len: usize, path: impl Fn() -> SendConditions) -> usize {
        let unsent = self.unsent();
        if unsent.saturating_add(len_u64(len)) <= UNSENT_MIN {
            return len;
        }
        let room = self.unsent_max(path()).saturating_sub(unsent);
        usize::try_from(room).map_or(len, |room| room.min(len))
    }

    /// Returns whether at least half of the limit is free.
    pub(super) fn has_unsent_room(&self, path: impl Fn() -> SendConditions) -> bool {
        self.unsent() <= UNSENT_MIN / 2 || self.unsent() <= self.unsent_max(path()) / 2
    }

    fn unsent_max(&self, path: SendConditions) -> u64 {
        self.max_for_window().min(self.max_for_rate(path))
    }

    fn max_for_window(&self) -> u64 {
        if self.buffer.capacity() <= self.beyond_window {
            return u64::MAX;
        }
        let open = self.limit().since(self.snd_nxt());
        open.saturating_add(len_u64(self.beyond_window))
    }

    fn max_for_rate(&self, path: SendConditions) -> u64 {
        let sent = self.snd_nxt();
        let is_default =
            path.capacity_min == DEFAULT_SEND_BUFFER && path.capacity_max > DEFAULT_SEND_BUFFER;
        // While the peer's window is closed, the rate does not matter, because two programs may
        // both write before they read.
        let is_closed = self.snd_una() == sent && self.limit().get() < sent.get() + path.mss;
        let rate = path.pacing_rate;
        if !is_default || is_closed || path.is_local {
            return u64::MAX;
        }
        if path.is_over_tcp {
            return path.cwnd.max(UNSENT_MIN);
        }
        if rate == 0 {
            return u64::MAX;
        }
        let twice_cwnd = path.cwnd.saturating_mul(2);
        (rate / PARTS_OF_SECOND).max(twice_cwnd).max(UNSENT_MIN)
    }
}
