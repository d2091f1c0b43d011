//! Keeps the application's `tracing` subscriber out of the code that serves connections.
//!
//! A subscriber may block, panic or write to a stream, and most events arise under a connection's
//! lock. So `log!` passes each event to a *sink*, which emits it on another thread.
//! Until a driver has set a sink, events are emitted at once.

use std::sync::OnceLock;

use tracing::callsite::DefaultCallsite;

/// A closure that emits one event.
pub type Event = Box<dyn FnOnce() + Send>;

/// Where the events go.
#[derive(Clone, Copy, Debug)]
pub struct Sink {
    /// Whether anything may record the events of a callsite.
    pub wants: fn(&'static DefaultCallsite) -> bool,
    /// Takes an event that is wanted.
    pub push: fn(Event),
}

static SINK: OnceLock<Sink> = OnceLock::new();

/// Like `tracing::event!`, with the bare name of a level. It moves the variables of its fields.
#[doc(hidden)]
#[macro_export]
macro_rules! log {
    ($level:ident, target: $target:expr, $($fields:tt)+) => {{
        // The event has a callsite of its own, which only its macro can reach.
        static CALLSITE: ::tracing::callsite::DefaultCallsite =
            ::tracing::callsite::DefaultCallsite::new(&METADATA);
        static METADATA: ::tracing::Metadata<'static> = ::tracing::metadata! {
            name: "deferred event",
            target: $target,
            level: ::tracing::Level::$level,
            fields: &["message"],
            callsite: &CALLSITE,
            kind: ::tracing::metadata::Kind::EVENT,
        };
        $crate::internal::defer(&CALLSITE, move || {
            ::tracing::event!(target: $target, ::tracing::Level::$level, $($fields)+)
        })
    }};
    ($level:ident, $($fields:tt)+) => {
        $crate::log!($level, target: module_path!(), $($fields)+)
    };
}

/// Passes all later events of the process to `sink`. Only the first call has an effect.
pub fn set_sink(sink: Sink) {
    SINK.get_or_init(|| sink);
}

/// Has `emit` called, unless nothing wants the events of `callsite`.
#[inline]
pub fn defer(callsite: &'static DefaultCallsite, emit: impl FnOnce() + Send + 'static) {
    match SINK.get() {
        Some(sink) if (sink.wants)(callsite) => (sink.push)(Box::new(emit)),
        Some(_) => {}
        None => emit(),
    }
}
