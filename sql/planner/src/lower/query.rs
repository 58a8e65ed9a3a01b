//! Lowers queries: SELECT, VALUES and set operations, with ORDER BY, LIMIT and locking clauses.
//!
//! The plan of a SELECT is built bottom-up: FROM, WHERE, grouping, HAVING, window and set-returning
//! functions, sorting, DISTINCT ON, row locks, projection, DISTINCT and LIMIT.

use cairn_sql_catalog::tree::{
    Body, Column, Expr, Form, FromItem, Id, Locking, NO_POSITION, Node, Query, Select, SetLink, relations,
};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::SEARCH_SORT_KEY;
use cairn_sql_parser::ast::{CastContext, SetOperator};
use cairn_sql_types::collation::Derivation;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Result, Type, TypeKind, interrupt};

use super::collation::{CollationUse, with_collation};
use super::hoist::{evaluate_once, has_subqueries, suspends};
use super::row::RowBinding;
use super::{Level, Planner, columns_of, output_column, project};
use crate::bind::query::not_lockable;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{JoinKind, SortKey};
use crate::plan::{OutputColumn, with_stack};

impl Planner<'_> {
    pub(crate) fn query(&mut self, query: &Query) -> Result<Plan> {
        let mut plan = with_stack(|| self.with_ctes(&query.with, |planner| planner.query_body(query, true)))?;
        plan.schema
            .iter_mut()
            .zip(&query.columns)
            .for_each(|(column, named)| column.name.clone_from(&named.name));
        Ok(plan)
    }

    /// Lowers the query of EXISTS, which does not evaluate the select list, not even for its side
    /// effects.
    pub(super) fn query_without_columns(&mut self, query: &Query) -> Result<Plan> {
        let needs_items = !query.order.is_empty()
            || query.select().is_none_or(|select| select.distinct || !select.distinct_on.is_empty());
        with_stack(|| self.with_ctes(&query.with, |planner| planner.query_body(query, needs_items)))
    }

    fn query_body(&mut self, query: &Query, needs_items: bool) -> Result<Plan> {
        interrupt::checkpoint();
        let plan = match &query.body {
            Body::Select(select) => {
                let (plan, rows) = self.from(&select.from)?;
                self.in_level(Level::of(rows), |planner| planner.select(plan, query, select, needs_items))?.0
            }
            Body::Values(rows) => {
                self.values(rows, &query.columns).and_then(|plan| self.order_output(plan, query))?
            }
            Body::Nested(inner) => self.query(inner).and_then(|plan| self.order_output(plan, query))?,
            Body::Set(first, links) => {
                let first = self.query(first)?;
                let plan = links.iter().try_fold(first, |left, link| self.set_operation(left, link))?;
                self.order_output(plan, query)?
            }
        };
        // A limit WITH TIES was already added, next to the sort.
        if (query.limit.is_some() || query.offset.is_some()) && !query.with_ties {
            self.limit(plan, query, &[])
        } else {
            Ok(plan)
        }
    }

    fn select(&mut self, plan: Plan, query: &Query, select: &Select, needs_items: bool) -> Result<Plan> {
        let mut plan = self.filter(plan, &select.filter)?;
        // Grouping removes the keys of the rows.
        let rows = if query.locking.is_empty() { Vec::new() } else { self.level().rows.clone() };
        if select.is_grouped {
            plan = self.group(plan, query, select).and_then(|plan| self.filter(plan, &select.having))?;
        }
        let outputs: Vec<&Expr> =
            select.items.iter().chain(&select.distinct_on).chain(&query.order).collect();
        let is_windowed = self.compute_windows(&mut plan, select, &outputs)?;
        let has_sets = self.compute_sets(&mut plan, &outputs)?;
        // A key that is not an output column follows those.
        let keys = select.distinct_on.iter().chain(query.order.iter().map(|key| &key.args[0]));
        let mut exprs: Vec<&Expr> = select.items.iter().filter(|_| needs_items).collect();
        let (width, mut indexes) = (exprs.len(), Vec::new());
        for key in keys {
            indexes.push(match key.form {
                Form::Output(index) => index,
                _ => exprs[width..].iter().position(|known| *known == key).map(|n| width + n).unwrap_or_else(
                    || {
                        exprs.push(key);
                        exprs.len() - 1
                    },
                ),
            });
        }
        // As in PostgreSQL, with ORDER BY the other items are evaluated only for the rows that
        // DISTINCT ON keeps.
        let postpones = !select.distinct_on.is_empty() && !query.order.is_empty();
        let (late, early): (Vec<usize>, Vec<usize>) =
            (0..exprs.len()).partition(|n| postpones && !indexes.contains(n));
        let mut values = self.values_over(&mut plan, early.iter().map(|n| exprs[*n]))?;
        late.iter().for_each(|n| {
            values.insert(*n, Scalar::Const { value: cairn_sql_types::Datum::Null, ty: exprs[*n].ty })
        });
        if !select.distinct {
            indexes.iter().for_each(|index| evaluate_once(&mut plan, &mut values[*index]));
            let (on, order) = indexes.split_at(select.distinct_on.len());
            let mut sort = query
                .order
                .iter()
                .zip(order)
                .map(|(key, index)| self.sort_key(key, values[*index].clone()))
                .collect::<Result<Vec<_>>>()?;
            let (mut distinct_on, ties) = (Vec::new(), sort.clone());
            for (key, index) in select.distinct_on.iter().zip(on) {
                let expr = self.collate_key(values[*index].clone(), CollationUse::Order, key.position)?;
                if !order.contains(index) {
                    sort.push(SortKey { expr: expr.clone(), descending: false, nulls_first: false });
                }
                distinct_on.push(expr);
            }
            plan = sorted(plan, sort);
            if !distinct_on.is_empty() {
                plan = Plan {
                    schema: plan.schema.clone(),
                    op: Op::Distinct { input: Box::new(plan), on: distinct_on },
                };
                for (n, value) in
                    late.iter().zip(self.values_over(&mut plan, late.iter().map(|n| exprs[*n]))?)
                {
                    values[*n] = value;
                }
            }
            plan = self.lock_rows(plan, &rows, &select.from, &query.locking)?;
            if query.with_ties {
                plan = self.limit(plan, query, &ties)?;
            }
        }
        let forbidden = [
            (select.distinct || !select.distinct_on.is_empty(), "DISTINCT clause"),
            (!select.group_by.is_empty(), "GROUP BY clause"),
            (select.having.is_some(), "HAVING clause"),
            (select.is_grouped, "aggregate functions"),
            (is_windowed, "window functions"),
            (has_sets, "set-returning functions in the target list"),
        ];
        if let (Some(clause), Some((_, what))) =
            (query.locking.first(), forbidden.into_iter().find(|(is_present, _)| *is_present))
        {
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                format!("{} is not allowed with {what}", clause.keywords()),
            ));
        }
        values.truncate(width);
        if query.is_cursor && !select.is_grouped && !select.distinct && select.distinct_on.is_empty() {
            values.extend(self.row_locator_values());
        }
        plan = project(plan, values);
        plan.schema.iter_mut().filter(|column| column.source.1 < 0).for_each(|column| column.source = (0, 0));
        if select.distinct { self.order_output(self.distinct_rows(plan), query) } else { Ok(plan) }
    }

    /// Builds the key that sorts `value` as the [`Form::SortKey`] `key` says.
    pub(super) fn sort_key(&self, key: &Expr, value: Scalar) -> Result<SortKey> {
        let Form::SortKey { descending, nulls_first, by_bytes } = key.form else {
            unreachable!("expected a sort key")
        };
        let value = if by_bytes {
            with_collation(value, Derivation::explicit(cairn_sql_types::collation::C))
        } else {
            value
        };
        Ok(SortKey {
            expr: self.collate_key(value, CollationUse::Order, key.position)?,
            descending,
            nulls_first,
        })
    }

    /// Sorts the output columns of a query.
    fn order_output(&mut self, plan: Plan, query: &Query) -> Result<Plan> {
        let mut keys = Vec::with_capacity(query.order.len());
        for key in &query.order {
            // Any other key is a column of an outer query, and so the same in all rows.
            if let Form::Output(index) = key.args[0].form {
                keys.push(self.sort_key(key, Scalar::Column { index, ty: plan.schema[index].ty })?);
            }
        }
        let plan = sorted(plan, keys.clone());
        if query.with_ties { self.limit(plan, query, &keys) } else { Ok(plan) }
    }

    /// Adds the `Limit` operator. It also returns the rows that equal the last row in `ties`.
    fn limit(&mut self, plan: Plan, query: &Query, ties: &[SortKey]) -> Result<Plan> {
        // Subqueries in LIMIT and OFFSET are evaluated in a separate single-row plan.
        let mut row = Plan::single_row();
        let (mut counts, _) = self.in_level(Level::default(), |planner| {
            planner.values_over(&mut row, query.limit.iter().chain(&query.offset))
        })?;
        let slots = self.move_to_slots(counts.iter_mut());
        let offset = query.offset.as_ref().and_then(|_| counts.pop());
        let (schema, ties) = (plan.schema.clone(), ties.iter().map(|key| key.expr.clone()).collect());
        let plan =
            Plan { op: Op::Limit { input: Box::new(plan), limit: counts.pop(), offset, ties }, schema };
        Ok(if row.schema.is_empty() { plan } else { with_slot_row(row, slots, plan) })
    }

    /// Lowers a VALUES list. A row with subqueries gets a plan of its own, so that the depth of the
    /// plan does not grow with the number of rows.
    fn values(&mut self, rows: &[Vec<Expr>], columns: &[Column]) -> Result<Plan> {
        let schema: Vec<_> = columns.iter().map(|column| output_column(&column.name, column.ty)).collect();
        let mut inputs: Vec<Plan> = Vec::new();
        self.in_level(Level::default(), |planner| {
            for row in rows {
                let mut exprs = planner.scalars(row)?;
                let op = if exprs.iter().any(if rows.len() == 1 { suspends } else { has_subqueries }) {
                    let mut input = Plan::single_row();
                    planner.hoist(&mut input, &mut exprs)?;
                    Op::Project { input: Box::new(input), exprs }
                } else if let Some(Plan { op: Op::Values { rows }, .. }) = inputs.last_mut() {
                    rows.push(exprs);
                    continue;
                } else {
                    Op::Values { rows: vec![exprs] }
                };
                inputs.push(Plan { op, schema: schema.clone() });
            }
            Ok(())
        })?;
        Ok(if inputs.len() == 1 { inputs.remove(0) } else { Plan { op: Op::Append { inputs }, schema } })
    }

    fn set_operation(&mut self, left: Plan, link: &SetLink) -> Result<Plan> {
        let schema: Vec<_> =
            link.columns.iter().map(|column| output_column(&column.name, column.ty)).collect();
        let left = self.cast_columns(left, &schema)?;
        let right = self.query(&link.query).and_then(|right| self.cast_columns(right, &schema))?;
        if link.operator != SetOperator::Union {
            self.binder.count_operator(NO_POSITION)?;
            let (left, right) = (self.collate_columns(left, &schema), self.collate_columns(right, &schema));
            let mut compared = schema.clone();
            compared.iter_mut().zip(&left.schema).for_each(|(column, input)| column.ty.kind = input.ty.kind);
            let op = Op::SetOp {
                left: Box::new(left),
                right: Box::new(right),
                except: link.operator == SetOperator::Except,
                all: link.all,
            };
            return Ok(self.uncollate_columns(Plan { op, schema: compared }, &schema));
        }
        // Flatten a chain of UNION ALL, or of UNION, into one operator.
        let mut left = match left.op {
            Op::Distinct { input, on }
                if !link.all && on.is_empty() && matches!(input.op, Op::Append { .. }) =>
            {
                *input
            }
            op => Plan { op, ..left },
        };
        let mut inputs = match &mut left.op {
            Op::Append { inputs } => std::mem::take(inputs),
            _ => self.binder.count_operator(NO_POSITION).map(|()| vec![left])?,
        };
        inputs.push(right);
        let plan = Plan { op: Op::Append { inputs }, schema };
        Ok(if link.all { plan } else { self.distinct_rows(plan) })
    }

    /// Casts the output columns of a plan to the types in `schema`.
    pub(super) fn cast_columns(&mut self, mut plan: Plan, schema: &[OutputColumn]) -> Result<Plan> {
        if plan.schema.iter().zip(schema).all(|(own, to)| own.ty.kind == to.ty.kind) {
            return Ok(plan);
        }
        let (values, _) = self.in_level(Level::default(), |planner| {
            let casts = columns_of(&plan.schema, 0)
                .into_iter()
                .zip(schema)
                .map(|(value, to)| planner.coerce(value, to.ty, CastContext::Implicit));
            let mut values = casts.collect::<Result<Vec<_>>>()?;
            planner.hoist(&mut plan, &mut values).map(|()| values)
        })?;
        Ok(project(plan, values))
    }

    /// Adds the `LockRows` operators for the tables among `rows`. The rewriter has passed the
    /// clauses on to subqueries and views.
    fn lock_rows(
        &mut self,
        mut plan: Plan,
        rows: &[RowBinding],
        from: &[FromItem],
        locking: &[Locking],
    ) -> Result<Plan> {
        let reads_table = |id: Id| {
            let mut found = false;
            for relation in relations(from).into_iter().filter(|relation| relation.id == id) {
                Node::Relation(relation).walk(&mut |node| {
                    found |= matches!(node, Node::Relation(relation) if relation.oid().is_some());
                    !found
                });
            }
            found
        };
        for clause in locking {
            self.locks_rows = true;
            for row in rows.iter().filter(|row| clause.relations.contains(&row.id)) {
                if row.is_nullable() && reads_table(row.id) {
                    return Err(not_lockable(clause, "the nullable side of an outer join"));
                }
                if let Some((table, key_column)) = row.table.clone() {
                    let (schema, strength, wait) = (plan.schema.clone(), clause.strength, clause.wait);
                    plan = Plan {
                        op: Op::LockRows { input: Box::new(plan), table, key_column, strength, wait },
                        schema,
                    };
                }
            }
        }
        Ok(plan)
    }
}

