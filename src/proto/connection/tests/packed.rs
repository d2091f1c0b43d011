//! Checks that packing (compacting an idle connection) does not change behavior. Connections that
//! are packed whenever possible are compared with connections that are never packed.

use aqueduct_testkit::{cases, tier};

use super::*;
use crate::congestion::{Congestion, NewReno};

const ALGORITHMS: [Congestion; 4] = [
    Congestion::Auto,
    Congestion::Bbr,
    Congestion::Cubic,
    Congestion::NewReno,
];
const LINK_LOCAL: [&str; 2] = ["[fe80::1%7]:1000", "[fe80::2%7]:2000"];

/// Packs and unpacks the connection if it is idle, and checks that all its fields are unchanged.
fn repacked(mut connection: Connection, count: &mut usize) -> Connection {
    if connection.idle_since().is_none() {
        return connection;
    }
    *count += 1;
    connection.shrink();
    let before = format!("{connection:?}");
    let after = connection.pack().unpack();
    assert_eq!(format!("{after:?}"), before);
    after
}

/// Exchanges messages in both directions, with pauses, while one packet in eleven is lost. Returns
/// all datagrams sent.
fn exchange(
    mut pair: Pair,
    mut between: impl FnMut(Connection) -> Connection,
) -> Vec<(Time, bool, Vec<u8>)> {
    pair.settle();
    pair.filter = Box::new(|number, _, _| number % 11 != 3);
    let mut offset = 0;
    for len in [1, 3_000, 100_000, 7, 40_000] {
        let (there, back) = (bytes_of(1, offset, len), bytes_of(2, offset, len));
        assert_eq!(pair.client.write(&there), Ok(len));
        assert_eq!(pair.server().write(&back), Ok(len));
        let (mut requests, mut responses) = (Vec::new(), Vec::new());
        for step in 0..500 {
            pair.run_for(ONE_WAY);
            requests.extend(read_all(pair.server()));
            responses.extend(read_all(&mut pair.client));
            if step % tier(7, 1) == 0 {
                pair.client = between(pair.client);
                pair.server = pair.server.map(&mut between);
            }
        }
        assert!(requests == there && responses == back, "{len} bytes");
        offset += crate::wire::len_u64(len);
    }
    pair.sent
}

#[test]
fn compacting_idle_connection_does_not_change_what_it_sends() {
    for congestion in ALGORITHMS {
        for addresses in cases([LINK_LOCAL, [CLIENT, SERVER]]) {
            // Unlike the default, this send buffer takes each message in one write.
            let config = Config::new()
                .with_send_buffer(512 << 10)
                .with_send_buffer_max(32 << 20);
            let pair = || {
                Pair::between(
                    addresses,
                    config.clone().with_congestion(congestion.clone()),
                )
            };
            let mut count = 0;
            let sent = exchange(pair(), |connection| repacked(connection, &mut count));
            assert!(count > 100, "{congestion:?} was packed {count} times");
            assert!(
                sent == exchange(pair(), |unchanged| unchanged),
                "{congestion:?}"
            );
        }
    }
}

#[test]
fn connection_with_buffered_data_cannot_be_compacted() {
    let mut pair = Pair::open(Config::new());
    assert!(pair.client.idle_since().is_some());
    pair.client.write(b"unsent, then unread").unwrap();
    assert_eq!(pair.client.idle_since(), None);
    pair.settle();
    assert_eq!(pair.server().idle_since(), None);
    read_all(pair.server());
    pair.settle();
    assert!(pair.server().idle_since().is_some());
}

#[test]
fn failed_connecting_or_custom_congestion_connections_are_not_compacted() {
    assert_eq!(Pair::new(Config::new()).client.idle_since(), None);

    let own = Congestion::custom(|setup| Box::new(NewReno::new(setup.mtu)));
    let custom = Pair::open(Config::new().with_congestion(own));
    assert_eq!(custom.client.idle_since(), None);

    let mut failed = Pair::open(Config::new());
    failed.client.abort(ResetCode::ABORTED);
    failed.settle();
    assert_eq!(failed.server().idle_since(), None);
}
