//! Applications that cost little CPU time, because they do not generate content.

use aqueduct_sim::{App, Io};

/// Writes this many bytes.
#[derive(Debug)]
pub(crate) struct Source(pub(crate) u64);

impl App for Source {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        static BYTES: [u8; 16 << 10] = [0x5a; 16 << 10];
        while self.0 > 0 {
            match io.write(&BYTES[..self.0.min(BYTES.len() as u64) as usize]) {
                Ok(written) => self.0 -= written as u64,
                Err(_) => return,
            }
        }
    }
}

/// Discards what it reads.
#[derive(Debug)]
pub(crate) struct Sink;

impl App for Sink {
    fn on_wake(&mut self, io: &mut Io<'_>) {
        let mut buffer = [0; 4 << 10];
        while let Ok(1..) = io.read(&mut buffer) {}
    }
}
