//! A compact representation of a `numeric` column: 64-bit integers with a common scale.
//!
//! Most `numeric` columns have few digits, and loops over this representation need no allocation.
//! A column with NaN, infinities or too many digits uses [`super::ColumnValues::Any`] instead.
//!
//! Values of different scales, as in `CASE WHEN ... THEN price ELSE 0 END`, are stored at the
//! largest one, so that comparison, hashing and arithmetic can ignore the difference. Each value
//! then also keeps its own display scale.

use std::cmp::Ordering;

use crate::numeric::Numeric;

/// Values `digits[i] × 10^-scale`.
#[derive(Clone, Debug, Default)]
pub struct Decimals {
    digits: Vec<i64>,
    /// At most [`Decimals::MAX_SCALE`]. `None` until a non-NULL value is added.
    scale: Option<u32>,
    /// The display scale of each value, unless all are `scale`. It is at most `scale`, and the
    /// digits beyond it are zeroes.
    display_scales: Option<Vec<u8>>,
}

impl Decimals {
    /// The largest scale whose power of ten fits in 64 bits.
    pub const MAX_SCALE: u32 = 18;

    pub fn with_capacity(capacity: usize) -> Decimals {
        Decimals { digits: Vec::with_capacity(capacity), scale: None, display_scales: None }
    }

    pub fn new(digits: Vec<i64>, scale: u32) -> Decimals {
        assert!(scale <= Decimals::MAX_SCALE, "the power of ten must fit in 64 bits");
        Decimals { digits, scale: Some(scale), display_scales: None }
    }

    /// Sets the display scale of each value. The digits beyond it must be zeroes.
    #[must_use]
    pub fn with_display_scales(self, scales: Vec<u8>) -> Decimals {
        assert!(scales.len() == self.len(), "one scale for each value");
        Decimals { display_scales: Some(scales), ..self }
    }

    /// Returns the display scale of each value, or `None` if all are [`Decimals::scale`].
    #[inline]
    pub fn display_scales(&self) -> Option<&[u8]> {
        self.display_scales.as_deref()
    }

    /// Returns the digits of value `i` at its own display scale, and that scale.
    #[inline]
    pub fn scaled(&self, i: usize) -> (i64, u32) {
        let (digits, scale) = (self.digits[i], self.scale());
        match self.display_scales.as_ref().map(|scales| u32::from(scales[i])) {
            Some(own) if own < scale => (digits / 10i64.pow(scale - own), own),
            _ => (digits, scale),
        }
    }

    /// Returns the unscaled values. The value at a NULL position is arbitrary.
    #[inline]
    pub fn digits(&self) -> &[i64] {
        &self.digits
    }

    /// Returns the number of [`Decimals::digits`] after the decimal point.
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

    /// Appends a value. Returns false, without appending, if not all values fit at one scale.
    #[inline]
    pub fn push(&mut self, digits: i64, scale: u32) -> bool {
        if self.display_scales.is_some() || self.scale.is_some_and(|common| common != scale) {
            return self.push_mixed(digits, scale);
        }
        self.scale = Some(scale);
        self.digits.push(digits);
        true
    }

    fn push_mixed(&mut self, digits: i64, scale: u32) -> bool {
        let (old_scale, len) = (self.scale(), self.len());
        let common = old_scale.max(scale);
        let Some(digits) = digits.checked_mul(10i64.pow(common - scale)) else { return false };
        if common > old_scale {
            let factor = 10i64.pow(common - old_scale);
            let raised = self.digits.iter().map(|digits| digits.checked_mul(factor));
            let Some(raised) = raised.collect::<Option<Vec<i64>>>() else { return false };
            (self.digits, self.scale) = (raised, Some(common));
        }
        self.display_scales.get_or_insert_with(|| vec![old_scale as u8; len]).push(scale as u8);
        self.digits.push(digits);
        true
    }

    /// Returns true if all values of both columns have one display scale.
    pub fn has_compatible_scale(&self, other: &Decimals) -> bool {
        self.display_scales.is_none()
            && other.display_scales.is_none()
            && (self.scale.is_none() || other.scale.is_none() || self.scale == other.scale)
    }

    /// Appends all values of `other`, which must have a compatible scale.
    pub fn extend(&mut self, other: &Decimals) {
        self.scale = self.scale.or(other.scale);
        self.digits.extend_from_slice(&other.digits);
    }

    /// Appends a placeholder for a NULL.
    pub fn push_null(&mut self) {
        self.digits.push(0);
        if let Some(scales) = &mut self.display_scales {
            scales.push(0);
        }
    }

    pub fn get(&self, i: usize) -> Numeric {
        let (digits, scale) = self.scaled(i);
        Numeric::from_scaled(digits, scale)
    }

    /// Returns the values at `rows`.
    #[must_use]
    pub fn gather(&self, rows: &[u32]) -> Decimals {
        let pick = |scales: &[u8]| rows.iter().map(|r| scales[*r as usize]).collect();
        Decimals {
            digits: rows.iter().map(|r| self.digits[*r as usize]).collect(),
            scale: self.scale,
            display_scales: self.display_scales().map(pick),
        }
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
