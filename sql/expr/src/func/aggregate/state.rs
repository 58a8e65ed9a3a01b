//! Accumulators of the general-purpose aggregates (`count`, `sum`, `avg`, `min`, `max`, boolean,
//! bitwise, string and array aggregates, variance), and the encoding of partial states.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use cairn_sql_types::batch::{Column, ColumnValues};
use cairn_sql_types::numeric::Numeric;
use cairn_sql_types::{
    Array, Datum, Interval, Repr, Result, SqlError, SqlState, TextContext, TypeKind, compare, interrupt,
};

use super::Accumulator;
use crate::EvalContext;
use crate::func::Comparison;
use crate::func::comparison::checked_compare;
use crate::func::math::{add_f64, checked_f64, out_of_range};

/// Returns the error for a partial state that cannot be decoded.
pub fn malformed_state() -> SqlError {
    SqlError::new(SqlState::INTERNAL, "malformed partial state of an aggregate")
}

pub(super) fn decode_int_state(d: &Datum) -> Result<i64> {
    d.as_i64().ok_or_else(malformed_state)
}

/// Returns the fields of a partial state built by [`pack`].
pub(super) fn unpack<const N: usize>(partial: &Datum) -> Result<&[Datum; N]> {
    match partial {
        Datum::Array(a) => a.items.as_slice().try_into().map_err(|_| malformed_state()),
        _ => Err(malformed_state()),
    }
}

pub(super) fn pack(items: Vec<Datum>) -> Datum {
    // The element type is irrelevant: only an accumulator of the same kind reads a partial state.
    Datum::array(TypeKind::Text, items)
}

/// `count(*)` and `count(x)`.
#[derive(Default)]
pub(super) struct Count(Vec<i64>);

impl Accumulator for Count {
    fn resize(&mut self, groups: usize) {
        self.0.resize(groups.max(self.0.len()), 0);
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        match args.first().filter(|c| c.nulls().is_some()) {
            None => groups.iter().for_each(|g| self.0[*g as usize] += 1),
            Some(c) => {
                for (i, g) in groups.iter().enumerate() {
                    self.0[*g as usize] += i64::from(!c.is_null(i));
                }
            }
        }
        Ok(())
    }

    fn update_group(&mut self, _: &EvalContext, args: &[&Column], rows: usize, group: u32) -> Result<()> {
        let nulls = args.first().and_then(|c| c.nulls());
        let nulls = nulls.map_or(0, |n| (0..rows).filter(|i| n.get(*i)).count());
        self.0[group as usize] += (rows - nulls) as i64;
        Ok(())
    }

    fn add_rows(&mut self, _: &EvalContext, args: &[&Column], rows: Range<usize>) -> Result<()> {
        self.0[0] += count_non_null(args, rows);
        Ok(())
    }

    fn remove_rows(&mut self, args: &[&Column], rows: Range<usize>) -> Result<bool> {
        self.0[0] -= count_non_null(args, rows);
        Ok(true)
    }

    fn partial_state(&self, group: usize) -> Datum {
        Datum::Int8(self.0[group])
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        self.0[group] += decode_int_state(partial)?;
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        Ok(Datum::Int8(self.0[group]))
    }

    fn memory(&self) -> usize {
        self.0.len() * 8
    }
}

/// Counts the rows whose first argument is not NULL, or all rows if there are no arguments.
fn count_non_null(args: &[&Column], rows: Range<usize>) -> i64 {
    match args.first().filter(|column| column.nulls().is_some()) {
        None => rows.len() as i64,
        Some(column) => rows.filter(|i| !column.is_null(*i)).count() as i64,
    }
}

/// `sum` and `avg` over integers, computed exactly in 128 bits.
pub(super) struct IntSum {
    avg: bool,
    result: TypeKind,
    states: Vec<(i128, i64)>,
}

impl IntSum {
    pub(super) fn new(avg: bool, result: TypeKind) -> IntSum {
        IntSum { avg, result, states: Vec::new() }
    }

