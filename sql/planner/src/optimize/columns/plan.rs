//! Construction and rewriting of [`IdPlan`]s.

use cairn_sql_expr::Scalar;
use cairn_sql_types::{Datum, TypeKind};

use super::{ColumnId, ColumnSet, Context, IdPlan, as_column};
use crate::optimize::walk;
use crate::plan::logical::{Op, Subquery};
use crate::plan::physical::JoinKind;

impl IdPlan {
    /// Creates a plan for an operator that only forwards the columns of its inputs.
    pub(crate) fn new(op: Op<ColumnId>) -> IdPlan {
        let mut plan = IdPlan { op, schema: Vec::new() };
        plan.refresh_schema();
        plan
    }

    pub(crate) fn join(self, kind: JoinKind, right: IdPlan, on: Vec<Scalar>) -> IdPlan {
        IdPlan::new(Op::Join { kind, left: Box::new(self), right: Box::new(right), on })
    }

    /// Adds LIMIT 1.
    pub(crate) fn first_row(self) -> IdPlan {
        let limit = Some(Scalar::constant(Datum::Int8(1), TypeKind::Int8));
        IdPlan::new(Op::Limit { input: Box::new(self), limit, offset: None, ties: Vec::new() })
    }

    /// Returns a plan with exactly these columns, in this order.
    pub(crate) fn select(self, cx: &Context<'_>, columns: &[ColumnId]) -> IdPlan {
        if self.schema == columns {
            return self;
        }
        IdPlan {
            op: Op::Project { input: Box::new(self), exprs: cx.references(columns) },
            schema: columns.to_vec(),
        }
    }

    /// Appends the computed columns that the plan does not have yet.
    pub(crate) fn extend(
        self,
        cx: &Context<'_>,
        columns: impl IntoIterator<Item = (ColumnId, Scalar)>,
    ) -> IdPlan {
        let (mut schema, mut exprs) = (self.schema.clone(), cx.references(&self.schema));
        for (id, value) in columns.into_iter().filter(|(id, _)| !self.schema.contains(id)) {
            schema.push(id);
            exprs.push(value);
        }
        if schema.len() == self.schema.len() {
            return self;
        }
        IdPlan { op: Op::Project { input: Box::new(self), exprs }, schema }
    }

    /// Moves the plan out and leaves a placeholder.
    pub(crate) fn take(&mut self) -> IdPlan {
        std::mem::replace(self, IdPlan::single_row())
    }

    /// Returns the plan below any projections that compute nothing.
    pub(crate) fn skip_plain_projections(&self) -> &IdPlan {
        match &self.op {
            Op::Project { input, exprs }
                if exprs.iter().zip(&self.schema).all(|(e, id)| as_column(e) == Some(*id)) =>
            {
                input.skip_plain_projections()
            }
            _ => self,
        }
    }

    /// Rewrites each input, given its number in [`walk::inputs()`]. `rewrite` may add and reorder
    /// columns.
    pub(crate) fn map_inputs(
        mut self,
        cx: &Context<'_>,
        mut rewrite: impl FnMut(usize, IdPlan) -> IdPlan,
    ) -> IdPlan {
        let layouts = self.input_layouts();
        for (n, (input, layout)) in walk::inputs_mut(&mut self).into_iter().zip(layouts).enumerate() {
            *input = rewrite(n, input.take());
            if let Some(layout) = layout {
                *input = input.take().select(cx, &layout);
            }
        }
        self.refresh_schema();
        self
    }

    /// Returns, for each input, its columns if the operator depends on their positions.
    pub(crate) fn input_layouts(&self) -> Vec<Option<Vec<ColumnId>>> {
        let is_positional = |n: usize| match &self.op {
            Op::Append { .. } | Op::SetOp { .. } | Op::Recursive { .. } => true,
            Op::Update { .. } | Op::Delete { .. } | Op::Merge { .. } => true,
            Op::Apply { .. } | Op::Conditional { .. } | Op::Insert { .. } => n > 0,
            Op::Distinct { on, .. } => on.is_empty(),
            Op::With { tables, .. } => n < tables.len(),
            _ => false,
        };
        let inputs = walk::inputs(self).into_iter().enumerate();
        inputs.map(|(n, input)| is_positional(n).then(|| input.schema.clone())).collect()
    }

    /// Recomputes the schema after an input has changed.
    pub(crate) fn refresh_schema(&mut self) {
        if let Some((mut schema, appended)) = self.forwarded_columns() {
            schema.extend(&self.schema[self.schema.len() - appended..]);
            self.schema = schema;
        }
    }

