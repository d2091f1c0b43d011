//! Checks that socket options can be set and read back, and that clones share them.

use std::time::Duration;

use aqueduct_testkit::wait::each_ip;

use super::super::{linger, set_linger};
use super::{TcpListener, pair};

#[test]
fn nodelay_defaults_to_false_and_can_be_set() {
    each_ip(|addr| {
        let (ours, _peer) = pair(addr);
        assert!(!ours.nodelay().expect("open"));
        for nodelay in [true, false] {
            ours.set_nodelay(nodelay).expect("open");
            assert_eq!(ours.nodelay().expect("open"), nodelay);
        }
    });
}

#[test]
fn ttl_reads_back_as_set() {
    each_ip(|addr| {
        if addr.is_ipv6() {
            // Skip IPv6, because std's `set_ttl` sets `IP_TTL` regardless of the address family.
            return;
        }
        let (ours, _peer) = pair(addr);
        ours.set_ttl(100).expect("open");
        assert_eq!(ours.ttl().expect("open"), 100);
        let listener = TcpListener::bind(addr).expect("a free port");
        listener.set_ttl(99).expect("bound");
        assert_eq!(listener.ttl().expect("bound"), 99);
    });
}

#[test]
fn linger_defaults_to_none_and_can_be_set() {
    each_ip(|addr| {
        let (ours, _peer) = pair(addr);
        assert_eq!(linger(&ours).expect("open"), None);
        for value in [Some(Duration::from_secs(1)), Some(Duration::ZERO), None] {
            set_linger(&ours, value).expect("open");
            assert_eq!(linger(&ours).expect("open"), value);
        }
    });
}

#[test]
fn healthy_stream_has_no_pending_error() {
    each_ip(|addr| {
        let (ours, _peer) = pair(addr);
        assert!(ours.take_error().expect("`take_error` succeeds").is_none());
    });
}

#[test]
fn clones_share_addresses_and_options() {
    each_ip(|addr| {
        let (ours, peer) = pair(addr);
        let clone = ours.try_clone().expect("a clone");
        assert_eq!(
            clone.local_addr().expect("open"),
            ours.local_addr().expect("open")
        );
        assert_eq!(
            clone.peer_addr().expect("open"),
            peer.local_addr().expect("open")
        );
        clone.set_nodelay(true).expect("open");
        assert!(
            ours.nodelay().expect("open"),
            "options belong to the stream, not to the handle"
        );
    });
}
