//! Protocol internals: buffering, reassembly and flow control.
//!
//! [`SendBuffer`] and [`Assembler`] hold the data, and [`SendCredit`] and [`RecvCredit`] track the
//! windows. They work on byte ranges, and know nothing of packets, time or FIN.

mod assembler;
pub(crate) mod budget;
mod chunks;
mod credit;
pub(crate) mod half;
mod send_buffer;
mod slab_refs;
mod store;

pub use assembler::{Assembler, AssemblerError, Inserted};
pub use credit::{RecvCredit, SendCredit};
pub(crate) use half::{RecvHalf, SendHalf};
pub use send_buffer::SendBuffer;
