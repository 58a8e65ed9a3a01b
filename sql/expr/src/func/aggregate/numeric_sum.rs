//! `sum` and `avg` over `numeric`.
//!
//! The sum is kept as a scaled 128-bit integer. Only values that do not fit are added with
//! arbitrary-precision arithmetic.

use std::ops::Range;

use cairn_sql_types::batch::{Column, ColumnValues, Decimals};
use cairn_sql_types::numeric::Numeric;
use cairn_sql_types::{Datum, Result};

use super::Accumulator;
use super::state::{decode_int_state, malformed_state, pack, unpack};
use crate::EvalContext;

pub(super) struct NumericSum {
    avg: bool,
    states: Vec<NumericSumState>,
    /// Heap size of the groups' `overflow` values, in bytes.
    overflow_bytes: usize,
}

/// The sum of one group: `digits × 10^-scale + overflow`.
#[derive(Clone, Default)]
struct NumericSumState {
    digits: i128,
    /// Largest input scale, which is also the display scale of the sum.
    scale: u32,
    /// Number of inputs that have the largest scale.
    max_scale_count: i64,
    count: i64,
    /// Sum of the inputs that did not fit in `digits`.
    overflow: Option<Box<Numeric>>,
}

impl NumericSumState {
    /// Adds `count` values whose sum is `digits × 10^-scale`.
    #[inline]
    fn add_scaled(&mut self, digits: i128, scale: u32, count: i64) -> Result<()> {
        self.count += count;
        if scale == self.scale
            && let Some(sum) = self.digits.checked_add(digits)
        {
            self.digits = sum;
            self.max_scale_count += count;
            return Ok(());
        }
        if scale > self.scale {
            self.max_scale_count = count;
        }
        self.add_slow(digits, scale)
    }

    /// Adds value `i`.
    #[inline]
    fn add_row(&mut self, values: &Decimals, i: usize) -> Result<()> {
        // A value with a smaller display scale is often stored at the scale of the sum already.
        if let Some(scales) = values.display_scales()
            && u32::from(scales[i]) < self.scale
            && values.scale() == self.scale
            && let Some(sum) = self.digits.checked_add(values.digits()[i].into())
        {
            self.digits = sum;
            self.count += 1;
            return Ok(());
        }
        let (digits, scale) = values.scaled(i);
        self.add_scaled(digits.into(), scale, 1)
    }

    /// Removes `count` values whose sum is `digits × 10^-scale`. Returns `false` if the remaining
    /// sum would have a smaller display scale or cannot be computed in 128 bits.
    fn subtract(&mut self, digits: i128, scale: u32, count: i64) -> bool {
        if self.overflow.is_some() || scale > self.scale {
            return false;
        }
        let Some(sum) = 10i128
            .checked_pow(self.scale - scale)
            .and_then(|by| digits.checked_mul(by))
            .and_then(|digits| self.digits.checked_sub(digits))
        else {
            return false;
        };
        self.digits = sum;
        self.count -= count;
        if scale == self.scale {
            self.max_scale_count -= count;
        }
        self.max_scale_count > 0 || self.scale == 0
    }

    /// Slow path of `add_scaled`: the scale differs from that of the sum, or the addition
    /// overflows.
    #[cold]
    fn add_slow(&mut self, digits: i128, scale: u32) -> Result<()> {
        let raise = |digits: i128, by: u32| digits.checked_mul(10i128.pow(by));
        let common = self.scale.max(scale);
        let sum = raise(self.digits, common - self.scale)
            .zip(raise(digits, common - scale))
            .and_then(|(a, b)| a.checked_add(b));
        if let Some(sum) = sum {
            (self.digits, self.scale) = (sum, common);
            return Ok(());
        }
        self.add_to_overflow(&Numeric::from_scaled_wide(digits, scale))
    }

    fn add_to_overflow(&mut self, value: &Numeric) -> Result<()> {
        let sum = match &self.overflow {
            None => value.clone(),
            Some(overflow) => overflow.add(value)?,
        };
        self.overflow = Some(Box::new(sum));
        Ok(())
    }

    fn overflow_bytes(&self) -> usize {
        self.overflow.as_ref().map_or(0, |overflow| std::mem::size_of::<Numeric>() + overflow.heap_size())
    }

    fn sum(&self) -> Result<Numeric> {
        let sum = Numeric::from_scaled_wide(self.digits, self.scale);
        match &self.overflow {
            None => Ok(sum),
            Some(overflow) => overflow.add(&sum),
        }
    }
}

impl NumericSum {
    pub(super) fn new(avg: bool) -> NumericSum {
        NumericSum { avg, states: Vec::new(), overflow_bytes: 0 }
    }

