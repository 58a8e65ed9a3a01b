//! Checks the privilege to use the schemas that a statement names. The rewriter records the
//! privileges on relations, and the planner those on functions. See [`crate::plan::privileges`].

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::tree::NO_POSITION;
use cairn_sql_parser::ast::ObjectName;
use cairn_sql_types::collation::COLLATIONS_BY_OID;
use cairn_sql_types::name::TYPES_BY_OID;
use cairn_sql_types::{Oid, Result};

use super::Binder;
use super::expr::coerce::with_position;

impl Binder<'_> {
    /// Requires USAGE on the schema if `name` is schema-qualified, both now and whenever the plan
    /// runs. `schema` is the schema of the object that the name resolved to.
    pub(crate) fn require_schema_usage(&mut self, name: &ObjectName, schema: Oid) -> Result<()> {
        if let Some(qualifier) = &name.schema {
            // A name can also be an OID in a pseudo-schema.
            let qualifier = self.catalog.schema_oid(qualifier).unwrap_or(schema);
            self.required_privileges.add_schema(0, qualifier, Some(name.position));
        }
        self.check_schema_usage(name.schema.as_deref(), schema, name.position)
    }

    /// Looks up a relation for a definition. Fails as [`Binder::check_schema_usage`] does.
    pub(crate) fn find_usable_table(&self, name: &ObjectName) -> Result<Option<Arc<TableDesc>>> {
        let Some(table) = self.catalog.table(name.schema.as_deref(), &name.name) else { return Ok(None) };
        self.check_schema_usage(name.schema.as_deref(), table.schema, NO_POSITION)?;
        Ok(Some(table))
    }

    /// Fails if a name that is qualified (`qualifier`) by a schema or an OID resolved to a schema
    /// that the role may not use. This is checked immediately, because a definition that uses the
    /// name has no plan and stores only the OID.
    pub(crate) fn check_schema_usage(
        &self,
        qualifier: Option<&str>,
        schema: Oid,
        position: usize,
    ) -> Result<()> {
        if qualifier.is_none() {
            return Ok(());
        }
        self.settings.text.check_schema_by_oid(schema).map_err(|error| with_position(error, position))
    }

    /// Like [`Binder::check_schema_usage`], for the name of a type or collation. A name at
    /// [`NO_POSITION`] was copied from an existing definition, and needs no privilege.
    pub(crate) fn check_qualifier(&self, qualifier: Option<&str>, name: &str, position: usize) -> Result<()> {
        let schema = qualifier.and_then(|qualifier| match qualifier {
            TYPES_BY_OID | COLLATIONS_BY_OID if position == NO_POSITION => None,
            TYPES_BY_OID | COLLATIONS_BY_OID => {
                self.settings.text.names.as_ref()?.schema_of(name.parse().ok()?)
            }
            _ => self.catalog.schema_oid(qualifier),
        });
        schema.map_or(Ok(()), |schema| self.check_schema_usage(qualifier, schema, position))
    }
}
