//! Numerics of a column as integers of one scale.
//!
//! Most columns are declared with a scale and hold few digits. Their values stand here as 64-bit integers, so that
//! loops over them allocate nothing. A column with anything else (several scales, NaN, infinities, many digits) holds
//! [`Values::Any`](super::Values::Any) instead: what is shown depends on each value's own scale.

use std::cmp::Ordering;

use crate::types::numeric::Numeric;

/// Values `digits[i] × 10^-scale`.
#[derive(Clone, Debug, Default)]
pub struct Decimals {
    digits: Vec<i64>,
    /// At most [`Decimals::MAX_SCALE`]; absent while there are NULLs only.
    scale: Option<u32>,
}

impl Decimals {
    /// The power of ten is the largest in 64 bits.
    pub const MAX_SCALE: u32 = 18;

    /// No values, with room for `capacity`.
    pub fn with_capacity(capacity: usize) -> Decimals {
        Decimals { digits: Vec::with_capacity(capacity), scale: None }
    }

    /// Values of one scale.
    pub fn new(digits: Vec<i64>, scale: u32) -> Decimals {
        assert!(scale <= Decimals::MAX_SCALE, "the power of ten fits 64 bits");
        Decimals { digits, scale: Some(scale) }
    }

    /// The integers; a NULL's is anything.
    #[inline]
    pub fn digits(&self) -> &[i64] {
        &self.digits
    }

    /// Digits behind the point.
    #[inline]
    pub fn scale(&self) -> u32 {
        self.scale.unwrap_or(0)
    }

    /// Number of values.
    pub fn len(&self) -> usize {
        self.digits.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.digits.is_empty()
    }

    /// Appends a value; false: its scale is another, and nothing was appended.
    #[inline]
    pub fn push(&mut self, digits: i64, scale: u32) -> bool {
        let fits = self.scale.is_none_or(|own| own == scale);
        if fits {
            self.scale = Some(scale);
            self.digits.push(digits);
        }
        fits
    }

    /// Whether these and others can have one scale.
    pub fn is_like(&self, other: &Decimals) -> bool {
        self.scale.is_none() || other.scale.is_none() || self.scale == other.scale
    }

    /// Appends all values of others, which are like these.
    pub fn extend(&mut self, other: &Decimals) {
        self.scale = self.scale.or(other.scale);
        self.digits.extend_from_slice(&other.digits);
    }

    /// Appends a NULL's place.
    pub fn push_null(&mut self) {
        self.digits.push(0);
    }

    /// Value `i`.
    pub fn get(&self, i: usize) -> Numeric {
        Numeric::from_scaled(self.digits[i], self.scale())
    }

    /// The values at `rows`.
    #[must_use]
    pub fn gather(&self, rows: &[u32]) -> Decimals {
        Decimals { digits: rows.iter().map(|r| self.digits[*r as usize]).collect(), scale: self.scale }
    }

    /// Compares value `i` with value `j` of others.
    #[inline]
    pub fn compare(&self, i: usize, other: &Decimals, j: usize) -> Ordering {
        compare_scaled((self.digits[i], self.scale()), (other.digits[j], other.scale()))
    }
}

/// Compares two values, given as digits and scale.
#[inline]
pub fn compare_scaled((a, s): (i64, u32), (b, t): (i64, u32)) -> Ordering {
    // 64 bits times a power of ten in 64 bits fit 128.
    match s.cmp(&t) {
        Ordering::Equal => a.cmp(&b),
        Ordering::Less => (i128::from(a) * i128::from(10i64.pow(t - s))).cmp(&b.into()),
        Ordering::Greater => i128::from(a).cmp(&(i128::from(b) * i128::from(10i64.pow(s - t)))),
    }
}
