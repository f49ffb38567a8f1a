//! A scrambled Sobol sequence. Each point is computed from its index alone.
//!
//! The scrambling is Owen's, with a hash in place of stored permutations (Burley 2020). It keeps the property of the
//! sequence: the first 2ⁿ points fall into different intervals of the length 2⁻ⁿ, in each dimension.

use super::random::Random;

/// For each dimension after the first: a primitive polynomial over GF(2), and its initial direction numbers.
///
/// The polynomials are the smallest ones. Any odd numbers mᵢ < 2ⁱ are valid. These were chosen one dimension after
/// another, from 1,500 random candidates each, for small t-values of the projections to two dimensions with up to 2¹⁴
/// points. That is the idea of Joe and Kuo (2008).
const DIMENSIONS: [(u32, &[u32]); 31] = [
    (3, &[1]),
    (7, &[1, 3]),
    (11, &[1, 1, 7]),
    (13, &[1, 1, 5]),
    (19, &[1, 3, 7, 5]),
    (25, &[1, 1, 1, 15]),
    (37, &[1, 3, 1, 11, 15]),
    (41, &[1, 3, 5, 1, 21]),
    (47, &[1, 1, 3, 3, 31]),
    (55, &[1, 3, 5, 15, 9]),
    (59, &[1, 3, 3, 5, 31]),
    (61, &[1, 3, 3, 3, 15]),
    (67, &[1, 3, 1, 9, 5, 17]),
    (91, &[1, 1, 7, 9, 3, 11]),
    (97, &[1, 1, 7, 3, 3, 15]),
    (103, &[1, 1, 3, 5, 19, 7]),
    (109, &[1, 1, 1, 11, 21, 21]),
    (115, &[1, 1, 7, 9, 11, 47]),
    (131, &[1, 3, 7, 13, 9, 7, 99]),
    (137, &[1, 3, 1, 7, 17, 35, 45]),
    (143, &[1, 3, 5, 13, 5, 39, 121]),
    (145, &[1, 1, 3, 1, 17, 47, 41]),
    (157, &[1, 3, 5, 3, 31, 1, 69]),
    (167, &[1, 1, 3, 9, 5, 53, 11]),
    (171, &[1, 1, 5, 15, 27, 43, 119]),
    (185, &[1, 3, 5, 1, 29, 17, 63]),
    (191, &[1, 3, 3, 13, 23, 55, 25]),
    (193, &[1, 3, 1, 11, 5, 55, 79]),
    (203, &[1, 1, 1, 11, 23, 51, 29]),
    (211, &[1, 1, 7, 15, 1, 27, 115]),
    (213, &[1, 1, 7, 11, 19, 59, 9]),
];

/// One coordinate of the point `index`, above 0 and below 1.
pub(super) fn position(index: u32, dimension: usize, scrambling: Random) -> f64 {
    // Further dimensions use the table again, with the points in another order.
    let (group, column) = (dimension / (DIMENSIONS.len() + 1), dimension % (DIMENSIONS.len() + 1));
    let index = if group == 0 { index } else { scramble(index, scrambling.branch(!(group as u64))) };
    let used = directions(column).into_iter().enumerate().filter(|(bit, _)| (index >> bit) & 1 == 1);
    let plain = used.fold(0, |sum, (_, direction)| sum ^ direction);
    (f64::from(scramble(plain, scrambling.branch(dimension as u64))) + 0.5) / (1u64 << 32) as f64
}

/// The direction numbers as binary fractions, by the recurrence of Bratley and Fox (1988).
fn directions(column: usize) -> [u32; 32] {
    let mut directions = std::array::from_fn(|bit| 1 << (31 - bit));
    let Some((polynomial, initial)) = column.checked_sub(1).map(|row| DIMENSIONS[row]) else { return directions };
    let degree = initial.len();
    for bit in 0..directions.len() {
        directions[bit] = match initial.get(bit) {
            Some(number) => number << (31 - bit),
            None => (1..=degree)
                .filter(|back| (polynomial >> (degree - back)) & 1 == 1)
                .fold(directions[bit - degree] >> degree, |sum, back| sum ^ directions[bit - back]),
        };
    }
    directions
}

/// Flips each bit depending on all higher bits.
fn scramble(bits: u32, scrambling: Random) -> u32 {
    // The leading 1 distinguishes prefixes of different lengths.
    let marked = (1 << 32) | u64::from(bits);
    (0..32)
        .fold(bits, |result, bit| result ^ (u32::from(scrambling.branch(marked >> (bit + 1)).bits() & 1 == 1) << bit))
}
