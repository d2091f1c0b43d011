//! Finds the missing symbols from the cells, once all known bytes have been removed from those.
//!
//! *Peeling* takes one cell with a single unknown after the other. Gaussian elimination solves what
//! that leaves, if it is little.

use super::{Block, ELIMINATED_MAX, SYMBOL_BYTES, Symbol, xor};

const WEIGHT_BYTES: usize = ELIMINATED_MAX / 8;
/// One bit for each unknown, followed by the sum of those whose bit is set.
type Equation = [u8; WEIGHT_BYTES + SYMBOL_BYTES];

/// Returns the values of the `unknown` symbols, or `None` if the cells do not determine them all.
/// `is_valid` says which cells have arrived.
pub(super) fn solve(
    block: &Block,
    cells: &mut [Symbol],
    is_valid: &[bool],
    unknown: &[usize],
) -> Option<Vec<Symbol>> {
    let mut values = peel(block, cells, is_valid, unknown);
    let left = unknown.iter().zip(&values).filter(|it| it.1.is_none());
    let left = Vec::from_iter(left.map(|it| *it.0));
    let solved = eliminate(block, cells, is_valid, &left)?;
    for (slot, value) in values.iter_mut().filter(|it| it.is_none()).zip(solved) {
        *slot = Some(value);
    }
    values.into_iter().collect()
}

fn peel(
    block: &Block,
    cells: &mut [Symbol],
    is_valid: &[bool],
    unknown: &[usize],
) -> Vec<Option<Symbol>> {
    // For each cell, the number of its unknowns and the XOR of their positions in `unknown`.
    let mut contents = vec![(0_usize, 0); cells.len()];
    for (position, symbol) in unknown.iter().enumerate() {
        block.visit_cells(*symbol, |cell| {
            contents[cell] = (contents[cell].0 + 1, contents[cell].1 ^ position);
        });
    }
    let mut values = vec![None; unknown.len()];
    let mut candidates = Vec::from_iter(0..cells.len());
    while let Some(cell) = candidates.pop() {
        let ((1, position), true) = (contents[cell], is_valid[cell]) else {
            continue;
        };
        let (symbol, value) = (unknown[position], cells[cell]);
        values[position] = Some(value);
        block.visit_cells(symbol, |other| {
            xor(&mut cells[other], &value);
            contents[other] = (contents[other].0 - 1, contents[other].1 ^ position);
            candidates.push(other);
        });
    }
    values
}

fn eliminate(
    block: &Block,
    cells: &[Symbol],
    is_valid: &[bool],
    unknown: &[usize],
) -> Option<Vec<Symbol>> {
    if unknown.len() > ELIMINATED_MAX {
        return None;
    }
    let mut equations = equations(block, cells, is_valid, unknown);
    for column in 0..unknown.len() {
        let has_unknown = |it: &Equation| it[column / 8] >> (column % 8) & 1 == 1;
        let row = column + equations.get(column..)?.iter().position(has_unknown)?;
        equations.swap(column, row);
        let pivot = equations[column];
        (equations.iter_mut().filter(|it| has_unknown(it))).for_each(|it| xor(it, &pivot));
        equations[column] = pivot;
    }
    let sums = equations.iter().take(unknown.len());
    sums.map(|it| it.last_chunk().copied()).collect()
}

/// Returns an equation for each valid cell that contains an unknown.
fn equations(
    block: &Block,
    cells: &[Symbol],
    is_valid: &[bool],
    unknown: &[usize],
) -> Vec<Equation> {
    let (mut equations, mut rows) = (Vec::new(), vec![None; cells.len()]);
    for (column, symbol) in unknown.iter().enumerate() {
        block.visit_cells(*symbol, |cell| {
            if is_valid[cell] {
                let row = *rows[cell].get_or_insert_with(|| {
                    let mut equation: Equation = [0; size_of::<Equation>()];
                    equation[WEIGHT_BYTES..].copy_from_slice(&cells[cell]);
                    equations.push(equation);
                    equations.len() - 1
                });
                equations[row][column / 8] |= 1 << (column % 8);
            }
        });
    }
    equations
}
