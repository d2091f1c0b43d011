//! Tests of defaults, range checks and error messages.

use super::*;

#[test]
fn defaults_are_valid() {
    assert_eq!(Config::new().validate(), Ok(()));
    assert_eq!(EndpointConfig::new().validate(), Ok(()));
}

#[test]
fn settings_are_checked_at_range_boundaries() {
    let ms = Duration::from_millis;
    let keepalive = |count| {
        Some(Keepalive {
            count,
            ..Keepalive::default()
        })
    };
    let cases = [
        (
            "connect_timeout",
            Config::new().with_connect_timeout(ms(0)),
            Config::new().with_connect_timeout(ms(1)),
        ),
        (
            "connect_timeout",
            Config::new().with_connect_timeout(Duration::MAX),
            Config::new().with_connect_timeout(TIMEOUT_MAX),
        ),
        (
            "user_timeout",
            Config::new().with_user_timeout(Some(ms(0))),
            Config::new().with_user_timeout(None),
        ),
        (
            "idle_timeout",
            Config::new().with_idle_timeout(Some(ms(0x1_0000_0000))),
            Config::new().with_idle_timeout(Some(ms(0xffff_ffff))),
        ),
        (
            "idle_timeout",
            Config::new().with_idle_timeout(Some(ms(0))),
            Config::new().with_idle_timeout(None),
        ),
        (
            "keepalive",
            Config::new().with_keepalive(keepalive(0)),
            Config::new().with_keepalive(keepalive(1)),
        ),
        (
            "max_ack_delay",
            Config::new().with_max_ack_delay(ms(500)),
            Config::new().with_max_ack_delay(ms(0)),
        ),
        (
            "max_burst_segments",
            Config::new().with_max_burst_segments(1),
            Config::new().with_max_burst_segments(2),
        ),
        (
            "max_burst_segments",
            Config::new().with_max_burst_segments(45),
            Config::new().with_max_burst_segments(44),
        ),
        (
            "udp_payload_max",
            Config::new().with_udp_payload_max(1_199),
            Config::new().with_udp_payload_max(1_200),
        ),
        (
            "datagram_max",
            Config::new().with_datagram_max(65_476),
            Config::new().with_datagram_max(65_475),
        ),
        (
            "udp_payload_max",
            Config::new().with_udp_payload_max(65_508),
            Config::new().with_udp_payload_max(65_507),
        ),
    ];
    check_all(&cases);
}

#[test]
fn buffer_sizes_are_checked_at_range_boundaries() {
    let cases = [
        (
            "send_buffer",
            Config::new().with_send_buffer(2_399),
            Config::new().with_send_buffer(2_400),
        ),
        (
            "send_buffer",
            Config::new().with_send_buffer((1 << 30) + 1),
            Config::new().with_send_buffer(1 << 30),
        ),
        (
            "send_buffer_max",
            Config::new().with_send_buffer_max((1 << 20) - 1),
            Config::new().with_send_buffer_max(1 << 20),
        ),
        (
            "send_buffer_max",
            Config::new().with_send_buffer_max((1 << 30) + 1),
            Config::new().with_send_buffer_max(1 << 30),
        ),
        (
            "receive_window_max",
            Config::new().with_receive_window_max((256 << 10) - 1),
            Config::new().with_receive_window_max(256 << 10),
        ),
        (
            "receive_window_max",
            Config::new().with_receive_window_max((1 << 30) + 1),
            Config::new().with_receive_window_max(1 << 30),
        ),
        (
            "receive_window",
            Config::new().with_receive_window(2_399),
            Config::new().with_receive_window(2_400),
        ),
    ];
    check_all(&cases);
}

#[test]
fn a_maximum_that_is_set_before_its_size_is_kept() {
    let config = Config::new()
        .with_send_buffer_max(8_000)
        .with_send_buffer(4_000)
        .with_receive_window_max(9_000)
        .with_receive_window(5_000);
    assert_eq!(
        (config.send_buffer(), config.send_buffer_max()),
        (4_000, 8_000)
    );
    assert_eq!(
        (config.receive_window(), config.receive_window_max()),
        (5_000, 9_000)
    );
}

