//! A pool of receive buffers, or slabs. A slab is *pinned* while a connection references data in
//! it. A pinned slab is not reused.

use std::sync::Arc;

use aqueduct_proto::wire::Slab;

/// The most slabs in the pool, whether or not connections still reference them. At 64 KiB each they
/// total 2 MiB, which is twice the 1 MiB of a large window on loopback. If connections reference
/// more slabs, each extra one is allocated for a single receive, and freed once its data has been
/// read.
const KEPT_MAX: usize = 32;

/// The receive buffers of one event loop.
#[derive(Debug)]
pub(crate) struct Slabs {
    kept: Vec<Arc<Slab>>,
    /// The slab that `space` last returned.
    latest: Arc<Slab>,
}

impl Slabs {
    pub(crate) fn new() -> Self {
        Slabs {
            kept: Vec::new(),
            latest: Arc::default(),
        }
    }

    /// Returns an unreferenced slab to receive into. It prefers the most recently used slab, then
    /// the first free one, so that few slabs are in use and they stay in the CPU cache.
    #[inline]
    pub(crate) fn space(&mut self) -> &mut [u8] {
        if Arc::strong_count(&self.latest) > 1 {
            let free = self
                .kept
                .iter_mut()
                .find(|slab| Arc::strong_count(slab) == 1);
            match free {
                Some(slab) => std::mem::swap(slab, &mut self.latest),
                None => {
                    let pinned = std::mem::take(&mut self.latest);
                    if self.kept.len() < KEPT_MAX {
                        self.kept.push(pinned);
                    }
                }
            }
        }
        let slab = Arc::get_mut(&mut self.latest).expect("the slab is new or unreferenced");
        slab.space()
    }

    /// Returns the first `len` bytes of the latest slab.
    pub(crate) fn bytes(&self, len: usize) -> &[u8] {
        let bytes = (*self.latest).as_ref();
        &bytes[..len.min(bytes.len())]
    }

    /// Like `bytes`, but mutable. The result is empty if a connection references the slab.
    pub(crate) fn bytes_mut(&mut self, len: usize) -> &mut [u8] {
        let slab = Arc::get_mut(&mut self.latest);
        slab.and_then(|slab| slab.space().get_mut(..len))
            .unwrap_or_default()
    }

    /// Returns the slab that `space` last returned.
    pub(crate) fn latest(&self) -> &Arc<Slab> {
        &self.latest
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
