//! Buffering, reassembly and flow control.
//!
//! [`SendBuffer`] and [`Assembler`] hold the data, and [`SendCredit`] and [`RecvCredit`] track the
//! windows. They work on byte ranges, and know nothing of packets, time or FIN.
//!
//! A connection changes them only through the private `Sender` and `Receiver`, each of which owns one
//! direction of its stream.

#[cfg_attr(not(fuzzing), expect(unreachable_pub, reason = "`fuzzing` exports it"))]
pub(crate) mod assembler;
pub(crate) mod budget;
mod chunks;
mod credit;
pub(crate) mod half;
mod receiver;
mod send_buffer;
mod sender;
mod slab_refs;
mod store;
mod wake;

pub(crate) use assembler::Assembler;
pub(crate) use credit::{RecvCredit, SendCredit};
pub(crate) use half::{RecvHalf, SendHalf};
pub(crate) use receiver::{NoData, ReceiveConditions, Receiver, Refusal, Truncation};
pub(crate) use receiver::{SMALL_WINDOW, first_window};
pub(crate) use send_buffer::SendBuffer;
pub(crate) use sender::{Next, SendConditions, Sender, Source, Unwritten};
pub(crate) use wake::Wake;
