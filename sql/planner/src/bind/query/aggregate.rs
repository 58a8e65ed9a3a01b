//! GROUP BY: rewrites expressions over the FROM row into expressions over grouping keys and
//! aggregates.
//!
//! Grouping sets use a single aggregation. Each input row is repeated once per set, the set's
//! number is an extra key, and keys that are not in the set are replaced with NULL.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::lookup_function;
use cairn_sql_parser::ast::{Expr, GroupItem};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Oid, Type, TypeKind};

use crate::bind::Binder;
use crate::bind::collation::is_same_key;
use crate::bind::expr::equality_operator;
use crate::bind::scope::{AGGREGATE_BASE, Clause, GROUPING_BASE, PENDING_BASE, QueryLevel};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{AggregateCall, JoinKind};

/// Virtual column position of a row's grouping set number.
const GROUPING_SET_COLUMN: usize = 1 << 43;

const MAX_GROUPING_SETS: usize = 4096;

/// The keys and grouping sets of a grouped query.
#[derive(Default)]
pub struct Grouping {
    /// Grouping keys, over the FROM row. Columns that are functionally dependent on a grouped
    /// primary key are added as they are found.
    pub keys: Vec<Scalar>,
    /// For each grouping set, its indexes into `keys`. Empty for a plain GROUP BY.
    pub sets: Vec<Vec<usize>>,
    /// Volatile grouping expressions, each with the column that evaluates it once per row.
    pub volatile_keys: Vec<(Scalar, Scalar)>,
    /// Virtual positions of the pending columns that are attached before grouping.
    pub pre_grouping_columns: Vec<usize>,
    /// The value of each `GROUPING_BASE(...)` call.
    pub masks: Vec<Scalar>,
    /// Tables whose primary key was used to prove a functional dependency.
    pub primary_key_dependencies: Vec<Oid>,
}

/// Fails if `count` exceeds the limit on grouping sets. Call this before building the sets, because
/// each one can be as large as the statement.
fn check_set_count(count: usize) -> Result<()> {
    if count > MAX_GROUPING_SETS {
        let message = format!("too many grouping sets present (maximum {MAX_GROUPING_SETS})");
        return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, message));
    }
    Ok(())
}

/// Expands one GROUP BY item into grouping sets. `key` returns the key index of an expression.
fn expand_group_item(
    item: &GroupItem,
    key: &mut dyn FnMut(&Expr) -> Result<usize>,
) -> Result<Vec<Vec<usize>>> {
    let mut keys = |exprs: &[Expr]| exprs.iter().map(&mut *key).collect::<Result<Vec<usize>>>();
    Ok(match item {
        GroupItem::Exprs(exprs) => vec![keys(exprs)?],
        GroupItem::Rollup(lists) => {
            check_set_count(lists.len() + 1)?;
            let lists = lists.iter().map(|list| keys(list)).collect::<Result<Vec<_>>>()?;
            (0..=lists.len()).rev().map(|count| lists[..count].concat()).collect()
        }
        GroupItem::Cube(lists) => {
            if lists.len() > 12 {
                return Err(SqlError::new(SqlState(*b"54011"), "CUBE is limited to 12 elements"));
            }
            let lists = lists.iter().map(|list| keys(list)).collect::<Result<Vec<_>>>()?;
            let chosen = |set: usize| (0..lists.len()).filter(move |i| set >> i & 1 == 1);
            (0..1 << lists.len())
                .rev()
                .map(|set| chosen(set).flat_map(|i| lists[i].iter().copied()).collect())
                .collect()
        }
        GroupItem::Sets(items) => {
            let mut sets = Vec::new();
            for item in items {
                sets.append(&mut expand_group_item(item, key)?);
                check_set_count(sets.len())?;
            }
            sets
        }
    })
}

/// Expands a GROUP BY clause into grouping sets: the cross product of the sets of its items.
pub fn grouping_sets(
    items: &[GroupItem],
    distinct: bool,
    key: &mut dyn FnMut(&Expr) -> Result<usize>,
) -> Result<Vec<Vec<usize>>> {
    let mut sets: Vec<Vec<usize>> = vec![Vec::new()];
    for item in items {
        let more = expand_group_item(item, key)?;
        check_set_count(sets.len() * more.len())?;
        let both = |set: &Vec<usize>, other: &Vec<usize>| [&set[..], other].concat();
        sets = sets.iter().flat_map(|set| more.iter().map(move |other| both(set, other))).collect();
    }
    for set in &mut sets {
        set.sort_unstable();
        set.dedup();
    }
    if distinct {
        let mut known = std::collections::BTreeSet::new();
        sets.retain(|set| known.insert(set.clone()));
    }
    Ok(sets)
}

