//! Logical timestamps on requests, responses and one-way messages.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ext::{EXT_BYTES_MAX, Ext};
use crate::clock::{ClockError, Lamport, OwnClock, VectorClock};

/// A vector clock accepts new processes only while its encoding fits in this many bytes. This
/// leaves room in a frame for all other extensions.
const VECTOR_BYTES_MAX: usize = EXT_BYTES_MAX - 128;
/// The number of bytes by which a process's varint counter can still grow.
const COUNT_GROWTH: usize = 9;

/// A logical clock that is attached to messages, such as [`Lamport`] or [`OwnClock`].
///
/// A frame fits a vector clock of about 100 processes with 64-byte names. Beyond that, the clock
/// learns no new processes, and a stamp that does not fit is omitted.
///
/// The methods must not block, because they may run on any thread that drives a stream.
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::clock::OwnClock;
/// use aqueduct::msg::{ClientConfig, ServerConfig};
/// use std::sync::Arc;
///
/// // All connections of a process share its clock.
/// let clock = Arc::new(OwnClock::new("n1".to_owned()));
/// let client = ClientConfig::default().with_clock(clock.clone());
/// let server = ServerConfig::default().with_clock(clock);
/// ```
pub trait Stamping: Debug + Send + Sync {
    /// Adds a timestamp to an outgoing frame's extensions. The timestamp is omitted if it would
    /// exceed their size limit.
    fn stamp(&self, ext: &mut Ext);

    /// Merges the timestamp of an incoming frame, if it has one.
    ///
    /// # Errors
    /// An invalid timestamp ends the connection.
    #[doc(alias("merge"))]
    fn hear(&self, ext: &Ext) -> Result<(), &'static str>;
}

impl Stamping for Lamport {
    fn stamp(&self, ext: &mut Ext) {
        ext.lamport = Some(self.stamp_send());
    }

    fn hear(&self, ext: &Ext) -> Result<(), &'static str> {
        let merged = ext.lamport.map(|stamp| self.merge_recv(stamp));
        let is_out_of_range = merged.is_some_and(|merged| merged.is_err());
        if is_out_of_range {
            return Err("Lamport timestamp above 2^63");
        }
        Ok(())
    }
}

impl<N> Stamping for OwnClock<N>
where
    N: Ord + Clone + Debug + Send + Sync + Serialize + DeserializeOwned,
{
    fn stamp(&self, ext: &mut Ext) {
        // If a name cannot be serialized, the frame is sent without a timestamp.
        ext.vector = self.tick().to_bytes().ok().map(Into::into);
    }

    fn hear(&self, ext: &Ext) -> Result<(), &'static str> {
        let Some(bytes) = &ext.vector else {
            return Ok(());
        };
        let stamp = VectorClock::from_bytes(bytes).map_err(|_| "invalid vector clock")?;
        let is_too_long = |clock: &VectorClock<N>| {
            let bytes = clock.to_bytes().map_or(0, |bytes| bytes.len());
            bytes + COUNT_GROWTH * clock.len() > VECTOR_BYTES_MAX
        };
        match self.merge_recv_unless(&stamp, is_too_long) {
            // The local clock has no room for more processes. That is not this peer's fault, so
            // keep the connection open.
            Err(ClockError::Full) => {
                aqueduct_proto::log!(WARN, "the vector clock is full; ignoring new processes")
            }
            Err(_) => return Err("invalid logical timestamp"),
            Ok(_) => {}
        }
        Ok(())
    }
}
