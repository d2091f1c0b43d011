//! Protocol internals: buffering, reassembly and flow control.
//!
//! [`SendBuffer`] and [`Assembler`] hold the data, and [`SendCredit`] and [`RecvCredit`] track the
//! windows. They work on byte ranges, and know nothing of packets, time or FIN.

mod assembler;
mod chunks;
mod credit;
mod send_buffer;
mod slab_refs;
mod store;

pub use assembler::{Assembler, AssemblerError, Inserted};
pub use credit::{RecvCredit, SendCredit};
pub use send_buffer::SendBuffer;
