//! A pool of send buffers, so that one is needed per sending thread instead of per connection.

use aqueduct_proto::wire::Batch;

use crate::runtime::sys::{Mutex, lock};

/// The most buffers that are kept. If more threads send at once, the others allocate their own.
const KEPT_MAX: usize = 4;

/// A pool of batches.
#[derive(Debug, Default)]
#[expect(clippy::vec_box, reason = "a batch is moved in and out at every flush")]
pub(crate) struct Batches(Mutex<Vec<Box<Batch>>>);

impl Batches {
    /// Returns an empty batch.
    #[inline]
    pub(crate) fn take(&self) -> Box<Batch> {
        let kept = lock(&self.0).pop();
        kept.unwrap_or_else(|| Box::new(Batch::gathered()))
    }

    /// Returns a batch to the pool.
    #[inline]
    pub(crate) fn give(&self, mut batch: Box<Batch>) {
        batch.clear();
        let mut kept = lock(&self.0);
        if kept.len() < KEPT_MAX {
            kept.push(batch);
        }
    }
}
