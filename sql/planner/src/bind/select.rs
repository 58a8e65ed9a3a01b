//! Queries.

use super::aggregate::{Grouping, grouping_sets};
use super::coerce::NOWHERE;
use super::scope::{AGGREGATED, APPLIED, Applied, AppliedBy, Clause, Level, Scope, relation_of};
use super::with::{Defined, share};
use super::{Binder, locking, window};
use crate::ast::{
    CastContext, Distinct, Expr, ExprKind, GroupItem, Ident, Literal, LockWait, Locking, OrderItem, Query,
    QueryBody, Select, SelectItem, SetLink, SetOperator,
};
use crate::catalog::privilege::Rights;
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::SEARCH_ORDER;
use crate::interrupt;
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{JoinKind, SortKey};
use crate::types::{Type, TypeKind};

/// Targets that leave constants as they are, for as many items as a select list may have.
static UNKNOWN: [Type; 1664] = [Type { kind: TypeKind::Unknown, modifier: -1 }; 1664];

/// What stands behind a SELECT and concerns its rows.
#[derive(Clone, Copy, Default)]
struct Tail<'q> {
    order_by: &'q [OrderItem],
    locking: &'q [Locking],
    /// The query, where its LIMIT is one WITH TIES.
    ties: Option<&'q Query>,
    /// It is a cursor's.
    is_cursor: bool,
}

/// An item of a select list.
pub struct Item {
    pub value: Scalar,
    pub name: String,
    pub source: (u32, i16),
    pub position: usize,
}

