//! Detects a name that the file system treats as another one.
//!
//! The rules for letter case, Unicode normalization and short names differ between file systems. So
//! this asks the file system: such a name leads to an entry, but its directory does not list it.

use std::collections::BTreeSet;
use std::ffi::OsString;

use super::failure::Failure;
use super::place::Place;
use super::protocol::Problem;
use super::report::escaped;

/// The listings of the directories above the latest name, outermost first.
#[derive(Default)]
pub(super) struct Spellings(Vec<(Place, BTreeSet<OsString>)>);

impl Spellings {
    /// Fails if `place` leads to an entry that has another name.
    pub(super) fn check(&mut self, place: &Place) -> Result<(), Failure> {
        let (parent, path) = (place.parent(), place.relative());
        self.0
            .retain(|it| parent.relative().starts_with(it.0.relative()));
        let has_name = |it: &(Place, BTreeSet<OsString>)| {
            it.0 == parent && it.1.contains(path.file_name().unwrap_or_default())
        };
        // An entry that cannot be examined fails when it is stored.
        if self.0.last().is_some_and(has_name) || place.status().is_err() {
            return Ok(());
        }
        let listed = parent
            .list()
            .map_err(|error| Failure::updating(&parent.path(), error))?;
        self.0.retain(|it| it.0 != parent);
        self.0
            .push((parent.clone(), listed.into_iter().map(|it| it.0).collect()));
        if self.0.last().is_some_and(has_name) {
            return Ok(());
        }
        let shown = escaped(path.as_os_str().as_encoded_bytes());
        Err(Failure::Refused {
            problem: Problem::Exists,
            text: format!(
                "{shown} conflicts with a name that the receiver's file system treats as the same; \
                 rename one of them"
            ),
        })
    }
}
