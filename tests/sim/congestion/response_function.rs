//! Measures a controller's response function: its mean window at a given loss rate.

use std::time::Duration;

use aqueduct::protocol::congestion::Congestion;
use aqueduct::protocol::wire::Kind;
use aqueduct::sim::{Bottleneck, Fate, Loss};

use crate::sim::congestion::harness::{BulkSender, FlowPlan, Testbed, config};

/// The datagram size in bytes.
const DATAGRAM: u16 = 1_200;
/// How often the window is sampled per RTT.
const SAMPLES_PER_RTT: u32 = 7;

/// A flow over a lossy path with unlimited bandwidth.
#[derive(Clone, Debug)]
pub(crate) struct Trial {
    pub(crate) congestion: Congestion,
    pub(crate) loss: Loss,
    pub(crate) rtt: Duration,
    /// The index of a packet that is always dropped, so that slow start ends near the expected
    /// window.
    pub(crate) first_loss: u64,
    /// The number of packets acknowledged before the measurement begins.
    pub(crate) warm_up: u64,
    /// The number of packets acknowledged during the measurement.
    pub(crate) packets: u64,
}

/// The measurements from running one `Trial`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Response {
    /// The mean congestion window over time, in packets.
    pub(crate) window: f64,
    /// Packets acknowledged per RTT. This is less than the window, because ACKs are delayed and the
    /// sender pauses after each loss.
    pub(crate) used: f64,
    /// The fraction of packets that was lost.
    pub(crate) loss: f64,
}

impl Trial {
    pub(crate) fn run(&self, seed: u64) -> Response {
        let (mut testbed, flow) = self.start(seed);
        let step = self.rtt / SAMPLES_PER_RTT;
        while testbed.info(flow).packets_acked < self.warm_up {
            testbed.run_for(step);
        }
        let (begin, before) = (testbed.sim.now(), testbed.info(flow));
        let (mut windows, mut samples) = (0.0, 0.0);
        let after = loop {
            testbed.run_for(step);
            let info = testbed.info(flow);
            windows += info.cwnd as f64 / f64::from(DATAGRAM);
            samples += 1.0;
            if info.packets_acked >= before.packets_acked + self.packets {
                break info;
            }
        };
        let acked = (after.packets_acked - before.packets_acked) as f64;
        let lost = (after.packets_lost - before.packets_lost) as f64;
        let round_trips = (testbed.sim.now() - begin).as_secs_f64() / self.rtt.as_secs_f64();
        Response {
            window: windows / samples,
            used: acked / round_trips,
            loss: lost / (acked + lost),
        }
    }

    fn start(&self, seed: u64) -> (Testbed, usize) {
        let mut testbed = Testbed::new(seed, Bottleneck::new());
        let mut plan = FlowPlan::new(self.congestion.clone(), self.rtt).loss(self.loss.clone());
        plan.is_shared = false;
        let config = config(self.congestion.clone()).with_udp_payload_max(DATAGRAM);
        let flow = testbed.start_with(plan, config, BulkSender);
        let hosts = testbed.flows[flow];
        let (mut seen, first_loss) = (0, self.first_loss);
        let (sender, receiver) = (hosts.sender, hosts.receiver);
        testbed.sim.filter(sender, receiver, move |passing| {
            let is_data = passing
                .packet()
                .is_some_and(|packet| packet.kind() == Kind::Data);
            seen += u64::from(is_data);
            if is_data && seen == first_loss {
                Fate::Drop
            } else {
                Fate::Pass
            }
        });
        (testbed, flow)
    }
}