impl Binder<'_> {
    /// Binds `GROUPING_BASE(...)`, a bit mask of the arguments that are not in the row's grouping
    /// set.
    pub(crate) fn bind_grouping_call(&mut self, args: &[Expr], position: usize) -> Result<Scalar> {
        if args.len() > 31 {
            let message = "GROUPING must have fewer than 32 arguments";
            return Err(SqlError::new(SqlState(*b"54023"), message).at(position));
        }
        let forbidden_in = match self.levels.last().map(|level| level.clause) {
            Some(Clause::Grouped | Clause::AggregateArgument) => None,
            Some(Clause::Other(clause)) => Some(clause),
            None => Some("this context"),
        };
        if let Some(clause) = forbidden_in {
            let message = format!("grouping operations are not allowed in {clause}");
            return Err(SqlError::new(SqlState::GROUPING_ERROR, message).at(position));
        }
        let args = args.iter().map(|arg| Ok((self.bind_expr(arg)?, arg.position)));
        let args = args.collect::<Result<Vec<_>>>()?;
        let groupings = &mut self.level().groupings;
        groupings.push(args);
        let index = GROUPING_BASE + groupings.len() - 1;
        Ok(Scalar::Column { index, ty: Type::new(TypeKind::Int4) })
    }
}

/// Returns the direct arguments of an ordered-set aggregate (those before WITHIN GROUP).
fn direct_args(call: &mut AggregateCall) -> &mut [Scalar] {
    let sorted = call.order.len();
    match call.function.direct() {
        None => &mut [],
        Some(_) if call.function.is_hypothetical() => &mut call.args[..sorted],
        Some(count) => &mut call.args[..count],
    }
}

impl Grouping {
    fn find_key(&self, scalar: &Scalar) -> Option<usize> {
        let known =
            self.volatile_keys.iter().find(|(written, _)| written.is_same(scalar)).map(|(_, column)| column);
        let scalar = known.unwrap_or(scalar);
        let same_collation = self.keys.iter().position(|key| is_same_key(key, scalar));
        let found = same_collation.or_else(|| self.keys.iter().position(|key| key.is_same(scalar)));
        found.filter(|_| !matches!(scalar, Scalar::Const { .. }))
    }

    /// Computes the value of each `GROUPING_BASE(...)` call as a function of the grouping set
    /// number.
    pub fn set_masks(&mut self, groupings: &[Vec<(Scalar, usize)>]) -> Result<()> {
        for args in groupings {
            let mut keys = Vec::with_capacity(args.len());
            for (arg, position) in args {
                let constant = || self.keys.iter().position(|key| key.is_same(arg));
                keys.push(self.find_key(arg).or_else(constant).ok_or_else(|| {
                    let message =
                        "arguments to GROUPING must be grouping expressions of the associated query level";
                    SqlError::new(SqlState::GROUPING_ERROR, message).at(*position)
                })?);
            }
            let mask = |set: &Vec<usize>| {
                Datum::Int4(keys.iter().fold(0, |mask, key| mask << 1 | i32::from(!set.contains(key))))
            };
            let int4 = Type::new(TypeKind::Int4);
            self.masks.push(if self.sets.is_empty() {
                Scalar::Const { value: Datum::Int4(0), ty: int4 }
            } else {
                let masks = Datum::array(TypeKind::Int4, self.sets.iter().map(mask).collect());
                let masks = Scalar::constant(masks, TypeKind::Int4Array);
                let args = vec![masks, Scalar::Column { index: GROUPING_SET_COLUMN, ty: int4 }];
                let function = lookup_function("array_subscript")[0];
                Scalar::Call { function, args, ty: int4, position: usize::MAX }
            });
        }
        Ok(())
    }

    /// Rewrites an expression over the FROM row into one over keys and aggregates. Aggregates keep
    /// their virtual positions until [`Grouping::resolve_columns`].
    pub fn rewrite(&mut self, scalar: &mut Scalar, level: &QueryLevel) -> Result<()> {
        if let Some(k) = self.find_key(scalar) {
            *scalar = Scalar::Column { index: k, ty: scalar.ty() };
            return Ok(());
        }
        if let Scalar::Column { index, ty } = scalar {
            if *index >= GROUPING_BASE {
                *scalar = self.masks[*index - GROUPING_BASE].clone();
                return Ok(());
            }
            if *index >= PENDING_BASE && !self.pre_grouping_columns.contains(index) {
                return Ok(());
            }
            let k = self.key_for_column(*index, level)?;
            *scalar = Scalar::Column { index: k, ty: *ty };
            return Ok(());
        }
        for child in scalar.children_mut() {
            self.rewrite(child, level)?;
        }
        Ok(())
    }

