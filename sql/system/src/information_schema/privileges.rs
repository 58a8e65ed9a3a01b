//! The `information_schema.*_privileges` views and their `role_*_grants` counterparts. The latter
//! omit privileges that are visible only because they were granted to PUBLIC.

use std::sync::Arc;

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::{AclItem, Privileges, default_acl};
use cairn_sql_catalog::role::Roles;
use cairn_sql_catalog::{Descriptor, DescriptorKind};

use crate::cell::*;
use crate::{CatalogSource, Row, Rows, SystemView};

views! { INFORMATION_SCHEMA {
    OF_TABLES "table_privileges" 13416 table_privileges { "grantor" Name, "grantee" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "privilege_type" Varchar, "is_grantable" Varchar, "with_hierarchy" Varchar }
    OF_COLUMNS "column_privileges" 13285 column_privileges { "grantor" Name, "grantee" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name, "privilege_type" Varchar, "is_grantable" Varchar }
    OF_ROUTINES "routine_privileges" 13353 routine_privileges { "grantor" Name, "grantee" Name, "specific_catalog" Name, "specific_schema" Name, "specific_name" Name, "routine_catalog" Name, "routine_schema" Name, "routine_name" Name, "privilege_type" Varchar, "is_grantable" Varchar }
    OF_TYPES "udt_privileges" 13445 udt_privileges { "grantor" Name, "grantee" Name, "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "privilege_type" Varchar, "is_grantable" Varchar }
    USAGE "usage_privileges" 13454 usage_privileges { "grantor" Name, "grantee" Name, "object_catalog" Name, "object_schema" Name, "object_name" Name, "object_type" Varchar, "privilege_type" Varchar, "is_grantable" Varchar }
} }

/// Declares the `role_*_grants` counterpart of a view. It has the same columns.
const fn role_grants_view(
    all: &SystemView,
    name: &'static str,
    oid: u32,
    rows: fn(&dyn CatalogSource) -> Vec<Row>,
) -> SystemView {
    SystemView { schema: all.schema, name, oid, columns: all.columns, rows: Rows::Catalog(rows) }
}

pub(crate) static ROLE_TABLE_GRANTS: SystemView =
    role_grants_view(&OF_TABLES, "role_table_grants", 13421, |source| {
        PrivilegeViews::new(source, true).table_rows()
    });
pub(crate) static ROLE_COLUMN_GRANTS: SystemView =
    role_grants_view(&OF_COLUMNS, "role_column_grants", 13344, |source| {
        PrivilegeViews::new(source, true).column_rows()
    });
pub(crate) static ROLE_ROUTINE_GRANTS: SystemView =
    role_grants_view(&OF_ROUTINES, "role_routine_grants", 13358, |source| {
        PrivilegeViews::new(source, true).routine_rows()
    });
pub(crate) static ROLE_UDT_GRANTS: SystemView =
    role_grants_view(&OF_TYPES, "role_udt_grants", 13450, |source| {
        PrivilegeViews::new(source, true).udt_rows()
    });
pub(crate) static ROLE_USAGE_GRANTS: SystemView =
    role_grants_view(&USAGE, "role_usage_grants", 13459, |source| {
        PrivilegeViews::new(source, true).usage_rows()
    });

fn table_privileges(source: &dyn CatalogSource) -> Vec<Row> {
    PrivilegeViews::new(source, false).table_rows()
}

fn column_privileges(source: &dyn CatalogSource) -> Vec<Row> {
    PrivilegeViews::new(source, false).column_rows()
}

fn routine_privileges(source: &dyn CatalogSource) -> Vec<Row> {
    PrivilegeViews::new(source, false).routine_rows()
}

fn udt_privileges(source: &dyn CatalogSource) -> Vec<Row> {
    PrivilegeViews::new(source, false).udt_rows()
}

fn usage_privileges(source: &dyn CatalogSource) -> Vec<Row> {
    PrivilegeViews::new(source, false).usage_rows()
}

/// Builds the rows of the privilege views for one session.
struct PrivilegeViews<'s> {
    source: &'s dyn CatalogSource,
    database: String,
    roles: Roles,
    /// Lists only grants whose grantor or grantee is one of the session's roles.
    enabled_roles_only: bool,
}

