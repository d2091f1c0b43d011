//! Buffers to build batches in: as many as threads that build at once, not as many as connections.

use aqueduct_proto::wire::Batch;

use crate::runtime::sys::{Mutex, lock};

/// Buffers that are kept for later; more than that many threads at once allocate their own.
const KEPT_MAX: usize = 4;

/// A pool of batches.
#[derive(Debug, Default)]
#[expect(clippy::vec_box, reason = "they change hands at every drain")]
pub(crate) struct Batches(Mutex<Vec<Box<Batch>>>);

impl Batches {
    /// An empty batch.
    pub(crate) fn take(&self) -> Box<Batch> {
        let kept = lock(&self.0).pop();
        kept.unwrap_or_else(|| Box::new(Batch::gathered()))
    }

    /// Takes a batch back.
    pub(crate) fn give(&self, mut batch: Box<Batch>) {
        batch.clear();
        let mut kept = lock(&self.0);
        if kept.len() < KEPT_MAX {
            kept.push(batch);
        }
    }
}
