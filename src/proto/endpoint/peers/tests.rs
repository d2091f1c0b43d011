use super::*;
use crate::recovery::LossCounts;

fn ip(peer: u32) -> IpAddr {
    IpAddr::from(peer.to_be_bytes())
}

fn process(peer: u32, incarnation: u64) -> Key {
    Key::Process {
        ip: ip(peer),
        incarnation,
        namespace: Some(1),
        key: None,
    }
}

fn metrics(peer: u32, rtt_millis: u64, lost: u16) -> PathMetrics {
    PathMetrics {
        window: None,
        peer: ip(peer),
        local: None,
        incarnation: None,
        min_rtt: Duration::from_millis(rtt_millis),
        loss: LossCounts { lost, packets: 100 },
    }
}

#[test]
fn table_of_peers_is_bounded_in_size_and_age() {
    let mut peers = Peers::default();
    for peer in 0..5_000 {
        peers.share(process(peer, 1));
        peers.add_report(Time::ZERO, process(peer, 2), ip(peer), Absence::PortClosed);
        peers.add_metrics(Time::ZERO, process(peer, 3), metrics(peer, 80, 5));
    }
    assert_eq!([peers.entries.len(), peers.order.len()], [ENTRIES_MAX; 2]);
    let mut hint = |now| peers.hint(now, ip(4_999), None).map(|it| it.0);
    assert_eq!(hint(Time::ZERO), Some(metrics(4_999, 80, 5)));
    assert_eq!(hint(Time::ZERO + PATH_CACHE_LIFE), None);
}

#[test]
fn scans_keep_their_distance() {
    let (mut peers, now) = (Peers::default(), Time::from_millis(5));
    peers.add_report(now, process(1, 1), ip(1), Absence::PortClosed);
    assert_eq!(peers.deadline(), Some(now));
    peers.scan(now, std::iter::empty(), |()| None);
    assert_eq!(peers.deadline(), None);
    peers.add_report(now, process(1, 1), ip(1), Absence::PortClosed);
    assert_eq!(peers.deadline(), Some(now + SCAN_INTERVAL));
}

#[test]
fn metrics_add_up_only_on_the_same_path() {
    let mut peers = Peers::default();
    let mut rate_after = |metrics| {
        peers.add_metrics(Time::ZERO, process(1, 1), metrics);
        peers.hint(Time::ZERO, ip(1), None).unwrap().0.loss.rate()
    };
    assert_eq!(rate_after(metrics(1, 80, 10)), 0.1);
    assert_eq!(rate_after(metrics(1, 90, 0)), 0.05);
    assert_eq!(rate_after(metrics(1, 10, 0)), 0.0);
    assert_eq!(
        rate_after(PathMetrics {
            local: Some(ip(1)),
            ..metrics(1, 10, 8)
        }),
        0.08
    );
}

#[test]
fn known_process_does_not_inherit_the_loss_of_its_neighbor() {
    let mut peers = Peers::default();
    peers.add_metrics(Time::ZERO, process(1, 1), metrics(1, 80, 0));
    peers.add_metrics(Time::ZERO, process(1, 3), metrics(1, 80, 10));
    let rate = |incarnation| {
        peers
            .hint(Time::ZERO, ip(1), Some(incarnation))
            .unwrap()
            .0
            .loss
            .rate()
    };
    assert_eq!([1, 2, 3].map(rate), [0.0, 0.05, 0.1]);
}

#[test]
fn only_recent_packets_refute_a_report() {
    let mut peers = Peers::default();
    let (closed, forgotten) = (Absence::PortClosed, Absence::Forgotten);
    for (at, absence, first_at) in [
        (0, closed, 0),
        (1_500, closed, 0),
        (3_500, closed, 3_500),
        (3_600, forgotten, 3_600),
        (3_700, closed, 3_600),
        (3_800, forgotten, 3_600),
    ] {
        peers.add_report(Time::from_millis(at), process(1, 1), ip(1), absence);
        assert_eq!(
            peers.reports(&process(1, 1)).unwrap().first_at,
            Time::from_millis(first_at)
        );
    }
}

#[test]
fn entry_stays_until_its_last_connection_has_closed_or_moved() {
    let mut endpoint = Endpoint::new(Arc::default(), [1; 32]);
    let [closing, moving] = [(); 2].map(|()| {
        let (handle, _) = endpoint
            .connect(Time::ZERO, (ip(1), 1).into(), Arc::default())
            .unwrap();
        endpoint.peers.join(handle, process(1, 1));
        handle
    });
    endpoint
        .peers
        .add_report(Time::ZERO, process(1, 1), ip(1), Absence::PortClosed);
    for incarnation in 0..5_000 {
        endpoint.peers.share(process(2, incarnation));
    }
    endpoint.peers.join(moving, process(3, 1));
    assert!(endpoint.peers.reports(&process(1, 1)).is_some());
    assert_eq!(endpoint.peers.entries.len(), ENTRIES_MAX + 1);
    endpoint.remove(Time::ZERO, closing, crate::connection::CloseRecord::Spent);
    assert_eq!(endpoint.peers.entries.len(), ENTRIES_MAX);
}
