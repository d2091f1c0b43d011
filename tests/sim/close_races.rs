//! Runs short sequences of API calls on both ends of a connection, in every interleaving. No byte
//! may be misplaced, nothing may hang, and both ends must close.

use aqueduct::config::Config;
use aqueduct::protocol::connection::Linger;
use aqueduct::sim::{ConnectionKey, Io, Link, Rng, Sim, seed};
use aqueduct_testkit::tier;

use crate::sim::{ms, secs};

/// An API call that an application makes on its stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Call {
    ShutdownWrite,
    ShutdownRead,
    Drop,
    Write,
    Read,
}

const CALLS: [Call; 5] = [
    Call::ShutdownWrite,
    Call::ShutdownRead,
    Call::Drop,
    Call::Write,
    Call::Read,
];

fn apply(sim: &mut Sim, key: ConnectionKey, call: Call) {
    sim.with(key, |io| {
        if io.is_released() {
            return;
        }
        match call {
            Call::ShutdownWrite => io.shutdown_write(),
            Call::ShutdownRead => io.shutdown_read(),
            Call::Drop => io.release(Linger::Background),
            Call::Write => drop(io.write(&[0x5A; 700])),
            Call::Read => drop(io.read(&mut [0; 500])),
        }
    });
}

/// Runs one interleaving, with `gap` between calls. Bit n of `order` selects which end makes the
/// nth call.
fn race(ours: &[Call], theirs: &[Call], order: u32, gap: std::time::Duration) {
    let mut sim = Sim::new(1);
    sim.trace_mut().keep(60);
    let (client, server) = (sim.add_host("client"), sim.add_host("server"));
    sim.link(client, server, Link::new().delay(ms(10)));
    sim.listen(server, Config::default(), || |_: &mut Io<'_>| {});
    let key = sim.connect(client, server, Config::default(), |_: &mut Io<'_>| {});
    sim.run_for(ms(100));
    let peer = sim.peer(key).expect("open");
    let (mut ours, mut theirs) = (ours.iter(), theirs.iter());
    for step_index in 0..(ours.len() + theirs.len()) {
        let first = if order >> step_index & 1 == 0 {
            &mut ours
        } else {
            &mut theirs
        };
        let Some(call) = first.next() else {
            return;
        };
        apply(
            &mut sim,
            if order >> step_index & 1 == 0 {
                key
            } else {
                peer
            },
            *call,
        );
        sim.run_for(gap);
    }
    sim.run_for(ms(100));
    for key in [key, peer] {
        apply(&mut sim, key, Call::Drop);
    }
    let is_over = sim.run_until(secs(200), |sim| sim.is_closed(key) && sim.is_closed(peer));
    if !is_over {
        sim.fail("a connection never ends");
    }
}

/// Returns all sequences of `len` calls, except those that continue after `Drop`.
fn sequences(len: u32) -> Vec<Vec<Call>> {
    (0..5_usize.pow(len))
        .map(|sequence| -> Vec<Call> {
            (0..len)
                .map(|position| CALLS[sequence / 5_usize.pow(position) % 5])
                .collect()
        })
        .filter(|sequence| !(0..sequence.len() - 1).any(|at| sequence[at] == Call::Drop))
        .collect()
}

/// Returns true if no direction is shut down twice or used after its shutdown.
fn has_no_redundant_call(sequence: &[Call]) -> bool {
    let shut = |at: usize, call| sequence[..at].contains(&call);
    !sequence.iter().enumerate().any(|(at, call)| match call {
        Call::ShutdownWrite | Call::Write => shut(at, Call::ShutdownWrite),
        Call::ShutdownRead | Call::Read => shut(at, Call::ShutdownRead),
        Call::Drop => false,
    })
}

/// Returns every interleaving of `len` calls per side, as a bit mask.
fn orders(len: u32) -> impl Iterator<Item = u32> {
    (0..1_u32 << (2 * len)).filter(move |order| order.count_ones() == len)
}

#[test]
fn connection_closes_in_interleavings_of_up_to_three_calls() {
    let (mut races, step) = (0, tier(97, 1));
    for len in [1, 2, 3] {
        for ours in sequences(len) {
            for theirs in sequences(len) {
                for order in orders(len) {
                    // To save time, the longest sequences run with only one gap, chosen by `order`.
                    let gaps: &[u64] = match (len, order % 3) {
                        (3, 0) => &[0],
                        (3, 1) => &[4],
                        (3, _) => &[13],
                        _ => &[0, 13],
                    };
                    for gap in gaps {
                        if len < 3 || races % step == 0 {
                            race(&ours, &theirs, order, ms(*gap));
                        }
                        races += 1;
                    }
                }
            }
        }
    }
    println!("{races} races; one in {step} of the longest was run");
    assert_eq!(races, 25 * 2 * 2 + 400 * 6 * 2 + 6_400 * 20);
}

/// With `AQUEDUCT_FULL=1`, the test runs one in this many of the interleavings with four calls per
/// side. `AQUEDUCT_RACES=all` runs them all.
const FULL_TIER_STRIDE: usize = 5;

#[test]
fn connection_closes_in_interleavings_of_four_calls_per_side() {
    let wants_all = std::env::var("AQUEDUCT_RACES").is_ok_and(|which| which == "all");
    let step = if wants_all {
        1
    } else {
        tier(401, FULL_TIER_STRIDE)
    };
    let seed = seed(4);
    let mut rng = Rng::new(seed, "races");
    let (mut sequences, orders) = (sequences(4), orders(4).collect::<Vec<_>>());
    sequences.retain(|sequence| has_no_redundant_call(sequence));
    let count = sequences.len() * sequences.len() * orders.len();
    assert_eq!(count, 88 * 88 * 70);
    let first = rng.index(step);
    for index in (first..count).step_by(step) {
        let (pair, order) = (index / orders.len(), orders[index % orders.len()]);
        let (ours, theirs) = (
            &sequences[pair / sequences.len()],
            &sequences[pair % sequences.len()],
        );
        race(ours, theirs, order, ms(rng.pick(&[0, 4, 13, 40])));
    }
}
