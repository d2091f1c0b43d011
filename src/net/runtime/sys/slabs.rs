//! A pool of receive buffers, or slabs. A slab is *pinned* while a connection references data in
//! it. A pinned slab is not reused.

use std::sync::Arc;

use aqueduct_proto::drive::Buffer;
use aqueduct_proto::limits::SLAB_BYTES;
use aqueduct_proto::wire::Slab;

/// The most slabs in the pool, whether or not connections still reference them. At 64 KiB each they
/// total 2 MiB, which is twice the 1 MiB of a large window on loopback. If connections reference
/// more slabs, each extra one is allocated for a single receive, and freed once its data has been
/// read.
const KEPT_MAX: usize = 32;

/// The receive buffers of one event loop.
#[derive(Debug)]
pub(crate) struct Slabs {
    /// The slabs of the last receive call, and those that longer calls have used.
    targets: Vec<Arc<Slab>>,
    /// The index of the target whose data is being processed.
    selected: usize,
    /// Slabs that were pinned when they were last needed.
    kept: Vec<Arc<Slab>>,
}

impl Slabs {
    pub(crate) fn new() -> Self {
        Slabs {
            targets: vec![Arc::default()],
            selected: 0,
            kept: Vec::new(),
        }
    }

    /// Returns an unreferenced slab to receive into.
    pub(crate) fn space(&mut self) -> &mut [u8] {
        self.spaces(1).next().unwrap_or_default()
    }

    /// Returns `count` unreferenced slabs to receive into, and selects the first. It prefers the
    /// most recently used slabs, then the first free ones, so that few slabs are in use and they
    /// stay in the CPU cache.
    #[inline]
    pub(crate) fn spaces(&mut self, count: usize) -> impl Iterator<Item = &mut [u8]> {
        if self.targets.len() < count {
            self.targets.resize_with(count, Arc::default);
        }
        self.selected = 0;
        self.targets[..count].iter_mut().map(|slab| {
            if Arc::strong_count(slab) > 1 {
                replace_pinned(slab, &mut self.kept);
            }
            let slab = Arc::get_mut(slab).expect("the slab is new or unreferenced");
            slab.space()
        })
    }

    /// Selects one of the slabs that `spaces` last returned.
    #[cfg(target_os = "linux")]
    pub(crate) fn select(&mut self, index: usize) {
        self.selected = index;
    }

    /// Returns the first `len` bytes of the selected slab.
    pub(crate) fn bytes(&self, len: usize) -> &[u8] {
        let bytes = (**self.latest()).as_ref();
        &bytes[..len.min(bytes.len())]
    }

    /// Like `bytes`, for connections to decrypt and to keep.
    #[inline]
    pub(crate) fn buffer(&mut self, len: usize) -> Buffer<'_> {
        Buffer::Slab(&mut self.targets[self.selected], len.min(SLAB_BYTES))
    }

    /// Returns the selected slab.
    pub(crate) fn latest(&self) -> &Arc<Slab> {
        &self.targets[self.selected]
    }
}

/// Replaces a pinned slab with a free or a new one.
#[inline(never)]
fn replace_pinned(slab: &mut Arc<Slab>, kept: &mut Vec<Arc<Slab>>) {
    match kept.iter_mut().find(|it| Arc::strong_count(it) == 1) {
        Some(free) => std::mem::swap(free, slab),
        None => {
            let pinned = std::mem::take(slab);
            if kept.len() < KEPT_MAX {
                kept.push(pinned);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use aqueduct_proto::limits::SLAB_BYTES;

    #[test]
    fn referenced_receive_buffer_is_reused_only_after_release() {
        let mut slabs = Slabs::new();
        let mut pinned = Vec::new();
        for value in 0..u8::try_from(2 * KEPT_MAX).unwrap() {
            slabs.space().fill(value);
            pinned.push(slabs.latest().clone());
            assert!(slabs.kept.len() <= KEPT_MAX);
        }
        for (value, slab) in (0..).zip(&pinned) {
            assert!((**slab).as_ref() == vec![value; SLAB_BYTES]);
        }
        let addresses: Vec<_> = pinned.iter().map(|slab| Arc::as_ptr(slab).addr()).collect();
        drop(pinned);
        slabs.space();
        assert!(addresses.contains(&Arc::as_ptr(slabs.latest()).addr()));
    }

    #[test]
    fn unreferenced_buffer_is_reused_for_every_receive() {
        let mut slabs = Slabs::new();
        let first = slabs.space().as_ptr();
        for _ in 0..100 {
            assert_eq!(slabs.space().as_ptr(), first);
        }
        assert!(slabs.kept.is_empty());
    }
}