    /// Returns the sum and the count of the non-NULL values in `rows`.
    fn sum(column: &Column, rows: Range<usize>) -> (i128, i64) {
        let (mut sum, mut count) = (0, 0);
        let mut add = |value: i64| {
            sum += i128::from(value);
            count += 1;
        };
        let non_null = rows.filter(|i| !column.is_null(*i));
        match column.values() {
            ColumnValues::I16(v) => non_null.for_each(|i| add(v[i].into())),
            ColumnValues::I32(v) => non_null.for_each(|i| add(v[i].into())),
            ColumnValues::I64(v) => non_null.for_each(|i| add(v[i])),
            _ => unreachable!("the aggregate is declared over integers"),
        }
        (sum, count)
    }
}

impl Accumulator for IntSum {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), (0, 0));
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        let column = args[0];
        let mut add = |i: usize, v: i64| {
            let state = &mut self.states[groups[i] as usize];
            state.0 += i128::from(v);
            state.1 += 1;
        };
        let non_null = (0..groups.len()).filter(|i| !column.is_null(*i));
        match column.values() {
            ColumnValues::I16(v) => non_null.for_each(|i| add(i, v[i].into())),
            ColumnValues::I32(v) => non_null.for_each(|i| add(i, v[i].into())),
            ColumnValues::I64(v) => non_null.for_each(|i| add(i, v[i])),
            _ => unreachable!("the aggregate is declared over integers"),
        }
        Ok(())
    }

    fn update_group(
        &mut self,
        context: &EvalContext,
        args: &[&Column],
        rows: usize,
        group: u32,
    ) -> Result<()> {
        let column = args[0];
        if column.nulls().is_some() {
            return self.update(context, args, &vec![group; rows]);
        }
        let sum: i128 = match column.values() {
            ColumnValues::I16(v) => v.iter().map(|x| i64::from(*x)).sum::<i64>().into(),
            // A batch has far fewer than 2^31 rows, so a sum of 32-bit values fits in 64 bits.
            ColumnValues::I32(v) => v.iter().map(|x| i64::from(*x)).sum::<i64>().into(),
            ColumnValues::I64(v) => v.iter().map(|x| i128::from(*x)).sum(),
            _ => unreachable!("the aggregate is declared over integers"),
        };
        let state = &mut self.states[group as usize];
        state.0 += sum;
        state.1 += rows as i64;
        Ok(())
    }

    fn add_rows(&mut self, _: &EvalContext, args: &[&Column], rows: Range<usize>) -> Result<()> {
        let (sum, count) = IntSum::sum(args[0], rows);
        self.states[0].0 += sum;
        self.states[0].1 += count;
        Ok(())
    }

    fn remove_rows(&mut self, args: &[&Column], rows: Range<usize>) -> Result<bool> {
        let (sum, count) = IntSum::sum(args[0], rows);
        self.states[0].0 -= sum;
        self.states[0].1 -= count;
        Ok(true)
    }

    fn partial_state(&self, group: usize) -> Datum {
        let (sum, count) = self.states[group];
        pack(vec![Datum::numeric(Numeric::from(sum)), Datum::Int8(count)])
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        let [Datum::Numeric(sum), count] = unpack(partial)? else { return Err(malformed_state()) };
        let Numeric::Finite(sum) = &**sum else { return Err(malformed_state()) };
        let sum = i128::try_from(sum.as_bigint_and_scale().0.into_owned()).map_err(|_| malformed_state())?;
        self.states[group].0 += sum;
        self.states[group].1 += decode_int_state(count)?;
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let (sum, count) = self.states[group];
        if count == 0 {
            return Ok(Datum::Null);
        }
        if self.avg {
            return Numeric::from(sum).div(&Numeric::from(count)).map(Datum::numeric);
        }
        match self.result {
            TypeKind::Int8 => i64::try_from(sum).map(Datum::Int8).map_err(|_| out_of_range("bigint")),
            _ => Ok(Datum::numeric(Numeric::from(sum))),
        }
    }

    fn memory(&self) -> usize {
        self.states.len() * 32
    }
}

/// `sum` and `avg` over `float4` and `float8`.
pub(super) struct FloatSum {
    avg: bool,
    result: TypeKind,
    states: Vec<(f64, i64)>,
}

impl FloatSum {
    pub(super) fn new(avg: bool, result: TypeKind) -> FloatSum {
        FloatSum { avg, result, states: Vec::new() }
    }

