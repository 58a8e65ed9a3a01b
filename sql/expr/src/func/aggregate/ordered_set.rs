//! Ordered-set and hypothetical-set aggregates (`WITHIN GROUP`).
//!
//! The executor feeds the rows in sorted order and announces the group sizes in advance, so these
//! accumulators do not buffer their input. They do not support partial aggregation.

use std::cmp::Ordering;
use std::sync::Arc;

use cairn_sql_types::batch::Column;
use cairn_sql_types::{Array, Datum, Result, SqlError, SqlState, Type, TypeKind, compare, interrupt};

use super::state::malformed_state;
use super::{Accumulator, AggregateKind, SortDirection};
use crate::EvalContext;

/// `percentile_cont` and `percentile_disc`, for a single fraction or an array of fractions.
pub(super) struct Percentile {
    interpolates: bool,
    kind: TypeKind,
    states: Vec<PercentileState>,
}

/// State of one group: the rows needed for the requested fractions.
#[derive(Clone, Default)]
struct PercentileState {
    /// Total number of rows in the group.
    size: u64,
    /// Index of the next input row.
    next_row: u64,
    /// The fractions if they are an array, whose shape the result has.
    fractions: Option<Arc<Array>>,
    /// One entry per requested fraction. `None` if the fraction is NULL.
    targets: Vec<Option<PercentileTarget>>,
}

/// The two rows between which a percentile is interpolated, and their values once seen. Both may be
/// the same row.
#[derive(Clone)]
struct PercentileTarget {
    rows: [u64; 2],
    /// Interpolation weight of the second row, from 0 to 1.
    proportion: f64,
    values: [Datum; 2],
}

impl Percentile {
    pub(super) fn new(interpolates: bool, kind: TypeKind) -> Percentile {
        Percentile { interpolates, kind, states: Vec::new() }
    }

    fn locate(&self, fraction: &Datum, size: u64) -> Result<Option<PercentileTarget>> {
        let Datum::Float8(fraction) = *fraction else { return Ok(None) };
        if !(0.0..=1.0).contains(&fraction) {
            let message = format!("percentile value {fraction} is not between 0 and 1");
            return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message));
        }
        let (rows, proportion) = match self.interpolates {
            true => {
                let position = fraction * (size - 1) as f64;
                ([position.floor() as u64, position.ceil() as u64], position - position.floor())
            }
            false => {
                let row = ((fraction * size as f64).ceil() as u64).max(1) - 1;
                ([row, row], 0.0)
            }
        };
        Ok(Some(PercentileTarget { rows, proportion, values: [Datum::Null, Datum::Null] }))
    }

    fn interpolate(&self, place: &PercentileTarget) -> Result<Datum> {
        Ok(match &place.values {
            [Datum::Float8(low), Datum::Float8(high)] if place.rows[0] != place.rows[1] => {
                Datum::Float8(low + place.proportion * (high - low))
            }
            [Datum::Interval(low), Datum::Interval(high)] if place.rows[0] != place.rows[1] => {
                Datum::Interval(high.plus(low.negate()?)?.multiply(place.proportion)?.plus(*low)?)
            }
            [value, _] => value.clone(),
        })
    }
}

