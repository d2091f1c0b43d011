//! Implements the `futures-io` traits for the async [`Stream`].

use std::io::{self, IoSlice, IoSliceMut};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_io::{AsyncRead, AsyncWrite};

use super::Stream;
use crate::copy::{read_rest, read_step};

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_read_vectored(cx, &mut [IoSliceMut::new(buf)])
    }

    fn poll_read_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
    ) -> Poll<io::Result<usize>> {
        let first = self.poll_reading(cx, |connection| read_step(connection, bufs, 0));
        first.map_ok(|first| read_rest(self.conn(), bufs, first))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_in(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored_in(cx, bufs)
    }

    /// Sends small writes that are being coalesced. It does not wait for their delivery.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush_in()
    }

    /// Shuts down writing, so that a FIN follows the written data. It does not wait for delivery.
    fn poll_close(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.shutdown_write())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::Pin;

    use futures_io::{AsyncRead, AsyncWrite};

    use super::*;
    use crate::tokio::Listener;

    #[tokio::test]
    async fn futures_io_transfers_data_then_eof() {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let mut client = Stream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        let parts = [IoSlice::new(b"over "), IoSlice::new(b"the valley")];
        let written =
            poll_fn(|cx| AsyncWrite::poll_write_vectored(Pin::new(&mut client), cx, &parts)).await;
        assert_eq!(written.unwrap(), 15);
        poll_fn(|cx| AsyncWrite::poll_flush(Pin::new(&mut client), cx))
            .await
            .unwrap();
        poll_fn(|cx| AsyncWrite::poll_close(Pin::new(&mut client), cx))
            .await
            .unwrap();
        let mut got: Vec<u8> = Vec::new();
        loop {
            let mut buf = [0; 4];
            let len = poll_fn(|cx| AsyncRead::poll_read(Pin::new(&mut server), cx, &mut buf)).await;
            match len.unwrap() {
                0 => break,
                len => got.extend(&buf[..len]),
            }
        }
        assert_eq!(got, b"over the valley");
    }
}