    fn add(&mut self, group: usize, value: f64) -> Result<()> {
        let state = &mut self.states[group];
        state.0 = if self.result == TypeKind::Float4 {
            // PostgreSQL keeps the sum of float4 in a float4.
            let sum = (state.0 + value) as f32;
            checked_f64(sum.into(), state.0.is_infinite() || value.is_infinite(), true)?
        } else {
            add_f64(state.0, value)?
        };
        state.1 += 1;
        Ok(())
    }
}

/// Returns row `i` of a float column as `f64`. The row must not be NULL.
pub(super) fn float_at(column: &Column, i: usize) -> f64 {
    match column.values() {
        ColumnValues::F32(v) => v[i].into(),
        ColumnValues::F64(v) => v[i],
        _ => unreachable!("the aggregate is declared over floats"),
    }
}

impl Accumulator for FloatSum {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), (0.0, 0));
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate().filter(|(i, _)| !args[0].is_null(*i)) {
            self.add(*group as usize, float_at(args[0], i))?;
        }
        Ok(())
    }

    fn add_rows(&mut self, _: &EvalContext, args: &[&Column], mut rows: Range<usize>) -> Result<()> {
        rows.try_for_each(|i| if args[0].is_null(i) { Ok(()) } else { self.add(0, float_at(args[0], i)) })
    }

    fn partial_state(&self, group: usize) -> Datum {
        let (sum, count) = self.states[group];
        pack(vec![Datum::Float8(sum), Datum::Int8(count)])
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        let [Datum::Float8(sum), count] = unpack(partial)? else { return Err(malformed_state()) };
        let count = decode_int_state(count)?;
        self.add(group, *sum)?;
        self.states[group].1 += count - 1;
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let (sum, count) = self.states[group];
        Ok(if count == 0 {
            Datum::Null
        } else if self.avg {
            Datum::Float8(sum / count as f64)
        } else if self.result == TypeKind::Float4 {
            Datum::Float4(sum as f32)
        } else {
            Datum::Float8(sum)
        })
    }

    fn memory(&self) -> usize {
        self.states.len() * 16
    }
}

/// `sum` and `avg` over `interval`.
pub(super) struct IntervalSum {
    avg: bool,
    states: Vec<(Interval, i64)>,
}

impl IntervalSum {
    pub(super) fn new(avg: bool) -> IntervalSum {
        IntervalSum { avg, states: Vec::new() }
    }
}

impl Accumulator for IntervalSum {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), (Interval::default(), 0));
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate() {
            if let Datum::Interval(value) = args[0].get(i) {
                let state = &mut self.states[*group as usize];
                state.0 = state.0.plus(value)?;
                state.1 += 1;
            }
        }
        Ok(())
    }

    fn remove_rows(&mut self, args: &[&Column], rows: Range<usize>) -> Result<bool> {
        for i in rows {
            if let Datum::Interval(value) = args[0].get(i) {
                if !value.is_finite() {
                    return Ok(false);
                }
                let state = &mut self.states[0];
                state.0 = state.0.plus(value.negate()?)?;
                state.1 -= 1;
            }
        }
        Ok(true)
    }

    fn partial_state(&self, group: usize) -> Datum {
        let (sum, count) = self.states[group];
        pack(vec![Datum::Interval(sum), Datum::Int8(count)])
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        let [Datum::Interval(sum), count] = unpack(partial)? else { return Err(malformed_state()) };
        let state = &mut self.states[group];
        state.0 = state.0.plus(*sum)?;
        state.1 += decode_int_state(count)?;
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let (sum, count) = self.states[group];
        Ok(match (count, self.avg) {
            (0, _) => Datum::Null,
            (_, false) => Datum::Interval(sum),
            (_, true) => Datum::Interval(sum.divide(count as f64)?),
        })
    }

    fn memory(&self) -> usize {
        self.states.len() * 24
    }
}

/// `min` and `max`.
pub(super) struct MinMax {
    is_max: bool,
    kind: TypeKind,
    states: Vec<Datum>,
}

impl MinMax {
    pub(super) fn new(is_max: bool, kind: TypeKind) -> MinMax {
        MinMax { is_max, kind, states: Vec::new() }
    }

