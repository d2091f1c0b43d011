//! Snapshot files of any format that ends with a big-endian CRC-32C of all earlier bytes.

mod files;
mod transfer;

pub(crate) use self::files::DescriptorWait;
pub use files::{CURRENT, SnapshotDir, TempFile};
pub use transfer::{Transfer, is_intact};
