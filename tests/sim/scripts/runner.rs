//! Packet-level test scripts, in the style of packetdrill.
//!
//! A script acts as the peer of one real endpoint, in virtual time. Each line injects a packet
//! (`<`), expects a packet (`>`), makes an application call or checks state. An unexpected, missing
//! or mistimed packet fails the script.
//!
//! ```text
//! # The peer sends five bytes and a FIN.
//! listen
//! 0.0   < S
//!       > SA cookie
//! 0.02  < D 0:5 F cookie
//!       > A ack 0 up 6
//! read 5
//! read = eof
//! state CLOSE_WAIT
//! ```
//!
//! # Lines
//!
//! `#` begins a comment. Any other line is `[TIME] < PACKET`, `[TIME] > PACKET` or `[TIME] VERB …`.
//!
//! | time | meaning |
//! |---|---|
//! | `1.5` | seconds after the start |
//! | `+0.25` | seconds after the previous line |
//! | none | at the time of the previous line |
//! | `0.9..1.1`, `+0.9..1.1` | for `>` only: any time in this range |
//!
//! An expected packet may be sent up to 10 µs early or late.
//!
//! # Packets
//!
//! A packet is written as its kind, followed by flags and fields. In an injected packet, omitted
//! fields have default values. In an expected packet they are not compared, except that a FIN must
//! always be listed. Packets are numbered from 0 for each sender, ignoring any packet numbers that
//! the endpoint skips.
//!
//! | kind | packet | | kind | packet |
//! |---|---|---|---|---|
//! | `S` | SYN | | `P` | liveness PROBE |
//! | `SA` | SYNACK | | `PM` | path MTU PROBE |
//! | `D a:b` | DATA, bytes a to b | | `PC`, `PR` | PATH challenge, response |
//! | `A` | ACK | | `U` | UNKNOWN |
//! | `R` | RST | | `V` | VERSIONS |
//!
//! | flag or field | meaning |
//! |---|---|
//! | `F` `I` `H` `X` | the flags FIN, IMM, PSH and RETX; `-F` expects the flag to be clear |
//! | `pn N` | the packet number; injected packets default to the next one |
//! | `pn echo` | the number of the endpoint's SYN, for a RST that refuses the connection |
//! | `ack 0-3,5`, `ack none` | an ACK block for these packets, or for none |
//! | `ack all` | injected: acknowledges every packet sent so far |
//! | `ack every` | injected: like `ack all`, but includes skipped packet numbers |
//! | `up N` | all bytes below this offset were received; later packets keep the value |
//! | `cr N` | the flow control limit as an offset, initially 65,536; later packets keep the value |
//! | `unread N` `delay S` `dropped` | the other fields of an ACK block |
//! | `num N` | the sequence number of an ACK packet |
//! | `cookie` | carries a cookie; injected packets echo the endpoint's |
//! | `cookie flip` | injected: the cookie with one bit flipped |
//! | `win N` `maxdg N` `service N` `clock N` | the fields of SYN and SYNACK |
//! | `clock wrong` | injected: a timestamp echo that matches no SYN |
//! | `code N` `highest N` | the fields of RST |
//! | `size N` | the datagram's length; injected packets are padded to it |
//! | `tracked N` | the oldest packet that the sender still tracks |
//! | `nonce N` | the nonce of PATH; an injected `PR` defaults to that of the last challenge |
//! | `from A`, `to A` | the peer's address: `a` (default), `a2` (other port), `b` (other host) |
//! | `conn N` | selects a connection, counting from 1; each has its own connection IDs |
//! | `cid wrong` | addresses a connection that does not exist |
//! | `content N` | takes the payload from content stream N instead of the correct one |
//! | `flip N` | flips bit N of the datagram |
//! | `version N` | replaces the protocol version |
//! | `critical`, `unknown` | adds an unknown option that is critical, or that may be ignored |
//! | `reserved` | sets the reserved flag bit |
//!
//! Values in expected packets may be `*` (any), `A..B`, `<=N` or `>=N`. `< raw HEX` injects
//! arbitrary bytes, and `< zeros N` injects N zero bytes.
//!
//! # Verbs
//!
//! | verb | meaning |
//! |---|---|
//! | `config NAME VALUE` | changes a setting (see below) before the endpoint is first used |
//! | `listen`, `unlisten`, `backlog full` | sets whether incoming connections are accepted |
//! | `connect`, `rendezvous TOKEN` | connects to address `a`, normally or by simultaneous open |
//! | `write N` | writes the next N bytes of content |
//! | `write N = M` | expects the result M: a count, `blocked`, `closed` or an error kind |
//! | `read N` | reads exactly N bytes and verifies them |
//! | `read = M` | reads once and expects M: a count, `eof`, `blocked` or an error kind |
//! | `shutdown`, `shutdown_read`, `close`, `linger S`, `abort CODE` | makes that application call |
//! | `keepalive IDLE INTERVAL COUNT`, `user_timeout S` | sets that option on the connection |
//! | `icmp` | delivers an ICMP port unreachable error for the last packet sent |
//! | `ignore PACKET` | allows matching packets to be sent without being expected |
//! | `heed` | cancels every `ignore` |
//! | `quiet` | checks that no unexpected packet has been sent |
//! | `state NAME` | checks the connection state, named as in RFC 9293 |
//! | `info NAME VALUE` | checks a statistic (see below) |
//! | `failed KIND`, `alive` | checks that the connection failed with this `ErrorKind`, or has not |
//! | `closed` | checks that the connection has closed |
//! | `accepted N` | checks the number of accepted connections |
//!
//! The settings of `config` are `receive_window`, `send_buffer`, `user_timeout`, `connect_timeout`,
//! `idle_timeout`, `idle_probe` (off unless set), `keepalive IDLE INTERVAL COUNT`, `max_ack_delay`,
//! `max_datagram`, `congestion` (`cubic` or `newreno`), `nodelay`, `abort_on_unread`, `time_wait`
//! and `backlog`.
//!
//! The statistics of `info` are `cwnd`, `ssthresh`, `inflight`, `srtt`, `min_rtt`, `sent`, `acked`,
//! `lost`, `spurious`, `written`, `received`, `retransmitted`, `duplicate`, `unread_at_peer` and
//! `mtu`.

