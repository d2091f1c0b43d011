//! Connections that share a socket, when it is full, or when the way of one of them is.

use super::*;
use crate::runtime::sys::socket::SendFailure::{Congested, Full};

/// Writes so many bytes, which leave at once if they can.
fn write(conn: &ConnectionRef, len: usize) {
    let written = conn.with(|state, _| state.connection().write(&vec![5; len]));
    assert_eq!(written, Ok(len));
}

impl Rig {
    /// Turns until all of these have arrived.
    fn settle(&mut self, connections: &[ConnectionRef]) {
        let is_done = |conn: &ConnectionRef| conn.lock().connection().is_all_acked();
        while !connections.iter().all(is_done) {
            self.client.iterate();
            self.server.iterate();
        }
    }

    /// Tries again to send what the port holds, as if the time for it had come.
    fn retry(&mut self) {
        self.client.loop_state.retries.push(self.client.udp.clone());
        self.client.event_loop().send(clock::now());
    }
}

/// Whoever always has more to send would fill the socket each time that it has room, before the others.
#[test]
fn who_has_filled_a_socket_goes_on_after_those_who_found_it_full() {
    let mut rig = Rig::new();
    let connections = [rig.conn.clone(), rig.another(), rig.another()];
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
    rig.settle(&connections);
}

/// The queue of a slow device is full; who sends by another way does not wait for it.
#[test]
fn a_full_queue_below_the_socket_holds_up_nobody_but_who_sends_there() {
    let mut rig = Rig::new();
    let (congested, other) = (rig.conn.clone(), rig.another());
    // As if it were planned: on a busy machine the loop would try again by itself before the other is done.
    rig.client.udp.plan_retry(true);
    rig.client.udp.fail([Congested]);
    write(&congested, 1_000);
    write(&congested, 1_000);
    assert!(rig.client.udp.holds_any() && !rig.client.udp.is_stalled());
    write(&other, 100_000);
    rig.settle(&[other]);
    assert!(!congested.lock().connection().is_all_acked());
    rig.retry();
    // Once more, as its connection may have had more to say.
    rig.retry();
    assert!(!rig.client.udp.holds_any());
    let lost = |conn: &ConnectionRef| conn.lock().connection().info(clock::now()).packets_lost;
    rig.settle(std::slice::from_ref(&congested));
    assert_eq!(
        lost(&congested),
        0,
        "what was turned away has left after all"
    );
}

/// A virtual device says `ENOBUFS` for what its other end drops, each time anew: the connection goes on, as after any loss.
#[test]
fn what_a_device_never_takes_is_given_up() {
    let mut rig = Rig::new();
    let conn = rig.conn.clone();
    rig.client.udp.fail([Congested]);
    write(&conn, 1_000);
    for tries in 1..=3 {
        assert!(rig.client.udp.holds_any(), "after {tries} tries");
        // The last time its datagrams are tried one by one, too.
        rig.client
            .udp
            .fail(vec![Congested; if tries < 3 { 1 } else { 2 }]);
        rig.retry();
    }
    rig.retry();
    assert!(!rig.client.udp.holds_any());
    rig.settle(&[conn]);
}
