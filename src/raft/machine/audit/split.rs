//! [`Split`]: which members have the same state.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The members, grouped by their states. The default has no difference. Its encoding is sent.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Split {
    /// The entry after which the latest difference was found.
    entry: u64,
    /// There are none unless states differ. A member that has not been compared is in none.
    groups: BTreeSet<BTreeSet<u64>>,
}

impl Split {
    /// Returns whether some states differ.
    pub fn has_difference(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Returns the groups of members whose states agree.
    pub fn groups(&self) -> impl Iterator<Item = &BTreeSet<u64>> {
        self.groups.iter()
    }

    /// Returns whether the states of two members agree, if both have been compared.
    pub(super) fn agree(&self, one: u64, other: u64) -> Option<bool> {
        let group = |id| self.groups().position(|it| it.contains(&id));
        Some(group(one)? == group(other)?)
    }

    /// Returns the split that follows this one. `last_shared` gives the last entry at which two members
    /// have a checksum, and whether those are equal.
    ///
    /// What is known of two members holds until they share another entry. A difference thus outlasts an
    /// election, and the outage of a member.
    pub(super) fn next(
        &self,
        leader: u64,
        members: &BTreeSet<u64>,
        last_shared: impl Fn(u64, u64) -> Option<(u64, bool)>,
    ) -> Split {
        let shared_since = |entry, one, other| last_shared(one, other).filter(|it| it.0 >= entry);
        let pairs = (members.iter()).flat_map(|a| members.range(..a).map(|b| (*a, *b)));
        let new_differences = pairs
            .filter_map(|(a, b)| Some((a, b, shared_since(self.entry, a, b)?)))
            .filter(|&(a, b, (_, is_equal))| !is_equal && self.agree(a, b) != Some(false));
        let entry = new_differences.map(|(_, _, it)| it.0).min();
        let entry = entry.unwrap_or(self.entry);
        // An agreement before that entry says nothing about the difference.
        let agree = |a, b| (shared_since(entry, a, b).map(|it| it.1)).or_else(|| self.agree(a, b));

        let mut groups = vec![vec![leader]];
        for &id in members.iter().filter(|it| **it != leader) {
            match groups.iter_mut().find(|it| agree(it[0], id) == Some(true)) {
                Some(group) => group.push(id),
                None if agree(leader, id) == Some(false) => groups.push(vec![id]),
                None => {}
            }
        }
        if groups.len() == 1 {
            return Split::default();
        }
        let groups = groups.into_iter().map(BTreeSet::from_iter).collect();
        Split { entry, groups }
    }
}

/// Describes the difference for an operator.
impl fmt::Display for Split {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the states differ after entry {}: ", self.entry)?;
        for (position, group) in self.groups().enumerate() {
            let ids = Vec::from_iter(group.iter().map(u64::to_string));
            f.write_str(if position == 0 { "" } else { "; " })?;
            match &ids[..] {
                [] => {}
                [id] => write!(f, "member {id} agrees with no other")?,
                [ids @ .., last] => write!(f, "members {} and {last} agree", ids.join(", "))?,
            }
        }
        f.write_str(
            ". The likely causes are an `apply` that has changed or is not deterministic, and a type that \
             hosts write differently, such as `DateTime<Local>`",
        )
    }
}
