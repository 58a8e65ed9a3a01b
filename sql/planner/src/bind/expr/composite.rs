//! Composite types: their definition, ROW constructors and field selection. Also binds the
//! constructors of user-defined range types.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{FIELD_SELECT, MAKE_MULTIRANGE, MAKE_RANGE, ROW};
use cairn_sql_parser::ast::{CastContext, Expr, ExprKind, Ident, TypeDefinition, TypeName};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::range::{self, Multirange};
use cairn_sql_types::record::{different_field_counts, dissimilar_fields};
use cairn_sql_types::{Category, Datum, Field, Repr, Type, TypeKind};

use super::coerce::NO_POSITION;
use crate::bind::Binder;
use crate::bind::statement::check_key_type;

/// Returns the fields of `ROW(...)`, named `f1`, `f2` and so on.
fn fields_of_row(args: &[Scalar]) -> Vec<Field> {
    let known = |ty: Type| {
        if ty.kind == TypeKind::Unknown { Type::new(TypeKind::Text).with_collation(ty.collation) } else { ty }
    };
    (1..).zip(args).map(|(n, arg)| Field::new(format!("f{n}"), known(arg.ty()))).collect()
}

impl Binder<'_> {
    /// Binds the fields of a new composite type. For a range type, returns its subtype as the only
    /// field.
    pub(crate) fn bind_type_fields(&self, definition: &TypeDefinition) -> Result<Vec<Field>> {
        let written = match definition {
            TypeDefinition::Composite(written) => written,
            TypeDefinition::Range { subtype, .. } => {
                let ty = self.resolve_type(subtype)?;
                if ty.domain().is_some() {
                    return Err(SqlError::unsupported("a range over a domain").at(subtype.position));
                }
                check_key_type(ty)?;
                return Ok(vec![Field::new("", ty)]);
            }
            TypeDefinition::Enum(_) => return Ok(Vec::new()),
        };
        let mut fields: Vec<Field> = Vec::with_capacity(written.len());
        for (name, ty) in written {
            if fields.iter().any(|field| field.name == name.name) {
                let message = format!("column \"{}\" specified more than once", name.name);
                return Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message));
            }
            fields.push(self.bind_type_field(name, ty)?);
        }
        Ok(fields)
    }

    /// Binds one field of a composite type.
    pub fn bind_type_field(&self, name: &Ident, ty: &TypeName) -> Result<Field> {
        let ty = self.resolve_type(ty)?;
        if matches!(ty.kind.category(), Category::Pseudo | Category::Unknown) {
            let message = format!("column \"{}\" has pseudo-type {}", name.name, self.format_type(ty));
            return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        Ok(Field { name: name.name.clone(), ty })
    }

    /// Binds a call of the constructor of a user-defined range or multirange type. Returns
    /// `missing` if an argument has the wrong type.
    pub(crate) fn bind_range_constructor(
        &mut self,
        kind: TypeKind,
        args: Vec<(Scalar, usize)>,
        missing: SqlError,
        position: usize,
    ) -> Result<Scalar> {
        let [subtype, range, _] = range::related_types(kind).expect("the caller checked for a range type");
        let is_range = kind == range;
        let (function, kinds) = match is_range {
            true => (&MAKE_RANGE, vec![subtype, subtype, TypeKind::Text]),
            false => (&MAKE_MULTIRANGE, vec![range; args.len()]),
        };
        if args.is_empty() {
            let value = Datum::Multirange(Arc::new(Multirange { subtype, ranges: Vec::new() }));
            return Ok(Scalar::Const { value, ty: Type::new(kind) });
        }
        let mut coerced = Vec::with_capacity(args.len());
        for ((arg, at), to) in args.into_iter().zip(kinds) {
            match self.try_coerce(arg, Type::new(to), CastContext::Implicit, at)? {
                Ok(arg) => coerced.push(arg),
                Err(_) => return Err(missing),
            }
        }
        self.build_call(function, coerced, Type::new(kind), position)
    }

    /// Binds a `ROW(...)` constructor.
    pub(crate) fn bind_row_constructor(&mut self, items: &[Expr], position: usize) -> Result<Scalar> {
        let (args, positions): (Vec<Scalar>, Vec<usize>) = self.bind_row_fields(items)?.into_iter().unzip();
        self.annotate(|notes| notes.row_fields.insert(position, positions));
        let ty = self.settings.record_types.register(&fields_of_row(&args));
        self.build_call(&ROW, args, ty, position)
    }

    /// Expands a `t.*` or `(x).*` item of a ROW constructor into named values. Returns `None` for
    /// other items.
    pub(crate) fn expand_row_item(&mut self, item: &Expr) -> Result<Option<Vec<(String, Scalar)>>> {
        match &item.kind {
            ExprKind::Fields(operand) => self.expand_fields(operand, item.position).map(Some),
            ExprKind::Wildcard(parts) => match self.expand_relation_columns(parts, item.position)? {
                Some(columns) => Ok(Some(columns)),
                None => self.variable_fields(parts),
            },
            _ => Ok(None),
        }
    }

    /// Casts a row to a composite type, field by field. `written_at` is the position of its
    /// constructor.
    pub(crate) fn coerce_row(
        &mut self,
        args: Vec<Scalar>,
        written_at: usize,
        to: Type,
        context: CastContext,
        position: usize,
    ) -> Result<Scalar> {
        let fields = self.settings.text.fields(to.kind).unwrap_or_default().to_vec();
        if args.len() != fields.len() {
            let many = if args.len() < fields.len() { "few" } else { "many" };
            let message = format!("cannot cast type record to {}", self.format_type(to.kind));
            let error = SqlError::new(SqlState::CANNOT_COERCE, message)
                .detail(format!("Input has too {many} columns."));
            return Err(if position == NO_POSITION { error } else { error.at(position) });
        }
        // Stored text must record each constant and cast at its field, not at the row.
        let positions = self
            .annotations
            .as_ref()
            .map(|notes| notes.borrow().row_fields.get(&written_at).cloned().unwrap_or_default());
        let args = args.into_iter().zip(&fields).enumerate().map(|(n, (arg, field))| {
            let at = positions.as_ref().map_or(position, |all| all.get(n).copied().unwrap_or(NO_POSITION));
            self.try_coerce(arg, field.ty, context, at)?.map_err(|from| {
                let message = format!("cannot cast type record to {}", self.format_type(to.kind));
                let (from, to) =
                    (self.format_type(from.unmodified()), self.format_type(field.ty.unmodified()));
                let detail = format!("Cannot cast type {from} to {to} in column {}.", n + 1);
                super::coerce::with_position(
                    SqlError::new(SqlState::CANNOT_COERCE, message).detail(detail),
                    position,
                )
            })
        });
        let args = args.collect::<Result<Vec<_>>>()?;
        self.build_call(&ROW, args, to, position)
    }

    /// Binds `(value).name`.
    pub(crate) fn bind_field_select(
        &mut self,
        operand: &Expr,
        name: &Ident,
        position: usize,
    ) -> Result<Scalar> {
        if let ExprKind::Column(parts) = &operand.kind
            && self.is_whole_row(parts)
        {
            let path: Vec<Ident> = parts.iter().chain([name]).cloned().collect();
            return self.bind_column_ref(&path, position).map_err(|mut error| {
                error.fields_mut().position = None;
                error.at(operand.position)
            });
        }
        let value = self.bind_expr(operand)?;
        let fields = self.fields_of(&value, &name.name, operand.position)?;
        let Some(at) = fields.iter().position(|field| field.name == name.name) else {
            let message = match value.ty().kind {
                TypeKind::Record => {
                    format!("could not identify column \"{}\" in record data type", name.name)
                }
                kind => format!("column \"{}\" not found in data type {}", name.name, self.format_type(kind)),
            };
            return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message).at(operand.position));
        };
        self.field_at(value, &fields, at, position)
    }

    /// Expands `(value).*` into field names and values.
    pub(crate) fn expand_fields(&mut self, operand: &Expr, position: usize) -> Result<Vec<(String, Scalar)>> {
        if let ExprKind::Column(parts) = &operand.kind
            && self.is_whole_row(parts)
            && let Some(columns) = self.expand_relation_columns(parts, position)?
        {
            return Ok(columns);
        }
        let value = self.bind_expr(operand)?;
        let fields = self.fields_of(&value, "*", operand.position)?;
        let mut all = Vec::with_capacity(fields.len());
        for (at, field) in fields.iter().enumerate() {
            all.push((field.name.clone(), self.field_at(value.clone(), &fields, at, position)?));
        }
        Ok(all)
    }

    fn fields_of(&self, value: &Scalar, name: &str, position: usize) -> Result<Vec<Field>> {
        let kind = value.ty().kind;
        if let Some(fields) = self.settings.text.fields(kind) {
            return Ok(fields.to_vec());
        }
        let of_variable = match value {
            Scalar::Param { index, .. } => {
                self.settings.variables.as_ref().and_then(|all| all.fields_of(*index))
            }
            Scalar::Routine { called, .. } if called.returns_row() => Some(&called.columns),
            Scalar::Column { index, .. } => self.columns_of_call(*index),
            _ => None,
        };
        if let Some(fields) = of_variable {
            return Ok(fields.to_vec());
        }
        if let Some(fields) = self.settings.record_types.fields(value.ty()) {
            return Ok(fields.to_vec());
        }
        Err(match (value, kind.repr()) {
            (Scalar::Call { function, args, .. }, _) if std::ptr::eq(*function, &ROW) => {
                return Ok(fields_of_row(args));
            }
            (_, Repr::Record) if name == "*" => {
                SqlError::new(SqlState::WRONG_OBJECT_TYPE, "record type has not been registered")
            }
            (_, Repr::Record) => {
                let message = format!("could not identify column \"{name}\" in record data type");
                SqlError::new(SqlState::UNDEFINED_COLUMN, message)
            }
            _ => SqlError::new(
                SqlState::WRONG_OBJECT_TYPE,
                format!(
                    "column notation .{name} applied to type {}, which is not a composite type",
                    self.format_type(kind)
                ),
            ),
        }
        .at(position))
    }

    pub(crate) fn field_at(
        &mut self,
        value: Scalar,
        fields: &[Field],
        at: usize,
        position: usize,
    ) -> Result<Scalar> {
        self.annotate_field(value.ty(), &fields[at].name);
        let number = Scalar::constant(Datum::Int4(at as i32), TypeKind::Int4);
        let name = Scalar::constant(Datum::text(fields[at].name.as_str()), TypeKind::Text);
        self.build_call(&FIELD_SELECT, vec![value, number, name], fields[at].ty, position)
    }

    /// Fails if two composite values that are being compared have different field types.
    /// Execution checks this too, but a hash join does not compare every pair of values.
    pub(crate) fn check_comparable_records(&self, left: &Scalar, right: &Scalar) -> Result<()> {
        self.check_comparable_fields(
            self.compared_types(left, right),
            self.compared_types(right, left),
            &mut BTreeSet::new(),
        )
    }

    /// `seen` holds the typmods of nested records, which can repeat exponentially often.
    fn check_comparable_fields(
        &self,
        left: Option<Vec<Type>>,
        right: Option<Vec<Type>>,
        seen: &mut BTreeSet<(i32, i32)>,
    ) -> Result<()> {
        let (Some(left), Some(right)) = (left, right) else { return Ok(()) };
        for (i, (left, right)) in left.iter().zip(&right).enumerate() {
            if left.kind != right.kind {
                return Err(dissimilar_fields(left.kind, right.kind, i, &self.settings.text));
            }
            if left.kind == TypeKind::Record && seen.insert((left.modifier, right.modifier)) {
                self.check_comparable_fields(
                    self.record_field_types(*left),
                    self.record_field_types(*right),
                    seen,
                )?;
            }
        }
        if left.len() != right.len() {
            return Err(different_field_counts());
        }
        Ok(())
    }

    /// Returns the field types of a composite value that is compared with `other`, if they are
    /// known.
    fn compared_types(&self, value: &Scalar, other: &Scalar) -> Option<Vec<Type>> {
        match value {
            Scalar::Call { function, args, .. }
                if std::ptr::eq(*function, &ROW) && value.ty().kind == TypeKind::Record =>
            {
                // An anonymous record type lists an unknown literal as `text`.
                Some(if other.ty().kind == TypeKind::Record {
                    fields_of_row(args).iter().map(|field| field.ty).collect()
                } else {
                    args.iter().map(Scalar::ty).collect()
                })
            }
            _ => self.record_field_types(value.ty()),
        }
    }

    /// Returns the field types of a composite type or a registered anonymous record type.
    fn record_field_types(&self, ty: Type) -> Option<Vec<Type>> {
        if let Some(fields) = self.settings.text.fields(ty.kind) {
            return Some(fields.iter().map(|field| field.ty).collect());
        }
        self.settings.record_types.fields(ty).map(|fields| fields.iter().map(|field| field.ty).collect())
    }
}