fn check_all(cases: &[(&str, Config, Config)]) {
    for (name, bad, good) in cases {
        assert_eq!(bad.validate().map_err(|error| error.name()), Err(*name));
        assert_eq!(good.validate(), Ok(()), "{name}");
    }
}

#[test]
fn endpoint_settings_are_range_checked() {
    let name = |config: EndpointConfig| config.validate().map_err(|error| error.name());
    assert_eq!(name(EndpointConfig::new().with_backlog(0)), Err("backlog"));
    assert_eq!(name(EndpointConfig::new().with_backlog(1)), Ok(()));
    assert_eq!(
        name(EndpointConfig::new().with_time_wait(Duration::from_secs(3_601))),
        Err("time_wait")
    );
    assert_eq!(
        name(EndpointConfig::new().with_time_wait(Duration::ZERO)),
        Ok(())
    );
    assert_eq!(
        name(EndpointConfig::new().with_socket_buffer(0)),
        Err("socket_buffer")
    );
    assert_eq!(
        name(EndpointConfig::new().with_memory((1 << 20) - 1)),
        Err("memory")
    );
    assert_eq!(name(EndpointConfig::new().with_memory(1 << 20)), Ok(()));
}

#[test]
fn getters_return_the_configured_values() {
    let ms = Duration::from_millis;
    let keepalive = Keepalive {
        idle: ms(1),
        interval: ms(2),
        count: 3,
    };
    let config = Config::new()
        .with_connect_timeout(ms(1))
        .with_user_timeout(Some(ms(2)))
        .with_idle_timeout(Some(ms(3)))
        .with_keepalive(Some(keepalive))
        .with_send_buffer(4_000)
        .with_receive_window(5_000)
        .with_max_ack_delay(ms(6))
        .with_udp_payload_max(7_000)
        .with_datagram_max(900)
        .with_nodelay(true)
        .with_abort_on_unread(true);
    assert_eq!(config.connect_timeout(), ms(1));
    assert_eq!(config.user_timeout(), Some(ms(2)));
    assert_eq!(config.idle_timeout(), Some(ms(3)));
    assert_eq!(config.keepalive(), Some(keepalive));
    assert_eq!(config.send_buffer(), 4_000);
    assert_eq!(config.receive_window(), 5_000);
    // A size without a maximum is fixed.
    assert_eq!(config.send_buffer_max(), 4_000);
    assert_eq!(config.receive_window_max(), 5_000);
    let tuned = config
        .clone()
        .with_send_buffer_max(8_000)
        .with_receive_window_max(9_000);
    assert_eq!(
        (tuned.send_buffer(), tuned.send_buffer_max()),
        (4_000, 8_000)
    );
    let window = (tuned.receive_window(), tuned.receive_window_max());
    assert_eq!(window, (5_000, 9_000));
    assert_eq!(config.max_ack_delay(), ms(6));
    assert_eq!(config.udp_payload_max(), 7_000);
    assert_eq!(config.datagram_max(), 900);
    assert!(config.nodelay() && config.abort_on_unread());
    let config = EndpointConfig::new()
        .with_backlog(1)
        .with_time_wait(ms(2))
        .with_socket_buffer(3_000)
        .with_memory(4 << 20);
    assert_eq!(
        (config.backlog(), config.time_wait(), config.socket_buffer()),
        (1, ms(2), 3_000)
    );
    assert_eq!(config.memory(), 4 << 20);
}

#[test]
fn error_reports_setting_value_and_range() {
    let error = Config::new().with_send_buffer(7).validate().unwrap_err();
    assert_eq!(
        error.to_string(),
        "send_buffer = 7 is out of range: it must be 2400 bytes ..= 1 GiB"
    );
}
