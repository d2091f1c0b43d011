//! Reference implementations of NewReno and CUBIC, written only from RFC 5681, RFC 6582, RFC 9002
//! and RFC 9438. Like the RFCs, they count in fractional segments. They share no code with the
//! crate's controllers.
//!
//! Slow start counts bytes (RFC 3465, RFC 9002 s7.3.1), because one ACK may cover many segments.
//! Both implement `Controller`, so they can drive a competing flow, or receive the same events as a
//! built-in controller through [`Comparison`].

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aqueduct::protocol::congestion::{
    AckSample, Algorithm, Cause, Congested, Congestion, Controller, LostPacket, Sent, Setup,
};
use aqueduct::protocol::time::Time;

/// The state that NewReno and CUBIC have in common. Windows are in segments.
#[derive(Clone, Copy, Debug)]
struct Windows {
    mss: f64,
    cwnd: f64,
    ssthresh: f64,
}

impl Windows {
    fn new(mtu: u16) -> Self {
        let mss = f64::from(mtu);
        // RFC 6928 s2.
        let bytes = (2.0 * mss).max(16_000.0);
        Windows {
            mss,
            cwnd: bytes / mss,
            ssthresh: f64::INFINITY,
        }
    }

    fn segments(&self, bytes: u64) -> f64 {
        bytes as f64 / self.mss
    }

    fn bytes(&self, segments: f64) -> u64 {
        (segments * self.mss) as u64
    }

    /// Grows the window by `acked` segments, up to `ssthresh`. Returns the segments left over for
    /// congestion avoidance (RFC 5681 s3.1).
    fn slow_start(&mut self, acked: f64) -> f64 {
        if self.cwnd >= self.ssthresh {
            return acked;
        }
        let growth = acked.min(self.ssthresh - self.cwnd);
        self.cwnd += growth;
        acked - growth
    }

    /// Changes the segment size, and keeps the windows the same in bytes.
    fn resize(&mut self, mtu: u16) {
        let ratio = self.mss / f64::from(mtu);
        self.mss = f64::from(mtu);
        self.cwnd = (self.cwnd * ratio).max(2.0);
        self.ssthresh *= ratio;
    }

    fn pacing_rate(&self, srtt: Duration) -> u64 {
        let gain = if self.cwnd < self.ssthresh { 2.0 } else { 1.25 };
        (gain * self.cwnd * self.mss / srtt.as_secs_f64().max(1e-6)) as u64
    }
}

/// The reference NewReno (RFC 5681 s3.1, RFC 6582).
#[derive(Clone, Debug)]
pub(crate) struct Reno {
    windows: Windows,
    before: Option<Windows>,
}

impl Reno {
    pub(crate) fn new(setup: Setup) -> Self {
        Reno {
            windows: Windows::new(setup.mtu),
            before: None,
        }
    }
}

impl Controller for Reno {
    fn on_ack(&mut self, sample: &AckSample) {
        let acked = self.windows.segments(sample.growth);
        let rest = self.windows.slow_start(acked);
        // RFC 5681 s3.1, equation 3: grow by one segment per window acknowledged.
        self.windows.cwnd += rest / self.windows.cwnd;
    }

    fn on_congestion(&mut self, event: &Congested) {
        self.before = Some(self.windows);
        match event.cause {
            // RFC 9002 s7.3.2 halves cwnd. RFC 5681 halves the flight size (equation 4), which
            // equals cwnd in these tests.
            Cause::Loss | Cause::Mark => {
                self.windows.ssthresh = (self.windows.cwnd / 2.0).max(2.0);
                self.windows.cwnd = self.windows.ssthresh;
            }
            // RFC 9002 s7.6.2.
            Cause::Persistent => self.windows.cwnd = 2.0,
        }
    }

    fn on_undo(&mut self, _now: Time) {
        if let Some(before) = self.before.take() {
            self.windows = before;
        }
    }

    fn on_mtu(&mut self, mtu: u16) {
        self.windows.resize(mtu);
    }

    fn cwnd(&self) -> u64 {
        self.windows.bytes(self.windows.cwnd)
    }

    fn ssthresh(&self) -> u64 {
        self.windows.bytes(self.windows.ssthresh)
    }

