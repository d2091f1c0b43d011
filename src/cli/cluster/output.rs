//! Prints results as text or as JSON.

use std::error::Error;
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};

use aqueduct_kv::Versioned;
use serde_json::{Value, json};

use super::escape::{for_terminal, message, one_line};
use crate::log_queue::Log;

pub(crate) type Done = Result<(), Box<dyn Error>>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    /// The subcommand, whose name starts each warning and error.
    pub(crate) name: &'static str,
    pub(crate) json: bool,
}

impl Output {
    /// Prints one result to standard output. `text` is escaped, so it always takes exactly one
    /// line.
    pub(crate) fn print(self, text: impl AsRef<[u8]>, object: Value) -> Done {
        self.print_escaped(&one_line(text.as_ref()), object)
    }

    /// Prints a result whose parts the caller has escaped.
    pub(crate) fn print_escaped(self, text: &str, object: Value) -> Done {
        match self.json {
            true => writeln!(io::stdout(), "{}", escape_json(&object))?,
            false => writeln!(io::stdout(), "{text}")?,
        }
        Ok(())
    }

    /// Prints a stored value unchanged, except that control characters are escaped if standard
    /// output is a terminal.
    pub(crate) fn print_value(self, value: &[u8], object: Value) -> Done {
        if self.json || io::stdout().is_terminal() {
            return self.print_escaped(&for_terminal(value), object);
        }
        Ok(io::stdout().write_all(&[value, b"\n"].concat())?)
    }

    /// Logs a node's address or role to standard output. The node keeps running if that is closed.
    pub(crate) fn announce(self, text: &str, object: Value) {
        let line = match self.json {
            true => escape_json(&object),
            false => one_line(text.as_bytes()),
        };
        let _ = Log::Stdout.write_all((line + "\n").as_bytes());
    }

    /// Prints a progress line, which goes to standard error with `--json`.
    pub(crate) fn progress(self, text: &str) {
        if self.json {
            self.note("progress", text);
        } else {
            // A closed pipe must not interrupt the work.
            let _ = self.print(text, Value::Null);
        }
    }

    /// Logs an event to standard error.
    pub(crate) fn inform(self, text: &str) {
        self.note("info", text);
    }

    pub(crate) fn warn(self, text: &str) {
        self.note("warning", text);
    }

    /// Prints an error followed by its sources.
    pub(crate) fn error(self, error: &(dyn Error + 'static)) {
        let kind = error.downcast_ref().map(io::Error::kind);
        if let Some(Escaped(text)) = error.downcast_ref() {
            self.note_escaped("error", text);
        } else if kind != Some(io::ErrorKind::BrokenPipe) {
            self.note("error", &with_causes(error));
        }
    }

    fn note(self, kind: &str, text: &str) {
        match self.json {
            true => self.note_escaped(kind, text),
            false => self.note_escaped(kind, &message(text)),
        }
    }

    fn note_escaped(self, kind: &str, text: &str) {
        let name = self.name;
        let line = match kind {
            _ if self.json => escape_json(&json!({ kind: text })) + "\n",
            "error" => format!("{name}: {text}\n"),
            _ => crate::logging::line(format_args!("{name}: {kind}: {text}")),
        };
        let _ = Log::Stderr.write_all(line.as_bytes());
    }
}

/// An error whose text is printed without being escaped again.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Escaped(pub(crate) String);

pub(crate) fn with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

/// Serializes `object`, and also escapes DEL and the C1 controls, which serde_json leaves as is.
fn escape_json(object: &Value) -> String {
    object
        .to_string()
        .chars()
        .fold(String::new(), |mut text, it| {
            if it.is_control() {
                let _ = write!(text, "\\u{:04x}", u32::from(it));
            } else {
                text.push(it);
            }
            text
        })
}

/// Returns the JSON form of a key and its record. Bytes that are not UTF-8 go in `key_hex` or
/// `value_hex`.
pub(crate) fn record_json(key: &[u8], record: Option<&Versioned>) -> Value {
    let mut object = record.map_or(json!({}), |record| {
        json!({
            "create_revision": record.create_rev,
            "mod_revision": record.mod_rev,
            "lease": record.lease,
            "write_once": record.is_final,
        })
    });
    let value = record.map(|record| ("value", &record.value[..]));
    for (name, bytes) in [("key", key)].into_iter().chain(value) {
        match std::str::from_utf8(bytes) {
            Ok(text) => object[name] = text.into(),
            Err(_) => object[format!("{name}_hex")] = hex::encode(bytes).into(),
        }
    }
    object
}