    /// Returns whether comparing two values can fail, so that rows must be compared as datums.
    fn is_composite(&self) -> bool {
        self.kind.is_array() || self.kind.repr() == Repr::Record
    }

    fn is_better_row(&self, column: &Column, row: usize, best: usize) -> bool {
        let order = column.compare_rows(row, column, best);
        if self.is_max { order.is_gt() } else { order.is_lt() }
    }

    fn accumulate(&mut self, group: usize, value: Datum, context: &TextContext) -> Result<()> {
        let state = &mut self.states[group];
        if value.is_null() {
            return Ok(());
        }
        let better = state.is_null() || {
            let order = match value {
                Datum::Record(_) | Datum::Array(_) => {
                    checked_compare(Comparison::Lt, &value, state, self.kind, context)?
                }
                _ => compare(&value, state, self.kind),
            };
            if self.is_max { order.is_gt() } else { order.is_lt() }
        };
        if better {
            *state = value;
        }
        Ok(())
    }
}

impl Accumulator for MinMax {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), Datum::Null);
    }

    fn update(&mut self, context: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        let column = args[0];
        let mut rows = groups.iter().map(|group| *group as usize).enumerate();
        if self.is_composite() || self.states.len() > groups.len() {
            return rows.try_for_each(|(row, group)| self.accumulate(group, column.get(row), &context.text));
        }
        // With few groups, find the best row of each first, so that few datums are materialized.
        let mut best_rows = vec![None; self.states.len()];
        for (row, group) in rows.filter(|(row, _)| !column.is_null(*row)) {
            if best_rows[group].is_none_or(|best| self.is_better_row(column, row, best)) {
                best_rows[group] = Some(row);
            }
        }
        for (group, best) in best_rows.into_iter().enumerate() {
            if let Some(best) = best {
                self.accumulate(group, column.get(best), &context.text)?;
            }
        }
        Ok(())
    }

    fn update_group(
        &mut self,
        context: &EvalContext,
        args: &[&Column],
        rows: usize,
        group: u32,
    ) -> Result<()> {
        let column = args[0];
        if self.is_composite() {
            return (0..rows).try_for_each(|i| self.accumulate(group as usize, column.get(i), &context.text));
        }
        let non_null = (0..rows).filter(|i| !column.is_null(*i));
        // Find the best row within the batch first, so that only one datum is materialized.
        let pick = |best: usize, row: usize| if self.is_better_row(column, row, best) { row } else { best };
        if let Some(best) = non_null.reduce(pick) {
            self.accumulate(group as usize, column.get(best), &context.text)?;
        }
        Ok(())
    }

    fn add_rows(&mut self, context: &EvalContext, args: &[&Column], mut rows: Range<usize>) -> Result<()> {
        rows.try_for_each(|i| self.accumulate(0, args[0].get(i), &context.text))
    }

    fn remove_rows(&mut self, args: &[&Column], mut rows: Range<usize>) -> Result<bool> {
        // Removing a value leaves the state valid unless it equals the current minimum or maximum.
        Ok(rows.all(|i| args[0].is_null(i) || compare(&args[0].get(i), &self.states[0], self.kind).is_ne()))
    }

    fn partial_state(&self, group: usize) -> Datum {
        self.states[group].clone()
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        static WITHOUT_CATALOG: LazyLock<TextContext> = LazyLock::new(TextContext::default);
        self.accumulate(group, partial.clone(), &WITHOUT_CATALOG)
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        Ok(self.states[group].clone())
    }

    fn memory(&self) -> usize {
        self.states.iter().map(|d| 24 + d.heap_size()).sum()
    }
}

/// `bool_and` and `bool_or`. The state counts false and true inputs, so that rows can be removed
/// from a window frame.
pub(super) struct BoolAgg {
    is_and: bool,
    states: Vec<[i64; 2]>,
}

impl BoolAgg {
    pub(super) fn new(is_and: bool) -> BoolAgg {
        BoolAgg { is_and, states: Vec::new() }
    }
}

