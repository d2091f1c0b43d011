//! Sends a datagram from several buffers without copying them (scatter-gather I/O).

use std::io::IoSlice;

use aqueduct_proto::wire::Transmit;

use super::UdpIo;

/// The most slices in one datagram, including the header. If there are more, the slices are so
/// short that copying them is cheaper.
const SLICES_MAX: usize = 8;

impl<W> UdpIo<W> {
    /// Sends a header and its payload as one datagram. Returns false on any failure. The caller
    /// then falls back to [`UdpIo::send`], which handles each kind of error.
    pub(crate) fn gather<'p>(
        &self,
        to: &Transmit,
        header: &'p [u8],
        payload: impl Iterator<Item = &'p [u8]>,
    ) -> bool {
        let (mut slices, mut count) = ([IoSlice::new(header); SLICES_MAX], 1);
        for chunk in payload {
            let Some(slice) = slices.get_mut(count) else {
                return false;
            };
            (*slice, count) = (IoSlice::new(chunk), count + 1);
        }
        let (to, socket) = (self.with_needed_source(to), self.read_socket());
        socket
            .as_ref()
            .is_some_and(|socket| socket.gather(&to, &slices[..count]))
    }
}
