//! Protocol internals: fixed limits and their reasons. See also `docs/LIMITS.md`.

use std::time::Duration;

/// The peer's maximum ACK delay if its SYN or SYNACK has no MAX_ACK_DELAY option.
pub(crate) const DEFAULT_ACK_DELAY: Duration = Duration::from_millis(8);
/// The initial datagram size, and the smallest limit that a peer may announce.
pub const DATAGRAM_MIN: usize = 1200;
/// The datagram size on paths that do not carry [`DATAGRAM_MIN`]: an IPv4 packet of 576 bytes.
pub const DATAGRAM_FLOOR: usize = 548;
/// Largest UDP payload over IPv4.
pub const DATAGRAM_MAX_V4: usize = 65_507;
/// Largest UDP payload over IPv6 that keeps the IP packet below 65,536 bytes.
pub const DATAGRAM_MAX_V6: usize = 65_487;
/// The size to which a SYN is padded, so that a SYNACK is never longer than its SYN.
pub const SYN_BYTES: usize = 256;

/// The largest packet that a TCP connection may carry.
pub const TCP_PACKET_MAX: usize = 16_384;
/// The most TCP connections on one address that are unused or in a TLS handshake. A quarter of the
/// descriptor limit applies if that is less.
pub const TCP_PENDING_MAX: usize = 1_024;
/// How long such a TCP connection stays open. While the backlog is full, it is [`COOKIE_LIFE`].
pub const TCP_PENDING_LIFE: Duration = Duration::from_secs(5);

/// The most datagrams in one batch, which is the kernel's limit for one GSO call.
pub const BATCH_DATAGRAMS_MAX: usize = 64;
/// The default burst limit: the number of 1,472-byte datagrams that fit in one batch.
pub const BURST_SEGMENTS: u16 = 44;
/// The most bytes in one batch, which must fit in one UDP payload.
pub const BATCH_BYTES_MAX: usize = 65_507;

/// The most ranges that a received ACK block may have in addition to its first.
pub const ACK_RANGES_DECODE_MAX: usize = 64;
/// The most ranges that a sent ACK block has in addition to its first.
pub const ACK_RANGES_ENCODE_MAX: usize = 32;
/// The most ranges of received packet numbers that a connection remembers.
pub const RECEIVED_RANGES_MAX: usize = 256;
/// The most gaps in the received stream, with a window of up to 2 MiB. A segment that would create
/// another is dropped.
pub const GAPS_MAX: usize = 1_024;
/// A larger window may have one gap per [`CHUNK_BYTES`], up to this many. Heavy loss leaves that
/// many gaps, and each costs time when a segment is inserted before it.
pub const LARGE_WINDOW_GAPS_MAX: usize = 16_384;
/// The size of the buffer for one receive call, which fits the largest GRO batch.
pub const SLAB_BYTES: usize = 1 << 16;
/// The most bytes that a receiver buffers beyond its window when the peer's process is exiting.
/// This matches Linux's default limit on a TCP send buffer, whose data is also delivered after the
/// process exits.
pub const REMAINDER_BYTES_MAX: u64 = 4 << 20;
/// The unit in which memory for received data is allocated.
pub const CHUNK_BYTES: usize = 2_048;

/// The most unreliable datagrams queued per connection and direction. Overflow drops the oldest.
pub const DATAGRAMS_QUEUED_MAX: usize = 128;
/// The most bytes of unreliable datagrams queued per connection and direction.
pub const DATAGRAM_BYTES_QUEUED_MAX: usize = 128 << 10;

/// The largest size of a cookie or token in bytes.
pub const COOKIE_BYTES_MAX: usize = 112;
/// How long a cookie is valid.
pub const COOKIE_LIFE: Duration = Duration::from_secs(30);
/// How often the cookie key changes. The previous key is still accepted.
pub const COOKIE_KEY_PERIOD: Duration = Duration::from_secs(60);