impl Accumulator for BoolAgg {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), [0, 0]);
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate() {
            if let Some(value) = args[0].get(i).as_bool() {
                self.states[*group as usize][usize::from(value)] += 1;
            }
        }
        Ok(())
    }

    fn remove_rows(&mut self, args: &[&Column], rows: Range<usize>) -> Result<bool> {
        for value in rows.filter_map(|i| args[0].get(i).as_bool()) {
            self.states[0][usize::from(value)] -= 1;
        }
        Ok(true)
    }

    fn partial_state(&self, group: usize) -> Datum {
        pack(self.states[group].iter().map(|count| Datum::Int8(*count)).collect())
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        let counts: &[Datum; 2] = unpack(partial)?;
        for (total, count) in self.states[group].iter_mut().zip(counts) {
            *total += decode_int_state(count)?;
        }
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        Ok(match self.states[group] {
            [0, 0] => Datum::Null,
            [no, _] if self.is_and => Datum::Bool(no == 0),
            [_, yes] => Datum::Bool(yes > 0),
        })
    }

    fn memory(&self) -> usize {
        self.states.len() * 16
    }
}

/// `bit_and`, `bit_or` and `bit_xor`.
pub(super) struct BitAgg {
    combine: fn(i64, i64) -> i64,
    kind: TypeKind,
    states: Vec<Option<i64>>,
}

impl BitAgg {
    pub(super) fn new(combine: fn(i64, i64) -> i64, kind: TypeKind) -> BitAgg {
        BitAgg { combine, kind, states: Vec::new() }
    }

    fn accumulate(&mut self, group: usize, value: i64) {
        let state = &mut self.states[group];
        *state = Some(state.map_or(value, |current| (self.combine)(current, value)));
    }
}

impl Accumulator for BitAgg {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), None);
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate() {
            if let Some(value) = args[0].get(i).as_i64() {
                self.accumulate(*group as usize, value);
            }
        }
        Ok(())
    }

    fn partial_state(&self, group: usize) -> Datum {
        self.states[group].map_or(Datum::Null, Datum::Int8)
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        if let Some(value) = partial.as_i64() {
            self.accumulate(group, value);
        }
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        // Bitwise operations on sign-extended values yield a value that fits in the input type.
        Ok(match (self.states[group], self.kind) {
            (None, _) => Datum::Null,
            (Some(v), TypeKind::Int2) => Datum::Int2(v as i16),
            (Some(v), TypeKind::Int4) => Datum::Int4(v as i32),
            (Some(v), _) => Datum::Int8(v),
        })
    }

    fn memory(&self) -> usize {
        self.states.len() * 16
    }
}

/// `string_agg` over `text`. The state is the first row's delimiter and the joined string. That
/// delimiter is not part of the result, but `merge` needs it to join two partial states.
#[derive(Default)]
pub(super) struct StringAgg(Vec<Option<(String, String)>>);

impl StringAgg {
    fn append(&mut self, group: usize, delimiter: &str, value: &str) {
        match &mut self.0[group] {
            None => self.0[group] = Some((delimiter.to_owned(), value.to_owned())),
            Some((_, joined)) => {
                joined.push_str(delimiter);
                joined.push_str(value);
            }
        }
    }
}

impl Accumulator for StringAgg {
    fn resize(&mut self, groups: usize) {
        self.0.resize(groups.max(self.0.len()), None);
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate() {
            let (value, delimiter) = (args[0].get(i), args[1].get(i));
            if let Some(value) = value.as_str() {
                self.append(*group as usize, delimiter.as_str().unwrap_or(""), value);
            }
        }
        Ok(())
    }

    fn partial_state(&self, group: usize) -> Datum {
        match &self.0[group] {
            None => Datum::Null,
            Some((delimiter, joined)) => {
                pack(vec![Datum::text(delimiter.as_str()), Datum::text(joined.as_str())])
            }
        }
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        if partial.is_null() {
            return Ok(());
        }
        let [Datum::Text(delimiter), Datum::Text(joined)] = unpack(partial)? else {
            return Err(malformed_state());
        };
        self.append(group, delimiter, joined);
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        Ok(self.0[group].as_ref().map_or(Datum::Null, |(_, joined)| Datum::text(joined.as_str())))
    }

    fn memory(&self) -> usize {
        self.0.iter().map(|s| 56 + s.as_ref().map_or(0, |s| s.1.capacity())).sum()
    }
}