impl Binder<'_> {
    /// A query.
    pub(super) fn query(&mut self, query: &Query) -> Result<Plan> {
        self.query_into(query, None)
    }

    /// A query whose constants of unknown type take the types of `targets`.
    pub(super) fn query_into(&mut self, query: &Query, targets: Option<&[Type]>) -> Result<Plan> {
        interrupt::checkpoint();
        let ctes = self.ctes.len();
        let result = self.query_inner(query, targets);
        self.ctes.truncate(ctes);
        result
    }

    /// The expression of AS OF SYSTEM TIME.
    pub fn point_in_time(&mut self, as_of: &Expr) -> Result<Scalar> {
        let value = self.lone_expr(as_of, "AS OF SYSTEM TIME")?;
        self.known(value, as_of.position)
    }

    /// Queries nest: what is not needed for that stands in functions of its own, to keep the frame small.
    fn query_inner(&mut self, query: &Query, targets: Option<&[Type]>) -> Result<Plan> {
        let tables = self.with(&query.with)?;
        self.read_as_of(query)?;
        let ties = query.with_ties.then_some(query);
        let plan = match &query.body {
            QueryBody::Select(select) => {
                let (order_by, locking) = (&query.order_by[..], &query.locking[..]);
                let tail = Tail { order_by, locking, ties, is_cursor: query.is_cursor };
                self.select(select, tail, targets)?
            }
            _ => self.ordered_body(query, targets)?,
        };
        self.limited(plan, query, tables)
    }

    fn read_as_of(&mut self, query: &Query) -> Result<()> {
        if let Some(as_of) = &query.as_of {
            if self.as_of.is_some() || !self.levels.is_empty() {
                return Err(SqlError::unsupported("AS OF SYSTEM TIME in a subquery").at(as_of.position));
            }
            self.as_of = Some(self.point_in_time(as_of)?);
        }
        Ok(())
    }

    /// A query that is no SELECT.
    fn ordered_body(&mut self, query: &Query, targets: Option<&[Type]>) -> Result<Plan> {
        let plan = match (&query.body, query.locking.first()) {
            (body, None) => self.body(body, targets)?,
            (QueryBody::Nested(inner), Some(_)) => {
                let inner = locking::with_clauses_of(inner, query.locking.iter().cloned());
                self.query_into(&inner, targets)?
            }
            (QueryBody::Values(_), Some(clause)) => return Err(locking::not_applicable(clause, "VALUES")),
            (_, Some(clause)) => return Err(locking::not_allowed(clause, "UNION/INTERSECT/EXCEPT")),
        };
        self.order_output(plan, query)
    }

    /// LIMIT and OFFSET, and the tables of WITH.
    fn limited(&mut self, mut plan: Plan, query: &Query, tables: Vec<Defined>) -> Result<Plan> {
        // One WITH TIES stands where the rows are sorted.
        if (query.limit.is_some() || query.offset.is_some()) && !query.with_ties {
            plan = self.first_rows(plan, query, Vec::new())?;
        }
        Ok(share(plan, tables))
    }

    /// The rows that LIMIT and OFFSET leave, and those that have the same in `ties` as the last of them.
    fn first_rows(&mut self, plan: Plan, query: &Query, ties: Vec<Scalar>) -> Result<Plan> {
        if query.with_ties {
            check_ties(query)?;
        }
        self.levels.push(Level::new(Scope::default(), Clause::Other("LIMIT")));
        let limit = query.limit.as_ref().map(|expr| self.row_count(expr, "LIMIT")).transpose();
        let offset = query.offset.as_ref().map(|expr| self.row_count(expr, "OFFSET")).transpose();
        let level = self.levels.pop().expect("it was pushed");
        let (mut limit, mut offset) = (limit?, offset?);
        // The values of subqueries are in a row of their own.
        let row = if level.applies.is_empty() {
            None
        } else {
            let (row, placed) = self.attach(Plan::single_row(), level.applies)?;
            limit.iter_mut().chain(&mut offset).for_each(|count| placed.place(count));
            Some((row, self.slots_for(limit.iter_mut().chain(&mut offset))))
        };
        let schema = plan.schema.clone();
        let plan = Plan { op: Op::Limit { input: Box::new(plan), limit, offset, ties }, schema };
        Ok(match row {
            Some((row, slots)) => reading(row, slots, plan),
            None => plan,
        })
    }

    fn row_count(&mut self, expr: &Expr, clause: &'static str) -> Result<Scalar> {
        self.level().clause = Clause::Other(clause);
        let value = self.expr(expr)?;
        self.argument(value, TypeKind::Int8, clause, expr.position)
    }

    /// Puts slots in the place of what is computed from a row, for a plan that does not have that row.
    pub(super) fn slots_for<'v>(
        &mut self,
        values: impl Iterator<Item = &'v mut Scalar>,
    ) -> Vec<(usize, Scalar)> {
        let mut slots = Vec::new();
        for value in values.filter(|value| !value.is_row_independent()) {
            let (slot, ty) = (self.slots, value.ty());
            self.slots += 1;
            slots.push((slot, std::mem::replace(value, Scalar::Outer { slot, ty })));
        }
        slots
    }

    /// A clause's argument, which has to have a type.
    pub(super) fn argument(
        &mut self,
        value: Scalar,
        kind: TypeKind,
        clause: &str,
        position: usize,
    ) -> Result<Scalar> {
        match self.try_coerce(value, Type::new(kind), CastContext::Assignment, position)? {
            Ok(value) => Ok(value),
            Err(from) => {
                let (wanted, given) = (self.shown(kind), self.shown(from));
                let message = format!("argument of {clause} must be type {wanted}, not type {given}");
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(position))
            }
        }
    }

    /// A body without the clauses around it.
    pub(super) fn body(&mut self, body: &QueryBody, targets: Option<&[Type]>) -> Result<Plan> {
        match body {
            QueryBody::Select(select) => self.select(select, Tail::default(), targets),
            QueryBody::Nested(query) => self.query_into(query, targets),
            QueryBody::Values(rows) => self.values(rows),
            QueryBody::Set { first, rest } => {
                let mut left = self.arm(first)?;
                for link in rest {
                    let right = self.arm(&link.body)?;
                    left = self.set_operation(left, right, link)?;
                }
                Ok(left)
            }
        }
    }

    /// One side of a set operation: the constants of unknown type in it take the common type.
    pub(super) fn arm(&mut self, body: &QueryBody) -> Result<Plan> {
        let leave_unknown = matches!(body, QueryBody::Select(select) if select.distinct == Distinct::All);
        self.body(body, leave_unknown.then_some(&UNKNOWN[..]))
    }

    fn set_operation(&mut self, mut left: Plan, mut right: Plan, link: &SetLink) -> Result<Plan> {
        let SetLink { operator, all, position, .. } = *link;
        // Errors point at the right side's items.
        let item = |n: usize| item_position(&link.body, n).unwrap_or(position);
        let word = match operator {
            SetOperator::Union => "UNION",
            SetOperator::Intersect => "INTERSECT",
            SetOperator::Except => "EXCEPT",
        };
        if left.schema.len() != right.schema.len() {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                format!("each {word} query must have the same number of columns"),
            )
            .at(item(0)));
        }
        let mut types = Vec::with_capacity(left.schema.len());
        for (n, (l, r)) in left.schema.iter().zip(&right.schema).enumerate() {
            types.push(self.common_type(&[(l.ty, position), (r.ty, item(n))], word)?);
        }
        self.resolve_unknown(&mut left, &types, &|_| position)?;
        self.resolve_unknown(&mut right, &types, &item)?;
        let left = self.retype(left, &types, position)?;
        let right = self.retype(right, &types, position)?;
        let schema: Vec<OutputColumn> = left
            .schema
            .iter()
            .zip(&types)
            .map(|(c, ty)| OutputColumn { name: c.name.clone(), ty: *ty, source: (0, 0) })
            .collect();
        Ok(match operator {
            SetOperator::Union => {
                let mut inputs = Vec::new();
                match left {
                    // UNION ALL of several, and UNION of several: one operator.
                    Plan { op: Op::Append { inputs: more }, .. } if all => inputs.extend(more),
                    Plan { op: Op::Distinct { input, on }, schema } if !all && on.is_empty() => {
                        match *input {
                            Plan { op: Op::Append { inputs: more }, .. } => inputs.extend(more),
                            input => {
                                let op = Op::Distinct { input: Box::new(input), on };
                                inputs.push(Plan { op, schema });
                                self.count_operator(position)?;
                            }
                        }
                    }
                    left => {
                        inputs.push(left);
                        self.count_operator(position)?;
                    }
                }
                inputs.push(right);
                let plan = Plan { op: Op::Append { inputs }, schema: schema.clone() };
                if all {
                    plan
                } else {
                    Plan { op: Op::Distinct { input: Box::new(plan), on: Vec::new() }, schema }
                }
            }
            _ => {
                self.count_operator(position)?;
                let op = Op::SetOp {
                    left: Box::new(left),
                    right: Box::new(right),
                    except: operator == SetOperator::Except,
                    all,
                };
                Plan { op, schema }
            }
        })
    }

    /// Converts the constants that [`Binder::arm`] left without a type, where they stand.
    pub(super) fn resolve_unknown(
        &mut self,
        plan: &mut Plan,
        types: &[Type],
        position: &dyn Fn(usize) -> usize,
    ) -> Result<()> {
        let mut rows: Vec<&mut Vec<Scalar>> = match &mut plan.op {
            Op::Project { exprs, .. } => vec![exprs],
            Op::Values { rows } => rows.iter_mut().collect(),
            _ => return Ok(()),
        };
        for (n, (column, ty)) in plan.schema.iter_mut().zip(types).enumerate() {
            if column.ty.kind != TypeKind::Unknown {
                continue;
            }
            for row in &mut rows {
                let value = std::mem::replace(&mut row[n], Scalar::And(Vec::new()));
                row[n] = self.coerce(value, *ty, CastContext::Implicit, position(n))?;
            }
            column.ty = *ty;
        }
        Ok(())
    }

    /// A plan with its columns converted to types.
    pub(super) fn retype(&mut self, plan: Plan, types: &[Type], position: usize) -> Result<Plan> {
        if plan.schema.iter().zip(types).all(|(c, ty)| c.ty.kind == ty.kind) {
            return Ok(plan);
        }
        let mut exprs = Vec::with_capacity(types.len());
        for (index, (column, ty)) in plan.schema.iter().zip(types).enumerate() {
            let value = Scalar::Column { index, ty: column.ty };
            exprs.push(self.coerce(value, *ty, CastContext::Implicit, position)?);
        }
        let names = plan.schema.iter().map(|c| c.name.clone()).collect();
        Ok(self.project(plan, exprs, Some(names)))
    }

    /// A projection; names default to those below.
    pub(super) fn project(&mut self, input: Plan, exprs: Vec<Scalar>, names: Option<Vec<String>>) -> Plan {
        let schema = exprs
            .iter()
            .enumerate()
            .map(|(i, e)| {
                let below = match e {
                    Scalar::Column { index, .. } => input.schema.get(*index),
                    _ => None,
                };
                let name = names.as_ref().and_then(|n| n.get(i).cloned()).or(below.map(|c| c.name.clone()));
                OutputColumn {
                    name: name.unwrap_or_else(|| "?column?".into()),
                    ty: e.ty(),
                    source: below.map_or((0, 0), |c| c.source),
                }
            })
            .collect();
        Plan { op: Op::Project { input: Box::new(input), exprs }, schema }
    }

    fn values(&mut self, rows: &[Vec<Expr>]) -> Result<Plan> {
        let width = rows[0].len();
        // One row's expressions may come to stand in other operators, several rows keep theirs.
        let level = Level::new(Scope::default(), Clause::Other("VALUES"));
        self.levels.push(Level { is_lone: rows.len() > 1, ..level });
        let bound: Result<_> = (|| {
            let mut bound = Vec::with_capacity(rows.len());
            for row in rows {
                if row.len() != width {
                    return Err(SqlError::new(
                        SqlState::SYNTAX_ERROR,
                        "VALUES lists must all be the same length",
                    )
                    .at(row[0].position));
                }
                bound.push(row.iter().map(|e| self.expr(e)).collect::<Result<Vec<_>>>()?);
            }
            let mut types = Vec::with_capacity(width);
            for i in 0..width {
                let column: Vec<(Type, usize)> =
                    bound.iter().zip(rows).map(|(b, r)| (b[i].ty(), r[i].position)).collect();
                types.push(self.common_type(&column, "VALUES")?);
            }
            for (values, row) in bound.iter_mut().zip(rows) {
                for ((value, expr), ty) in values.iter_mut().zip(row).zip(&types) {
                    let taken = std::mem::replace(value, Scalar::And(Vec::new()));
                    *value = self.coerce(taken, *ty, CastContext::Implicit, expr.position)?;
                }
            }
            Ok((bound, types))
        })();
        let level = self.levels.pop().expect("it was pushed");
        let (bound, types) = bound?;
        let schema: Vec<OutputColumn> = types
            .iter()
            .enumerate()
            .map(|(i, ty)| OutputColumn { name: format!("column{}", i + 1), ty: *ty, source: (0, 0) })
            .collect();
        self.rows(bound, level, schema)
    }

    /// Rows of expressions, with the subqueries in them attached.
    pub(super) fn rows(
        &mut self,
        mut rows: Vec<Vec<Scalar>>,
        level: Level,
        schema: Vec<OutputColumn>,
    ) -> Result<Plan> {
        if level.applies.is_empty() {
            return Ok(Plan { op: Op::Values { rows }, schema });
        }
        let (plan, placed) = self.attach(Plan::single_row(), level.applies)?;
        rows.iter_mut().flatten().for_each(|value| placed.place(value));
        if let [exprs] = rows.as_mut_slice() {
            let exprs = std::mem::take(exprs);
            return Ok(Plan { op: Op::Project { input: Box::new(plan), exprs }, schema });
        }
        // Several rows read the one that has the subqueries' values.
        let slots = self.slots_for(rows.iter_mut().flatten());
        Ok(reading(plan, slots, Plan { op: Op::Values { rows }, schema }))
    }

    /// ORDER BY over the output of a set operation, VALUES or a nested query.
    fn order_output(&mut self, plan: Plan, query: &Query) -> Result<Plan> {
        let order_by = &query.order_by;
        if order_by.is_empty() {
            return Ok(plan);
        }
        let scope = Scope::of(relation_of("", &plan.schema));
        let mut keys = Vec::new();
        for item in order_by {
            let position = item.expr.position;
            let expr = match ordinal(&item.expr, plan.schema.len(), "ORDER BY")? {
                Some(index) => Scalar::Column { index, ty: plan.schema[index].ty },
                None => {
                    if !matches!(item.expr.kind, ExprKind::Column(_)) {
                        return Err(SqlError::new(
                            SqlState::FEATURE_NOT_SUPPORTED,
                            "invalid UNION/INTERSECT/EXCEPT ORDER BY clause",
                        )
                        .detail("Only result column names can be used, not expressions or functions.")
                        .hint("Add the expression/function to every SELECT, or move the UNION into a FROM clause.")
                        .at(position));
                    }
                    self.levels.push(Level::new(scope.clone(), Clause::Other("ORDER BY")));
                    let value = self.expr(&item.expr);
                    self.levels.pop();
                    value?
                }
            };
            keys.push(self.sort_key(expr, item)?);
        }
        let ties = keys.iter().map(|key| key.expr.clone()).collect();
        let plan = sorted(plan, keys);
        if query.with_ties { self.first_rows(plan, query, ties) } else { Ok(plan) }
    }

    pub(super) fn sort_key(&mut self, expr: Scalar, item: &OrderItem) -> Result<SortKey> {
        let expr = self.known(expr, item.expr.position)?;
        if super::expr::equality(expr.ty().kind).is_none() {
            return Err(SqlError::new(
                SqlState::UNDEFINED_FUNCTION,
                format!("could not identify an ordering operator for type {}", self.shown(expr.ty())),
            )
            .hint("Use an explicit ordering operator or modify the query.")
            .at(item.expr.position));
        }
        if item.by_bytes {
            // That is the order of all texts here; other types do not have the operator.
            self.find_operator(None, "~<~", &[expr.ty().kind; 2], item.expr.position)?;
        }
        Ok(SortKey {
            expr,
            descending: item.descending,
            nulls_first: item.nulls_first.unwrap_or(item.descending),
        })
    }

    /// The items of a select list, `*` expanded, at the current level.
    pub(super) fn items(&mut self, items: &[SelectItem], targets: Option<&[Type]>) -> Result<Vec<Item>> {
        let mut out = Vec::new();
        for item in items {
            match item {
                SelectItem::Star(position) => {
                    let scope = &self.levels.last().expect("a level").scope;
                    if scope.relations.is_empty() {
                        return Err(SqlError::new(
                            SqlState::SYNTAX_ERROR,
                            "SELECT * with no tables specified is not valid",
                        )
                        .at(*position));
                    }
                    let columns = scope.columns.clone();
                    self.star(self.levels.len() - 1, columns, *position, &mut out);
                }
                SelectItem::Expr { expr: Expr { kind: ExprKind::Wildcard(parts), position }, .. } => {
                    let Some((depth, relation)) = self.visible_relation(parts)? else {
                        if let Some(fields) = self.variable_fields(parts)? {
                            self.note_parameter_star(parts, *position);
                            let item =
                                |(name, value)| Item { value, name, source: (0, 0), position: *position };
                            out.extend(fields.into_iter().map(item));
                            continue;
                        }
                        return Err(SqlError::new(
                            SqlState::UNDEFINED_TABLE,
                            format!(
                                "missing FROM-clause entry for table \"{}\"",
                                parts.last().expect("a name").name
                            ),
                        )
                        .at(*position));
                    };
                    let columns = relation.columns.clone();
                    self.star(depth, columns, *position, &mut out);
                }
                SelectItem::Expr { expr: Expr { kind: ExprKind::Fields(operand), position }, .. } => {
                    let fields = self.all_fields(operand, *position)?;
                    let names = fields.iter().map(|(name, _)| name.clone()).collect();
                    self.note(|notes| notes.fields.insert(*position, names));
                    for (name, value) in fields {
                        out.push(Item { value, name, source: (0, 0), position: *position });
                    }
                }
                SelectItem::Expr { expr, alias } => {
                    let mut value = self.expr(expr)?;
                    if value.ty().kind == TypeKind::Unknown {
                        let ty = targets.and_then(|t| t.get(out.len()).copied());
                        let ty = ty.unwrap_or(Type::new(TypeKind::Text));
                        let context = CastContext::Assignment;
                        value = self.coerce(value, ty, context, expr.position)?;
                    }
                    let name = match alias {
                        Some(alias) => alias.name.clone(),
                        None => figure_name(expr).unwrap_or_else(|| "?column?".into()),
                    };
                    let source = self.source(&value);
                    out.push(Item { value, name, source, position: expr.position });
                }
            }
        }
        Ok(out)
    }

    /// Expands `*` to `columns` of the level at `depth`, which may belong to an outer query.
    fn star(
        &mut self,
        depth: usize,
        columns: Vec<super::scope::ScopeColumn>,
        position: usize,
        out: &mut Vec<Item>,
    ) {
        self.note_star(depth, &columns, position);
        let is_outer = depth + 1 < self.levels.len();
        for column in columns.into_iter().filter(|c| !c.hidden) {
            if let Scalar::Column { index, .. } = column.value {
                let owner = self.levels[depth]
                    .scope
                    .relations
                    .iter()
                    .find(|r| {
                        r.columns
                            .iter()
                            .any(|c| matches!(c.value, Scalar::Column { index: i, .. } if i == index))
                    })
                    .map(|r| format!("{}.{}", r.alias, column.name));
                let shown = owner.unwrap_or_else(|| column.name.clone());
                self.levels[depth].named.push((index, position, shown));
            }
            self.need_column(column.source, Rights::SELECT);
            let value = if is_outer { self.captured(depth, column.value) } else { column.value };
            out.push(Item { value, name: column.name, source: column.source, position });
        }
    }

    /// The table column that a value is, unchanged.
    fn source(&self, value: &Scalar) -> (u32, i16) {
        let Scalar::Column { index, .. } = value else { return (0, 0) };
        let scope = &self.levels.last().expect("a level").scope;
        let columns = scope.relations.iter().flat_map(|r| &r.columns);
        columns
            .filter(|c| matches!(c.value, Scalar::Column { index: i, .. } if i == *index))
            .map(|c| c.source)
            .next()
            .unwrap_or((0, 0))
    }

    /// A SELECT with the ORDER BY and locking around it.
    fn select(&mut self, select: &Select, tail: Tail<'_>, targets: Option<&[Type]>) -> Result<Plan> {
        // The level of the query's own expressions lies above those of its FROM clause.
        let chain = std::mem::take(&mut self.chain_depth);
        let references = self.self_references();
        let around = std::mem::replace(&mut self.locking, tail.locking.to_vec());
        let from = match tail.locking {
            [] => self.from(&select.from),
            locking => self.from(&locking::pushed_into(&select.from, locking)),
        };
        self.locking = around;
        let (plan, scope) = from?;
        let reads_itself = self.self_references() != references;
        self.levels.push(Level { reads_itself, ..Level::new(scope, Clause::Other("WHERE")) });
        let result = self.select_at_level(select, tail, targets, plan);
        self.levels.pop();
        self.chain_depth = chain;
        result
    }

    fn select_at_level(
        &mut self,
        select: &Select,
        Tail { order_by, locking, ties, is_cursor }: Tail<'_>,
        targets: Option<&[Type]>,
        mut plan: Plan,
    ) -> Result<Plan> {
        if let Some(filter) = &select.filter {
            plan = self.filter(plan, filter)?;
        }
        self.level().windows = window::named(&select.windows)?;
        self.level().clause = Clause::Grouped;
        self.level().takes_sets = true;
        self.level().shares_calls = !select.group_by.is_empty();
        let mut items = self.items(&select.items, targets)?;
        self.level().shares_calls = true;
        self.level().clause = Clause::Other("GROUP BY");
        let mut grouping = self.group_by(select, &mut items)?;
        self.level().clause = Clause::Grouped;
        self.level().takes_sets = false;
        let until = self.level().applied;
        let mut having = match &select.having {
            Some(having) => self.drawn_below(having, "HAVING")?,
            None => Vec::new(),
        };
        self.level().takes_sets = true;
        let of_having = until..self.level().applied;
        let mut on = Vec::new();
        if let Distinct::On(exprs) = &select.distinct {
            for expr in exprs {
                let value = self.output_expr(expr, &mut items, "SELECT DISTINCT ON")?;
                on.push((self.known(value, expr.position)?, expr.position));
            }
        }
        let mut sort = Vec::new();
        for item in order_by {
            let expr = self.output_expr(&item.expr, &mut items, "ORDER BY")?;
            sort.push(self.sort_key(expr, item)?);
        }
        self.check_windows()?;
        let groupings = std::mem::take(&mut self.level().groupings);
        let grouped = !select.group_by.is_empty()
            || select.having.is_some()
            || !groupings.is_empty()
            || !self.level().aggregates.is_empty();
        let mut applies = std::mem::take(&mut self.level().applies);
        if grouped {
            let mut calls = std::mem::take(&mut self.level().aggregates);
            let before: Vec<Applied>;
            (before, applies) = applies.into_iter().partition(|a| a.before_grouping);
            grouping.before = before.iter().map(|a| APPLIED + a.number).collect();
            grouping.set_masks(&groupings)?;
            let level = self.levels.last().expect("a level");
            for call in &mut calls {
                grouping.regroup_direct(call, level)?;
            }
            let mut over_groups: Vec<&mut Scalar> = items.iter_mut().map(|i| &mut i.value).collect();
            over_groups.extend(having.iter_mut());
            over_groups.extend(on.iter_mut().map(|(e, _)| e));
            over_groups.extend(sort.iter_mut().map(|k| &mut k.expr));
            for apply in &mut applies {
                over_groups.extend(apply.scalars_mut());
            }
            for scalar in &mut over_groups {
                grouping.regroup(scalar, level)?;
            }
            for scalar in over_groups {
                grouping.place(scalar);
            }
            self.note(|notes| grouping.by_key.iter().for_each(|table| notes.use_key(*table)));
            let placed;
            (plan, placed) = self.attach(plan, before)?;
            grouping.keys.iter_mut().for_each(|k| placed.place(k));
            calls.iter_mut().flat_map(|c| c.scalars_mut()).for_each(|s| placed.place(s));
            let mut schema: Vec<OutputColumn> = Vec::new();
            for key in &grouping.keys {
                let below = match key {
                    Scalar::Column { index, .. } => plan.schema.get(*index).cloned(),
                    _ => None,
                };
                let column =
                    below.unwrap_or(OutputColumn { name: "?column?".into(), ty: key.ty(), source: (0, 0) });
                schema.push(OutputColumn { ty: key.ty(), ..column });
            }
            let totals;
            (plan, totals) = grouping.spread(plan);
            calls.iter_mut().for_each(|call| grouping.place_direct(call));
            schema.extend(grouping.keys[schema.len()..].iter().map(|key| OutputColumn {
                name: "set".into(),
                ty: key.ty(),
                source: (0, 0),
            }));
            for call in &calls {
                schema.push(OutputColumn {
                    name: call.function.name().to_owned(),
                    ty: call.ty,
                    source: (0, 0),
                });
            }
            let op = Op::Aggregate { input: Box::new(plan), keys: grouping.keys, calls, totals };
            plan = Plan { op, schema };
        }
        // Window functions see the rows that HAVING leaves.
        let (applies_of_having, applies) = applies.into_iter().partition(|a| of_having.contains(&a.number));
        let mut placed;
        (plan, placed) = self.attach(plan, applies_of_having)?;
        having.iter_mut().for_each(|scalar| placed.place(scalar));
        plan = plan.filter(having);
        let is_windowed = applies.iter().any(|applied| matches!(applied.by, AppliedBy::Window { .. }));
        let has_sets = applies.iter().any(|applied| matches!(applied.by, AppliedBy::Set(_)));
        (plan, placed) = self.attach(plan, applies)?;
        let values = items.iter_mut().map(|i| &mut i.value);
        let values = values.chain(on.iter_mut().map(|(e, _)| e)).chain(sort.iter_mut().map(|k| &mut k.expr));
        values.for_each(|scalar| placed.place(scalar));
        let distinct = select.distinct == Distinct::Distinct;
        if is_cursor && !grouped && select.distinct == Distinct::All {
            items.extend(self.places());
        }
        if !on.is_empty() {
            self.sort_for_distinct(&mut sort, &on)?;
        }
        if !sort.is_empty() && !distinct {
            plan = sorted(plan, sort.clone());
        }
        if !on.is_empty() {
            let schema = plan.schema.clone();
            let on = on.into_iter().map(|(e, _)| e).collect();
            plan = Plan { op: Op::Distinct { input: Box::new(plan), on }, schema };
        }
        if let Some(first) = locking.first() {
            let refused = [
                (select.distinct != Distinct::All, "DISTINCT clause"),
                (!select.group_by.is_empty(), "GROUP BY clause"),
                (select.having.is_some(), "HAVING clause"),
                (grouped, "aggregate functions"),
                (is_windowed, "window functions"),
                (has_sets, "set-returning functions in the target list"),
            ];
            if let Some((_, what)) = refused.into_iter().find(|(is_there, _)| *is_there) {
                return Err(locking::not_allowed(first, what));
            }
            plan = self.lock(plan, &select.from, locking)?;
        }
        if let Some(query) = ties.filter(|_| !distinct) {
            plan = self.first_rows(plan, query, sort.iter().map(|key| key.expr.clone()).collect())?;
        }
        if distinct {
            for item in &items {
                if super::expr::equality(item.value.ty().kind).is_none() {
                    return Err(SqlError::new(
                        SqlState::UNDEFINED_FUNCTION,
                        format!(
                            "could not identify an equality operator for type {}",
                            self.shown(item.value.ty())
                        ),
                    )
                    .at(item.position));
                }
            }
            for (key, item) in sort.iter_mut().zip(order_by) {
                let Some(i) = items.iter().position(|i| i.value.same(&key.expr)) else {
                    return Err(SqlError::new(
                        SqlState::INVALID_COLUMN_REFERENCE,
                        "for SELECT DISTINCT, ORDER BY expressions must appear in select list",
                    )
                    .at(item.expr.position));
                };
                key.expr = Scalar::Column { index: i, ty: items[i].value.ty() };
            }
        }
        plan = project_items(plan, items);
        if distinct {
            let schema = plan.schema.clone();
            plan = Plan { op: Op::Distinct { input: Box::new(plan), on: Vec::new() }, schema };
            if !sort.is_empty() {
                let same = sort.iter().map(|key| key.expr.clone()).collect();
                plan = sorted(plan, sort);
                if let Some(query) = ties {
                    plan = self.first_rows(plan, query, same)?;
                }
            }
        }
        Ok(plan)
    }

    /// The keys of GROUP BY.
    fn group_by(&mut self, select: &Select, items: &mut [Item]) -> Result<Grouping> {
        let mut grouping = Grouping::default();
        let sets = grouping_sets(&select.group_by, select.group_distinct, &mut |expr| {
            let (key, written) = self.group_key(expr, select, items)?;
            self.append_before_grouping(&key);
            grouping.once.extend(written.map(|written| (written, key.clone())));
            Ok(grouping.keys.iter().position(|known| known.same(&key)).unwrap_or_else(|| {
                grouping.keys.push(key);
                grouping.keys.len() - 1
            }))
        })?;
        if sets.len() > 1 {
            grouping.sets = sets;
        }
        Ok(grouping)
    }

    /// Binds the windows that have names, for what may be wrong with those that nobody uses.
    fn check_windows(&mut self) -> Result<()> {
        for (_, window) in self.level().windows.clone() {
            let mark = self.mark();
            self.window(&window)?;
            self.level().applies.truncate(mark);
        }
        Ok(())
    }

    /// WHERE at the current level.
    pub(super) fn filter(&mut self, plan: Plan, filter: &Expr) -> Result<Plan> {
        let mut predicates = self.drawn_below(filter, "WHERE")?;
        let applies = std::mem::take(&mut self.level().applies);
        let (plan, placed) = self.attach(plan, applies)?;
        predicates.iter_mut().for_each(|p| placed.place(p));
        Ok(plan.filter(predicates))
    }

    fn sort_for_distinct(&mut self, sort: &mut Vec<SortKey>, on: &[(Scalar, usize)]) -> Result<()> {
        let leading = sort.len().min(on.len());
        for key in &sort[..leading] {
            if !on.iter().any(|(e, _)| e.same(&key.expr)) {
                return Err(SqlError::new(
                    SqlState::INVALID_COLUMN_REFERENCE,
                    "SELECT DISTINCT ON expressions must match initial ORDER BY expressions",
                )
                .at(on[0].1));
            }
        }
        for (expr, _) in on {
            if !sort.iter().any(|key| key.expr.same(expr)) {
                if sort.len() > on.len() {
                    return Err(SqlError::new(
                        SqlState::INVALID_COLUMN_REFERENCE,
                        "SELECT DISTINCT ON expressions must match initial ORDER BY expressions",
                    )
                    .at(on[0].1));
                }
                sort.push(SortKey { expr: expr.clone(), descending: false, nulls_first: false });
            }
        }
        Ok(())
    }

    /// A key, and the volatile expression that it is computed from once for all who use it.
    fn group_key(
        &mut self,
        expr: &Expr,
        select: &Select,
        items: &mut [Item],
    ) -> Result<(Scalar, Option<Scalar>)> {
        if let Some(index) = ordinal(expr, items.len(), "GROUP BY")? {
            let value = self.item_as_key(&mut items[index], select)?;
            return Ok((self.groupable(value, expr.position)?, None));
        }
        if let ExprKind::Column(parts) = &expr.kind
            && let [name] = parts.as_slice()
        {
            // An input column first, then an output name.
            let depth = self.levels.len() - 1;
            let input = self.levels[depth].scope.columns.iter().any(|c| c.name == name.name && !c.hidden);
            if !input && let Some(item) = aliased(select, items, &name.name) {
                let value = self.item_as_key(item, select)?;
                return Ok((self.groupable(value, expr.position)?, None));
            }
        }
        let value = self.expr(expr)?;
        if !value.is_volatile() {
            return Ok((self.groupable(value, expr.position)?, None));
        }
        // Rows put aside are grouped later: they must keep the key that they had.
        let key = self.once(value.clone());
        Ok((self.groupable(key, expr.position)?, Some(value)))
    }

    /// An item's value as a key of GROUP BY.
    fn item_as_key(&mut self, item: &mut Item, select: &Select) -> Result<Scalar> {
        let level = self.levels.last().expect("a level");
        let is_window = |index: usize| {
            let number = index.wrapping_sub(APPLIED);
            let applied = level.applies.iter().find(|applied| applied.number == number);
            applied.is_some_and(|applied| matches!(applied.by, AppliedBy::Window { .. }))
        };
        let (mut aggregate, mut window) = (false, false);
        item.value.for_each_column(&mut |index| {
            aggregate |= index >= AGGREGATED;
            window |= is_window(index);
        });
        let refused = [
            (aggregate, SqlState::GROUPING_ERROR, "aggregate functions are not allowed in GROUP BY"),
            (window, SqlState::WINDOWING_ERROR, "window functions are not allowed in GROUP BY"),
        ];
        if let Some((_, state, message)) = refused.into_iter().find(|(is_there, ..)| *is_there) {
            return Err(SqlError::new(state, message).at(item.position));
        }
        // A constant that only some grouping sets have is no constant.
        let has_sets = select.group_by.iter().any(|item| !matches!(item, GroupItem::Exprs(_)));
        if has_sets && matches!(item.value, Scalar::Const { .. }) {
            let ty = item.value.ty();
            let value = std::mem::replace(&mut item.value, Scalar::And(Vec::new()));
            item.value = self.applied(AppliedBy::Value(value), "?column?".into(), ty);
        }
        Ok(self.item_once(item))
    }

    /// An item's value for one more place: a volatile one is computed once for all of them.
    fn item_once(&mut self, item: &mut Item) -> Scalar {
        if item.value.is_volatile() {
            item.value = self.once(std::mem::replace(&mut item.value, Scalar::And(Vec::new())));
        }
        item.value.clone()
    }

    pub(super) fn groupable(&mut self, value: Scalar, position: usize) -> Result<Scalar> {
        let value = self.known(value, position)?;
        if super::expr::equality(value.ty().kind).is_none() {
            return Err(SqlError::new(
                SqlState::UNDEFINED_FUNCTION,
                format!("could not identify an equality operator for type {}", self.shown(value.ty())),
            )
            .at(position));
        }
        Ok(value)
    }

    /// An expression of ORDER BY or DISTINCT ON: an ordinal, an output name, or over the input.
    fn output_expr(&mut self, expr: &Expr, items: &mut [Item], clause: &'static str) -> Result<Scalar> {
        if let Some(index) = ordinal(expr, items.len(), clause)? {
            return Ok(self.item_once(&mut items[index]));
        }
        if let ExprKind::Column(parts) = &expr.kind
            && let [Ident { name, .. }] = parts.as_slice()
        {
            let mut found = items.iter_mut().filter(|i| i.name == *name);
            if let Some(first) = found.next() {
                if found.any(|other| !other.value.same(&first.value)) {
                    return Err(SqlError::new(
                        SqlState::AMBIGUOUS_COLUMN,
                        format!("{clause} \"{name}\" is ambiguous"),
                    )
                    .at(expr.position));
                }
                return Ok(self.item_once(first));
            }
        }
        let value = self.expr(expr)?;
        match items.iter_mut().find(|i| value.is_volatile() && i.value.same(&value)) {
            Some(item) => Ok(self.item_once(item)),
            None => Ok(self.once(value)),
        }
    }
}

