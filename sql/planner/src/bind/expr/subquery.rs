//! Subqueries in expressions, and the other pending columns that are computed below the operator
//! that uses them.
//!
//! A subquery normally becomes an `Apply` operator that runs for every row. In a branch that may
//! not be evaluated (CASE, COALESCE, AND, OR), it moves into a `Conditional` operator and runs only
//! on demand.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{ROW, ROWS_EQUAL};
use cairn_sql_parser::ast::{self, CastContext, Expr, ExprKind};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Field, Type, TypeKind};

use super::negate;
use crate::bind::Binder;
use crate::bind::collation::CollationUse;
use crate::bind::scope::{AGGREGATE_BASE, PENDING_BASE, PendingColumn, PendingSource};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan, Subquery};
use crate::plan::physical::LazySubquery;

/// Fails unless a subquery returns exactly `needed` columns.
pub(crate) fn check_width(plan: &Plan, needed: usize, position: usize) -> Result<()> {
    let many = match plan.schema.len().cmp(&needed) {
        std::cmp::Ordering::Equal => return Ok(()),
        std::cmp::Ordering::Less => "few",
        std::cmp::Ordering::Greater => "many",
    };
    let message = format!("subquery has too {many} columns");
    Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position))
}

impl Binder<'_> {
    /// Binds `left operator ANY (query)`, `left operator ALL (query)` and IN.
    pub(crate) fn bind_quantified_subquery(
        &mut self,
        left: &Expr,
        operator: &ast::OperatorName,
        all: bool,
        query: &ast::Query,
        position: usize,
    ) -> Result<Scalar> {
        if let ExprKind::Row(parts) = &left.kind {
            return match (operator.symbol.as_str(), all) {
                ("=", false) => self.bind_row_in_subquery(parts, query, position),
                ("<>", true) => Ok(negate(self.bind_row_in_subquery(parts, query, position)?)),
                (symbol, _) => {
                    let feature = format!("operator {symbol} between a row and the rows of a subquery");
                    Err(SqlError::unsupported(feature).at(position))
                }
            };
        }
        let value = self.bind_expr(left)?;
        let (mut plan, slots) = self.bind_subquery(query)?;
        check_width(&plan, 1, position)?;
        let column = plan.schema[0].ty.referenced();
        let collation = self.common_collation([(value.ty(), left.position), (column, position)])?;
        let builtin = self.find_operator(
            operator.schema.as_deref(),
            &operator.symbol,
            &[value.ty(), column].map(Type::unmodified),
            position,
        )?;
        let mut left_value =
            self.coerce(value, Type::new(builtin.args[0]), CastContext::Implicit, left.position)?;
        let item = Scalar::Column { index: 0, ty: column };
        let mut item = self.coerce(item, Type::new(builtin.args[1]), CastContext::Implicit, position)?;
        if matches!(builtin.args, [TypeKind::Record, TypeKind::Record]) {
            self.check_comparable_records(&left_value, &item)?;
        }
        self.collate_operands(builtin, collation, vec![&mut left_value, &mut item])?;
        if builtin.args[1] != column.kind || !matches!(item, Scalar::Column { .. }) {
            plan = self.project(plan, vec![item], None);
        }
        let kind = Subquery::Quantified { left: left_value, operator: builtin, all };
        Ok(self.apply_subquery(plan, slots, kind, Type::new(TypeKind::Bool)))
    }

    /// Binds `(a, b) IN (query)`.
    fn bind_row_in_subquery(
        &mut self,
        parts: &[Expr],
        query: &ast::Query,
        position: usize,
    ) -> Result<Scalar> {
        let left = self.bind_row_fields(parts)?;
        let (plan, slots) = self.bind_subquery(query)?;
        check_width(&plan, left.len(), position)?;
        let (input, columns) = match plan {
            Plan { op: Op::Project { input, exprs }, .. } => (input, exprs),
            plan => {
                let columns = plan.schema.iter().enumerate();
                let columns = columns.map(|(index, c)| Scalar::Column { index, ty: c.ty }).collect();
                (Box::new(plan), columns)
            }
        };
        let (mut left_fields, mut right_fields) =
            (Vec::with_capacity(left.len()), Vec::with_capacity(left.len()));
        for ((value, at), column) in left.into_iter().zip(columns) {
            self.find_operator(None, "=", &[value.ty(), column.ty()].map(Type::unmodified), position)?;
            self.annotate_field_operator("=", [value.ty().kind, column.ty().kind], position, query.position);
            let ty = self.common_type(&[(value.ty(), at), (column.ty().referenced(), position)], "IN")?;
            left_fields.push(self.coerce(value, ty, CastContext::Implicit, at)?);
            right_fields.push(self.coerce(column, ty, CastContext::Implicit, position)?);
            let pair = left_fields.last_mut().into_iter().chain(right_fields.last_mut());
            self.collate_compared(ty.collation, CollationUse::Equality, pair.collect())?;
        }
        let record = Type::new(TypeKind::Record);
        let left = self.build_call(&ROW, left_fields, record, position)?;
        let exprs = vec![self.build_call(&ROW, right_fields, record, position)?];
        let schema = vec![OutputColumn { name: "row".into(), ty: record, source: (0, 0) }];
        let kind = Subquery::Quantified { left, operator: &ROWS_EQUAL, all: false };
        let plan = Plan { op: Op::Project { input, exprs }, schema };
        Ok(self.apply_subquery(plan, slots, kind, Type::new(TypeKind::Bool)))
    }

    /// Returns one expression per column of a subquery that yields a single row.
    pub(crate) fn subquery_row_values(
        &mut self,
        plan: Plan,
        slots: Vec<(usize, Scalar)>,
        position: usize,
    ) -> Result<Vec<Scalar>> {
        let record = Type::new(TypeKind::Record);
        let fields: Vec<Field> = plan.schema.iter().map(|c| Field::new(c.name.clone(), c.ty)).collect();
        let columns = fields.iter().enumerate().map(|(index, field)| Scalar::Column { index, ty: field.ty });
        let row = self.build_call(&ROW, columns.collect(), record, position)?;
        let plan = self.project(plan, vec![row], None);
        let row = self.apply_subquery(plan, slots, Subquery::Scalar, record);
        (0..fields.len()).map(|at| self.field_at(row.clone(), &fields, at, position)).collect()
    }

    /// Returns the type of a subquery's only column. Fails if it does not have exactly one.
    pub(crate) fn single_column(&self, plan: &Plan, position: usize) -> Result<Type> {
        match plan.schema.as_slice() {
            [column] => Ok(column.ty.referenced()),
            _ => {
                Err(SqlError::new(SqlState::SYNTAX_ERROR, "subquery must return only one column")
                    .at(position))
            }
        }
    }

    /// Binds a subquery in an expression. Returns its plan and the slots for the values of the
    /// current level that it references.
    pub(crate) fn bind_subquery(&mut self, query: &ast::Query) -> Result<(Plan, Vec<(usize, Scalar)>)> {
        self.count_operator(query.position)?;
        if self.levels.is_empty() {
            let plan = self.without_recursion("a subquery", |binder| binder.bind_query(query))?;
            return Ok((plan, Vec::new()));
        }
        let depth = self.levels.len() - 1;
        let saved = std::mem::take(&mut self.levels[depth].captures);
        let (chain, sets) = (std::mem::take(&mut self.chain_depth), self.srf_count);
        let plan = self.without_recursion("a subquery", |binder| binder.bind_query(query));
        (self.chain_depth, self.srf_count) = (chain, sets);
        let slots = std::mem::replace(&mut self.levels[depth].captures, saved);
        Ok((plan?, slots))
    }

    /// Registers a subquery as a pending column and returns a reference to it.
    pub(crate) fn apply_subquery(
        &mut self,
        subplan: Plan,
        slots: Vec<(usize, Scalar)>,
        kind: Subquery,
        ty: Type,
    ) -> Scalar {
        let name = subplan.schema.first().map_or("?column?", |c| c.name.as_str()).to_owned();
        self.add_pending(PendingSource::Subquery { subplan, slots, kind }, name, ty)
    }

    /// Adds a pending column to the current level and returns a reference to it.
    pub(crate) fn add_pending(&mut self, source: PendingSource, name: String, ty: Type) -> Scalar {
        let level = self.level();
        let number = level.pending_count;
        level.pending_count += 1;
        let column = OutputColumn { name, ty, source: (0, 0) };
        let pending = PendingColumn { number, column, source, before_grouping: false };
        let value = pending.value();
        level.pending.push(pending);
        value
    }

    /// Moves a volatile expression into a pending column, so that all its uses see the same value.
    /// Other expressions are returned unchanged.
    pub(crate) fn evaluate_once(&mut self, value: Scalar) -> Scalar {
        if !value.is_volatile() {
            return value;
        }
        let ty = value.ty();
        self.add_pending(PendingSource::Value(value), "?column?".into(), ty)
    }

    /// Returns the current number of pending columns, as a mark for [`Binder::make_conditional`].
    pub(crate) fn pending_mark(&self) -> usize {
        self.levels.last().map_or(0, |level| level.pending.len())
    }

    /// Finishes an expression with short-circuit evaluation: CASE, COALESCE, AND or OR. The
    /// subqueries added since `mark` belong to operands that may be skipped, so they are changed to
    /// run on demand instead of for every row.
    pub(crate) fn make_conditional(&mut self, mark: usize, mut value: Scalar) -> Scalar {
        let Some(level) = self.levels.last_mut().filter(|level| level.pending.len() > mark) else {
            return value;
        };
        let since = level.pending.split_off(mark);
        let is_batched =
            |by: &PendingSource| matches!(by, PendingSource::SetFunction(_) | PendingSource::Window { .. });
        let (unconditional, on_demand): (Vec<PendingColumn>, Vec<PendingColumn>) =
            since.into_iter().partition(|a| a.before_grouping || is_batched(&a.source));
        level.pending.extend(unconditional);
        if on_demand.is_empty() {
            return value;
        }
        let subqueries = inline_pending(on_demand, [&mut value]);
        let ty = value.ty();
        self.add_pending(PendingSource::Conditional { subqueries, value }, "?column?".into(), ty)
    }

    /// Marks the pending columns that a grouping key or aggregate argument reads, directly or
    /// indirectly, to be attached before grouping.
    pub(crate) fn mark_before_grouping(&mut self, scalar: &Scalar) {
        let mut needed = vec![scalar.clone()];
        while let Some(scalar) = needed.pop() {
            scalar.for_each_column(&mut |index| {
                if !(PENDING_BASE..AGGREGATE_BASE).contains(&index) {
                    return;
                }
                let pending_columns = &mut self.level().pending;
                if let Some(pending) = pending_columns.iter_mut().find(|a| a.number == index - PENDING_BASE)
                    && !std::mem::replace(&mut pending.before_grouping, true)
                {
                    needed.extend(pending.scalars_mut().into_iter().map(|s| s.clone()));
                }
            });
        }
    }
}

