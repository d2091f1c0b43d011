//! The receiver's side of both codes: keeps the symbols, and limits the time spent on decoding.

use std::ops::Range;
use std::time::Duration;

use super::{Decoder, Repair, SlidingDecoder, SlidingRepair};
use crate::limits::REPAIR_DECODES_PER_SECOND;
use crate::stream::Assembler;
use crate::time::Time;
use crate::wire::Offset;

/// A burst may do as much decoding as the limit allows in this much time.
const DECODE_BURST: Duration = Duration::from_millis(100);

/// A valid repair packet of either code.
#[derive(Debug)]
pub(crate) enum Incoming<'d> {
    Block(Repair<'d>),
    Sliding(SlidingRepair),
}

impl Incoming<'_> {
    /// Returns the range of the stream that the packet protects.
    pub(crate) fn range(&self) -> Range<Offset> {
        match self {
            Incoming::Block(it) => it.block().start()..it.block().end(),
            Incoming::Sliding(it) => it.window(),
        }
    }

    /// Returns the bytes of that range, if the packet carries them uncoded.
    pub(crate) fn copy(&self) -> Option<&[u8]> {
        match self {
            Incoming::Block(it) => it.copy(),
            Incoming::Sliding(_) => None,
        }
    }
}

/// The symbols that have not restored anything yet.
#[derive(Debug, Default)]
pub(crate) struct Restorer {
    block: Option<Decoder>,
    sliding: SlidingDecoder,
    limit: DecodeLimit,
}

/// A virtual clock. Each decoding advances it, so after a burst it is ahead of the real time.
#[derive(Debug, Default)]
struct DecodeLimit(Time);

impl DecodeLimit {
    /// Counts a decoding, unless it would exceed the limit.
    fn admits(&mut self, now: Time) -> bool {
        let is_admitted = self.0 - now <= DECODE_BURST;
        if is_admitted {
            self.0 = self.0.max(now) + Duration::from_secs(1) / REPAIR_DECODES_PER_SECOND;
        }
        is_admitted
    }
}

impl Restorer {
    /// Adds a packet's symbols. Returns a start and the bytes from there, if that fills a gap.
    pub(crate) fn add(
        &mut self,
        now: Time,
        repair: Incoming<'_>,
        stream: &Assembler,
    ) -> Option<(Offset, Vec<u8>)> {
        match repair {
            Incoming::Block(repair) => self.add_to_block(now, &repair, stream),
            Incoming::Sliding(repair) => {
                self.sliding.forget_complete(stream);
                self.sliding.add(repair);
                let may_decode = self.sliding.is_ready(stream) && self.limit.admits(now);
                may_decode.then(|| self.sliding.decode(stream))?
            }
        }
    }

    fn add_to_block(
        &mut self,
        now: Time,
        repair: &Repair<'_>,
        stream: &Assembler,
    ) -> Option<(Offset, Vec<u8>)> {
        // The packets of one block are sent close together, so only the newest block is kept.
        let block = repair.block();
        self.block.take_if(|it| it.block().start() < block.start());
        self.block
            .get_or_insert_with(|| Decoder::new(block))
            .add(repair);
        let ready = self
            .block
            .take_if(|it| it.is_ready(stream) && self.limit.admits(now));
        let bytes = ready.filter(|it| it.block() == block)?.decode(stream)?;
        Some((block.start(), bytes))
    }

    /// Returns the bytes of memory held.
    pub(crate) fn memory(&self) -> usize {
        self.block.as_ref().map_or(0, Decoder::memory) + self.sliding.memory()
    }
}
