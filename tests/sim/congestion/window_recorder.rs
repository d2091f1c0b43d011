//! A wrapper that records the window of a built-in controller after each event.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aqueduct::protocol::congestion::{
    AckSample, Algorithm, Congested, Congestion, Controller, LostPacket, Sent,
};
use aqueduct::protocol::time::Time;

/// An event, and the congestion window in bytes after it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) at: Time,
    pub(crate) event: Event,
    pub(crate) cwnd: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// An ACK arrived, of which `growth` bytes count toward window growth.
    Ack { growth: u64 },
    /// The window was reduced.
    Congestion,
}

/// The recorded events, oldest first.
pub(crate) type WindowLog = Arc<Mutex<Vec<Entry>>>;

#[derive(Debug)]
struct Recorder {
    algorithm: Algorithm,
    window_log: WindowLog,
}

/// Wraps `choice` in a recorder, and returns it with the log that it writes to.
pub(crate) fn record_windows(choice: Congestion) -> (Congestion, WindowLog) {
    let window_log = WindowLog::default();
    let kept = Arc::clone(&window_log);
    let congestion = Congestion::custom(move |setup| {
        Box::new(Recorder {
            algorithm: Algorithm::new(&choice, setup),
            window_log: Arc::clone(&window_log),
        })
    });
    (congestion, kept)
}

impl Recorder {
    fn record(&self, at: Time, event: Event) {
        let cwnd = self.algorithm.cwnd();
        let mut window_log = self.window_log.lock().expect("the lock is not poisoned");
        window_log.push(Entry { at, event, cwnd });
    }
}

impl Controller for Recorder {
    fn on_ack(&mut self, sample: &AckSample) {
        self.algorithm.on_ack(sample);
        self.record(
            sample.now,
            Event::Ack {
                growth: sample.growth,
            },
        );
    }

    fn on_congestion(&mut self, event: &Congested) {
        self.algorithm.on_congestion(event);
        self.record(event.now, Event::Congestion);
    }

    fn on_mtu(&mut self, mtu: u16) {
        self.algorithm.on_mtu(mtu);
    }

    fn cwnd(&self) -> u64 {
        self.algorithm.cwnd()
    }

    fn pacing_rate(&self, srtt: Duration) -> u64 {
        self.algorithm.pacing_rate(srtt)
    }

    fn on_sent(&mut self, sent: &Sent) {
        self.algorithm.on_sent(sent);
    }

    fn on_lost(&mut self, lost: &LostPacket) {
        self.algorithm.on_lost(lost);
    }

    fn on_undo(&mut self, now: Time) {
        self.algorithm.on_undo(now);
    }

    fn on_restart_from_idle(&mut self, now: Time, delivered: u64) {
        self.algorithm.on_restart_from_idle(now, delivered);
    }

    fn ssthresh(&self) -> u64 {
        self.algorithm.ssthresh()
    }

    fn send_quantum(&self) -> Option<u64> {
        self.algorithm.send_quantum()
    }

    fn uses_prr(&self) -> bool {
        self.algorithm.uses_prr()
    }

    fn state(&self) -> &'static str {
        self.algorithm.state()
    }
}
