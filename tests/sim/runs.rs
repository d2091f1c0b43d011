//! The simulator itself: how it advances time, and what it reports as a failure.

use aqueduct::sim::apps::Transfer;
use aqueduct::sim::{Io, Link};

use crate::{Pair, ms, secs};

/// `run_until` advances the clock to its limit even if the condition never holds.
#[test]
fn a_wait_in_vain_takes_its_time() {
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
fn a_run_that_would_never_end_says_so() {
    let mut pair = Pair::new(2, Link::new().delay(ms(1)));
    pair.listen(Transfer::sink);
    pair.connect(|io: &mut Io<'_>| io.wake_at(io.now()));
    pair.sim.run_for(secs(1));
}

/// The protocol needs 548 bytes. A smaller interface MTU stalls the transfer, but violates none of
/// the simulator's invariants.
#[test]
fn an_interface_that_takes_no_packet_is_no_fault_of_the_protocol() {
    let mut pair = Pair::new(3, Link::new().delay(ms(5)));
    pair.listen(Transfer::sink);
    let key = pair.connect(Transfer::send(100_000));
    pair.sim.run_for(ms(20));
    pair.sim.set_interface_mtu(pair.client, 500);
    pair.sim.run_for(secs(10));
    assert!(!pair.sim.is_delivered(key));
}
