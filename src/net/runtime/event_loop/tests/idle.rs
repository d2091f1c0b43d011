//! A connection that is idle is packed by the loop, and serves as before.

use super::*;

impl Rig {
    /// Lets all deadlines of the client come; in the end it has none.
    fn wait_out(&mut self) {
        while let Some(due) = { self.client.shard.timers().sleep() } {
            self.client.turns.finish(due);
        }
    }

    fn is_packed(&self) -> bool {
        self.cell.lock().connection.is_packed()
    }
}

#[test]
fn an_idle_connection_is_packed_has_no_deadline_and_wakes_for_a_packet() {
    let mut rig = Rig::new();
    for message in [b"first", b"again"] {
        rig.wait_out();
        assert!(rig.is_packed());
        let theirs = &rig.owners[1].0;
        theirs.with(|state, _| state.connection.write(message).unwrap());
        let mut got = [0; 5];
        while rig.cell.with(|state, _| state.connection.read(&mut got)) != Ok(5) {
            rig.server.turn();
            rig.client.turn();
        }
        assert_eq!(&got, message);
    }
}

#[test]
fn a_look_leaves_a_connection_packed() {
    let mut rig = Rig::new();
    rig.wait_out();
    assert!(rig.cell.ask(|state| state.connection.is_open()));
    assert!(rig.is_packed());
    let is_delivered = |state: &mut CellState| state.connection.is_all_acked().then_some(());
    assert_eq!(
        rig.cell
            .block_on(Side::Delivery, |_| Limit::Now, is_delivered),
        Ok(())
    );
    assert!(rig.is_packed());
}
