//! Combines the symbols of overlapping windows, and restores the bytes that they determine.
//!
//! Each column of the stream is solved on its own, so a gap costs no symbol for its alignment.

use std::collections::VecDeque;
use std::ops::Range;

use super::field::{self, Equation, ROW_BYTES, Row, UNKNOWNS_MAX};
use super::{SlidingRepair, WINDOW_BYTES_MAX, column_of};
use crate::stream::Assembler;
use crate::wire::{Offset, len_u64, range_len};

/// The most symbols that are kept. The oldest packets make room for new ones.
const SYMBOLS_HELD_MAX: usize = 128;
/// The most packets that are kept.
const PACKETS_HELD_MAX: usize = 32;

/// The repair packets whose windows still have gaps.
#[derive(Debug, Default)]
pub struct SlidingDecoder {
    repairs: VecDeque<SlidingRepair>,
}

impl SlidingDecoder {
    /// Keeps a packet, and drops those that are far from it or exceed the limits.
    pub fn add(&mut self, repair: SlidingRepair) {
        let distance = |it: &SlidingRepair| it.window.end.get().abs_diff(repair.window.end.get());
        self.repairs
            .retain(|it| distance(it) <= len_u64(WINDOW_BYTES_MAX));
        while self.repairs.len() >= PACKETS_HELD_MAX
            || self.symbols() + repair.symbols.len() > SYMBOLS_HELD_MAX
        {
            self.repairs.pop_front();
        }
        self.repairs.push_back(repair);
    }

    /// Drops the packets whose windows are complete.
    pub fn forget_complete(&mut self, stream: &Assembler) {
        self.repairs.retain(|it| !stream.has_received(it.window()));
    }

    /// Returns whether there are enough symbols for [`Self::decode`] to be worth its time.
    pub fn is_ready(&self, stream: &Assembler) -> bool {
        self.span().and_then(|it| self.gaps(it, stream)).is_some()
    }

    /// Returns the start and the bytes of all windows, if the symbols determine every missing byte.
    pub fn decode(&self, stream: &Assembler) -> Option<(Offset, Vec<u8>)> {
        let span = self.span()?;
        let gaps = self.gaps(span.clone(), stream)?;
        let mut bytes = known_bytes(span.clone(), &gaps, stream);
        let residues = self.residues(span.start, &bytes);
        for columns in self.alike_columns(&gaps) {
            let missing = gaps.iter().flat_map(|it| it.start.get()..it.end.get());
            let missing = missing
                .map(Offset::new)
                .filter(|it| column_of(*it) == columns.start);
            let unknown = Vec::from_iter(missing);
            if unknown.len() > UNKNOWNS_MAX {
                return None;
            }
            let rows = field::solve(self.equations(&unknown, &residues), unknown.len())?;
            for (at, row) in unknown.iter().zip(rows) {
                bytes[at.len_since(span.start)..][..columns.len()]
                    .copy_from_slice(&row[columns.clone()]);
            }
        }
        Some((span.start, bytes))
    }

    /// Returns the bytes of memory held.
    pub fn memory(&self) -> usize {
        self.repairs.capacity() * size_of::<SlidingRepair>() + self.symbols() * ROW_BYTES
    }

    fn symbols(&self) -> usize {
        self.repairs.iter().map(|it| it.symbols.len()).sum()
    }

    fn span(&self) -> Option<Range<Offset>> {
        let windows = self.repairs.iter().map(SlidingRepair::window);
        windows.reduce(|all, it| all.start.min(it.start)..all.end.max(it.end))
    }

    /// Returns the parts of `span` that are unknown, or `None` if they are too long to restore.
    fn gaps(&self, span: Range<Offset>, stream: &Assembler) -> Option<Vec<Range<Offset>>> {
        let mut room = self.symbols().min(UNKNOWNS_MAX) * ROW_BYTES;
        let fit = |gap| {
            room = room.checked_sub(range_len(&gap))?;
            Some(gap)
        };
        stream.not_held(span).map(fit).collect()
    }

    /// Returns all symbols without the share of the `known` bytes, which begin at `start`.
    fn residues(&self, start: Offset, known: &[u8]) -> Vec<Row> {
        Vec::from_iter(self.repairs.iter().flat_map(|it| {
            let mut sums =
                it.sums(&known[it.window.start.len_since(start)..it.window.end.len_since(start)]);
            for (sum, symbol) in sums.iter_mut().zip(&it.symbols) {
                field::add(sum, symbol);
            }
            sums
        }))
    }

    /// Returns the runs of columns that have the same equations. A run ends at each edge of a gap,
    /// and at each edge of a window within a gap.
    fn alike_columns(&self, gaps: &[Range<Offset>]) -> Vec<Range<usize>> {
        let windows = self
            .repairs
            .iter()
            .flat_map(|it| [it.window.start, it.window.end]);
        let edges = windows
            .filter(|edge| gaps.iter().any(|it| it.contains(edge)))
            .chain(gaps.iter().flat_map(|it| [it.start, it.end]));
        let mut edges = Vec::from_iter(edges.map(column_of).chain([0, ROW_BYTES]));
        edges.sort_unstable();
        edges.dedup();
        Vec::from_iter(edges.windows(2).map(|it| it[0]..it[1]))
    }

    fn equations(&self, unknown: &[Offset], residues: &[Row]) -> Vec<Equation> {
        let symbols = self
            .repairs
            .iter()
            .flat_map(|it| (0..it.symbols.len()).map(move |index| (it, index)));
        Vec::from_iter(symbols.zip(residues).map(|((repair, symbol), residue)| {
            let mut equation = [0; size_of::<Equation>()];
            for (weight, at) in equation.iter_mut().zip(unknown) {
                *weight = repair.weight(symbol, *at);
            }
            equation[UNKNOWNS_MAX..].copy_from_slice(residue);
            equation
        }))
    }
}

/// Returns the bytes of `span`, with zeros in its `gaps`.
fn known_bytes(span: Range<Offset>, gaps: &[Range<Offset>], stream: &Assembler) -> Vec<u8> {
    let (mut bytes, mut from) = (vec![0; range_len(&span)], span.start);
    for gap in gaps.iter().chain([&(span.end..span.end)]) {
        if from < gap.start {
            stream.copy_held(
                from,
                &mut bytes[from.len_since(span.start)..gap.start.len_since(span.start)],
            );
        }
        from = gap.end;
    }
    bytes
}
