//! Tests of how Startup follows the time that a flight takes.

use super::*;

/// Acknowledges three flights, each at once and `delay` of its size after the minimum RTT. Returns
/// the window after each.
fn windows(setup: Setup, delay: fn(u64) -> Duration, alter: fn(&mut AckSample)) -> [u64; 3] {
    let (mut bbr, mut now, mut delivered) = (Bbr::new(setup), Time::ZERO, 0);
    [(); 3].map(|()| {
        bbr.on_sent(&Sent {
            now,
            ..Sent::default()
        });
        let flight = bbr.cwnd();
        let rtt = 40 * MS + delay(flight);
        now += rtt;
        let mut sample = ack(now, delivered, delivered + flight, flight * 25);
        (sample.newly_acked, sample.cwnd_limited, sample.rtt) = (flight, true, Some(rtt));
        alter(&mut sample);
        bbr.on_ack(&sample);
        delivered += flight;
        bbr.cwnd()
    })
}

const DOUBLING: [u64; 3] = [32_000, 64_000, 128_000];
const AT_ONCE: fn(u64) -> Duration = |_| Duration::ZERO;

#[test]
fn window_grows_at_most_eightfold_however_fast_the_acks_come() {
    assert_eq!(
        windows(Setup::new(1_200), AT_ONCE, |_| ()),
        [128_000, 1_024_000, 8_192_000]
    );
}

#[test]
fn fast_growth_ends_below_the_bdp() {
    // The link carries 10 MB/s, so the BDP is 400 kB.
    let [_, second, third] = windows(
        Setup::new(1_200),
        |it| Duration::from_nanos(it * 100),
        |_| (),
    );
    assert!((380_000..=400_000).contains(&second), "{second}");
    assert_eq!(third, 2 * second);
}

/// The peer holds the last ACK for eight times as long as the flight took.
#[test]
fn ack_delay_does_not_lower_the_capacity() {
    let pacing_rate = |delay: Duration| {
        let mut bbr = Bbr::new(Setup::new(1_200));
        bbr.on_sent(&Sent::default());
        let rtt = 41 * MS + delay;
        let mut sample = ack(Time::ZERO + rtt, 0, 16_000, 300_000);
        sample.rtt = Some(rtt);
        bbr.on_stamped_ack(
            &sample,
            PeerTiming {
                arrival: None,
                delay,
            },
        );
        bbr.pacing_rate(40 * MS)
    };
    assert!(pacing_rate(Duration::ZERO) > 10_000_000);
    assert_eq!(pacing_rate(8 * MS), pacing_rate(Duration::ZERO));
}

#[test]
fn clump_of_late_acks_shows_no_capacity() {
    assert_eq!(windows(Setup::new(1_200), |_| 20 * MS, |_| ()), DOUBLING);
}

#[test]
fn heavy_loss_an_unused_window_or_a_burst_limit_leave_only_doubling() {
    let mut setup = Setup::new(1_200);
    assert_eq!(
        windows(setup, AT_ONCE, |it| it.lost = it.delivered / 3),
        DOUBLING
    );
    assert_eq!(
        windows(setup, AT_ONCE, |it| it.cwnd_limited = false),
        DOUBLING
    );
    setup.max_burst_segments = 8;
    assert_eq!(windows(setup, AT_ONCE, |_| ()), DOUBLING);
}

#[test]
fn loss_of_a_policer_ends_startup_at_once_but_an_outage_does_not() {
    let state_after = |packets: u64, step: u64| {
        let mut flow = Flow::new(default_path());
        for number in 1..=packets {
            let lost = lost_packet(&flow, number * step, 400 * MTU, number * MTU);
            flow.bbr.on_lost(&lost);
        }
        let mut sample = ack(Time::from_millis(40), 0, 100_000, 1_000_000);
        sample.lost = packets * MTU;
        flow.bbr.on_ack(&sample);
        flow.bbr.state
    };
    assert_ne!(state_after(200, 2), State::Startup);
    assert_eq!(state_after(200, 1), State::Startup);
    assert_eq!(state_after(50, 2), State::Startup);
}
