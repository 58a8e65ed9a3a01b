//! Logical properties: facts about a plan's rows that hold for all data and parameter values.
//!
//! Rules rely on them for correctness, so they come only from enforced constraints and from the
//! operators themselves, never from statistics. They may mention columns that a projection has
//! dropped. Ordering is a physical property; see `physical::Path`.

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::Comparison;
use cairn_sql_types::TypeKind;

use super::access::SortOrder;
use super::columns::{ColumnId, ColumnSet, Context, IdPlan, as_column, columns_of, reads_any};
use crate::plan::logical::Op;
use crate::plan::physical::JoinKind;

#[derive(Default)]
pub struct Properties {
    /// No two rows have equal, non-NULL values in all columns of a key. An empty key means that
    /// there is at most one row.
    keys: Vec<Vec<ColumnId>>,
    /// Functional dependencies: rows that agree in the first columns also agree in the second.
    /// Here NULL agrees with NULL. Equivalent columns determine each other.
    dependencies: Vec<(Vec<ColumnId>, Vec<ColumnId>)>,
    /// Columns that equal one non-NULL value in all rows, each with that value.
    pub constants: Vec<(ColumnId, Scalar)>,
    pub not_null: ColumnSet,
}

impl Properties {
    /// Derives the properties of a plan. This visits the whole plan.
    pub fn of(cx: &Context<'_>, plan: &IdPlan) -> Properties {
        let of = |input: &IdPlan| Properties::of(cx, input);
        match &plan.op {
            Op::Values { rows } if rows.len() <= 1 => Properties::default().with_key(Vec::new()),
            Op::Scan { table, columns } => Properties::of_table(table, columns, &plan.schema),
            Op::Filter { input, predicates } => of(input).with_predicates(cx, predicates),
            Op::Limit { input, limit: Some(Scalar::Const { value, .. }), ties, .. }
                if ties.is_empty() && value.as_i64() == Some(1) =>
            {
                of(input).with_key(Vec::new())
            }
            Op::Project { input, .. }
            | Op::Barrier { input }
            | Op::Apply { input, .. }
            | Op::Conditional { input, .. }
            | Op::Sort { input, .. }
            | Op::Limit { input, .. }
            | Op::Window { input, .. }
            | Op::With { input, .. }
            | Op::LockRows { input, .. }
            | Op::Join { kind: JoinKind::Semi | JoinKind::Anti, left: input, .. } => of(input),
            Op::Distinct { input, on } if on.is_empty() => of(input).with_key(plan.schema.clone()),
            Op::Distinct { input, on } => {
                match on.iter().map(|key| plain_column(cx, key.equality_key())).collect() {
                    Some(key) => of(input).with_key(key),
                    None => of(input),
                }
            }
            Op::Aggregate { input, keys, empty_sets, .. } if empty_sets.is_empty() => {
                let kept = if keys.is_empty() { Properties::default() } else { of(input) };
                kept.with_key(plan.schema[..keys.len()].to_vec())
            }
            Op::Join { kind: kind @ (JoinKind::Inner | JoinKind::Left), left, right, on } => {
                let (mut all, other) = (of(left), of(right));
                let keeps_right_keys = all.is_unique_for(cx, &left.schema, on);
                if !other.is_unique_for(cx, &right.schema, on) {
                    all.keys.clear();
                }
                if *kind == JoinKind::Left {
                    return all;
                }
                all.keys.extend(other.keys.into_iter().filter(|_| keeps_right_keys));
                all.dependencies.extend(other.dependencies);
                all.constants.extend(other.constants);
                all.not_null.extend(other.not_null);
                all.with_predicates(cx, on)
            }
            // The properties of the right side hold only within one of its executions.
            Op::LateralJoin { left, right, .. } if of(right).is_single_row() => of(left),
            Op::LateralJoin { left, .. } => Properties { keys: Vec::new(), ..of(left) },
            _ => Properties::default(),
        }
    }

    /// Returns true if there is at most one row.
    pub fn is_single_row(&self) -> bool {
        self.has_key_within(&ColumnSet::new())
    }

    /// Returns true if a row of another input matches at most one of these rows, whose columns are
    /// `columns`, under the join conditions `on`.
    pub fn is_unique_for(&self, cx: &Context<'_>, columns: &[ColumnId], on: &[Scalar]) -> bool {
        let equated = on.iter().flat_map(|predicate| equated_columns(cx, predicate));
        self.has_key_within(
            &equated.filter(|(_, value)| !reads_any(value, columns)).map(|(id, _)| id).collect(),
        )
    }

    /// Returns true if a column is constant or among `fixed` for each column of some key.
    pub fn has_key_within(&self, fixed: &ColumnSet) -> bool {
        self.keys.iter().any(|key| key.iter().all(|id| fixed.contains(id) || self.is_constant(*id)))
    }

    pub fn is_constant(&self, id: ColumnId) -> bool {
        self.constants.iter().any(|(constant, _)| *constant == id)
    }

