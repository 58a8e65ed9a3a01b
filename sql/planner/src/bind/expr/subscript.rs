//! Subscripting and partial assignment.
//!
//! Binds reads such as `a[i]`, `a[i:j]` and `doc['key']`, and assignments to a subscript or field
//! in UPDATE, INSERT and PL/pgSQL. An assignment becomes an expression that returns the whole value
//! with one part replaced. PostgreSQL calls a chain of subscripts and fields an indirection.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{
    ASSIGN_ELEMENT, ASSIGN_FIELD, ASSIGN_GEOMETRY, ASSIGN_HSTORE_KEY, ASSIGN_JSONB_PATH, ASSIGN_SLICE,
    FIELD_SELECT, GEOMETRY_SUBSCRIPT, JSONB_SUBSCRIPT, lookup_function,
};
use cairn_sql_parser::ast::{CastContext, Expr, ExprKind, Ident};
use cairn_sql_types::array::check_dimensions;
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Type, TypeKind, builtin};

use super::coerce::NO_POSITION;
use super::let_builder::LetBuilder;
use crate::bind::Binder;
use crate::bind::scope::{Clause, QueryLevel, Scope};

/// Returns the element type of a geometric type that can be subscripted like a fixed-length array.
fn geometric_element_type(kind: TypeKind) -> Option<TypeKind> {
    match kind {
        builtin::Point | builtin::Line => Some(TypeKind::Float8),
        builtin::Lseg | builtin::Box => Some(builtin::Point),
        _ => None,
    }
}

/// Removes the parentheses from a chain of subscripts.
fn strip_parentheses(expr: &Expr) -> Expr {
    let inner = |array: &Expr| Box::new(strip_parentheses(array));
    let kind = match &expr.kind {
        ExprKind::Grouped(operand) => return strip_parentheses(operand),
        ExprKind::Subscript { array, index } => {
            ExprKind::Subscript { array: inner(array), index: index.clone() }
        }
        ExprKind::Slice { array, low, high } => {
            ExprKind::Slice { array: inner(array), low: low.clone(), high: high.clone() }
        }
        _ => return expr.clone(),
    };
    Expr { kind, position: expr.position }
}

fn int4_array(items: Vec<Scalar>) -> Scalar {
    Scalar::Array { items, ty: Type::new(TypeKind::Int4Array) }
}

/// The target of a partial assignment.
#[derive(Clone, Copy)]
struct AssignmentTarget<'e> {
    column: &'e Ident,
    /// Text position of the assigned value.
    position: usize,
    /// If no assignment cast exists, convert the value through text, as PL/pgSQL does.
    by_text: bool,
}