    /// Returns the key index for a column of the FROM row. Adds a key if the column is functionally
    /// dependent on a grouped primary key, and fails with 42803 if it is not grouped.
    fn key_for_column(&mut self, index: usize, level: &QueryLevel) -> Result<usize> {
        let is = |key: &Scalar, i: usize| matches!(key, Scalar::Column { index, .. } if *index == i);
        if let Some(k) = self.keys.iter().position(|key| is(key, index)) {
            return Ok(k);
        }
        for relation in &level.scope.relations {
            let Some((table, key)) = &relation.table else { continue };
            let column = relation.columns.iter().find(|column| is(&column.value, index));
            // A whole-row reference also reads the encoded key, to tell whether the row is
            // NULL-extended.
            let key = (*key == index).then_some(Scalar::Column { index, ty: Type::new(TypeKind::Bytea) });
            let Some(value) = column.map(|column| column.value.clone()).or(key) else { continue };
            let primary = &table.indexes[0];
            let is_common = |k: usize| self.sets.iter().all(|set| set.contains(&k));
            let determined = primary.primary_key
                && primary.positions().all(|position| match relation.columns[position].value {
                    Scalar::Column { index, .. } => {
                        self.keys.iter().position(|key| is(key, index)).is_some_and(is_common)
                    }
                    _ => false,
                });
            if determined {
                self.primary_key_dependencies.push(table.id);
                self.keys.push(value);
                let k = self.keys.len() - 1;
                self.sets.iter_mut().for_each(|set| set.push(k));
                return Ok(k);
            }
        }
        let named = level.column_refs.iter().rev().find(|(i, _, _)| *i == index);
        let (position, name) = match named {
            Some((_, position, name)) => (Some(*position), name.clone()),
            None => (None, "?column?".into()),
        };
        let error = SqlError::new(
            SqlState::GROUPING_ERROR,
            format!(
                "column \"{name}\" must appear in the GROUP BY clause or be used in an aggregate function"
            ),
        );
        Err(match position {
            Some(position) => error.at(position),
            None => error,
        })
    }

    /// Rewrites the direct arguments of an ordered-set aggregate over the grouping keys. This
    /// verifies that they are constant within a group.
    pub fn rewrite_direct_args(&mut self, call: &mut AggregateCall, level: &QueryLevel) -> Result<()> {
        for arg in direct_args(call) {
            self.rewrite(arg, level).map_err(|error| {
                error.detail("Direct arguments of an ordered-set aggregate must use only grouped columns.")
            })?;
        }
        Ok(())
    }

    /// Turns the direct arguments back into expressions over the input row by substituting the
    /// keys.
    pub fn restore_direct_args(&self, call: &mut AggregateCall) {
        direct_args(call).iter_mut().for_each(|arg| arg.substitute(&self.keys));
    }

    /// Replaces the virtual positions of aggregates with real ones. Aggregates follow the keys, and
    /// the grouping set number is the last key.
    pub fn resolve_columns(&self, scalar: &mut Scalar) {
        let set = self.keys.len();
        let keys = set + usize::from(!self.sets.is_empty());
        scalar.map_columns(&mut |i| match i {
            GROUPING_SET_COLUMN => set,
            i if i >= AGGREGATE_BASE => i - AGGREGATE_BASE + keys,
            i => i,
        });
    }

    /// Repeats each input row once per grouping set and rewrites the keys to match. Does nothing
    /// for a plain GROUP BY.
    ///
    /// Also returns the numbers of the empty grouping sets, each of which produces a group even if
    /// there are no input rows.
    pub fn expand_input(&mut self, plan: Plan) -> (Plan, Vec<i32>) {
        if self.sets.is_empty() {
            return (plan, Vec::new());
        }
        let number = |set: usize| Datum::Int4(set as i32 + 1);
        let constant = |set: usize| Scalar::constant(number(set), TypeKind::Int4);
        let column = OutputColumn { name: "set".into(), ty: Type::new(TypeKind::Int4), source: (0, 0) };
        let rows = (0..self.sets.len()).map(|set| vec![constant(set)]).collect();
        let sets = Plan { op: Op::Values { rows }, schema: vec![column.clone()] };
        let set = Scalar::Column { index: plan.schema.len(), ty: column.ty };
        for (k, key) in self.keys.iter_mut().enumerate() {
            let containing_sets: Vec<usize> =
                (0..self.sets.len()).filter(|set| self.sets[*set].contains(&k)).collect();
            if containing_sets.len() == self.sets.len() {
                continue;
            }
            let items = containing_sets.into_iter().map(constant).collect();
            let equals = equality_operator(TypeKind::Int4).expect("int4 has an equality operator");
            let is_in = Scalar::InList { left: Box::new(set.clone()), items, equals };
            let ty = key.ty();
            let original = std::mem::replace(key, Scalar::And(Vec::new()));
            *key = Scalar::Case { whens: vec![(is_in, original)], otherwise: None, ty };
        }
        self.keys.push(set);
        let mut schema = plan.schema.clone();
        schema.push(column);
        // Every row matches, so this is a cross join. A left join keeps the input on the left side,
        // regardless of row estimates.
        let (left, right) = (Box::new(plan), Box::new(sets));
        let totals = (0..self.sets.len()).filter(|set| self.sets[*set].is_empty()).map(|set| set as i32 + 1);
        let totals = totals.collect();
        (Plan { op: Op::Join { kind: JoinKind::Left, left, right, on: Vec::new() }, schema }, totals)
    }
}
