//! Source checks that the compiler and Clippy cannot make.
//!
//! Lints cover `unsafe`, `unwrap`, casts and function length; see the workspace manifest.
#![cfg(test)]

mod coverage;
mod docs;
mod graph;
mod imports;
mod rules;
mod source;

/// Fails with every violation at once, followed by advice on fixing them.
#[track_caller]
fn assert_none(violations: impl IntoIterator<Item = String>, advice: &str) {
    let violations = Vec::from_iter(violations);
    assert!(
        violations.is_empty(),
        "\n{}\n\n{advice}",
        violations.join("\n")
    );
}
