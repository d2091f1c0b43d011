//! Unreliable datagrams on a stream's connection, for data that is useless if it arrives late.

use std::io;
use std::time::Duration;

use aqueduct_proto::connection::DatagramError;

use super::Stream;
use super::error::{blocked_error, check_process, datagram_error};
use crate::runtime::Side;

impl Stream {
    /// Sends an unreliable datagram. It arrives whole or not at all, at most once, and in any
    /// order.
    ///
    /// Congestion control applies, but flow control does not. This never blocks: a full queue drops
    /// its oldest datagram ([`Info::datagrams_unsent`](aqueduct_proto::Info::datagrams_unsent)).
    /// On a slow link, that queue can hold seconds of data, unless you set a
    /// [maximum age](Stream::set_datagram_max_age).
    ///
    /// Queued datagrams are sent before the FIN of a shutdown or drop.
    ///
    /// ```
    /// # use aqueduct_net as aqueduct;
    /// use aqueduct::{Listener, Stream};
    ///
    /// let listener = Listener::bind("127.0.0.1:0")?;
    /// let stream = Stream::connect(listener.local_addr()?)?;
    /// let (peer, _) = listener.accept()?;
    ///
    /// stream.send_datagram(b"position 7")?;
    /// let mut buf = [0; 1200];
    /// let len = peer.recv_datagram(&mut buf)?;
    /// assert_eq!(&buf[..len], b"position 7");
    /// # Ok::<(), std::io::Error>(())
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` above [`Stream::datagram_len_max`], `Unsupported` if the peer accepts no
    /// datagrams, and `NotConnected` after a write shutdown or close.
    pub fn send_datagram(&self, data: &[u8]) -> io::Result<()> {
        let conn = self.conn();
        check_process(&conn.shard, conn.peer)?;
        let sent = conn.with(|state, now| state.connection().send_datagram(now, data));
        sent.map_err(|error| datagram_error(self.conn().peer, error))
    }

    /// Limits how long a datagram may wait to be sent. `None`, the default, sets no limit.
    ///
    /// An older datagram is dropped and counted in
    /// [`Info::datagrams_expired`](aqueduct_proto::Info::datagrams_expired). The limit also applies
    /// to those that are queued already. It does not include the time in the network. To keep that
    /// short too, datagrams with a limit pause for a round trip when the RTT has risen by 100 ms
    /// and by half.
    ///
    /// # Errors
    /// `InvalidInput` if the age is zero.
    pub fn set_datagram_max_age(&self, age: Option<Duration>) -> io::Result<()> {
        check_max_age(age)?;
        self.conn()
            .with(|state, _| state.connection().set_datagram_max_age(age));
        Ok(())
    }

    /// Returns the value set by [`Stream::set_datagram_max_age`].
    ///
    /// # Errors
    /// Never fails.
    pub fn datagram_max_age(&self) -> io::Result<Option<Duration>> {
        let conn = self.conn();
        Ok(conn.inspect(|state| state.connection().datagram_max_age()))
    }

    /// Receives a datagram and returns the number of bytes copied. Excess bytes are discarded.
    ///
    /// A full queue drops its oldest datagram
    /// ([`Info::datagrams_unread`](aqueduct_proto::Info::datagrams_unread)).
    ///
    /// # Errors
    /// `NotConnected` if the peer has shut down writing or the connection is closed. The read
    /// timeout and non-blocking mode apply as for a read.
    pub fn recv_datagram(&self, buf: &mut [u8]) -> io::Result<usize> {
        let conn = self.conn();
        let received = conn.block_on(
            Side::Read,
            |options| options.limit(options.read_timeout),
            |state| match state.connection().recv_datagram() {
                Err(DatagramError::Blocked) => None,
                outcome => Some(outcome),
            },
        );
        let data = received
            .map_err(|blocked| blocked_error(conn.peer, blocked))?
            .map_err(|error| datagram_error(self.conn().peer, error))?;
        Ok(copy(&data, buf))
    }

    /// Like [`Stream::recv_datagram`], but does not wait.
    ///
    /// # Errors
    /// `WouldBlock` if none is queued, or `NotConnected` if no more can arrive.
    pub fn try_recv_datagram(&self, buf: &mut [u8]) -> io::Result<usize> {
        check_process(&self.conn().shard, self.conn().peer)?;
        let received = self
            .conn()
            .with(|state, _| state.connection().recv_datagram());
        let data = received.map_err(|error| datagram_error(self.conn().peer, error))?;
        Ok(copy(&data, buf))
    }

    /// Returns the size of the largest datagram that can be sent now.
    ///
    /// It follows the path MTU, and is at least 1,152 bytes unless the peer or the path accepts
    /// less. Trying to send a larger one starts MTU discovery, so a retry may succeed a few RTTs
    /// later. Returns `None` if the peer accepts no datagrams or the connection is closed.
    pub fn datagram_len_max(&self) -> Option<usize> {
        self.conn()
            .inspect(|state| state.connection().datagram_len_max())
    }

    /// Returns what the peer has set with `Config::with_role`.
    #[doc(hidden)]
    pub fn peer_role(&self) -> Option<u8> {
        self.conn().inspect(|state| state.connection().peer_role())
    }
}

pub(super) fn check_max_age(age: Option<Duration>) -> io::Result<()> {
    if age.is_some_and(|it| it.is_zero()) {
        let why = "the maximum age of a datagram cannot be zero";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    Ok(())
}

/// Copies as much of `data` as fits in `buf`, and returns the number of bytes.
pub(super) fn copy(data: &[u8], buf: &mut [u8]) -> usize {
    let len = data.len().min(buf.len());
    buf[..len].copy_from_slice(&data[..len]);
    len
}