    /// Removes trailing sort keys that cannot break a tie, because the earlier keys determine them.
    pub fn shorten_order(&self, cx: &Context<'_>, order: &mut SortOrder) {
        let columns: Vec<_> = order.iter().map(|part| plain_column(cx, part.key.equality_key())).collect();
        let mut known: ColumnSet = self.constants.iter().map(|(id, _)| *id).collect();
        for (n, column) in columns.iter().enumerate() {
            self.add_dependent_columns(&mut known);
            if columns[n..].iter().all(|id| id.is_some_and(|id| known.contains(&id))) {
                return order.truncate(n);
            }
            known.extend(*column);
        }
    }

    fn add_dependent_columns(&self, known: &mut ColumnSet) {
        loop {
            let before = known.len();
            for (from, to) in &self.dependencies {
                if from.iter().all(|id| known.contains(id)) {
                    known.extend(to);
                }
            }
            if known.len() == before {
                return;
            }
        }
    }

    fn of_table(table: &TableDesc, positions: &[usize], ids: &[ColumnId]) -> Properties {
        let mut all = Properties::default();
        let is_not_null = |position: usize| table.columns.get(position).is_some_and(|column| column.not_null);
        all.not_null.extend(positions.iter().zip(ids).filter(|(p, _)| is_not_null(**p)).map(|(_, id)| *id));
        for index in &table.indexes {
            let is_valid = !index.is_incomplete && !table.indexes_after_snapshot.contains(&index.id);
            if !(index.unique && is_valid && index.is_plain()) {
                continue;
            }
            let id_of = |position| Some(ids[positions.iter().position(|p| *p == position)?]);
            let Some(key) = index.positions().map(id_of).collect::<Option<Vec<_>>>() else { continue };
            if index.positions().all(is_not_null) {
                all.dependencies.push((key.clone(), ids.to_vec()));
            }
            all.keys.push(key);
        }
        all
    }

    fn with_key(mut self, key: Vec<ColumnId>) -> Properties {
        self.keys.push(key);
        self
    }

    fn with_predicates(mut self, cx: &Context<'_>, predicates: &[Scalar]) -> Properties {
        for predicate in predicates {
            self.not_null
                .extend(columns_of([predicate]).into_iter().filter(|id| rejects_nulls(predicate, &[*id])));
            for (id, value) in equated_columns(cx, predicate) {
                if let Some(other) = plain_column(cx, value) {
                    self.dependencies.push((vec![other], vec![id]));
                } else if value.is_row_independent() {
                    self.constants.push((id, value.clone()));
                }
            }
        }
        self
    }
}

/// Returns the operands of an equality that agrees with how each operand's type is grouped, hashed
/// and indexed. That is not so for `int8 = float8`, for example, where one value equals several.
pub fn equality_operands(predicate: &Scalar) -> Option<(&Scalar, &Scalar)> {
    let Scalar::Call { function, args, .. } = predicate else { return None };
    let [a, b] = args.as_slice() else { return None };
    let is_exact = function.comparison() == Some(Comparison::Eq)
        && equality_family(a.ty().kind) == equality_family(b.ty().kind);
    (is_exact && !predicate.is_volatile()).then_some((a, b))
}

/// Returns the widest of the types that compare their values like `kind`.
pub fn equality_family(kind: TypeKind) -> TypeKind {
    match kind {
        TypeKind::Int2 | TypeKind::Int4 => TypeKind::Int8,
        TypeKind::Varchar => TypeKind::Text,
        kind if kind.is_oid_alias() => TypeKind::Oid,
        kind => kind,
    }
}

/// Returns the column that an expression consists of, unless it is relabeled to a type that
/// compares differently, such as `text` to `citext`.
pub fn plain_column(cx: &Context<'_>, scalar: &Scalar) -> Option<ColumnId> {
    as_column(scalar).filter(|id| equality_family(cx.ty(*id).kind) == equality_family(scalar.ty().kind))
}

/// Returns each operand of an equality that is a column, with the other operand.
pub fn equated_columns<'s>(cx: &Context<'_>, predicate: &'s Scalar) -> Vec<(ColumnId, &'s Scalar)> {
    let pairs = equality_operands(predicate).into_iter().flat_map(|(a, b)| [(a, b), (b, a)]);
    pairs.filter_map(|(column, value)| Some((plain_column(cx, column)?, value))).collect()
}

/// Returns true if a predicate cannot be true when all of `columns` are NULL.
pub fn rejects_nulls(predicate: &Scalar, columns: &[ColumnId]) -> bool {
    match predicate {
        Scalar::Not(inner) => match &**inner {
            Scalar::IsNull(operand) => is_strict(operand, columns),
            other => is_strict(other, columns),
        },
        Scalar::InList { left, .. } => is_strict(left, columns),
        Scalar::AnyArray { left, operator, all: false, .. } => operator.strict && is_strict(left, columns),
        Scalar::And(items) => items.iter().any(|p| rejects_nulls(p, columns)),
        Scalar::Or(items) => items.iter().all(|p| rejects_nulls(p, columns)),
        _ => is_strict(predicate, columns),
    }
}

/// Returns true if an expression is NULL when all of `columns` are NULL.
fn is_strict(scalar: &Scalar, columns: &[ColumnId]) -> bool {
    match scalar {
        Scalar::Column { index, .. } => columns.contains(index),
        Scalar::Call { function, args, .. } => function.strict && args.iter().any(|a| is_strict(a, columns)),
        _ => false,
    }
}
