//! Suggests `perf` if the network holds a transfer back. Only a comparison with TCP can show whether
//! UDP is throttled.

use std::time::Duration;
use std::{io, thread};

use aqueduct::monitor::Monitor;
use aqueduct::{Info, Transport};

use crate::transfer::report::Terminal;
use crate::{threads, units};

/// How long the network must have been the limit.
const LIMITED_MIN: Duration = Duration::from_secs(8);
/// The rate in bytes per second below which a transfer counts as slow.
const SLOW_RATE: u64 = 1 << 20;

/// Prints at most one line, at any time until the process ends.
pub(crate) fn watch(terminal: Terminal) -> io::Result<()> {
    let watch = move || {
        loop {
            thread::sleep(LIMITED_MIN / 4);
            let connections = Monitor::process().connections();
            if let Some(rate) = connections.iter().find_map(|it| slow_rate(&it.info)) {
                return terminal.problem(&format!(
                    "note: the network carries only {rate}; if it should be faster, `aqueduct perf` \
                     shows whether it throttles UDP"
                ));
            }
        }
    };
    threads::spawn(watch).map(drop)
}

fn slow_rate(info: &Info) -> Option<String> {
    let limited = info.limited_by_cwnd + info.limited_by_pacing;
    let is_moving = info.transport == Transport::Udp && info.unanswered < Some(LIMITED_MIN / 2);
    (is_moving && limited >= LIMITED_MIN && info.bytes_acked < SLOW_RATE * limited.as_secs())
        .then(|| units::rate(info.bytes_acked, limited))
}
