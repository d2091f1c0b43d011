//! Splits a file of public keys into entries.
//!
//! The body of a short PEM block is also a valid entry on its own. It must not become one when a
//! marker of its block is damaged, deleted or commented out.

use super::{BEGIN, END};

/// A complete PEM block, or any other line that is not only a comment.
pub(super) struct Entry {
    /// The number of the first line, from 1.
    pub(super) line: usize,
    /// The base64 of a block, or the line without its comment.
    pub(super) text: String,
    /// Whether the line follows the BEGIN, or precedes the END, of a block that is not complete.
    pub(super) is_beside_lone_marker: bool,
}

pub(super) fn entries(text: &str) -> impl Iterator<Item = Entry> {
    let (mut lines, mut previous) = (lines(text), "");
    std::iter::from_fn(move || {
        let (line, content) = loop {
            match lines.next()? {
                (_, "") => previous = "",
                found => break found,
            }
        };
        let ahead = || lines.clone().map(|it| it.1);
        if content == BEGIN && ahead().find(|it| it.starts_with("-----")) == Some(END) {
            previous = END;
            let block = lines.by_ref().map(|it| it.1).take_while(|it| *it != END);
            return Some(Entry {
                line,
                text: block.collect(),
                is_beside_lone_marker: false,
            });
        }
        let is_beside_lone_marker = markers(previous).last() == Some(Marker::Begin)
            || ahead().take(1).flat_map(markers).next() == Some(Marker::End);
        previous = content;
        Some(Entry {
            line,
            text: content.to_owned(),
            is_beside_lone_marker,
        })
    })
}

/// Yields the numbered lines without their comments. An empty one stands for a marker that is
/// commented out, which still separates its block from the neighboring entry.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> + Clone {
    let lines = (1..).zip(text.lines().flat_map(|line| line.split('\r')));
    lines.filter_map(|(number, line)| {
        let (content, comment) = line.split_once('#').unwrap_or((line, ""));
        // Concatenated files can each have a byte order mark.
        let content = content.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}');
        (!content.is_empty() || markers(comment).next().is_some()).then_some((number, content))
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Marker {
    Begin,
    End,
}

/// Finds the markers in a line by their words, because editors and mail programs change dashes.
fn markers(line: &str) -> impl Iterator<Item = Marker> {
    line.match_indices(" PUBLIC KEY")
        .filter_map(|(at, _)| match &line[..at] {
            before if before.ends_with("BEGIN") => Some(Marker::Begin),
            before if before.ends_with("END") => Some(Marker::End),
            _ => None,
        })
}
