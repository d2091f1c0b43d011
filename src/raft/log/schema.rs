//! The records of the application's types and of its state's checksum, which a log keeps for its owner.

use std::io;

use bytes::Bytes;

use super::RedbLog;
use super::disk::{CHECKSUM, SCHEMA, Write};
use super::seal::seal;
use crate::machine::audit::Unsaved;
use crate::types::StandardTypes;

impl<C: StandardTypes> RedbLog<C> {
    /// Returns the encoded schema of the stored data, if one was recorded.
    #[doc(hidden)]
    pub fn schema(&self) -> Option<Bytes> {
        self.lock().contents.schema.clone()
    }

    /// Records an encoded schema durably, unless it is the recorded one.
    ///
    /// # Errors
    /// If the log cannot be written.
    ///
    /// # Cancel safety
    /// A write that has started still completes.
    #[doc(hidden)]
    pub async fn save_schema(&self, schema: Bytes) -> io::Result<()> {
        if self.schema().as_ref() == Some(&schema) {
            return Ok(());
        }
        let saving = self.write(|state| {
            let (name, sealed, durable) = (SCHEMA, seal(&schema)?, true);
            state.contents.schema = Some(schema);
            Ok(Write::Meta {
                name,
                sealed,
                durable,
            })
        });
        saving.await
    }

    /// Returns the encoded checksum that was stored when the log was opened.
    #[doc(hidden)]
    pub fn checksum(&self) -> Option<Bytes> {
        self.lock().contents.checksum.clone()
    }

    /// Stores a checksum behind all earlier writes.
    ///
    /// # Errors
    /// If the log cannot be written.
    ///
    /// # Cancel safety
    /// A write that has started still completes.
    #[doc(hidden)]
    pub async fn save_checksum(&self, checksum: Unsaved) -> io::Result<()> {
        let saving = self.write(|_| {
            Ok(Write::Meta {
                name: CHECKSUM,
                sealed: seal(&checksum.encoded)?,
                durable: checksum.needs_sync,
            })
        });
        saving.await
    }
}