/// Substitutes pending columns back into `scalars`, so that their subqueries run on demand during
/// evaluation. Returns these subqueries.
pub(crate) fn inline_pending<'s>(
    pending_columns: Vec<PendingColumn>,
    scalars: impl IntoIterator<Item = &'s mut Scalar>,
) -> Vec<LazySubquery<Plan>> {
    let mut subqueries: Vec<LazySubquery<Plan>> = Vec::new();
    // The replacement expression for each pending column.
    let mut replacements: Vec<(usize, Scalar)> = Vec::with_capacity(pending_columns.len());
    for pending in pending_columns {
        let ty = pending.column.ty;
        let replacement = match pending.source {
            PendingSource::Subquery { subplan, slots, mut kind } => {
                let left = match &mut kind {
                    Subquery::Quantified { left, .. } => {
                        let mut left = std::mem::replace(left, Scalar::Local { index: 0, ty: left.ty() });
                        substitute_pending(&mut left, &replacements);
                        Some(Box::new(left))
                    }
                    _ => None,
                };
                subqueries.push(LazySubquery { subplan, slots, kind: kind.into() });
                Scalar::Subquery { index: subqueries.len() - 1, left, ty }
            }
            PendingSource::Conditional { subqueries: inner, mut value } => {
                shift_subquery_indexes(&mut value, subqueries.len());
                substitute_pending(&mut value, &replacements);
                subqueries.extend(inner);
                value
            }
            PendingSource::Value(mut value) => {
                substitute_pending(&mut value, &replacements);
                value
            }
            PendingSource::SetFunction(_) | PendingSource::Window { .. } => {
                unreachable!("set-returning and window functions cannot run on demand")
            }
        };
        replacements.push((pending.number, replacement));
    }
    scalars.into_iter().for_each(|scalar| substitute_pending(scalar, &replacements));
    subqueries
}

/// Replaces references to pending columns with their expressions.
fn substitute_pending(scalar: &mut Scalar, replacements: &[(usize, Scalar)]) {
    if let Scalar::Column { index, ty } = scalar {
        if let Some((_, replacement)) =
            replacements.iter().find(|(number, _)| PENDING_BASE + number == *index)
        {
            let ty = *ty;
            *scalar = replacement.clone().retyped(ty);
        }
        return;
    }
    for child in scalar.children_mut() {
        substitute_pending(child, replacements);
    }
}

fn shift_subquery_indexes(scalar: &mut Scalar, offset: usize) {
    if let Scalar::Subquery { index, .. } = scalar {
        *index += offset;
    }
    for child in scalar.children_mut() {
        shift_subquery_indexes(child, offset);
    }
}
