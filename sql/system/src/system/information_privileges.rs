//! Rights as the standard's views tell of them. Each has a second one that leaves out what only everybody has been granted, by
//! others.

use std::sync::Arc;

use super::cell::*;
use super::{CatalogSource, Row, Rows, SystemView};
use crate::catalog::RelationKind;
use crate::catalog::dependency::Part;
use crate::catalog::privilege::{Granted, Rights, default_list};
use crate::role::Roles;
use crate::types::collation;

views! { INFORMATION_SCHEMA {
    OF_TABLES "table_privileges" 13416 of_tables { "grantor" Name, "grantee" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "privilege_type" Varchar, "is_grantable" Varchar, "with_hierarchy" Varchar }
    OF_COLUMNS "column_privileges" 13285 of_columns { "grantor" Name, "grantee" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name, "privilege_type" Varchar, "is_grantable" Varchar }
    OF_ROUTINES "routine_privileges" 13353 of_routines { "grantor" Name, "grantee" Name, "specific_catalog" Name, "specific_schema" Name, "specific_name" Name, "routine_catalog" Name, "routine_schema" Name, "routine_name" Name, "privilege_type" Varchar, "is_grantable" Varchar }
    OF_TYPES "udt_privileges" 13445 of_types { "grantor" Name, "grantee" Name, "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "privilege_type" Varchar, "is_grantable" Varchar }
    USAGE "usage_privileges" 13454 usage { "grantor" Name, "grantee" Name, "object_catalog" Name, "object_schema" Name, "object_name" Name, "object_type" Varchar, "privilege_type" Varchar, "is_grantable" Varchar }
} }

/// The same view of what the session's roles have granted or been granted.
const fn to_roles(
    all: &SystemView,
    name: &'static str,
    oid: u32,
    rows: fn(&dyn CatalogSource) -> Vec<Row>,
) -> SystemView {
    SystemView { schema: all.schema, name, oid, columns: all.columns, rows: Rows::Catalog(rows) }
}

pub(super) static OF_TABLES_TO_ROLES: SystemView =
    to_roles(&OF_TABLES, "role_table_grants", 13421, |source| Grants::new(source, true).of_tables());
pub(super) static OF_COLUMNS_TO_ROLES: SystemView =
    to_roles(&OF_COLUMNS, "role_column_grants", 13344, |source| Grants::new(source, true).of_columns());
pub(super) static OF_ROUTINES_TO_ROLES: SystemView =
    to_roles(&OF_ROUTINES, "role_routine_grants", 13358, |source| Grants::new(source, true).of_routines());
pub(super) static OF_TYPES_TO_ROLES: SystemView =
    to_roles(&OF_TYPES, "role_udt_grants", 13450, |source| Grants::new(source, true).of_types());
pub(super) static USAGE_TO_ROLES: SystemView =
    to_roles(&USAGE, "role_usage_grants", 13459, |source| Grants::new(source, true).usage());

fn of_tables(source: &dyn CatalogSource) -> Vec<Row> {
    Grants::new(source, false).of_tables()
}

fn of_columns(source: &dyn CatalogSource) -> Vec<Row> {
    Grants::new(source, false).of_columns()
}

fn of_routines(source: &dyn CatalogSource) -> Vec<Row> {
    Grants::new(source, false).of_routines()
}

fn of_types(source: &dyn CatalogSource) -> Vec<Row> {
    Grants::new(source, false).of_types()
}

fn usage(source: &dyn CatalogSource) -> Vec<Row> {
    Grants::new(source, false).usage()
}

/// Rights as one session sees them.
struct Grants<'s> {
    source: &'s dyn CatalogSource,
    database: String,
    roles: Roles,
    /// Only what its roles have granted or been granted.
    is_own: bool,
}

/// A right that somebody has.
#[derive(PartialEq)]
struct Given<'r> {
    by: &'r str,
    to: &'r str,
    right: &'static str,
    is_grantable: &'static str,
}

