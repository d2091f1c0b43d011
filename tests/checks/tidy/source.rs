//! Reads the files of the repository.

use std::cell::LazyCell;
use std::path::PathBuf;
use std::{env, fs};

use proc_macro2::{TokenStream, TokenTree};
use walkdir::{DirEntry, WalkDir};

/// Directories that hold generated files.
const GENERATED: &[&str] = &[".git", "target", "corpus", "artifacts"];

/// A text file, named relative to the repository root.
pub(crate) struct Source {
    pub(crate) name: String,
    pub(crate) text: String,
}

impl Source {
    /// Removes the unit tests, which are either the whole file or an inline module at its end.
    pub(crate) fn without_tests(mut self) -> Self {
        if self.name.ends_with("/tests.rs") || self.name.contains("/tests/") {
            self.text.clear();
        } else if let Some(end) = self.text.find("#[cfg(test)]\nmod tests {") {
            self.text.truncate(end);
        }
        self
    }

    /// Reports each occurrence of one of `patterns` outside comments and literals.
    pub(crate) fn find_code(&self, patterns: &[&str]) -> Vec<String> {
        // Tokenizing is slow, and most files lack one of the words of each pattern.
        let code = LazyCell::new(|| tokens(self.text.parse().expect(&self.name)));
        let mut found = Vec::new();
        for pattern in patterns {
            let wanted = tokens(pattern.parse().unwrap());
            if !wanted.iter().all(|token| self.text.contains(&token.text)) {
                continue;
            }
            for window in code.windows(wanted.len()) {
                if window.iter().zip(&wanted).all(|(a, b)| a.text == b.text) {
                    found.push(format!("{}:{}: {pattern}", self.name, window[0].line));
                }
            }
        }
        found
    }

    /// Reports each line that satisfies `is_wrong`.
    pub(crate) fn find_lines(&self, mut is_wrong: impl FnMut(&str) -> bool) -> Vec<String> {
        let lines = self
            .text
            .lines()
            .zip(1..)
            .filter(|(line, _)| is_wrong(line));
        lines
            .map(|(line, at)| format!("{}:{at}: {line}", self.name))
            .collect()
    }
}

struct Token {
    text: String,
    line: usize,
}

/// Flattens a token tree, dropping its delimiters.
fn tokens(stream: TokenStream) -> Vec<Token> {
    let flatten = |tree| match tree {
        TokenTree::Group(group) => tokens(group.stream()),
        leaf => vec![Token {
            text: leaf.to_string(),
            line: leaf.span().start().line,
        }],
    };
    stream.into_iter().flat_map(flatten).collect()
}

/// Returns the repository root. Cargo runs a test in the directory of its package.
pub(crate) fn root() -> PathBuf {
    env::current_dir()
        .unwrap()
        .ancestors()
        .nth(3)
        .unwrap()
        .to_owned()
}

/// Reads the text files at or below `path` whose names end in `suffix`.
///
/// Panics if there are none, so that a rule cannot pass because its files have moved.
pub(crate) fn files(path: &str, suffix: &str) -> Vec<Source> {
    let root = root();
    let is_kept = |entry: &DirEntry| GENERATED.iter().all(|name| entry.file_name() != *name);
    let walk = WalkDir::new(root.join(path))
        .sort_by_file_name()
        .into_iter();
    let mut found = Vec::new();
    for entry in walk.filter_entry(is_kept) {
        let entry = entry.unwrap_or_else(|error| panic!("no files in {path}: {error}"));
        let name = entry
            .path()
            .strip_prefix(&root)
            .unwrap()
            .to_string_lossy()
            .replace('\\', "/");
        if entry.file_type().is_file() && name.ends_with(suffix) {
            let text = String::from_utf8(fs::read(entry.path()).unwrap());
            found.extend(text.map(|text| Source { name, text }));
        }
    }
    assert!(!found.is_empty(), "no files in {path} end in {suffix}");
    found
}

/// Reads the Rust files at or below `path`, without their unit tests.
pub(crate) fn implementation(path: &str) -> impl Iterator<Item = Source> + use<> {
    files(path, ".rs").into_iter().map(Source::without_tests)
}

#[test]
#[should_panic(expected = "no files in src/missing")]
fn listing_files_of_a_missing_directory_panics() {
    files("src/missing", ".rs");
}

#[test]
fn code_search_ignores_comments_and_string_literals() {
    let source = Source {
        name: "a.rs".into(),
        text: "// a::b\n/// a::b\nfn f() { \"a::b\";\ng(a::b) }".into(),
    };
    assert_eq!(source.find_code(&["a::b"]), ["a.rs:4: a::b"]);
}
