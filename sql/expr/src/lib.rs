//! Typed expressions, their evaluation, and the built-in functions that need no catalog.
//!
//! The binder produces a [`Scalar`], and the optimizer rewrites it. [`program`] compiles it once
//! per plan. The point fast path and the batch executor run the same compiled program.

pub mod context;
pub mod deparse;
mod evaluate;
pub mod func;
mod integer;
pub mod memo;
pub mod program;
pub mod progress;
pub mod readable;
mod rewrite;
pub mod routine;
mod sequence;
mod vector;

use std::sync::Arc;

use cairn_sql_types::{Datum, Type, TypeKind};

pub use context::{ConnectionInfo, EvalContext, ServiceRequest, SessionView, TlsInfo};
pub use evaluate::{fold_truth, truth, truth_datum};
pub use program::Program;
pub use rewrite::is_same_datum;
pub use routine::{CallMode, ResolvedRoutine};
pub use sequence::{SequenceRef, collect_sequences};

/// A typed scalar expression over the columns of an input row.
///
/// Code that walks the tree recurses, so long chains must not make it deep: `And` and `Or` are
/// n-ary, and `parse` flattens chains of one operator.
#[derive(Clone, Debug)]
pub enum Scalar {
    Const {
        value: Datum,
        ty: Type,
    },
    /// A column of the input row.
    Column {
        /// Position in the input's schema.
        index: usize,
        ty: Type,
    },
    /// A bind parameter.
    Param {
        /// 0-based: `$1` has index 0.
        index: usize,
        ty: Type,
    },
    /// A correlated reference to the current row of an enclosing query, which `Apply` sets.
    Outer {
        /// Index into [`EvalContext::outer`].
        slot: usize,
        ty: Type,
    },
    /// A function, operator or cast, resolved to one builtin.
    Call {
        function: &'static crate::func::Builtin,
        /// Arguments, coerced to the builtin's argument types.
        args: Vec<Scalar>,
        /// Result type, including the type modifier if the function determines one.
        ty: Type,
        /// Byte offset in the statement, for error reports. `usize::MAX` if unknown.
        position: usize,
    },
    /// A call of a user-defined routine. In a plan, a call that suspends evaluation appears only in
    /// `Conditional` and in nodes that modify rows.
    Routine {
        called: Arc<ResolvedRoutine>,
        /// Arguments, coerced to the routine's parameter types.
        args: Vec<Scalar>,
        ty: Type,
    },
    /// Conjunction of two or more operands.
    And(Vec<Scalar>),
    /// Disjunction of two or more operands.
    Or(Vec<Scalar>),
    Not(Box<Scalar>),
    /// `IS NULL`.
    IsNull(Box<Scalar>),
    /// A searched `CASE WHEN ... THEN ... ELSE ... END`.
    Case {
        /// Pairs of a boolean condition and its result.
        whens: Vec<(Scalar, Scalar)>,
        /// The `ELSE` result. `None` means NULL.
        otherwise: Option<Box<Scalar>>,
        ty: Type,
    },
    /// `COALESCE`.
    Coalesce {
        args: Vec<Scalar>,
        ty: Type,
    },
    /// `left IN (items)`, with SQL's NULL semantics.
    InList {
        left: Box<Scalar>,
        /// The list items, of the same type as `left`.
        items: Vec<Scalar>,
        /// The `=` operator of that type.
        equals: &'static crate::func::Builtin,
    },
    /// `left operator ANY (array)` or `left operator ALL (array)`.
    AnyArray {
        left: Box<Scalar>,
        /// A boolean operator between `left` and an array element.
        operator: &'static crate::func::Builtin,
        array: Box<Scalar>,
        /// `ALL` instead of `ANY`.
        all: bool,
    },
    /// `GREATEST` or `LEAST`. NULL arguments are ignored.
    MinMax {
        /// `GREATEST` instead of `LEAST`.
        greatest: bool,
        /// Arguments, all of the same type.
        args: Vec<Scalar>,
        ty: Type,
    },
    /// `ARRAY[...]`
    Array {
        items: Vec<Scalar>,
        /// The array type.
        ty: Type,
    },
    /// Evaluates `values` once each, so that `body` can use them several times.
    Let {
        values: Vec<Scalar>,
        /// Refers to the values through [`Scalar::Local`].
        body: Box<Scalar>,
    },
    /// A reference to a value of the innermost `Let` whose body contains it.
    Local {
        /// Index into the `values` of that `Let`.
        index: usize,
        ty: Type,
    },
    /// A subquery of a `Conditional` plan node. It runs only if evaluation reaches it.
    Subquery {
        /// Index among the subqueries of that node.
        index: usize,
        /// The left operand of `IN`, `ANY` or `ALL`.
        left: Option<Box<Scalar>>,
        ty: Type,
    },
}

impl Scalar {
    /// Returns the result type.
    pub fn ty(&self) -> Type {
        match self {
            Scalar::Const { ty, .. }
            | Scalar::Column { ty, .. }
            | Scalar::Param { ty, .. }
            | Scalar::Outer { ty, .. }
            | Scalar::Call { ty, .. }
            | Scalar::Routine { ty, .. }
            | Scalar::Case { ty, .. }
            | Scalar::Coalesce { ty, .. }
            | Scalar::MinMax { ty, .. }
            | Scalar::Local { ty, .. }
            | Scalar::Subquery { ty, .. }
            | Scalar::Array { ty, .. } => *ty,
            Scalar::Let { body, .. } => body.ty(),
            Scalar::And(_)
            | Scalar::Or(_)
            | Scalar::Not(_)
            | Scalar::IsNull(_)
            | Scalar::InList { .. }
            | Scalar::AnyArray { .. } => Type::new(TypeKind::Bool),
        }
    }

    /// Returns the direct subexpressions.
    pub fn children(&self) -> Vec<&Scalar> {
        match self {
            Scalar::Const { .. }
            | Scalar::Column { .. }
            | Scalar::Param { .. }
            | Scalar::Outer { .. }
            | Scalar::Local { .. } => Vec::new(),
            Scalar::Call { args, .. }
            | Scalar::Routine { args, .. }
            | Scalar::And(args)
            | Scalar::Or(args)
            | Scalar::Coalesce { args, .. }
            | Scalar::MinMax { args, .. }
            | Scalar::Array { items: args, .. } => args.iter().collect(),
            Scalar::Not(a) | Scalar::IsNull(a) => vec![a],
            Scalar::Case { whens, otherwise, .. } => {
                whens.iter().flat_map(|(c, r)| [c, r]).chain(otherwise.as_deref()).collect()
            }
            Scalar::InList { left, items, .. } => std::iter::once(&**left).chain(items).collect(),
            Scalar::AnyArray { left, array, .. } => vec![left, array],
            Scalar::Let { values, body } => values.iter().chain(std::iter::once(&**body)).collect(),
            Scalar::Subquery { left, .. } => left.as_deref().into_iter().collect(),
        }
    }
}
