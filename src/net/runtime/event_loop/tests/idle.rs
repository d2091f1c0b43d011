//! The event loop compacts an idle connection, which keeps working afterwards.

use super::*;

impl Rig {
    /// Fires the client's deadlines until none is left.
    fn run_all_timers(&mut self) {
        while let Some(due) = { self.client.shard.context.timers().earliest() } {
            self.client.event_loop().finish(due);
        }
    }

    fn is_packed(&self) -> bool {
        self.conn.lock().slot.is_packed()
    }
}

#[test]
fn idle_connection_releases_memory_and_still_receives() {
    let mut rig = Rig::new();
    for message in [b"first", b"again"] {
        rig.run_all_timers();
        assert!(rig.is_packed());
        let theirs = &rig.owners[1].0;
        theirs.with(|state, _| state.connection().write(message).unwrap());
        let mut got = [0; 5];
        while rig.conn.with(|state, _| state.connection().read(&mut got)) != Ok(5) {
            rig.server.iterate();
            rig.client.iterate();
        }
        assert_eq!(&got, message);
    }
}

#[test]
fn idle_connection_releases_memory_again_after_keepalive() {
    let mut rig = Rig::with(Config::default());
    let sent = |rig: &Rig| {
        rig.conn
            .inspect(|it| it.connection().info(clock::now()).packets_sent)
    };
    for _ in 0..4 {
        let before = sent(&rig);
        while sent(&rig) == before {
            let due = { rig.client.shard.context.timers().earliest() };
            rig.client
                .event_loop()
                .finish(due.expect("a probe is scheduled"));
        }
        // Receiving the probe's ACK must compact the connection again, without a timer.
        let is_compacted = (0..100_000).any(|_| {
            rig.server.iterate();
            rig.client.iterate();
            rig.is_packed()
        });
        assert!(is_compacted);
    }
}

#[test]
fn querying_idle_connection_keeps_its_memory_released() {
    let mut rig = Rig::new();
    rig.run_all_timers();
    assert!(rig.conn.inspect(|state| state.connection().is_open()));
    assert!(rig.is_packed());
    let is_delivered =
        |state: &mut ConnectionState| state.connection().is_all_acked().then_some(());
    assert_eq!(
        rig.conn
            .block_on(Side::Delivery, |_| Limit::Now, is_delivered),
        Ok(())
    );
    assert!(rig.is_packed());
}
