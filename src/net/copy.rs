//! Copies between the application's buffers and a connection, in bounded steps.
//!
//! A copy holds the connection's lock. If the event loop needs that lock, every other connection of
//! the shard waits too. So one step copies at most [`STEP_MAX`] bytes. A write also touches the
//! pages of its source before it takes the lock, because they may have to be read from disk.

use std::io::{IoSlice, IoSliceMut};

use aqueduct_proto::connection::{Connection, ReadError, WriteError};

use crate::runtime::ConnectionRef;

/// The most bytes that are copied with the lock held. That takes some tens of microseconds.
pub(crate) const STEP_MAX: usize = 256 << 10;
const PAGE: usize = 4 << 10;

/// One step of a write, which copies at most `STEP_MAX` bytes with the connection locked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteStep<'a> {
    bufs: &'a [IoSlice<'a>],
    from: usize,
}

impl<'a> WriteStep<'a> {
    /// Prepares to write `bufs`, starting at the byte offset `from`. The caller must not hold the
    /// connection's lock.
    #[inline]
    pub(crate) fn new(conn: &ConnectionRef, bufs: &'a [IoSlice<'a>], from: usize) -> Self {
        let step = WriteStep { bufs, from };
        let len = match step.only_chunk() {
            Some(chunk) => touch(chunk),
            None => step.chunks().map(touch).sum(),
        };
        if len == STEP_MAX {
            conn.let_others_lock();
        }
        step
    }

    /// Returns the data of this step if it comes from a single buffer.
    fn only_chunk(self) -> Option<&'a [u8]> {
        let [buf] = self.bufs else { return None };
        let rest = buf.get(self.from..)?;
        Some(&rest[..rest.len().min(STEP_MAX)])
    }

    fn chunks(self) -> impl Iterator<Item = &'a [u8]> {
        let (mut skip, mut left) = (self.from, STEP_MAX);
        let chunks = self.bufs.iter().map(move |buf| {
            let start = skip.min(buf.len());
            let len = left.min(buf.len() - start);
            (skip, left) = (skip - start, left - len);
            &buf[start..start + len]
        });
        chunks.filter(|chunk| !chunk.is_empty())
    }

    /// Writes as much as fits in the send buffer. Returns an error only if no bytes were accepted.
    #[inline]
    pub(crate) fn write(self, connection: &mut Connection) -> Result<usize, WriteError> {
        match self.only_chunk() {
            Some(chunk) => connection.write(chunk),
            None => self.write_chunks(connection),
        }
    }

    fn write_chunks(self, connection: &mut Connection) -> Result<usize, WriteError> {
        let mut taken = 0;
        for chunk in self.chunks() {
            match connection.write(chunk) {
                Ok(len) => {
                    taken += len;
                    if len < chunk.len() {
                        break;
                    }
                }
                Err(_) if taken > 0 => break,
                Err(error) => return Err(error),
            }
        }
        if taken == 0 {
            return connection.write(&[]);
        }
        Ok(taken)
    }

    /// Like `write`, for a step after the first. If the connection has failed, this returns 0, so
    /// that the application's next call reports the error.
    pub(crate) fn write_more(self, connection: &mut Connection) -> Result<usize, WriteError> {
        match connection.is_failed() {
            true => Ok(0),
            false => self.write(connection),
        }
    }
}

/// Reads a byte of each page of `chunk`, and returns the chunk's length.
fn touch(chunk: &[u8]) -> usize {
    for page in chunk.chunks(PAGE) {
        std::hint::black_box(page[0]);
    }
    std::hint::black_box(chunk.last().copied());
    chunk.len()
}

/// Reads up to [`STEP_MAX`] bytes into `bufs`, starting at offset `from`.
pub(crate) fn read_step(
    connection: &mut Connection,
    bufs: &mut [IoSliceMut<'_>],
    mut from: usize,
) -> Result<usize, ReadError> {
    let (is_first, mut filled) = (from == 0, 0);
    for buf in bufs {
        let start = from.min(buf.len());
        let end = buf.len().min(start + STEP_MAX - filled);
        from -= start;
        if start == end {
            continue;
        }
        // Reading an empty connection could consume its error, which is reported only once. This
        // call already has data to return, so leave any error to the next call.
        if !(is_first && filled == 0) && connection.unread() == 0 {
            break;
        }
        let len = connection.read(&mut buf[start..end])?;
        filled += len;
        if len < end - start {
            break;
        }
    }
    Ok(filled)
}

/// Continues a read while data is available. `first` is the number of bytes that its first step
/// returned.
pub(crate) fn read_rest(conn: &ConnectionRef, bufs: &mut [IoSliceMut<'_>], first: usize) -> usize {
    let (mut total, mut last) = (first, first);
    while last == STEP_MAX {
        conn.let_others_lock();
        last = conn.with(|state, _| read_step(state.connection(), bufs, total).unwrap_or(0));
        total += last;
    }
    total
}

/// Continues a write until the send buffer is full. `first` is the number of bytes that its first
/// step accepted.
#[cfg(any(feature = "tokio", all(feature = "mio", target_os = "linux")))]
#[inline]
pub(crate) fn write_rest(conn: &ConnectionRef, bufs: &[IoSlice<'_>], first: usize) -> usize {
    let (mut total, mut last) = (first, first);
    while last == STEP_MAX {
        let step = WriteStep::new(conn, bufs, total);
        last = conn.with(|state, _| step.write_more(state.connection()).unwrap_or(0));
        total += last;
    }
    total
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use aqueduct_proto::config::Config;
    use aqueduct_testkit::random::Random;

    use super::*;
    use crate::{Delivered, Endpoint, Stream};

    #[test]
    fn large_reads_and_writes_are_copied_in_bounded_chunks() {
        const LEN: usize = 3 * STEP_MAX + 17;
        let config = Config::new().with_receive_window(4 << 20);
        let endpoint = Endpoint::builder().config(config).bind("127.0.0.1:0");
        let listener = endpoint.unwrap().listen().unwrap();
        let mut client = Stream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let data = Random::new(30).bytes(LEN);

        let (head, tail) = data.split_at(1_000);
        let source = [IoSlice::new(head), IoSlice::new(&[]), IoSlice::new(tail)];
        let step = WriteStep::new(client.conn(), &source, 0);
        let first = client
            .conn()
            .with(|state, _| step.write(state.connection()));
        assert_eq!(first, Ok(STEP_MAX));
        assert_eq!(client.write(&data[STEP_MAX..]).unwrap(), LEN - STEP_MAX);
        let timeout = std::time::Duration::from_secs(60);
        client.wait_delivered(Delivered::Acked, timeout).unwrap();

        let mut received = vec![0; LEN + 1];
        let (head, tail) = received.split_at_mut(1_000);
        let mut target = [IoSliceMut::new(head), IoSliceMut::new(tail)];
        let conn = server.conn();
        let first = conn.with(|state, _| read_step(state.connection(), &mut target, 0));
        assert_eq!(first, Ok(STEP_MAX));
        let rest = server.read(&mut received[STEP_MAX..]).unwrap();
        assert_eq!(rest, LEN - STEP_MAX);
        assert!(received[..LEN] == data);
    }
}
