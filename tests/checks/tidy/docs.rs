//! The files, tests and messages that the documentation names must exist.

use std::fs;

use crate::assert_none;
use crate::source::{Source, files, implementation, root};

/// Returns the inline code spans of a Markdown page.
pub(crate) fn code_spans(page: &Source) -> impl Iterator<Item = &str> {
    page.text
        .lines()
        .flat_map(|line| line.split('`').skip(1).step_by(2))
}

#[test]
fn documented_paths_and_links_exist() {
    let mut missing = Vec::new();
    for page in files("", ".md") {
        let paths = code_spans(&page).filter(|span| {
            let directories = ["src/", "tests/", "benches/", "examples/", "docs/"];
            directories.iter().any(|name| span.starts_with(name))
                && !span.contains(['*', ':', '{', '<', ' '])
        });
        let links = page
            .text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split([')', '#']).next());
        let links = links.filter(|link| !link.contains("://"));
        let targets = paths
            .map(|path| root().join(path))
            .chain(links.map(|link| root().join(&page.name).with_file_name(link)));
        for target in targets.filter(|target| !target.exists()) {
            missing.push(format!("{}: {}", page.name, target.display()));
        }
    }
    assert_none(missing, "These files do not exist.");
}

#[test]
fn tests_named_in_documentation_exist() {
    let code: String = files("", ".rs")
        .into_iter()
        .map(|source| source.text)
        .collect();
    let pages = ["docs/internals/ARCHITECTURE.md", "tests/COVERAGE.md"].map(|page| files(page, ""));
    let spans = pages.iter().flatten().flat_map(code_spans);
    let names = spans.filter_map(|span| span.rsplit([':', ' ']).next());
    let is_test = |name: &&str| {
        name.matches('_').count() >= 3 && !name.contains(|c: char| c.is_uppercase() || c == '/')
    };
    let mut tests: Vec<_> = names
        .filter(is_test)
        .map(|name| format!("fn {name}("))
        .collect();
    assert!(tests.len() > 20, "each limit names its test");
    tests.retain(|test| !code.contains(test));
    assert_none(tests, "These tests do not exist.");
}

/// A comment names the tests of a rule in a last paragraph that starts with "Test:" or "Tests:".
#[test]
fn tests_named_in_comments_exist() {
    let sources = files("", ".rs");
    let mut tests = Vec::new();
    for source in implementation("src") {
        let mut is_list = false;
        for line in source.text.lines() {
            let comment = line.trim_start().strip_prefix("//").unwrap_or_default();
            let comment = comment.trim_start_matches(['/', '!', ' ']);
            is_list &= comment.starts_with('`');
            is_list |= comment.starts_with("Test: ") || comment.starts_with("Tests: ");
            if is_list {
                let names = comment.split('`').skip(1).step_by(2);
                tests.extend(names.map(|name| format!("fn {name}(")));
            }
        }
    }
    assert!(tests.len() > 10, "the rules of BBR name their tests");
    tests.retain(|test| !sources.iter().any(|source| source.text.contains(test)));
    assert_none(tests, "These tests do not exist.");
}

#[test]
fn every_regression_names_a_test_that_exists() {
    let page = files("tests/REGRESSIONS.md", "").remove(0);
    assert!(code_spans(&page).count() > 100, "each row names a test");
    let missing = code_spans(&page).filter(|span| match span.rsplit_once("::") {
        Some((file, test)) => !fs::read_to_string(root().join(file).with_extension("rs"))
            .is_ok_and(|code| code.contains(&format!("fn {test}("))),
        None => !root().join(span).exists(),
    });
    assert_none(missing.map(str::to_owned), "These tests do not exist.");
}

/// Whether a line of code has `message` after a quotation mark. An ellipsis matches any text.
fn has_message(line: &str, message: &str) -> bool {
    let Some((code, literal)) = line.split_once('"') else {
        return false;
    };
    let rest = message
        .split('…')
        .try_fold(literal, |rest, part| Some(rest.split_once(part)?.1));
    rest.is_some() && !code.contains("//")
}

#[test]
fn message_search_keeps_the_order_and_ignores_comments() {
    assert!(has_message(r#"f("lost {n} bytes")"#, "lost … bytes"));
    assert!(!has_message(r#"f("lost {n} bytes")"#, "bytes…lost"));
    assert!(!has_message(r#"// "lost 3 bytes""#, "lost … bytes"));
}

#[test]
fn documented_error_messages_exist() {
    let page = files("docs/TROUBLESHOOTING.md", "").remove(0);
    let mut messages: Vec<_> = page
        .text
        .lines()
        .filter_map(|row| row.strip_prefix("| `")?.split('`').next())
        .collect();
    assert!(messages.len() > 20, "each row starts with a message");
    for source in implementation("src") {
        for line in source.text.lines().filter(|line| line.contains('"')) {
            messages.retain(|message| !has_message(line, message));
        }
    }
    assert_none(
        messages.into_iter().map(str::to_owned),
        "No line in src has these messages. Update docs/TROUBLESHOOTING.md.",
    );
}

/// Returns the rest of each line that opens a code block, such as `rust,no_run`.
fn block_tags(page: &Source) -> impl Iterator<Item = &str> {
    let lines = page.text.lines().map(str::trim);
    lines.filter_map(|line| line.strip_prefix("```")).step_by(2)
}

#[test]
fn every_rust_block_is_compiled() {
    let library = files("src/lib.rs", "").remove(0);
    let mut wrong = Vec::new();
    for page in files("docs", ".md").iter().chain(&files("README.md", "")) {
        let include = format!("../{}\")]", page.name);
        let is_included = (library.text.lines())
            .any(|line| line.starts_with("#[doc = include_str!(") && line.ends_with(&include));
        // rustdoc treats a block without a language as Rust.
        for tag in block_tags(page).filter(|tag| tag.is_empty() || tag.starts_with("rust")) {
            if !is_included || tag.contains("ignore") {
                wrong.push(format!("{}: ```{tag}", page.name));
            }
        }
    }
    let manifest = files("tests/clusters/Cargo.toml", "").remove(0).text;
    if !manifest.contains(r#"features = ["chain", "secure","#) {
        wrong.push("tests/clusters/Cargo.toml: some pages need `chain` and `secure`".into());
    }
    assert_none(
        wrong,
        "Include the page in src/lib.rs, and use no_run instead of ignore.",
    );
}
