//! Keeps openraft's complaints about ordinary events out of the application's log.
//!
//! openraft warns of every failed call, which is dozens of lines a second while a member is down. Fewer
//! attempts would delay the member's return. The network logs each change of a member's state instead.
//! openraft also warns of each vote that arrives after the majority, which happens in every election.

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{Interest, NoSubscriber};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};
use tracing_core::span::Current;

/// Returns the caller's subscriber without those events, or `None` if it has none yet.
pub(super) fn quiet_subscriber() -> Option<Dispatch> {
    let current = tracing::dispatcher::get_default(Dispatch::clone);
    (!current.is::<NoSubscriber>()).then(|| Dispatch::new(Quiet(current)))
}

struct Quiet(Dispatch);

/// Passes methods on to the application's subscriber.
macro_rules! forward {
    ($(fn $method:ident($($name:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        fn $method(&self, $($name: $type),*) $(-> $result)? {
            self.0.$method($($name),*)
        }
    )*};
}

impl Subscriber for Quiet {
    forward! {
        fn register_callsite(metadata: &'static Metadata<'static>) -> Interest;
        fn new_span(span: &Attributes<'_>) -> Id;
        fn record(span: &Id, values: &Record<'_>);
        fn record_follows_from(span: &Id, follows: &Id);
        fn enter(span: &Id);
        fn exit(span: &Id);
        fn clone_span(span: &Id) -> Id;
        fn try_close(span: Id) -> bool;
        fn current_span() -> Current;
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        !is_repetitive(metadata) && self.0.enabled(metadata)
    }

    fn event(&self, event: &Event<'_>) {
        if !is_repetitive(event.metadata()) {
            self.0.event(event);
        }
    }

    /// The process enables the highest level of all subscribers, and the wrapped one is among them.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }
}

fn is_repetitive(metadata: &Metadata<'_>) -> bool {
    match metadata.target() {
        "openraft::core::raft_core" | "openraft::core::heartbeat::failure_log" => {
            *metadata.level() == Level::WARN
        }
        "openraft::engine::handler::replication_handler" => *metadata.level() <= Level::WARN,
        target => target.starts_with("openraft::replication") && *metadata.level() <= Level::WARN,
    }
}
