//! Maps indexed values to points, so that one index structure serves all types and metrics.
//!
//! The index orders points by a *score*: half the squared Euclidean distance, or the negative inner
//! product. Segments store points, so the mapping must never change.

use std::f32::consts::FRAC_1_SQRT_2;

use cairn_sql_catalog::{IndexDesc, TableDesc};
use cairn_sql_types::vector::distance::Metric;
use cairn_sql_types::{Datum, TypeKind};

/// Values with more dimensions are reduced by feature hashing.
const MAX_DENSE_WIDTH: usize = 4096;
const MAX_SPARSE_WIDTH: usize = 1024;

const ROTATION_ROUNDS: u64 = 3;

#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    pub metric: Metric,
    /// Dimensions of an indexed value.
    dimensions: usize,
    /// Dimensions of a point, a multiple of 64.
    pub width: usize,
}

impl Space {
    pub fn new(table: &TableDesc, index: &IndexDesc) -> Space {
        let ty = index.columns[0].ty(table);
        let dimensions = ty.modifier.max(1) as usize;
        let max_width = if ty.kind == TypeKind::SparseVec { MAX_SPARSE_WIDTH } else { MAX_DENSE_WIDTH };
        let metric = index.metric().expect("a vector index has a metric");
        Space { metric, dimensions, width: dimensions.next_multiple_of(64).min(max_width) }
    }

    pub fn is_hashed(self) -> bool {
        self.dimensions > self.width
    }

    pub fn is_inner_product(self) -> bool {
        self.metric == Metric::NegativeInnerProduct
    }

    /// Converts a distance to the score of the two points. Returns `None` if scores only correlate
    /// with distances.
    pub fn score(self, distance: f64) -> Option<f32> {
        let score = match self.metric {
            Metric::L2 => distance * distance / 2.0,
            Metric::Hamming => distance / 2.0,
            Metric::Cosine | Metric::NegativeInnerProduct => distance,
            Metric::L1 | Metric::Jaccard => return None,
        };
        (!self.is_hashed()).then_some(score as f32)
    }

    /// Returns `None` for NULL, for other dimensions, and for zero if only directions matter.
    pub fn point(self, value: &Datum) -> Option<Vec<f32>> {
        let mut point = vec![0.0; self.width];
        let mut add = |(index, element): (usize, f32)| {
            if self.dimensions <= self.width {
                point[index] = element;
            } else {
                let hash = split_mix(index as u64);
                point[((hash >> 1) % self.width as u64) as usize] += flip(element, hash);
            }
        };
        let norm = match value {
            Datum::Vector(vector) if vector.dimensions() == self.dimensions => {
                vector.elements().for_each(add);
                vector.norm()
            }
            Datum::Bits(bits) if bits.length == self.dimensions => {
                (0..bits.length).filter(|index| bits.get(*index)).for_each(|index| add((index, 1.0)));
                f64::from(bits.bytes.iter().map(|byte| byte.count_ones()).sum::<u32>()).sqrt()
            }
            _ => return None,
        };
        if matches!(self.metric, Metric::Cosine | Metric::Jaccard) {
            if norm == 0.0 {
                return None;
            }
            point.iter_mut().for_each(|element| *element /= norm as f32);
        }
        Some(rotate(point))
    }
}

/// Applies a fixed pseudorandom rotation, on which the error bound of the codes depends. Each round
/// flips signs, and then mixes all dimensions with the butterflies of a Hadamard transform.
fn rotate(mut point: Vec<f32>) -> Vec<f32> {
    let mut mixed = vec![0.0; point.len()];
    for round in 0..ROTATION_ROUNDS {
        for (word, elements) in (round << 32..).zip(point.chunks_mut(64)) {
            let signs = split_mix(word);
            elements
                .iter_mut()
                .enumerate()
                .for_each(|(bit, element)| *element = flip(*element, signs >> bit));
        }
        for _ in 0..point.len().ilog2() {
            let (sums, differences) = mixed.split_at_mut(point.len() / 2);
            for (([a, b], sum), difference) in point.as_chunks::<2>().0.iter().zip(sums).zip(differences) {
                (*sum, *difference) = ((a + b) * FRAC_1_SQRT_2, (a - b) * FRAC_1_SQRT_2);
            }
            std::mem::swap(&mut point, &mut mixed);
        }
    }
    point
}

/// Negates `value` if the lowest bit of `bits` is set.
fn flip(value: f32, bits: u64) -> f32 {
    f32::from_bits(value.to_bits() ^ ((bits as u32) << 31))
}

/// Returns the `n`-th output of SplitMix64 (Steele et al., 2014).
pub(super) fn split_mix(n: u64) -> u64 {
    let state = (n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ (state >> 31)
}
