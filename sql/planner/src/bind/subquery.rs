//! Subqueries in expressions, and what else is computed below the operator that uses it.

use super::Binder;
use super::expr::negate;
use super::scope::{AGGREGATED, APPLIED, Applied, AppliedBy};
use crate::ast::{self, CastContext, Expr, ExprKind};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::{ROW, ROWS_EQUAL};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan, Subquery};
use crate::plan::physical::Branch;
use crate::types::{Field, Type, TypeKind};

/// Fails where a subquery does not have as many columns as what it is compared with.
pub(super) fn check_width(plan: &Plan, wanted: usize, position: usize) -> Result<()> {
    let many = match plan.schema.len().cmp(&wanted) {
        std::cmp::Ordering::Equal => return Ok(()),
        std::cmp::Ordering::Less => "few",
        std::cmp::Ordering::Greater => "many",
    };
    let message = format!("subquery has too {many} columns");
    Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position))
}

impl Binder<'_> {
    /// `left operator ANY|ALL (query)`, and IN.
    pub(super) fn quantified(
        &mut self,
        left: &Expr,
        operator: &ast::OperatorName,
        all: bool,
        query: &ast::Query,
        position: usize,
    ) -> Result<Scalar> {
        if let ExprKind::Row(parts) = &left.kind {
            return match (operator.symbol.as_str(), all) {
                ("=", false) => self.row_in(parts, query, position),
                ("<>", true) => Ok(negate(self.row_in(parts, query, position)?)),
                (symbol, _) => {
                    let feature = format!("operator {symbol} of a row and the rows of a subquery");
                    Err(SqlError::unsupported(feature).at(position))
                }
            };
        }
        let value = self.expr(left)?;
        let (mut plan, slots) = self.subquery(query)?;
        check_width(&plan, 1, position)?;
        let column = plan.schema[0].ty;
        let builtin = self.find_operator(
            operator.schema.as_deref(),
            &operator.symbol,
            &[value.ty().kind, column.kind],
            position,
        )?;
        let left_value =
            self.coerce(value, Type::new(builtin.args[0]), CastContext::Implicit, left.position)?;
        if builtin.args[1] != column.kind {
            let item = Scalar::Column { index: 0, ty: column };
            let item = self.coerce(item, Type::new(builtin.args[1]), CastContext::Implicit, position)?;
            plan = self.project(plan, vec![item], None);
        }
        let kind = Subquery::Quantified { left: left_value, operator: builtin, all };
        Ok(self.apply_subquery(plan, slots, kind, Type::new(TypeKind::Bool)))
    }

    /// `(a, b) IN (query)`
    fn row_in(&mut self, parts: &[Expr], query: &ast::Query, position: usize) -> Result<Scalar> {
        let left = self.parts(parts)?;
        let (plan, slots) = self.subquery(query)?;
        check_width(&plan, left.len(), position)?;
        let (input, columns) = match plan {
            Plan { op: Op::Project { input, exprs }, .. } => (input, exprs),
            plan => {
                let columns = plan.schema.iter().enumerate();
                let columns = columns.map(|(index, c)| Scalar::Column { index, ty: c.ty }).collect();
                (Box::new(plan), columns)
            }
        };
        let (mut own, mut others) = (Vec::with_capacity(left.len()), Vec::with_capacity(left.len()));
        for ((value, at), column) in left.into_iter().zip(columns) {
            self.find_operator(None, "=", &[value.ty().kind, column.ty().kind], position)?;
            let ty = self.common_type(&[(value.ty(), at), (column.ty(), position)], "IN")?;
            own.push(self.coerce(value, ty, CastContext::Implicit, at)?);
            others.push(self.coerce(column, ty, CastContext::Implicit, position)?);
        }
        let record = Type::new(TypeKind::Record);
        let left = self.call(&ROW, own, record, position)?;
        let exprs = vec![self.call(&ROW, others, record, position)?];
        let schema = vec![OutputColumn { name: "row".into(), ty: record, source: (0, 0) }];
        let kind = Subquery::Quantified { left, operator: &ROWS_EQUAL, all: false };
        let plan = Plan { op: Op::Project { input, exprs }, schema };
        Ok(self.apply_subquery(plan, slots, kind, Type::new(TypeKind::Bool)))
    }

    /// The values of the one row that a subquery returns.
    pub(super) fn values_of(
        &mut self,
        plan: Plan,
        slots: Vec<(usize, Scalar)>,
        position: usize,
    ) -> Result<Vec<Scalar>> {
        let record = Type::new(TypeKind::Record);
        let fields: Vec<Field> = plan.schema.iter().map(|c| Field::new(c.name.clone(), c.ty)).collect();
        let columns = fields.iter().enumerate().map(|(index, field)| Scalar::Column { index, ty: field.ty });
        let row = self.call(&ROW, columns.collect(), record, position)?;
        let plan = self.project(plan, vec![row], None);
        let row = self.apply_subquery(plan, slots, Subquery::Scalar, record);
        (0..fields.len()).map(|at| self.field_at(row.clone(), &fields, at, position)).collect()
    }

    /// The type of a subquery's only column.
    pub(super) fn single_column(&self, plan: &Plan, position: usize) -> Result<Type> {
        match plan.schema.as_slice() {
            [column] => Ok(column.ty),
            _ => {
                Err(SqlError::new(SqlState::SYNTAX_ERROR, "subquery must return only one column")
                    .at(position))
            }
        }
    }

    /// Binds a subquery within an expression; the slots hold what it uses of the current level.
    pub(super) fn subquery(&mut self, query: &ast::Query) -> Result<(Plan, Vec<(usize, Scalar)>)> {
        self.count_operator(query.position)?;
        if self.levels.is_empty() {
            let plan = self.without_recursion("a subquery", |binder| binder.query(query))?;
            return Ok((plan, Vec::new()));
        }
        let depth = self.levels.len() - 1;
        let saved = std::mem::take(&mut self.levels[depth].captures);
        let (chain, sets) = (std::mem::take(&mut self.chain_depth), self.sets);
        let plan = self.without_recursion("a subquery", |binder| binder.query(query));
        (self.chain_depth, self.sets) = (chain, sets);
        let slots = std::mem::replace(&mut self.levels[depth].captures, saved);
        Ok((plan?, slots))
    }

    /// The column that a subquery appends.
    pub(super) fn apply_subquery(
        &mut self,
        subplan: Plan,
        slots: Vec<(usize, Scalar)>,
        kind: Subquery,
        ty: Type,
    ) -> Scalar {
        let name = subplan.schema.first().map_or("?column?", |c| c.name.as_str()).to_owned();
        self.applied(AppliedBy::Subquery { subplan, slots, kind }, name, ty)
    }

    pub(super) fn applied(&mut self, by: AppliedBy, name: String, ty: Type) -> Scalar {
        let level = self.level();
        let number = level.applied;
        level.applied += 1;
        let column = OutputColumn { name, ty, source: (0, 0) };
        let applied = Applied { number, column, by, before_grouping: false };
        let value = applied.value();
        level.applies.push(applied);
        value
    }

    /// A column of what several places use and would compute differently each time.
    pub(super) fn once(&mut self, value: Scalar) -> Scalar {
        if !value.is_volatile() {
            return value;
        }
        let ty = value.ty();
        self.applied(AppliedBy::Value(value), "?column?".into(), ty)
    }

    /// Where the subqueries of what is bound next begin, for [`Binder::conditional`].
    pub(super) fn mark(&self) -> usize {
        self.levels.last().map_or(0, |level| level.applies.len())
    }

    /// An expression whose parts may not all be wanted: CASE, COALESCE, AND, OR. Subqueries since `mark`
    /// are of such parts: they run where its evaluation comes to them, not below it for every row.
    pub(super) fn conditional(&mut self, mark: usize, mut value: Scalar) -> Scalar {
        let Some(level) = self.levels.last_mut().filter(|level| level.applies.len() > mark) else {
            return value;
        };
        let since = level.applies.split_off(mark);
        let is_over_all = |by: &AppliedBy| matches!(by, AppliedBy::Set(_) | AppliedBy::Window { .. });
        let (grouped, taken): (Vec<Applied>, Vec<Applied>) =
            since.into_iter().partition(|a| a.before_grouping || is_over_all(&a.by));
        level.applies.extend(grouped);
        if taken.is_empty() {
            return value;
        }
        let subqueries = run_within(taken, [&mut value]);
        let ty = value.ty();
        self.applied(AppliedBy::Conditional { subqueries, value }, "?column?".into(), ty)
    }

    /// What a group key or an aggregate reads is appended before the rows are grouped.
    pub(super) fn append_before_grouping(&mut self, scalar: &Scalar) {
        let mut wanted = vec![scalar.clone()];
        while let Some(scalar) = wanted.pop() {
            scalar.for_each_column(&mut |index| {
                if !(APPLIED..AGGREGATED).contains(&index) {
                    return;
                }
                let applies = &mut self.level().applies;
                if let Some(applied) = applies.iter_mut().find(|a| a.number == index - APPLIED)
                    && !std::mem::replace(&mut applied.before_grouping, true)
                {
                    wanted.extend(applied.scalars_mut().into_iter().map(|s| s.clone()));
                }
            });
        }
    }
}

