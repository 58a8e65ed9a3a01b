//! Composite types: their definition, ROW constructors and field selection. Also binds the
//! constructors of user-defined range types.

use std::collections::BTreeSet;

use cairn_sql_catalog::CatalogReader;
use cairn_sql_catalog::tree::{Expr, Form};
use cairn_sql_parser::ast::{self, CastContext, ExprKind, Ident, TypeDefinition, TypeName};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::record::{different_field_counts, dissimilar_fields};
use cairn_sql_types::{Field, Repr, Result, TextContext, Type, TypeKind, range};

use crate::bind::statement::check_key_type;
use crate::bind::{AtPosition, Binder, without_position};

/// Returns the fields of `ROW(...)`, named `f1`, `f2` and so on.
fn fields_of_row(args: &[Expr]) -> Vec<Field> {
    let known = |ty: Type| {
        if ty.kind == TypeKind::Unknown { Type::new(TypeKind::Text).with_collation(ty.collation) } else { ty }
    };
    (1..).zip(args).map(|(n, arg)| Field::new(format!("f{n}"), known(arg.ty))).collect()
}

/// Returns the fields of a named row type with their numbers, or `None` for other types.
pub(crate) fn numbered_fields(
    catalog: &dyn CatalogReader,
    text: &TextContext,
    ty: Type,
) -> Option<Vec<(i16, Field)>> {
    let fields = text.fields(ty.kind).filter(|_| !ty.kind.is_array())?.iter().cloned();
    Some(match catalog.relation(ty.kind.oid()) {
        Some(table) => table
            .columns
            .iter()
            .filter(|column| !column.hidden)
            .map(|column| column.attnum)
            .zip(fields)
            .collect(),
        None => (1..).zip(fields).collect(),
    })
}

