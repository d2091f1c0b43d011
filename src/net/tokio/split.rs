//! The borrowed halves of a split stream, and the methods that they share with the owned halves.

use tokio::io::{AsyncRead, AsyncWrite};

use super::Stream;

/// Implements the methods of a borrowed or owned read half, which must have a `stream` field.
macro_rules! reading_half {
    ($half:ty) => {
        impl $half {
            /// Copies received data into `buf` without consuming it.
            ///
            /// # Errors
            /// The same as for a read.
            ///
            /// # Cancel safety
            /// This method is cancel safe.
            pub async fn peek(&mut self, buf: &mut [u8]) -> std::io::Result<usize> {
                self.stream.peek(buf).await
            }

            /// Polls for data and appends it to `buf` without consuming it. Returns the number of
            /// bytes.
            ///
            /// # Errors
            /// The same as for a read.
            pub fn poll_peek(
                &mut self,
                cx: &mut std::task::Context<'_>,
                buf: &mut tokio::io::ReadBuf<'_>,
            ) -> std::task::Poll<std::io::Result<usize>> {
                self.stream.poll_peek(cx, buf)
            }

            /// Waits for any of the requested readiness states.
            ///
            /// Readiness can be spurious, and persists until an operation returns `WouldBlock`.
            ///
            /// # Errors
            /// If the event loop has stopped.
            ///
            /// # Cancel safety
            /// This method is cancel safe.
            pub async fn ready(
                &self,
                interest: tokio::io::Interest,
            ) -> std::io::Result<tokio::io::Ready> {
                self.stream.ready(interest).await
            }

            /// Waits until the stream may be readable.
            ///
            /// # Errors
            /// If the event loop has stopped.
            ///
            /// # Cancel safety
            /// This method is cancel safe.
            pub async fn readable(&self) -> std::io::Result<()> {
                self.stream.readable().await
            }

            /// Receives an unreliable datagram.
            ///
            /// # Errors
            /// See [`Stream::recv_datagram`](super::Stream::recv_datagram).
            ///
            /// # Cancel safety
            /// Cancelling loses no datagram.
            pub async fn recv_datagram(&self, buf: &mut [u8]) -> std::io::Result<usize> {
                self.stream.recv_datagram(buf).await
            }

            /// Reads available data without waiting.
            ///
            /// # Errors
            /// `WouldBlock` if there is none, or the connection's error.
            pub fn try_read(&self, buf: &mut [u8]) -> std::io::Result<usize> {
                self.stream.try_read(buf)
            }

            /// Like `try_read`, but fills several buffers in order.
            ///
            /// # Errors
            /// As `try_read`.
            pub fn try_read_vectored(
                &self,
                bufs: &mut [std::io::IoSliceMut<'_>],
            ) -> std::io::Result<usize> {
                self.stream.try_read_vectored(bufs)
            }

            /// Like `try_read`, but advances `buf`. Reads at most 16 KiB.
            ///
            /// # Errors
            /// As `try_read`.
            pub fn try_read_buf<B: bytes::BufMut>(&self, buf: &mut B) -> std::io::Result<usize> {
                self.stream.try_read_buf(buf)
            }
        }

        impl AsyncRead for $half {
            fn poll_read(
                self: std::pin::Pin<&mut Self>,
                cx: &mut std::task::Context<'_>,
                buf: &mut tokio::io::ReadBuf<'_>,
            ) -> std::task::Poll<std::io::Result<()>> {
                self.stream.poll_read_in(cx, buf)
            }
        }
    };
}

/// Implements the methods of a borrowed or owned write half, which must have a `stream` field.
macro_rules! writing_half {
    ($half:ty) => {
        impl $half {
            /// Waits for any of the requested readiness states.
            ///
            /// Readiness can be spurious, and persists until an operation returns `WouldBlock`.
            ///
            /// # Errors
            /// If the event loop has stopped.
            ///
            /// # Cancel safety
            /// This method is cancel safe.
            pub async fn ready(
                &self,
                interest: tokio::io::Interest,
            ) -> std::io::Result<tokio::io::Ready> {
                self.stream.ready(interest).await
            }

            /// Waits until the stream may be writable.
            ///
            /// # Errors
            /// If the event loop has stopped.
            ///
            /// # Cancel safety
            /// This method is cancel safe.
            pub async fn writable(&self) -> std::io::Result<()> {
                self.stream.writable().await
            }

            /// Sends an unreliable datagram without waiting.
            ///
            /// # Errors
            /// See [`Stream::send_datagram`](super::Stream::send_datagram).
            pub fn send_datagram(&self, data: &[u8]) -> std::io::Result<()> {
                self.stream.send_datagram(data)
            }

            /// Writes as much as fits in the send buffer without waiting.
            ///
            /// # Errors
            /// `WouldBlock` if the buffer is full, or the connection's error.
            pub fn try_write(&self, buf: &[u8]) -> std::io::Result<usize> {
                self.stream.try_write(buf)
            }

            /// Like `try_write`, but writes from several buffers in order.
            ///
            /// # Errors
            /// As `try_write`.
            pub fn try_write_vectored(
                &self,
                bufs: &[std::io::IoSlice<'_>],
            ) -> std::io::Result<usize> {
                self.stream.try_write_vectored(bufs)
            }
        }

        impl AsyncWrite for $half {
            fn poll_write(
                self: std::pin::Pin<&mut Self>,
                cx: &mut std::task::Context<'_>,
                buf: &[u8],
            ) -> std::task::Poll<std::io::Result<usize>> {
                self.stream.poll_write_in(cx, buf)
            }

            fn poll_write_vectored(
                self: std::pin::Pin<&mut Self>,
                cx: &mut std::task::Context<'_>,
                bufs: &[std::io::IoSlice<'_>],
            ) -> std::task::Poll<std::io::Result<usize>> {
                self.stream.poll_write_vectored_in(cx, bufs)
            }

            fn is_write_vectored(&self) -> bool {
                true
            }

            /// Sends small writes that are being coalesced.
            fn poll_flush(
                self: std::pin::Pin<&mut Self>,
                _cx: &mut std::task::Context<'_>,
            ) -> std::task::Poll<std::io::Result<()>> {
                self.stream.poll_flush_in()
            }

            /// Shuts down writing, so that a FIN follows the written data.
            fn poll_shutdown(
                self: std::pin::Pin<&mut Self>,
                _cx: &mut std::task::Context<'_>,
            ) -> std::task::Poll<std::io::Result<()>> {
                std::task::Poll::Ready(self.stream.shutdown_write())
            }
        }
    };
}

/// Implements the methods that all halves have.
macro_rules! any_half {
    ($half:ty) => {
        impl $half {
            /// Returns the address that the peer had when the stream was opened.
            ///
            /// # Errors
            /// `NotConnected` if the connection has failed.
            pub fn peer_addr(&self) -> std::io::Result<std::net::SocketAddr> {
                self.stream.peer_addr()
            }

            /// Returns the local address.
            ///
            /// # Errors
            /// Never fails.
            pub fn local_addr(&self) -> std::io::Result<std::net::SocketAddr> {
                self.stream.local_addr()
            }
        }

        impl AsRef<Stream> for $half {
            fn as_ref(&self) -> &Stream {
                &self.stream
            }
        }
    };
}

pub(super) use {any_half, reading_half, writing_half};

/// The read half returned by [`Stream::split`].
#[derive(Debug)]
pub struct ReadHalf<'s> {
    stream: &'s Stream,
}

/// The write half returned by [`Stream::split`]. Dropping it has no effect.
#[derive(Debug)]
pub struct WriteHalf<'s> {
    stream: &'s Stream,
}

reading_half!(ReadHalf<'_>);
writing_half!(WriteHalf<'_>);
any_half!(ReadHalf<'_>);
any_half!(WriteHalf<'_>);

impl Stream {
    /// Borrows the stream as a read half and a write half that can be used concurrently.
    pub fn split(&mut self) -> (ReadHalf<'_>, WriteHalf<'_>) {
        (ReadHalf { stream: self }, WriteHalf { stream: self })
    }
}
