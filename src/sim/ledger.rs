//! Records what each application wrote and read, to verify stream content independently of the
//! protocol code.

use std::collections::{BTreeMap, VecDeque};

use aqueduct_proto::wire::ConnectionId;

/// One direction of a stream: the bytes written, and how many of them the peer has read.
#[derive(Debug, Default)]
pub(super) struct Flow {
    /// The number of bytes that `write` accepted.
    pub(super) written: u64,
    /// The receive window that the writer's side announced in its SYN.
    pub(super) syn_window: u32,
    /// The number of bytes that the peer's application has read.
    pub(super) read: u64,
    /// The bytes written but not yet read. The next read must return a prefix of them.
    pending: VecDeque<u8>,
    /// Whether the reader is gone. Further writes are then counted but not stored.
    is_reader_gone: bool,
    /// Whether the writer has shut down or dropped the stream.
    pub(super) is_finished: bool,
    /// Whether a reset, crash or abort on either side may have truncated the stream.
    pub(super) is_truncated: bool,
    /// Whether the reader saw the end of the stream.
    pub(super) is_end_seen: bool,
    /// The largest packet number that the writer's side sent.
    pub(super) largest_sent: Option<u64>,
}

/// The records of every stream direction (`Flow`) in a simulation, indexed by the writer's
/// connection ID.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    flows: Vec<Flow>,
    by_cid: BTreeMap<u64, usize>,
}

impl Ledger {
    /// Adds the flow that a new connection will write, and returns its index.
    pub(super) fn open(&mut self, cid: ConnectionId) -> usize {
        self.flows.push(Flow::default());
        self.by_cid.insert(cid.get(), self.flows.len() - 1);
        self.flows.len() - 1
    }

    /// Returns the index of the flow written by the connection with this ID.
    pub(super) fn find(&self, cid: ConnectionId) -> Option<usize> {
        self.by_cid.get(&cid.get()).copied()
    }

    pub(super) fn flow(&self, index: usize) -> &Flow {
        &self.flows[index]
    }

    pub(super) fn flow_mut(&mut self, index: usize) -> &mut Flow {
        &mut self.flows[index]
    }

    pub(super) fn flows(&self) -> &[Flow] {
        &self.flows
    }
}

impl Flow {
    /// Records bytes that the application wrote.
    pub(super) fn on_written(&mut self, data: &[u8]) {
        if !self.is_reader_gone {
            self.pending.extend(data);
        }
        self.written += u64::try_from(data.len()).expect("a length");
    }

    /// Checks and consumes bytes that the peer's application read.
    pub(super) fn on_read(&mut self, data: &[u8]) -> Result<(), String> {
        self.check(data)?;
        self.pending.drain(..data.len());
        self.read += u64::try_from(data.len()).expect("a length");
        Ok(())
    }

    /// Checks that `data` matches the next unread bytes, without consuming them.
    pub(super) fn check(&self, data: &[u8]) -> Result<(), String> {
        if data.len() > self.pending.len() {
            let (read, written) = (self.read, self.written);
            return Err(format!(
                "{} bytes read at {read} of {written} written",
                data.len()
            ));
        }
        let (front, back) = self.pending.as_slices();
        let split = data.len().min(front.len());
        if data[..split] == front[..split] && data[split..] == back[..data.len() - split] {
            return Ok(());
        }
        let wrong = data
            .iter()
            .zip(&self.pending)
            .position(|(a, b)| a != b)
            .unwrap_or(0);
        let at = self.read + u64::try_from(wrong).expect("a length");
        Err(format!(
            "byte {at} of the stream differs from what was written"
        ))
    }

    /// Records that the reader saw the end of the stream. Fails unless the writer has finished and
    /// every byte was read.
    pub(super) fn on_end(&mut self) -> Result<(), String> {
        let (read, written) = (self.read, self.written);
        if !self.is_finished || read != written {
            let finished = if self.is_finished {
                "finished"
            } else {
                "unfinished"
            };
            return Err(format!(
                "end of stream after {read} of {written} bytes ({finished})"
            ));
        }
        self.is_end_seen = true;
        self.on_reader_gone();
        Ok(())
    }

    /// Frees the unread bytes, because the peer's application will read no more.
    pub(super) fn on_reader_gone(&mut self) {
        self.is_reader_gone = true;
        self.pending = VecDeque::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_bytes_must_be_read_once_in_order() {
        let mut flow = Flow::default();
        flow.on_written(b"hello ");
        flow.on_written(b"world");
        assert!(flow.check(b"hello world").is_ok());
        assert!(flow.on_read(b"hello").is_ok());
        assert!(flow.on_read(b"hello").is_err(), "twice");
        assert!(flow.on_read(b"world").is_err(), "a byte is missing");
        assert!(flow.on_end().is_err(), "bytes are left");
        assert!(flow.on_read(b" world").is_ok());
        assert!(flow.on_read(b"!").is_err(), "never written");
        assert!(flow.on_end().is_err(), "not finished");
        flow.is_finished = true;
        assert!(flow.on_end().is_ok());
        assert_eq!(
            flow.pending.capacity(),
            0,
            "a finished flow frees its buffer"
        );
    }
}
