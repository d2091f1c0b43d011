//! Checks that the fast paths, for runs of consecutive packets and for polls with nothing to send,
//! do not change behavior. They are compared with a pair that takes only the general paths.

use aqueduct_testkit::tier;
use proptest::prelude::*;

use super::*;
use crate::congestion::Congestion;
use crate::limits::SLAB_BYTES;
use crate::wire::{PacketRun, Slab};

#[derive(Clone, Debug)]
enum Op {
    Write(usize),
    Read(usize),
    /// The server writes this much, and the client reads all that has arrived.
    Respond(usize),
    Pass(Duration),
    /// Starts or stops the loss of every seventh datagram.
    Lose(bool),
    /// Sets the ECN codepoint of the datagrams that arrive from now on.
    Mark(Option<Ecn>),
    Datagram,
    Shutdown,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => (1..300_000_usize).prop_map(Op::Write),
        4 => (1..400_000_usize).prop_map(Op::Read),
        6 => (1..60_000_u64).prop_map(|us| Op::Pass(Duration::from_micros(us))),
        1 => any::<bool>().prop_map(Op::Lose),
        1 => prop_oneof![Just(None), Just(Some(Ecn::Ect0)), Just(Some(Ecn::Ce))].prop_map(Op::Mark),
        1 => Just(Op::Datagram),
        1 => Just(Op::Shutdown),
    ]
}

fn congestion() -> impl Strategy<Value = Congestion> {
    prop_oneof![
        Just(Congestion::NewReno),
        Just(Congestion::Cubic),
        Just(Congestion::Bbr),
    ]
}

impl Pair {
    /// Delivers datagrams as GRO does: consecutive ones of the same direction and size share a
    /// buffer. If `self.uses_fast_path` is set, consecutive DATA packets use the receive fast path.
    pub(super) fn deliver_gro_batches(&mut self, due: &[InFlight]) {
        let mut rest = due;
        while let Some(first) = rest.first() {
            let len = first.bytes.len();
            let alike = |in_flight: &&InFlight| {
                in_flight.to_server == first.to_server && in_flight.bytes.len() == len
            };
            let count = rest.iter().take_while(alike).count().min(SLAB_BYTES / len);
            let (batch, behind) = rest.split_at(count);
            let mut slab = Slab::new();
            for (room, in_flight) in slab.space().chunks_mut(len).zip(batch) {
                room.copy_from_slice(&in_flight.bytes);
            }
            self.deliver_gro_batch(first.to_server, &Arc::new(slab), count * len, len);
            rest = behind;
        }
    }

    fn deliver_gro_batch(&mut self, to_server: bool, slab: &Arc<Slab>, len: usize, stride: usize) {
        let meta = Meta {
            from: self.addresses[usize::from(!to_server)],
            to_ip: None,
            ecn: self.mark,
        };
        let (now, uses_fast_path) = (self.now, self.uses_fast_path);
        let side = if to_server {
            self.server()
        } else {
            &mut self.client
        };
        let mut fast_path_packets = 0;
        side.begin_receive_batch(slab, len);
        let mut rest = &(**slab).as_ref()[..len];
        while !rest.is_empty() {
            let (datagram, behind) = rest.split_at(stride);
            rest = behind;
            let packet = decode(datagram).expect("a packet");
            side.handle_packet(now, on_socket(&meta), &packet, stride);
            let packets = PacketRun::after(datagram, rest).filter(|_| uses_fast_path);
            if let Some(packets) = packets {
                rest = &rest[packets.bytes().len()..];
                fast_path_packets += packets.datagrams().len();
                side.handle_packet_run(now, on_socket(&meta), &packets);
            }
        }
        side.end_receive_batch();
        self.fast_path_packets += fast_path_packets;
    }
}

