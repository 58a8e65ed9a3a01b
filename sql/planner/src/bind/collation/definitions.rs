//! Collations in the definitions of columns, domains, variables, indexes and partition keys.

use cairn_sql_catalog::{IndexColumn, IndexMethod};
use cairn_sql_parser::ast::ObjectName;
use cairn_sql_types::collation::{Collator, Derivation};
use cairn_sql_types::{Result, SqlError, SqlState, Type};

use super::COLLATION_MISMATCH;
use crate::bind::Binder;
use crate::bind::expr::coerce::with_position;
use crate::lower::collation::{INDETERMINATE_COLLATION, SET_EXPLICITLY};

impl Binder<'_> {
    /// Applies the COLLATE clause of a declaration to its type.
    pub(crate) fn declare_collation(&self, ty: Type, clause: Option<&ObjectName>) -> Result<Type> {
        let Some(name) = clause else { return Ok(ty) };
        let oid = self.resolve_collation(name, name.position)?;
        self.check_collatable(ty).map_err(|error| with_position(error, name.position))?;
        Ok(ty.with_collation(Derivation::implicit(oid)))
    }

    /// Fails with 42804 unless the type is collatable.
    pub(crate) fn check_collatable(&self, ty: Type) -> Result<()> {
        if ty.kind.is_collatable() {
            return Ok(());
        }
        let message = format!("collations are not supported by type {}", self.format_type(ty.kind));
        Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message))
    }

    /// Returns the type of a table or view column that takes its values from a query. Fails with
    /// 42P22 if its collation is indeterminate.
    pub(crate) fn derived_column_type(&self, name: &str, ty: Type, is_view: bool) -> Result<Type> {
        if is_view {
            self.planner().check_determinate(ty.collation, &format!("view column \"{name}\""))?;
        } else if ty.collation.conflict().is_some() {
            let shown = self.format_type(ty.kind);
            let message =
                format!("no collation was derived for column \"{name}\" with collatable type {shown}");
            return Err(SqlError::new(INDETERMINATE_COLLATION, message).hint(SET_EXPLICITLY));
        }
        Ok(ty.referenced())
    }

    /// Fails with 42P21 if two definitions of an inherited column differ in their collations.
    /// `column` describes it.
    pub(crate) fn check_same_collation(&self, column: &str, types: [Type; 2]) -> Result<()> {
        if types[0].collation_oid() == types[1].collation_oid() {
            return Ok(());
        }
        let [first, second] = types.map(|ty| self.collation_name(ty.collation_oid()));
        let error = SqlError::new(COLLATION_MISMATCH, format!("{column} has a collation conflict"));
        Err(error.detail(format!("\"{first}\" versus \"{second}\"")))
    }

    /// Sets the collator of a key column over values of type `ty`, from its collation and its
    /// operator class. Drops a COLLATE clause that only repeats the collation of `ty`.
    pub fn set_key_collator(&self, part: &mut IndexColumn, ty: Type, method: IndexMethod) -> Result<()> {
        let declared = match part.collation {
            Some(oid) => self.check_collatable(ty).map(|()| ty.with_collation(Derivation::implicit(oid)))?,
            None => self.planner().check_determinate(ty.collation, "index expression").map(|()| ty)?,
        };
        part.collation.take_if(|oid| *oid == ty.collation_oid() && ty.collation.conflict().is_none());
        let collator = self.collator(declared);
        let pattern_class = part.opclass.as_ref().filter(|class| class.ends_with("_pattern_ops"));
        if let Some(class) = pattern_class.filter(|_| !collator.is_deterministic()) {
            let message =
                format!("nondeterministic collations are not supported for operator class \"{class}\"");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        if !ty.kind.is_collatable() && self.planner().is_nondeterministic(ty) {
            return Err(SqlError::unsupported("a key on a row type with a nondeterministic collation"));
        }
        let is_needed = match method {
            IndexMethod::Gin => false,
            IndexMethod::BTree | IndexMethod::Brin => pattern_class.is_none(),
            _ => !collator.is_deterministic(),
        };
        part.collator = if is_needed { collator } else { Collator::default() };
        Ok(())
    }
}
