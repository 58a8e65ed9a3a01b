//! Aggregates with WITHIN GROUP: they take their rows in its order and know in advance how many there are, so that they
//! keep none.

use std::cmp::Ordering;

use super::state::malformed;
use super::{Accumulator, AggregateKind, Direction};
use crate::batch::Column;
use crate::expr::EvalContext;
use crate::interrupt;
use crate::types::{Datum, Type, TypeKind, compare};
use crate::{Result, SqlError, SqlState};

/// `percentile_cont` and `percentile_disc`, of one fraction or of an array of them.
pub(super) struct Percentile {
    interpolates: bool,
    kind: TypeKind,
    states: Vec<Places>,
}

/// The places of the values that a group is asked for.
#[derive(Clone, Default)]
struct Places {
    /// Rows that there will be, and that there were.
    size: u64,
    row: u64,
    is_array: bool,
    /// For each fraction that is not NULL.
    places: Vec<Option<Place>>,
}

/// A value between those of two rows, which may be one.
#[derive(Clone)]
struct Place {
    rows: [u64; 2],
    part: f64,
    values: [Datum; 2],
}

impl Percentile {
    pub(super) fn new(interpolates: bool, kind: TypeKind) -> Percentile {
        Percentile { interpolates, kind, states: Vec::new() }
    }

    fn place(&self, fraction: &Datum, size: u64) -> Result<Option<Place>> {
        let Datum::Float8(fraction) = *fraction else { return Ok(None) };
        if !(0.0..=1.0).contains(&fraction) {
            let message = format!("percentile value {fraction} is not between 0 and 1");
            return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message));
        }
        let (rows, part) = match self.interpolates {
            true => {
                let at = fraction * (size - 1) as f64;
                ([at.floor() as u64, at.ceil() as u64], at - at.floor())
            }
            false => {
                let row = ((fraction * size as f64).ceil() as u64).max(1) - 1;
                ([row, row], 0.0)
            }
        };
        Ok(Some(Place { rows, part, values: [Datum::Null, Datum::Null] }))
    }

    fn value(&self, place: &Place) -> Result<Datum> {
        Ok(match &place.values {
            [Datum::Float8(low), Datum::Float8(high)] if place.rows[0] != place.rows[1] => {
                Datum::Float8(low + place.part * (high - low))
            }
            [Datum::Interval(low), Datum::Interval(high)] if place.rows[0] != place.rows[1] => {
                Datum::Interval(high.plus(low.negate()?)?.multiply(place.part)?.plus(*low)?)
            }
            [value, _] => value.clone(),
        })
    }
}

impl Accumulator for Percentile {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), Places::default());
    }

    fn expect(&mut self, sizes: &[u64]) {
        self.states.iter_mut().zip(sizes).for_each(|(state, size)| state.size = *size);
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate() {
            let group = *group as usize;
            if self.states[group].row == 0 {
                let size = self.states[group].size;
                let (is_array, fractions) = match args[0].get(i) {
                    Datum::Array(fractions) => (true, fractions.items.clone()),
                    fraction => (false, vec![fraction]),
                };
                let places = fractions.iter().map(|fraction| self.place(fraction, size));
                let places = places.collect::<Result<_>>()?;
                self.states[group] = Places { is_array, places, ..self.states[group] };
            }
            let state = &mut self.states[group];
            for place in state.places.iter_mut().flatten() {
                interrupt::checkpoint();
                for (row, value) in place.rows.iter().zip(&mut place.values) {
                    if *row == state.row {
                        *value = args[1].get(i);
                    }
                }
            }
            state.row += 1;
        }
        Ok(())
    }

    fn partial(&self, _: usize) -> Datum {
        unreachable!("rows in an order are taken in one place")
    }

    fn merge(&mut self, _: usize, _: &Datum) -> Result<()> {
        Err(malformed())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let state = &self.states[group];
        let value = |place: &Option<Place>| place.as_ref().map_or(Ok(Datum::Null), |place| self.value(place));
        match (state.is_array, state.places.as_slice()) {
            (false, [place]) => value(place),
            (false, _) => Ok(Datum::Null),
            (true, places) => {
                Ok(Datum::array(self.kind, places.iter().map(value).collect::<Result<Vec<_>>>()?))
            }
        }
    }

    fn memory(&self) -> usize {
        self.states.iter().map(|state| size_of::<Places>() + state.places.len() * size_of::<Place>()).sum()
    }
}

