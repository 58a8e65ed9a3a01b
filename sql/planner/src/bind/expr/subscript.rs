//! Subscripts, and the targets of partial assignments.
//!
//! Binds reads such as `a[i]`, `a[i:j]` and `doc['key']`, and assignments to a subscript or field
//! in UPDATE, INSERT and PL/pgSQL. PostgreSQL calls a chain of subscripts and fields an
//! indirection.

use cairn_sql_catalog::tree::{Bound, Expr, Form};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{JSONB_SUBSCRIPT, cast, lookup_function};
use cairn_sql_parser::ast::{self, CastContext, ExprKind};
use cairn_sql_types::array::check_dimensions;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Result, Type, TypeKind, builtin};

use super::composite::select_field;
use super::subquery::reject_subqueries;
use crate::bind::query::figure_name;
use crate::bind::scope::QueryLevel;
use crate::bind::{AtPosition, Binder};

/// Returns the element type of a geometric type that can be subscripted like a fixed-length array.
fn geometric_element_type(kind: TypeKind) -> Option<TypeKind> {
    match kind {
        builtin::Point | builtin::Line => Some(TypeKind::Float8),
        builtin::Lseg | builtin::Box => Some(builtin::Point),
        _ => None,
    }
}

/// Returns the column reference at the start of an indirection.
pub(crate) fn indirection_root(part: &ast::Expr) -> &ast::Expr {
    match &part.kind {
        ExprKind::Subscript { array: inner, .. }
        | ExprKind::Slice { array: inner, .. }
        | ExprKind::Field { operand: inner, .. } => indirection_root(inner),
        _ => part,
    }
}

