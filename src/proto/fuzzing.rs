//! The private parts that have fuzz targets of their own.

pub use crate::fec::sliding::{SlidingDecoder, SlidingRepair};
pub use crate::fec::{Decoder, Encoder, Repair};
pub use crate::stream::assembler::{Assembler, AssemblerError, Inserted};
