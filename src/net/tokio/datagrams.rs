//! Unreliable datagrams on an async stream's connection.

use std::io;
use std::time::Duration;

use aqueduct_proto::connection::DatagramError;
use aqueduct_proto::error::CloseReason;

use super::Stream;
use crate::datagrams::copy;
use crate::error::{blocked_error, datagram_error};
use crate::runtime::Side;

impl Stream {
    /// Sends an unreliable datagram without waiting. See [`crate::Stream::send_datagram`].
    ///
    /// ```
    /// # use aqueduct_net as aqueduct;
    /// use aqueduct::tokio::{Listener, Stream};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> std::io::Result<()> {
    /// let listener = Listener::bind("127.0.0.1:0").await?;
    /// let stream = Stream::connect(listener.local_addr()?).await?;
    /// let (peer, _) = listener.accept().await?;
    ///
    /// stream.send_datagram(b"position 7")?;
    /// let mut buf = [0; 1200];
    /// let len = peer.recv_datagram(&mut buf).await?;
    /// assert_eq!(&buf[..len], b"position 7");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` above [`Stream::datagram_len_max`], `Unsupported` if the peer accepts no
    /// datagrams, and `NotConnected` after a write shutdown or close.
    pub fn send_datagram(&self, data: &[u8]) -> io::Result<()> {
        self.blocking().send_datagram(data)
    }

    /// Limits how long a datagram may wait to be sent. See [`crate::Stream::set_datagram_max_age`].
    ///
    /// # Errors
    /// `InvalidInput` if the age is zero.
    pub fn set_datagram_max_age(&self, age: Option<Duration>) -> io::Result<()> {
        self.blocking().set_datagram_max_age(age)
    }

    /// Returns the value set by [`Stream::set_datagram_max_age`].
    ///
    /// # Errors
    /// Never fails.
    pub fn datagram_max_age(&self) -> io::Result<Option<Duration>> {
        self.blocking().datagram_max_age()
    }

    /// Receives a datagram and returns the number of bytes copied. Excess bytes are discarded.
    ///
    /// Each datagram goes to one waiting task. A full queue drops its oldest datagram.
    ///
    /// # Errors
    /// `NotConnected` if the peer has shut down writing or the connection is closed.
    ///
    /// # Cancel safety
    /// Cancelling loses no datagram.
    pub async fn recv_datagram(&self, buf: &mut [u8]) -> io::Result<usize> {
        tokio::task::coop::consume_budget().await;
        let conn = self.conn();
        let received = conn
            .wait_on([Side::Read], |state| {
                match state.connection().recv_datagram() {
                    Err(DatagramError::Blocked) => None,
                    outcome => Some(outcome),
                }
            })
            .await;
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
        let received = self
            .conn()
            .try_on(|state| match state.connection().recv_datagram() {
                Err(DatagramError::Blocked) => None,
                outcome => Some(outcome),
            });
        let data = received
            .map_err(|blocked| blocked_error(self.conn().peer, blocked))?
            .map_err(|error| datagram_error(self.conn().peer, error))?;
        Ok(copy(&data, buf))
    }

    /// Returns the current datagram size limit. See [`crate::Stream::datagram_len_max`].
    pub fn datagram_len_max(&self) -> Option<usize> {
        self.blocking().datagram_len_max()
    }

    /// Returns why the connection failed, if it has. The next read or write still reports the
    /// error.
    pub fn failure(&self) -> Option<CloseReason> {
        self.blocking().failure()
    }
}
