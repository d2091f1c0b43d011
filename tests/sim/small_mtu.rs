//! Paths that do not carry datagrams of 1,200 bytes.

use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{Io, Link, Loss, seeds};

use crate::sim::{Pair, ms, secs};

/// The UDP payloads of IPv4 packets of 576, 700, 1,150 and 1,227 bytes.
const PAYLOADS: [usize; 4] = [548, 672, 1_122, 1_199];

fn link(payload: usize) -> Link {
    let link = Link::new().rate_bits(20_000_000).queue_bytes(200_000);
    link.delay(ms(10)).mtu(payload)
}

#[test]
fn transfers_of_all_sizes_cross_small_mtu_path() {
    for payload in PAYLOADS {
        for bytes in [100, 500, 1_100, 1_300, 2_000, 60_000, 1_000_000] {
            let took = Pair::new(1, link(payload)).upload(bytes, secs(60));
            assert!(took < secs(3), "{bytes} over {payload}: {took:?}");
        }
    }
}

#[test]
fn transfer_survives_small_mtu_with_loss() {
    for seed in seeds(1, 10) {
        let link = link(548).loss(Loss::random(0.1));
        Pair::new(seed, link).upload(200_000, secs(600));
    }
}

#[test]
fn small_interface_mtu_is_detected_without_timeout() {
    for payload in PAYLOADS {
        let mut pair = Pair::new(2, link(1_472));
        pair.sim.set_interface_mtu(pair.client, payload);
        pair.listen(Transfer::sink);
        let key = pair.connect(Transfer::send(2_000_000).ending(Ending::Stay));
        pair.sim.run_for(secs(2));
        assert!(pair.sim.is_delivered(key));
        let info = pair.sim.info(key).expect("it is open");
        let found = usize::from(info.path_mtu);
        assert!(
            (payload - 16..=payload).contains(&found),
            "{found} of {payload}"
        );
        assert_eq!(pair.sim.link_stats(pair.client, pair.server).too_large, 0);
    }
}

#[test]
fn path_mtu_follows_decrease_and_increase() {
    let mut pair = Pair::new(3, link(1_472).rate_bits(1_000_000));
    let (client, server) = (pair.client, pair.server);
    pair.listen(Transfer::sink);
    let key = pair.connect(Transfer::send(1_000_000_000));
    for (payload, time) in [(1_472, 5), (900, 90), (1_472, 620)] {
        pair.sim
            .change_link(client, server, |link| link.mtu(payload));
        pair.sim.run_for(secs(time));
        let found = usize::from(pair.sim.info(key).expect("it is open").path_mtu);
        assert!(
            (payload - 16..=payload).contains(&found),
            "{found} of {payload}"
        );
    }
}

#[test]
fn small_mtu_is_detected_although_small_packets_are_acked() {
    let mut pair = Pair::new(4, link(548));
    pair.listen(Transfer::sink);
    pair.connect(|io: &mut Io<'_>| {
        let _ = io.write(&[7; 2_000]);
        let _ = io.send_datagram(&[7; 100]);
        io.wake_after(ms(10));
    });
    pair.sim.run_for(secs(3));
    assert!(pair.sim.bytes_delivered() > 300_000);
}

#[test]
fn packet_loss_never_shrinks_max_datagram_below_1168_bytes() {
    for seed in seeds(1, 10) {
        let mut pair = Pair::new(seed, link(1_200).loss(Loss::random(0.3)));
        pair.listen(Transfer::sink);
        pair.connect(|io: &mut Io<'_>| {
            let _ = io.write(&[7; 1_000]);
            let limit = io.connection().datagram_len_max();
            assert!(limit.is_none_or(|limit| limit >= 1_168), "{limit:?}");
            io.wake_after(ms(200));
        });
        pair.sim.run_for(secs(120));
    }
}
