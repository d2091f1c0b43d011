//! Deprecated aliases of types and methods that have been renamed.

use bytes::Bytes;

use crate::{Answer, Cmd, Compare, LockState, Mutex, Versioned};

// These are re-exports, because variants cannot be imported through a type alias, as in
// `use Turn::Held`. The compiler does not warn about deprecated re-exports.

/// The former name of [`ExpiryId`](crate::ExpiryId).
#[deprecated(note = "renamed to `ExpiryId`")]
pub use crate::clock::ExpiryId as Tenancy;
/// The former name of [`LockState`].
#[deprecated(note = "renamed to `LockState`")]
pub use crate::recipe::LockState as Turn;

impl Cmd {
    /// The former name of [`Cmd::is_idempotent`].
    #[deprecated(note = "renamed to `is_idempotent`")]
    pub fn is_harmless_twice(&self) -> bool {
        self.is_idempotent()
    }
}

impl Mutex {
    /// The former name of [`Mutex::queue_position`].
    #[deprecated(note = "renamed to `queue_position`")]
    pub fn place(&self, answer: &Answer) -> Option<u64> {
        self.queue_position(answer)
    }

    /// The former name of [`Mutex::state`].
    #[deprecated(note = "renamed to `state`")]
    pub fn turn(&self, place: u64, queue: &[(Bytes, Versioned)]) -> LockState {
        self.state(place, queue)
    }

    /// The former name of [`Mutex::held_condition`].
    #[deprecated(note = "renamed to `held_condition`")]
    pub fn proof(&self, token: u64) -> Compare {
        self.held_condition(token)
    }
}
