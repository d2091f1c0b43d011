//! Prints results as text or as JSON.

use std::error::Error;
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};

use aqueduct_kv::Versioned;
use serde_json::{Value, json};

use super::program;

pub(crate) type Done = Result<(), Box<dyn Error>>;

#[derive(Clone, Copy)]
pub(crate) struct Output {
    pub(crate) json: bool,
}

impl Output {
    /// Prints one result to standard output. Control characters do not reach a terminal.
    pub(crate) fn print(self, text: impl AsRef<[u8]>, object: Value) -> Done {
        let mut stdout = io::stdout().lock();
        if self.json {
            writeln!(stdout, "{}", escape_json(&object))?;
        } else if stdout.is_terminal() {
            writeln!(stdout, "{}", for_terminal(text.as_ref()))?;
        } else {
            stdout.write_all(&[text.as_ref(), b"\n"].concat())?;
        }
        Ok(())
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

    pub(crate) fn warn(self, text: &str) {
        self.note("warning", text);
    }

    /// Prints an error followed by its sources.
    pub(crate) fn error(self, error: &(dyn Error + 'static)) {
        let kind = error.downcast_ref().map(io::Error::kind);
        if kind != Some(io::ErrorKind::BrokenPipe) {
            self.note("error", &with_causes(error));
        }
    }

    fn note(self, kind: &str, text: &str) {
        let name = program::name();
        let line = match kind {
            _ if self.json => escape_json(&json!({ kind: text })),
            "error" => format!("{name}: {}", for_terminal(text.as_bytes())),
            _ => format!("{name}: {kind}: {}", for_terminal(text.as_bytes())),
        };
        let _ = writeln!(io::stderr(), "{line}");
    }
}

pub(crate) fn with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

/// Escapes control characters, backslashes and invalid UTF-8, so that the result is one line.
pub(crate) fn one_line(bytes: &[u8]) -> String {
    escape(bytes, |it| it.is_control() || it == '\\')
}

fn for_terminal(bytes: &[u8]) -> String {
    escape(bytes, |it| it.is_control() && it != '\n' && it != '\t')
}

fn escape(bytes: &[u8], is_special: impl Fn(char) -> bool) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if is_special(character) {
                text.extend(character.escape_default());
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// serde_json leaves DEL and the C1 controls unescaped.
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
            Err(_) => object[format!("{name}_hex")] = hex(bytes).into(),
        }
    }
    object
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}