/// `string_agg` over `bytea`. The state is the length of the first delimiter and a buffer in which
/// every value is preceded by its delimiter.
#[derive(Default)]
pub(super) struct BytesAgg(Vec<Option<(usize, Vec<u8>)>>);

impl Accumulator for BytesAgg {
    fn resize(&mut self, groups: usize) {
        self.0.resize(groups.max(self.0.len()), None);
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate() {
            interrupt::checkpoint();
            let Datum::Bytea(value) = args[0].get(i) else { continue };
            let delimiter = match args[1].get(i) {
                Datum::Bytea(delimiter) => delimiter,
                _ => Arc::from(&[][..]),
            };
            // Record the length of the first delimiter, which `finish` strips.
            let (_, joined) =
                self.0[*group as usize].get_or_insert_with(|| (delimiter.len(), Vec::with_capacity(64)));
            joined.extend_from_slice(&delimiter);
            joined.extend_from_slice(&value);
        }
        Ok(())
    }

    fn partial_state(&self, group: usize) -> Datum {
        match &self.0[group] {
            None => Datum::Null,
            Some((skip, joined)) => {
                pack(vec![Datum::Int8(*skip as i64), Datum::Bytea(Arc::from(&joined[..]))])
            }
        }
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        if partial.is_null() {
            return Ok(());
        }
        let [skip, Datum::Bytea(more)] = unpack(partial)? else { return Err(malformed_state()) };
        let skip = decode_int_state(skip)? as usize;
        self.0[group].get_or_insert_with(|| (skip, Vec::new())).1.extend_from_slice(more);
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        Ok(self.0[group]
            .as_ref()
            .map_or(Datum::Null, |(skip, joined)| Datum::Bytea(Arc::from(&joined[*skip..]))))
    }

    fn memory(&self) -> usize {
        self.0.iter().map(|s| 40 + s.as_ref().map_or(0, |s| s.1.capacity())).sum()
    }
}

/// `array_agg`.
pub(super) struct ArrayAgg {
    element: TypeKind,
    states: Vec<Option<Vec<Datum>>>,
}

impl ArrayAgg {
    pub(super) fn new(element: TypeKind) -> ArrayAgg {
        ArrayAgg { element, states: Vec::new() }
    }
}

impl Accumulator for ArrayAgg {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), None);
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate() {
            interrupt::checkpoint();
            self.states[*group as usize].get_or_insert_default().push(args[0].get(i));
        }
        Ok(())
    }

    fn partial_state(&self, group: usize) -> Datum {
        self.states[group].as_ref().map_or(Datum::Null, |items| Datum::array(self.element, items.clone()))
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        match partial {
            Datum::Null => {}
            Datum::Array(a) => self.states[group].get_or_insert_default().extend_from_slice(&a.items),
            _ => return Err(malformed_state()),
        }
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        match &self.states[group] {
            Some(items) => Array::accumulate(self.element, items.clone()),
            None => Ok(Datum::Null),
        }
    }

    fn memory(&self) -> usize {
        let item = |d: &Datum| 24 + d.heap_size();
        self.states.iter().flatten().map(|items| 24 + items.iter().map(item).sum::<usize>()).sum()
    }
}

/// Variance and standard deviation. Integers and numerics use exact sums of the values and their
/// squares. Floats use the Youngs-Cramer algorithm, as in PostgreSQL.
pub(super) struct Variance {
    sample: bool,
    is_stddev: bool,
    float: bool,
    states: Vec<VarianceState>,
}

#[derive(Clone)]
enum VarianceState {
    Exact { count: i64, sum: Arc<Numeric>, squares: Arc<Numeric> },
    Float { count: f64, sum: f64, deviations: f64 },
}

impl Variance {
    pub(super) fn new(sample: bool, is_stddev: bool, result: TypeKind) -> Variance {
        Variance { sample, is_stddev, float: result == TypeKind::Float8, states: Vec::new() }
    }
}

