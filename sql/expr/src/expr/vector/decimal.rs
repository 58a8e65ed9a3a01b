//! Loops over numerics that are integers of one scale; what does not fit 64 bits goes to the exact type, row by row.

use super::{Side, zip};
use crate::batch::{Decimals, compare_scaled};
use crate::func::{Comparison, Kernel};

/// One side of a loop over numerics: digits and their scale.
#[derive(Clone, Copy)]
pub(super) struct Scaled<'a> {
    pub digits: Side<'a, i64>,
    pub scale: u32,
}

impl Scaled<'_> {
    /// The same value for all rows at a larger scale, if it fits.
    fn same_at(self, scale: u32) -> Option<i64> {
        match self.digits {
            Side::Same(v) if self.scale <= scale => v.checked_mul(10i64.pow(scale - self.scale)),
            _ => None,
        }
    }
}

/// Sum, difference or product; `None`: it does not fit.
pub(super) fn arithmetic(kernel: Kernel, a: Scaled<'_>, b: Scaled<'_>, len: usize) -> Option<Decimals> {
    let mut overflow = false;
    let mut note = |(value, failed): (i64, bool)| {
        overflow |= failed;
        value
    };
    let (digits, scale) = match kernel {
        Kernel::Mul => {
            let scale = a.scale + b.scale;
            if scale > Decimals::MAX_SCALE {
                return None;
            }
            (zip(len, a.digits, b.digits, |x, y| note(x.overflowing_mul(y))), scale)
        }
        _ => {
            let scale = a.scale.max(b.scale);
            let (f, g) = (10i64.pow(scale - a.scale), 10i64.pow(scale - b.scale));
            let add = kernel == Kernel::Add;
            let combine = |x: i64, y: i64| if add { x.overflowing_add(y) } else { x.overflowing_sub(y) };
            // Mostly the scales agree, or one side is a constant.
            let digits = match (a.same_at(scale), b.same_at(scale)) {
                (Some(x), None) if g == 1 => zip(len, Side::Same(x), b.digits, |x, y| note(combine(x, y))),
                (None, Some(y)) if f == 1 => zip(len, a.digits, Side::Same(y), |x, y| note(combine(x, y))),
                _ => zip(len, a.digits, b.digits, |x, y| {
                    let (x, y) = (note(x.overflowing_mul(f)), note(y.overflowing_mul(g)));
                    note(combine(x, y))
                }),
            };
            (digits, scale)
        }
    };
    (!overflow).then(|| Decimals::new(digits, scale))
}

/// Compares row by row.
pub(super) fn compare(comparison: Comparison, a: Scaled<'_>, b: Scaled<'_>, len: usize) -> Vec<bool> {
    if a.scale == b.scale {
        return super::compare_ints(comparison, len, a.digits, b.digits);
    }
    if let Some(x) = a.same_at(b.scale) {
        return super::compare_ints(comparison, len, Side::Same(x), b.digits);
    }
    if let Some(y) = b.same_at(a.scale) {
        return super::compare_ints(comparison, len, a.digits, Side::Same(y));
    }
    zip(len, a.digits, b.digits, |x, y| comparison.holds(compare_scaled((x, a.scale), (y, b.scale))))
}
