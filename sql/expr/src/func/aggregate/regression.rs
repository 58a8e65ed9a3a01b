//! Two-argument statistical aggregates: correlation, covariance and linear regression.
//!
//! The state holds sums of squared deviations from the mean (the Youngs-Cramer algorithm), which
//! avoids cancellation when large values differ only slightly. PostgreSQL uses the same algorithm,
//! so the results round identically.

use cairn_sql_types::batch::Column;
use cairn_sql_types::{Datum, Result};

use super::state::{float_at, malformed_state, pack, unpack};
use super::{Accumulator, AggregateKind};
use crate::EvalContext;
use crate::func::math::float_overflow;

pub(super) struct Regression {
    kind: AggregateKind,
    states: Vec<RegressionSums>,
}

/// Transition state for pairs (Y, X), where Y is the first argument. `x` and `y` are plain sums;
/// `xx`, `yy` and `xy` are sums of products of deviations from the mean.
#[derive(Clone, Copy, Default)]
pub(in crate::func) struct RegressionSums {
    count: f64,
    x: f64,
    xx: f64,
    y: f64,
    yy: f64,
    xy: f64,
}

impl From<[f64; 6]> for RegressionSums {
    fn from([count, x, xx, y, yy, xy]: [f64; 6]) -> RegressionSums {
        RegressionSums { count, x, xx, y, yy, xy }
    }
}

impl From<RegressionSums> for [f64; 6] {
    fn from(RegressionSums { count, x, xx, y, yy, xy }: RegressionSums) -> [f64; 6] {
        [count, x, xx, y, yy, xy]
    }
}

impl RegressionSums {
    pub fn add(&mut self, y: f64, x: f64) -> Result<()> {
        let before = *self;
        self.count += 1.0;
        self.x += x;
        self.y += y;
        if before.count == 0.0 {
            // If the first input is infinite or NaN, the sums that depend on it are NaN.
            if !x.is_finite() {
                (self.xx, self.xy) = (f64::NAN, f64::NAN);
            }
            if !y.is_finite() {
                (self.yy, self.xy) = (f64::NAN, f64::NAN);
            }
            return Ok(());
        }
        let (dx, dy) = (x * self.count - self.x, y * self.count - self.y);
        let scale = 1.0 / (self.count * before.count);
        self.xx += dx * dx * scale;
        self.yy += dy * dy * scale;
        self.xy += dx * dy * scale;
        self.check_overflow(&before, y, x)
    }

    /// Reports an overflow if a sum became infinite although its inputs were finite. If an input
    /// was infinite, sets the infinite deviation sums to NaN.
    fn check_overflow(&mut self, before: &RegressionSums, y: f64, x: f64) -> Result<()> {
        let (infinite_x, infinite_y) =
            (before.x.is_infinite() || x.is_infinite(), before.y.is_infinite() || y.is_infinite());
        let overflows = (self.x.is_infinite() || self.xx.is_infinite()) && !infinite_x
            || (self.y.is_infinite() || self.yy.is_infinite()) && !infinite_y
            || self.xy.is_infinite() && !infinite_x && !infinite_y;
        if overflows {
            return Err(float_overflow());
        }
        for sum in [&mut self.xx, &mut self.yy, &mut self.xy] {
            if sum.is_infinite() {
                *sum = f64::NAN;
            }
        }
        Ok(())
    }

    pub fn merge(&mut self, other: RegressionSums) {
        if other.count == 0.0 {
            return;
        }
        if self.count == 0.0 {
            *self = other;
            return;
        }
        let count = self.count + other.count;
        let (dx, dy) =
            (self.x / self.count - other.x / other.count, self.y / self.count - other.y / other.count);
        let weight = self.count * other.count / count;
        self.xx += other.xx + weight * dx * dx;
        self.yy += other.yy + weight * dy * dy;
        self.xy += other.xy + weight * dx * dy;
        self.x += other.x;
        self.y += other.y;
        self.count = count;
    }

    pub fn value(&self, kind: AggregateKind) -> Option<f64> {
        use AggregateKind as K;
        let RegressionSums { count, x, xx, y, yy, xy } = *self;
        if count < 1.0 || kind == K::CovarSamp && count < 2.0 {
            return None;
        }
        // The regression line is undefined if all X values are equal.
        let if_defined = |value: f64| (xx != 0.0).then_some(value);
        match kind {
            K::RegrSxx => Some(xx),
            K::RegrSyy => Some(yy),
            K::RegrSxy => Some(xy),
            K::RegrAvgx => Some(x / count),
            K::RegrAvgy => Some(y / count),
            K::CovarPop => Some(xy / count),
            K::CovarSamp => Some(xy / (count - 1.0)),
            K::Corr => (xx != 0.0 && yy != 0.0).then(|| xy / (xx * yy).sqrt()),
            K::RegrR2 => if_defined(if yy == 0.0 { 1.0 } else { xy * xy / (xx * yy) }),
            K::RegrSlope => if_defined(xy / xx),
            K::RegrIntercept => if_defined((y - x * xy / xx) / count),
            _ => unreachable!("not a regression aggregate"),
        }
    }
}

impl Regression {
    pub(super) fn new(kind: AggregateKind) -> Regression {
        Regression { kind, states: Vec::new() }
    }
}

impl Accumulator for Regression {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), RegressionSums::default());
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate() {
            if !args[0].is_null(i) && !args[1].is_null(i) {
                self.states[*group as usize].add(float_at(args[0], i), float_at(args[1], i))?;
            }
        }
        Ok(())
    }

    fn partial_state(&self, group: usize) -> Datum {
        pack(<[f64; 6]>::from(self.states[group]).into_iter().map(Datum::Float8).collect())
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        let mut values = [0.0; 6];
        for (value, datum) in values.iter_mut().zip(unpack::<6>(partial)?) {
            let Datum::Float8(number) = datum else { return Err(malformed_state()) };
            *value = *number;
        }
        self.states[group].merge(values.into());
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let sums = &self.states[group];
        Ok(match self.kind {
            AggregateKind::RegrCount => Datum::Int8(sums.count as i64),
            kind => sums.value(kind).map_or(Datum::Null, Datum::Float8),
        })
    }

    fn memory(&self) -> usize {
        self.states.len() * size_of::<RegressionSums>()
    }
}
