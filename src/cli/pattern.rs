//! The patterns of `--exclude` and `--growing`.
//!
//! A pattern matches all that it matches in rsync, or is refused. rsync copies only the contents of
//! a source like `shop/` or `.`, so a pattern matches the paths within such a source.
//!
//! A pattern also matches the path at the receiver, and the local path if it spells out that of a
//! source. No other pattern sees the directories above a source. The user has not typed the name of
//! `.` or `..`, so that name excludes neither the source nor all of its entries.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{self, Path, PathBuf};

use glob::{MatchOptions, Pattern};

use crate::transfer::source::Filter;

const OPTIONS: MatchOptions = MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: false,
};

#[derive(Clone)]
pub(crate) struct Glob {
    typed: PathBuf,
    at_receiver: Pattern,
    is_for_directories: bool,
}

impl Glob {
    /// As in rsync, a pattern matches the end of a path unless it begins with `/`, and only a
    /// directory if it ends with `/`.
    pub(crate) fn parse(text: &str) -> Result<Glob, &'static str> {
        let text = text.replace(path::MAIN_SEPARATOR, "/");
        if text == "!" || text.starts_with("+ ") || text.starts_with("- ") {
            return Err("rsync's filter rules are not supported; give only the pattern");
        }
        let trimmed = text.trim_end_matches('/');
        let at_receiver = match trimmed.strip_prefix('/').or(trimmed.strip_prefix("./")) {
            Some(anchored) => compile(anchored)?,
            None if trimmed.is_empty() => return Err("the pattern is empty"),
            None => compile(&format!("**/{trimmed}"))?,
        };
        // Without a wildcard, rsync takes a backslash literally too.
        if text.contains('\\') && text.contains(['*', '?', '[']) {
            return Err("a backslash escapes no wildcard here; write [*], [?] or [[]");
        }
        Ok(Glob {
            typed: trimmed.into(),
            at_receiver,
            is_for_directories: trimmed != text,
        })
    }

    /// If the pattern begins with the path of `source`, returns the rest of the pattern. If it matches
    /// `source` itself, returns an empty pattern.
    fn below(&self, source: &Path) -> Option<Pattern> {
        let typed = path::absolute(&self.typed).ok()?;
        let source = path::absolute(source).ok()?;
        let parents = typed.ancestors().skip(1);
        if let Some(top) = parents.filter(|it| self.is_same(it, &source)).last() {
            return compile(typed.strip_prefix(top).ok()?.to_str()?).ok();
        }
        let (wanted, name) = (typed.iter().next_back()?, source.iter().next_back()?);
        let is_match = match source.is_dir() {
            // A wildcard never excludes a directory that the user named as a source. And for the
            // source `/app/app`, the pattern `/app/app` names its child at the receiver.
            true => wanted == name && self.first_name() != Some(name),
            false => {
                let pattern = wanted.to_str().and_then(|it| compile(it).ok());
                wanted == name || pattern.is_some_and(|it| it.matches(&name.to_string_lossy()))
            }
        };
        (is_match && self.is_same(typed.parent()?, source.parent()?)).then(Pattern::default)
    }

    /// Returns the pattern's first component other than `/`, `.` and `..`.
    fn first_name(&self) -> Option<&std::ffi::OsStr> {
        let mut names = self.typed.iter();
        names.find(|it| Path::new(it).file_name().is_some())
    }

    /// Compares two directories. An absolute pattern may come from a shell's `$PWD`, which keeps
    /// symbolic links that the process's working directory does not, so those are resolved.
    fn is_same(&self, a: &Path, b: &Path) -> bool {
        let resolved = || Some(a.canonicalize().ok()? == b.canonicalize().ok()?);
        a == b || (self.typed.is_absolute() && resolved() == Some(true))
    }

    fn matches(&self, destination: &str, is_source_named: bool) -> bool {
        let matches = |path: &str| self.at_receiver.matches_with(path, OPTIONS);
        if is_source_named {
            return matches(destination);
        }
        destination.split_once('/').is_some_and(|(name, within)| {
            // Only a wildcard matches NUL.
            let empties = || !self.is_for_directories && matches(&format!("{name}/\0"));
            matches(within) || matches(destination) && !empties()
        })
    }

    fn filter(self, sources: &[PathBuf]) -> Filter {
        let rests = BTreeMap::from_iter(
            sources
                .iter()
                .filter_map(|it| Some((it.clone(), self.below(it)?))),
        );
        let contents = BTreeSet::from_iter(sources.iter().filter(|it| means_contents(it)).cloned());
        Box::new(move |destination, local, is_directory| {
            let is_below = |source: &Path| {
                let (pattern, rest) = (rests.get(source)?, local.strip_prefix(source).ok()?);
                Some(match rest.as_os_str().is_empty() {
                    true => pattern.as_str().is_empty(),
                    false => pattern.matches_with(&rest.to_string_lossy(), OPTIONS),
                })
            };
            let depth = destination.iter().filter(|it| **it == b'/').count();
            let source = local.ancestors().nth(depth);
            let is_named = source.and_then(Path::file_name).is_some();
            let destination = String::from_utf8_lossy(destination);
            (is_directory || !self.is_for_directories)
                && (self.matches(&destination, is_named)
                    || source.is_some_and(|it| contents.contains(it))
                        && self.matches(&destination, false)
                    || source.and_then(is_below) == Some(true))
        })
    }
}

/// Compiles a pattern whose classes have rsync's syntax, in which `[^` negates as `[!` does.
fn compile(mut text: &str) -> Result<Pattern, &'static str> {
    let mut translated = String::new();
    while let Some((before, class)) = text.split_once('[') {
        let negated = class.strip_prefix(['!', '^']);
        let class = negated.unwrap_or(class);
        // A `]` in the first place is a member.
        let end = class.match_indices(']').find(|it| it.0 > 0);
        let members;
        (members, text) = class.split_at(end.map_or(class.len(), |it| it.0));
        if members.contains("[:") {
            return Err("named classes are not supported; write a range such as [0-9]");
        }
        if has_backward_range(members) {
            return Err("a range runs backward; write its lower end first");
        }
        translated.extend([before, negated.map_or("[", |_| "[!"), members]);
    }
    Pattern::new(&(translated + text)).map_err(|error| error.msg)
}

/// Such a range matches its first end in rsync, and nothing in `glob`.
fn has_backward_range(members: &str) -> bool {
    let members = Vec::from_iter(members.chars());
    let mut rest = &members[..];
    loop {
        rest = match rest {
            [first, '-', last, ..] if first > last => return true,
            [_, '-', _, rest @ ..] | [_, rest @ ..] => rest,
            [] => return false,
        };
    }
}

/// Returns whether `source` ends with `/` or `/.`.
fn means_contents(source: &Path) -> bool {
    let text = source.to_string_lossy();
    let text = text.strip_suffix('.').unwrap_or(&text);
    text.ends_with(path::is_separator)
}

pub(crate) fn any_of(globs: &[Glob], sources: &[PathBuf]) -> Filter {
    let filters = Vec::from_iter(globs.iter().map(|it| it.clone().filter(sources)));
    Box::new(move |destination, local, is_directory| {
        filters
            .iter()
            .any(|it| it(destination, local, is_directory))
    })
}

#[cfg(fuzzing)]
pub(crate) fn check_parsers(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(glob) = Glob::parse(&text) {
        assert!(!text.starts_with("[[:"));
        glob.matches("a/b", false);
    }
}
