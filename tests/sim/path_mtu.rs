//! Path MTU discovery and black hole detection.

use aqueduct::sim::{Io, Link, Loss, apps};
use aqueduct_testkit::tier;

use crate::sim::{Pair, ms, secs};

/// Returns a link of 20 Mbit/s and 20 ms RTT that carries datagrams of up to `mtu` bytes.
fn link(mtu: usize) -> Link {
    let link = Link::new().rate_bits(20_000_000).queue_bytes(200_000);
    link.delay(ms(10)).mtu(mtu)
}

/// A long upload discovers the path MTU when the local interface imposes no limit.
#[test]
fn discovery_finds_each_path_mtu() {
    for mtu in [1_200, 1_280, 1_400, 1_472, 2_000, 4_352, 8_972] {
        let mut pair = Pair::new(21, link(mtu));
        let (client, server) = (pair.client, pair.server);
        pair.sim.set_interface_mtu(client, usize::MAX);
        pair.listen(apps::Transfer::sink);
        let key = pair.connect(apps::Transfer::send(20_000_000));
        let is_far = pair
            .sim
            .run_until(secs(60), |sim| sim.bytes_delivered() > 18_000_000);
        assert!(is_far);
        let lost = pair.sim.link_stats(client, server).too_large;
        let info = pair.sim.info(key).expect("it is open");
        let found = usize::from(info.path_mtu);
        println!("{mtu}: {found} found, {lost} probes lost");
        assert!((mtu - 15..=mtu).contains(&found), "{mtu}: {found}");
        assert!(lost <= 14, "{mtu}: {lost} probes were lost");
    }
}

/// The MTU drops without any ICMP message. The reader stalls for at most three probe timeouts.
#[test]
fn mtu_drop_causes_only_short_stall() {
    for mtu in [1_200, 1_280, 1_400] {
        let mut pair = Pair::new(22, link(1_472));
        let (client, server) = (pair.client, pair.server);
        pair.listen(apps::Transfer::sink);
        let key = pair.connect(apps::Transfer::send(20_000_000));
        let is_far = pair
            .sim
            .run_until(secs(10), |sim| sim.bytes_delivered() > 2_000_000);
        assert!(is_far);
        let info = pair.sim.info(key).expect("it is open");
        let srtt = info.srtt.expect("measured");
        let timeout = srtt + (info.rttvar * 4).max(ms(1)) + ms(8);
        pair.sim.link(client, server, link(mtu));
        let (mut gap, mut last, mut seen) = (ms(0), pair.sim.now(), pair.sim.bytes_delivered());
        while pair.sim.now() < last + secs(1) && seen < 19_000_000 {
            pair.sim.run_for(ms(1));
            let now = pair.sim.now();
            if pair.sim.bytes_delivered() > seen {
                gap = gap.max(now - last);
                (last, seen) = (now, pair.sim.bytes_delivered());
            }
        }
        let info = pair.sim.info(key).expect("it is open");
        println!(
            "{mtu}: timeout {timeout:?}, gap {gap:?}, size {}",
            info.path_mtu
        );
        assert!(gap <= timeout * 3, "{gap:?}, timeout {timeout:?}");
        assert_eq!((info.path_mtu, info.black_holes), (1_200, 1));
        pair.run_to_close(key, secs(60));
        assert!(pair.sim.is_delivered(key));
    }
}

#[test]
fn mtu_decrease_is_detected_although_small_packets_are_acked() {
    let mut pair = Pair::new(26, link(1_472));
    let (client, server) = (pair.client, pair.server);
    pair.listen(apps::Transfer::sink);
    // The small datagrams are always acknowledged, so the probe timeout never expires.
    let key = pair.connect(|io: &mut Io<'_>| {
        let _ = io.write(&[7; 4_000]);
        let _ = io.send_datagram(&[7; 100]);
        io.wake_after(ms(10));
    });
    pair.sim.run_for(secs(2));
    assert_eq!(pair.sim.info(key).expect("it is open").path_mtu, 1_472);
    pair.sim.link(client, server, link(1_400));
    pair.sim.run_for(secs(2));
    let before = pair.sim.bytes_delivered();
    pair.sim.run_for(secs(1));
    assert!(pair.sim.bytes_delivered() > before + 300_000);
}

#[test]
fn random_loss_does_not_trigger_black_hole_detection() {
    for seed in 0..40 {
        let percent = seed % 31;
        let mut pair = Pair::new(seed, link(1_472).loss(Loss::random(percent as f64 / 100.0)));
        pair.listen(apps::Transfer::sink);
        let key = pair.connect(apps::Transfer::send(400_000));
        let mut holes = 0;
        for _ in 0..600 {
            pair.sim.run_for(ms(100));
            holes = pair.sim.info(key).map_or(holes, |info| info.black_holes);
        }
        assert_eq!(holes, 0, "seed {seed}, {percent} %");
    }
}

/// An outage drops datagrams of all sizes, so it must not lower the path MTU.
#[test]
fn outage_does_not_trigger_black_hole_detection() {
    for seed in (0..20).step_by(tier(7, 1)) {
        let mut pair = Pair::new(seed, link(1_472));
        let (client, server) = (pair.client, pair.server);
        pair.listen(apps::Transfer::sink);
        let key = pair.connect(apps::Transfer::send(40_000_000));
        pair.sim.run_for(secs(1));
        pair.sim
            .link(client, server, link(1_472).loss(Loss::random(1.0)));
        pair.sim.run_for(secs(5) + ms(37 * seed));
        pair.sim.link(client, server, link(1_472));
        pair.sim.run_for(secs(8));
        let info = pair.sim.info(key).expect("it is open or just closed");
        assert_eq!((info.path_mtu, info.black_holes), (1_472, 0), "seed {seed}");
    }
}
