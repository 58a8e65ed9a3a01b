//! Derives the collations of expressions, like PostgreSQL's `parse_collate.c`, and applies them.
//!
//! The type of each bound expression carries its [`Derivation`]. Where a result depends on the
//! collation, the binder converts the operands to a collated type. The optimizer and the executor
//! then need only that type. No conversion is needed for a bytewise collation, or for equality
//! under a deterministic one.

mod calls;
mod definitions;

use cairn_sql_catalog::descriptor::collation::{collation_name, undefined_collation};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::collation::COLLATE_FIELDS;
use cairn_sql_parser::ast::{Expr, ExprKind, ObjectName};
use cairn_sql_types::collation::{self, Collator, Derivation};
use cairn_sql_types::{Datum, Oid, Repr, Result, SqlError, SqlState, Type, TypeKind, interrupt};

use super::Binder;
use super::expr::coerce::{NO_POSITION, with_position};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};

pub(crate) const COLLATION_MISMATCH: SqlState = SqlState(*b"42P21");
const INDETERMINATE_COLLATION: SqlState = SqlState(*b"42P22");
const SET_EXPLICITLY: &str = "Use the COLLATE clause to set the collation explicitly.";

/// What an operation needs from a collation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CollationUse {
    Equality,
    Order,
}

impl CollationUse {
    /// Returns the type in which to compare values of type `kind`.
    fn compared_type(self, kind: TypeKind, collator: Collator) -> TypeKind {
        let differs_from_bytewise = match self {
            CollationUse::Equality => !collator.is_deterministic(),
            CollationUse::Order => !collator.is_bytewise(),
        };
        if differs_from_bytewise && kind.is_collatable() && !kind.is_collated() {
            collator.collated_type(kind)
        } else {
            kind
        }
    }
}

/// Sets the collation of an expression, if its type is collatable.
pub(crate) fn with_collation(value: Scalar, collation: Derivation) -> Scalar {
    let ty = value.ty().with_collation(collation);
    value.retyped(ty)
}

/// Returns true if two expressions are the same and have the same collation.
pub(crate) fn is_same_key(a: &Scalar, b: &Scalar) -> bool {
    a.is_same(b) && a.ty().collation_oid() == b.ty().collation_oid()
}

/// Returns the operand of the conversion that [`Binder::collate_key`] has added, if any.
pub(crate) fn key_operand(key: &mut Scalar) -> &mut Scalar {
    let is_converted = matches!(key, Scalar::Call { function, ty, .. } if ty.kind.is_collated() || std::ptr::eq(*function, &COLLATE_FIELDS));
    if is_converted { key.children_mut().swap_remove(0) } else { key }
}

