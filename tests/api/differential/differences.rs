//! The only differences from kernel TCP that the test accepts. Each comes from a row of
//! docs/SEMANTICS.md, "Calls and sockets", and the test checks that aqueduct does what that row says.

use std::fmt;

/// A documented way in which aqueduct differs from kernel TCP.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Difference {
    EmptyRead,
    DataAfterReadShutdown,
    DataAfterFullShutdown,
    ShutdownAfterClose,
}

/// Every difference, in the order of the enum, with its row in docs/SEMANTICS.md and its reason.
const DECLARED: [(Difference, &str, &str); 4] = [
    (
        Difference::EmptyRead,
        "Read into an empty buffer",
        "Linux waits for data or reports an error; aqueduct returns Ok(0), as Read specifies",
    ),
    (
        Difference::DataAfterReadShutdown,
        "Data after `shutdown(Read)`",
        "Linux keeps it readable; aqueduct discards it, so that the window stays open",
    ),
    (
        Difference::DataAfterFullShutdown,
        "Data after `shutdown(Read)`",
        "Linux resets the connection if writing is shut down too; aqueduct still discards the data",
    ),
    (
        Difference::ShutdownAfterClose,
        "`shutdown` after both sides have sent FIN",
        "Linux reports NotConnected; aqueduct succeeds, so the result does not depend on timing",
    ),
];

/// Counts the sequences, results and declared differences of a run.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) sequences: u64,
    pub(crate) results: u64,
    differences: [u64; DECLARED.len()],
}

impl Counts {
    pub(crate) fn record(&mut self, difference: Difference) {
        self.differences[difference as usize] += 1;
    }

    pub(crate) fn add(&mut self, other: &Counts) {
        self.sequences += other.sequences;
        self.results += other.results;
        for (sum, count) in self.differences.iter_mut().zip(other.differences) {
            *sum += count;
        }
    }

    /// Returns the declared differences that never occurred.
    pub(crate) fn unmet(&self) -> Vec<Difference> {
        let all = DECLARED.iter().map(|(difference, ..)| *difference);
        all.filter(|difference| self.differences[*difference as usize] == 0)
            .collect()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} sequences, {} results compared",
            self.sequences, self.results
        )?;
        for (difference, row, reason) in DECLARED {
            writeln!(
                f,
                "{:>8} x {row}: {reason}",
                self.differences[difference as usize]
            )?;
        }
        Ok(())
    }
}

#[test]
fn every_known_difference_from_tcp_is_documented() {
    let manual = include_str!("../../../docs/SEMANTICS.md");
    let (_, rest) = manual
        .split_once("\n## Calls and sockets")
        .expect("the section");
    let (section, _) = rest.split_once("\n## ").expect("a later section");
    for (_, row, _) in DECLARED {
        assert!(section.contains(&format!("\n| {row} |")), "{row}");
    }
}
