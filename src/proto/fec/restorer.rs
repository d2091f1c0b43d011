//! The receiver's side of all codes: keeps the symbols, and limits the time spent on decoding.

use std::ops::Range;
use std::time::Duration;

use super::format::{self, COPY, MARK, SLIDING, SPARSE};
use super::sparse::{SparseDecoder, SparseRepair};
use super::{SlidingDecoder, SlidingRepair};
use crate::limits::REPAIR_DECODES_PER_SECOND;
use crate::stream::Assembler;
use crate::time::Time;
use crate::wire::{Offset, len_u64, range_len};

/// A burst may do as much decoding as the limit allows in this much time.
const DECODE_BURST: Duration = Duration::from_millis(100);
/// A long block counts as one more decoding for each this many bytes.
const BYTES_PER_DECODE: usize = 2 << 20;

/// This much repair is kept even with a smaller receive window. It suffices for any short block.
const HELD_BYTES_MIN: u64 = 40 << 10;

/// A valid repair packet.
#[derive(Debug)]
pub(crate) enum Incoming<'d> {
    /// The bytes of the stream from this offset on, uncoded.
    Copy(Offset, &'d [u8]),
    Sliding(SlidingRepair),
    Sparse(SparseRepair<'d>),
    /// A notice, or a packet with another code. It is acknowledged and not used.
    Unknown,
}

impl<'d> Incoming<'d> {
    /// Parses the `offset` field and payload of a marked DGRAM.
    pub(crate) fn parse(id: u64, payload: &'d [u8]) -> Option<Self> {
        match format::split(payload)? {
            ([len, COPY, key], data) => (len > 0 && key == 0 && data.len() == usize::from(len))
                .then_some(Incoming::Copy(Offset::new(id & !MARK), data)),
            ([_, SLIDING, _], _) => SlidingRepair::parse(id, payload).map(Incoming::Sliding),
            ([_, SPARSE, _], _) => SparseRepair::parse(id, payload).map(Incoming::Sparse),
            _ => Some(Incoming::Unknown),
        }
    }

    /// Returns the range of the stream that the packet protects.
    pub(crate) fn range(&self) -> Range<Offset> {
        match self {
            Incoming::Copy(start, data) => *start..start.plus_len(data.len()),
            Incoming::Sliding(it) => it.window(),
            Incoming::Sparse(it) => it.range(),
            Incoming::Unknown => Range::default(),
        }
    }
}

/// The symbols that have not restored anything yet.
#[derive(Debug, Default)]
pub(crate) struct Restorer {
    sparse: SparseDecoder,
    sliding: SlidingDecoder,
    limit: DecodeLimit,
}

/// A virtual clock. Each decoding advances it, so after a burst it is ahead of the real time.
#[derive(Debug, Default)]
struct DecodeLimit(Time);

impl DecodeLimit {
    /// Counts the decoding of a range of the stream, unless it would exceed the limit.
    fn admits(&mut self, now: Time, range: Range<Offset>) -> bool {
        let is_admitted = self.0 - now <= DECODE_BURST;
        if is_admitted {
            let count = u32::try_from(1 + range_len(&range) / BYTES_PER_DECODE).unwrap_or(u32::MAX);
            self.0 = self.0.max(now) + Duration::from_secs(1) / REPAIR_DECODES_PER_SECOND * count;
        }
        is_admitted
    }
}

impl Restorer {
    /// Adds a packet's symbols. Returns the start and the bytes of each range that they restore.
    /// `window` is the receive window, which also bounds the symbols that are kept.
    pub(crate) fn add(
        &mut self,
        now: Time,
        repair: Incoming<'_>,
        stream: &Assembler,
        window: u64,
    ) -> Option<Vec<(Offset, Vec<u8>)>> {
        match repair {
            Incoming::Sparse(repair) => {
                self.sparse.add(&repair);
                if len_u64(self.sparse.memory()) > window.max(HELD_BYTES_MIN) {
                    self.sparse = SparseDecoder::default();
                }
                let may_decode =
                    self.sparse.is_ready(stream) && self.limit.admits(now, self.sparse.range());
                may_decode.then(|| self.sparse.decode(stream))?
            }
            Incoming::Sliding(repair) => {
                let window = repair.window();
                self.sliding.forget_complete(stream);
                self.sliding.add(repair);
                let may_decode = self.sliding.is_ready(stream) && self.limit.admits(now, window);
                Some(vec![may_decode.then(|| self.sliding.decode(stream))??])
            }
            Incoming::Copy(..) | Incoming::Unknown => None,
        }
    }

    /// Returns the bytes of memory held.
    pub(crate) fn memory(&self) -> usize {
        self.sparse.memory() + self.sliding.memory()
    }
}
