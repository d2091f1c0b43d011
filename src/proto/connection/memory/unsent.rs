//! Limits the data that is written but not yet sent, like `TCP_NOTSENT_LOWAT`.
//!
//! On a slow link, a full send buffer would take many seconds to drain, while the program already
//! waits for a response. The limit follows the path's rate, so it has no effect on a fast one. Data
//! in flight does not count, because loss recovery needs that part of the buffer.

use crate::config::DEFAULT_SEND_BUFFER;
use crate::connection::Connection;

/// The smallest limit, so that a message of usual size takes one write.
const UNSENT_MIN: u64 = 64 << 10;
/// The limit is what the pacer sends in a second divided by this. That gives a writer enough time
/// to be scheduled.
const PARTS_OF_SECOND: u64 = 4;

impl Connection {
    /// Returns how many of `len` bytes may be written now.
    #[inline]
    pub(in crate::connection) fn unsent_room(&self, len: usize) -> usize {
        let unsent = self.unsent();
        if unsent.saturating_add(crate::wire::len_u64(len)) <= UNSENT_MIN {
            return len;
        }
        let room = self.unsent_max().saturating_sub(unsent);
        usize::try_from(room).map_or(len, |room| room.min(len))
    }

    /// Returns whether at least half of the limit is free.
    pub(in crate::connection) fn has_unsent_room(&self) -> bool {
        self.unsent() <= UNSENT_MIN / 2 || self.unsent() <= self.unsent_max() / 2
    }

    fn unsent_max(&self) -> u64 {
        let (config, sent) = (&self.config, self.send.snd_nxt());
        let is_default = config.send_buffer() == DEFAULT_SEND_BUFFER
            && config.send_buffer_max() > DEFAULT_SEND_BUFFER;
        // While the peer's window is closed, the whole buffer is available, because two programs may
        // both write before they read.
        let is_closed =
            self.send.snd_una() == sent && self.send_credit.limit().get() < sent.get() + self.mss();
        let rate = self.recovery.pacing_rate();
        if !is_default || is_closed || self.is_local() {
            return u64::MAX;
        }
        if self.reach.routing.is_over_tcp() {
            return self.effective_cwnd().max(UNSENT_MIN);
        }
        if rate == 0 {
            return u64::MAX;
        }
        let twice_cwnd = self.recovery.cwnd().saturating_mul(2);
        (rate / PARTS_OF_SECOND).max(twice_cwnd).max(UNSENT_MIN)
    }
}