/// Takes subqueries back into the expressions that use them, which run them where evaluation comes there.
pub(super) fn run_within<'s>(
    applies: Vec<Applied>,
    scalars: impl IntoIterator<Item = &'s mut Scalar>,
) -> Vec<Branch<Plan>> {
    let mut subqueries: Vec<Branch<Plan>> = Vec::new();
    // What the columns stand for there.
    let mut known: Vec<(usize, Scalar)> = Vec::with_capacity(applies.len());
    for applied in applies {
        let ty = applied.column.ty;
        let instead = match applied.by {
            AppliedBy::Subquery { subplan, slots, mut kind } => {
                let left = match &mut kind {
                    Subquery::Quantified { left, .. } => {
                        let mut left = std::mem::replace(left, Scalar::Local { index: 0, ty: left.ty() });
                        replace(&mut left, &known);
                        Some(Box::new(left))
                    }
                    _ => None,
                };
                subqueries.push(Branch { subplan, slots, kind: kind.into() });
                Scalar::Subquery { index: subqueries.len() - 1, left, ty }
            }
            AppliedBy::Conditional { subqueries: inner, mut value } => {
                renumber(&mut value, subqueries.len());
                replace(&mut value, &known);
                subqueries.extend(inner);
                value
            }
            AppliedBy::Value(mut value) => {
                replace(&mut value, &known);
                value
            }
            AppliedBy::Set(_) | AppliedBy::Window { .. } => unreachable!("they are over all rows"),
        };
        known.push((applied.number, instead));
    }
    scalars.into_iter().for_each(|scalar| replace(scalar, &known));
    subqueries
}

/// Puts expressions in the place of appended columns.
fn replace(scalar: &mut Scalar, known: &[(usize, Scalar)]) {
    if let Scalar::Column { index, ty } = scalar {
        if let Some((_, instead)) = known.iter().find(|(number, _)| APPLIED + number == *index) {
            let ty = *ty;
            *scalar = instead.clone().retyped(ty);
        }
        return;
    }
    for child in scalar.children_mut() {
        replace(child, known);
    }
}

fn renumber(scalar: &mut Scalar, offset: usize) {
    if let Scalar::Subquery { index, .. } = scalar {
        *index += offset;
    }
    for child in scalar.children_mut() {
        renumber(child, offset);
    }
}
