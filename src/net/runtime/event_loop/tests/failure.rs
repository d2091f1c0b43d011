//! A failed iteration.

use std::sync::atomic::{AtomicUsize, Ordering};

use aqueduct_testkit::wait::eventually;
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

use super::*;

#[derive(Default)]
struct Warnings(AtomicUsize);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[test]
fn task_logs_a_failed_iteration() {
    let Host {
        shard, loop_state, ..
    } = Host::new(1);
    shard.driver_lock.begin_task();
    shard.driver_lock.release_from_task(loop_state);
    shard.context.mailbox.send(Command::Panic);
    // With only one subscriber, `tracing` would let another test's thread disable the warning.
    let _second = Dispatch::new(Warnings::default());
    let warnings = Arc::new(Warnings::default());
    tracing::subscriber::with_default(warnings.clone(), || crate::runtime::tokio::poll_now(&shard));
    assert!(shard.context.has_ended());
    eventually("the warning", || warnings.0.load(Ordering::Relaxed) == 1);
}
