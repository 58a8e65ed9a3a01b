//! The planner: lowers a rewritten query tree to a logical plan ([`crate::plan::logical`]), which
//! the optimizer then improves.
//!
//! It resolves no names. It turns references to columns into positions in rows, folds constants,
//! applies collations and domain constraints, and inlines simple SQL functions. An expression is
//! first lowered whole, with its subqueries and calls in place. [`hoist`] then gives operators of
//! their own to those that are certain to be evaluated.

mod aggregate;
pub(crate) mod cast;
pub(crate) mod collation;
mod constraints;
mod cte;
mod from;
mod hoist;
mod inheritance_tree;
mod join;
mod json;
mod merge;
mod modify;
mod query;
mod query_function;
mod routine;
mod row;
pub(crate) mod scalar;
mod set_function;
mod subquery;
mod subscript;
mod system_columns;
mod window;

use std::sync::Arc;

use cairn_sql_catalog::inheritance_tree::InheritanceTree;
use cairn_sql_catalog::tree::{Expr, Form, NEW_ROW, NO_POSITION, ROW, Statement};
use cairn_sql_catalog::{CatalogReader, ColumnDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::error::SqlError;
use cairn_sql_types::json::too_deep;
use cairn_sql_types::{Result, Type, TypeKind};

use self::row::RowBinding;
use self::system_columns::SystemColumnUse;
use crate::bind::Binder;
use crate::bind::expr::coerce::arg_types;
use crate::plan::logical::{LogicalCte, Op, Plan};
use crate::plan::physical::{CteTiming, LazySubquery};
use crate::plan::privileges::RequiredPrivileges;
use crate::plan::{CurrentOf, OutputColumn, PlanSettings, PolicyCheck, RowLocator};

pub use cast::check_domain;
pub use constraints::TableChanges;

/// The state of lowering one statement.
pub struct Planner<'a> {
    /// Resolves the operators and casts that the plan needs besides those in the tree. It also
    /// collects the statement's privileges.
    pub(crate) binder: Binder<'a>,
    catalog: &'a dyn CatalogReader,
    settings: &'a PlanSettings,
    levels: Vec<Level>,
    /// The values of [`Form::Operand`] for each enclosing construct.
    operands: Vec<Vec<Scalar>>,
    /// Number of slots allocated to pass outer values to correlated subqueries.
    pub(crate) slots: usize,
    /// CTEs in scope, innermost last.
    ctes: Vec<cte::CteBinding>,
    /// Number of CTEs so far. Used to number them within the plan.
    cte_count: usize,
    /// True while lowering an expression whose results are stored, such as an index expression.
    /// Its user-defined functions run in an isolated session.
    pub(crate) is_persisted_expr: bool,
    /// True while lowering a function body that is inlined at its call site.
    is_inlined: bool,
    /// Nesting depth of the domain constraints and argument defaults being lowered.
    nesting_depth: usize,
    pub(crate) locks_rows: bool,
    /// Checks of the rows that the statement writes.
    pub(crate) row_checks: Vec<PolicyCheck<Plan>>,
    /// Inheritance trees that the statement reads or modifies.
    pub(crate) inheritance_trees: Vec<Arc<InheritanceTree>>,
    /// For a cursor's query: the output columns that identify the current row, for WHERE CURRENT
    /// OF.
    pub(crate) row_locators: Vec<RowLocator>,
    /// Current rows of the cursors that WHERE CURRENT OF can reference.
    pub(crate) cursor_rows: Vec<CurrentOf>,
    system_columns: SystemColumnUse,
}

/// The input row over which expressions are being lowered.
#[derive(Default)]
struct Level {
    /// Where the columns of each FROM item are.
    rows: Vec<RowBinding>,
    /// Values of this level that the nested plan being lowered references, as pairs of slot and
    /// value.
    captures: Vec<(usize, Scalar)>,
    /// Expressions that an operator has computed: grouping keys, aggregates, window functions and
    /// set-returning functions.
    computed: Vec<Computed>,
    /// The subqueries to which [`Scalar::Subquery`] refers, until an operator takes them.
    subqueries: Vec<Option<LazySubquery<Plan>>>,
    /// The subqueries that assign several columns, by their number.
    assigned_rows: Vec<(u32, Scalar)>,
    /// True if its expressions belong to the enclosing level, and see what that has computed.
    is_transparent: bool,
    /// True if its expressions are compiled on their own, outside a plan.
    is_standalone: bool,
}

/// An expression whose value is in the row.
struct Computed {
    /// The node in the tree, by address.
    node: usize,
    /// Set if equal expressions have the same value.
    shared: Option<Expr>,
    value: Scalar,
}

impl Level {
    fn of(rows: Vec<RowBinding>) -> Level {
        Level { rows, ..Level::default() }
    }