/// Fails where WITH TIES does not go with the rest.
fn check_ties(query: &Query) -> Result<()> {
    if let Some(ExprKind::Literal(Literal::Null)) = query.limit.as_ref().map(|limit| &limit.kind) {
        let message = "row count cannot be null in FETCH FIRST ... WITH TIES clause";
        return Err(SqlError::new(SqlState(*b"2201W"), message));
    }
    if query.locking.iter().any(|clause| clause.wait == LockWait::SkipLocked) {
        let message = "SKIP LOCKED and WITH TIES options cannot be used together";
        return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
    }
    Ok(())
}

/// The rows of a plan that reads the one row of another through slots.
fn reading(row: Plan, slots: Vec<(usize, Scalar)>, plan: Plan) -> Plan {
    let schema = plan.schema.clone();
    let columns = schema.iter().zip(row.schema.len()..).map(|(c, index)| Scalar::Column { index, ty: c.ty });
    let exprs = columns.collect();
    let both = row.schema.iter().chain(&schema).cloned().collect();
    let (left, right) = (Box::new(row), Box::new(plan));
    let op = Op::LateralJoin { kind: JoinKind::Inner, left, right, slots, on: Vec::new() };
    Plan { op: Op::Project { input: Box::new(Plan { op, schema: both }), exprs }, schema }
}

