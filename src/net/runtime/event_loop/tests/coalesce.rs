//! Bursts of small writes, with the connection's clock held still.

use super::*;

const BURST: u8 = 100;

/// Freezes the client connection's clock by setting it an hour ahead. It stays there, because a
/// connection's time never decreases.
fn frozen() -> (Rig, Time) {
    let rig = Rig::new();
    let later = clock::now() + Duration::from_secs(3_600);
    let now = rig.conn.lock().now(later);
    (rig, now)
}

fn write(conn: &ConnectionRef, byte: u8) {
    let write = |state: &mut ConnectionState| Some(state.write(|it| it.write(&[byte; 20])));
    let written = conn.block_on(Side::Write, |_| Limit::Now, write);
    assert_eq!(written, Ok(Ok(20)));
}

fn unsent(conn: &ConnectionRef) -> u64 {
    conn.lock().connection().unsent()
}

/// Writes a burst, calls `end`, and checks that all of it then arrives without any ACK.
fn assert_burst_is_sent_by(end: impl Fn(&Rig, Time)) {
    let (mut rig, now) = frozen();
    let packets = |rig: &Rig| rig.conn.lock().connection().info(now).packets_sent;
    let before = packets(&rig);
    write(&rig.conn, 0);
    assert_eq!(unsent(&rig.conn), 0, "a single write is sent at once");
    (1..BURST).for_each(|byte| write(&rig.conn, byte));
    assert_eq!(unsent(&rig.conn), 20 * u64::from(BURST - 4));
    end(&rig, now);
    assert_eq!(unsent(&rig.conn), 0);
    assert!(packets(&rig) - before <= 8);

    let expected: Vec<u8> = (0..BURST).flat_map(|byte| [byte; 20]).collect();
    let server = rig.owners[1].0.clone();
    while server.lock().connection().unread() < expected.len() {
        rig.server.iterate();
    }
    let received = server.lock().connection().read_bytes(usize::MAX).unwrap();
    assert_eq!(received, expected);
}

#[test]
fn flush_sends_coalesced_writes() {
    assert_burst_is_sent_by(|rig, _| rig.conn.send_held(rig.conn.lock()));
}

#[test]
fn read_sends_coalesced_writes() {
    assert_burst_is_sent_by(|rig, _| {
        let read = |state: &mut ConnectionState| state.connection().read(&mut [0]).ok();
        let outcome = rig.conn.block_on(Side::Read, |_| Limit::Now, read);
        assert_eq!(outcome, Err(Blocked::Nonblocking));
    });
}

#[test]
fn timer_sends_coalesced_writes() {
    assert_burst_is_sent_by(|rig, now| {
        let later = now + Duration::from_micros(250);
        let due = rig.client.shard.context.timers().pop_due(later);
        assert_eq!(due, Some(rig.conn.handle));
        rig.conn.flush(rig.conn.fire(later), later);
    });
}

#[test]
fn infrequent_or_nodelay_writes_are_not_coalesced() {
    for (pause, nodelay) in [(101, false), (0, true)] {
        let (rig, mut now) = frozen();
        rig.conn.lock().options.nodelay = nodelay;
        for byte in 0..BURST {
            now += Duration::from_micros(pause);
            rig.conn.lock().now(now);
            write(&rig.conn, byte);
            assert_eq!(unsent(&rig.conn), 0, "write {byte}, nodelay {nodelay}");
        }
    }
}