impl Binder<'_> {
    /// Binds `document['key']`, `array[1][2]` or `array[2:3]`. Consecutive subscripts form one
    /// access.
    pub(crate) fn bind_subscripts(&mut self, expr: &Expr) -> Result<Scalar> {
        let (mut whole, mut links) = (expr, Vec::new());
        while let ExprKind::Subscript { array, .. } | ExprKind::Slice { array, .. } = &whole.kind {
            links.push(whole);
            whole = array;
        }
        links.reverse();
        let value = self.bind_expr(whole)?;
        let kind = value.ty().kind;
        match kind.element() {
            _ if kind == TypeKind::Jsonb => self.bind_jsonb_subscripts(value, &links),
            // For `jsonb[]`, only the first subscript indexes the array. The others index into the
            // document.
            Some(TypeKind::Jsonb)
                if links.iter().all(|link| matches!(link.kind, ExprKind::Subscript { .. })) =>
            {
                let document = self.bind_array_subscripts(value, &links[..1])?;
                self.bind_jsonb_subscripts(document, &links[1..])
            }
            Some(_) => self.bind_array_subscripts(value, &links),
            None if kind == TypeKind::Hstore => {
                let key = self.hstore_key(&links, whole.position)?;
                let operands = vec![(value, whole.position), (key, links[0].position)];
                self.bind_operator(None, "->", operands, whole.position)
            }
            None if kind == TypeKind::Name && links.len() == 1 => self.bind_name_subscript(value, links[0]),
            // Older catalogs store `array[1][2]` as `(array[1])[2]`.
            None if matches!(whole.kind, ExprKind::Grouped(_)) && geometric_element_type(kind).is_none() => {
                self.bind_subscripts(&strip_parentheses(expr))
            }
            None => {
                let item = geometric_element_type(kind)
                    .ok_or_else(|| self.not_subscriptable(value.ty()).at(whole.position))?;
                let subscript = self.bind_single_subscript(&links, whole.position)?;
                self.build_call(&GEOMETRY_SUBSCRIPT, vec![value, subscript], Type::new(item), whole.position)
            }
        }
    }

    fn not_subscriptable(&self, ty: Type) -> SqlError {
        let name = self.format_type(ty);
        let message = format!("cannot subscript type {name} because it does not support subscripting");
        SqlError::new(SqlState::DATATYPE_MISMATCH, message)
    }

    /// Binds the single subscript of a fixed-length type.
    fn bind_single_subscript(&mut self, links: &[&Expr], position: usize) -> Result<Scalar> {
        match links {
            [Expr { kind: ExprKind::Subscript { index, .. }, .. }] => self.bind_array_index(index),
            _ => {
                let message = "slices of fixed-length arrays not implemented";
                Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(position))
            }
        }
    }

    fn hstore_key(&mut self, links: &[&Expr], position: usize) -> Result<Scalar> {
        let [Expr { kind: ExprKind::Subscript { index, .. }, .. }] = links else {
            let message = "hstore allows only one subscript";
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(position));
        };
        let key = self.bind_expr(index)?;
        self.coerce(key, Type::new(TypeKind::Text), CastContext::Assignment, index.position)
    }

    fn bind_jsonb_subscripts(&mut self, document: Scalar, links: &[&Expr]) -> Result<Scalar> {
        links.iter().try_fold(document, |document, link| match &link.kind {
            ExprKind::Subscript { index, .. } => self.bind_jsonb_subscript(document, index, link.position),
            _ => {
                let message = "jsonb subscript does not support slices";
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(link.position))
            }
        })
    }

    fn bind_array_subscripts(&mut self, array: Scalar, links: &[&Expr]) -> Result<Scalar> {
        check_dimensions(links.len())?;
        let (ty, position) = (array.ty(), links[0].position);
        let element = ty.element().expect("the caller checked for an array");
        if let [Expr { kind: ExprKind::Subscript { index, .. }, .. }] = links {
            let mut subscript = self.bind_array_index(index)?;
            if self.is_zero_based(&array) {
                let one = Scalar::constant(Datum::Int4(1), TypeKind::Int4);
                let operands = vec![(subscript, position), (one, position)];
                subscript = self.bind_operator(None, "+", operands, position)?;
            }
            let args = vec![array, subscript];
            return self.build_call(
                self.syntax_function("array_subscript", position)?,
                args,
                element,
                position,
            );
        }
        let (lower, upper, is_slice) = self.bind_subscript_bounds(links)?;
        if !is_slice {
            let function = self.syntax_function("array_subscripts", position)?;
            return self.build_call(function, vec![array, int4_array(upper)], element, position);
        }
        let ty = element.array().unwrap_or(ty.base());
        let args = vec![array, int4_array(lower), int4_array(upper)];
        self.build_call(self.syntax_function("array_slice", position)?, args, ty, position)
    }

    /// Returns the lower and upper bounds of the subscripts, and whether any is a slice. An omitted
    /// bound means the end of the array. Among slices, a plain subscript `n` means `1:n`.
    fn bind_subscript_bounds(&mut self, links: &[&Expr]) -> Result<(Vec<Scalar>, Vec<Scalar>, bool)> {
        let bound = |value| Scalar::constant(Datum::Int4(value), TypeKind::Int4);
        let (mut lower, mut upper, mut is_slice) = (Vec::new(), Vec::new(), false);
        for link in links {
            let (from, to) = match &link.kind {
                ExprKind::Slice { low, high, .. } => {
                    is_slice = true;
                    let from = low.as_ref().map(|low| self.bind_array_index(low)).transpose()?;
                    (from.unwrap_or(bound(i32::MIN)), high.as_ref())
                }
                ExprKind::Subscript { index, .. } => (bound(1), Some(index)),
                _ => unreachable!("expected a subscript or slice"),
            };
            lower.push(from);
            upper.push(to.map(|to| self.bind_array_index(to)).transpose()?.unwrap_or(bound(i32::MAX)));
        }
        Ok((lower, upper, is_slice))
    }

    fn bind_array_index(&mut self, index: &Expr) -> Result<Scalar> {
        let subscript = self.bind_expr(index)?;
        self.coerce(subscript, Type::new(TypeKind::Int4), CastContext::Assignment, index.position)
    }

    /// Binds `typname[0]`. PostgreSQL treats `name` as a zero-based array of `"char"`, and pg_dump
    /// reads the first element.
    fn bind_name_subscript(&mut self, name: Scalar, link: &Expr) -> Result<Scalar> {
        let position = link.position;
        let index = match &link.kind {
            ExprKind::Subscript { index, .. } => self.bind_expr(index)?,
            _ => return Err(SqlError::unsupported("a slice of a name").at(position)),
        };
        let Scalar::Const { value: Datum::Int4(at), .. } = index else {
            return Err(SqlError::unsupported("a non-constant subscript of a name").at(position));
        };
        let int =
            |value| (Scalar::Const { value: Datum::Int4(value), ty: Type::new(TypeKind::Int4) }, position);
        let name = self.coerce(name, Type::new(TypeKind::Text), CastContext::Implicit, position)?;
        let args = vec![(name, position), int(at.saturating_add(1)), int(1)];
        let letter = self.call_by_name("substr", args, position)?;
        self.coerce(letter, Type::new(TypeKind::InternalChar), CastContext::Explicit, position)
    }

    /// Binds one jsonb subscript: `document['key']` or `document[1]`.
    fn bind_jsonb_subscript(&mut self, document: Scalar, index: &Expr, position: usize) -> Result<Scalar> {
        let step = self.bind_expr(index)?;
        let kind = match step.ty().kind {
            TypeKind::Unknown => TypeKind::Text,
            kind => kind,
        };
        for function in lookup_function(JSONB_SUBSCRIPT) {
            let to = Type::new(function.args[1]);
            if cairn_sql_expr::func::cast(kind, to.kind)
                .is_some_and(|cast| cast.context == CastContext::Implicit)
            {
                let step = self.coerce(step, to, CastContext::Implicit, index.position)?;
                return self.build_call(function, vec![document, step], Type::new(TypeKind::Jsonb), position);
            }
        }
        let message = format!("subscript type {} is not supported", self.format_type(kind));
        Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
            .hint("jsonb subscript must be coercible to either integer or text.")
            .at(index.position))
    }

    /// Binds the value that is assigned to a subscript or field. DEFAULT is not allowed.
    pub(crate) fn bind_indirection_value(&mut self, part: &Expr, value: &Expr) -> Result<Scalar> {
        if !matches!(value.kind, ExprKind::Default) {
            return self.bind_expr(value);
        }
        let what =
            if matches!(part.kind, ExprKind::Field { .. }) { "a subfield" } else { "an array element" };
        let message = format!("cannot set {what} to DEFAULT");
        Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(indirection_root(part).position))
    }

    /// Returns the type of a subscript or field of a column. A step that does not apply leaves the
    /// type unchanged.
    pub(crate) fn indirection_type(&self, column: Type, part: &Expr) -> Type {
        match &part.kind {
            ExprKind::Slice { array, .. } => self.indirection_type(column, array),
            ExprKind::Subscript { array, .. } => {
                // Several subscripts select one element of a multidimensional array.
                let whole = self.indirection_type(column, array);
                whole.kind.element().map_or(whole, Type::new)
            }
            ExprKind::Field { operand, name } => {
                let whole = self.indirection_type(column, operand);
                let fields = self.settings.text.fields(whole.kind).unwrap_or_default();
                fields.iter().find(|field| field.name == name.name).map_or(whole, |field| field.ty.base())
            }
            _ => column,
        }
    }

    /// Returns `whole` with one subscript or field replaced by `value`. `part` is the target,
    /// written as an expression over the column.
    pub(crate) fn assign_indirection(
        &mut self,
        whole: Scalar,
        part: &Expr,
        value: Scalar,
        position: usize,
    ) -> Result<Scalar> {
        self.assign_indirection_path(whole, part, value, position, false)
    }

    fn assign_indirection_path(
        &mut self,
        whole: Scalar,
        part: &Expr,
        value: Scalar,
        position: usize,
        by_text: bool,
    ) -> Result<Scalar> {
        let (mut rest, mut links) = (part, Vec::new());
        while let ExprKind::Subscript { array: inner, .. }
        | ExprKind::Slice { array: inner, .. }
        | ExprKind::Field { operand: inner, .. } = &rest.kind
        {
            links.push(rest);
            rest = inner;
        }
        links.reverse();
        let ExprKind::Column(names) = &rest.kind else { unreachable!("an indirection starts with a column") };
        self.replace_part(whole, &links, value, AssignmentTarget { column: &names[0], position, by_text })
    }

    /// Binds an assignment to a subscript or field of a PL/pgSQL variable. In the result, column 0
    /// is the variable's old value and column 1 is the assigned value.
    pub fn bind_variable_indirection(&mut self, part: &Expr, whole: Type, value: Type) -> Result<Scalar> {
        let mut level = QueryLevel::new(Scope::default(), Clause::Other("subscripts"));
        level.is_standalone = true;
        self.levels.push(level);
        let (whole, value) = (Scalar::Column { index: 0, ty: whole }, Scalar::Column { index: 1, ty: value });
        let new = self.assign_indirection_path(whole, part, value, NO_POSITION, true);
        let level = self.levels.pop().expect("the level was pushed above");
        if !level.pending.is_empty() {
            return Err(SqlError::unsupported("a subquery in the subscript of an assignment target"));
        }
        new
    }

    /// Returns `whole` with the part that `links` select replaced by `value`. The result has the
    /// base type, so that a domain is checked only after all assignments.
    fn replace_part(
        &mut self,
        whole: Scalar,
        links: &[&Expr],
        value: Scalar,
        target: AssignmentTarget<'_>,
    ) -> Result<Scalar> {
        let whole = whole.with_domain(None);
        if let ExprKind::Field { name, .. } = &links[0].kind {
            return self.replace_field(whole, name, &links[1..], value, target);
        }
        let is_field = |link: &&Expr| matches!(link.kind, ExprKind::Field { .. });
        let (subscripts, rest) = links.split_at(links.iter().position(is_field).unwrap_or(links.len()));
        let (ty, position) = (whole.ty(), target.position);
        let Some(kind) = ty.kind.element() else {
            return match geometric_element_type(ty.kind) {
                _ if ty.kind == TypeKind::Jsonb => self.replace_jsonb_path(whole, subscripts, value, target),
                _ if ty.kind == TypeKind::Hstore => {
                    let key = self.hstore_key(subscripts, target.column.position)?;
                    let value = self.coerce_assigned_part(value, Type::new(TypeKind::Text), None, target)?;
                    self.build_call(&ASSIGN_HSTORE_KEY, vec![whole, key, value], ty, position)
                }
                Some(item) => {
                    let subscript = self.bind_single_subscript(subscripts, target.column.position)?;
                    let value = self.coerce_assigned_part(value, Type::new(item), None, target)?;
                    self.build_call(&ASSIGN_GEOMETRY, vec![whole, subscript, value], ty, position)
                }
                None => Err(self.not_subscriptable(ty).at(target.column.position)),
            };
        };
        check_dimensions(subscripts.len())?;
        let element = ty.with_kind(kind);
        let (lower, upper, is_slice) = self.bind_subscript_bounds(subscripts)?;
        if is_slice {
            let value = self.coerce_assigned_part(value, ty, None, target)?;
            return self.build_call(
                &ASSIGN_SLICE,
                vec![whole, int4_array(lower), int4_array(upper), value],
                ty,
                position,
            );
        }
        if rest.is_empty() {
            let value = self.coerce_assigned_part(value, element, None, target)?;
            return self.build_call(&ASSIGN_ELEMENT, vec![whole, int4_array(upper), value], ty, position);
        }
        let mut shared = LetBuilder::default();
        let whole = shared.share(whole);
        let args = vec![whole.clone(), int4_array(upper.clone())];
        let old =
            self.build_call(self.syntax_function("array_subscripts", position)?, args, element, position)?;
        let value = self.replace_part(old, rest, value, target)?;
        let new = self.build_call(&ASSIGN_ELEMENT, vec![whole, int4_array(upper), value], ty, position)?;
        Ok(shared.finish(new))
    }

    /// Coerces an assigned value to the type of the subscript or field.
    fn coerce_assigned_part(
        &mut self,
        value: Scalar,
        to: Type,
        field: Option<&Ident>,
        target: AssignmentTarget<'_>,
    ) -> Result<Scalar> {
        if target.by_text {
            return self.coerce_for_variable(value, to);
        }
        match self.try_coerce(value, to, CastContext::Assignment, target.position)? {
            Ok(value) => Ok(value),
            Err(from) => {
                let (to, from) = (self.format_type(to.unmodified()), self.format_type(from.unmodified()));
                let message = match field {
                    Some(name) => {
                        format!("subfield \"{}\" is of type {to} but expression is of type {from}", name.name)
                    }
                    None => format!(
                        "subscripted assignment to \"{}\" requires type {to} but expression is of type {from}",
                        target.column.name
                    ),
                };
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                    .hint("You will need to rewrite or cast the expression.")
                    .at(target.column.position))
            }
        }
    }

    /// Returns a jsonb document with the value at a path replaced.
    fn replace_jsonb_path(
        &mut self,
        whole: Scalar,
        links: &[&Expr],
        value: Scalar,
        target: AssignmentTarget<'_>,
    ) -> Result<Scalar> {
        let text = Type::new(TypeKind::Text);
        let mut steps = Vec::with_capacity(links.len());
        for link in links {
            let ExprKind::Subscript { index, .. } = &link.kind else {
                let message = "jsonb subscript does not support slices";
                return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(link.position));
            };
            let step = self.bind_expr(index)?;
            steps.push(self.coerce(step, text, CastContext::Assignment, index.position)?);
        }
        let path = Scalar::Array { items: steps, ty: Type::new(TypeKind::TextArray) };
        let ty = whole.ty();
        let value = self.coerce_assigned_part(value, ty, None, target)?;
        self.build_call(&ASSIGN_JSONB_PATH, vec![whole, path, value], ty, target.position)
    }

    /// Returns a composite value with a field, or a part of it, replaced.
    fn replace_field(
        &mut self,
        whole: Scalar,
        name: &Ident,
        rest: &[&Expr],
        value: Scalar,
        target: AssignmentTarget<'_>,
    ) -> Result<Scalar> {
        let ty = whole.ty();
        let reject = |state, reason: String| {
            let message = format!(
                "cannot assign to field \"{}\" of column \"{}\" because {reason}",
                name.name, target.column.name
            );
            Err(SqlError::new(state, message).at(target.column.position))
        };
        self.annotate_field(ty, &name.name);
        let shown = self.format_type(ty.kind);
        let Some(fields) = self.settings.text.fields(ty.kind).map(<[_]>::to_vec) else {
            return reject(SqlState::DATATYPE_MISMATCH, format!("its type {shown} is not a composite type"));
        };
        let Some(at) = fields.iter().position(|field| field.name == name.name) else {
            let reason = format!("there is no such column in data type {shown}");
            return reject(SqlState::UNDEFINED_COLUMN, reason);
        };
        let number = Scalar::constant(Datum::Int4(at as i32), TypeKind::Int4);
        let mut shared = LetBuilder::default();
        let whole = if rest.is_empty() { whole } else { shared.share(whole) };
        let value = if rest.is_empty() {
            self.coerce_assigned_part(value, fields[at].ty, Some(name), target)?
        } else {
            let name = Scalar::constant(Datum::text(name.name.as_str()), TypeKind::Text);
            let args = vec![whole.clone(), number.clone(), name];
            let old = self.build_call(&FIELD_SELECT, args, fields[at].ty, target.position)?;
            let new = self.replace_part(old, rest, value, target)?;
            self.constrain(new, fields[at].ty)?
        };
        // A row of NULLs, used if the old value is NULL.
        let blank = Datum::record(fields.iter().map(|field| (field.ty.kind, Datum::Null)).collect());
        let blank = Scalar::Const { value: blank, ty };
        let new = self.build_call(&ASSIGN_FIELD, vec![whole, blank, number, value], ty, target.position)?;
        Ok(shared.finish(new))
    }
}

/// Returns the column reference at the start of an indirection.
fn indirection_root(part: &Expr) -> &Expr {
    match &part.kind {
        ExprKind::Subscript { array: inner, .. }
        | ExprKind::Slice { array: inner, .. }
        | ExprKind::Field { operand: inner, .. } => indirection_root(inner),
        _ => part,
    }
}
