//! A pool of send buffers, so that one is needed per sending thread instead of per connection.

use aqueduct_proto::wire::Batch;

use crate::runtime::sys::Mutex;

/// The most buffers that are kept. If more threads send at once, the others allocate their own.
const KEPT_MAX: usize = 4;

/// A pool of batches, each of which is allocated on first use. No thread waits for these locks.
#[derive(Debug, Default)]
pub(crate) struct Batches([Mutex<Option<Box<Batch>>>; KEPT_MAX]);

impl Batches {
    /// Calls `act` with a batch, which it must clear before use.
    #[inline]
    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut Batch) -> T) -> T {
        let (mut kept, mut own) = (self.0.iter().find_map(|it| it.try_lock().ok()), None);
        let slot = kept.as_deref_mut().unwrap_or(&mut own);
        act(slot.get_or_insert_with(allocate))
    }
}

#[cold]
fn allocate() -> Box<Batch> {
    Box::default()
}
