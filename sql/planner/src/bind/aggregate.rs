//! Grouping: expressions over the FROM row become expressions over groups.
//!
//! With several grouping sets each row is there once for each of them, with the set's number as one more key; a key that
//! a set does not have is NULL there.

use super::Binder;
use super::expr::equality;
use super::scope::{AGGREGATED, APPLIED, Clause, GROUPING, Level};
use crate::ast::{Expr, GroupItem};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::lookup_function;
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{AggregateCall, JoinKind};
use crate::types::{Datum, Oid, Type, TypeKind};

/// Virtual position of the number of a row's grouping set.
const SET: usize = 1 << 43;

/// Most grouping sets.
const MAX_SETS: usize = 4096;

/// The keys of a grouped query.
#[derive(Default)]
pub struct Grouping {
    /// Keys, over the FROM row. Columns that depend on a primary key among them are added.
    pub keys: Vec<Scalar>,
    /// Which of them each grouping set has; none: there is one set with all of them.
    pub sets: Vec<Vec<usize>>,
    /// Volatile expressions with the columns that are computed once in their place.
    pub once: Vec<(Scalar, Scalar)>,
    /// Virtual positions of what is appended before the rows are grouped.
    pub before: Vec<usize>,
    /// The values of GROUPING.
    pub masks: Vec<Scalar>,
    /// Tables on whose primary keys it rests that a column is the same in a group.
    pub by_key: Vec<Oid>,
}

/// Fails for more grouping sets than there may be: before they are made, as each may be as long as the statement.
fn check_sets(count: usize) -> Result<()> {
    if count > MAX_SETS {
        let message = format!("too many grouping sets present (maximum {MAX_SETS})");
        return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, message));
    }
    Ok(())
}

/// The sets that an item of GROUP BY stands for; `key` gives the number of an expression's key.
fn sets_of(item: &GroupItem, key: &mut dyn FnMut(&Expr) -> Result<usize>) -> Result<Vec<Vec<usize>>> {
    let mut keys = |exprs: &[Expr]| exprs.iter().map(&mut *key).collect::<Result<Vec<usize>>>();
    Ok(match item {
        GroupItem::Exprs(exprs) => vec![keys(exprs)?],
        GroupItem::Rollup(lists) => {
            check_sets(lists.len() + 1)?;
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
                sets.append(&mut sets_of(item, key)?);
                check_sets(sets.len())?;
            }
            sets
        }
    })
}

