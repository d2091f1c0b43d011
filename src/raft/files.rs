//! Writes files so that they are private and survive a power loss.

pub(crate) mod backup;
pub(crate) mod durable;
pub(crate) mod private;
pub(crate) mod scratch;
pub(crate) mod snapshots;