impl Accumulator for Percentile {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), PercentileState::default());
    }

    fn set_group_sizes(&mut self, sizes: &[u64]) {
        self.states.iter_mut().zip(sizes).for_each(|(state, size)| state.size = *size);
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (i, group) in groups.iter().enumerate() {
            let group = *group as usize;
            if self.states[group].next_row == 0 {
                let size = self.states[group].size;
                let (items, fractions) = match args[0].get(i) {
                    Datum::Array(fractions) => (fractions.items.clone(), Some(fractions)),
                    fraction => (vec![fraction], None),
                };
                let targets = items.iter().map(|fraction| self.locate(fraction, size));
                let targets = targets.collect::<Result<_>>()?;
                self.states[group] = PercentileState { fractions, targets, ..self.states[group] };
            }
            let state = &mut self.states[group];
            for place in state.targets.iter_mut().flatten() {
                interrupt::checkpoint();
                for (row, value) in place.rows.iter().zip(&mut place.values) {
                    if *row == state.next_row {
                        *value = args[1].get(i);
                    }
                }
            }
            state.next_row += 1;
        }
        Ok(())
    }

    fn partial_state(&self, _: usize) -> Datum {
        unreachable!("ordered-set aggregates have no partial state")
    }

    fn merge(&mut self, _: usize, _: &Datum) -> Result<()> {
        Err(malformed_state())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let state = &self.states[group];
        let value = |place: &Option<PercentileTarget>| {
            place.as_ref().map_or(Ok(Datum::Null), |place| self.interpolate(place))
        };
        match (&state.fractions, state.targets.as_slice()) {
            (None, [place]) => value(place),
            (None, _) => Ok(Datum::Null),
            (Some(fractions), targets) => {
                Ok(fractions.with_items(self.kind, targets.iter().map(value).collect::<Result<Vec<_>>>()?))
            }
        }
    }

    fn memory(&self) -> usize {
        self.states
            .iter()
            .map(|state| size_of::<PercentileState>() + state.targets.len() * size_of::<PercentileTarget>())
            .sum()
    }
}

/// `mode`: the most frequent value. In a tie, the first in sort order wins.
pub(super) struct Mode {
    kind: TypeKind,
    /// Per group, the current value and the most frequent value so far, each with its count.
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

    fn partial_state(&self, _: usize) -> Datum {
        unreachable!("ordered-set aggregates have no partial state")
    }

    fn merge(&mut self, _: usize, _: &Datum) -> Result<()> {
        Err(malformed_state())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        Ok(self.states[group][1].0.clone())
    }

    fn memory(&self) -> usize {
        self.states.iter().flatten().map(|(value, _)| 40 + value.heap_size()).sum()
    }
}

/// Hypothetical-set aggregates (`rank`, `dense_rank`, `percent_rank`, `cume_dist`): the rank that
/// the direct arguments would have among the input rows.
pub(super) struct Hypothetical {
    kind: AggregateKind,
    /// Type and direction of each sort key. The arguments are the hypothetical row's keys, followed
    /// by the input row's keys.
    order: Vec<(TypeKind, SortDirection)>,
    states: Vec<HypotheticalState>,
}

#[derive(Clone, Default)]
struct HypotheticalState {
    rows: i64,
    /// Number of input rows that sort before the hypothetical row.
    before: i64,
    /// Number of distinct keys among the `before` rows.
    distinct: i64,
    equal: i64,
    last: Vec<Datum>,
}

impl Hypothetical {
    pub(super) fn new(kind: AggregateKind, args: &[Type], order: &[SortDirection]) -> Hypothetical {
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
        self.states.resize(groups.max(self.states.len()), HypotheticalState::default());
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        let (hypothetical, inputs) = args.split_at(self.order.len());
        for (i, group) in groups.iter().enumerate() {
            let read = |columns: &[&Column]| -> Vec<Datum> { columns.iter().map(|c| c.get(i)).collect() };
            let other = read(inputs);
            let place = self.compare(&other, &read(hypothetical));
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

    fn partial_state(&self, _: usize) -> Datum {
        unreachable!("ordered-set aggregates have no partial state")
    }

    fn merge(&mut self, _: usize, _: &Datum) -> Result<()> {
        Err(malformed_state())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let HypotheticalState { rows, before, distinct, equal, .. } = self.states[group];
        Ok(match self.kind {
            AggregateKind::Rank => Datum::Int8(before + 1),
            AggregateKind::DenseRank => Datum::Int8(distinct + 1),
            AggregateKind::PercentRank if rows == 0 => Datum::Float8(0.0),
            AggregateKind::PercentRank => Datum::Float8(before as f64 / rows as f64),
            _ => Datum::Float8((before + equal + 1) as f64 / (rows + 1) as f64),
        })
    }

    fn memory(&self) -> usize {
        let last =
            |state: &HypotheticalState| state.last.iter().map(|value| 24 + value.heap_size()).sum::<usize>();
        self.states.iter().map(|state| size_of::<HypotheticalState>() + last(state)).sum()
    }
}
