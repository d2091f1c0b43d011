//! Writes and checks the test data of a flow.

use std::sync::LazyLock;

use aqueduct_benchkit::pattern::{Pattern, SLICE_MAX};

pub(crate) static PATTERN: LazyLock<Pattern> = LazyLock::new(Pattern::new);

/// Fills `buffer` with the content of flow `seed`, starting at `offset`.
pub(crate) fn fill(seed: u64, offset: u64, buffer: &mut [u8]) {
    for (part, offset) in buffer
        .chunks_mut(SLICE_MAX)
        .zip((offset..).step_by(SLICE_MAX))
    {
        part.copy_from_slice(PATTERN.slice(seed, offset, part.len()));
    }
}

/// Verifies received data against the expected content.
#[derive(Debug)]
pub(crate) struct Checker {
    seed: u64,
    offset: u64,
    wrong: bool,
}

impl Checker {
    pub(crate) fn new(seed: u64) -> Self {
        Checker {
            seed,
            offset: 0,
            wrong: false,
        }
    }

    pub(crate) fn take(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(SLICE_MAX) {
            self.wrong |= !PATTERN.matches(self.seed, self.offset, part);
            self.offset += part.len() as u64;
        }
    }

    /// Returns the number of bytes checked so far.
    pub(crate) fn total(&self) -> u64 {
        self.offset
    }

    pub(crate) fn is_right(&self) -> bool {
        !self.wrong
    }
}
