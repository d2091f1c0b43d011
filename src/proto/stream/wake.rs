//! Whom a change of the stream must wake.

/// The waiters that can now make progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[must_use = "a waiter that is not woken may wait forever"]
pub(crate) struct Wake {
    pub(crate) reader: bool,
    pub(crate) writer: bool,
    /// Those that wait until data is acknowledged, or read by the peer.
    pub(crate) delivery: bool,
}

impl Wake {
    pub(super) fn writer_if(writer: bool) -> Self {
        Wake {
            writer,
            ..Wake::default()
        }
    }

    pub(super) fn delivery_if(delivery: bool) -> Self {
        Wake {
            delivery,
            ..Wake::default()
        }
    }

    pub(super) fn reader_if(reader: bool) -> Self {
        Wake {
            reader,
            ..Wake::default()
        }
    }
}
