//! Many connections share a slow link that holds its packets for seconds, and then delivers them.
//! Every probe that they have sent meanwhile is then in the way of their data.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::sim::apps::Echo;
use aqueduct::sim::{App, Io, Link, Rng, seeds};
use aqueduct::time::Time;
use aqueduct::{Config, TcpMode};

use crate::never_worse::secure;
use crate::{Pair, ms, secs};

const CONNECTIONS: usize = 100;
const MESSAGE: [u8; 200] = [7; 200];

/// Sends a message half a second after each echo, and records how long the echo took.
struct Caller {
    echo_times: Rc<RefCell<Vec<Duration>>>,
    sends_at: Time,
    missing: usize,
}

impl App for Caller {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        while let Ok(read @ 1..) = io.read(&mut [0; MESSAGE.len()]) {
            self.missing -= read;
            if self.missing == 0 {
                self.echo_times.borrow_mut().push(io.now() - self.sends_at);
                self.sends_at = io.now() + ms(500);
            }
        }
        if io.now() < self.sends_at {
            io.wake_at(self.sends_at);
        } else if self.missing == 0 && io.is_open() {
            self.missing = io.write(&MESSAGE).expect("an empty send buffer");
        }
    }
}

/// The messages and their ACKs take over half of the link's rate.
#[test]
fn queue_drains_after_a_hold_and_no_connection_moves() {
    for seed in seeds(1, 8) {
        let mut rng = Rng::new(seed, "held link");
        let config = match rng.chance(0.5) {
            true => secure().with_tcp(TcpMode::Fallback),
            false => Config::new(),
        };
        let link = Link::new().delay(ms(20)).rate_bits(1_000_000);
        let mut pair = Pair::new(seed, link.queue_bytes(750_000));
        let (sim, client, server) = (&mut pair.sim, pair.client, pair.server);
        sim.listen(server, config.clone(), Echo::default);
        let echo_times = Rc::default();
        for _ in 0..CONNECTIONS {
            let caller = Caller {
                echo_times: Rc::clone(&echo_times),
                sends_at: sim.now(),
                missing: 0,
            };
            sim.connect(client, server, config.clone(), caller);
            sim.run_for(ms(20) + rng.duration(ms(40)));
        }
        sim.run_for(secs(8));

        let (from, to) = rng.pick(&[(client, server), (server, client)]);
        let hold = secs(1) + rng.duration(secs(7));
        sim.hold(from, to, hold);
        sim.run_for(hold + secs(5));
        echo_times.take();
        sim.run_for(secs(2));

        let times = echo_times.take();
        assert!(times.len() >= 2 * CONNECTIONS, "{hold:?}: {times:?}");
        assert!(times.iter().all(|it| *it < ms(400)), "{hold:?}: {times:?}");
        for key in sim.connections() {
            assert_eq!(sim.info(key).map(|it| it.failovers), Some(0));
        }
    }
}
