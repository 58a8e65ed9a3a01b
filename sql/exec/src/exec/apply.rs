//! Subqueries in expressions: a subplan run for each input row gives one more column.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::seam::BoxFuture;
use hashbrown::HashTable;

use super::nested_loop::set_slots;
use super::scan::read_row;
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::batch::{Batch, Column};
use crate::expr::{Program, datum, decides, truth};
use crate::func::{Builtin, Comparison};
use crate::interrupt;
use crate::types::{Array, Datum, Type, TypeKind, hash, is_equal};
use crate::{Result, SqlError, SqlState};

/// What becomes of a subquery's rows.
pub enum Kind {
    /// The single value.
    Scalar,
    /// Whether there is a row.
    Exists,
    /// `left op ANY/ALL (subplan)`.
    Quantified {
        /// Comparison.
        operator: &'static Builtin,
        /// ALL.
        all: bool,
    },
    /// An array of the single column.
    Array(TypeKind),
}

/// A subquery of an expression.
pub struct Subquery {
    /// Plan.
    pub subplan: PlanRef,
    /// Slots and their values over the input row.
    pub slots: Vec<(usize, Program)>,
    /// What becomes of its rows.
    pub kind: Kind,
}

/// The rows of a subquery that depends on nothing, which runs once.
pub type Once = Option<Found>;

/// A subquery's rows' first column.
pub struct Found {
    values: Vec<Datum>,
    /// For `= ANY` and `<> ALL`: where each value is, by its hash, so that not all need to be compared.
    places: Option<Places>,
}

struct Places {
    kind: TypeKind,
    table: HashTable<usize>,
    has_null: bool,
}

impl Places {
    /// `left = ANY (values)` or `left <> ALL (values)`.
    fn search(&self, values: &[Datum], left: &Datum, all: bool) -> Datum {
        let Places { kind, table, has_null } = self;
        if values.is_empty() {
            return Datum::Bool(all);
        }
        if left.is_null() {
            return Datum::Null;
        }
        match table.find(hash(left, *kind), |p| is_equal(&values[*p], left, *kind)) {
            Some(_) => Datum::Bool(!all),
            None if *has_null => Datum::Null,
            None => Datum::Bool(all),
        }
    }
}

impl Subquery {
    /// The value for an input row; `left` is the left side of IN, ANY and ALL.
    pub async fn value(
        &self,
        once: &mut Once,
        left: Option<Datum>,
        row: &[Datum],
        meters: &Meters,
        cx: &mut Context<'_>,
    ) -> Result<Datum> {
        if !self.slots.is_empty() {
            set_slots(&self.slots, cx, row)?;
            let found = Found { values: self.run(meters, cx).await?, places: None };
            return self.combine(&found, left, cx);
        }
        if once.is_none() {
            *once = Some(self.searchable(self.run(meters, cx).await?));
        }
        self.combine(once.as_ref().expect("just run"), left, cx)
    }

    /// The subplan's first column, as far as it matters.
    async fn run(&self, meters: &Meters, cx: &mut Context<'_>) -> Result<Vec<Datum>> {
        let mut subplan = self.subplan.open(meters);
        let (mut values, mut bytes) = (Vec::new(), 0);
        while let Some(batch) = subplan.next(cx).await? {
            cx.check_cancel()?;
            for i in 0..batch.len() {
                let at = batch.physical(i);
                let value = batch.columns.first().map_or(Datum::Null, |c| c.get(at));
                bytes += VALUE_BYTES + value.heap_size();
                values.push(value);
            }
            cx.memory.bound(bytes)?;
            match self.kind {
                Kind::Exists if !values.is_empty() => break,
                Kind::Scalar if values.len() > 1 => {
                    return Err(SqlError::new(
                        SqlState::CARDINALITY_VIOLATION,
                        "more than one row returned by a subquery used as an expression",
                    ));
                }
                _ => {}
            }
        }
        Ok(values)
    }

    /// The values prepared for being searched again and again.
    fn searchable(&self, values: Vec<Datum>) -> Found {
        let equality = |operator: &Builtin, all: bool| {
            let [left, right] = operator.args else { return None };
            let wanted = if all { Comparison::Ne } else { Comparison::Eq };
            let hashes = left == right || is_integer(*left) && is_integer(*right);
            (hashes && left.is_ordered() && operator.comparison() == Some(wanted)).then_some(*left)
        };
        let kind = match &self.kind {
            Kind::Quantified { operator, all } => equality(operator, *all),
            _ => None,
        };
        let places = kind.map(|kind| {
            let hash_at = |place: &usize| hash(&values[*place], kind);
            let mut table = HashTable::with_capacity(values.len());
            for (place, value) in values.iter().enumerate().filter(|(_, v)| !v.is_null()) {
                let entry = table.entry(hash(value, kind), |p| is_equal(&values[*p], value, kind), hash_at);
                entry.or_insert(place);
            }
            Places { kind, table, has_null: values.iter().any(Datum::is_null) }
        });
        Found { values, places }
    }

    fn combine(&self, found: &Found, left: Option<Datum>, cx: &Context<'_>) -> Result<Datum> {
        let values = &found.values;
        Ok(match &self.kind {
            Kind::Scalar => values.first().cloned().unwrap_or(Datum::Null),
            Kind::Exists => Datum::Bool(!values.is_empty()),
            Kind::Array(kind) => Array::of_all(*kind, values.to_vec())?,
            Kind::Quantified { operator, all } => {
                let left = left.expect("IN, ANY and ALL have a left side");
                if let Some(places) = &found.places {
                    return Ok(places.search(values, &left, *all));
                }
                let types: Vec<Type> = operator.args.iter().map(|kind| Type::new(*kind)).collect();
                let mut result = Some(*all);
                for value in values {
                    let value =
                        interrupt::catch(|| operator.call(cx.eval, &types, &[left.clone(), value.clone()]))?;
                    if decides(&mut result, truth(&value), !*all) {
                        break;
                    }
                }
                datum(result)
            }
        })
    }
}

