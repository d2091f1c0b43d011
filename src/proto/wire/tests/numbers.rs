use super::samples::number;
use crate::wire::*;

/// Returns the number with these low bits that is nearest to `expected`, or the higher on a tie.
fn nearest(bits: u32, expected: u64) -> u64 {
    let epoch = expected >> 32;
    let epochs = epoch.saturating_sub(1)..=(epoch + 1).min(u32::MAX.into());
    let candidates = epochs.map(|epoch| (epoch << 32) | u64::from(bits));
    candidates
        .min_by_key(|candidate| (candidate.abs_diff(expected), u64::MAX - candidate))
        .expect("at least one epoch")
}

#[test]
fn truncated_number_expands_to_nearest_candidate() {
    let mut cases = 0u32;
    for epoch in [0, 1, 2, 0x1234, (1 << 31) - 1, (1 << 32) - 1] {
        // The loop below tries every value of the top 8 bits of both 32-bit numbers. Their low 24
        // bits matter only in boundary cases, so a few values are enough.
        for (low_expected, low_bits) in [(0, 0), (0, 1), (1, 0), (0x00ff_ffff, 0), (7, 0xff_fff0)] {
            for pair in 0..=u16::MAX {
                let [high, bits] = pair.to_be_bytes().map(u64::from);
                let expected = (epoch << 32) | (high << 24) | low_expected;
                let bits = u32::try_from((bits << 24) | low_bits).expect("32 bits");
                let expanded = TruncatedNumber::new(bits).expand(number(expected));
                assert_eq!(
                    expanded.get(),
                    nearest(bits, expected),
                    "{bits:#x} near {expected:#x}"
                );
                cases += 1;
            }
        }
    }
    println!("{cases} expansions");
}

#[test]
fn truncated_number_expands_exactly_within_half_its_range() {
    const HALF: u64 = 1 << 31;
    for base in [HALF, (1 << 32) - 1, 1 << 32, (1 << 32) + HALF, 1 << 62] {
        for distance in 0..=u64::from(u16::MAX) {
            let here = number(base);
            // Try a small distance, a large one, and one near the maximum.
            for distance in [distance, distance << 15, HALF - 1 - distance] {
                let (below, above) = (here.minus(distance), here.plus(distance));
                assert_eq!(here.truncate().expand(above), here, "{distance} below");
                assert_eq!(here.truncate().expand(below), here, "{distance} above");
            }
        }
    }
}

#[test]
fn truncated_number_expands_to_higher_candidate_on_tie() {
    let here = number(5 << 32);
    let bits = TruncatedNumber::new(1 << 31);
    assert_eq!(bits.expand(here).get(), (5 << 32) + (1 << 31));
}

#[test]
fn truncated_number_never_expands_below_zero() {
    let bits = TruncatedNumber::new(u32::MAX);
    assert_eq!(bits.expand(number(3)).get(), u64::from(u32::MAX));
}

#[test]
fn packet_number_arithmetic_saturates() {
    assert_eq!(number(0).prev(), number(0));
    assert_eq!(number(3).minus(4), number(0));
    assert_eq!(number(3).checked_minus(4), None);
    assert_eq!(number(3).checked_minus(3), Some(number(0)));
    assert_eq!(number(u64::MAX).next(), number(u64::MAX));
    assert_eq!(number(3).since(number(5)), 0);
    assert_eq!(number(5).since(number(3)), 2);
}

#[test]
fn offset_arithmetic_saturates() {
    assert_eq!(Offset::MAX.plus(1), Offset::MAX);
    assert_eq!(Offset::new(3).since(Offset::new(5)), 0);
    assert_eq!(Offset::new(5).len_since(Offset::new(3)), 2);
    assert_eq!(range_len(&(Offset::new(5)..Offset::new(3))), 0);
    assert_eq!(range_len(&(Offset::new(3)..Offset::new(5).plus_len(1))), 3);
}

#[test]
fn window_saturates_at_u32_max() {
    assert_eq!(Window::saturating(1 << 32).get(), u32::MAX);
    assert_eq!(Window::saturating((1 << 32) - 1).get(), u32::MAX);
    assert_eq!(Window::saturating(7).get(), 7);
}

#[test]
fn connection_id_zero_is_invalid() {
    assert_eq!(ConnectionId::new(0), None);
    assert_eq!(ConnectionId::new(9).map(ConnectionId::get), Some(9));
}
