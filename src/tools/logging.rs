//! The format of a log line. A server starts each with the time, in UTC (RFC 3339).

use std::fmt::{self, Display};
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::prelude::*;

static HAS_TIME: AtomicBool = AtomicBool::new(false);

/// Starts each later line with the time.
pub fn add_time() {
    HAS_TIME.store(true, Relaxed);
}

/// Returns the line for `text`, which must be escaped.
pub fn line(text: impl Display) -> String {
    let mut time = String::new();
    if HAS_TIME.load(Relaxed) && SystemTime.format_time(&mut Writer::new(&mut time)).is_ok() {
        time.push(' ');
    }
    format!("{time}{text}\n")
}

/// Prints a line to stderr for each refused client, and for each change of transport.
pub fn show_events() {
    show_events_on(std::io::stderr);
}

/// Like [`show_events`], with another writer. Only the first call of either has an effect.
pub fn show_events_on<W: Write + 'static>(writer: fn() -> W) {
    let targets = ["aqueduct::transport", "aqueduct::secure"].map(|it| (it, LevelFilter::INFO));
    // Fails only if a subscriber is already installed.
    let _ = tracing_subscriber::registry()
        .with(Events(writer))
        .with(Targets::from_iter(targets))
        .try_init();
}

struct Events<W>(fn() -> W);

impl<S: Subscriber, W: Write + 'static> Layer<S> for Events<W> {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut parts = Vec::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            // Tools that ban addresses look for `peer=`.
            parts.push(match field.name() {
                "message" => format!("{value:?}"),
                name => format!("{name}={value:?}"),
            });
        });
        let _ = self.0().write_all(line(escaped(parts.join(" "))).as_bytes());
    }
}

/// Returns `text` with escapes in place of invalid UTF-8 and of characters that could control a
/// terminal, start a new line or change the text direction.
pub fn escaped(text: impl AsRef<[u8]>) -> String {
    escape(text.as_ref(), is_unprintable)
}

/// Returns whether `char` is a control, a line or paragraph separator, or a bidirectional override
/// or isolate.
pub fn is_unprintable(char: char) -> bool {
    char.is_control() || matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes invalid UTF-8, and the characters that `is_special` selects.
pub fn escape(bytes: &[u8], is_special: impl Fn(char) -> bool) -> String {
    let mut shown = String::new();
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            match char {
                _ if !is_special(char) => shown.push(char),
                ' ' => shown.push_str("\\x20"),
                _ => shown.extend(char.escape_default()),
            }
        }
        shown.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    shown
}
