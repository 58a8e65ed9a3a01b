//! Sum and mean of numerics.

use std::ops::Range;

use super::Accumulator;
use super::state::{int_partial, malformed, pack, unpack};
use crate::Result;
use crate::batch::{Column, Decimals, Values};
use crate::expr::EvalContext;
use crate::types::Datum;
use crate::types::numeric::Numeric;

/// The states of all groups.
pub(super) struct NumericSum {
    avg: bool,
    states: Vec<State>,
    /// Memory of what did not fit the states.
    rest_bytes: usize,
}

/// A group's sum: `digits × 10^-scale`, and what does not fit that.
#[derive(Clone, Default)]
struct State {
    digits: i128,
    /// The largest that was added; a sum is shown with it.
    scale: u32,
    /// How many values have that scale.
    widest: i64,
    count: i64,
    rest: Option<Box<Numeric>>,
}

impl State {
    /// Adds `count` values whose sum is `digits × 10^-scale`.
    #[inline]
    fn add_scaled(&mut self, digits: i128, scale: u32, count: i64) -> Result<()> {
        self.count += count;
        if scale == self.scale
            && let Some(sum) = self.digits.checked_add(digits)
        {
            self.digits = sum;
            self.widest += count;
            return Ok(());
        }
        if scale > self.scale {
            self.widest = count;
        }
        self.add_other(digits, scale)
    }

    /// Takes `count` values back; false: what is left would be shown with another scale, or is not known exactly.
    fn subtract(&mut self, digits: i128, scale: u32, count: i64) -> bool {
        if self.rest.is_some() || scale > self.scale {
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
            self.widest -= count;
        }
        self.widest > 0 || self.scale == 0
    }

    /// Of another scale than the sum, or too large for it.
    #[cold]
    fn add_other(&mut self, digits: i128, scale: u32) -> Result<()> {
        let raise = |digits: i128, by: u32| digits.checked_mul(10i128.pow(by));
        let common = self.scale.max(scale);
        let sum = raise(self.digits, common - self.scale)
            .zip(raise(digits, common - scale))
            .and_then(|(a, b)| a.checked_add(b));
        if let Some(sum) = sum {
            (self.digits, self.scale) = (sum, common);
            return Ok(());
        }
        self.add_exact(&Numeric::from_scaled_wide(digits, scale))
    }

    fn add_exact(&mut self, value: &Numeric) -> Result<()> {
        let sum = match &self.rest {
            None => value.clone(),
            Some(rest) => rest.add(value)?,
        };
        self.rest = Some(Box::new(sum));
        Ok(())
    }

    fn rest_bytes(&self) -> usize {
        self.rest.as_ref().map_or(0, |rest| std::mem::size_of::<Numeric>() + rest.heap_size())
    }

    fn sum(&self) -> Result<Numeric> {
        let sum = Numeric::from_scaled_wide(self.digits, self.scale);
        match &self.rest {
            None => Ok(sum),
            Some(rest) => rest.add(&sum),
        }
    }
}

impl NumericSum {
    pub(super) fn new(avg: bool) -> NumericSum {
        NumericSum { avg, states: Vec::new(), rest_bytes: 0 }
    }

    /// Adds a value that is the sum of `count`.
    fn add(&mut self, group: usize, value: &Numeric, count: i64) -> Result<()> {
        let state = &mut self.states[group];
        if let Some((digits, scale)) = value.to_scaled() {
            return state.add_scaled(digits.into(), scale, count);
        }
        let before = state.rest_bytes();
        state.count += count;
        state.add_exact(value)?;
        self.rest_bytes = self.rest_bytes + state.rest_bytes() - before;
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

/// Sum of the values that are not NULL, and their number.
fn sum_of(values: &Decimals, column: &Column) -> (i128, i64) {
    let digits = values.digits();
    match column.nulls() {
        None => (digits.iter().map(|v| i128::from(*v)).sum(), digits.len() as i64),
        Some(nulls) => {
            let present = digits.iter().enumerate().filter(|(i, _)| !nulls.get(*i));
            present.fold((0, 0), |(sum, count), (_, v)| (sum + i128::from(*v), count + 1))
        }
    }
}

impl Accumulator for NumericSum {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), State::default());
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        let column = args[0];
        let Values::Decimal(values) = column.values() else {
            return self.add_each(column, groups.len(), |i| groups[i]);
        };
        let scale = values.scale();
        for (i, (group, digits)) in groups.iter().zip(values.digits()).enumerate() {
            if !column.is_null(i) {
                self.states[*group as usize].add_scaled((*digits).into(), scale, 1)?;
            }
        }
        Ok(())
    }

    fn update_one(&mut self, _: &EvalContext, args: &[&Column], rows: usize, group: u32) -> Result<()> {
        let column = args[0];
        let Values::Decimal(values) = column.values() else {
            return self.add_each(column, rows, |_| group);
        };
        // A batch is far below 2^63 rows: 128 bits hold the sum of 64-bit values.
        let (sum, count) = sum_of(values, column);
        match count {
            0 => Ok(()),
            _ => self.states[group as usize].add_scaled(sum, values.scale(), count),
        }
    }

    fn enter(&mut self, _: &EvalContext, args: &[&Column], rows: Range<usize>) -> Result<()> {
        for i in rows.filter(|i| !args[0].is_null(*i)) {
            match args[0].values() {
                Values::Decimal(values) => {
                    self.states[0].add_scaled(values.digits()[i].into(), values.scale(), 1)?;
                }
                _ => {
                    let Datum::Numeric(value) = args[0].get(i) else { unreachable!("it is no NULL") };
                    self.add(0, &value, 1)?;
                }
            }
        }
        Ok(())
    }

    fn leave(&mut self, args: &[&Column], rows: Range<usize>) -> Result<bool> {
        let Values::Decimal(values) = args[0].values() else { return Ok(false) };
        let mut present = rows.filter(|i| !args[0].is_null(*i));
        Ok(present.all(|i| self.states[0].subtract(values.digits()[i].into(), values.scale(), 1)))
    }

    fn partial(&self, group: usize) -> Datum {
        let state = &self.states[group];
        let sum = Datum::numeric(Numeric::from_scaled_wide(state.digits, state.scale));
        let rest = state.rest.as_ref().map_or(Datum::Null, |rest| Datum::numeric(Numeric::clone(rest)));
        pack(vec![sum, rest, Datum::Int8(state.count)])
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        let [sum, rest, count] = unpack(partial)?;
        for value in [sum, rest] {
            match value {
                Datum::Numeric(value) => self.add(group, value, 0)?,
                Datum::Null => {}
                _ => return Err(malformed()),
            }
        }
        self.states[group].count += int_partial(count)?;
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

    fn memory(&self) -> usize {
        self.states.len() * std::mem::size_of::<State>() + self.rest_bytes
    }
}