/// What a value takes beside what it refers to, with its place in a table by hash.
const VALUE_BYTES: usize = 40;

fn is_integer(kind: TypeKind) -> bool {
    matches!(kind, TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8)
}

/// An apply.
pub struct ApplyPlan {
    /// Input.
    pub input: PlanRef,
    /// The subquery whose value is appended.
    pub subquery: Subquery,
    /// Left side of IN, ANY and ALL.
    pub left: Option<Program>,
    /// Each row is returned by itself, as what the subquery does matters: it locks, and whoever wants one row wants
    /// one lock.
    pub one_by_one: bool,
    /// The subquery comes to the same for the same values of its slots.
    pub remembers: bool,
    /// Type of the appended column.
    pub ty: TypeKind,
}

struct Apply {
    plan: Arc<ApplyPlan>,
    meters: Meters,
    input: Portions,
    once: Once,
    /// Absent where it is of no use.
    known: Option<Known>,
}

/// Bytes of what an apply remembers at most.
const MOST_KNOWN: usize = 1 << 18;

/// What a subquery came to for earlier rows.
#[derive(Default)]
struct Known {
    values: BTreeMap<Vec<SlotValue>, Datum>,
    bytes: usize,
    /// How often it was of use.
    hits: usize,
}

/// A value that nothing can tell from an equal one, as it could 1.0 from 1.00.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SlotValue {
    Null,
    Integer(i64),
    Text(String),
}

impl Apply {
    /// The subquery's value for a row, for which it runs only if it has not for the same values of its slots.
    async fn remembered(&mut self, row: &[Datum], cx: &mut Context<'_>) -> Result<Datum> {
        let subquery = &self.plan.subquery;
        set_slots(&subquery.slots, cx, row)?;
        let mut bytes = VALUE_BYTES;
        let key = subquery.slots.iter().map(|(slot, _)| {
            let value = &cx.eval.outer[*slot];
            bytes += VALUE_BYTES + value.heap_size();
            match value {
                Datum::Null => Some(SlotValue::Null),
                Datum::Int2(_) | Datum::Int4(_) | Datum::Int8(_) => value.as_i64().map(SlotValue::Integer),
                Datum::Text(text) => Some(SlotValue::Text(text.to_string())),
                _ => None,
            }
        });
        let key: Option<Vec<SlotValue>> = key.collect();
        if let (Some(known), Some(key)) = (&mut self.known, &key)
            && let Some(value) = known.values.get(key)
        {
            known.hits += 1;
            return Ok(value.clone());
        }
        let found = Found { values: subquery.run(&self.meters, cx).await?, places: None };
        let value = subquery.combine(&found, None, cx)?;
        bytes += value.heap_size();
        match (&mut self.known, key) {
            (Some(known), Some(key)) if known.bytes + bytes <= MOST_KNOWN => {
                known.bytes += bytes;
                known.values.insert(key, value.clone());
            }
            (Some(known), Some(_)) if known.hits > 0 => {}
            _ => self.known = None,
        }
        Ok(value)
    }
}

/// The rows of an input, as they come or one by one.
pub struct Portions {
    input: Box<dyn Operator>,
    one_by_one: bool,
    /// Rows to come, and the first of them, where they go one by one.
    rest: Option<(Batch, usize)>,
}

impl Plan for Arc<ApplyPlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Box::new(Apply {
            plan: self.clone(),
            meters: meters.clone(),
            input: Portions::new(self.input.open(meters), self.one_by_one),
            once: None,
            known: self.remembers.then(Known::default),
        })
    }
}

impl Portions {
    pub fn new(input: Box<dyn Operator>, one_by_one: bool) -> Portions {
        Portions { input, one_by_one, rest: None }
    }

    /// The next rows, dense.
    pub async fn next(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        let Some((batch, next)) = self.rest.take() else {
            let Some(batch) = self.input.next(cx).await? else { return Ok(None) };
            let batch = batch.compact();
            if self.one_by_one && batch.rows > 1 {
                self.rest = Some((batch.clone(), 1));
                return Ok(Some(super::limit::slice(batch, 0, 1).compact()));
            }
            return Ok(Some(batch));
        };
        if next + 1 < batch.rows {
            self.rest = Some((batch.clone(), next + 1));
        }
        Ok(Some(super::limit::slice(batch, next, next + 1).compact()))
    }
}

impl Operator for Apply {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let Some(mut batch) = self.input.next(cx).await? else { return Ok(None) };
            let plan = self.plan.clone();
            let mut column = Column::new(plan.ty, batch.rows);
            let mut row = Vec::new();
            for i in 0..batch.rows {
                read_row(&batch, i, &mut row);
                if self.known.is_some() && batch.rows > 1 {
                    column.push(&self.remembered(&row, cx).await?);
                    cx.check_cancel()?;
                    continue;
                }
                let left = plan.left.as_ref().map(|left| left.eval_row(cx.eval, &row)).transpose()?;
                let value = plan.subquery.value(&mut self.once, left, &row, &self.meters, cx).await?;
                column.push(&value);
                cx.check_cancel()?;
            }
            batch.columns.push(Arc::new(column));
            Ok(Some(batch))
        })
    }
}