    fn pacing_rate(&self, srtt: Duration) -> u64 {
        self.windows.pacing_rate(srtt)
    }
}

const C: f64 = 0.4;
const BETA: f64 = 0.7;
/// The window is reduced less for an ECN mark than for a loss (RFC 8511 s3).
const BETA_MARK: f64 = 0.85;

/// The reference CUBIC (RFC 9438).
#[derive(Clone, Debug)]
pub(crate) struct Cubic {
    windows: Windows,
    /// The window before the last reduction.
    cwnd_prior: f64,
    w_max: f64,
    stage: Option<Stage>,
    before: Option<Box<Cubic>>,
}

/// One stage of congestion avoidance.
#[derive(Clone, Copy, Debug)]
struct Stage {
    began: Time,
    k: f64,
    w_max: f64,
    w_est: f64,
}

impl Cubic {
    pub(crate) fn new(setup: Setup) -> Self {
        Cubic {
            windows: Windows::new(setup.mtu),
            cwnd_prior: 0.0,
            w_max: 0.0,
            stage: None,
            before: None,
        }
    }

    /// Ends slow start without a loss, as HyStart++ does, so that `K` is 0 (RFC 9438 s4.10).
    pub(crate) fn leave_slow_start(&mut self) {
        self.windows.ssthresh = self.windows.cwnd;
        self.w_max = self.windows.cwnd;
    }

    /// Returns the current congestion avoidance stage, or starts one at `now` if there is none. A
    /// stage begins with its first ACK (RFC 9438 s4.2).
    fn stage(&mut self, now: Time) -> Stage {
        let cwnd = self.windows.cwnd;
        let w_max = self.w_max.max(cwnd);
        *self.stage.get_or_insert(Stage {
            began: now,
            k: ((w_max - cwnd) / C).cbrt(),
            w_max,
            w_est: cwnd,
        })
    }

    fn avoid(&mut self, now: Time, srtt: Duration, acked: f64) {
        let mut stage = self.stage(now);
        let cwnd = self.windows.cwnd;
        let w_cubic = |t: f64| C * (t - stage.k).powi(3) + stage.w_max;
        let t = (now - stage.began).as_secs_f64();
        // RFC 9438 s4.3.
        let alpha = if stage.w_est >= self.cwnd_prior {
            1.0
        } else {
            3.0 * (1.0 - BETA) / (1.0 + BETA)
        };
        stage.w_est += alpha * acked / cwnd;
        if w_cubic(t) < stage.w_est {
            self.windows.cwnd = stage.w_est.max(cwnd);
        } else {
            // RFC 9438 s4.2, s4.4, s4.5.
            let target = w_cubic(t + srtt.as_secs_f64()).clamp(cwnd, 1.5 * cwnd);
            self.windows.cwnd += (target - cwnd) / cwnd * acked;
        }
        self.stage = Some(stage);
    }
}

impl Controller for Cubic {
    fn on_ack(&mut self, sample: &AckSample) {
        let acked = self.windows.segments(sample.growth);
        let rest = self.windows.slow_start(acked);
        if rest > 0.0 {
            self.avoid(sample.now, sample.srtt, rest);
        }
    }

    fn on_congestion(&mut self, event: &Congested) {
        self.before = None;
        self.before = Some(Box::new(self.clone()));
        let cwnd = self.windows.cwnd;
        let beta = match event.cause {
            Cause::Mark => BETA_MARK,
            Cause::Loss | Cause::Persistent => BETA,
        };
        // RFC 9438 s4.7: fast convergence. Differences below one segment are ignored, as in
        // implementations with integer windows.
        self.w_max = if cwnd + 1.0 < self.w_max {
            cwnd * (1.0 + beta) / 2.0
        } else {
            cwnd
        };
        // RFC 9438 s4.6 allows reducing cwnd instead of the flight size if the window is full, as
        // it always is in these tests.
        self.cwnd_prior = cwnd;
        self.windows.ssthresh = (cwnd * beta).max(2.0);
        self.windows.cwnd = self.windows.ssthresh;
        self.stage = None;
        if event.cause == Cause::Persistent {
            // RFC 9438 s4.8: K is 0 in the stage that follows slow start.
            self.windows.cwnd = 2.0;
            self.w_max = 0.0;
        }
    }

