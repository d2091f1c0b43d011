//! Tests in which a host loses its address or interface during a transfer, and then regains it or
//! gets a new address.
//!
//! The tests need root and `ip` to create network namespaces, and otherwise print SKIPPED.

use crate::path_mtu::{Link, download, transfer};
use crate::share_machine;

/// The client's address is replaced. Sends fail until the new address is configured.
#[test]
fn upload_survives_a_local_address_change() {
    let _shared = share_machine();
    let Some(link) = Link::new(1_500) else { return };
    assert_upload_survives(&link, "10.77.0.2:700", |link| {
        link.change(0, "addr del 10.77.0.1/24 dev v");
        link.change(0, "addr add 10.77.0.3/24 dev v");
    });
    let (sizes, _) = transfer(&link, "[fd77::2]:700", |link| {
        link.change(0, "addr del fd77::1/64 dev v");
        link.change(0, "addr add fd77::3/64 dev v nodad");
    });
    println!("{sizes:?}");
}

/// Applies `change` halfway through an upload. Asserts that all data arrives, and that the path MTU
/// had been discovered before the change.
fn assert_upload_survives(link: &Link, to: &str, change: impl FnOnce(&Link)) {
    let (sizes, _) = transfer(link, to, change);
    assert_eq!(sizes[0], 1_472);
}

/// The client only reads. When the download stalls, it tries to send a probe. That send fails,
/// which tells the client that its address is gone.
#[test]
fn download_survives_a_local_address_change() {
    let _shared = share_machine();
    for (from, old, new) in [
        ("10.77.0.2:700", "10.77.0.1/24", "10.77.0.3/24"),
        ("[fd77::2]:700", "fd77::1/64", "fd77::3/64"),
    ] {
        let Some(link) = Link::new(1_500) else { return };
        let nodad = if old.contains("::") { "nodad" } else { "" };
        let is_slow = download(&link, from, |link| {
            link.change(0, &format!("addr del {old} dev v"));
            link.change(0, &format!("addr add {new} dev v {nodad}"));
        });
        if !is_slow {
            return;
        }
    }
}

/// The interface goes down, which removes its routes, and comes back with the same address.
#[test]
fn upload_survives_an_interface_flap() {
    let _shared = share_machine();
    for host in [0, 1] {
        let Some(link) = Link::new(1_500) else { return };
        assert_upload_survives(&link, "10.77.0.2:700", |link| {
            link.change(host, "link set v down");
            link.change(host, "link set v up");
        });
    }
}

/// The server's address is removed and restored. A server cannot migrate, but the connection must
/// survive the outage.
#[test]
fn upload_survives_temporary_loss_of_peer_address() {
    let _shared = share_machine();
    let Some(link) = Link::new(1_500) else { return };
    assert_upload_survives(&link, "10.77.0.2:700", |link| {
        link.change(1, "addr del 10.77.0.2/24 dev v");
        link.change(1, "addr add 10.77.0.2/24 dev v");
    });
}
