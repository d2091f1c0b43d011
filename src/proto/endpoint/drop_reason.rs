//! The reasons for dropping a datagram, and their counters.

/// The reason why an endpoint dropped a datagram. The endpoint keeps a counter for each reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum DropReason {
    /// The operating system truncated the datagram because it exceeded the receive buffer.
    Truncated,
    /// The datagram is not a well-formed packet of this protocol.
    Malformed,
    /// The checksum is wrong.
    Checksum,
    /// The packet is for an unknown connection, and its type never gets a response.
    NoConnection,
    /// A SYN carried a simultaneous-open token that no local connection is waiting for.
    UnknownToken,
    /// A connection attempt arrived while the backlog was full. The peer will retry.
    BacklogFull,
    /// The cookie was not issued by this endpoint, was issued to another peer, or was modified.
    CookieForged,
    /// The cookie has expired.
    CookieExpired,
    /// The third packet of a handshake arrived while the table of recently closed connections had
    /// no room for another entry.
    SpentFull,
    /// A packet for a connection in TIME_WAIT needed no response, or a response had just been sent.
    TimeWait,
    /// Replying would be unsafe: the source or destination is a broadcast or multicast address, or
    /// the source port belongs to a service used in reflection attacks.
    Unanswerable,
    /// The per-second limit on responses to unknown peers was reached.
    RateLimited,
    /// A connection attempt arrived while the endpoint's memory budget was exhausted, or a TLS
    /// fragment while the memory for handshakes was. The peer will retry.
    OutOfMemory,
}

impl DropReason {
    /// Every reason.
    pub const ALL: [DropReason; 13] = [
        DropReason::Truncated,
        DropReason::Malformed,
        DropReason::Checksum,
        DropReason::NoConnection,
        DropReason::UnknownToken,
        DropReason::BacklogFull,
        DropReason::CookieForged,
        DropReason::CookieExpired,
        DropReason::SpentFull,
        DropReason::TimeWait,
        DropReason::Unanswerable,
        DropReason::RateLimited,
        DropReason::OutOfMemory,
    ];
}

/// The number of dropped datagrams for each reason.
#[derive(Clone, Debug, Default)]
pub(super) struct Drops {
    counts: [u64; DropReason::ALL.len()],
}

impl Drops {
    pub(super) fn count(&mut self, reason: DropReason) {
        let counters = DropReason::ALL.iter().zip(&mut self.counts);
        if let Some((_, count)) = counters.into_iter().find(|(other, _)| **other == reason) {
            *count = count.saturating_add(1);
        }
    }

    pub(super) fn get(&self, reason: DropReason) -> u64 {
        let mut counters = DropReason::ALL.iter().zip(self.counts);
        counters
            .find(|(other, _)| **other == reason)
            .map_or(0, |(_, count)| count)
    }
}