/// Adds a `Sort` operator, unless there are no keys.
pub(super) fn sorted(plan: Plan, keys: Vec<SortKey>) -> Plan {
    if keys.is_empty() {
        return plan;
    }
    let (schema, keys) = (plan.schema.clone(), keys.into_iter().map(to_sortable_key).collect());
    Plan { op: Op::Sort { input: Box::new(plan), keys }, schema }
}

/// Wraps `tsvector` and `tsquery` sort keys in a call that yields the type's order, which differs
/// from that of their stored form.
pub(crate) fn to_sortable_key(key: SortKey) -> SortKey {
    if !matches!(key.expr.ty().kind, TypeKind::TsVector | TypeKind::TsQuery) {
        return key;
    }
    let ty = Type::new(TypeKind::Bytea);
    let expr = Scalar::Call { function: &SEARCH_SORT_KEY, args: vec![key.expr], ty, position: NO_POSITION };
    SortKey { expr, ..key }
}

/// Runs `plan` with values from the single row of `row` passed through `slots`. Returns only the
/// columns of `plan`.
fn with_slot_row(row: Plan, slots: Vec<(usize, Scalar)>, plan: Plan) -> Plan {
    let schema = plan.schema.clone();
    let columns = schema.iter().zip(row.schema.len()..).map(|(c, index)| Scalar::Column { index, ty: c.ty });
    let exprs = columns.collect();
    let both = row.schema.iter().chain(&schema).cloned().collect();
    let (left, right) = (Box::new(row), Box::new(plan));
    let op = Op::LateralJoin { kind: JoinKind::Inner, left, right, slots, on: Vec::new() };
    Plan { op: Op::Project { input: Box::new(Plan { op, schema: both }), exprs }, schema }
}