impl Accumulator for Variance {
    fn resize(&mut self, groups: usize) {
        let zero = Arc::new(Numeric::zero());
        let empty = if self.float {
            VarianceState::Float { count: 0.0, sum: 0.0, deviations: 0.0 }
        } else {
            VarianceState::Exact { count: 0, sum: zero.clone(), squares: zero }
        };
        self.states.resize(groups.max(self.states.len()), empty);
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate() {
            interrupt::checkpoint();
            let value = args[0].get(i);
            if value.is_null() {
                continue;
            }
            match &mut self.states[*group as usize] {
                VarianceState::Exact { count, sum, squares } => {
                    let value = match value {
                        Datum::Numeric(v) => v,
                        other => Arc::new(Numeric::from(other.as_i64().expect("an integer"))),
                    };
                    *count += 1;
                    *squares = Arc::new(squares.add_unbounded(&value.mul_unbounded(&value)));
                    *sum = Arc::new(sum.add_unbounded(&value));
                }
                VarianceState::Float { count, sum, deviations } => {
                    let value = float_at(args[0], i);
                    let is_finite = value.is_finite() && sum.is_finite();
                    *count += 1.0;
                    *sum += value;
                    if *count > 1.0 {
                        let distance = value * *count - *sum;
                        *deviations += distance * distance / (*count * (*count - 1.0));
                        if is_finite && (sum.is_infinite() || deviations.is_infinite()) {
                            return Err(crate::func::math::float_overflow());
                        }
                    }
                    if !is_finite {
                        *deviations = f64::NAN;
                    }
                }
            }
        }
        Ok(())
    }

    fn partial_state(&self, group: usize) -> Datum {
        pack(match &self.states[group] {
            VarianceState::Exact { count, sum, squares } => {
                vec![Datum::Int8(*count), Datum::Numeric(sum.clone()), Datum::Numeric(squares.clone())]
            }
            VarianceState::Float { count, sum, deviations } => {
                vec![Datum::Float8(*count), Datum::Float8(*sum), Datum::Float8(*deviations)]
            }
        })
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        match (&mut self.states[group], unpack(partial)?) {
            (
                VarianceState::Exact { count, sum, squares },
                [Datum::Int8(n), Datum::Numeric(s), Datum::Numeric(q)],
            ) => {
                *count += n;
                *sum = Arc::new(sum.add_unbounded(s));
                *squares = Arc::new(squares.add_unbounded(q));
            }
            (
                VarianceState::Float { count, sum, deviations },
                [Datum::Float8(n), Datum::Float8(s), Datum::Float8(d)],
            ) => {
                if *n == 0.0 {
                    return Ok(());
                }
                if *count == 0.0 {
                    (*count, *sum, *deviations) = (*n, *s, *d);
                    return Ok(());
                }
                let distance = *sum / *count - s / n;
                let total = *count + n;
                *deviations += d + *count * n * distance * distance / total;
                *sum += s;
                *count = total;
            }
            _ => return Err(malformed_state()),
        }
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        match &self.states[group] {
            VarianceState::Exact { count, sum, squares } => {
                let min_count = if self.sample { 2 } else { 1 };
                if *count < min_count {
                    return Ok(Datum::Null);
                }
                let n = Numeric::from(*count);
                // variance = (n·Σx² − (Σx)²) / d, where d is n·(n−1) for a sample and n² for a
                // population.
                let numerator = n.mul_unbounded(squares).add_unbounded(&sum.mul_unbounded(sum).neg());
                if numerator.signum() <= 0 && !matches!(numerator, Numeric::NaN) {
                    return Ok(Datum::numeric(Numeric::zero()));
                }
                let denominator = n.mul(&if self.sample { Numeric::from(*count - 1) } else { n.clone() })?;
                let variance = numerator.div_unbounded(&denominator)?;
                // The standard deviation has the same display scale as the variance.
                let scale = variance.scale().unwrap_or(0);
                Ok(Datum::numeric(if self.is_stddev {
                    variance.sqrt_to(scale)?
                } else {
                    variance.bounded()?
                }))
            }
            VarianceState::Float { count, deviations, .. } => {
                let divisor = if self.sample { *count - 1.0 } else { *count };
                if divisor <= 0.0 {
                    return Ok(Datum::Null);
                }
                let variance = deviations / divisor;
                Ok(Datum::Float8(if self.is_stddev { variance.sqrt() } else { variance }))
            }
        }
    }

    fn memory(&self) -> usize {
        self.states.len() * 160
    }
}
