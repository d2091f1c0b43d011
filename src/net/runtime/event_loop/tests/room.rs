//! Connections that share a socket, when it is full, or when the way of one of them is.

use super::super::super::socket::SendFailure::{Congested, Full};
use super::*;

/// Writes so many bytes, which leave at once if they can.
fn write(cell: &Arc<Cell>, len: usize) {
    let written = cell.with(|state, _| state.connection.write(&vec![5; len]));
    assert_eq!(written, Ok(len));
}

impl Rig {
    /// Turns until all of these have arrived.
    fn settle(&mut self, cells: &[Arc<Cell>]) {
        let is_done = |cell: &Arc<Cell>| cell.lock().connection.is_all_acked();
        while !cells.iter().all(is_done) {
            self.client.turn();
            self.server.turn();
        }
    }

    /// Tries again to send what the port holds, as if the time for it had come.
    fn retry(&mut self) {
        self.client.turns.retries.push(self.client.port.clone());
        self.client.turns.send(clock::now());
    }
}

/// Whoever always has more to send would fill the socket each time that it has room, before the others.
#[test]
fn who_has_filled_a_socket_goes_on_after_those_who_found_it_full() {
    let mut rig = Rig::new();
    let cells = [rig.cell.clone(), rig.another(), rig.another()];
    let handles = cells.each_ref().map(|cell| cell.handle);
    rig.client.port.fail([Full]);
    for cell in &cells {
        write(cell, 100);
    }
    assert!(rig.client.port.is_stalled());
    let waiting = rig.client.port.flush(clock::now()).unwrap();
    let order: Vec<_> = waiting.iter().map(|cell| cell.handle).collect();
    assert_eq!(order, [handles[1], handles[2], handles[0]]);
    for cell in &waiting {
        cell.drain(cell.unpark(), clock::now());
    }
    rig.settle(&cells);
}

/// The queue of a slow device is full; who sends by another way does not wait for it.
#[test]
fn a_full_queue_below_the_socket_holds_up_nobody_but_who_sends_there() {
    let mut rig = Rig::new();
    let (jammed, other) = (rig.cell.clone(), rig.another());
    // As if it were planned: on a busy machine the loop would try again by itself before the other is done.
    rig.client.port.plan_retry(true);
    rig.client.port.fail([Congested]);
    write(&jammed, 1_000);
    write(&jammed, 1_000);
    assert!(rig.client.port.holds_any() && !rig.client.port.is_stalled());
    write(&other, 100_000);
    rig.settle(&[other]);
    assert!(!jammed.lock().connection.is_all_acked());
    rig.retry();
    // Once more, as its connection may have had more to say.
    rig.retry();
    assert!(!rig.client.port.holds_any());
    let lost = |cell: &Arc<Cell>| cell.lock().connection.info(clock::now()).packets_lost;
    rig.settle(std::slice::from_ref(&jammed));
    assert_eq!(lost(&jammed), 0, "what was turned away has left after all");
}

/// A virtual device says `ENOBUFS` for what its other end drops, each time anew: the connection goes on, as after any loss.
#[test]
fn what_a_device_never_takes_is_given_up() {
    let mut rig = Rig::new();
    let cell = rig.cell.clone();
    rig.client.port.fail([Congested]);
    write(&cell, 1_000);
    for tries in 1..=3 {
        assert!(rig.client.port.holds_any(), "after {tries} tries");
        // The last time its datagrams are tried one by one, too.
        rig.client
            .port
            .fail(vec![Congested; if tries < 3 { 1 } else { 2 }]);
        rig.retry();
    }
    rig.retry();
    assert!(!rig.client.port.holds_any());
    rig.settle(&[cell]);
}
