//! The private parts that have fuzz targets of their own.

pub use crate::fec::sliding::{SlidingDecoder, SlidingRepair};
pub use crate::fec::sparse::{SparseDecoder, SparseRepair};
pub use crate::stream::assembler::{Assembler, AssemblerError, Inserted};