impl Grants<'_> {
    fn new(source: &dyn CatalogSource, is_own: bool) -> Grants<'_> {
        Grants { source, database: source.database(), roles: source.roles(), is_own }
    }

    /// What a list on something with this owner says of some rights.
    fn given(&self, owner: u32, list: &[Granted], wanted: Rights) -> Vec<Given<'_>> {
        let called = |role: u32| self.roles.get(role).map_or("PUBLIC", |role| role.name.as_str());
        let mut all = Vec::new();
        for granted in list {
            let to_all = granted.to == 0;
            let is_own = self.source.acts_for(granted.by) || !to_all && self.source.acts_for(granted.to);
            if !is_own && (self.is_own || !to_all) {
                continue;
            }
            let is_owner = !to_all && self.roles.inherits(granted.to, owner);
            all.extend(granted.rights.within(wanted).each_named().map(|(right, bit)| {
                let is_grantable = is_owner || !granted.grantable.within(bit).is_none();
                let is_grantable = if is_grantable { "YES" } else { "NO" };
                Given { by: called(granted.by), to: called(granted.to), right, is_grantable }
            }));
        }
        all
    }

    /// Tables and views with their schemas' names.
    fn tables(&self) -> Vec<(Arc<TableDesc>, String)> {
        let mut relations = self.source.relations();
        relations.retain(|table| matches!(table.kind, RelationKind::Table | RelationKind::View));
        let named = |table: Arc<TableDesc>| {
            let schema = self.source.schema_name(table.schema);
            (table, schema)
        };
        relations.into_iter().map(named).collect()
    }

    fn of_tables(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for (table, schema) in self.tables() {
            let given = self.given(table.owner, &table.grants_of(Part::Whole), Rights(u16::MAX));
            rows.extend(given.iter().map(|given| {
                // Who may read a table may read what inherits from it.
                let of_all = if given.right == "SELECT" { "YES" } else { "NO" };
                let names =
                    [given.by, given.to, &schema, &table.name, given.right, given.is_grantable, of_all];
                OF_TABLES.row_of_names(&self.database, &names)
            }));
        }
        rows
    }

    fn of_columns(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for (table, schema) in self.tables() {
            let of_table = table.grants_of(Part::Whole);
            for column in table.columns.iter().filter(|column| !column.hidden) {
                let mut given = self.given(table.owner, &of_table, Rights::OF_COLUMN);
                let of_column = table.grants_of(Part::Column(column.attnum));
                for other in self.given(table.owner, &of_column, Rights::OF_COLUMN) {
                    if !given.contains(&other) {
                        given.push(other);
                    }
                }
                rows.extend(given.iter().map(|given| {
                    let Given { by, to, right, is_grantable } = *given;
                    let names = [by, to, &schema, &table.name, &column.name, right, is_grantable];
                    OF_COLUMNS.row_of_names(&self.database, &names)
                }));
            }
        }
        rows
    }

    fn of_routines(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for desc in self.source.routines() {
            let (schema, specific) =
                (self.source.schema_name(desc.schema), format!("{}_{}", desc.name, desc.id));
            let given = self.given(desc.owner, &desc.grants_of(Part::Whole), Rights::EXECUTE);
            rows.extend(given.iter().map(|given| {
                let Given { by, to, right, is_grantable } = *given;
                let names = [by, to, &schema, &specific, &schema, &desc.name, right, is_grantable];
                OF_ROUTINES.row_of_names(&self.database, &names)
            }));
        }
        rows
    }

    fn of_types(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        let composites = self.source.types().into_iter().filter(|ty| ty.fields().is_some());
        let composites = composites.map(|ty| (ty.grants_of(Part::Whole), ty));
        // The rows of a table or view are of a type, too.
        let relations =
            self.source.relations().into_iter().filter(|table| table.has_rows() || table.is_view());
        let of_rows = relations.map(|table| (default_list(RelationKind::Type, table.owner), table));
        for (list, ty) in composites.chain(of_rows) {
            let schema = self.source.schema_name(ty.schema);
            let given = self.given(ty.owner, &list, Rights::USAGE);
            rows.extend(given.iter().map(|given| {
                let names = [given.by, given.to, &schema, &ty.name, "TYPE USAGE", given.is_grantable];
                OF_TYPES.row_of_names(&self.database, &names)
            }));
        }
        rows
    }

    /// Of collations, which everybody may use, domains and sequences.
    fn usage(&self) -> Vec<Row> {
        let row = |given: &Given<'_>, schema: &str, object: &str, class: &str| {
            let names = [given.by, given.to, schema, object, class, given.right, given.is_grantable];
            USAGE.row_of_names(&self.database, &names)
        };
        let mut rows = Vec::new();
        let to_all = Granted { to: 0, by: OWNER, rights: Rights::USAGE, grantable: Rights::NONE };
        for given in self.given(OWNER, &[to_all], Rights::USAGE) {
            let collations = collation::ALL.iter();
            rows.extend(collations.map(|known| row(&given, PG_CATALOG, known.name, "COLLATION")));
        }
        let domains = self.source.types().into_iter().filter(|ty| ty.domain().is_some());
        let domains = domains.map(|ty| (ty.grants_of(Part::Whole), ty, "DOMAIN"));
        let relations = self.source.relations().into_iter();
        let sequences = relations.filter(|relation| relation.kind == RelationKind::Sequence);
        // By default their owners' rights are not told of.
        let sequences = sequences
            .filter_map(|sequence| Some((sequence.grants.get(&Part::Whole)?.clone(), sequence, "SEQUENCE")));
        for (list, object, class) in domains.chain(sequences) {
            let schema = self.source.schema_name(object.schema);
            let given = self.given(object.owner, &list, Rights::USAGE);
            rows.extend(given.iter().map(|given| row(given, &schema, &object.name, class)));
        }
        rows
    }
}