    /// Adds `value`, which is the sum of `count` inputs.
    fn add(&mut self, group: usize, value: &Numeric, count: i64) -> Result<()> {
        let state = &mut self.states[group];
        if let Some((digits, scale)) = value.to_scaled() {
            return state.add_scaled(digits.into(), scale, count);
        }
        let before = state.overflow_bytes();
        state.count += count;
        state.add_to_overflow(value)?;
        self.overflow_bytes = self.overflow_bytes + state.overflow_bytes() - before;
        Ok(())
    }

    fn add_each(&mut self, column: &Column, rows: usize, group: impl Fn(usize) -> u32) -> Result<()> {
        for i in 0..rows {
            if let Datum::Numeric(value) = column.get(i) {
                self.add(group(i) as usize, &value, 1)?;
            }
        }
        Ok(())
    }
}

/// Returns the sum and the count of the non-NULL values.
fn sum_and_count(values: &Decimals, column: &Column) -> (i128, i64) {
    let digits = values.digits();
    match column.nulls() {
        None => (digits.iter().map(|v| i128::from(*v)).sum(), digits.len() as i64),
        Some(nulls) => {
            let non_null = digits.iter().enumerate().filter(|(i, _)| !nulls.get(*i));
            non_null.fold((0, 0), |(sum, count), (_, v)| (sum + i128::from(*v), count + 1))
        }
    }
}

impl Accumulator for NumericSum {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), NumericSumState::default());
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        let column = args[0];
        let ColumnValues::Decimal(values) = column.values() else {
            return self.add_each(column, groups.len(), |i| groups[i]);
        };
        for (i, group) in groups.iter().enumerate() {
            if !column.is_null(i) {
                self.states[*group as usize].add_row(values, i)?;
            }
        }
        Ok(())
    }

    fn update_group(&mut self, _: &EvalContext, args: &[&Column], rows: usize, group: u32) -> Result<()> {
        let column = args[0];
        let ColumnValues::Decimal(values) = column.values() else {
            return self.add_each(column, rows, |_| group);
        };
        if values.display_scales().is_some() {
            let state = &mut self.states[group as usize];
            return (0..rows).filter(|i| !column.is_null(*i)).try_for_each(|i| state.add_row(values, i));
        }
        // A batch has far fewer than 2^63 rows, so a sum of 64-bit values fits in 128 bits.
        let (sum, count) = sum_and_count(values, column);
        match count {
            0 => Ok(()),
            _ => self.states[group as usize].add_scaled(sum, values.scale(), count),
        }
    }

    fn add_rows(&mut self, _: &EvalContext, args: &[&Column], rows: Range<usize>) -> Result<()> {
        for i in rows.filter(|i| !args[0].is_null(*i)) {
            match args[0].values() {
                ColumnValues::Decimal(values) => self.states[0].add_row(values, i)?,
                _ => {
                    let Datum::Numeric(value) = args[0].get(i) else {
                        unreachable!("NULLs were filtered out")
                    };
                    self.add(0, &value, 1)?;
                }
            }
        }
        Ok(())
    }

    fn remove_rows(&mut self, args: &[&Column], rows: Range<usize>) -> Result<bool> {
        let ColumnValues::Decimal(values) = args[0].values() else { return Ok(false) };
        let mut non_null = rows.filter(|i| !args[0].is_null(*i)).map(|i| values.scaled(i));
        Ok(non_null.all(|(digits, scale)| self.states[0].subtract(digits.into(), scale, 1)))
    }

    fn partial_state(&self, group: usize) -> Datum {
        let state = &self.states[group];
        let sum = Datum::numeric(Numeric::from_scaled_wide(state.digits, state.scale));
        let overflow =
            state.overflow.as_ref().map_or(Datum::Null, |overflow| Datum::numeric(Numeric::clone(overflow)));
        pack(vec![sum, overflow, Datum::Int8(state.count)])
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        let [sum, overflow, count] = unpack(partial)?;
        for value in [sum, overflow] {
            match value {
                Datum::Numeric(value) => self.add(group, value, 0)?,
                Datum::Null => {}
                _ => return Err(malformed_state()),
            }
        }
        self.states[group].count += decode_int_state(count)?;
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let state = &self.states[group];
        if state.count == 0 {
            return Ok(Datum::Null);
        }
        let sum = state.sum()?;
        Ok(Datum::numeric(if self.avg { sum.div(&Numeric::from(state.count))? } else { sum }))
    }

    fn finish_into(&self, group: usize, column: &mut Column) -> Result<()> {
        let state = &self.states[group];
        match i64::try_from(state.digits) {
            Ok(digits) if !self.avg && state.count > 0 && state.overflow.is_none() => {
                column.push_decimal(digits, state.scale);
            }
            _ => column.push(&self.finish(group)?),
        }
        Ok(())
    }

    fn memory(&self) -> usize {
        self.states.len() * std::mem::size_of::<NumericSumState>() + self.overflow_bytes
    }
}