impl Binder<'_> {
    /// Binds `operand COLLATE name`. An unknown literal or parameter still takes its type from the
    /// context, and loses the collation if that type is not collatable.
    pub(crate) fn bind_collate(
        &mut self,
        operand: &Expr,
        name: &ObjectName,
        position: usize,
    ) -> Result<Scalar> {
        let mut value = self.bind_expr(operand)?;
        if value.ty().kind == TypeKind::Unknown
            && matches!(operand.kind, ExprKind::Literal(_) | ExprKind::Param(_))
        {
            self.annotate(|notes| notes.collated_literals.insert(position, operand.position));
        } else {
            value = self.unknown_to_text(value, operand.position)?;
            self.check_collatable(value.ty()).map_err(|error| error.at(position))?;
        }
        let oid = self.resolve_collation(name, position)?;
        self.annotate(|notes| notes.collations.insert(name.position, oid));
        Ok(with_collation(value, Derivation::explicit(oid)))
    }

    /// Finds a collation by name. Errors point at `position`.
    pub(crate) fn resolve_collation(&self, name: &ObjectName, position: usize) -> Result<Oid> {
        let schema = name.schema.as_deref();
        self.check_qualifier(schema, &name.name, name.position).map_err(|mut error| {
            error.fields_mut().position = None;
            with_position(error, position)
        })?;
        // Stored text must not depend on the search path, and names only predefined collations.
        let predefined =
            (self.is_stored && schema.is_none()).then(|| collation::by_name(&name.name)).flatten();
        let found = predefined.map(|found| found.oid).or_else(|| self.catalog.collation(schema, &name.name));
        found.ok_or_else(|| with_position(undefined_collation(name), position))
    }

    /// Combines the collations of inputs, each with its position. Fails with 42P21 if explicit
    /// collations differ.
    pub(crate) fn common_collation(
        &self,
        inputs: impl IntoIterator<Item = (Type, usize)>,
    ) -> Result<Derivation> {
        inputs.into_iter().try_fold(Derivation::OF_TYPE, |common, (ty, position)| {
            common
                .merge(ty.derivation())
                .map_err(|both| with_position(self.mismatch("explicit", both), position))
        })
    }

    /// Like [`Binder::common_collation`], for the arguments of a call.
    pub(crate) fn input_collation(&self, args: &[(Scalar, usize)]) -> Result<Derivation> {
        self.common_collation(args.iter().map(|(arg, position)| (arg.ty(), *position)))
    }

    /// Fails with 42P21 if a key of a sort, a grouping or a set operation has no collation.
    pub(crate) fn check_key_collation(&self, ty: Type, position: usize) -> Result<()> {
        let Some(both) = self.conflict(ty.collation) else { return Ok(()) };
        let hint = "You can choose the collation by applying the COLLATE clause to one or both expressions.";
        Err(with_position(self.mismatch("implicit", both).hint(hint), position))
    }

    /// Converts a value so that it sorts or groups under its own collation.
    pub(crate) fn collate_key(&self, key: Scalar, usage: CollationUse, position: usize) -> Result<Scalar> {
        let ty = key.ty();
        self.check_key_collation(ty, position)?;
        Ok(self.collate(key, ty, usage))
    }

    /// Converts the columns of a plan so that hashing them follows the collations in `schema`.
    pub(crate) fn collate_columns(&self, plan: Plan, schema: &[OutputColumn]) -> Plan {
        convert_columns(plan, schema, |value, ty| self.collate(value, ty, CollationUse::Equality))
    }

    /// Converts the leading columns of a plan back to the types in `schema`.
    pub(crate) fn uncollate_columns(&self, plan: Plan, schema: &[OutputColumn]) -> Plan {
        convert_columns(plan, schema, |value, ty| self.uncollate(value, ty, CollationUse::Equality))
    }

    /// Removes the rows that are duplicates under the collations of their columns.
    pub(crate) fn distinct_rows(&self, plan: Plan) -> Plan {
        let original = plan.schema.clone();
        let input = Box::new(self.collate_columns(plan, &original));
        let schema = input.schema.clone();
        self.uncollate_columns(Plan { op: Op::Distinct { input, on: Vec::new() }, schema }, &original)
    }

    /// Returns true if values of a type can be equal although their strings are not identical.
    pub(crate) fn is_nondeterministic(&self, ty: Type) -> bool {
        !self.collator(ty).is_deterministic() || self.field_types(ty, CollationUse::Equality, true).is_some()
    }

    /// Returns the unquoted name of a collation, for messages.
    pub(crate) fn collation_name(&self, oid: Oid) -> String {
        collation_name(self.catalog.full_catalog(), oid).1.to_owned()
    }

    /// Converts a value for comparison under the collation of `ty`, or under those of its fields.
    pub(crate) fn collate(&self, value: Scalar, ty: Type, usage: CollationUse) -> Scalar {
        let own = value.ty();
        match self.field_types(ty, usage, true) {
            Some(template) => convert_fields(value, template),
            None => value.collated_as(own.with_kind(usage.compared_type(own.kind, self.collator(ty)))),
        }
    }

    /// Reverses [`Binder::collate`] for a value that had the type `ty`.
    pub(crate) fn uncollate(&self, value: Scalar, ty: Type, usage: CollationUse) -> Scalar {
        match self.field_types(ty, usage, false) {
            Some(template) => convert_fields(value, template),
            None if value.ty().kind.is_collated() => value.collated_as(ty),
            None => value,
        }
    }

    /// For a record or an array of records, returns the argument of [`COLLATE_FIELDS`] that
    /// converts the fields to collated types, or back. Returns `None` if no field needs that.
    fn field_types(&self, ty: Type, usage: CollationUse, to_collated: bool) -> Option<Datum> {
        let kind = Some(ty.kind.element().unwrap_or(ty.kind)).filter(|kind| kind.repr() == Repr::Record)?;
        interrupt::checkpoint();
        let anonymous = self.settings.record_types.fields(ty.with_kind(kind));
        let (mut fields, mut is_needed) = (Vec::new(), false);
        let Some(known) = anonymous.as_deref().or_else(|| self.settings.text.fields(kind)) else {
            // The fields are known only at run time, so all strings get the default collation.
            let collator = self.collator(Type::new(TypeKind::Text));
            let bits = if to_collated { collator.to_stored() } else { 0 };
            return (usage == CollationUse::Order && !collator.is_bytewise()).then_some(Datum::Oid(bits));
        };
        for field in known {
            let compared = usage.compared_type(field.ty.kind, self.collator(field.ty));
            let nested = self.field_types(field.ty, usage, to_collated);
            is_needed |= compared != field.ty.kind || nested.is_some();
            fields.push((if to_collated { compared } else { field.ty.kind }, nested.unwrap_or(Datum::Null)));
        }
        is_needed.then(|| Datum::record(fields))
    }

    pub(crate) fn collator(&self, ty: Type) -> Collator {
        self.catalog.full_catalog().map(|catalog| catalog.collator(ty)).unwrap_or_default()
    }

    /// Returns the two collations between which an indeterminate one cannot choose.
    fn conflict(&self, collation: Derivation) -> Option<[Oid; 2]> {
        // Earlier releases stored definitions that mix "C" with its synonyms. They must still bind.
        let are_synonyms = |both: &[Oid; 2]| both.iter().all(|oid| collation::stored_name(*oid).is_some());
        collation.conflict().filter(|both| !(self.is_stored && are_synonyms(both)))
    }

    /// Fails with 42P22 if the collation for `operation` is indeterminate.
    fn check_determinate(&self, collation: Derivation, operation: &str) -> Result<()> {
        if self.conflict(collation).is_none() {
            return Ok(());
        }
        let message = format!("could not determine which collation to use for {operation}");
        Err(SqlError::new(INDETERMINATE_COLLATION, message).hint(SET_EXPLICITLY))
    }

    fn mismatch(&self, derivation: &str, both: [Oid; 2]) -> SqlError {
        let [first, second] = both.map(|oid| self.collation_name(oid));
        let message =
            format!("collation mismatch between {derivation} collations \"{first}\" and \"{second}\"");
        SqlError::new(COLLATION_MISMATCH, message)
    }
}

