//! Parts of values: read by subscripts, and set by SET and INSERT.

use super::Binder;
use super::coerce::NOWHERE;
use super::scope::{Clause, Level, Scope};
use super::shared::Shared;
use crate::ast::{CastContext, Expr, ExprKind, Ident};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::{
    ASSIGN, ASSIGN_ELEMENT, ASSIGN_FIELD, ASSIGN_ITEM, ASSIGN_SLICE, ASSIGN_TEXT, FIELD, ITEM, SUBSCRIPT,
    lookup_function,
};
use crate::types::array::check_dimensions;
use crate::types::{Datum, Type, TypeKind, builtin};

/// What a point and its like consist of.
fn item_of(kind: TypeKind) -> Option<TypeKind> {
    match kind {
        builtin::Point | builtin::Line => Some(TypeKind::Float8),
        builtin::Lseg | builtin::Box => Some(builtin::Point),
        _ => None,
    }
}

/// Brackets without the parentheses between them.
fn ungrouped(expr: &Expr) -> Expr {
    let inner = |array: &Expr| Box::new(ungrouped(array));
    let kind = match &expr.kind {
        ExprKind::Grouped(operand) => return ungrouped(operand),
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

fn numbers(items: Vec<Scalar>) -> Scalar {
    Scalar::Array { items, ty: Type::new(TypeKind::Int4Array) }
}

/// What is to be put into a column, and where the statement says so.
#[derive(Clone, Copy)]
struct Place<'e> {
    column: &'e Ident,
    /// Of the value.
    position: usize,
    /// A value of another type is taken by way of its text, as routines do.
    by_text: bool,
}

impl Binder<'_> {
    /// `document['key']`, `array[1][2]`, `array[2:3]`: what stands in brackets behind a value belongs together.
    pub(super) fn part(&mut self, expr: &Expr) -> Result<Scalar> {
        let (mut whole, mut links) = (expr, Vec::new());
        while let ExprKind::Subscript { array, .. } | ExprKind::Slice { array, .. } = &whole.kind {
            links.push(whole);
            whole = array;
        }
        links.reverse();
        let value = self.expr(whole)?;
        let kind = value.ty().kind;
        match kind.element() {
            _ if kind == TypeKind::Jsonb => self.document_parts(value, &links),
            // Documents have no array type of several dimensions to speak of: what follows is in the document.
            Some(TypeKind::Jsonb)
                if links.iter().all(|link| matches!(link.kind, ExprKind::Subscript { .. })) =>
            {
                let document = self.array_part(value, TypeKind::Jsonb, &links[..1])?;
                self.document_parts(document, &links[1..])
            }
            Some(element) => self.array_part(value, element, &links),
            None if kind == TypeKind::Hstore => {
                let key = self.hstore_key(&links, whole.position)?;
                let sides = vec![(value, whole.position), (key, links[0].position)];
                self.operator(None, "->", sides, whole.position)
            }
            None if kind == TypeKind::Name && links.len() == 1 => self.letter(value, links[0]),
            // Older catalogs have `array[1][2]` as `(array[1])[2]`.
            None if matches!(whole.kind, ExprKind::Grouped(_)) && item_of(kind).is_none() => {
                self.part(&ungrouped(expr))
            }
            None => {
                let item = item_of(kind).ok_or_else(|| self.has_no_parts(value.ty()).at(whole.position))?;
                let subscript = self.only_subscript(&links, whole.position)?;
                self.call(&ITEM, vec![value, subscript], Type::new(item), whole.position)
            }
        }
    }

    fn has_no_parts(&self, ty: Type) -> SqlError {
        let name = self.shown(ty);
        let message = format!("cannot subscript type {name} because it does not support subscripting");
        SqlError::new(SqlState::DATATYPE_MISMATCH, message)
    }

    /// The subscript of a value of which the type says how many items there are.
    fn only_subscript(&mut self, links: &[&Expr], position: usize) -> Result<Scalar> {
        match links {
            [Expr { kind: ExprKind::Subscript { index, .. }, .. }] => self.subscript(index),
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
        let key = self.expr(index)?;
        self.coerce(key, Type::new(TypeKind::Text), CastContext::Assignment, index.position)
    }

    fn document_parts(&mut self, document: Scalar, links: &[&Expr]) -> Result<Scalar> {
        links.iter().try_fold(document, |document, link| match &link.kind {
            ExprKind::Subscript { index, .. } => self.document_part(document, index, link.position),
            _ => {
                let message = "jsonb subscript does not support slices";
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(link.position))
            }
        })
    }

    fn array_part(&mut self, array: Scalar, element: TypeKind, links: &[&Expr]) -> Result<Scalar> {
        check_dimensions(links.len())?;
        let (ty, position) = (array.ty(), links[0].position);
        let element = Type { kind: element, modifier: ty.modifier };
        if let [Expr { kind: ExprKind::Subscript { index, .. }, .. }] = links {
            let mut subscript = self.subscript(index)?;
            if self.counts_from_zero(&array) {
                let one = Scalar::constant(Datum::Int4(1), TypeKind::Int4);
                let sides = vec![(subscript, position), (one, position)];
                subscript = self.operator(None, "+", sides, position)?;
            }
            let args = vec![array, subscript];
            return self.call(self.internal("array_subscript", position)?, args, element, position);
        }
        let (lower, upper, is_slice) = self.bounds(links)?;
        if !is_slice {
            let function = self.internal("array_subscripts", position)?;
            return self.call(function, vec![array, numbers(upper)], element, position);
        }
        let ty = Type { kind: element.kind.array().unwrap_or(ty.kind), modifier: ty.modifier };
        let args = vec![array, numbers(lower), numbers(upper)];
        self.call(self.internal("array_slice", position)?, args, ty, position)
    }

    /// The bounds that stand in brackets, and whether one is a slice. Where a bound is missing, the array ends there; what is
    /// no slice among slices begins with 1.
    fn bounds(&mut self, links: &[&Expr]) -> Result<(Vec<Scalar>, Vec<Scalar>, bool)> {
        let bound = |value| Scalar::constant(Datum::Int4(value), TypeKind::Int4);
        let (mut lower, mut upper, mut is_slice) = (Vec::new(), Vec::new(), false);
        for link in links {
            let (from, to) = match &link.kind {
                ExprKind::Slice { low, high, .. } => {
                    is_slice = true;
                    let from = low.as_ref().map(|low| self.subscript(low)).transpose()?;
                    (from.unwrap_or(bound(i32::MIN)), high.as_ref())
                }
                ExprKind::Subscript { index, .. } => (bound(1), Some(index)),
                _ => unreachable!("only subscripts are links"),
            };
            lower.push(from);
            upper.push(to.map(|to| self.subscript(to)).transpose()?.unwrap_or(bound(i32::MAX)));
        }
        Ok((lower, upper, is_slice))
    }

    fn subscript(&mut self, index: &Expr) -> Result<Scalar> {
        let subscript = self.expr(index)?;
        self.coerce(subscript, Type::new(TypeKind::Int4), CastContext::Assignment, index.position)
    }

    /// `typname[0]`: to PostgreSQL a name is an array of letters, counted from zero, and pg_dump looks at the first.
    fn letter(&mut self, name: Scalar, link: &Expr) -> Result<Scalar> {
        let position = link.position;
        let index = match &link.kind {
            ExprKind::Subscript { index, .. } => self.expr(index)?,
            _ => return Err(SqlError::unsupported("a slice of a name").at(position)),
        };
        let Scalar::Const { value: Datum::Int4(at), .. } = index else {
            return Err(SqlError::unsupported("a letter of a name at a computed place").at(position));
        };
        let int =
            |value| (Scalar::Const { value: Datum::Int4(value), ty: Type::new(TypeKind::Int4) }, position);
        let name = self.coerce(name, Type::new(TypeKind::Text), CastContext::Implicit, position)?;
        let args = vec![(name, position), int(at.saturating_add(1)), int(1)];
        let letter = self.function_by_name("substr", args, position)?;
        self.coerce(letter, Type::new(TypeKind::InternalChar), CastContext::Explicit, position)
    }

    /// `document['key']`, `document[1]`
    fn document_part(&mut self, document: Scalar, index: &Expr, position: usize) -> Result<Scalar> {
        let step = self.expr(index)?;
        let kind = match step.ty().kind {
            TypeKind::Unknown => TypeKind::Text,
            kind => kind,
        };
        for function in lookup_function(SUBSCRIPT) {
            let to = Type::new(function.args[1]);
            if crate::func::cast(kind, to.kind).is_some_and(|cast| cast.context == CastContext::Implicit) {
                let step = self.coerce(step, to, CastContext::Implicit, index.position)?;
                return self.call(function, vec![document, step], Type::new(TypeKind::Jsonb), position);
            }
        }
        let message = format!("subscript type {} is not supported", self.shown(kind));
        Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
            .hint("jsonb subscript must be coercible to either integer or text.")
            .at(index.position))
    }

    /// The value for a part of a column.
    pub(super) fn part_value(&mut self, part: &Expr, value: &Expr) -> Result<Scalar> {
        if !matches!(value.kind, ExprKind::Default) {
            return self.expr(value);
        }
        let what =
            if matches!(part.kind, ExprKind::Field { .. }) { "a subfield" } else { "an array element" };
        let message = format!("cannot set {what} to DEFAULT");
        Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(root(part).position))
    }

    /// The type of a part of a column of some type, as far as it has such a part.
    pub(super) fn type_of_part(&self, column: Type, part: &Expr) -> Type {
        match &part.kind {
            ExprKind::Slice { array, .. } => self.type_of_part(column, array),
            ExprKind::Subscript { array, .. } => {
                // Several subscripts lead to one element.
                let whole = self.type_of_part(column, array);
                whole.kind.element().map_or(whole, Type::new)
            }
            ExprKind::Field { operand, name } => {
                let whole = self.type_of_part(column, operand);
                let fields = self.settings.text.fields(whole.kind).unwrap_or_default();
                fields.iter().find(|field| field.name == name.name).map_or(whole, |field| field.ty)
            }
            _ => column,
        }
    }

    /// A column's value with a part replaced, which is given as an expression over the column.
    pub(super) fn with_part(
        &mut self,
        whole: Scalar,
        part: &Expr,
        value: Scalar,
        position: usize,
    ) -> Result<Scalar> {
        self.with_links(whole, part, value, position, false)
    }

    fn with_links(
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
        let ExprKind::Column(names) = &rest.kind else { unreachable!("it begins with the column") };
        self.replaced(whole, &links, value, Place { column: &names[0], position, by_text })
    }

    /// A routine's variable, or a field of one, with a part replaced: both values are columns, `whole` the first one.
    pub fn part_of_variable(&mut self, part: &Expr, whole: Type, value: Type) -> Result<Scalar> {
        let mut level = Level::new(Scope::default(), Clause::Other("subscripts"));
        level.is_lone = true;
        self.levels.push(level);
        let (whole, value) = (Scalar::Column { index: 0, ty: whole }, Scalar::Column { index: 1, ty: value });
        let new = self.with_links(whole, part, value, NOWHERE, true);
        let level = self.levels.pop().expect("it was pushed");
        if !level.applies.is_empty() {
            return Err(SqlError::unsupported("a subquery in the subscript of a variable that is set"));
        }
        new
    }

    fn replaced(
        &mut self,
        whole: Scalar,
        links: &[&Expr],
        value: Scalar,
        place: Place<'_>,
    ) -> Result<Scalar> {
        if let ExprKind::Field { name, .. } = &links[0].kind {
            return self.with_field(whole, name, &links[1..], value, place);
        }
        let is_field = |link: &&Expr| matches!(link.kind, ExprKind::Field { .. });
        let (own, rest) = links.split_at(links.iter().position(is_field).unwrap_or(links.len()));
        let (ty, position) = (whole.ty(), place.position);
        let Some(kind) = ty.kind.element() else {
            return match item_of(ty.kind) {
                _ if ty.kind == TypeKind::Jsonb => self.with_step(whole, own, value, place),
                _ if ty.kind == TypeKind::Hstore => {
                    let key = self.hstore_key(own, place.column.position)?;
                    let value = self.fitting(value, Type::new(TypeKind::Text), None, place)?;
                    self.call(&ASSIGN_TEXT, vec![whole, key, value], ty, position)
                }
                Some(item) => {
                    let subscript = self.only_subscript(own, place.column.position)?;
                    let value = self.fitting(value, Type::new(item), None, place)?;
                    self.call(&ASSIGN_ITEM, vec![whole, subscript, value], ty, position)
                }
                None => Err(self.has_no_parts(ty).at(place.column.position)),
            };
        };
        check_dimensions(own.len())?;
        let element = Type { kind, modifier: ty.modifier };
        let (lower, upper, is_slice) = self.bounds(own)?;
        if is_slice {
            let value = self.fitting(value, ty, None, place)?;
            return self.call(
                &ASSIGN_SLICE,
                vec![whole, numbers(lower), numbers(upper), value],
                ty,
                position,
            );
        }
        if rest.is_empty() {
            let value = self.fitting(value, element, None, place)?;
            return self.call(&ASSIGN_ELEMENT, vec![whole, numbers(upper), value], ty, position);
        }
        let mut shared = Shared::default();
        let whole = shared.take(whole);
        let args = vec![whole.clone(), numbers(upper.clone())];
        let old = self.call(self.internal("array_subscripts", position)?, args, element, position)?;
        let value = self.replaced(old, rest, value, place)?;
        let new = self.call(&ASSIGN_ELEMENT, vec![whole, numbers(upper), value], ty, position)?;
        Ok(shared.around(new))
    }

    /// A value as the type of a part, which may be a field.
    fn fitting(
        &mut self,
        value: Scalar,
        to: Type,
        field: Option<&Ident>,
        place: Place<'_>,
    ) -> Result<Scalar> {
        if place.by_text {
            return self.as_variable(value, to);
        }
        match self.try_coerce(value, to, CastContext::Assignment, place.position)? {
            Ok(value) => Ok(value),
            Err(from) => {
                let (to, from) = (self.shown(to.kind), self.shown(from.kind));
                let message = match field {
                    Some(name) => {
                        format!("subfield \"{}\" is of type {to} but expression is of type {from}", name.name)
                    }
                    None => format!(
                        "subscripted assignment to \"{}\" requires type {to} but expression is of type {from}",
                        place.column.name
                    ),
                };
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                    .hint("You will need to rewrite or cast the expression.")
                    .at(place.column.position))
            }
        }
    }

    /// A document with a part replaced.
    fn with_step(
        &mut self,
        whole: Scalar,
        links: &[&Expr],
        value: Scalar,
        place: Place<'_>,
    ) -> Result<Scalar> {
        let text = Type::new(TypeKind::Text);
        let mut steps = Vec::with_capacity(links.len());
        for link in links {
            let ExprKind::Subscript { index, .. } = &link.kind else {
                let message = "jsonb subscript does not support slices";
                return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(link.position));
            };
            let step = self.expr(index)?;
            steps.push(self.coerce(step, text, CastContext::Assignment, index.position)?);
        }
        let path = Scalar::Array { items: steps, ty: Type::new(TypeKind::TextArray) };
        let ty = whole.ty();
        let value = self.fitting(value, ty, None, place)?;
        self.call(&ASSIGN, vec![whole, path, value], ty, place.position)
    }

    /// A composite value with a field, or a part of that, replaced.
    fn with_field(
        &mut self,
        whole: Scalar,
        name: &Ident,
        rest: &[&Expr],
        value: Scalar,
        place: Place<'_>,
    ) -> Result<Scalar> {
        let ty = whole.ty();
        let refused = |state, why: String| {
            let message = format!(
                "cannot assign to field \"{}\" of column \"{}\" because {why}",
                name.name, place.column.name
            );
            Err(SqlError::new(state, message).at(place.column.position))
        };
        self.note_field(ty, &name.name);
        let shown = self.shown(ty.kind);
        let Some(fields) = self.settings.text.fields(ty.kind).map(<[_]>::to_vec) else {
            return refused(SqlState::DATATYPE_MISMATCH, format!("its type {shown} is not a composite type"));
        };
        let Some(at) = fields.iter().position(|field| field.name == name.name) else {
            let why = format!("there is no such column in data type {shown}");
            return refused(SqlState::UNDEFINED_COLUMN, why);
        };
        let number = Scalar::constant(Datum::Int4(at as i32), TypeKind::Int4);
        let mut shared = Shared::default();
        let whole = if rest.is_empty() { whole } else { shared.take(whole) };
        let value = if rest.is_empty() {
            self.fitting(value, fields[at].ty, Some(name), place)?
        } else {
            let name = Scalar::constant(Datum::text(name.name.as_str()), TypeKind::Text);
            let args = vec![whole.clone(), number.clone(), name];
            let old = self.call(&FIELD, args, fields[at].ty, place.position)?;
            self.replaced(old, rest, value, place)?
        };
        let value = self.belonging(value, fields[at].domain)?;
        // What a field is put into where there was no row.
        let blank = Datum::record(fields.iter().map(|field| (field.ty.kind, Datum::Null)).collect());
        let blank = Scalar::Const { value: blank, ty };
        let new = self.call(&ASSIGN_FIELD, vec![whole, blank, number, value], ty, place.position)?;
        Ok(shared.around(new))
    }
}

/// The column that a part is one of.
fn root(part: &Expr) -> &Expr {
    match &part.kind {
        ExprKind::Subscript { array: inner, .. }
        | ExprKind::Slice { array: inner, .. }
        | ExprKind::Field { operand: inner, .. } => root(inner),
        _ => part,
    }
}
