//! Distances between vectors and between bit strings.
//!
//! As in pgvector, sums have single precision, and their last digits depend on the processor.

use simsimd::SpatialSimilarity;

use super::{Vector, check_same_dimensions};
use crate::bits::Bits;
use crate::{Datum, Result, TypeKind};

/// A distance operator. A smaller result means nearer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    L2,
    NegativeInnerProduct,
    /// NaN if either vector is zero.
    Cosine,
    L1,
    /// For bit strings.
    Hamming,
    /// For bit strings.
    Jaccard,
}

impl Metric {
    pub const fn symbol(self) -> &'static str {
        match self {
            Metric::L2 => "<->",
            Metric::NegativeInnerProduct => "<#>",
            Metric::Cosine => "<=>",
            Metric::L1 => "<+>",
            Metric::Hamming => "<~>",
            Metric::Jaccard => "<%>",
        }
    }

    /// Returns the distance between two non-NULL values of one type that has this operator. Fails
    /// if their dimensions differ.
    pub fn distance(self, a: &Datum, b: &Datum) -> Result<f64> {
        match (a, b) {
            (Datum::Vector(a), Datum::Vector(b)) => with_aligned(a, b, |a, b| self.between_floats(a, b)),
            (Datum::Bits(a), Datum::Bits(b)) => self.between_bits(a, b),
            _ => unreachable!("the operands of {} are vectors or bit strings", self.symbol()),
        }
    }

    fn between_floats(self, a: &[f32], b: &[f32]) -> f64 {
        let product = |a, b| f64::from(dot(a, b));
        match self {
            Metric::L2 => f64::from(l2_squared(a, b)).sqrt(),
            Metric::NegativeInnerProduct => -product(a, b),
            Metric::Cosine => 1.0 - (product(a, b) / (product(a, a) * product(b, b)).sqrt()).clamp(-1.0, 1.0),
            Metric::L1 => a.iter().zip(b).fold(0.0_f32, |sum, (a, b)| sum + (a - b).abs()).into(),
            Metric::Hamming | Metric::Jaccard => unreachable!("{} takes bit strings", self.symbol()),
        }
    }

    fn between_bits(self, a: &Bits, b: &Bits) -> Result<f64> {
        check_same_dimensions(TypeKind::Bit, a.length, b.length)?;
        let pairs = || a.bytes.iter().zip(&b.bytes);
        let different = f64::from(pairs().map(|(a, b)| (a ^ b).count_ones()).sum::<u32>());
        if self == Metric::Hamming {
            return Ok(different);
        }
        let common = f64::from(pairs().map(|(a, b)| (a & b).count_ones()).sum::<u32>());
        Ok(if common == 0.0 { 1.0 } else { 1.0 - common / (common + different) })
    }
}

/// Returns the inner product. Panics if the lengths differ.
pub fn dot(a: &[f32], b: &[f32]) -> f32 {
    <f32 as SpatialSimilarity>::dot(a, b).expect("the lengths are equal") as f32
}

/// Returns the squared Euclidean distance. Panics if the lengths differ.
pub fn l2_squared(a: &[f32], b: &[f32]) -> f32 {
    <f32 as SpatialSimilarity>::l2sq(a, b).expect("the lengths are equal") as f32
}

/// Calls `kernel` with the corresponding elements of two vectors of one type. It may omit the
/// positions at which both are zero. Fails if the dimensions differ.
pub fn with_aligned(a: &Vector, b: &Vector, kernel: impl FnOnce(&[f32], &[f32]) -> f64) -> Result<f64> {
    check_same_dimensions(a.kind, a.dimensions, b.dimensions)?;
    if !a.is_sparse() {
        return Ok(kernel(&a.values, &b.values));
    }
    let mut sides = [a, b].map(|vector| (vector.elements().peekable(), Vec::new()));
    while let Some(next) = sides.iter_mut().filter_map(|(rest, _)| Some(rest.peek()?.0)).min() {
        for (rest, aligned) in &mut sides {
            aligned.push(rest.next_if(|(index, _)| *index == next).map_or(0.0, |(_, value)| value));
        }
    }
    Ok(kernel(&sides[0].1, &sides[1].1))
}
