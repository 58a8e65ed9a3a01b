//! Kernels for `numeric` columns that are stored as 64-bit integers with a common scale. If a
//! result does not fit, the caller falls back to arbitrary-precision arithmetic, row by row.

use cairn_sql_types::batch::{Decimals, compare_scaled};

use super::{KernelOperand, zip};
use crate::func::{Comparison, Kernel};

/// A `numeric` operand: `digits × 10^-scale`.
#[derive(Clone, Copy)]
pub(super) struct DecimalOperand<'a> {
    pub digits: KernelOperand<'a, i64>,
    pub scale: u32,
    /// See [`Decimals::display_scales`].
    pub display_scales: Option<&'a [u8]>,
}

impl<'a> DecimalOperand<'a> {
    fn scales(self) -> KernelOperand<'a, u8> {
        self.display_scales.map_or(KernelOperand::Const(self.scale as u8), KernelOperand::Column)
    }

    /// Rescales a constant operand to a scale that is at least its own. Returns `None` for a column
    /// or on overflow.
    fn const_at_scale(self, scale: u32) -> Option<i64> {
        match self.digits {
            KernelOperand::Const(v) if self.scale <= scale => v.checked_mul(10i64.pow(scale - self.scale)),
            _ => None,
        }
    }
}

/// Computes sums, differences or products. Returns `None` if a result or its scale does not fit.
pub(super) fn arithmetic(
    kernel: Kernel,
    a: DecimalOperand<'_>,
    b: DecimalOperand<'_>,
    len: usize,
) -> Option<Decimals> {
    let mut overflow = false;
    let mut track_overflow = |(value, failed): (i64, bool)| {
        overflow |= failed;
        value
    };
    let (digits, scale) = match kernel {
        Kernel::Mul => {
            let scale = a.scale + b.scale;
            if scale > Decimals::MAX_SCALE {
                return None;
            }
            (zip(len, a.digits, b.digits, |x, y| track_overflow(x.overflowing_mul(y))), scale)
        }
        _ => {
            let scale = a.scale.max(b.scale);
            let (f, g) = (10i64.pow(scale - a.scale), 10i64.pow(scale - b.scale));
            let add = kernel == Kernel::Add;
            let combine = |x: i64, y: i64| if add { x.overflowing_add(y) } else { x.overflowing_sub(y) };
            // Usually the scales are equal, or one operand is a constant that can be rescaled once.
            let digits = match (a.const_at_scale(scale), b.const_at_scale(scale)) {
                (Some(x), None) if g == 1 => {
                    zip(len, KernelOperand::Const(x), b.digits, |x, y| track_overflow(combine(x, y)))
                }
                (None, Some(y)) if f == 1 => {
                    zip(len, a.digits, KernelOperand::Const(y), |x, y| track_overflow(combine(x, y)))
                }
                _ => zip(len, a.digits, b.digits, |x, y| {
                    let (x, y) = (track_overflow(x.overflowing_mul(f)), track_overflow(y.overflowing_mul(g)));
                    track_overflow(combine(x, y))
                }),
            };
            (digits, scale)
        }
    };
    let result = (!overflow).then(|| Decimals::new(digits, scale))?;
    if a.display_scales.is_none() && b.display_scales.is_none() {
        return Some(result);
    }
    let combine = |s: u8, t: u8| if kernel == Kernel::Mul { s + t } else { s.max(t) };
    Some(result.with_display_scales(zip(len, a.scales(), b.scales(), combine)))
}

/// Converts to the nearest `float8` values. Returns `None` if some digits are not exact in a float,
/// because the division would then round twice.
pub(super) fn to_floats(values: &Decimals) -> Option<Vec<f64>> {
    let divisor = 10i64.pow(values.scale()) as f64;
    let is_exact = values.digits().iter().all(|digits| digits.unsigned_abs() < 1 << f64::MANTISSA_DIGITS);
    is_exact.then(|| values.digits().iter().map(|digits| *digits as f64 / divisor).collect())
}

/// Compares two operands, which may have different scales.
pub(super) fn compare(
    comparison: Comparison,
    a: DecimalOperand<'_>,
    b: DecimalOperand<'_>,
    len: usize,
) -> Vec<bool> {
    if a.scale == b.scale {
        return super::compare_ints(comparison, len, a.digits, b.digits);
    }
    if let Some(x) = a.const_at_scale(b.scale) {
        return super::compare_ints(comparison, len, KernelOperand::Const(x), b.digits);
    }
    if let Some(y) = b.const_at_scale(a.scale) {
        return super::compare_ints(comparison, len, a.digits, KernelOperand::Const(y));
    }
    zip(len, a.digits, b.digits, |x, y| comparison.holds(compare_scaled((x, a.scale), (y, b.scale))))
}
