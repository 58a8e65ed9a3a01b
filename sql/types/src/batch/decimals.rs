//! A compact representation of a `numeric` column: 64-bit integers with a common scale.
//!
//! Most `numeric` columns have a declared scale and few digits, and loops over this representation
//! need no allocation. A column with mixed scales, NaN, infinities or too many digits uses
//! [`super::ColumnValues::Any`] instead. Values cannot be rescaled, because each one's scale
//! determines how it is displayed.

use std::cmp::Ordering;

use crate::numeric::Numeric;

/// Values `digits[i] × 10^-scale`.
#[derive(Clone, Debug, Default)]
pub struct Decimals {
    digits: Vec<i64>,
    /// At most [`Decimals::MAX_SCALE`]. `None` until a non-NULL value is added.
    scale: Option<u32>,
}

impl Decimals {
    /// The largest scale whose power of ten fits in 64 bits.
    pub const MAX_SCALE: u32 = 18;

    pub fn with_capacity(capacity: usize) -> Decimals {
        Decimals { digits: Vec::with_capacity(capacity), scale: None }
    }

    pub fn new(digits: Vec<i64>, scale: u32) -> Decimals {
        assert!(scale <= Decimals::MAX_SCALE, "the power of ten must fit in 64 bits");
        Decimals { digits, scale: Some(scale) }
    }

    /// Returns the unscaled values. The value at a NULL position is arbitrary.
    #[inline]
    pub fn digits(&self) -> &[i64] {
        &self.digits
    }

    /// Returns the number of digits after the decimal point.
    #[inline]
    pub fn scale(&self) -> u32 {
        self.scale.unwrap_or(0)
    }

    pub fn len(&self) -> usize {
        self.digits.len()
    }

    pub fn is_empty(&self) -> bool {
        self.digits.is_empty()
    }

    /// Appends a value. Returns false, without appending, if its scale differs.
    #[inline]
    pub fn push(&mut self, digits: i64, scale: u32) -> bool {
        let fits = self.scale.is_none_or(|own| own == scale);
        if fits {
            self.scale = Some(scale);
            self.digits.push(digits);
        }
        fits
    }

    /// Returns true if both columns can share one scale.
    pub fn has_compatible_scale(&self, other: &Decimals) -> bool {
        self.scale.is_none() || other.scale.is_none() || self.scale == other.scale
    }

    /// Appends all values of `other`, which must have a compatible scale.
    pub fn extend(&mut self, other: &Decimals) {
        self.scale = self.scale.or(other.scale);
        self.digits.extend_from_slice(&other.digits);
    }

    /// Appends a placeholder for a NULL.
    pub fn push_null(&mut self) {
        self.digits.push(0);
    }

    pub fn get(&self, i: usize) -> Numeric {
        Numeric::from_scaled(self.digits[i], self.scale())
    }

    /// Returns the values at `rows`.
    #[must_use]
    pub fn gather(&self, rows: &[u32]) -> Decimals {
        Decimals { digits: rows.iter().map(|r| self.digits[*r as usize]).collect(), scale: self.scale }
    }

    /// Compares value `i` with value `j` of `other`.
    #[inline]
    pub fn compare(&self, i: usize, other: &Decimals, j: usize) -> Ordering {
        compare_scaled((self.digits[i], self.scale()), (other.digits[j], other.scale()))
    }
}

/// Compares two values, given as digits and scale.
#[inline]
pub fn compare_scaled((a, s): (i64, u32), (b, t): (i64, u32)) -> Ordering {
    // The product of two 64-bit integers fits in 128 bits.
    match s.cmp(&t) {
        Ordering::Equal => a.cmp(&b),
        Ordering::Less => (i128::from(a) * i128::from(10i64.pow(t - s))).cmp(&b.into()),
        Ordering::Greater => i128::from(a).cmp(&(i128::from(b) * i128::from(10i64.pow(s - t)))),
    }
}