mod build;
mod device;
mod line;
mod notation;
mod numbers;
mod play;
mod read;
mod verbs;

use std::fmt;

/// A mismatch between a script and the endpoint's behavior.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Failure {
    /// The line number in the script, starting at 1.
    pub line: usize,
    /// The text of that line.
    pub text: String,
    /// A description of the mismatch.
    pub what: String,
    /// The packets exchanged up to that line, in script syntax.
    pub log: Vec<String>,
}

/// The number of most recent packets that a failure displays.
const LOG_SHOWN: usize = 12;

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "line {}: {}\n  {}", self.line, self.text, self.what)?;
        let shown = self.log.len().saturating_sub(LOG_SHOWN);
        self.log[shown..]
            .iter()
            .try_for_each(|line| writeln!(f, "    {line}"))
    }
}

impl std::error::Error for Failure {}

/// The packet counts of a script run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Report {
    /// Packets that the peer sent.
    pub injected: usize,
    /// Packets that the endpoint sent.
    pub emitted: usize,
}

/// Runs a script.
///
/// # Errors
/// Returns the first line that is invalid or does not match the endpoint's behavior.
pub(crate) fn run(script: &str) -> Result<Report, Failure> {
    let mut player = play::Player::new();
    for (index, text) in script.lines().enumerate() {
        let fail = |what: String, player: &play::Player| Failure {
            line: index + 1,
            text: text.trim().to_owned(),
            what,
            log: player.log().to_vec(),
        };
        match line::parse(text) {
            Ok(None) => {}
            Ok(Some(line)) => player.play(&line).map_err(|what| fail(what, &player))?,
            Err(what) => return Err(fail(what, &player)),
        }
    }
    player.finish().map_err(|what| Failure {
        line: script.lines().count(),
        text: "the end".to_owned(),
        what,
        log: player.log().to_vec(),
    })
}