/// Where the `n`th item of a body's select list stands.
pub(super) fn item_position(body: &QueryBody, n: usize) -> Option<usize> {
    match body {
        QueryBody::Select(select) => match select.items.get(n)? {
            SelectItem::Star(position) => Some(*position),
            SelectItem::Expr { expr, .. } => Some(expr.position),
        },
        QueryBody::Values(rows) => rows.first()?.get(n).map(|e| e.position),
        QueryBody::Nested(query) => item_position(&query.body, n),
        QueryBody::Set { first, .. } => item_position(first, n),
    }
}

/// A projection to select-list items.
pub fn project_items(plan: Plan, items: Vec<Item>) -> Plan {
    let schema = items
        .iter()
        .map(|i| OutputColumn { name: i.name.clone(), ty: i.value.ty(), source: i.source })
        .collect();
    let exprs = items.into_iter().map(|i| i.value).collect();
    Plan { op: Op::Project { input: Box::new(plan), exprs }, schema }
}

fn aliased<'i>(select: &Select, items: &'i mut [Item], name: &str) -> Option<&'i mut Item> {
    let alias = select
        .items
        .iter()
        .any(|item| matches!(item, SelectItem::Expr { alias: Some(alias), .. } if alias.name == name));
    items.iter_mut().find(|i| alias && i.name == name)
}

