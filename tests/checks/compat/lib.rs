//! Compiles the Rust blocks of the last release's manual, which `.ci/full released_programs` collects.

#[cfg(doctest)]
#[doc = include_str!("manual.md")]
struct Manual;