/// The grouping sets of GROUP BY: one of each item, together.
pub fn grouping_sets(
    items: &[GroupItem],
    distinct: bool,
    key: &mut dyn FnMut(&Expr) -> Result<usize>,
) -> Result<Vec<Vec<usize>>> {
    let mut sets: Vec<Vec<usize>> = vec![Vec::new()];
    for item in items {
        let more = sets_of(item, key)?;
        check_sets(sets.len() * more.len())?;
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
    /// `GROUPING(…)`: a number that tells which of its arguments the row is not grouped by.
    pub(super) fn grouping(&mut self, args: &[Expr], position: usize) -> Result<Scalar> {
        if args.len() > 31 {
            let message = "GROUPING must have fewer than 32 arguments";
            return Err(SqlError::new(SqlState(*b"54023"), message).at(position));
        }
        let refused = match self.levels.last().map(|level| level.clause) {
            Some(Clause::Grouped | Clause::AggregateArgument) => None,
            Some(Clause::Other(clause)) => Some(clause),
            None => Some("this context"),
        };
        if let Some(clause) = refused {
            let message = format!("grouping operations are not allowed in {clause}");
            return Err(SqlError::new(SqlState::GROUPING_ERROR, message).at(position));
        }
        let args = args.iter().map(|arg| Ok((self.expr(arg)?, arg.position)));
        let args = args.collect::<Result<Vec<_>>>()?;
        let groupings = &mut self.level().groupings;
        groupings.push(args);
        let index = GROUPING + groupings.len() - 1;
        Ok(Scalar::Column { index, ty: Type::new(TypeKind::Int4) })
    }
}

/// The arguments of an aggregate that stand before WITHIN GROUP.
fn direct(call: &mut AggregateCall) -> &mut [Scalar] {
    let sorted = call.order.len();
    match call.function.direct() {
        None => &mut [],
        Some(_) if call.function.is_hypothetical() => &mut call.args[..sorted],
        Some(count) => &mut call.args[..count],
    }
}

impl Grouping {
    fn key(&self, scalar: &Scalar) -> Option<usize> {
        let known = self.once.iter().find(|(written, _)| written.same(scalar)).map(|(_, column)| column);
        let scalar = known.unwrap_or(scalar);
        self.keys.iter().position(|key| key.same(scalar) && !matches!(key, Scalar::Const { .. }))
    }

    /// Finds out what calls of GROUPING come to.
    pub fn set_masks(&mut self, groupings: &[Vec<(Scalar, usize)>]) -> Result<()> {
        for args in groupings {
            let mut keys = Vec::with_capacity(args.len());
            for (arg, position) in args {
                let constant = || self.keys.iter().position(|key| key.same(arg));
                keys.push(self.key(arg).or_else(constant).ok_or_else(|| {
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
                let args = vec![masks, Scalar::Column { index: SET, ty: int4 }];
                let function = lookup_function("array_subscript")[0];
                Scalar::Call { function, args, ty: int4, position: usize::MAX }
            });
        }
        Ok(())
    }

    /// Rewrites an expression over the FROM row into one over keys and aggregates; the latter stay
    /// virtual until [`Grouping::place`].
    pub fn regroup(&mut self, scalar: &mut Scalar, level: &Level) -> Result<()> {
        if let Some(k) = self.key(scalar) {
            *scalar = Scalar::Column { index: k, ty: scalar.ty() };
            return Ok(());
        }
        if let Scalar::Column { index, ty } = scalar {
            if *index >= GROUPING {
                *scalar = self.masks[*index - GROUPING].clone();
                return Ok(());
            }
            if *index >= APPLIED && !self.before.contains(index) {
                return Ok(());
            }
            let k = self.column(*index, level)?;
            *scalar = Scalar::Column { index: k, ty: *ty };
            return Ok(());
        }
        for child in scalar.children_mut() {
            self.regroup(child, level)?;
        }
        Ok(())
    }

    fn column(&mut self, index: usize, level: &Level) -> Result<usize> {
        let is = |key: &Scalar, i: usize| matches!(key, Scalar::Column { index, .. } if *index == i);
        if let Some(k) = self.keys.iter().position(|key| is(key, index)) {
            return Ok(k);
        }
        for relation in &level.scope.relations {
            let Some((table, key)) = &relation.table else { continue };
            let column = relation.columns.iter().find(|column| is(&column.value, index));
            // By its encoded key a whole row knows that it is there.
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
                self.by_key.push(table.id);
                self.keys.push(value);
                let k = self.keys.len() - 1;
                self.sets.iter_mut().for_each(|set| set.push(k));
                return Ok(k);
            }
        }
        let named = level.named.iter().rev().find(|(i, _, _)| *i == index);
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

    /// Arguments before WITHIN GROUP have to be the same for all rows of a group: they become expressions over keys.
    pub fn regroup_direct(&mut self, call: &mut AggregateCall, level: &Level) -> Result<()> {
        for arg in direct(call) {
            self.regroup(arg, level).map_err(|error| {
                error.detail("Direct arguments of an ordered-set aggregate must use only grouped columns.")
            })?;
        }
        Ok(())
    }

    /// Makes them expressions over the rows again, from which the keys are computed.
    pub fn place_direct(&self, call: &mut AggregateCall) {
        direct(call).iter_mut().for_each(|arg| arg.substitute(&self.keys));
    }

    /// Gives aggregates their real positions, behind the keys, of which the set's number is the last.
    pub fn place(&self, scalar: &mut Scalar) {
        let set = self.keys.len();
        let keys = set + usize::from(!self.sets.is_empty());
        scalar.map_columns(&mut |i| match i {
            SET => set,
            i if i >= AGGREGATED => i - AGGREGATED + keys,
            i => i,
        });
    }

    /// The rows that are grouped: as they are, or once for each grouping set. The keys become those over them, and the
    /// numbers of sets without any are returned: there is a group of each, whatever the rows.
    pub fn spread(&mut self, plan: Plan) -> (Plan, Vec<i32>) {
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
            let having: Vec<usize> =
                (0..self.sets.len()).filter(|set| self.sets[*set].contains(&k)).collect();
            if having.len() == self.sets.len() {
                continue;
            }
            let items = having.into_iter().map(constant).collect();
            let equals = equality(TypeKind::Int4).expect("integers are compared");
            let is_in = Scalar::InList { left: Box::new(set.clone()), items, equals };
            let ty = key.ty();
            let own = std::mem::replace(key, Scalar::And(Vec::new()));
            *key = Scalar::Case { whens: vec![(is_in, own)], otherwise: None, ty };
        }
        self.keys.push(set);
        let mut schema = plan.schema.clone();
        schema.push(column);
        // Every row has a partner. The rows come first, whatever the numbers of both.
        let (left, right) = (Box::new(plan), Box::new(sets));
        let totals = (0..self.sets.len()).filter(|set| self.sets[*set].is_empty()).map(|set| set as i32 + 1);
        let totals = totals.collect();
        (Plan { op: Op::Join { kind: JoinKind::Left, left, right, on: Vec::new() }, schema }, totals)
    }
}
