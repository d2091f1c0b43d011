//! Checks that `connect` reports routing errors as TCP does. A child process makes the attempts
//! inside a network namespace.

use std::env;
use std::io::ErrorKind;
use std::process::Command;

use aqueduct::{Endpoint, Stream};

use crate::path_mtu::Link;
use crate::share_machine;

const IS_CHILD: &str = "AQUEDUCT_TEST_UNREACHABLE";
const NAME: &str = "dead_routes::a_connect_fails_with_the_routing_error";

/// Destinations that cannot be reached from the test's own network namespaces, each with the error
/// that `connect` must return.
const CASES: [(&str, ErrorKind); 6] = [
    // This host has no route.
    ("10.78.9.1:7000", ErrorKind::NetworkUnreachable),
    ("[fd78:9::1]:7000", ErrorKind::NetworkUnreachable),
    // The router has no route.
    ("10.78.1.1:7000", ErrorKind::NetworkUnreachable),
    ("[fd78:1::1]:7000", ErrorKind::NetworkUnreachable),
    // The router has a `prohibit` route.
    ("10.78.2.1:7000", ErrorKind::HostUnreachable),
    // No host answers ARP.
    ("10.77.0.77:7000", ErrorKind::HostUnreachable),
];

#[test]
fn a_connect_fails_with_the_routing_error() {
    if env::var_os(IS_CHILD).is_some() {
        return connect_to_each();
    }
    let _shared = share_machine();
    let Some(link) = Link::new(1_500) else { return };
    let in_host = |host: usize| {
        let mut command = Command::new("timeout");
        command.args(["50", "ip", "netns", "exec", link.name(host)]);
        command
    };
    let settings = [
        "cd /proc/sys/net; echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding",
        "cd /proc/sys/net; echo 50 >ipv4/neigh/v/retrans_time_ms",
    ];
    for (host, script) in [1, 0].into_iter().zip(settings) {
        let status = in_host(host).args(["sh", "-ec", script]).status();
        assert!(status.expect("a shell").success());
    }
    link.change(0, "link set lo up");
    link.change(0, "route add 10.78.0.0/22 via 10.77.0.2");
    link.change(0, "route add fd78:1::/32 via fd77::2");
    link.change(1, "route add prohibit 10.78.2.0/24");
    let output = in_host(0)
        .arg(env::current_exe().expect("this binary"))
        .args(["--exact", NAME])
        .env(IS_CHILD, "1")
        .output()
        .expect("this binary runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("ok. 1 passed"), "{stdout}");
}

fn connect_to_each() {
    let endpoint = Endpoint::bind("[::]:0").expect("a free port");
    for (address, kind) in CASES {
        for outcome in [Stream::connect(address), endpoint.connect(address)] {
            let error = outcome.expect_err("it is unreachable");
            assert_eq!(error.kind(), kind, "{address}: {error}");
        }
    }
}
