//! Link statistics.

/// The datagram counters of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkStats {
    /// Datagrams that entered the link.
    pub entered: u64,
    /// Bytes that entered the link.
    pub entered_bytes: u64,
    /// Datagrams delivered, including duplicates and replays.
    pub delivered: u64,
    /// Bytes delivered.
    pub delivered_bytes: u64,
    /// Datagrams dropped by a filter.
    pub filtered: u64,
    /// Datagrams dropped by a partition.
    pub partitioned: u64,
    /// Datagrams dropped by the loss model.
    pub lost: u64,
    /// Datagrams dropped because the link's or the bottleneck's queue was full.
    pub overflowed: u64,
    /// Datagrams dropped by the bottleneck's policer.
    pub policed: u64,
    /// Datagrams dropped because they were ECN-capable (`EcnFault::Drop`).
    pub ecn_dropped: u64,
    /// Datagrams that the link itself marked with ECN CE.
    pub marked: u64,
    /// Datagrams dropped because they exceeded the MTU.
    pub too_large: u64,
    /// Extra copies created by duplication.
    pub duplicated: u64,
    /// Earlier datagrams that were replayed.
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
