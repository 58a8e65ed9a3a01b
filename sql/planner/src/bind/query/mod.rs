//! Binds queries: SELECT, VALUES and set operations, with ORDER BY, LIMIT and locking clauses.
//!
//! The plan of a SELECT is built bottom-up: FROM, WHERE, grouping, HAVING, window and set-returning
//! functions, sorting, DISTINCT ON, row locks, projection, DISTINCT and LIMIT.

pub(crate) mod aggregate;
pub(crate) mod cte;
pub(crate) mod from;
pub(crate) mod inheritance_tree;
mod json_table;
pub(crate) mod locking;
pub(crate) mod search_cycle;
pub(crate) mod set_function;
pub(crate) mod window;

use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::SEARCH_SORT_KEY;
use cairn_sql_parser::ast::{
    CastContext, Distinct, Expr, ExprKind, GroupItem, Ident, Literal, LockWait, LockingClause, OrderItem,
    Query, QueryBody, Select, SelectItem, SetLink, SetOperator,
};
use cairn_sql_types::collation::{self, Derivation};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Type, TypeKind, interrupt};

use self::aggregate::{Grouping, grouping_sets};
use self::cte::{BoundCte, attach_ctes};
use super::Binder;
use super::collation::{CollationUse, is_same_key, key_operand, with_collation};
use super::expr::coerce::NO_POSITION;
use super::scope::{
    AGGREGATE_BASE, Clause, PENDING_BASE, PendingColumn, PendingSource, QueryLevel, Scope, relation_of,
};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{JoinKind, SortKey};

/// Target types that leave unknown literals unresolved. The length is the maximum size of a select
/// list.
static UNKNOWN_TARGETS: [Type; 1664] = [Type::new(TypeKind::Unknown); 1664];

/// The clauses that follow a SELECT in its enclosing query and affect its plan.
#[derive(Clone, Copy, Default)]
struct TrailingClauses<'q> {
    order_by: &'q [OrderItem],
    locking: &'q [LockingClause],
    /// The enclosing query, if it has FETCH FIRST ... WITH TIES.
    ties: Option<&'q Query>,
    /// True if this is a cursor's query.
    is_cursor: bool,
}

/// A bound item of a select list.
pub struct TargetEntry {
    pub value: Scalar,
    pub name: String,
    pub source: (u32, i16),
    pub position: usize,
}