fn convert_fields(value: Scalar, template: Datum) -> Scalar {
    let ty = value.ty();
    let kind = if matches!(template, Datum::Oid(_)) { TypeKind::Oid } else { TypeKind::Record };
    let args = vec![value, Scalar::constant(template, kind)];
    Scalar::Call { function: &COLLATE_FIELDS, args, ty, position: NO_POSITION }
}

/// Projects each column through `convert`, which also receives its type in `types`. Adds no
/// projection if nothing changes.
fn convert_columns(plan: Plan, types: &[OutputColumn], convert: impl Fn(Scalar, Type) -> Scalar) -> Plan {
    let column = |(index, column): (usize, &OutputColumn)| {
        let value = Scalar::Column { index, ty: column.ty };
        match types.get(index) {
            Some(original) => convert(value, original.ty),
            None => value,
        }
    };
    let exprs: Vec<Scalar> = plan.schema.iter().enumerate().map(column).collect();
    if exprs.iter().all(|value| matches!(value, Scalar::Column { .. })) {
        return plan;
    }
    let schema = plan
        .schema
        .iter()
        .zip(&exprs)
        .map(|(column, value)| OutputColumn { ty: value.ty(), ..column.clone() })
        .collect();
    Plan { op: Op::Project { input: Box::new(plan), exprs }, schema }
}