    fn on_undo(&mut self, _now: Time) {
        // RFC 9438 s4.9.
        if let Some(before) = self.before.take() {
            *self = *before;
        }
    }

    fn on_sent(&mut self, sent: &Sent) {
        // RFC 9438 s5.8: idle time does not advance the curve.
        if let (Some(stage), Some(idle)) = (&mut self.stage, sent.idle) {
            stage.began += idle;
        }
    }

    fn on_mtu(&mut self, mtu: u16) {
        let ratio = self.windows.mss / f64::from(mtu);
        self.windows.resize(mtu);
        self.w_max *= ratio;
        self.cwnd_prior *= ratio;
        self.stage = None;
    }

    fn cwnd(&self) -> u64 {
        self.windows.bytes(self.windows.cwnd)
    }

    fn ssthresh(&self) -> u64 {
        self.windows.bytes(self.windows.ssthresh)
    }

    fn pacing_rate(&self, srtt: Duration) -> u64 {
        self.windows.pacing_rate(srtt)
    }
}

/// Returns the reference CUBIC, for `Config::with_congestion`.
pub(crate) fn reference_cubic() -> Congestion {
    Congestion::custom(|setup| Box::new(Cubic::new(setup)))
}

/// Returns the reference NewReno, for `Config::with_congestion`.
pub(crate) fn reference_reno() -> Congestion {
    Congestion::custom(|setup| Box::new(Reno::new(setup)))
}

/// The windows of the built-in and the reference controller after the same ACK, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WindowPair {
    pub(crate) at: Time,
    pub(crate) mss: f64,
    pub(crate) ours: f64,
    pub(crate) reference: f64,
    /// The number of window reductions so far.
    pub(crate) reductions: u32,
}

/// The windows that [`Comparison`] records, once per RTT.
pub(crate) type Log = Arc<Mutex<Vec<WindowPair>>>;

/// Controls a flow with a built-in controller, and feeds the same events to its reference model.
#[derive(Debug)]
struct Comparison {
    ours: Algorithm,
    reference: Reference,
    mtu: u16,
    reductions: u32,
    next: Time,
    log: Log,
}

#[derive(Clone, Debug)]
enum Reference {
    Reno(Reno),
    Cubic(Cubic),
}

impl Reference {
    fn controller(&mut self) -> &mut dyn Controller {
        match self {
            Reference::Reno(reno) => reno,
            Reference::Cubic(cubic) => cubic,
        }
    }
}

/// Wraps `choice` and its reference model in one controller. Returns that controller and the log of
/// both windows.
pub(crate) fn with_reference(choice: Congestion) -> (Congestion, Log) {
    let log = Log::default();
    let kept = Arc::clone(&log);
    let congestion = Congestion::custom(move |setup| {
        let reference = match choice {
            Congestion::Cubic => Reference::Cubic(Cubic::new(setup)),
            _ => Reference::Reno(Reno::new(setup)),
        };
        Box::new(Comparison {
            ours: Algorithm::new(&choice, setup),
            reference,
            mtu: setup.mtu,
            reductions: 0,
            next: Time::ZERO,
            log: Arc::clone(&kept),
        })
    });
    (congestion, log)
}

impl Controller for Comparison {
    fn on_ack(&mut self, sample: &AckSample) {
        self.ours.on_ack(sample);
        self.reference.controller().on_ack(sample);
        let has_left = self.ours.ssthresh() != u64::MAX;
        if let Reference::Cubic(cubic) = &mut self.reference {
            // HyStart++ is not part of RFC 9438, so the reference copies the built-in window during
            // conservative slow start, and leaves slow start at the same time.
            if self.ours.state() == "conservative slow start" {
                cubic.windows.cwnd = cubic.windows.segments(self.ours.cwnd());
            }
            if has_left && cubic.windows.ssthresh.is_infinite() {
                cubic.windows.cwnd = cubic.windows.segments(self.ours.cwnd());
                cubic.leave_slow_start();
            }
        }
        if sample.now >= self.next {
            self.next = sample.now + sample.srtt;
            let pair = WindowPair {
                at: sample.now,
                mss: f64::from(self.mtu),
                ours: self.ours.cwnd() as f64,
                reference: self.reference.controller().cwnd() as f64,
                reductions: self.reductions,
            };
            self.log
                .lock()
                .expect("the lock is not poisoned")
                .push(pair);
        }
    }

