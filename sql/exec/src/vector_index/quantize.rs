//! RaBitQ codes (Gao and Long, SIGMOD 2024): 1 bit per dimension, with an error bound.
//!
//! Let c be the centroid, r a point minus c, s the signs of r, and q the query. Every score is the
//! centroid's score, plus a constant of the point, minus ⟨r, q - c⟩. An unbiased estimate of that
//! product is ⟨s, q - c⟩ |r|² / ⟨s, r⟩. Only ⟨s, q⟩ remains to be computed for each posting, and
//! one set of lookup tables provides it for all centroids.

use cairn_sql_types::vector::distance::{dot, l2_squared};

use super::space::Space;
use crate::proto::PostingBlock;

/// Appends the code and the factors of a point to a block.
pub(super) fn encode(space: Space, point: &[f32], centroid: &[f32], block: &mut PostingBlock) {
    let residual: Vec<f32> = point.iter().zip(centroid).map(|(point, centroid)| point - centroid).collect();
    let signs: Vec<f32> = residual.iter().map(|element| 1.0_f32.copysign(*element)).collect();
    let to_byte = |signs: &[f32]| signs.iter().rfold(0, |byte, sign| (byte << 1) | u8::from(*sign > 0.0));
    block.codes.extend(signs.chunks(8).map(to_byte));
    let (squared, width) = (dot(&residual, &residual), space.width as f32);
    let scale = if squared == 0.0 { 0.0 } else { squared / dot(&signs, &residual) };
    let constant = if space.is_inner_product() { -dot(centroid, &residual) } else { squared / 2.0 };
    // The standard deviation of the estimate, for a query at distance 1 from the centroid.
    let error = ((scale * scale * width - squared).max(0.0) / (width - 1.0)).sqrt();
    block.factors.extend([constant + scale * dot(&signs, centroid), scale, error]);
}

/// Estimates scores for one query.
pub(super) struct Estimator {
    space: Space,
    query: Vec<f32>,
    /// For each byte of a code and each value of that byte, its part of ⟨s, q⟩.
    tables: Vec<[f32; 256]>,
    /// Number of standard deviations by which a bound is below the estimate.
    margin: f32,
}

impl Estimator {
    pub fn new(space: Space, query: Vec<f32>, margin: f32) -> Estimator {
        let table = |elements: &[f32]| {
            let mut table = [-elements.iter().sum::<f32>(); 256];
            for (bit, element) in elements.iter().enumerate() {
                let (clear, set) = table.split_at_mut(1 << bit);
                set.iter_mut().zip(clear).for_each(|(set, clear)| *set = *clear + 2.0 * element);
            }
            table
        };
        Estimator { space, tables: query.chunks(8).map(table).collect(), query, margin }
    }

    pub fn centroid_score(&self, centroid: &[f32]) -> f32 {
        if self.space.is_inner_product() {
            -dot(&self.query, centroid)
        } else {
            l2_squared(&self.query, centroid) / 2.0
        }
    }

    /// Returns a probable lower bound on the score of each posting. It is minus infinity if the
    /// computation overflows.
    pub fn lower_bounds(&self, centroid: &[f32], block: &PostingBlock) -> impl Iterator<Item = f32> {
        let base = self.centroid_score(centroid);
        let margin = self.margin * l2_squared(&self.query, centroid).sqrt();
        let postings = block.codes.chunks_exact(self.tables.len()).zip(block.factors.as_chunks::<3>().0);
        postings.map(move |(code, [offset, scale, error])| {
            let bound = base + offset - scale * self.product(code) - margin * error;
            if bound.is_finite() { bound } else { f32::NEG_INFINITY }
        })
    }

    #[inline]
    fn product(&self, code: &[u8]) -> f32 {
        let mut sum = 0.0;
        for (bytes, tables) in code.as_chunks::<8>().0.iter().zip(self.tables.as_chunks::<8>().0) {
            let part = |n: usize| tables[n][usize::from(bytes[n])];
            // Adding in pairs lets the processor overlap the additions.
            sum += ((part(0) + part(1)) + (part(2) + part(3))) + ((part(4) + part(5)) + (part(6) + part(7)));
        }
        sum
    }
}
