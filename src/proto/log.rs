//! Keeps the application's `tracing` subscriber out of the code that serves connections.
//!
//! A subscriber may block, panic or write to a stream, and most events arise under a connection's
//! lock. So `log!` passes each event to a *sink*, which emits it on another thread.
//! Until a driver has set a sink, events are emitted at once.

use std::sync::OnceLock;

use tracing::Level;
use tracing::level_filters::LevelFilter;

/// A closure that emits one event.
pub type Event = Box<dyn FnOnce() + Send>;

static SINK: OnceLock<fn(Event)> = OnceLock::new();

/// Like `tracing::event!`, with the bare name of a level. It moves the variables of its fields.
#[doc(hidden)]
#[macro_export]
macro_rules! log {
    ($level:ident, target: $target:expr, $($fields:tt)+) => {
        $crate::internal::defer(::tracing::Level::$level, move || {
            ::tracing::event!(target: $target, ::tracing::Level::$level, $($fields)+)
        })
    };
    ($level:ident, $($fields:tt)+) => {
        $crate::log!($level, target: module_path!(), $($fields)+)
    };
}

/// Passes all later events of the process to `sink`. Only the first call has an effect.
pub fn set_sink(sink: fn(Event)) {
    SINK.get_or_init(|| sink);
}

/// Has `emit` called, unless its level is verbose and no subscriber wants it. The other levels are
/// rare, and without a subscriber `tracing` may still pass them to the `log` crate.
#[inline]
pub fn defer(level: Level, emit: impl FnOnce() + Send + 'static) {
    if level <= Level::INFO || level <= LevelFilter::current() {
        match SINK.get() {
            Some(sink) => sink(Box::new(emit)),
            None => emit(),
        }
    }
}