/// `mode`: the most frequent value, of several the first.
pub(super) struct Mode {
    kind: TypeKind,
    /// The value at hand and the best one, each with how often it came.
    states: Vec<[(Datum, u64); 2]>,
}

impl Mode {
    pub(super) fn new(kind: TypeKind) -> Mode {
        Mode { kind, states: Vec::new() }
    }
}

impl Accumulator for Mode {
    fn resize(&mut self, groups: usize) {
        let none = || (Datum::Null, 0);
        self.states.resize(groups.max(self.states.len()), [none(), none()]);
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate() {
            let (value, [last, best]) = (args[0].get(i), &mut self.states[*group as usize]);
            if last.1 == 0 || compare(&value, &last.0, self.kind).is_ne() {
                *last = (value, 0);
            }
            last.1 += 1;
            if last.1 > best.1 {
                best.clone_from(last);
            }
        }
        Ok(())
    }

    fn partial(&self, _: usize) -> Datum {
        unreachable!("rows in an order are taken in one place")
    }

    fn merge(&mut self, _: usize, _: &Datum) -> Result<()> {
        Err(malformed())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        Ok(self.states[group][1].0.clone())
    }

    fn memory(&self) -> usize {
        self.states.iter().flatten().map(|(value, _)| 40 + value.heap_size()).sum()
    }
}

/// `rank` and its like with WITHIN GROUP: where a row would stand among the others.
pub(super) struct Hypothetical {
    kind: AggregateKind,
    /// Types of what is compared, which are those of the row and then of the others, and the order of each.
    order: Vec<(TypeKind, Direction)>,
    states: Vec<Stand>,
}

#[derive(Clone, Default)]
struct Stand {
    rows: i64,
    /// Those before it, and how many different ones they are.
    before: i64,
    distinct: i64,
    equal: i64,
    last: Vec<Datum>,
}

impl Hypothetical {
    pub(super) fn new(kind: AggregateKind, args: &[Type], order: &[Direction]) -> Hypothetical {
        let order = args.iter().map(|ty| ty.kind).zip(order.iter().copied()).collect();
        Hypothetical { kind, order, states: Vec::new() }
    }

    fn compare(&self, a: &[Datum], b: &[Datum]) -> Ordering {
        for ((a, b), (kind, direction)) in a.iter().zip(b).zip(&self.order) {
            let order = match (a.is_null(), b.is_null()) {
                (true, true) => Ordering::Equal,
                (true, false) if direction.nulls_first => Ordering::Less,
                (true, false) => Ordering::Greater,
                (false, true) if direction.nulls_first => Ordering::Greater,
                (false, true) => Ordering::Less,
                (false, false) if direction.descending => compare(b, a, *kind),
                (false, false) => compare(a, b, *kind),
            };
            if order.is_ne() {
                return order;
            }
        }
        Ordering::Equal
    }
}

impl Accumulator for Hypothetical {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), Stand::default());
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        let (own, others) = args.split_at(self.order.len());
        for (i, group) in groups.iter().enumerate() {
            let read = |columns: &[&Column]| -> Vec<Datum> { columns.iter().map(|c| c.get(i)).collect() };
            let other = read(others);
            let place = self.compare(&other, &read(own));
            let is_new = self.states[*group as usize].rows == 0
                || self.compare(&other, &self.states[*group as usize].last).is_ne();
            let state = &mut self.states[*group as usize];
            state.rows += 1;
            if place.is_lt() {
                state.before += 1;
                state.distinct += i64::from(is_new);
            }
            state.equal += i64::from(place.is_eq());
            state.last = other;
        }
        Ok(())
    }

    fn partial(&self, _: usize) -> Datum {
        unreachable!("rows in an order are taken in one place")
    }

    fn merge(&mut self, _: usize, _: &Datum) -> Result<()> {
        Err(malformed())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let Stand { rows, before, distinct, equal, .. } = self.states[group];
        Ok(match self.kind {
            AggregateKind::Rank => Datum::Int8(before + 1),
            AggregateKind::DenseRank => Datum::Int8(distinct + 1),
            AggregateKind::PercentRank if rows == 0 => Datum::Float8(0.0),
            AggregateKind::PercentRank => Datum::Float8(before as f64 / rows as f64),
            _ => Datum::Float8((before + equal + 1) as f64 / (rows + 1) as f64),
        })
    }

    fn memory(&self) -> usize {
        let last = |state: &Stand| state.last.iter().map(|value| 24 + value.heap_size()).sum::<usize>();
        self.states.iter().map(|state| size_of::<Stand>() + last(state)).sum()
    }
}
