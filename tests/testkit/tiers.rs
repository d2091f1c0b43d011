//! Selects between the quick and the full test tier, and reports tests that a machine cannot run.

use std::env;
use std::fmt::Display;
use std::io::{self, Write};
use std::panic::Location;

fn is_set(variable: &str) -> bool {
    match env::var(variable).unwrap_or_default().as_str() {
        "" | "0" => false,
        "1" => true,
        other => panic!("{variable} must be 0 or 1, not {other:?}"),
    }
}

/// Returns `full` if `AQUEDUCT_FULL=1`, otherwise `quick`.
pub fn tier<T>(quick: T, full: T) -> T {
    if is_set("AQUEDUCT_FULL") { full } else { quick }
}

/// Yields all of the test cases if `AQUEDUCT_FULL=1`, and otherwise only the first.
pub fn cases<T>(all: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    all.into_iter().take(tier(1, usize::MAX))
}

/// Returns the counterpart of `seed` in the set that `AQUEDUCT_SEED_SET` selects, as the simulator's
/// `seed` does.
pub fn in_seed_set(seed: u64) -> u64 {
    let set = env::var("AQUEDUCT_SEED_SET").map_or(Ok(0), |it| it.parse::<u32>());
    seed | u64::from(set.expect("AQUEDUCT_SEED_SET is a number")) << 32
}

/// Checks a figure of speed that rare seeds miss. A search with `AQUEDUCT_SEED_SET` only reports a miss.
///
/// # Panics
/// If the figure is missed with the usual seeds.
#[track_caller]
pub fn expect_speed(is_met: bool, figure: impl Display) {
    if !is_met {
        assert!(in_seed_set(0) != 0, "too slow: {figure}");
        let _ = writeln!(io::stderr(), "\nSLOW at {}: {figure}", Location::caller());
    }
}

/// Reports that this machine cannot run a check.
///
/// # Panics
/// If `AQUEDUCT_REQUIRE_ALL=1`, as in CI.
#[track_caller]
pub fn skip(reason: impl Display) {
    assert!(
        !is_set("AQUEDUCT_REQUIRE_ALL"),
        "AQUEDUCT_REQUIRE_ALL=1, but {reason}"
    );
    // The test harness would hide the output of `eprintln!`.
    let _ = writeln!(io::stderr(), "SKIPPED at {}: {reason}", Location::caller());
}
