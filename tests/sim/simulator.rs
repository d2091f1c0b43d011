//! The simulator itself: how it advances time, and what it reports as a failure.

use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{Io, Link};

use crate::sim::{Pair, ms, secs};

/// `run_until` advances the clock to its limit even if the condition never holds.
#[test]
fn run_until_advances_clock_on_timeout() {
    let mut pair = Pair::new(1, Link::new().delay(secs(1)));
    pair.listen(Transfer::sink);
    pair.connect(Transfer::send(1));
    let begin = pair.sim.now();
    for steps in 1..=8 {
        assert!(!pair.sim.run_until(ms(200), |_| false));
        assert_eq!(pair.sim.now() - begin, ms(200) * steps);
    }
}

#[test]
#[should_panic(expected = "time stands still")]
fn simulator_panics_when_time_stops_advancing() {
    let mut pair = Pair::new(2, Link::new().delay(ms(1)));
    pair.listen(Transfer::sink);
    pair.connect(|io: &mut Io<'_>| io.wake_at(io.now()));
    pair.sim.run_for(secs(1));
}

/// The protocol needs datagrams of at least 548 bytes. A smaller interface MTU stalls the transfer,
/// but violates none of the simulator's invariants.
#[test]
fn tiny_interface_mtu_stalls_without_panic() {
    let mut pair = Pair::new(3, Link::new().delay(ms(5)));
    pair.listen(Transfer::sink);
    let key = pair.connect(Transfer::send(100_000));
    pair.sim.run_for(ms(20));
    pair.sim.set_interface_mtu(pair.client, 500);
    pair.sim.run_for(secs(10));
    assert!(!pair.sim.is_delivered(key));
}