/// One privilege that a grantor has given to a grantee.
#[derive(PartialEq)]
struct PrivilegeRow<'r> {
    grantor: &'r str,
    grantee: &'r str,
    privilege: &'static str,
    is_grantable: &'static str,
}

impl PrivilegeViews<'_> {
    fn new(source: &dyn CatalogSource, enabled_roles_only: bool) -> PrivilegeViews<'_> {
        PrivilegeViews { source, database: source.database(), roles: source.roles(), enabled_roles_only }
    }

    /// Expands an ACL into one entry per privilege. Omits privileges outside `mask` and grants that
    /// the session may not see.
    fn expand_acl(&self, owner: u32, acl: &[AclItem], mask: Privileges) -> Vec<PrivilegeRow<'_>> {
        let role_name = |role: u32| self.roles.get(role).map_or("PUBLIC", |role| role.name.as_str());
        // The SQL standard lacks MAINTAIN.
        let (mask, mut all) = (mask.without(Privileges::MAINTAIN), Vec::new());
        for item in acl {
            let to_public = item.grantee == 0;
            let is_own = self.source.has_privs_of_role(item.grantor)
                || !to_public && self.source.has_privs_of_role(item.grantee);
            if !is_own && (self.enabled_roles_only || !to_public) {
                continue;
            }
            let is_owner = !to_public && self.roles.inherits(item.grantee, owner);
            all.extend(item.privileges.intersection(mask).iter_named().map(|(privilege, bit)| {
                let is_grantable = is_owner || !item.grantable.intersection(bit).is_empty();
                let is_grantable = if is_grantable { "YES" } else { "NO" };
                PrivilegeRow {
                    grantor: role_name(item.grantor),
                    grantee: role_name(item.grantee),
                    privilege,
                    is_grantable,
                }
            }));
        }
        all
    }

    /// Returns the tables and views with their schema names.
    fn tables(&self) -> Vec<(Arc<TableDesc>, String)> {
        let mut relations = self.source.relations();
        relations.retain(|table| matches!(table.kind, DescriptorKind::Table | DescriptorKind::View));
        let named = |table: Arc<TableDesc>| {
            let schema = self.source.schema_name(table.schema);
            (table, schema)
        };
        relations.into_iter().map(named).collect()
    }

    fn table_rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for (table, schema) in self.tables() {
            let grant_rows = self.expand_acl(table.owner, &table.acl(Part::Whole), Privileges(u16::MAX));
            rows.extend(grant_rows.iter().map(|grant_rows| {
                // `with_hierarchy`: SELECT on a table also covers the tables that inherit from it.
                let with_hierarchy = if grant_rows.privilege == "SELECT" { "YES" } else { "NO" };
                let names = [
                    grant_rows.grantor,
                    grant_rows.grantee,
                    &schema,
                    &table.name,
                    grant_rows.privilege,
                    grant_rows.is_grantable,
                    with_hierarchy,
                ];
                OF_TABLES.row_of_names(&self.database, &names)
            }));
        }
        rows
    }

    fn column_rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for (table, schema) in self.tables() {
            let table_acl = table.acl(Part::Whole);
            for column in table.columns.iter().filter(|column| !column.hidden) {
                let mut grant_rows = self.expand_acl(table.owner, &table_acl, Privileges::ALL_ON_COLUMN);
                let column_acl = table.acl(Part::Column(column.attnum));
                for other in self.expand_acl(table.owner, &column_acl, Privileges::ALL_ON_COLUMN) {
                    if !grant_rows.contains(&other) {
                        grant_rows.push(other);
                    }
                }
                rows.extend(grant_rows.iter().map(|grant_rows| {
                    let PrivilegeRow { grantor, grantee, privilege, is_grantable } = *grant_rows;
                    let names =
                        [grantor, grantee, &schema, &table.name, &column.name, privilege, is_grantable];
                    OF_COLUMNS.row_of_names(&self.database, &names)
                }));
            }
        }
        rows
    }

    fn routine_rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for desc in self.source.routines() {
            let (schema, specific) =
                (self.source.schema_name(desc.schema), format!("{}_{}", desc.name, desc.id));
            let grant_rows = self.expand_acl(desc.owner, &desc.acl(Part::Whole), Privileges::EXECUTE);
            rows.extend(grant_rows.iter().map(|grant_rows| {
                let PrivilegeRow { grantor, grantee, privilege, is_grantable } = *grant_rows;
                let names =
                    [grantor, grantee, &schema, &specific, &schema, &desc.name, privilege, is_grantable];
                OF_ROUTINES.row_of_names(&self.database, &names)
            }));
        }
        rows
    }

    fn udt_rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        let composites = self.source.types().into_iter().filter(|ty| ty.fields().is_some());
        let composites = composites.map(|ty| (ty.acl(Part::Whole), Descriptor::from(ty)));
        // Each table and view also has a row type.
        let relations =
            self.source.relations().into_iter().filter(|table| table.has_rows() || table.is_view());
        let row_types =
            relations.map(|table| (default_acl(DescriptorKind::Type, table.owner), Descriptor::from(table)));
        for (acl, ty) in composites.chain(row_types) {
            let schema = self.source.schema_name(ty.schema);
            let grant_rows = self.expand_acl(ty.owner, &acl, Privileges::USAGE);
            rows.extend(grant_rows.iter().map(|grant_rows| {
                let names = [
                    grant_rows.grantor,
                    grant_rows.grantee,
                    &schema,
                    &ty.name,
                    "TYPE USAGE",
                    grant_rows.is_grantable,
                ];
                OF_TYPES.row_of_names(&self.database, &names)
            }));
        }
        rows
    }

    /// Returns the USAGE privileges on domains, sequences and collations. PUBLIC may use all
    /// collations.
    fn usage_rows(&self) -> Vec<Row> {
        let row = |grant_rows: &PrivilegeRow<'_>, schema: &str, object: &str, class: &str| {
            let names = [
                grant_rows.grantor,
                grant_rows.grantee,
                schema,
                object,
                class,
                grant_rows.privilege,
                grant_rows.is_grantable,
            ];
            USAGE.row_of_names(&self.database, &names)
        };
        let mut rows = Vec::new();
        let to_public = AclItem {
            grantee: 0,
            grantor: OWNER,
            privileges: Privileges::USAGE,
            grantable: Privileges::NONE,
        };
        for (schema, collation, owner) in crate::pg_catalog::pg_collation::names(self.source) {
            let grants =
                self.expand_acl(owner, &[AclItem { grantor: owner, ..to_public }], Privileges::USAGE);
            rows.extend(grants.into_iter().map(|grant| row(&grant, &schema, &collation, "COLLATION")));
        }
        let domains = self.source.types().into_iter().filter(|ty| ty.domain().is_some());
        let domains = domains.map(|ty| (ty.acl(Part::Whole), Descriptor::from(ty), "DOMAIN"));
        let relations = self.source.relations().into_iter();
        let sequences = relations.filter(|relation| relation.kind == DescriptorKind::Sequence);
        // A sequence with the default ACL has no rows here.
        let sequences = sequences.filter_map(|sequence| {
            Some((sequence.grants.get(&Part::Whole)?.clone(), Descriptor::from(sequence), "SEQUENCE"))
        });
        for (acl, object, class) in domains.chain(sequences) {
            let schema = self.source.schema_name(object.schema);
            let grant_rows = self.expand_acl(object.owner, &acl, Privileges::USAGE);
            rows.extend(grant_rows.iter().map(|grant_rows| row(grant_rows, &schema, &object.name, class)));
        }
        rows
    }
}