    /// Returns the input columns that the operator forwards, and how many columns it appends.
    /// Returns `None` if the operator determines all its columns itself.
    pub(crate) fn forwarded_columns(&self) -> Option<(Vec<ColumnId>, usize)> {
        Some(match &self.op {
            Op::Filter { input, .. }
            | Op::Barrier { input }
            | Op::Sort { input, .. }
            | Op::Limit { input, .. }
            | Op::Distinct { input, .. }
            | Op::With { input, .. }
            | Op::LockRows { input, .. }
            | Op::Join { kind: JoinKind::Semi | JoinKind::Anti, left: input, .. } => {
                (input.schema.clone(), 0)
            }
            Op::Join { left, right, .. } | Op::LateralJoin { left, right, .. } => {
                ([&left.schema[..], &right.schema].concat(), 0)
            }
            Op::Apply { input, .. } | Op::Conditional { input, .. } => (input.schema.clone(), 1),
            Op::Window { input, calls, .. } => (input.schema.clone(), calls.len()),
            _ => return None,
        })
    }

    /// Returns the input columns that the root operator reads.
    pub(crate) fn input_columns(&mut self) -> ColumnSet {
        let mut columns = ColumnSet::new();
        self.map_input_columns(&mut |id| {
            columns.insert(id);
            id
        });
        columns
    }

    /// Maps the root operator's references to input columns.
    pub(super) fn map_input_columns(&mut self, map: &mut impl FnMut(usize) -> usize) {
        match &mut self.op {
            Op::LockRows { key_column, .. } => *key_column = map(*key_column),
            _ => self.for_each_input_scalar(|scalar| scalar.map_columns(map)),
        }
    }

    /// Visits the root operator's expressions over its input. Expressions over a written row, such
    /// as those of ON CONFLICT, always use positions in the table and are left out.
    pub(super) fn for_each_input_scalar(&mut self, mut visit: impl FnMut(&mut Scalar)) {
        match &mut self.op {
            Op::Filter { predicates: scalars, .. }
            | Op::Project { exprs: scalars, .. }
            | Op::Join { on: scalars, .. }
            | Op::Limit { ties: scalars, .. }
            | Op::Distinct { on: scalars, .. }
            | Op::Insert { values: scalars, .. } => scalars.iter_mut().for_each(visit),
            Op::LateralJoin { slots, on, .. } => slots.iter_mut().map(|(_, s)| s).chain(on).for_each(visit),
            Op::Apply { slots, kind, .. } => {
                slots.iter_mut().for_each(|(_, s)| visit(s));
                if let Subquery::Quantified { left, .. } = kind {
                    visit(left);
                }
            }
            Op::Conditional { subqueries, value, .. } => {
                subqueries
                    .iter_mut()
                    .flat_map(|s| &mut s.slots)
                    .map(|(_, s)| s)
                    .chain([value])
                    .for_each(visit);
            }
            Op::Aggregate { keys, calls, .. } => {
                calls.iter_mut().flat_map(|call| call.scalars_mut()).chain(keys).for_each(visit);
            }
            Op::Sort { keys, .. } => keys.iter_mut().for_each(|key| visit(&mut key.expr)),
            Op::Window { partition, order, calls, .. } => {
                order.iter_mut().for_each(|key| visit(&mut key.expr));
                calls.iter_mut().flat_map(|call| call.scalars_mut()).chain(partition).for_each(visit);
            }
            Op::Update { assignments, returning, .. } => {
                assignments
                    .iter_mut()
                    .map(|a| &mut a.value)
                    .chain(returning.iter_mut().flatten())
                    .for_each(visit);
            }
            Op::Delete { returning, .. } => returning.iter_mut().flatten().for_each(visit),
            Op::Merge { clauses, returning, .. } => {
                let scalars = clauses.iter_mut().flat_map(|c| c.scalars_mut());
                scalars.chain(returning.iter_mut().flatten()).for_each(visit);
            }
            Op::LockRows { .. }
            | Op::Values { .. }
            | Op::Scan { .. }
            | Op::TreeScan { .. }
            | Op::SystemScan { .. }
            | Op::FunctionScan { .. }
            | Op::CteScan { .. }
            | Op::Barrier { .. }
            | Op::Append { .. }
            | Op::SetOp { .. }
            | Op::Recursive { .. }
            | Op::With { .. } => {}
        }
    }
}
