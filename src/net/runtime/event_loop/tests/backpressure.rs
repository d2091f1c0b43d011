//! Send backpressure on a shared socket, from a full send buffer or a full device queue.

use super::*;
use crate::runtime::sys::socket::SendFailure::{Congested, Full};

/// Writes `len` bytes and flushes the connection.
fn write(conn: &ConnectionRef, len: usize) {
    let written = conn.with(|state, _| state.connection().write(&vec![5; len]));
    assert_eq!(written, Ok(len));
}

impl Rig {
    /// Runs both event loops until all data on these connections is acknowledged.
    fn run_until_acked(&mut self, connections: &[ConnectionRef]) {
        let is_done = |conn: &ConnectionRef| conn.lock().connection().is_all_acked();
        while !connections.iter().all(is_done) {
            self.client.iterate();
            self.server.iterate();
        }
    }

    /// Retries the socket's queued packets, as if the retry timer had expired.
    fn retry(&mut self) {
        let udp = self.client.udp.clone();
        self.client.event_loop().pending.add_retries([udp]);
        self.client.event_loop().send(clock::now());
    }
}

/// If the connection that filled the socket resumed first and always had data, it would refill the
/// socket and starve the other connections.
#[test]
fn connection_that_filled_the_socket_resumes_last() {
    let mut rig = Rig::new();
    let connections = [rig.conn.clone(), rig.add_connection(), rig.add_connection()];
    let handles = connections.each_ref().map(|conn| conn.handle);
    rig.client.udp.fail([Full]);
    for conn in &connections {
        write(conn, 100);
    }
    assert!(rig.client.udp.is_stalled());
    let waiting = rig.client.udp.flush(clock::now()).unwrap();
    let order: Vec<_> = waiting.iter().map(|conn| conn.handle).collect();
    assert_eq!(order, [handles[1], handles[2], handles[0]]);
    for conn in &waiting {
        rig.client
            .shard
            .flush(conn, conn.unpark(), clock::now(), usize::MAX);
    }
    rig.run_until_acked(&connections);
}

/// A full queue on a slow device must not delay connections that use another route.
#[test]
fn full_device_queue_blocks_only_its_connection() {
    let mut rig = Rig::new();
    let (congested, other) = (rig.conn.clone(), rig.add_connection());
    // Mark a retry as scheduled, so that the loop does not retry before `other` has finished.
    rig.client.udp.set_retry_scheduled(true);
    rig.client.udp.fail([Congested]);
    write(&congested, 1_000);
    write(&congested, 1_000);
    assert!(rig.client.udp.has_queued_packets() && !rig.client.udp.is_stalled());
    write(&other, 100_000);
    rig.run_until_acked(&[other]);
    assert!(!congested.lock().connection().is_all_acked());
    rig.retry();
    // The socket counts as congested for one more retry, while the resumed connection sends.
    rig.retry();
    assert!(!rig.client.udp.has_queued_packets());
    let lost = |conn: &ConnectionRef| conn.lock().connection().info(clock::now()).packets_lost;
    rig.run_until_acked(std::slice::from_ref(&congested));
    assert_eq!(lost(&congested), 0, "the refused packets were sent later");
}

/// A virtual device returns `ENOBUFS` whenever its other end drops a packet. The connection must
/// treat that as ordinary loss.
#[test]
fn batch_is_dropped_after_repeated_enobufs() {
    let mut rig = Rig::new();
    let conn = rig.conn.clone();
    rig.client.udp.fail([Congested]);
    write(&conn, 1_000);
    for tries in 1..=3 {
        assert!(rig.client.udp.has_queued_packets(), "after {tries} tries");
        // The last retry also sends the datagrams individually, so it consumes a second injected
        // error.
        rig.client
            .udp
            .fail(vec![Congested; if tries < 3 { 1 } else { 2 }]);
        rig.retry();
    }
    rig.retry();
    assert!(!rig.client.udp.has_queued_packets());
    rig.run_until_acked(&[conn]);
}