    fn on_congestion(&mut self, event: &Congested) {
        self.reductions += 1;
        self.ours.on_congestion(event);
        self.reference.controller().on_congestion(event);
    }

    fn on_undo(&mut self, now: Time) {
        self.ours.on_undo(now);
        self.reference.controller().on_undo(now);
    }

    fn on_sent(&mut self, sent: &Sent) {
        self.ours.on_sent(sent);
        self.reference.controller().on_sent(sent);
    }

    fn on_lost(&mut self, lost: &LostPacket) {
        self.ours.on_lost(lost);
    }

    fn on_mtu(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.ours.on_mtu(mtu);
        self.reference.controller().on_mtu(mtu);
    }

    fn cwnd(&self) -> u64 {
        self.ours.cwnd()
    }

    fn ssthresh(&self) -> u64 {
        self.ours.ssthresh()
    }

    fn pacing_rate(&self, srtt: Duration) -> u64 {
        self.ours.pacing_rate(srtt)
    }

    fn uses_prr(&self) -> bool {
        self.ours.uses_prr()
    }
}

/// Feeds a controller one window of single-segment ACKs, spread evenly over an RTT.
fn round(controller: &mut dyn Controller, begin: Time, rtt: Duration, mss: u64) {
    let segments = controller.cwnd() / mss;
    for segment in 0..segments {
        let share = segment as f64 / segments as f64;
        controller.on_ack(&AckSample {
            now: begin + rtt.mul_f64(share),
            newly_acked: mss,
            growth: mss,
            srtt: rtt,
            min_rtt: rtt,
            ..AckSample::default()
        });
    }
}

fn lose(controller: &mut dyn Controller, now: Time) {
    controller.on_congestion(&Congested {
        now,
        cause: Cause::Loss,
        inflight: controller.cwnd(),
    });
}

/// The window follows W(t) = C (t - K)^3 + W_max, up to one RTT ahead (RFC 9438 s4.2).
#[test]
fn reference_cubic_follows_rfc_curve() {
    let (mss, rtt) = (1_000, Duration::from_millis(100));
    let mut cubic = Cubic::new(Setup::new(1_000));
    while cubic.cwnd() < 1_000 * mss {
        round(&mut cubic, Time::ZERO, rtt, mss);
    }
    let w_max = cubic.cwnd() as f64 / mss as f64;
    lose(&mut cubic, Time::ZERO);
    assert!((cubic.cwnd() as f64 / (w_max * mss as f64) - 0.7).abs() < 1e-3);
    let k = (w_max * 0.3 / 0.4).cbrt();
    let begin = Time::from_millis(0);
    for number in 0..150 {
        round(&mut cubic, begin + rtt * number, rtt, mss);
        let now = f64::from(number + 1) * rtt.as_secs_f64();
        let [low, high] = [now, now + rtt.as_secs_f64()].map(|t| 0.4 * (t - k).powi(3) + w_max);
        let window = cubic.cwnd() as f64 / mss as f64;
        assert!(
            (low - 1.0..=high + 1.0).contains(&window),
            "{window} after {now} s, the curve says {low} to {high}"
        );
    }
}

/// The window grows by one segment per RTT, and is halved on loss (RFC 5681 s3.1).
#[test]
fn reference_reno_grows_one_segment_per_rtt() {
    let (mss, rtt) = (1_000, Duration::from_millis(100));
    let mut reno = Reno::new(Setup::new(1_000));
    assert_eq!(reno.cwnd(), 16_000);
    for doubled in [32, 64, 128] {
        round(&mut reno, Time::ZERO, rtt, mss);
        assert_eq!(reno.cwnd(), doubled * mss);
    }
    lose(&mut reno, Time::ZERO);
    for more in 0..50 {
        let window = reno.cwnd() as f64 / mss as f64;
        assert!(
            (window - 64.0 - f64::from(more)).abs() < 1.0,
            "{window} after {more} rounds"
        );
        round(&mut reno, Time::ZERO, rtt, mss);
    }
}
