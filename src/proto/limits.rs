//! Protocol internals: fixed limits and their reasons. See also `docs/LIMITS.md`.

use std::time::Duration;

/// The initial datagram size, and the smallest limit that a peer may announce.
pub const DATAGRAM_MIN: usize = 1200;
/// The datagram size on paths that do not carry [`DATAGRAM_MIN`]: an IPv4 packet of 576 bytes.
pub const DATAGRAM_FLOOR: usize = 548;
/// Largest UDP payload over IPv4.
pub const DATAGRAM_MAX_V4: usize = 65_507;
/// Largest UDP payload over IPv6 that keeps the IP packet below 65,536 bytes.
pub const DATAGRAM_MAX_V6: usize = 65_487;
/// A SYN is padded to this, so that no SYNACK is longer than its SYN.
pub const SYN_BYTES: usize = 256;

/// Datagrams in one batch: what the kernel segments in one call.
pub const BATCH_DATAGRAMS_MAX: usize = 64;
/// Datagrams of 1,472 bytes in one batch: what leaves back to back where nothing less is configured.
pub const BURST_SEGMENTS: u16 = 44;
/// Bytes in one batch: one UDP payload.
pub const BATCH_BYTES_MAX: usize = 65_507;

/// Further ranges that an ACK block may carry.
pub const ACK_RANGES_DECODE_MAX: usize = 64;
/// Further ranges that this side puts into an ACK block.
pub const ACK_RANGES_ENCODE_MAX: usize = 32;
/// Ranges of received packet numbers that are remembered.
pub const RECEIVED_RANGES_MAX: usize = 256;
/// Holes in the received stream; one more and the segment that would make it is not taken.
pub const GAPS_MAX: usize = 1_024;
/// What one receive call may fill: the largest train of datagrams that a kernel puts together.
pub const SLAB_BYTES: usize = 1 << 16;
/// Bytes beyond its window that a receiver buffers for a peer whose process is exiting. Linux limits
/// a TCP send buffer, which outlives its process, to the same size by default.
pub const REMAINDER_BYTES_MAX: u64 = 4 << 20;
/// The unit in which memory for received data is allocated.
pub const CHUNK_BYTES: usize = 2_048;

/// Datagrams of the application that wait in one direction of a connection; one more and the oldest is dropped.
pub const DATAGRAMS_QUEUED_MAX: usize = 128;
/// Bytes that those may have together.
pub const DATAGRAM_BYTES_QUEUED_MAX: usize = 128 << 10;

/// Bytes of a cookie or of a token.
pub const COOKIE_BYTES_MAX: usize = 112;
/// How long a cookie is good.
pub const COOKIE_LIFE: Duration = Duration::from_secs(30);
/// How often the key of the cookies changes; two keys are live.
pub const COOKIE_KEY_PERIOD: Duration = Duration::from_secs(60);

/// Entries of the TIME_WAIT table.
pub const TIME_WAIT_MAX: usize = 262_144;
/// Milliseconds between two answers of one TIME_WAIT entry: a peer repeats a FIN after a round trip or
/// more, who sends faster wants something else.
pub const TIME_WAIT_ANSWER_GAP: u16 = 10;
/// Connection ids of connections that closed lately.
pub const SPENT_MAX: usize = 1_048_576;
/// How long a closed connection's id stays spent: longer than a cookie lives.
pub const SPENT_LIFE: Duration = Duration::from_secs(60);

/// Answers a second without a connection, for one socket.
pub const ANSWERS_PER_SECOND: u32 = 1_000;
/// Answers a second without a connection, towards one /24 or /56 of other hosts.
pub const ANSWERS_PER_NETWORK: u32 = 10;
/// Slots of the table that counts them.
pub const ANSWER_SLOTS: usize = 4_096;

/// Acknowledgements of unsent packets that are taken for strays before the connection is closed.
pub const UNSENT_ACKS_MAX: u32 = 8;
/// How far above the largest received number a RST may be.
pub const RST_AHEAD_MAX: u64 = 1 << 24;
/// The longest back-off of a probe (RFC 6298 s2.5 allows 60 s).
pub const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// FIN_WAIT_2 without an owner ends after this.
pub const FIN_WAIT_2_LIFE: Duration = Duration::from_secs(60);

/// Events of a traced connection that wait for its driver, which takes them after every input: more than one
/// acknowledgement or timeout of 200,000 packets in flight makes.
pub const TRACE_RECORDS_MAX: usize = 1 << 18;
/// How long the TLS handshake may take, at either side.
pub const TLS_HANDSHAKE_LIFE: Duration = Duration::from_secs(30);
/// TLS handshakes in progress on one shard of a listener.
pub const TLS_HANDSHAKES_MAX: usize = 1_024;
/// The most stream bytes that one block of forward error correction covers. A receiver keeps as many
/// after they were read.
pub const REPAIR_BLOCK_BYTES_MAX: usize = 48 << 10;
/// The most recovery symbols of one block, of 64 bytes each.
pub const REPAIR_SYMBOLS_MAX: usize = 512;
/// Blocks that one connection decodes per second, at about a millisecond of CPU time each.
pub const REPAIR_DECODES_PER_SECOND: u32 = 100;