impl Binder<'_> {
    /// Binds the fields of a new composite type. For a range type, returns its subtype as the only
    /// field.
    pub(crate) fn bind_type_fields(&self, definition: &TypeDefinition) -> Result<Vec<Field>> {
        let written = match definition {
            TypeDefinition::Composite(written) => written,
            TypeDefinition::Range { subtype, .. } => {
                let ty = self.resolve_type(subtype)?;
                if ty.kind.element().unwrap_or(ty.kind).is_pseudo() {
                    let message = format!("range subtype cannot be {}", self.format_type(ty));
                    return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
                }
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
        self.check_column_type(&name.name, ty)?;
        Ok(Field { name: name.name.clone(), ty })
    }

    /// Returns the fields of a named row type with their numbers, or `None` for other types.
    pub(crate) fn named_fields(&self, ty: Type) -> Option<Vec<(i16, Field)>> {
        numbered_fields(self.catalog, &self.settings.text, ty)
    }

    /// Binds a call of the constructor of a user-defined range or multirange type. Returns
    /// `missing` if an argument has the wrong type.
    pub(crate) fn bind_range_constructor(
        &mut self,
        kind: TypeKind,
        mut args: Vec<Expr>,
        missing: SqlError,
    ) -> Result<Expr> {
        let [subtype, range, _] = range::related_types(kind).expect("the caller checked for a range type");
        let kinds =
            if kind == range { vec![subtype, subtype, TypeKind::Text] } else { vec![range; args.len()] };
        for (arg, to) in args.iter_mut().zip(kinds) {
            let Ok(value) = self.try_coerce(arg.take(), Type::new(to), CastContext::Implicit)? else {
                return Err(missing);
            };
            *arg = value;
        }
        Ok(Expr::new(Form::MakeRange, args, kind))
    }

    /// Builds an anonymous row.
    pub(crate) fn make_row(&self, fields: Vec<Expr>) -> Expr {
        let ty = self.settings.record_types.register(&fields_of_row(&fields));
        Expr::new(Form::Row(Vec::new()), fields, ty)
    }

    /// Binds the fields of a row constructor, expanding `*`.
    pub(crate) fn bind_row_fields(&mut self, items: &[ast::Expr]) -> Result<Vec<Expr>> {
        let mut fields = Vec::with_capacity(items.len());
        for item in items {
            match self.expand_row_item(item)? {
                Some(expanded) => fields.extend(expanded.into_iter().map(|(_, value)| value)),
                None => fields.push(self.bind_expr(item)?),
            }
        }
        Ok(fields)
    }

    /// Expands `t.*` or `(x).*` into named values. Returns `None` for other items.
    pub(crate) fn expand_row_item(&mut self, item: &ast::Expr) -> Result<Option<Vec<(String, Expr)>>> {
        match &item.kind {
            ExprKind::Fields(operand) => self.expand_fields(operand, item.position).map(Some),
            ExprKind::Wildcard(parts) => match self.expand_relation_columns(parts, item.position)? {
                Some(columns) => Ok(Some(columns)),
                None => self.variable_fields(parts),
            },
            _ => Ok(None),
        }
    }

    /// Returns the fields of a row constructor or a whole-row reference.
    pub(crate) fn row_values(&self, row: &Expr) -> Option<Vec<Expr>> {
        match row.form {
            Form::Row(_) | Form::JoinRow(..) => Some(row.args.clone()),
            Form::WholeRow(id) => Some(
                self.relation_by_id(id)?.1.visible().map(|column| column.reference(row.position)).collect(),
            ),
            _ => None,
        }
    }

    /// Casts the fields of a row to a composite type.
    pub(crate) fn coerce_row(
        &mut self,
        mut args: Vec<Expr>,
        to: Type,
        context: CastContext,
        position: usize,
    ) -> Result<Expr> {
        let fields = self.named_fields(to).unwrap_or_default();
        let fail = |binder: &Self, detail: String| {
            let message = format!("cannot cast type record to {}", binder.format_type(to.kind));
            SqlError::new(SqlState::CANNOT_COERCE, message).detail(detail).at_position(position)
        };
        if args.len() != fields.len() {
            let many = if args.len() < fields.len() { "few" } else { "many" };
            return Err(fail(self, format!("Input has too {many} columns.")));
        }
        for (n, (arg, (_, field))) in args.iter_mut().zip(&fields).enumerate() {
            *arg = self.try_coerce(arg.take(), field.ty, context)?.map_err(|from| {
                let (from, to) =
                    (self.format_type(from.unmodified()), self.format_type(field.ty.unmodified()));
                fail(self, format!("Cannot cast type {from} to {to} in column {}.", n + 1))
            })?;
        }
        Ok(Expr::new(Form::Row(fields.iter().map(|(number, _)| *number).collect()), args, to).at(position))
    }

    /// Binds `(value).name`.
    pub(crate) fn bind_field_select(
        &mut self,
        operand: &ast::Expr,
        name: &Ident,
        position: usize,
    ) -> Result<Expr> {
        if let ExprKind::Column(parts) = &operand.kind
            && self.is_whole_row(parts)
        {
            let path: Vec<Ident> = parts.iter().chain([name]).cloned().collect();
            return self
                .bind_column_ref(&path, position)
                .map_err(|error| without_position(error).at(operand.position));
        }
        let value = self.bind_expr(operand)?;
        let fields = self.fields_of(&value, &name.name)?;
        let Some(field) = fields.iter().find(|(_, field)| field.name == name.name) else {
            let message = match value.ty.kind {
                TypeKind::Record => {
                    format!("could not identify column \"{}\" in record data type", name.name)
                }
                kind => format!("column \"{}\" not found in data type {}", name.name, self.format_type(kind)),
            };
            return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message).at(operand.position));
        };
        Ok(select_field(value, field))
    }

    /// Expands `(value).*` into field names and values.
    fn expand_fields(&mut self, operand: &ast::Expr, position: usize) -> Result<Vec<(String, Expr)>> {
        if let ExprKind::Column(parts) = &operand.kind
            && self.is_whole_row(parts)
            && let Some(columns) = self.expand_relation_columns(parts, position)?
        {
            return Ok(columns);
        }
        let value = self.bind_expr(operand)?;
        let fields = self.fields_of(&value, "*")?;
        fields
            .iter()
            .map(|field| Ok((field.1.name.clone(), select_field(self.copy(&value)?, field).at(position))))
            .collect()
    }

    /// Returns the fields of a row with their numbers. `name` is the one that is wanted.
    fn fields_of(&self, value: &Expr, name: &str) -> Result<Vec<(i16, Field)>> {
        if let Some(fields) = self.named_fields(value.ty) {
            return Ok(fields);
        }
        let of_variable = match value.form {
            Form::Param(index) => self.variables().and_then(|all| all.fields_of(index).cloned()),
            _ => None,
        };
        if let Some(fields) = of_variable.or_else(|| self.settings.record_types.fields(value.ty)) {
            return Ok((1..).zip(fields.iter().cloned()).collect());
        }
        let kind = value.ty.kind;
        Err(match kind.repr() {
            Repr::Record if name == "*" => {
                SqlError::new(SqlState::WRONG_OBJECT_TYPE, "record type has not been registered")
            }
            Repr::Record => {
                let message = format!("could not identify column \"{name}\" in record data type");
                SqlError::new(SqlState::UNDEFINED_COLUMN, message)
            }
            _ => {
                let message = format!(
                    "column notation .{name} applied to type {}, which is not a composite type",
                    self.format_type(kind)
                );
                SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
            }
        }
        .at_position(value.position))
    }

    /// Fails if two composite values that are being compared have different field types.
    /// Execution checks this too, but a hash join does not compare every pair of values.
    pub(crate) fn check_comparable_records(&self, left: &Expr, right: &Expr) -> Result<()> {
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
    fn compared_types(&self, value: &Expr, other: &Expr) -> Option<Vec<Type>> {
        let args = &value.args;
        match value.form {
            Form::Row(_) if value.ty.kind == TypeKind::Record => {
                // An anonymous record type lists an unknown literal as `text`.
                Some(if other.ty.kind == TypeKind::Record {
                    fields_of_row(args).iter().map(|field| field.ty).collect()
                } else {
                    args.iter().map(|arg| arg.ty).collect()
                })
            }
            _ => self.record_field_types(value.ty),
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

/// Builds the selection of a field, which is given with its number.
pub(crate) fn select_field(row: Expr, (number, field): &(i16, Field)) -> Expr {
    let name = (row.ty.kind == TypeKind::Record).then(|| field.name.clone());
    Expr::new(Form::Field(*number, name), vec![row], field.ty)
}