impl Binder<'_> {
    pub(super) fn bind_query(&mut self, query: &Query) -> Result<Plan> {
        self.bind_query_with_targets(query, None)
    }

    /// Binds a query. Unknown literals in its select list take the types in `targets`.
    pub(super) fn bind_query_with_targets(
        &mut self,
        query: &Query,
        targets: Option<&[Type]>,
    ) -> Result<Plan> {
        interrupt::checkpoint();
        let ctes = self.ctes.len();
        let result = self.query_inner(query, targets);
        self.ctes.truncate(ctes);
        result
    }

    /// Binds the expression of AS OF SYSTEM TIME.
    pub fn bind_as_of_expr(&mut self, as_of: &Expr) -> Result<Scalar> {
        let value = self.bind_standalone_expr(as_of, "AS OF SYSTEM TIME")?;
        self.unknown_to_text(value, as_of.position)
    }

    /// Recurses for nested queries. Work that the recursion does not need is in separate functions,
    /// to keep the stack frame small.
    fn query_inner(&mut self, query: &Query, targets: Option<&[Type]>) -> Result<Plan> {
        let ctes = self.bind_with_clause(&query.with)?;
        self.bind_as_of_clause(query)?;
        let ties = query.with_ties.then_some(query);
        let plan = match &query.body {
            QueryBody::Select(select) => {
                let (order_by, locking) = (&query.order_by[..], &query.locking[..]);
                let tail = TrailingClauses { order_by, locking, ties, is_cursor: query.is_cursor };
                self.bind_select(select, tail, targets)?
            }
            _ => self.bind_ordered_body(query, targets)?,
        };
        self.finish_query(plan, query, ctes)
    }

    fn bind_as_of_clause(&mut self, query: &Query) -> Result<()> {
        if let Some(as_of) = &query.as_of {
            if self.as_of.is_some() || !self.levels.is_empty() {
                return Err(SqlError::unsupported("AS OF SYSTEM TIME in a subquery").at(as_of.position));
            }
            self.as_of = Some(self.bind_as_of_expr(as_of)?);
        }
        Ok(())
    }

    /// Binds a query whose body is not a plain SELECT, with its ORDER BY.
    fn bind_ordered_body(&mut self, query: &Query, targets: Option<&[Type]>) -> Result<Plan> {
        let plan = match (&query.body, query.locking.first()) {
            (body, None) => self.bind_query_body(body, targets)?,
            (QueryBody::Nested(inner), Some(_)) => {
                let inner = locking::with_outer_locking(inner, query.locking.iter().cloned());
                self.bind_query_with_targets(&inner, targets)?
            }
            (QueryBody::Values(_), Some(clause)) => return Err(locking::not_applicable(clause, "VALUES")),
            (_, Some(clause)) => return Err(locking::not_allowed(clause, "UNION/INTERSECT/EXCEPT")),
        };
        self.order_output(plan, query)
    }

    /// Adds LIMIT and OFFSET, and attaches the CTEs.
    fn finish_query(&mut self, mut plan: Plan, query: &Query, ctes: Vec<BoundCte>) -> Result<Plan> {
        // A limit WITH TIES was already added, next to the sort.
        if (query.limit.is_some() || query.offset.is_some()) && !query.with_ties {
            plan = self.add_limit(plan, query, Vec::new())?;
        }
        Ok(attach_ctes(plan, ctes))
    }

    /// Adds the `Limit` operator. It also returns the rows that equal the last row in the `ties`
    /// expressions.
    fn add_limit(&mut self, plan: Plan, query: &Query, ties: Vec<Scalar>) -> Result<Plan> {
        if query.with_ties {
            check_ties(query)?;
        }
        self.levels.push(QueryLevel::new(Scope::default(), Clause::Other("LIMIT")));
        let limit = query.limit.as_ref().map(|expr| self.row_count(expr, "LIMIT")).transpose();
        let offset = query.offset.as_ref().map(|expr| self.row_count(expr, "OFFSET")).transpose();
        let level = self.levels.pop().expect("the level was pushed above");
        let (mut limit, mut offset) = (limit?, offset?);
        // Subqueries in LIMIT and OFFSET are evaluated in a separate single-row plan.
        let row = if level.pending.is_empty() {
            None
        } else {
            let (row, attached) = self.attach_pending(Plan::single_row(), level.pending)?;
            limit.iter_mut().chain(&mut offset).for_each(|count| attached.resolve(count));
            Some((row, self.move_to_slots(limit.iter_mut().chain(&mut offset))))
        };
        let schema = plan.schema.clone();
        let plan = Plan { op: Op::Limit { input: Box::new(plan), limit, offset, ties }, schema };
        Ok(match row {
            Some((row, slots)) => with_slot_row(row, slots, plan),
            None => plan,
        })
    }

    fn row_count(&mut self, expr: &Expr, clause: &'static str) -> Result<Scalar> {
        self.level().clause = Clause::Other(clause);
        let value = self.bind_expr(expr)?;
        self.coerce_clause_argument(value, TypeKind::Int8, clause, expr.position)
    }

    /// Replaces each row-dependent value with a slot reference, for use in a plan that does not see
    /// the row. Returns the slots and their values.
    pub(super) fn move_to_slots<'v>(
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

    /// Coerces a clause's argument to the type that the clause requires.
    pub(super) fn coerce_clause_argument(
        &mut self,
        value: Scalar,
        kind: TypeKind,
        clause: &str,
        position: usize,
    ) -> Result<Scalar> {
        match self.try_coerce(value, Type::new(kind), CastContext::Assignment, position)? {
            Ok(value) => Ok(value),
            Err(from) => {
                let (expected, given) = (self.format_type(kind), self.format_type(from));
                let message = format!("argument of {clause} must be type {expected}, not type {given}");
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(position))
            }
        }
    }

    /// Binds a query body without its surrounding clauses.
    pub(super) fn bind_query_body(&mut self, body: &QueryBody, targets: Option<&[Type]>) -> Result<Plan> {
        match body {
            QueryBody::Select(select) => self.bind_select(select, TrailingClauses::default(), targets),
            QueryBody::Nested(query) => self.bind_query_with_targets(query, targets),
            QueryBody::Values(rows) => self.bind_values(rows),
            QueryBody::Set { first, rest } => {
                let mut left = self.bind_set_operand(first)?;
                for link in rest {
                    let right = self.bind_set_operand(&link.body)?;
                    left = self.set_operation(left, right, link)?;
                }
                Ok(left)
            }
        }
    }

    /// Binds one side of a set operation. Unknown literals stay unresolved, so that they can take
    /// the common type.
    pub(super) fn bind_set_operand(&mut self, body: &QueryBody) -> Result<Plan> {
        let leave_unknown = matches!(body, QueryBody::Select(select) if select.distinct == Distinct::All);
        self.bind_query_body(body, leave_unknown.then_some(&UNKNOWN_TARGETS[..]))
    }

    fn set_operation(&mut self, mut left: Plan, mut right: Plan, link: &SetLink) -> Result<Plan> {
        let SetLink { operator, all, position, .. } = *link;
        // Errors point at the items of the right side.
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
            let ty = self.common_type(&[(l.ty, position), (r.ty, item(n))], word)?;
            if operator != SetOperator::Union || !all {
                self.check_key_collation(ty, item(n))?;
            }
            types.push(ty.referenced());
        }
        self.resolve_unknown(&mut left, &types, &|_| position)?;
        self.resolve_unknown(&mut right, &types, &item)?;
        let left = self.coerce_plan_output(left, &types, position)?;
        let right = self.coerce_plan_output(right, &types, position)?;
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
                    // Flatten a chain of UNION ALL, or of UNION, into one operator.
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
                let plan = Plan { op: Op::Append { inputs }, schema };
                if all { plan } else { self.distinct_rows(plan) }
            }
            _ => {
                self.count_operator(position)?;
                let (left, right) =
                    (self.collate_columns(left, &schema), self.collate_columns(right, &schema));
                let mut compared = schema.clone();
                compared
                    .iter_mut()
                    .zip(&left.schema)
                    .for_each(|(column, input)| column.ty.kind = input.ty.kind);
                let op = Op::SetOp {
                    left: Box::new(left),
                    right: Box::new(right),
                    except: operator == SetOperator::Except,
                    all,
                };
                self.uncollate_columns(Plan { op, schema: compared }, &schema)
            }
        })
    }

    /// Coerces in place the literals that [`Binder::bind_set_operand`] left unresolved.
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

    /// Casts the output columns of a plan to `types`.
    pub(super) fn coerce_plan_output(&mut self, plan: Plan, types: &[Type], position: usize) -> Result<Plan> {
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

    /// Adds a projection. Without `names`, a column reference keeps the name of the input column.
    pub(super) fn project(&mut self, input: Plan, exprs: Vec<Scalar>, names: Option<Vec<String>>) -> Plan {
        let schema = exprs
            .iter()
            .enumerate()
            .map(|(i, e)| {
                let input_column = match e {
                    Scalar::Column { index, .. } => input.schema.get(*index),
                    _ => None,
                };
                let name =
                    names.as_ref().and_then(|n| n.get(i).cloned()).or(input_column.map(|c| c.name.clone()));
                OutputColumn {
                    name: name.unwrap_or_else(|| "?column?".into()),
                    ty: e.ty(),
                    source: input_column.map_or((0, 0), |c| c.source),
                }
            })
            .collect();
        Plan { op: Op::Project { input: Box::new(input), exprs }, schema }
    }

    fn bind_values(&mut self, rows: &[Vec<Expr>]) -> Result<Plan> {
        let width = rows[0].len();
        // The expressions of a single row can be moved into other operators. With several rows they
        // must stay in the `Values` operator.
        let level = QueryLevel::new(Scope::default(), Clause::Other("VALUES"));
        self.levels.push(QueryLevel { is_standalone: rows.len() > 1, ..level });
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
                bound.push(row.iter().map(|e| self.bind_expr(e)).collect::<Result<Vec<_>>>()?);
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
        let level = self.levels.pop().expect("the level was pushed above");
        let (bound, types) = bound?;
        let schema: Vec<OutputColumn> = types
            .iter()
            .enumerate()
            .map(|(i, ty)| OutputColumn { name: format!("column{}", i + 1), ty: *ty, source: (0, 0) })
            .collect();
        self.build_values_plan(bound, level, schema)
    }

    /// Builds the plan for rows of bound expressions and attaches their subqueries.
    pub(super) fn build_values_plan(
        &mut self,
        mut rows: Vec<Vec<Scalar>>,
        level: QueryLevel,
        schema: Vec<OutputColumn>,
    ) -> Result<Plan> {
        if level.pending.is_empty() {
            return Ok(Plan { op: Op::Values { rows }, schema });
        }
        let (plan, attached) = self.attach_pending(Plan::single_row(), level.pending)?;
        rows.iter_mut().flatten().for_each(|value| attached.resolve(value));
        if let [exprs] = rows.as_mut_slice() {
            let exprs = std::mem::take(exprs);
            return Ok(Plan { op: Op::Project { input: Box::new(plan), exprs }, schema });
        }
        // The rows read the subquery results from a single-row plan, through slots.
        let slots = self.move_to_slots(rows.iter_mut().flatten());
        Ok(with_slot_row(plan, slots, Plan { op: Op::Values { rows }, schema }))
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
                    self.levels.push(QueryLevel::new(scope.clone(), Clause::Other("ORDER BY")));
                    let value = self.bind_expr(&item.expr);
                    self.levels.pop();
                    value?
                }
            };
            keys.push(self.sort_key(expr, item)?);
        }
        let ties = keys.iter().map(|key| key.expr.clone()).collect();
        let plan = sorted(plan, keys);
        if query.with_ties { self.add_limit(plan, query, ties) } else { Ok(plan) }
    }

    pub(super) fn sort_key(&mut self, expr: Scalar, item: &OrderItem) -> Result<SortKey> {
        let key = self.plain_sort_key(expr, item)?;
        Ok(SortKey { expr: self.collate_key(key.expr, CollationUse::Order, item.expr.position)?, ..key })
    }

    /// Like [`Binder::sort_key`], but the caller must apply the collation.
    pub(super) fn plain_sort_key(&mut self, expr: Scalar, item: &OrderItem) -> Result<SortKey> {
        let mut expr = self.unknown_to_text(expr, item.expr.position)?;
        if super::expr::equality_operator(expr.ty().kind).is_none() {
            return Err(SqlError::new(
                SqlState::UNDEFINED_FUNCTION,
                format!("could not identify an ordering operator for type {}", self.format_type(expr.ty())),
            )
            .hint("Use an explicit ordering operator or modify the query.")
            .at(item.expr.position));
        }
        if item.by_bytes {
            self.find_operator(None, "~<~", &[expr.ty().unmodified(); 2], item.expr.position)?;
            expr = with_collation(expr, Derivation::explicit(collation::C));
        }
        Ok(SortKey {
            expr,
            descending: item.descending,
            nulls_first: item.nulls_first.unwrap_or(item.descending),
        })
    }

    /// Binds a select list at the current level, expanding `*`.
    pub(super) fn bind_select_list(
        &mut self,
        items: &[SelectItem],
        targets: Option<&[Type]>,
    ) -> Result<Vec<TargetEntry>> {
        let mut out = Vec::new();
        for item in items {
            match item {
                SelectItem::Star(position) => {
                    let scope = &self.levels.last().expect("a query level is open").scope;
                    if scope.relations.is_empty() {
                        return Err(SqlError::new(
                            SqlState::SYNTAX_ERROR,
                            "SELECT * with no tables specified is not valid",
                        )
                        .at(*position));
                    }
                    let columns = scope.columns.clone();
                    self.expand_star(self.levels.len() - 1, columns, *position, &mut out);
                }
                SelectItem::Expr { expr: Expr { kind: ExprKind::Wildcard(parts), position }, .. } => {
                    let Some((depth, relation)) = self.visible_relation(parts)? else {
                        if let Some(fields) = self.variable_fields(parts)? {
                            self.annotate_parameter_star(parts, *position);
                            let item = |(name, value)| TargetEntry {
                                value,
                                name,
                                source: (0, 0),
                                position: *position,
                            };
                            out.extend(fields.into_iter().map(item));
                            continue;
                        }
                        return Err(SqlError::new(
                            SqlState::UNDEFINED_TABLE,
                            format!(
                                "missing FROM-clause entry for table \"{}\"",
                                parts.last().expect("a name has at least one part").name
                            ),
                        )
                        .at(*position));
                    };
                    let columns = relation.columns.clone();
                    self.expand_star(depth, columns, *position, &mut out);
                }
                SelectItem::Expr { expr: Expr { kind: ExprKind::Fields(operand), position }, .. } => {
                    let fields = self.expand_fields(operand, *position)?;
                    let names = fields.iter().map(|(name, _)| name.clone()).collect();
                    self.annotate(|notes| notes.fields.insert(*position, names));
                    for (name, value) in fields {
                        out.push(TargetEntry { value, name, source: (0, 0), position: *position });
                    }
                }
                SelectItem::Expr { expr, alias } => {
                    let mut value = self.bind_expr(expr)?;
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
                    let source = self.column_origin(&value);
                    out.push(TargetEntry { value, name, source, position: expr.position });
                }
            }
        }
        Ok(out)
    }

    /// Expands `*` to `columns` of the level at `depth`, which may belong to an outer query.
    fn expand_star(
        &mut self,
        depth: usize,
        columns: Vec<super::scope::ScopeColumn>,
        position: usize,
        out: &mut Vec<TargetEntry>,
    ) {
        self.annotate_star(depth, &columns, position);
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
                self.levels[depth].column_refs.push((index, position, shown));
            }
            self.require_column_privileges(column.source, Privileges::SELECT);
            let value = if is_outer { self.capture_outer(depth, column.value) } else { column.value };
            out.push(TargetEntry { value, name: column.name, source: column.source, position });
        }
    }

    /// Returns the table OID and attribute number if `value` is a plain column reference, or
    /// `(0, 0)` otherwise.
    fn column_origin(&self, value: &Scalar) -> (u32, i16) {
        let Scalar::Column { index, .. } = value else { return (0, 0) };
        let scope = &self.levels.last().expect("a query level is open").scope;
        let columns = scope.relations.iter().flat_map(|r| &r.columns);
        columns
            .filter(|c| !c.hidden && matches!(c.value, Scalar::Column { index: i, .. } if i == *index))
            .map(|c| c.source)
            .next()
            .unwrap_or((0, 0))
    }

    /// Binds a SELECT with its ORDER BY and locking clauses.
    fn bind_select(
        &mut self,
        select: &Select,
        tail: TrailingClauses<'_>,
        targets: Option<&[Type]>,
    ) -> Result<Plan> {
        // The FROM clause is bound first. The level for the query's own expressions is pushed
        // afterwards.
        let chain = std::mem::take(&mut self.chain_depth);
        let references = self.self_references();
        let outer_locking = std::mem::replace(&mut self.locking, tail.locking.to_vec());
        let from = match tail.locking {
            [] => self.bind_from(&select.from),
            locking => self.bind_from(&locking::push_down_locking(&select.from, locking)),
        };
        self.locking = outer_locking;
        let (plan, scope) = from?;
        let has_self_reference = self.self_references() != references;
        self.levels.push(QueryLevel { has_self_reference, ..QueryLevel::new(scope, Clause::Other("WHERE")) });
        let result = self.select_at_level(select, tail, targets, plan);
        self.levels.pop();
        self.chain_depth = chain;
        result
    }

    fn select_at_level(
        &mut self,
        select: &Select,
        TrailingClauses { order_by, locking, ties, is_cursor }: TrailingClauses<'_>,
        targets: Option<&[Type]>,
        mut plan: Plan,
    ) -> Result<Plan> {
        if let Some(filter) = &select.filter {
            plan = self.bind_where(plan, filter)?;
        }
        self.level().windows = window::resolve_window_clause(&select.windows)?;
        self.level().clause = Clause::Grouped;
        self.level().allows_srfs = true;
        self.level().shares_calls = !select.group_by.is_empty();
        let mut items = self.bind_select_list(&select.items, targets)?;
        self.level().shares_calls = true;
        self.level().clause = Clause::Other("GROUP BY");
        let mut grouping = self.bind_group_by(select, &mut items)?;
        self.level().clause = Clause::Grouped;
        self.level().allows_srfs = false;
        let having_start = self.level().pending_count;
        let mut having = match &select.having {
            Some(having) => self.bind_filter_conjuncts(having, "HAVING")?,
            None => Vec::new(),
        };
        self.level().allows_srfs = true;
        let having_range = having_start..self.level().pending_count;
        let mut on = Vec::new();
        if let Distinct::On(exprs) = &select.distinct {
            for expr in exprs {
                let value = self.output_expr(expr, &mut items, "SELECT DISTINCT ON")?;
                let value = self.unknown_to_text(value, expr.position)?;
                on.push((self.collate_key(value, CollationUse::Order, expr.position)?, expr.position));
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
        let mut pending = std::mem::take(&mut self.level().pending);
        if grouped {
            let mut calls = std::mem::take(&mut self.level().aggregates);
            let before: Vec<PendingColumn>;
            (before, pending) = pending.into_iter().partition(|a| a.before_grouping);
            grouping.pre_grouping_columns = before.iter().map(|a| PENDING_BASE + a.number).collect();
            grouping.set_masks(&groupings)?;
            let level = self.levels.last().expect("a query level is open");
            for call in &mut calls {
                grouping.rewrite_direct_args(call, level)?;
            }
            let mut over_groups: Vec<&mut Scalar> = items.iter_mut().map(|i| &mut i.value).collect();
            over_groups.extend(having.iter_mut());
            over_groups.extend(on.iter_mut().map(|(e, _)| e));
            over_groups.extend(sort.iter_mut().map(|k| &mut k.expr));
            for apply in &mut pending {
                over_groups.extend(apply.scalars_mut());
            }
            for scalar in &mut over_groups {
                grouping.rewrite(scalar, level)?;
            }
            for scalar in over_groups {
                grouping.resolve_columns(scalar);
            }
            self.annotate(|notes| {
                grouping.primary_key_dependencies.iter().for_each(|table| notes.use_primary_key(*table))
            });
            let attached;
            (plan, attached) = self.attach_pending(plan, before)?;
            grouping.keys.iter_mut().for_each(|k| attached.resolve(k));
            calls.iter_mut().flat_map(|c| c.scalars_mut()).for_each(|s| attached.resolve(s));
            let mut schema: Vec<OutputColumn> = Vec::new();
            for key in &grouping.keys {
                let input_column = match key {
                    Scalar::Column { index, .. } => plan.schema.get(*index).cloned(),
                    _ => None,
                };
                let column = input_column.unwrap_or(OutputColumn {
                    name: "?column?".into(),
                    ty: key.ty(),
                    source: (0, 0),
                });
                schema.push(OutputColumn { ty: key.ty(), ..column });
            }
            let empty_sets;
            (plan, empty_sets) = grouping.expand_input(plan);
            calls.iter_mut().for_each(|call| grouping.restore_direct_args(call));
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
            let key_columns = schema[..grouping.keys.len()].to_vec();
            let keys = grouping.keys.into_iter().zip(&mut schema).map(|(key, column)| {
                let key = self.collate(key, column.ty, CollationUse::Equality);
                column.ty = key.ty();
                key
            });
            let op = Op::Aggregate { input: Box::new(plan), keys: keys.collect(), calls, empty_sets };
            plan = self.uncollate_columns(Plan { op, schema }, &key_columns);
        }
        // Window functions see only the rows that pass HAVING.
        let (having_pending, pending) = pending.into_iter().partition(|a| having_range.contains(&a.number));
        let mut attached;
        (plan, attached) = self.attach_pending(plan, having_pending)?;
        having.iter_mut().for_each(|scalar| attached.resolve(scalar));
        plan = plan.filter(having);
        let is_windowed =
            pending.iter().any(|applied| matches!(applied.source, PendingSource::Window { .. }));
        let has_sets = pending.iter().any(|applied| matches!(applied.source, PendingSource::SetFunction(_)));
        (plan, attached) = self.attach_pending(plan, pending)?;
        let values = items.iter_mut().map(|i| &mut i.value);
        let values = values.chain(on.iter_mut().map(|(e, _)| e)).chain(sort.iter_mut().map(|k| &mut k.expr));
        values.for_each(|scalar| attached.resolve(scalar));
        let distinct = select.distinct == Distinct::Distinct;
        if is_cursor && !grouped && select.distinct == Distinct::All {
            items.extend(self.row_locator_items());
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
            let forbidden = [
                (select.distinct != Distinct::All, "DISTINCT clause"),
                (!select.group_by.is_empty(), "GROUP BY clause"),
                (select.having.is_some(), "HAVING clause"),
                (grouped, "aggregate functions"),
                (is_windowed, "window functions"),
                (has_sets, "set-returning functions in the target list"),
            ];
            if let Some((_, what)) = forbidden.into_iter().find(|(is_present, _)| *is_present) {
                return Err(locking::not_allowed(first, what));
            }
            plan = self.add_row_locks(plan, &select.from, locking)?;
        }
        if let Some(query) = ties.filter(|_| !distinct) {
            plan = self.add_limit(plan, query, sort.iter().map(|key| key.expr.clone()).collect())?;
        }
        if distinct {
            for item in &items {
                self.check_key_collation(item.value.ty(), item.position)?;
                if super::expr::equality_operator(item.value.ty().kind).is_none() {
                    return Err(SqlError::new(
                        SqlState::UNDEFINED_FUNCTION,
                        format!(
                            "could not identify an equality operator for type {}",
                            self.format_type(item.value.ty())
                        ),
                    )
                    .at(item.position));
                }
            }
            for (key, item) in sort.iter_mut().zip(order_by) {
                let operand = key_operand(&mut key.expr);
                if operand.ty().kind.is_collated() {
                    // A constant, whose conversion was folded.
                    continue;
                }
                let Some(i) = items.iter().position(|i| i.value.is_same(operand)) else {
                    return Err(SqlError::new(
                        SqlState::INVALID_COLUMN_REFERENCE,
                        "for SELECT DISTINCT, ORDER BY expressions must appear in select list",
                    )
                    .at(item.expr.position));
                };
                *operand = Scalar::Column { index: i, ty: items[i].value.ty() };
            }
        }
        plan = project_items(plan, items);
        if distinct {
            plan = self.distinct_rows(plan);
            if !sort.is_empty() {
                let same = sort.iter().map(|key| key.expr.clone()).collect();
                plan = sorted(plan, sort);
                if let Some(query) = ties {
                    plan = self.add_limit(plan, query, same)?;
                }
            }
        }
        Ok(plan)
    }

    /// Binds the keys and grouping sets of GROUP BY.
    fn bind_group_by(&mut self, select: &Select, items: &mut [TargetEntry]) -> Result<Grouping> {
        let mut grouping = Grouping::default();
        let sets = grouping_sets(&select.group_by, select.group_distinct, &mut |expr| {
            let (key, written) = self.group_key(expr, select, items)?;
            self.mark_before_grouping(&key);
            grouping.volatile_keys.extend(written.map(|written| (written, key.clone())));
            Ok(grouping.keys.iter().position(|known| is_same_key(known, &key)).unwrap_or_else(|| {
                grouping.keys.push(key);
                grouping.keys.len() - 1
            }))
        })?;
        if sets.len() > 1 {
            grouping.sets = sets;
        }
        Ok(grouping)
    }

    /// Binds the named windows, to report errors in those that no function uses.
    fn check_windows(&mut self) -> Result<()> {
        for (_, window) in self.level().windows.clone() {
            let mark = self.pending_mark();
            self.bind_window(&window)?;
            self.level().pending.truncate(mark);
        }
        Ok(())
    }

    /// Binds a WHERE condition at the current level and filters `plan` with it.
    pub(super) fn bind_where(&mut self, plan: Plan, filter: &Expr) -> Result<Plan> {
        let mut predicates = self.bind_filter_conjuncts(filter, "WHERE")?;
        let pending = std::mem::take(&mut self.level().pending);
        let (plan, attached) = self.attach_pending(plan, pending)?;
        predicates.iter_mut().for_each(|p| attached.resolve(p));
        Ok(plan.filter(predicates))
    }

    fn sort_for_distinct(&mut self, sort: &mut Vec<SortKey>, on: &[(Scalar, usize)]) -> Result<()> {
        let leading = sort.len().min(on.len());
        for key in &sort[..leading] {
            if !on.iter().any(|(e, _)| e.is_same(&key.expr)) {
                return Err(SqlError::new(
                    SqlState::INVALID_COLUMN_REFERENCE,
                    "SELECT DISTINCT ON expressions must match initial ORDER BY expressions",
                )
                .at(on[0].1));
            }
        }
        for (expr, _) in on {
            if !sort.iter().any(|key| key.expr.is_same(expr)) {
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

    /// Binds one GROUP BY expression. If it is volatile, the key is a column that evaluates it
    /// once, and the original expression is returned too.
    fn group_key(
        &mut self,
        expr: &Expr,
        select: &Select,
        items: &mut [TargetEntry],
    ) -> Result<(Scalar, Option<Scalar>)> {
        if let Some(index) = ordinal(expr, items.len(), "GROUP BY")? {
            let value = self.item_as_key(&mut items[index], select)?;
            return Ok((self.check_groupable(value, expr.position)?, None));
        }
        if let ExprKind::Column(parts) = &expr.kind
            && let [name] = parts.as_slice()
        {
            // An input column takes precedence over an output name.
            let depth = self.levels.len() - 1;
            let input = self.levels[depth].scope.columns.iter().any(|c| c.name == name.name && !c.hidden);
            if !input && let Some(item) = find_aliased_item(select, items, &name.name) {
                let value = self.item_as_key(item, select)?;
                return Ok((self.check_groupable(value, expr.position)?, None));
            }
        }
        let value = self.bind_expr(expr)?;
        if !value.is_volatile() {
            return Ok((self.check_groupable(value, expr.position)?, None));
        }
        // Spilled rows are grouped later and must keep the key value that they first had.
        let key = self.evaluate_once(value.clone());
        Ok((self.check_groupable(key, expr.position)?, Some(value)))
    }

    /// Returns a select-list item's value for use as a GROUP BY key.
    fn item_as_key(&mut self, item: &mut TargetEntry, select: &Select) -> Result<Scalar> {
        let level = self.levels.last().expect("a query level is open");
        let is_window = |index: usize| {
            let number = index.wrapping_sub(PENDING_BASE);
            let applied = level.pending.iter().find(|applied| applied.number == number);
            applied.is_some_and(|applied| matches!(applied.source, PendingSource::Window { .. }))
        };
        let (mut aggregate, mut window) = (false, false);
        item.value.for_each_column(&mut |index| {
            aggregate |= index >= AGGREGATE_BASE;
            window |= is_window(index);
        });
        let forbidden = [
            (aggregate, SqlState::GROUPING_ERROR, "aggregate functions are not allowed in GROUP BY"),
            (window, SqlState::WINDOWING_ERROR, "window functions are not allowed in GROUP BY"),
        ];
        if let Some((_, state, message)) = forbidden.into_iter().find(|(is_present, ..)| *is_present) {
            return Err(SqlError::new(state, message).at(item.position));
        }
        // A constant key is NULL in the grouping sets that omit it, so it must become a column.
        let has_sets = select.group_by.iter().any(|item| !matches!(item, GroupItem::Exprs(_)));
        if has_sets && matches!(item.value, Scalar::Const { .. }) {
            let ty = item.value.ty();
            let value = std::mem::replace(&mut item.value, Scalar::And(Vec::new()));
            item.value = self.add_pending(PendingSource::Value(value), "?column?".into(), ty);
        }
        Ok(self.reuse_item(item))
    }

    /// Returns an item's value for use in another clause. A volatile value is evaluated once for
    /// all uses.
    fn reuse_item(&mut self, item: &mut TargetEntry) -> Scalar {
        if item.value.is_volatile() {
            item.value = self.evaluate_once(std::mem::replace(&mut item.value, Scalar::And(Vec::new())));
        }
        item.value.clone()
    }

    pub(super) fn check_groupable(&mut self, value: Scalar, position: usize) -> Result<Scalar> {
        let value = self.unknown_to_text(value, position)?;
        self.check_key_collation(value.ty(), position)?;
        if super::expr::equality_operator(value.ty().kind).is_none() {
            return Err(SqlError::new(
                SqlState::UNDEFINED_FUNCTION,
                format!("could not identify an equality operator for type {}", self.format_type(value.ty())),
            )
            .at(position));
        }
        Ok(value)
    }

    /// Binds an expression of ORDER BY or DISTINCT ON: an ordinal, an output name, or an expression
    /// over the input.
    fn output_expr(
        &mut self,
        expr: &Expr,
        items: &mut [TargetEntry],
        clause: &'static str,
    ) -> Result<Scalar> {
        if let Some(index) = ordinal(expr, items.len(), clause)? {
            return Ok(self.reuse_item(&mut items[index]));
        }
        if let ExprKind::Column(parts) = &expr.kind
            && let [Ident { name, .. }] = parts.as_slice()
        {
            let mut found = items.iter_mut().filter(|i| i.name == *name);
            if let Some(first) = found.next() {
                if found.any(|other| !other.value.is_same(&first.value)) {
                    return Err(SqlError::new(
                        SqlState::AMBIGUOUS_COLUMN,
                        format!("{clause} \"{name}\" is ambiguous"),
                    )
                    .at(expr.position));
                }
                return Ok(self.reuse_item(first));
            }
        }
        let value = self.bind_expr(expr)?;
        match items.iter_mut().find(|i| value.is_volatile() && is_same_key(&i.value, &value)) {
            Some(item) => Ok(self.reuse_item(item)),
            None => Ok(self.evaluate_once(value)),
        }
    }
}

/// Fails if WITH TIES is combined with a NULL count or with SKIP LOCKED.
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

/// Returns the text position of the `n`th item in a body's select list.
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

/// Adds the projection for a select list.
pub fn project_items(plan: Plan, items: Vec<TargetEntry>) -> Plan {
    let schema = items
        .iter()
        .map(|i| OutputColumn { name: i.name.clone(), ty: i.value.ty(), source: i.source })
        .collect();
    let exprs = items.into_iter().map(|i| i.value).collect();
    Plan { op: Op::Project { input: Box::new(plan), exprs }, schema }
}

fn find_aliased_item<'i>(
    select: &Select,
    items: &'i mut [TargetEntry],
    name: &str,
) -> Option<&'i mut TargetEntry> {
    let alias = select
        .items
        .iter()
        .any(|item| matches!(item, SelectItem::Expr { alias: Some(alias), .. } if alias.name == name));
    items.iter_mut().find(|i| alias && i.name == name)
}

/// Returns the select-list index that an integer constant in ORDER BY or GROUP BY refers to, or
/// `None` for other expressions.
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

/// Derives the name of an expression's output column, like PostgreSQL's `FigureColname`.
pub fn figure_name(expr: &Expr) -> Option<String> {
    name_of(expr).map(|(name, _)| name)
}

/// Returns the derived name and whether it is strong. An enclosing cast replaces a weak name.
fn name_of(expr: &Expr) -> Option<(String, bool)> {
    Some(match &expr.kind {
        ExprKind::Column(parts) => (parts.last()?.name.clone(), true),
        ExprKind::Function(call) if call.is_predicate() => return None,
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

/// Adds a `Sort` operator.
pub(super) fn sorted(plan: Plan, keys: Vec<SortKey>) -> Plan {
    let (schema, keys) = (plan.schema.clone(), keys.into_iter().map(to_sortable_key).collect());
    Plan { op: Op::Sort { input: Box::new(plan), keys }, schema }
}

/// Wraps `tsvector` and `tsquery` sort keys in a call that yields the type's order, which differs
/// from that of their stored form.
pub(super) fn to_sortable_key(key: SortKey) -> SortKey {
    if !matches!(key.expr.ty().kind, TypeKind::TsVector | TypeKind::TsQuery) {
        return key;
    }
    let ty = Type::new(TypeKind::Bytea);
    let expr = Scalar::Call { function: &SEARCH_SORT_KEY, args: vec![key.expr], ty, position: NO_POSITION };
    SortKey { expr, ..key }
}
