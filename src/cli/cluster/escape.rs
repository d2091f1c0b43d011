//! Makes text from users and peers safe to print in lines.
//!
//! A backslash always starts an escape, so different inputs give different lines.

use crate::logging::{escape, is_unprintable};

/// The longest value that an error message shows in full.
const VALUE_BYTES_MAX: usize = 200;
/// The longest error message that is shown in full. It is enough for a cause, advice and a few file
/// paths.
const MESSAGE_BYTES_MAX: usize = 2_000;

/// Escapes backslashes, invalid UTF-8, and characters that end a line or change the direction of
/// its text.
pub(crate) fn one_line(bytes: &[u8]) -> String {
    escape(bytes, is_special)
}

/// Like [`one_line`], but also escapes white space, for a field that is not last on its line.
pub(crate) fn one_word(bytes: &[u8]) -> String {
    escape(bytes, |it| is_special(it) || it.is_whitespace())
}

/// Escapes control characters other than newlines and tabs.
pub(crate) fn for_terminal(bytes: &[u8]) -> String {
    escape(bytes, |it| it.is_control() && it != '\n' && it != '\t')
}

/// Formats a value for an error message: in quotes, and only the start of a long one.
pub(crate) fn quoted(value: &[u8]) -> String {
    let start = &value[..value.len().min(VALUE_BYTES_MAX)];
    let text = escape(start, |it| is_special(it) || it == '"');
    match value.len() {
        ..=VALUE_BYTES_MAX => format!("\"{text}\""),
        len => format!("\"{text}\"... ({len} bytes)"),
    }
}

/// Escapes a message. Cuts a long one in the middle, because the cause and advice come last.
pub(crate) fn message(text: &str) -> String {
    let (bytes, half) = (text.as_bytes(), MESSAGE_BYTES_MAX / 2);
    if bytes.len() <= MESSAGE_BYTES_MAX {
        return one_line(bytes);
    }
    let (start, end) = (&bytes[..half], &bytes[bytes.len() - half..]);
    let omitted = bytes.len() - MESSAGE_BYTES_MAX;
    format!(
        "{}[{omitted} bytes omitted]{}",
        one_line(start),
        one_line(end)
    )
}

fn is_special(character: char) -> bool {
    character == '\\' || is_unprintable(character)
}
