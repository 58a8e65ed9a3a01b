//! Aggregates that fold their input with a binary function (bit string operations,
//! `sum(money)`, `range_intersect_agg`), and those that need all of it at once (`range_agg`).

use cairn_sql_types::batch::Column;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind};

use super::{Accumulator, ArrayAgg};
use crate::EvalContext;
use crate::func::bits::{and, or, xor};
use crate::func::range::{intersect_ranges, multirange_datum, ranges};

/// Combines the running value with the next input.
type CombineFn = fn(&Datum, &Datum) -> Result<Datum>;

/// Accumulator whose state is the running value of each group. NULL inputs are ignored.
pub(super) struct Fold {
    combine: CombineFn,
    finalize: fn(Datum) -> Result<Datum>,
    states: Vec<Option<Datum>>,
}

impl Fold {
    pub(super) fn new(combine: CombineFn) -> Fold {
        Fold { combine, finalize: Ok, states: Vec::new() }
    }

    /// Sets the function that converts the final state, which is NULL without input.
    pub(super) fn with_final(self, finalize: fn(Datum) -> Result<Datum>) -> Fold {
        Fold { finalize, ..self }
    }

    /// Bitwise operations on bit strings.
    pub(super) const AND: CombineFn = and;
    pub(super) const OR: CombineFn = or;
    pub(super) const XOR: CombineFn = xor;

    /// Adds two `money` values. Fails with 22003 on overflow.
    pub(super) fn add_money(a: &Datum, b: &Datum) -> Result<Datum> {
        let cents = |value: &Datum| value.as_i64().unwrap_or(0);
        let overflow = || SqlError::new(SqlState(*b"22003"), "money out of range");
        cents(a).checked_add(cents(b)).map(Datum::Int8).ok_or_else(overflow)
    }

    /// Intersects two ranges or two multiranges.
    pub(super) fn intersection(a: &Datum, b: &Datum) -> Result<Datum> {
        Ok(match (a, b) {
            (Datum::Range(a), Datum::Range(b)) => Datum::Range(a.intersection(b).into()),
            (Datum::Multirange(of), _) => {
                multirange_datum(of.subtype, intersect_ranges(ranges(a), ranges(b)))
            }
            _ => a.clone(),
        })
    }

    fn accumulate(&mut self, group: usize, value: &Datum) -> Result<()> {
        if value.is_null() {
            return Ok(());
        }
        let state = &mut self.states[group];
        *state = Some(match state {
            Some(current) => (self.combine)(current, value)?,
            None => value.clone(),
        });
        Ok(())
    }
}

impl Accumulator for Fold {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), None);
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        groups.iter().enumerate().try_for_each(|(i, group)| self.accumulate(*group as usize, &args[0].get(i)))
    }

    fn partial_state(&self, group: usize) -> Datum {
        self.states[group].clone().unwrap_or(Datum::Null)
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        self.accumulate(group, partial)
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        (self.finalize)(self.partial_state(group))
    }

    fn memory(&self) -> usize {
        self.states.iter().map(|state| 24 + state.as_ref().map_or(0, Datum::heap_size)).sum()
    }
}

/// The final function of `range_agg`.
pub(super) fn merge_ranges(items: &[Datum]) -> Result<Datum> {
    let of = items.iter().find_map(|item| match item {
        Datum::Range(range) => Some(range.subtype),
        Datum::Multirange(ranges) => Some(ranges.subtype),
        _ => None,
    });
    let present = items.iter().filter(|item| !item.is_null());
    Ok(of.map_or(Datum::Null, |of| {
        multirange_datum(of, present.flat_map(|item| ranges(item).to_vec()).collect())
    }))
}

/// Collects all values of a group, and passes them to a function in `finish`.
pub(super) struct Collected(ArrayAgg, fn(&[Datum]) -> Result<Datum>);

impl Collected {
    pub(super) fn new(kind: TypeKind, finalize: fn(&[Datum]) -> Result<Datum>) -> Collected {
        Collected(ArrayAgg::new(kind), finalize)
    }
}

impl Accumulator for Collected {
    fn resize(&mut self, groups: usize) {
        self.0.resize(groups);
    }

    fn update(&mut self, context: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        self.0.update(context, args, groups)
    }

    fn partial_state(&self, group: usize) -> Datum {
        self.0.partial_state(group)
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        self.0.merge(group, partial)
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let Datum::Array(all) = self.0.partial_state(group) else { return Ok(Datum::Null) };
        (self.1)(&all.items)
    }

    fn memory(&self) -> usize {
        self.0.memory()
    }
}
