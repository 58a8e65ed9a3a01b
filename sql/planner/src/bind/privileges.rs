//! Records which privileges a statement requires, and of which role. See
//! [`crate::plan::privileges`].

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_parser::ast::ObjectName;
use cairn_sql_types::Oid;
use cairn_sql_types::collation::COLLATIONS_BY_OID;
use cairn_sql_types::error::Result;
use cairn_sql_types::name::TYPES_BY_OID;

use super::Binder;
use super::dml::target::ModifyTarget;
use super::expr::coerce::{NO_POSITION, with_position};

impl Binder<'_> {
    /// Returns the role whose privileges apply to the text being bound: the owner inside a view, or
    /// 0 for the role that runs the statement.
    pub(super) fn privilege_role(&self) -> Oid {
        self.view_stack.last().map_or(0, |view| view_privilege_role(view))
    }

    /// Like [`Binder::privilege_role`], for the base table of a target that may be reached through
    /// views.
    pub(super) fn target_privilege_role(&self, target: &ModifyTarget) -> Oid {
        target.views().next().map_or_else(|| self.privilege_role(), |(view, _)| view_privilege_role(view))
    }

    /// Requires privileges on an object.
    pub(super) fn require_privileges(&mut self, object: Oid, privileges: Privileges) {
        self.required_privileges.add(self.privilege_role(), object, privileges);
    }

    /// Requires privileges on a column. The column need not belong to a table.
    pub(super) fn require_column_privileges(&mut self, column: (Oid, i16), privileges: Privileges) {
        self.required_privileges.add_column(self.privilege_role(), column, privileges);
    }

    /// Requires USAGE on the schema if `name` is schema-qualified, both now and whenever the plan
    /// runs. `schema` is the schema of the object that the name resolved to.
    pub(super) fn require_schema_usage(&mut self, name: &ObjectName, schema: Oid) -> Result<()> {
        let qualifier = name.schema.as_ref().and_then(|qualifier| {
            // A name can also be an OID in a pseudo-schema. Only stored text is then exempt.
            self.catalog.schema_oid(qualifier).or((!self.ignores_search_path()).then_some(schema))
        });
        if let Some(qualifier) = qualifier {
            let position = self.view_stack.is_empty().then_some(name.position);
            self.required_privileges.add_schema(self.privilege_role(), qualifier, position);
        }
        self.check_schema_usage(name.schema.as_deref(), schema, name.position)
    }

    /// Looks up a relation for a definition. Fails as [`Binder::check_schema_usage`] does.
    pub(super) fn find_usable_table(&self, name: &ObjectName) -> Result<Option<Arc<TableDesc>>> {
        let Some(table) = self.catalog.table(name.schema.as_deref(), &name.name) else { return Ok(None) };
        self.check_schema_usage(name.schema.as_deref(), table.schema, NO_POSITION)?;
        Ok(Some(table))
    }

    /// Fails if a name that is qualified (`qualifier`) by a schema or an OID resolved to a schema
    /// that the role may not use. This is checked immediately, because a definition that uses the
    /// name has no plan and stores only the OID.
    pub(super) fn check_schema_usage(
        &self,
        qualifier: Option<&str>,
        schema: Oid,
        position: usize,
    ) -> Result<()> {
        if qualifier.is_none() || self.ignores_search_path() {
            return Ok(());
        }
        self.settings.text.check_schema_by_oid(schema).map_err(|error| with_position(error, position))
    }

    /// Like [`Binder::check_schema_usage`], for the name of a type or collation. A name at
    /// [`NO_POSITION`] was copied from an existing definition, and needs no privilege.
    pub(super) fn check_qualifier(&self, qualifier: Option<&str>, name: &str, position: usize) -> Result<()> {
        let schema = qualifier.and_then(|qualifier| match qualifier {
            TYPES_BY_OID | COLLATIONS_BY_OID if position == NO_POSITION => None,
            TYPES_BY_OID | COLLATIONS_BY_OID => {
                self.settings.text.names.as_ref()?.schema_of(name.parse().ok()?)
            }
            _ => self.catalog.schema_oid(qualifier),
        });
        schema.map_or(Ok(()), |schema| self.check_schema_usage(qualifier, schema, position))
    }

    /// Requires privileges for an operation on a target's rows or `columns`. The statement's role
    /// needs them on the relation that it names, and each view's owner needs them on the relation
    /// below that view.
    pub(super) fn require_target_privileges(
        &mut self,
        target: &ModifyTarget,
        columns: &[usize],
        privileges: Privileges,
    ) {
        self.annotate(|notes| {
            let (named, column_map) =
                (target.named(), target.views().next_back().map(|(_, column_map)| column_map));
            for (n, column) in named.columns.iter().enumerate() {
                let position = column_map.map_or(Some(n), |column_map| column_map.get(n).copied().flatten());
                if position.is_some_and(|position| columns.contains(&position)) {
                    notes.use_column((named.id, column.attnum));
                }
            }
        });
        let mut role = self.privilege_role();
        for (view, column_map) in target.views().rev() {
            self.required_privileges.add(role, view.id, privileges);
            for (column, position) in view.columns.iter().zip(column_map) {
                if position.is_some_and(|position| columns.contains(&position)) {
                    self.required_privileges.add_column(role, (view.id, column.attnum), privileges);
                }
            }
            role = view_privilege_role(view);
        }
        let table = &target.table;
        self.required_privileges.add(role, table.id, privileges);
        for position in columns {
            self.required_privileges.add_column(
                role,
                (table.id, table.columns[*position].attnum),
                privileges,
            );
        }
    }
}

/// Returns the role whose privileges apply inside a view. With `security_invoker` it is the role
/// that runs the statement (0), regardless of enclosing views.
fn view_privilege_role(view: &TableDesc) -> Oid {
    let is_invoker = view.view.as_ref().is_some_and(|desc| desc.runs_as_invoker());
    if is_invoker { 0 } else { view.owner }
}
