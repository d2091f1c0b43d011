//! Checks that our drivers leave the order of flushing and receiving to `src/proto/drive`.

use crate::assert_none;
use crate::source::implementation;

/// The public steps that `drive` puts in order.
const STEPS: &str = "begin_receive_batch end_receive_batch find_sealed handle_datagram handle_opened handle_packet \
    handle_packet_over handle_refused handle_packet_run has_news is_trial_due on_stalled open_sealed \
    poll_drained poll_drained_after poll_event poll_links poll_trial receive_on seal set_link_state \
    set_sealed_ack take_absence take_path_metrics take_readiness take_sealed_ack write_trace";

#[test]
fn drivers_call_no_single_step_of_flushing_or_receiving() {
    let custom = String::from_iter(
        implementation("src/proto/connection/single_socket.rs").map(|it| it.text),
    );
    let custom = custom
        .split("pub fn ")
        .skip(1)
        .filter_map(|it| it.split('(').next());
    let calls = Vec::from_iter(
        custom
            .chain(STEPS.split_whitespace())
            .flat_map(|it| [format!(".{it}"), format!("Connection::{it}")]),
    );
    let calls = Vec::from_iter(calls.iter().map(String::as_str));
    assert!(calls.contains(&".poll_transmit"));
    let drivers = ["src/net", "src/sim", "benches/support"]
        .into_iter()
        .flat_map(implementation);
    assert_none(
        drivers.flat_map(|it| it.find_code(&calls)),
        "Use `flush`, `Datagrams` and `News`, so that every driver runs the same sequence.",
    );
}