/// Runs `ops` on one pair. Returns the packets sent and the state after each operation, and how
/// many packets were received by the fast path.
fn run_ops(config: &Config, ops: &[Op], is_per_packet: bool) -> (Vec<String>, usize) {
    let mut pair = Pair::open(match is_per_packet {
        true => crate::internal::without_fast_paths(config.clone()),
        false => config.clone(),
    });
    (pair.uses_gro, pair.uses_fast_path) = (true, !is_per_packet);
    let (mut written, mut read) = (0, 0);
    let mut seen = Vec::new();
    for op in ops {
        match op {
            Op::Write(len) => {
                let data = bytes_of(3, written, *len);
                written += pair.client.write(&data).unwrap_or(0) as u64;
            }
            Op::Read(len) => {
                let mut buf = vec![0; *len];
                let len = pair.server().read(&mut buf).unwrap_or(0);
                assert!(buf[..len] == bytes_of(3, read, len), "the data is corrupt");
                read += len as u64;
            }
            Op::Respond(len) => {
                _ = pair.server().write(&vec![7; *len]);
                _ = pair.client.read(&mut [0; 4_096]);
            }
            Op::Pass(time) => pair.run_for(*time),
            Op::Lose(true) => pair.filter = Box::new(|number, _, _| number % 7 != 0),
            Op::Lose(false) => pair.filter = Box::new(|_, _, _| true),
            Op::Mark(mark) => pair.mark = *mark,
            Op::Datagram => {
                _ = pair.client.send_datagram(pair.now, b"aside");
            }
            Op::Shutdown if written > 2_000_000 => pair.client.shutdown_write(),
            Op::Shutdown => {}
        }
        pair.transmit();
        let sent: Vec<_> = std::mem::take(&mut pair.sent);
        let state = format!("{sent:?} {:?} {:?}", pair.client, pair.server);
        seen.push(state.replace("fast_paths: false", "fast_paths: true"));
    }
    (seen, pair.fast_path_packets)
}

/// Returns an operation of request-response traffic.
fn small_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => (1..2_000_usize).prop_map(Op::Write),
        4 => (1..4_000_usize).prop_map(Op::Read),
        4 => (1..2_000_usize).prop_map(Op::Respond),
        6 => (1..30_000_u64).prop_map(|us| Op::Pass(Duration::from_micros(us))),
        1 => (1..20_u64).prop_map(|seconds| Op::Pass(Duration::from_secs(seconds))),
        1 => any::<bool>().prop_map(Op::Lose),
        1 => Just(Op::Datagram),
    ]
}

fn assert_same_behavior(config: &Config, ops: &[Op]) {
    let (fast, _) = run_ops(config, ops, false);
    let (general, _) = run_ops(config, ops, true);
    for (at, (fast, general)) in fast.iter().zip(&general).enumerate() {
        assert!(fast == general, "after {:?}, number {at}", ops[at]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier(6, 48)))]

    #[test]
    fn fast_paths_match_per_packet_handling(
        ops in proptest::collection::vec(op(), 1..60),
        congestion in congestion(),
    ) {
        let config = Config::default().with_congestion(congestion).with_datagram_max(1_200);
        assert_same_behavior(&config, &ops);
    }

    #[test]
    fn drained_poll_matches_the_general_path(
        ops in proptest::collection::vec(small_op(), 100..200),
        congestion in congestion(),
        has_fec: bool,
    ) {
        let config = Config::default().with_congestion(congestion).with_datagram_max(1_200);
        assert_same_behavior(&config.with_fec(has_fec), &ops);
    }
}

#[test]
fn bulk_transfer_uses_the_receive_fast_path() {
    let ops: Vec<Op> = (0..tier(20, 60))
        .flat_map(|_| {
            let pass = Op::Pass(Duration::from_millis(20));
            [Op::Write(300_000), pass, Op::Read(400_000)]
        })
        .collect();
    let config = Config::default().with_congestion(Congestion::NewReno);
    let (_, fast_path_packets) = run_ops(&config, &ops, false);
    assert!(fast_path_packets > 1_000, "only {fast_path_packets}");
}
