//! A receive buffer that streams can reference instead of copying from it.

use std::ops::Range;

use crate::limits::SLAB_BYTES;

/// A buffer of [`SLAB_BYTES`] bytes for one receive call, shared by all that reference its data.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_proto::*, aqueduct_proto as protocol}; }
/// use aqueduct::protocol::wire::Slab;
///
/// let mut slab = Slab::new();
/// slab.space()[..5].copy_from_slice(b"hello");
/// let part = &slab.as_ref()[1..4];
/// assert_eq!(slab.find(part), Some(1..4));
/// assert_eq!(slab.find(b"ell"), None, "the same bytes, but elsewhere");
/// ```
#[derive(Debug)]
pub struct Slab(Box<[u8]>);

impl Default for Slab {
    fn default() -> Self {
        Self::new()
    }
}

impl Slab {
    /// Allocates a zeroed slab.
    pub fn new() -> Self {
        Slab(vec![0; SLAB_BYTES].into())
    }

    /// Returns the whole buffer for writing.
    pub fn space(&mut self) -> &mut [u8] {
        &mut self.0
    }

    /// Returns the position of `part` if it is a subslice of this slab. Compares addresses, not
    /// contents.
    pub fn find(&self, part: &[u8]) -> Option<Range<usize>> {
        let start = part.as_ptr().addr().checked_sub(self.0.as_ptr().addr())?;
        let range = start..start.checked_add(part.len())?;
        let found = self.0.get(range.clone())?;
        std::ptr::eq(found, part).then_some(range)
    }
}

impl AsRef<[u8]> for Slab {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
