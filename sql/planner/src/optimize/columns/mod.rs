//! Column ids, which name a value independently of its position in a row.
//!
//! In an [`IdPlan`], the schema is a list of ids and `Scalar::Column` holds an id. A column keeps
//! its id in every operator that passes it on, so rules can move expressions and operators without
//! renumbering. A rule may return a plan with additional columns, in any order. The few operators
//! that match their inputs by position get a projection from [`IdPlan::map_inputs`].
//!
//! Physical planning converts ids back to positions ([`to_positions`]).

mod assign;
mod plan;

pub use assign::assign_ids;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;
use cairn_sql_types::{Type, TypeKind};

use crate::plan::logical::Plan;
use crate::plan::{OutputColumn, PlanSettings};

/// Identifies a column within one statement.
pub type ColumnId = usize;
pub type ColumnSet = BTreeSet<ColumnId>;
/// A logical plan that refers to columns by id.
pub type IdPlan = Plan<ColumnId>;

/// The state that all passes share: the settings, and the definition of each column id.
pub struct Context<'a> {
    pub settings: &'a PlanSettings,
    columns: RefCell<Vec<(OutputColumn, Option<ColumnOrigin>)>>,
    /// By the result column of a subquery; see the rule `init_plan`.
    pub(super) subquery_consumers: RefCell<BTreeMap<ColumnId, Vec<IdPlan>>>,
}

/// The table column whose statistics describe a column. For estimates only: the output of a UNION,
/// for example, has the origin of its first input.
#[derive(Clone)]
pub struct ColumnOrigin {
    pub table: Arc<TableDesc>,
    /// Position in `table.columns`.
    pub position: usize,
    /// Distinguishes several scans of one table.
    pub scan: usize,
    /// The rows of the scan over those of `table`. Above 1 if that is one of several partitions.
    pub scale: f64,
}

impl<'a> Context<'a> {
    pub fn new(settings: &'a PlanSettings) -> Context<'a> {
        Context { settings, subquery_consumers: RefCell::default(), columns: RefCell::default() }
    }

    pub fn is_enabled(&self, rule: OptimizerRule) -> bool {
        !self.settings.disabled_rules.contains(rule)
    }

    /// Allocates the id of a column that a rule introduces.
    pub fn new_column(&self, name: &str, ty: Type) -> ColumnId {
        self.define(OutputColumn { name: name.to_owned(), ty, source: (0, 0) }, None)
    }

    /// Returns a number above all ids allocated so far.
    pub fn column_count(&self) -> usize {
        self.columns.borrow().len()
    }

    pub fn ty(&self, id: ColumnId) -> Type {
        self.columns.borrow()[id].0.ty
    }

    pub fn origin(&self, id: ColumnId) -> Option<ColumnOrigin> {
        self.columns.borrow()[id].1.clone()
    }

    /// Returns an expression that reads a column.
    pub fn reference(&self, id: ColumnId) -> Scalar {
        Scalar::Column { index: id, ty: self.ty(id) }
    }

    pub fn references(&self, ids: &[ColumnId]) -> Vec<Scalar> {
        ids.iter().map(|id| self.reference(*id)).collect()
    }

    /// Returns the names and types of columns.
    pub fn describe(&self, ids: &[ColumnId]) -> Vec<OutputColumn> {
        let columns = self.columns.borrow();
        ids.iter().map(|id| columns[*id].0.clone()).collect()
    }

    /// Turns a reference that relabels a string column as `char(n)` into a computed value.
    /// Operators hash and sort a plain column by its own type, in which trailing spaces count.
    pub fn apply_relabeling(&self, scalar: &mut Scalar) {
        if let Scalar::Column { index, ty } = *scalar
            && ty.kind == TypeKind::Bpchar
            && self.ty(index).kind != TypeKind::Bpchar
        {
            *scalar = Scalar::Coalesce { args: vec![scalar.clone()], ty };
        }
    }

    fn define(&self, column: OutputColumn, origin: Option<ColumnOrigin>) -> ColumnId {
        self.columns.borrow_mut().push((column, origin));
        self.column_count() - 1
    }
}

/// Returns the column that an expression consists of, if it is a column reference.
pub fn as_column(scalar: &Scalar) -> Option<usize> {
    match scalar {
        Scalar::Column { index, .. } => Some(*index),
        _ => None,
    }
}

/// Returns the columns that any of the expressions reads.
pub fn columns_of<'s>(scalars: impl IntoIterator<Item = &'s Scalar>) -> ColumnSet {
    let mut columns = ColumnSet::new();
    for scalar in scalars {
        scalar.for_each_column(&mut |id| {
            columns.insert(id);
        });
    }
    columns
}

/// Returns true if an expression reads no columns other than `columns`.
pub fn reads_only(scalar: &Scalar, columns: &[ColumnId]) -> bool {
    !scalar.any(&mut |part| as_column(part).is_some_and(|id| !columns.contains(&id)))
}

/// Returns true if an expression reads at least one of `columns`.
pub fn reads_any(scalar: &Scalar, columns: &[ColumnId]) -> bool {
    scalar.any(&mut |part| as_column(part).is_some_and(|id| columns.contains(&id)))
}

/// Replaces each outermost subexpression for which `replacement` returns one. The type of the
/// replaced expression is kept.
pub fn replace(scalar: &mut Scalar, replacement: &impl Fn(&Scalar) -> Option<Scalar>) {
    match replacement(scalar) {
        Some(new) => *scalar = new.retyped(scalar.ty()),
        None => scalar.children_mut().into_iter().for_each(|child| replace(child, replacement)),
    }
}

/// Replaces each reference to `columns[i]` with `values[i]`.
pub fn substitute(mut scalar: Scalar, columns: &[ColumnId], values: &[Scalar]) -> Scalar {
    replace(&mut scalar, &|part| {
        let id = as_column(part)?;
        Some(values[columns.iter().position(|column| *column == id)?].clone())
    });
    scalar
}

/// Returns the position of a column in a row. Panics if the row lacks it.
pub fn position_of(id: ColumnId, row: &[ColumnId]) -> usize {
    row.iter().position(|column| *column == id).expect("the input provides every column that is read")
}

/// Converts an expression over ids into one over the positions in `row`.
pub fn to_positions(scalar: &Scalar, row: &[ColumnId]) -> Scalar {
    let mut scalar = scalar.clone();
    scalar.map_columns(&mut |id| position_of(id, row));
    scalar
}

pub fn all_to_positions(scalars: &[Scalar], row: &[ColumnId]) -> Vec<Scalar> {
    scalars.iter().map(|scalar| to_positions(scalar, row)).collect()
}
