//! Vector clocks: a count of the causally earlier events of each process (Fidge 1988, Mattern
//! 1989).

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, Error as _, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::STAMP_MAX;
use super::lamport::{increment, merge_bounded};

/// The maximum number of processes in a vector clock.
pub const ENTRIES_MAX: usize = 256;

/// A vector clock: one counter per process, which captures the happened-before relation exactly.
///
/// A process without an entry has a count of 0. The clock is encoded as a map sorted by name,
/// without zero counts, so equal clocks have identical encodings.
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::clock::VectorClock;
/// use std::cmp::Ordering;
///
/// let mut a = VectorClock::new();
/// a.tick("a")?;
/// let mut b = a.clone();
/// b.tick("b")?;
/// assert_eq!(a.partial_cmp(&b), Some(Ordering::Less));
///
/// a.tick("a")?;
/// assert_eq!(a.partial_cmp(&b), None, "neither knew of the other");
/// a.merge(&b)?;
/// assert!(a.dominates(&b));
/// # Ok::<(), aqueduct::clock::ClockError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct VectorClock<N: Ord> {
    /// Invariant: no count is zero, and there are at most [`ENTRIES_MAX`] entries.
    pub(super) counts: BTreeMap<N, u64>,
}

/// An error from updating or decoding a vector clock.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClockError {
    /// The clock would exceed [`ENTRIES_MAX`] processes. It is unchanged.
    #[error("a vector clock has at most {ENTRIES_MAX} processes")]
    Full,
    /// The bytes are not a canonically encoded clock.
    #[error("invalid vector clock: {0}")]
    Malformed(String),
}

impl<N: Ord> VectorClock<N> {
    /// Creates an empty clock.
    pub const fn new() -> Self {
        VectorClock {
            counts: BTreeMap::new(),
        }
    }

    /// Returns the counter of `node`.
    pub fn get(&self, node: &N) -> u64 {
        self.counts.get(node).copied().unwrap_or(0)
    }

    /// Returns the number of processes with a nonzero count.
    pub fn len(&self) -> usize {
        self.counts.len()
    }

    /// Returns whether the clock has no entries.
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Returns an iterator over the processes and their counts, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&N, u64)> {
        self.counts.iter().map(|(node, count)| (node, *count))
    }

    /// Removes a process that has left permanently. Remove it from every clock, or comparisons will
    /// be wrong.
    pub fn remove(&mut self, node: &N) {
        self.counts.remove(node);
    }

    /// Returns whether this clock is equal to or later than `other`.
    pub fn dominates(&self, other: &Self) -> bool {
        other.iter().all(|(node, count)| self.get(node) >= count)
    }

    /// Returns whether the clocks are concurrent: they differ, and neither happened before the
    /// other.
    pub fn is_concurrent(&self, other: &Self) -> bool {
        self.partial_cmp(other).is_none()
    }
}

impl<N: Ord + Clone> VectorClock<N> {
    /// Counts a local or send event of `node`, and returns its new counter.
    ///
    /// # Errors
    /// [`ClockError::Full`] if there is no room for `node`.
    pub fn tick(&mut self, node: N) -> Result<u64, ClockError> {
        if self.counts.len() >= ENTRIES_MAX && !self.counts.contains_key(&node) {
            return Err(ClockError::Full);
        }
        let count = self.counts.entry(node).or_insert(0);
        *count = increment(*count);
        Ok(*count)
    }

    /// Takes the maximum of each counter. On receiving a message, merge and then tick.
    ///
    /// Above 2^62, a counter advances by at most 2^32, as in [`Lamport`](super::Lamport).
    ///
    /// # Errors
    /// [`ClockError::Full`] if there would be too many processes. The clock is unchanged.
    pub fn merge(&mut self, other: &Self) -> Result<(), ClockError> {
        let unknown = |node: &&N| !self.counts.contains_key(node);
        let more = other.counts.keys().filter(unknown).count();
        if self.counts.len() + more > ENTRIES_MAX {
            return Err(ClockError::Full);
        }
        for (node, count) in &other.counts {
            let known = self.counts.entry(node.clone()).or_insert(0);
            *known = merge_bounded(*known, *count);
        }
        Ok(())
    }
}

impl<N: Ord + Serialize + DeserializeOwned> VectorClock<N> {
    /// Encodes the clock with postcard, as a map from names to counts.
    ///
    /// # Errors
    /// [`ClockError::Malformed`] if a name cannot be serialized.
    pub fn to_bytes(&self) -> Result<Vec<u8>, ClockError> {
        postcard::to_stdvec(self).map_err(malformed)
    }

    /// Decodes a clock encoded by [`VectorClock::to_bytes`].
    ///
    /// # Errors
    /// [`ClockError::Malformed`] if the input has too many processes, a count of zero or above
    /// [`STAMP_MAX`], unsorted or duplicate names, or trailing bytes.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ClockError> {
        let (clock, rest) = postcard::take_from_bytes(bytes).map_err(malformed)?;
        if !rest.is_empty() {
            return Err(ClockError::Malformed("trailing bytes".into()));
        }
        Ok(clock)
    }
}

fn malformed(error: postcard::Error) -> ClockError {
    ClockError::Malformed(error.to_string())
}

impl<N: Ord> Default for VectorClock<N> {
    fn default() -> Self {
        VectorClock::new()
    }
}

impl<N: Ord + fmt::Debug> fmt::Debug for VectorClock<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.counts.fmt(f)
    }
}

/// `Less` and `Greater` mean "happened before" and "after"; `None` means concurrent.
impl<N: Ord> PartialOrd for VectorClock<N> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        match (self.dominates(other), other.dominates(self)) {
            (true, true) => Some(Ordering::Equal),
            (true, false) => Some(Ordering::Greater),
            (false, true) => Some(Ordering::Less),
            (false, false) => None,
        }
    }
}

impl<N: Ord + Serialize> Serialize for VectorClock<N> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.counts.len()))?;
        for (node, count) in &self.counts {
            map.serialize_entry(node, count)?;
        }
        map.end()
    }
}

impl<'de, N: Ord + Deserialize<'de>> Deserialize<'de> for VectorClock<N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Entries(PhantomData))
    }
}

/// Deserializes and validates one entry at a time, so that a false length prefix cannot cause a
/// large allocation.
struct Entries<N>(PhantomData<N>);

impl<'de, N: Ord + Deserialize<'de>> Visitor<'de> for Entries<N> {
    type Value = VectorClock<N>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {ENTRIES_MAX} processes in ascending order")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut counts = BTreeMap::new();
        while let Some((node, count)) = map.next_entry::<N, u64>()? {
            if counts.len() >= ENTRIES_MAX {
                return Err(A::Error::custom("too many processes"));
            }
            if count == 0 || count > STAMP_MAX {
                return Err(A::Error::custom("a count out of range"));
            }
            if counts
                .last_key_value()
                .is_some_and(|(last, _)| *last >= node)
            {
                return Err(A::Error::custom("names out of order"));
            }
            counts.insert(node, count);
        }
        Ok(VectorClock { counts })
    }
}
