//! Linear algebra over GF(2^8), with the polynomial 0x11D of RFC 8681.
//!
//! Every operation only adds and doubles whole rows, as integers of 128 bits.

pub(super) const ROW_BYTES: usize = 16;
pub(super) type Row = [u8; ROW_BYTES];

/// The most unknown rows in a system of equations. The time to solve it grows with their cube.
pub(super) const UNKNOWNS_MAX: usize = 80;
/// The weights of the unknown rows, followed by their weighted sum.
pub(super) type Equation = [u8; UNKNOWNS_MAX + ROW_BYTES];

/// Replaces each row of `bytes` by a function of it and the same row of `other`.
#[inline]
fn combine<const N: usize>(bytes: &mut [u8; N], other: &[u8; N], map: impl Fn(u128, u128) -> u128) {
    const { assert!(N.is_multiple_of(ROW_BYTES)) };
    let (rows, others) = (bytes.as_chunks_mut().0, other.as_chunks::<ROW_BYTES>().0);
    for (row, other) in rows.iter_mut().zip(others) {
        *row = map(u128::from_ne_bytes(*row), u128::from_ne_bytes(*other)).to_ne_bytes();
    }
}

#[inline]
pub(super) fn add<const N: usize>(sum: &mut [u8; N], term: &[u8; N]) {
    combine(sum, term, |sum, term| sum ^ term);
}

#[inline]
fn double<const N: usize>(bytes: &mut [u8; N]) {
    const LOW_BITS: u128 = u128::MAX / 255;
    combine(bytes, &[0; N], |it, _| {
        (it << 1 & !LOW_BITS) ^ (it >> 7 & LOW_BITS).wrapping_mul(0x1D)
    });
}

fn product<const N: usize>(bytes: &[u8; N], factor: u8) -> [u8; N] {
    let mut sum = [0; N];
    for bit in (0..8).rev() {
        double(&mut sum);
        if factor >> bit & 1 == 1 {
            add(&mut sum, bytes);
        }
    }
    sum
}

/// Returns the 254th power, which is the inverse of any value but zero.
fn inverse(value: u8) -> u8 {
    (0..7).fold(1, |power, _| {
        let next = product(&[power; ROW_BYTES], value);
        product(&next, next[0])[0]
    })
}

/// Returns the sum of each row times its weight.
pub(super) fn weighted_sum(rows: &[Row], weights: &[u8]) -> Row {
    // Rows whose weights share a hexadecimal digit are added first, and multiplied together.
    let mut by_digit = [[Row::default(); 16]; 2];
    for (row, weight) in rows.iter().zip(weights) {
        add(&mut by_digit[0][usize::from(weight >> 4)], row);
        add(&mut by_digit[1][usize::from(weight & 15)], row);
    }
    let mut sum = Row::default();
    for sums in &mut by_digit {
        for bit in [8, 4, 2, 1] {
            double(&mut sum);
            for rest in 0..bit {
                let with_bit = sums[bit + rest];
                add(&mut sum, &with_bit);
                add(&mut sums[rest], &with_bit);
            }
        }
    }
    sum
}

/// Returns the products of an equation with each low and each high hexadecimal digit.
fn multiples(mut power: Equation) -> [[Equation; 16]; 2] {
    let mut tables = [[[0; size_of::<Equation>()]; 16]; 2];
    for table in &mut tables {
        for bit in [1, 2, 4, 8] {
            for rest in 0..bit {
                table[bit + rest] = table[rest];
                add(&mut table[bit + rest], &power);
            }
            double(&mut power);
        }
    }
    tables
}

/// Returns the `count` unknown rows if the equations determine all of them (Gauss-Jordan).
pub(super) fn solve(mut equations: Vec<Equation>, count: usize) -> Option<Vec<Row>> {
    for at in 0..count {
        let found = (at..equations.len()).find(|it| equations[*it][at] != 0)?;
        equations.swap(at, found);
        let pivot = product(&equations[at], inverse(equations[at][at]));
        let [low, high] = &multiples(pivot);
        for equation in &mut equations {
            let factor = usize::from(equation[at]);
            add(equation, &low[factor & 15]);
            add(equation, &high[factor >> 4]);
        }
        equations[at] = pivot;
    }
    let solved = equations.iter().take(count);
    solved.map(|it| it.last_chunk().copied()).collect()
}
