//! The parsers of recordings, and of lists of paths to replay.

pub mod list;
pub mod recording;
