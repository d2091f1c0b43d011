//! Judges whether the path has carried a client's aqueduct stream.
//!
//! Only the transport's evidence counts. A slow application, a closed window and a reset all come
//! with packets from the peer, and TCP would do no better.

use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::connection::Connection;
use aqueduct_proto::time::Time;

use super::failures::FAILURES;
use crate::runtime::{self, ConnectionRef, Observer, Occasion, sys::lock};

/// A stream that ends after this much silence, and four RTTs, has failed.
const FINAL_SILENCE: Duration = Duration::from_millis(250);
/// This much silence is a failure even if the stream goes on. A radio link's pause is shorter.
const LONG_SILENCE: Duration = Duration::from_secs(10);
/// A stream has failed if it keeps moving to new flows, which last less than this on average.
const FLOW_LIFE_MIN: Duration = Duration::from_secs(10);

/// Has the outcome of a connection that has just opened recorded in [`FAILURES`].
pub(super) fn watch(conn: &ConnectionRef) {
    let watch = Watch {
        peer: conn.peer,
        began: runtime::now(),
        is_judged: false,
    };
    conn.lock().observer = Some(Box::new(watch));
}

#[derive(Debug)]
struct Watch {
    peer: SocketAddr,
    began: Time,
    is_judged: bool,
}

impl Observer for Watch {
    fn observe(&mut self, occasion: Occasion, connection: &Connection, now: Time) {
        if self.is_judged {
            return;
        }
        let info = connection.info(now);
        let bytes = info.bytes_written + info.bytes_received;
        let evidence = Evidence {
            is_ending: occasion != Occasion::Timer || connection.is_failed(),
            silence: info.silence,
            srtt: info.srtt.unwrap_or_default(),
            failovers: info.failovers,
            age: now - self.began,
        };
        self.is_judged = evidence.shows_failure() || occasion == Occasion::Close;
        if evidence.shows_failure() {
            lock(&FAILURES).on_stream_failed(self.peer, bytes, self.began, now);
        } else if self.is_judged && info.failovers == 0 && !connection.is_failed() {
            lock(&FAILURES).on_stream_finished(self.peer, bytes, self.began);
        }
    }
}

#[derive(Default)]
struct Evidence {
    is_ending: bool,
    silence: Duration,
    srtt: Duration,
    failovers: u32,
    age: Duration,
}

impl Evidence {
    fn shows_failure(&self) -> bool {
        let limit = if self.is_ending {
            FINAL_SILENCE
        } else {
            LONG_SILENCE
        };
        // Where a firewall cuts each flow, failover keeps a trickle going and no silence is long.
        let loses_flows = self.failovers >= 2 && self.age < FLOW_LIFE_MIN * self.failovers;
        loses_flows || self.silence >= limit.max(self.srtt * 4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_a_failure_only_if_it_is_long_or_ends_the_stream() {
        let fails = |is_ending, silence, srtt| {
            let [silence, srtt] = [silence, srtt].map(Duration::from_millis);
            Evidence {
                is_ending,
                silence,
                srtt,
                ..Evidence::default()
            }
            .shows_failure()
        };
        assert!(!fails(false, 7_000, 40) && fails(false, 10_000, 40));
        assert!(!fails(true, 200, 40) && fails(true, 500, 40));
        assert!(!fails(true, 2_000, 600));
    }

    #[test]
    fn only_frequent_failovers_are_a_failure() {
        let fails = |failovers, age| {
            let age = Duration::from_secs(age);
            Evidence {
                failovers,
                age,
                ..Evidence::default()
            }
            .shows_failure()
        };
        assert!(fails(2, 3) && !fails(1, 2) && !fails(20, 3_600));
    }
}
