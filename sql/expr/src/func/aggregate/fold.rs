//! Aggregates that put a value to those before it by a function, and those of ranges.

use super::{Accumulator, ArrayAgg};
use crate::Result;
use crate::batch::Column;
use crate::expr::EvalContext;
use crate::func::bits::{and, or, xor};
use crate::func::range::{common, many, ranges};
use crate::types::{Datum, TypeKind};

/// What makes one value of two.
type Combine = fn(&Datum, &Datum) -> Result<Datum>;

/// The values of each group so far, as one; NULLs do not count.
pub(super) struct Fold {
    combine: Combine,
    states: Vec<Option<Datum>>,
}

impl Fold {
    pub(super) fn new(combine: Combine) -> Fold {
        Fold { combine, states: Vec::new() }
    }

    /// Bitwise operations over strings of bits.
    pub(super) const AND: Combine = and;
    pub(super) const OR: Combine = or;
    pub(super) const XOR: Combine = xor;

    /// The sum of amounts of money, which wraps as in PostgreSQL 15.
    pub(super) fn money(a: &Datum, b: &Datum) -> Result<Datum> {
        let cents = |value: &Datum| value.as_i64().unwrap_or(0);
        Ok(Datum::Int8(cents(a).wrapping_add(cents(b))))
    }

    /// What two ranges, or two multiranges, have in common.
    pub(super) fn intersection(a: &Datum, b: &Datum) -> Result<Datum> {
        Ok(match (a, b) {
            (Datum::Range(a), Datum::Range(b)) => Datum::Range(a.intersection(b).into()),
            (Datum::Multirange(of), _) => many(of.of, common(ranges(a), ranges(b))),
            _ => a.clone(),
        })
    }

    fn offer(&mut self, group: usize, value: &Datum) -> Result<()> {
        if value.is_null() {
            return Ok(());
        }
        let state = &mut self.states[group];
        *state = Some(match state {
            Some(so_far) => (self.combine)(so_far, value)?,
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
        groups.iter().enumerate().try_for_each(|(i, group)| self.offer(*group as usize, &args[0].get(i)))
    }

    fn partial(&self, group: usize) -> Datum {
        self.states[group].clone().unwrap_or(Datum::Null)
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        self.offer(group, partial)
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        Ok(self.partial(group))
    }

    fn memory(&self) -> usize {
        self.states.iter().map(|state| 24 + state.as_ref().map_or(0, Datum::heap_size)).sum()
    }
}

/// `range_agg`: all ranges, joined at the end.
pub(super) struct RangeAgg(ArrayAgg);

impl RangeAgg {
    pub(super) fn new(kind: TypeKind) -> RangeAgg {
        RangeAgg(ArrayAgg::new(kind))
    }
}

impl Accumulator for RangeAgg {
    fn resize(&mut self, groups: usize) {
        self.0.resize(groups);
    }

    fn update(&mut self, context: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        self.0.update(context, args, groups)
    }

    fn partial(&self, group: usize) -> Datum {
        self.0.partial(group)
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        self.0.merge(group, partial)
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let Datum::Array(all) = self.0.partial(group) else { return Ok(Datum::Null) };
        let of = all.items.iter().find_map(|item| match item {
            Datum::Range(range) => Some(range.of),
            Datum::Multirange(ranges) => Some(ranges.of),
            _ => None,
        });
        let present = all.items.iter().filter(|item| !item.is_null());
        Ok(of.map_or(Datum::Null, |of| many(of, present.flat_map(|item| ranges(item).to_vec()).collect())))
    }

    fn memory(&self) -> usize {
        self.0.memory()
    }
}
