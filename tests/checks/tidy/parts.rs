//! Checks that the parts of a large type do not know the type that holds them.

use crate::assert_none;
use crate::source::implementation;

/// Each holder, its directory, and the modules there that have its methods. Every other module in
/// that directory is a part.
const HOLDERS: &[(&str, &str, &str)] = &[
    (
        "Connection",
        "src/proto/connection",
        "absence application carriers close datagrams expiry inbound memory opening outbound \
         packed path_metrics path_mtu reachability receive_limit secure status trace",
    ),
    (
        "Recovery",
        "src/proto/recovery",
        "acknowledgement detection idle path sending sharing unsend",
    ),
    (
        "Bbr",
        "src/proto/congestion/bbr",
        "control probe_bw probe_rtt startup undo",
    ),
    (
        "EventLoop",
        "src/net/runtime/event_loop",
        "behind direct errors failover flush forwarded handshakes links wait",
    ),
    ("EventLoop", "src/net/runtime/shard/loop_state", ""),
    ("EventLoop", "src/net/runtime/reader", ""),
];

#[test]
fn no_part_names_its_holder() {
    let mut violations = Vec::new();
    for &(holder, directory, methods) in HOLDERS {
        let mut unused = Vec::from_iter(methods.split_whitespace());
        for file in implementation(directory) {
            let path = &file.name[directory.len() + 1..];
            let module = path.split(['/', '.']).next().unwrap();
            let uses = file.find_code(&[holder]);
            if !methods.split_whitespace().any(|it| it == module) {
                violations.extend(uses);
            } else if !uses.is_empty() {
                unused.retain(|it| *it != module);
            }
        }
        let unused = unused.into_iter();
        violations.extend(unused.map(|it| format!("{directory}/{it} has no method of {holder}")));
    }
    assert_none(
        violations,
        "Pass a part what it needs as arguments, and let it return its results.",
    );
}

#[test]
fn the_state_of_the_event_loop_has_no_open_fields() {
    let paths = [
        "src/net/runtime/reader.rs",
        "src/net/runtime/reader",
        "src/net/runtime/shard/loop_state.rs",
        "src/net/runtime/shard/loop_state",
    ];
    let is_open_field = |line: &str| {
        let mut words = line.split_whitespace();
        words.next().is_some_and(|it| it.starts_with("pub"))
            && words.next().is_some_and(|it| it.ends_with(':'))
    };
    let files = paths.into_iter().flat_map(implementation);
    assert_none(
        files.flat_map(|it| it.find_lines(is_open_field)),
        "Give the part a method that keeps its invariant.",
    );
}