/// The select-list position that an integer constant in ORDER BY or GROUP BY means.
fn ordinal(expr: &Expr, items: usize, clause: &str) -> Result<Option<usize>> {
    match &expr.kind {
        ExprKind::Literal(Literal::Integer(digits)) => {
            let n = digits.parse::<i64>().unwrap_or(0);
            match usize::try_from(n) {
                Ok(n) if (1..=items).contains(&n) => Ok(Some(n - 1)),
                _ => Err(SqlError::new(
                    SqlState::INVALID_COLUMN_REFERENCE,
                    format!("{clause} position {digits} is not in select list"),
                )
                .at(expr.position)),
            }
        }
        ExprKind::Literal(Literal::Null) => Ok(None),
        ExprKind::Literal(_) => {
            Err(SqlError::new(SqlState::SYNTAX_ERROR, format!("non-integer constant in {clause}"))
                .at(expr.position))
        }
        _ => Ok(None),
    }
}

/// The name that PostgreSQL gives an expression's column.
pub fn figure_name(expr: &Expr) -> Option<String> {
    name_of(expr).map(|(name, _)| name)
}

/// A name and whether it is a strong one.
fn name_of(expr: &Expr) -> Option<(String, bool)> {
    Some(match &expr.kind {
        ExprKind::Column(parts) => (parts.last()?.name.clone(), true),
        ExprKind::Function(call) => (call.name.name.clone(), true),
        ExprKind::Cast { operand, ty } => match name_of(operand) {
            Some((name, true)) => (name, true),
            _ => (ty.name.clone(), false),
        },
        ExprKind::Collate { operand, .. } | ExprKind::Grouped(operand) => return name_of(operand),
        ExprKind::Subscript { array, .. } | ExprKind::Slice { array, .. } => return name_of(array),
        ExprKind::Case { otherwise, .. } => match otherwise.as_deref().and_then(name_of) {
            Some((name, true)) => (name, true),
            _ => ("case".into(), false),
        },
        ExprKind::Coalesce(_) => ("coalesce".into(), true),
        ExprKind::NullIf(..) => ("nullif".into(), true),
        ExprKind::MinMax { greatest, .. } => (if *greatest { "greatest" } else { "least" }.into(), true),
        ExprKind::Exists(_) => ("exists".into(), true),
        ExprKind::Array(_) | ExprKind::ArraySubquery(_) => ("array".into(), true),
        ExprKind::Row(_) => ("row".into(), true),
        ExprKind::Grouping(_) => ("grouping".into(), true),
        ExprKind::Field { name, .. } => (name.name.clone(), true),
        ExprKind::Subquery(query) => match &query.body {
            QueryBody::Select(select) => match select.items.first()? {
                SelectItem::Expr { alias: Some(alias), .. } => (alias.name.clone(), true),
                SelectItem::Expr { expr, alias: None } => {
                    (figure_name(expr).unwrap_or_else(|| "?column?".into()), true)
                }
                SelectItem::Star(_) => return None,
            },
            QueryBody::Values(_) => ("column1".into(), true),
            _ => return None,
        },
        _ => return None,
    })
}

/// The rows of a plan in an order.
pub(super) fn sorted(plan: Plan, keys: Vec<SortKey>) -> Plan {
    let (schema, keys) = (plan.schema.clone(), keys.into_iter().map(as_sorted).collect());
    Plan { op: Op::Sort { input: Box::new(plan), keys }, schema }
}

/// A key whose values have the order of its type, which those of text search do not have as they are kept.
pub(super) fn as_sorted(key: SortKey) -> SortKey {
    if !matches!(key.expr.ty().kind, TypeKind::TsVector | TypeKind::TsQuery) {
        return key;
    }
    let ty = Type::new(TypeKind::Bytea);
    let expr = Scalar::Call { function: &SEARCH_ORDER, args: vec![key.expr], ty, position: NOWHERE };
    SortKey { expr, ..key }
}
