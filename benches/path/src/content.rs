//! Test data that is a function of a flow's seed and the offset, so that misplaced bytes are found.

/// Fills `buffer` with the content of flow `seed`, starting at `offset`.
pub(crate) fn fill(seed: u64, offset: u64, buffer: &mut [u8]) {
    let skip = (offset % 8) as usize;
    let (head, rest) = buffer.split_at_mut(buffer.len().min(8 - skip));
    head.copy_from_slice(&word(seed, offset / 8).to_le_bytes()[skip..skip + head.len()]);
    // Copy whole words for speed, because both ends share their CPUs with the link emulator.
    let mut index = offset / 8 + 1;
    let mut words = rest.chunks_exact_mut(8);
    for bytes in &mut words {
        bytes.copy_from_slice(&word(seed, index).to_le_bytes());
        index += 1;
    }
    let tail = words.into_remainder();
    tail.copy_from_slice(&word(seed, index).to_le_bytes()[..tail.len()]);
}

/// Verifies received data against the expected content.
#[derive(Debug)]
pub(crate) struct Checker {
    seed: u64,
    offset: u64,
    expected: Vec<u8>,
    wrong: bool,
}

impl Checker {
    pub(crate) fn new(seed: u64) -> Self {
        Checker {
            seed,
            offset: 0,
            expected: Vec::new(),
            wrong: false,
        }
    }

    pub(crate) fn take(&mut self, bytes: &[u8]) {
        self.expected.resize(bytes.len(), 0);
        fill(self.seed, self.offset, &mut self.expected);
        self.wrong |= self.expected != bytes;
        self.offset += bytes.len() as u64;
    }

    /// Returns the number of bytes checked so far.
    pub(crate) fn total(&self) -> u64 {
        self.offset
    }

    pub(crate) fn is_right(&self) -> bool {
        !self.wrong
    }
}

/// Returns the SplitMix64 output number `index` for this seed.
pub(crate) fn word(seed: u64, index: u64) -> u64 {
    let mut z = seed.wrapping_add(index.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15));
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}