impl Binder<'_> {
    /// Binds `document['key']`, `array[1][2]` or `array[2:3]`. Consecutive subscripts form one
    /// access.
    pub(crate) fn bind_subscripts(&mut self, expr: &ast::Expr) -> Result<Expr> {
        let (whole, links) = split_subscripts(expr);
        let value = self.bind_expr(whole)?;
        let kind = value.ty.kind;
        let is_index = |link: &&ast::Expr| matches!(link.kind, ExprKind::Subscript { .. });
        // For `jsonb[]`, only the first subscript indexes the array. The others index into the
        // document.
        if kind == TypeKind::JsonbArray && links.len() > 1 && links.iter().all(is_index) {
            let document = self.subscript(value, &links[..1])?;
            return self.subscript(document, &links[1..]);
        }
        self.subscript(value, &links)
    }

    /// Applies consecutive subscripts to a container.
    fn subscript(&mut self, container: Expr, links: &[&ast::Expr]) -> Result<Expr> {
        let (whole, position) = (container.ty, container.position);
        let (mut bounds, mut indexes) = (Vec::new(), Vec::new());
        for link in links {
            match &link.kind {
                ExprKind::Slice { low, high, .. } => {
                    bounds.push(Bound::Slice { has_lower: low.is_some(), has_upper: high.is_some() });
                    indexes.extend(low.iter().chain(high));
                }
                ExprKind::Subscript { index, .. } => {
                    bounds.push(Bound::Index);
                    indexes.push(index);
                }
                _ => unreachable!("expected a subscript or slice"),
            }
        }
        let slice = links.iter().find(|link| matches!(link.kind, ExprKind::Slice { .. }));
        let is_single = bounds == [Bound::Index];
        let fail =
            |state, message: &'static str, position| Err(SqlError::new(state, message).at_position(position));
        let (ty, index_kind) = match (whole.element(), whole.kind, slice) {
            (Some(element), _, _) => {
                check_dimensions(links.len())?;
                (
                    if slice.is_some() { element.array().unwrap_or(whole.base()) } else { element },
                    Some(TypeKind::Int4),
                )
            }
            (_, TypeKind::Jsonb, Some(slice)) => {
                return fail(
                    SqlState::DATATYPE_MISMATCH,
                    "jsonb subscript does not support slices",
                    slice.position,
                );
            }
            (_, TypeKind::Jsonb, None) => (TypeKind::Jsonb.into(), None),
            (_, TypeKind::Hstore, _) if is_single => (TypeKind::Text.into(), Some(TypeKind::Text)),
            (_, TypeKind::Hstore, _) => {
                return fail(SqlState::DATATYPE_MISMATCH, "hstore allows only one subscript", position);
            }
            (_, kind, _) => {
                // PostgreSQL treats `name` as a zero-based array of `"char"`.
                let item = geometric_element_type(kind)
                    .or((kind == TypeKind::Name).then_some(TypeKind::InternalChar));
                let item = item.ok_or_else(|| self.not_subscriptable(whole).at_position(position))?;
                if !is_single {
                    return fail(
                        SqlState::FEATURE_NOT_SUPPORTED,
                        "slices of fixed-length arrays not implemented",
                        position,
                    );
                }
                (item.into(), Some(TypeKind::Int4))
            }
        };
        let mut args = vec![container];
        for index in indexes {
            let value = self.bind_expr(index)?;
            let kind = index_kind.map_or_else(|| self.jsonb_subscript_type(&value), Ok)?;
            args.push(self.coerce(value, kind.into(), CastContext::Assignment)?);
        }
        Ok(Expr::new(Form::Subscript(bounds), args, ty))
    }

    fn not_subscriptable(&self, ty: Type) -> SqlError {
        let name = self.format_type(ty);
        let message = format!("cannot subscript type {name} because it does not support subscripting");
        SqlError::new(SqlState::DATATYPE_MISMATCH, message)
    }

    /// Returns the type in which a value subscripts a `jsonb` document.
    fn jsonb_subscript_type(&self, step: &Expr) -> Result<TypeKind> {
        let kind = if step.ty.kind == TypeKind::Unknown { TypeKind::Text } else { step.ty.kind };
        let fits = |to: &TypeKind| cast(kind, *to).is_some_and(|cast| cast.context == CastContext::Implicit);
        lookup_function(JSONB_SUBSCRIPT).iter().map(|function| function.args[1]).find(fits).ok_or_else(|| {
            let message = format!("subscript type {} is not supported", self.format_type(kind));
            SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                .hint("jsonb subscript must be coercible to either integer or text.")
                .at_position(step.position)
        })
    }

    /// Binds the target of a partial assignment. `part` is written as an expression over the
    /// column, which stands for `whole`.
    pub(crate) fn bind_indirection(&mut self, whole: &Expr, part: &ast::Expr) -> Result<Expr> {
        let column = indirection_root(part);
        let ExprKind::Field { operand, name } = &part.kind else {
            let (inner, links) = split_subscripts(part);
            if links.is_empty() {
                return Ok(whole.clone().at(column.position));
            }
            let container = self.bind_indirection(whole, inner)?;
            if container.ty.kind == TypeKind::Name {
                return Err(self.not_subscriptable(container.ty).at(column.position));
            }
            return self.subscript(container, &links);
        };
        let row = self.bind_indirection(whole, operand)?;
        let reject = |state, reason: String| {
            let column = figure_name(column).unwrap_or_default();
            let message =
                format!("cannot assign to field \"{}\" of column \"{column}\" because {reason}", name.name);
            Err(SqlError::new(state, message).at(row.position))
        };
        let shown = self.format_type(row.ty.kind);
        let Some(fields) = self.named_fields(row.ty) else {
            return reject(SqlState::DATATYPE_MISMATCH, format!("its type {shown} is not a composite type"));
        };
        match fields.iter().find(|(_, field)| field.name == name.name) {
            Some(field) => Ok(select_field(row, field)),
            None => {
                reject(SqlState::UNDEFINED_COLUMN, format!("there is no such column in data type {shown}"))
            }
        }
    }

    /// Coerces a value to the type `to` of the subscript or field `part`.
    pub(crate) fn coerce_assigned_part(&mut self, value: Expr, to: Type, part: &ast::Expr) -> Result<Expr> {
        let column = indirection_root(part);
        if value.form == Form::Default {
            let what =
                if matches!(part.kind, ExprKind::Field { .. }) { "a subfield" } else { "an array element" };
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                format!("cannot set {what} to DEFAULT"),
            )
            .at(column.position));
        }
        self.try_coerce(value, to, CastContext::Assignment)?.map_err(|from| {
            let (to, from) = (self.format_type(to.unmodified()), self.format_type(from.unmodified()));
            let message = match &part.kind {
                ExprKind::Field { name, .. } => format!("subfield \"{}\" is of type {to} but expression is of type {from}", name.name),
                _ => {
                    let column = figure_name(column).unwrap_or_default();
                    format!("subscripted assignment to \"{column}\" requires type {to} but expression is of type {from}")
                }
            };
            SqlError::new(SqlState::DATATYPE_MISMATCH, message).hint("You will need to rewrite or cast the expression.").at(column.position)
        })
    }

    /// Binds an assignment to a subscript or field of a PL/pgSQL variable. In the result, column 0
    /// is the variable's old value and column 1 is the assigned value.
    pub fn bind_variable_indirection(
        &mut self,
        part: &ast::Expr,
        whole: Type,
        value: Type,
    ) -> Result<Scalar> {
        let root = Expr::leaf(Form::Operand(0), whole);
        let mut target = self
            .in_level(QueryLevel::of_clause("subscripts"), |binder| binder.bind_indirection(&root, part))?;
        reject_subqueries(&target, "the subscript of an assignment target")?;
        let assigned = self.coerce_for_variable(Expr::leaf(Form::Operand(1), value), target.ty)?;
        let new = Expr::new(Form::Assign(target.path_root().1), vec![target, assigned], whole.base());
        self.with_planner(|planner| planner.over_columns(&new, &[whole, value]))
    }
}

/// Returns the container of consecutive subscripts, and the subscripts from left to right.
fn split_subscripts(expr: &ast::Expr) -> (&ast::Expr, Vec<&ast::Expr>) {
    let (mut whole, mut links) = (expr, Vec::new());
    while let ExprKind::Subscript { array, .. } | ExprKind::Slice { array, .. } = &whole.kind {
        links.push(whole);
        whole = array;
    }
    links.reverse();
    (whole, links)
}
