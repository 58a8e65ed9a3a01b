//! Derives the collations of expressions, like PostgreSQL's `parse_collate.c`.
//!
//! The type of each bound expression carries its [`Derivation`]. The planner applies it; see
//! [`crate::lower::collation`].

mod definitions;

use cairn_sql_catalog::ColumnDesc;
use cairn_sql_catalog::descriptor::collation::{collation_name, undefined_collation};
use cairn_sql_catalog::tree::{Expr, Form};
use cairn_sql_parser::ast::{self, ObjectName};
use cairn_sql_types::collation::{self, Collator, Derivation};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Oid, Result, Type, TypeKind};

use super::expr::coerce::with_position;
use super::{AtPosition, Binder};

pub(crate) const COLLATION_MISMATCH: SqlState = SqlState(*b"42P21");

/// Sets the collation of an expression, if its type is collatable.
pub(crate) fn collated(mut value: Expr, collation: Derivation) -> Expr {
    value.ty = value.ty.with_collation(collation);
    value
}

impl Binder<'_> {
    /// Binds `operand COLLATE name`. An unknown literal or parameter still takes its type from the
    /// context, and loses the collation if that type is not collatable.
    pub(crate) fn bind_collate(
        &mut self,
        operand: &ast::Expr,
        name: &ObjectName,
        position: usize,
    ) -> Result<Expr> {
        let value = self.bind_expr(operand)?;
        if value.ty.kind != TypeKind::Unknown {
            self.check_collatable(value.ty).map_err(|error| error.at(position))?;
        }
        let oid = self.resolve_collation(name, position)?;
        Ok(collated(value.wrap(Form::Collate(oid)), Derivation::explicit(oid)))
    }

    /// Like [`Binder::common_collation`], for the arguments of a call.
    pub(crate) fn input_collation(&self, args: &[Expr]) -> Result<Derivation> {
        self.common_collation(args.iter().map(|arg| (arg.ty, arg.position)))
    }

    /// Fails with 42P21 if a key of a sort, a grouping or a set operation has no collation.
    pub(crate) fn check_key_collation(&self, ty: Type, position: usize) -> Result<()> {
        let Some(both) = ty.collation.conflict() else { return Ok(()) };
        let hint = "You can choose the collation by applying the COLLATE clause to one or both expressions.";
        Err(self.mismatch("implicit", both).hint(hint).at_position(position))
    }

    /// Finds a collation by name. Errors point at `position`.
    pub(crate) fn resolve_collation(&self, name: &ObjectName, position: usize) -> Result<Oid> {
        let schema = name.schema.as_deref();
        self.check_qualifier(schema, &name.name, name.position).map_err(|mut error| {
            error.fields_mut().position = None;
            with_position(error, position)
        })?;
        let found = self.catalog.collation(schema, &name.name);
        let is_stored = schema == Some(collation::COLLATIONS_BY_OID);
        if !is_stored && let Some(found) = found.and_then(collation::by_oid) {
            found.locale.check_supported().map_err(|error| with_position(error, position))?;
        }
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

    /// Returns the unquoted name of a collation, for messages.
    pub(crate) fn collation_name(&self, oid: Oid) -> String {
        collation_name(self.catalog.full_catalog(), oid).1.to_owned()
    }

    pub(crate) fn collator(&self, ty: Type) -> Collator {
        self.catalog.full_catalog().map(|catalog| catalog.collator(ty)).unwrap_or_default()
    }

    /// Fails with 42P21 if the two columns of the foreign key `name` disagree on equality.
    pub fn check_key_collations(&self, name: &str, own: &ColumnDesc, referenced: &ColumnDesc) -> Result<()> {
        let types = [own.ty, referenced.ty];
        let oids = types.map(Type::collation_oid);
        if oids[0] == oids[1]
            || oids.contains(&0)
            || types.iter().all(|ty| self.collator(*ty).is_deterministic())
        {
            return Ok(());
        }
        let [first, second] = oids.map(|oid| self.collation_name(oid));
        let message = format!("foreign key constraint \"{name}\" cannot be implemented");
        Err(SqlError::new(COLLATION_MISMATCH, message).detail(format!(
            "Key columns \"{}\" of the referencing table and \"{}\" of the referenced table have incompatible \
             collations: \"{first}\" and \"{second}\".  If either collation is nondeterministic, then both \
             collations have to be the same.",
            own.name, referenced.name
        )))
    }

    fn mismatch(&self, derivation: &str, both: [Oid; 2]) -> SqlError {
        let [first, second] = both.map(|oid| self.collation_name(oid));
        let message =
            format!("collation mismatch between {derivation} collations \"{first}\" and \"{second}\"");
        SqlError::new(COLLATION_MISMATCH, message)
    }
}
