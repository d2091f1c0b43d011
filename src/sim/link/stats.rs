//! What a link has counted.

/// The datagram counters of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkStats {
    /// Datagrams that entered.
    pub entered: u64,
    /// Bytes that entered.
    pub entered_bytes: u64,
    /// Datagrams that left, copies and replays included.
    pub delivered: u64,
    /// Bytes that left.
    pub delivered_bytes: u64,
    /// Dropped by a filter.
    pub filtered: u64,
    /// Dropped by a partition.
    pub partitioned: u64,
    /// Dropped by the loss model.
    pub lost: u64,
    /// Dropped because the queue was full, that of the bottleneck included.
    pub overflowed: u64,
    /// Dropped by the bottleneck's policer.
    pub policed: u64,
    /// Dropped because they carried an ECN mark.
    pub ecn_dropped: u64,
    /// Marked by the link itself (ECN CE).
    pub marked: u64,
    /// Dropped because they were larger than the MTU.
    pub too_large: u64,
    /// Additional copies.
    pub duplicated: u64,
    /// Old datagrams that came again.
    pub replayed: u64,
    /// Datagrams that were corrupted.
    pub corrupted: u64,
    /// Datagrams that were reordered.
    pub reordered: u64,
}

impl LinkStats {
    /// Returns how many datagrams were dropped, duplicated, corrupted or reordered.
    pub fn faults(&self) -> u64 {
        let dropped = self.filtered + self.partitioned + self.lost + self.overflowed;
        let changed = self.duplicated + self.replayed + self.corrupted + self.reordered;
        dropped + self.too_large + self.policed + self.ecn_dropped + self.marked + changed
    }
}
