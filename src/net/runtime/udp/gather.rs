//! One datagram from several places in memory (`wire/transmit/hollow.rs`).

use std::io::IoSlice;

use aqueduct_proto::wire::Transmit;

use super::UdpIo;

/// Slices of one datagram, its header among them; more are short, and cheaper to copy.
const SLICES_MAX: usize = 8;

impl<W> UdpIo<W> {
    /// Sends a header and its payload as one datagram. False if nothing has left, for whatever reason: [`UdpIo::send`] knows what
    /// to do about each.
    pub(crate) fn gather<'p>(
        &self,
        to: &Transmit,
        header: &'p [u8],
        payload: impl Iterator<Item = &'p [u8]>,
    ) -> bool {
        let (mut slices, mut count) = ([IoSlice::new(header); SLICES_MAX], 1);
        for piece in payload {
            let Some(slice) = slices.get_mut(count) else {
                return false;
            };
            (*slice, count) = (IoSlice::new(piece), count + 1);
        }
        let (to, socket) = (self.addressed(to), self.read_socket());
        socket
            .as_ref()
            .is_some_and(|socket| socket.gather(&to, &slices[..count]))
    }
}
