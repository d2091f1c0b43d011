//! The patterns of `--exclude` and `--growing`.
//!
//! A pattern matches the path at the receiver. If it spells out the path of a source, it also
//! matches the local path. No other pattern sees the directories above a source.
//!
//! The user has not typed the name of `.` or `..`, so that name excludes neither the source nor all
//! of its entries. As in rsync, a pattern also matches the path within such a source.

use std::collections::BTreeMap;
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
        let trimmed = text.trim_end_matches('/');
        let pattern = match trimmed.strip_prefix('/').or(trimmed.strip_prefix("./")) {
            Some(anchored) => Pattern::new(anchored),
            None if trimmed.is_empty() => return Err("the pattern is empty"),
            None => Pattern::new(&format!("**/{trimmed}")),
        };
        Ok(Glob {
            typed: trimmed.into(),
            at_receiver: pattern.map_err(|error| error.msg)?,
            is_for_directories: trimmed != text,
        })
    }

    /// Returns what follows the path of `source` in the pattern, if that spells it out.
    fn below(&self, source: &Path) -> Option<Pattern> {
        let (typed, source) = (
            path::absolute(&self.typed).ok()?,
            path::absolute(source).ok()?,
        );
        if let Ok(rest) = typed.strip_prefix(&source) {
            // For the source `/app/app`, the same text names its child at the receiver.
            let first = self
                .typed
                .iter()
                .find(|it| Path::new(it).file_name().is_some());
            let is_child = typed == source && source.is_dir() && first == source.file_name();
            return Pattern::new(rest.to_str()?).ok().filter(|_| !is_child);
        }
        // A wildcard may stand for a file's name, but never empties a directory that the user named.
        let name = Pattern::new(typed.file_name()?.to_str()?).ok()?;
        let is_match = typed.parent() == source.parent()
            && name.matches(&source.file_name()?.to_string_lossy());
        (is_match && !source.is_dir()).then(Pattern::default)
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
            (is_directory || !self.is_for_directories)
                && (self.matches(&String::from_utf8_lossy(destination), is_named)
                    || source.and_then(is_below) == Some(true))
        })
    }
}

pub(crate) fn any_of(globs: &[Glob], sources: &[PathBuf]) -> Filter {
    let filters = Vec::from_iter(globs.iter().map(|it| it.clone().filter(sources)));
    Box::new(move |destination, local, is_directory| {
        filters
            .iter()
            .any(|it| it(destination, local, is_directory))
    })
}