    fn find_computed(&self, expr: &Expr) -> Option<&Scalar> {
        let is_same = |known: &&Computed| {
            known.node == std::ptr::from_ref(expr).addr() || known.shared.as_ref() == Some(expr)
        };
        self.computed.iter().find(is_same).map(|known| &known.value)
    }

    /// Records the value of `expr`, and with `is_shared` that of all equal expressions.
    fn set_computed(&mut self, expr: &Expr, is_shared: bool, value: Scalar) {
        self.computed.push(Computed {
            node: std::ptr::from_ref(expr).addr(),
            shared: is_shared.then(|| expr.clone()),
            value,
        });
    }
}

impl<'a> Planner<'a> {
    /// Creates a planner for the statement that `binder` has bound.
    pub fn new(binder: Binder<'a>) -> Planner<'a> {
        Planner {
            catalog: binder.catalog,
            settings: binder.settings,
            binder,
            levels: Vec::new(),
            operands: Vec::new(),
            slots: 0,
            ctes: Vec::new(),
            cte_count: 0,
            is_persisted_expr: false,
            is_inlined: false,
            nesting_depth: 0,
            locks_rows: false,
            row_checks: Vec::new(),
            inheritance_trees: Vec::new(),
            row_locators: Vec::new(),
            cursor_rows: Vec::new(),
            system_columns: SystemColumnUse::default(),
        }
    }

    /// Lowers a rewritten statement.
    pub(crate) fn statement(&mut self, statement: &Statement) -> Result<Plan> {
        match statement {
            Statement::Query(query) => self.query(query),
            Statement::Modify(modify) => self.with_ctes(&modify.with, |planner| planner.modify(modify)),
            Statement::Sequence { steps, result } => {
                let steps = steps.iter().map(|step| self.statement(step)).collect::<Result<_>>()?;
                Ok(self.sequence_plans(steps, *result))
            }
        }
    }

    /// Combines plans so that they run in order. The plan at index `result_step` provides the
    /// statement's result.
    fn sequence_plans(&mut self, steps: Vec<Plan>, result_step: Option<usize>) -> Plan {
        let mut input = Plan { op: Op::Values { rows: Vec::new() }, schema: Vec::new() };
        let mut tables = Vec::with_capacity(steps.len());
        for (n, plan) in steps.into_iter().enumerate() {
            if result_step == Some(n) {
                input = plan;
                continue;
            }
            let timing = if result_step.is_some_and(|result_step| result_step < n) {
                CteTiming::After
            } else {
                CteTiming::Before
            };
            tables.push(LogicalCte { number: self.cte_count, name: "rule".into(), plan, timing });
            self.cte_count += 1;
        }
        if tables.is_empty() {
            return input;
        }
        let schema = input.schema.clone();
        Plan { op: Op::With { tables, input: Box::new(input) }, schema }
    }

    /// Returns the privileges that the lowered expressions require.
    pub fn required_privileges(&self) -> &RequiredPrivileges {
        &self.binder.required_privileges
    }

    /// Lowers an expression without columns or subqueries.
    pub(crate) fn standalone(&mut self, expr: &Expr) -> Result<Scalar> {
        self.standalone_over(expr, Vec::new())
    }

    /// Lowers an expression over [`ROW`] and, if `count` is 2, [`NEW_ROW`]. The result reads a row
    /// that has `columns` once for each.
    pub(crate) fn over_rows(&mut self, expr: &Expr, columns: &[ColumnDesc], count: usize) -> Result<Scalar> {
        let rows = [ROW, NEW_ROW]
            .into_iter()
            .zip(0..count)
            .map(|(id, n)| RowBinding::of_columns(id, columns, n * columns.len()));
        self.standalone_over(expr, rows.collect())
    }

    /// Lowers the constraint of a domain. Column 0 of the result is the checked value.
    pub(crate) fn over_value(&mut self, expr: &Expr, ty: Type) -> Result<Scalar> {
        self.over_rows(expr, &[ColumnDesc { attnum: 1, ty, ..ColumnDesc::default() }], 1)
    }

    /// Lowers an expression whose [`Form::Operand`]s are the columns of a row with these types.
    pub(crate) fn over_columns(&mut self, expr: &Expr, types: &[Type]) -> Result<Scalar> {
        let columns = types.iter().enumerate().map(|(index, ty)| Scalar::Column { index, ty: *ty });
        self.with_operands(columns.collect(), |planner| planner.standalone(expr))
    }

    fn standalone_over(&mut self, expr: &Expr, rows: Vec<RowBinding>) -> Result<Scalar> {
        let (value, level) =
            self.in_level(Level { is_standalone: true, ..Level::of(rows) }, |planner| planner.scalar(expr))?;
        if level.subqueries.is_empty() {
            Ok(value)
        } else {
            Err(SqlError::unsupported("a blocking function here"))
        }
    }

    /// Runs `lower` in a new level, and also returns that.
    fn in_level<T>(
        &mut self,
        level: Level,
        lower: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(T, Level)> {
        self.levels.push(level);
        let lowered = lower(self);
        let level = self.levels.pop().expect("the level was pushed above");
        Ok((lowered?, level))
    }

    fn level(&mut self) -> &mut Level {
        self.levels.last_mut().expect("an expression is lowered within a level")
    }

    fn with_operands<T>(
        &mut self,
        operands: Vec<Scalar>,
        lower: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        self.operands.push(operands);
        let lowered = lower(self);
        self.operands.pop();
        lowered
    }

    /// Applies to lowered values what the binder builds over placeholders for them.
    fn resolve<const N: usize>(
        &mut self,
        values: [Scalar; N],
        bind: impl FnOnce(&mut Binder<'a>, [Expr; N]) -> Result<Expr>,
    ) -> Result<Scalar> {
        let expr = bind(&mut self.binder, std::array::from_fn(|n| placeholder(n, &values[n])))?;
        self.with_operands(values.into(), |planner| planner.scalar(&expr))
    }

    /// Casts a lowered value.
    fn coerce(&mut self, value: Scalar, to: impl Into<Type>, context: CastContext) -> Result<Scalar> {
        self.resolve([value], |binder, [value]| binder.coerce(value, to.into(), context))
    }

    /// Applies a built-in binary operator to lowered values.
    fn operator(&mut self, left: Scalar, symbol: &str, right: Scalar) -> Result<Scalar> {
        self.resolve([left, right], |binder, operands| {
            let builtin =
                binder.find_operator(Some("pg_catalog"), symbol, &arg_types(&operands), NO_POSITION)?;
            binder.call_builtin(builtin, operands.into(), NO_POSITION)
        })
    }

    /// Returns `value`, which belongs to the level at `depth`, for use in the current level. An
    /// outer level passes it through a slot.
    fn capture(&mut self, depth: usize, value: Scalar) -> Scalar {
        if depth + 1 == self.levels.len() || matches!(value, Scalar::Const { .. }) {
            return value;
        }
        let (ty, captures) = (value.ty(), &mut self.levels[depth].captures);
        if let Some((slot, _)) = captures.iter().find(|(_, known)| known.is_same(&value)) {
            return Scalar::Outer { slot: *slot, ty };
        }
        captures.push((self.slots, value));
        self.slots += 1;
        Scalar::Outer { slot: self.slots - 1, ty }
    }

    /// Replaces each row-dependent value with a slot reference, for use in a plan that does not see
    /// the row. Returns the slots and their values.
    pub(crate) fn move_to_slots<'v>(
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

    /// Runs `bind` for a domain constraint or an argument default. Fails with 54001 if these nest
    /// too deeply.
    pub(crate) fn with_nesting_limit<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.nesting_depth >= MAX_NESTING_DEPTH {
            return Err(too_deep());
        }
        self.nesting_depth += 1;
        let bound = bind(self);
        self.nesting_depth -= 1;
        bound
    }
}

/// Returns the expression that stands for the lowered value with this index.
fn placeholder(index: usize, value: &Scalar) -> Expr {
    match value {
        Scalar::Const { value, ty } if ty.kind == TypeKind::Unknown => Expr::constant(value.clone(), *ty),
        _ => Expr::leaf(Form::Operand(index), value.ty()),
    }
}

/// Returns references to the columns of a schema, which start at `offset` in the row.
fn columns_of(schema: &[OutputColumn], offset: usize) -> Vec<Scalar> {
    schema.iter().zip(offset..).map(|(column, index)| Scalar::Column { index, ty: column.ty }).collect()
}

/// Describes a column that does not come from a table.
fn output_column(name: &str, ty: impl Into<Type>) -> OutputColumn {
    OutputColumn { name: name.to_owned(), ty: ty.into(), source: (0, 0) }
}

/// Adds a projection. A column reference keeps the name and origin of the input column.
fn project(input: Plan, exprs: Vec<Scalar>) -> Plan {
    let describe = |value: &Scalar| match value {
        Scalar::Column { index, ty } => OutputColumn { ty: *ty, ..input.schema[*index].clone() },
        _ => output_column("?column?", value.ty()),
    };
    Plan { schema: exprs.iter().map(describe).collect(), op: Op::Project { input: Box::new(input), exprs } }
}

/// Removes the columns from the index `width` on.
fn keep_columns(plan: Plan, width: usize) -> Plan {
    if plan.schema.len() == width {
        return plan;
    }
    let exprs = columns_of(&plan.schema[..width], 0);
    project(plan, exprs)
}

/// Replaces a plan by what `build` puts on top of it.
fn stack(plan: &mut Plan, build: impl FnOnce(Plan) -> Plan) {
    *plan = build(std::mem::replace(plan, Plan::single_row()));
}

/// Maximum nesting depth of domain constraints and argument defaults. They can call functions that
/// need the same constraints or defaults, which would otherwise recurse forever.
const MAX_NESTING_DEPTH: usize = 8;
