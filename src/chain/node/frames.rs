//! Reading messages from one direction of a link.

use std::error::Error;

use aqueduct_rpc::msg::tokio::BodyReader;
use serde::de::DeserializeOwned;

use crate::wire::FrameBuffer;

/// The reason why a link ended. The predecessor opens another.
pub(super) type LinkError = Box<dyn Error + Send + Sync>;

pub(super) struct FrameReader {
    body: BodyReader,
    buffer: FrameBuffer,
}

impl FrameReader {
    pub(super) fn new(body: BodyReader) -> Self {
        let buffer = FrameBuffer::default();
        FrameReader { body, buffer }
    }

    /// Returns the next message. Calls `on_data` whenever bytes arrive.
    pub(super) async fn next<T: DeserializeOwned>(
        &mut self,
        on_data: impl Fn(),
    ) -> Result<T, LinkError> {
        loop {
            if let Some(message) = self.buffer.pop()? {
                return Ok(message);
            }
            let piece = self.body.next_chunk().await?;
            self.buffer.push(&piece.ok_or("the peer closed the link")?);
            on_data();
        }
    }
}