/// The most entries in the TIME_WAIT table.
pub const TIME_WAIT_MAX: usize = 262_144;
/// The minimum time between two replies of one TIME_WAIT entry, in milliseconds. A legitimate peer
/// waits at least a round trip before it retransmits a FIN.
pub const TIME_WAIT_ANSWER_GAP: u16 = 10;
/// The most IDs of recently closed connections that an endpoint remembers.
pub const SPENT_MAX: usize = 1_048_576;
/// How long the ID of a closed connection is remembered. It must exceed [`COOKIE_LIFE`].
pub const SPENT_LIFE: Duration = Duration::from_secs(60);

/// The most stateless RST and VERSIONS packets per second from one socket, and the largest burst.
pub const ANSWERS_PER_SECOND: u32 = 1_000;
/// The most of them per second to one /24 or /56 other than loopback, and the largest burst.
pub const ANSWERS_PER_NETWORK: u32 = 10;
/// The number of slots in the table that counts stateless replies per network.
pub const ANSWER_SLOTS: usize = 4_096;

/// How many ACKs of unsent packets are tolerated before the connection is closed.
pub const UNSENT_ACKS_MAX: u32 = 8;
/// How far the packet number of a RST may exceed the largest received number.
pub const RST_AHEAD_MAX: u64 = 1 << 24;
/// The longest interval that exponential backoff may reach between two probes (RFC 6298 s2.5 allows
/// 60 s).
pub const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// How long a connection stays in FIN_WAIT_2 after the application has dropped it.
pub const FIN_WAIT_2_LIFE: Duration = Duration::from_secs(60);

/// The most trace events that a connection buffers. The driver collects them after every input.
/// Even with 200,000 packets in flight, one ACK or timeout produces fewer events than this.
pub const TRACE_RECORDS_MAX: usize = 1 << 18;
/// How long a client waits for the TLS handshake, and a server for the next packet of it. A server
/// waits 120 s in all.
pub const TLS_HANDSHAKE_LIFE: Duration = Duration::from_secs(30);
/// The most bytes that the unfinished TLS handshakes on one shard of a listener hold.
///
/// With pinned keys, that is room for up to 5,100 handshakes that wait for their signature, and
/// 2,700 signed ones, of which one IPv4 /24 or IPv6 /56 gets 2,100. Each kilobyte of the server's
/// certificates adds about a quarter to the memory of a signed handshake.
pub const TLS_HANDSHAKES_MEMORY: usize = 56_000_000;
/// The most TLS handshakes in progress on one shard of a listener. They reach
/// [`TLS_HANDSHAKES_MEMORY`] first.
pub const TLS_HANDSHAKES_MAX: usize = 9_216;
/// The most TLS handshakes on one shard that began with a SYN, before the client's address
/// was validated.
pub const FAST_HANDSHAKES_MAX: usize = 64;
/// The most peers whose RTT and loss one shard remembers for new connections, besides those to
/// which a connection is open.
pub const PATH_CACHE_MAX: usize = 1_024;
/// How long a peer's RTT and loss are remembered after their last update.
pub const PATH_CACHE_LIFE: Duration = Duration::from_secs(120);
/// The largest congestion window that a connection takes over from an earlier one, in bytes.
pub const RESUMED_WINDOW_MAX: u64 = 256 << 10;
/// The most stream bytes that one FEC block covers.
pub const REPAIR_BLOCK_BYTES_MAX: usize = 32 << 20;
/// The most bytes that a receiver retains after they are read, to decode FEC blocks.
pub const REPAIR_HISTORY_BYTES_MAX: usize = 1 << 20;
/// The most FEC blocks that one connection decodes per second, which bounds its CPU time. A long block
/// counts once more for each 2 MiB.
pub const REPAIR_DECODES_PER_SECOND: u32 = 100;

/// Adds up the sizes of live allocations, each given as a number of items and the size of one. They
/// all fit into the address space, so this omits the overflow checks, which would cost more than
/// the sum.
#[inline]
pub(crate) fn heap_bytes<const N: usize>(parts: [(usize, usize); N]) -> usize {
    let add =
        |sum: usize, (count, size): &(usize, usize)| sum.wrapping_add(count.wrapping_mul(*size));
    parts.iter().fold(0, add)
}

/// Like [`heap_bytes`], for sizes in bytes.
#[inline]
pub(crate) fn heap_total<const N: usize>(parts: [usize; N]) -> usize {
    parts.iter().fold(0, |sum, part| sum.wrapping_add(*part))
}
