//! The model of a link, and the parsers of recordings and of lists of paths to replay.

pub mod link;
pub mod list;
pub mod recording;
