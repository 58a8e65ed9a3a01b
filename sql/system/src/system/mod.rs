//! System views: `pg_catalog` and `information_schema`, computed from the descriptors on demand.
//!
//! Each file declares one view or a few related ones: the columns, which match PostgreSQL 15's in
//! name and order, and a function that builds the rows from a [`CatalogSource`]. PostgreSQL's
//! system tables are implemented as such views too. `empty` declares the views for features that
//! Cairn lacks.

use std::sync::Arc;

use crate::catalog::dependency::Part;
use crate::catalog::privilege::{AclItem, Privileges};
use crate::catalog::system::{
    CatalogSource, Row, Rows, SequenceEntry, SystemView, all_views, register, schemas,
};
use crate::catalog::{RelationKind, TableDesc, oids};
use crate::inspect;
use crate::role::Roles;
use crate::types::{Datum, Oid, TypeKind};

/// Declares the module's `VIEW`, whose rows come from the module's `rows` function.
macro_rules! view {
    ($schema:ident $name:literal $oid:literal { $($column:literal $kind:ident),* $(,)? }) => {
        pub static VIEW: super::SystemView = super::SystemView {
            schema: $schema,
            name: $name,
            oid: $oid,
            columns: &[$(($column, crate::types::TypeKind::$kind)),*],
            rows: super::Rows::Catalog(rows),
        };
    };
}

/// Declares several views, each with the function that builds its rows.
macro_rules! views {
    ($schema:ident { $($view:ident $name:literal $oid:literal $rows:ident { $($column:literal $kind:ident),* $(,)? })* }) => {
        $(pub static $view: super::SystemView = super::SystemView {
            schema: $schema,
            name: $name,
            oid: $oid,
            columns: &[$(($column, crate::types::TypeKind::$kind)),*],
            rows: super::Rows::Catalog($rows),
        };)*
    };
}

/// Declares a view without rows.
macro_rules! empty {
    ($view:ident $schema:ident $name:literal $oid:literal { $($column:literal $kind:ident),* $(,)? }) => {
        static $view: SystemView = SystemView {
            schema: $schema,
            name: $name,
            oid: $oid,
            columns: &[$(($column, $kind)),*],
            rows: Rows::Catalog(|_| Vec::new()),
        };
    };
}

mod cell;
mod constraints;
pub mod definition;
mod empty;
mod func;
mod information_attributes;
mod information_characters;
mod information_check_constraints;
mod information_columns;
mod information_constraint_column_usage;
mod information_domains;
mod information_elements;
mod information_enabled_roles;
mod information_key_column_usage;
mod information_parameters;
mod information_privileges;
mod information_referential_constraints;
mod information_routines;
mod information_schema_catalog_name;
mod information_schemata;
mod information_sequences;
mod information_table_constraints;
mod information_tables;
mod information_triggers;
mod information_type;
mod information_usage;
mod information_views;
mod listed;
pub mod partition;
mod pg_aggregate;
mod pg_am;
mod pg_attrdef;
mod pg_attribute;
mod pg_auth_members;
mod pg_authid;
mod pg_cast;
mod pg_class;
mod pg_collation;
mod pg_constraint;
mod pg_cursors;
mod pg_database;
mod pg_db_role_setting;
mod pg_default_acl;
mod pg_depend;
mod pg_description;
mod pg_enum;
mod pg_event_trigger;
mod pg_extension;
mod pg_group;
mod pg_index;
mod pg_indexes;
mod pg_inherits;
mod pg_init_privs;
mod pg_language;
mod pg_largeobject;
mod pg_locks;
mod pg_matviews;
mod pg_namespace;
mod pg_opclass;
mod pg_operator;
mod pg_partitioned_table;
mod pg_policy;
mod pg_prepared_statements;
mod pg_proc;
mod pg_range;
mod pg_rewrite;
mod pg_roles;
pub(crate) mod pg_rules;
mod pg_sequence;
mod pg_sequences;
mod pg_settings;
mod pg_shadow;
mod pg_shdepend;
mod pg_stat_activity;
mod pg_stat_archiver;
mod pg_stat_bgwriter;
mod pg_stat_database;
mod pg_stat_relations;
mod pg_stat_ssl;
mod pg_stat_statements;
mod pg_stats;
mod pg_tables;
mod pg_tablespace;
mod pg_timezone_names;
mod pg_trigger;
mod pg_ts;
mod pg_type;
mod pg_views;
mod relation;
pub mod routine;
mod standard_domains;

pub use cell::{HEAP, constraint_oid, default_storage, is_index_visible};
pub use information_type::type_property;
pub use pg_description::comment;
pub use relation::{Relation, find_relation, is_visible};
pub use standard_domains::STANDARD_DOMAINS;

static VIEWS: &[&SystemView] = &[
    &pg_class::VIEW,
    &pg_namespace::VIEW,
    &pg_attribute::VIEW,
    &pg_type::VIEW,
    &pg_enum::VIEW,
    &pg_event_trigger::VIEW,
    &pg_range::VIEW,
    &pg_extension::VIEW,
    &pg_extension::PG_AVAILABLE_EXTENSIONS,
    &pg_extension::PG_AVAILABLE_EXTENSION_VERSIONS,
    &pg_index::VIEW,
    &pg_constraint::VIEW,
    &pg_attrdef::VIEW,
    &pg_depend::VIEW,
    &pg_shdepend::VIEW,
    &pg_am::VIEW,
    &pg_proc::VIEW,
    &pg_trigger::VIEW,
    &pg_rules::VIEW,
    &pg_policy::VIEW,
    &pg_policy::PG_POLICIES,
    &pg_operator::VIEW,
    &pg_aggregate::VIEW,
    &pg_database::VIEW,
    &pg_db_role_setting::VIEW,
    &pg_default_acl::VIEW,
    &pg_description::VIEW,
    &pg_description::SHARED,
    &pg_roles::VIEW,
    &pg_authid::VIEW,
    &pg_shadow::VIEW,
    &pg_shadow::PG_USER,
    &pg_auth_members::VIEW,
    &pg_group::VIEW,
    &pg_collation::VIEW,
    &pg_settings::VIEW,
    &pg_stat_activity::VIEW,
    &pg_sequence::VIEW,
    &pg_sequences::VIEW,
    &pg_tables::VIEW,
    &pg_views::VIEW,
    &pg_matviews::VIEW,
    &pg_rewrite::VIEW,
    &pg_indexes::VIEW,
    &pg_inherits::VIEW,
    &pg_partitioned_table::VIEW,
    &pg_tablespace::VIEW,
    &pg_cast::VIEW,
    &pg_locks::VIEW,
    &pg_init_privs::VIEW,
    &pg_language::VIEW,
    &pg_largeobject::PAGES,
    &pg_largeobject::OBJECTS,
    &pg_opclass::VIEW,
    &pg_opclass::FAMILIES,
    &pg_stats::VIEW,
    &pg_cursors::VIEW,
    &pg_prepared_statements::VIEW,
    &pg_stat_archiver::VIEW,
    &pg_stat_bgwriter::VIEW,
    &pg_stat_database::VIEW,
    &pg_stat_database::CONFLICTS,
    &pg_stat_ssl::VIEW,
    &pg_stat_statements::STATEMENTS,
    &pg_stat_statements::INFO,
    &pg_stat_relations::STATIO_ALL_INDEXES,
    &pg_stat_relations::STATIO_ALL_SEQUENCES,
    &pg_stat_relations::STATIO_ALL_TABLES,
    &pg_stat_relations::STATIO_USER_INDEXES,
    &pg_stat_relations::STATIO_USER_SEQUENCES,
    &pg_stat_relations::STATIO_USER_TABLES,
    &pg_stat_relations::STAT_ALL_INDEXES,
    &pg_stat_relations::STAT_ALL_TABLES,
    &pg_stat_relations::STAT_USER_INDEXES,
    &pg_stat_relations::STAT_USER_TABLES,
    &pg_timezone_names::VIEW,
    &pg_ts::CONFIG,
    &pg_ts::CONFIG_MAP,
    &pg_ts::DICT,
    &pg_ts::PARSER,
    &pg_ts::TEMPLATE,
    &information_enabled_roles::VIEW,
    &information_enabled_roles::APPLICABLE,
    &information_enabled_roles::ADMINISTRABLE,
    &information_attributes::VIEW,
    &information_attributes::TYPES,
    &information_characters::SETS,
    &information_characters::COLLATIONS,
    &information_characters::COLLATIONS_OF_SETS,
    &information_domains::VIEW,
    &information_domains::CONSTRAINTS,
    &information_domains::BELOW,
    &information_domains::OF_COLUMNS,
    &information_domains::TYPES_OF_COLUMNS,
    &information_elements::VIEW,
    &information_elements::ALL_TYPES,
    &information_usage::TABLES_OF_VIEWS,
    &information_usage::COLUMNS_OF_VIEWS,
    &information_usage::ROUTINES_OF_VIEWS,
    &information_usage::ROUTINES_OF_CHECKS,
    &information_usage::TABLES_OF_CONSTRAINTS,
    &information_usage::COLUMNS_OF_COLUMNS,
    &information_usage::COLUMNS_OF_TRIGGERS,
    &information_schema_catalog_name::VIEW,
    &information_sequences::VIEW,
    &information_tables::VIEW,
    &information_privileges::OF_TABLES,
    &information_privileges::ROLE_TABLE_GRANTS,
    &information_privileges::OF_COLUMNS,
    &information_privileges::ROLE_COLUMN_GRANTS,
    &information_privileges::OF_ROUTINES,
    &information_privileges::ROLE_ROUTINE_GRANTS,
    &information_privileges::OF_TYPES,
    &information_privileges::ROLE_UDT_GRANTS,
    &information_privileges::USAGE,
    &information_privileges::ROLE_USAGE_GRANTS,
    &information_triggers::VIEW,
    &information_routines::VIEW,
    &information_parameters::VIEW,
    &information_views::VIEW,
    &information_columns::VIEW,
    &information_schemata::VIEW,
    &information_key_column_usage::VIEW,
    &information_table_constraints::VIEW,
    &information_check_constraints::VIEW,
    &information_constraint_column_usage::VIEW,
    &information_referential_constraints::VIEW,
];

/// Registers the system views and the functions that read the catalog. Must be called before a
/// statement is planned; later calls have no effect.
pub fn install() {
    crate::func::register(func::FUNCTIONS);
    register(VIEWS.iter().chain(empty::VIEWS).copied(), inspect::views());
}

/// Returns a schema's name, or an empty string if it no longer exists.
pub fn schema_name(source: &dyn CatalogSource, oid: Oid) -> String {
    source.schema_name(oid)
}

/// Returns the OID of the named database, or that of `postgres` if there is none.
fn database_oid(source: &dyn CatalogSource, name: &str) -> Oid {
    let databases = source.databases();
    databases.iter().find(|database| database.name == name).map_or(cell::POSTGRES_DATABASE, |found| found.id)
}

/// Returns the schema and name of a type as they appear in `pg_type`.
fn type_name(source: &dyn CatalogSource, types: &[Arc<TableDesc>], kind: TypeKind) -> (Oid, String) {
    let scalar = kind.element().unwrap_or(kind).oid();
    match types.iter().find(|ty| ty.id == scalar) {
        Some(ty) => (ty.schema, if kind.is_array() { format!("_{}", ty.name) } else { ty.name.clone() }),
        None => (schema_of_builtin(source, kind), kind.name().to_owned()),
    }
}

/// Returns the extension that provides a type, if it is installed.
fn extension_of(source: &dyn CatalogSource, kind: TypeKind) -> Option<Arc<TableDesc>> {
    let name = kind.element().unwrap_or(kind).name();
    let all = if kind.is_extension() { source.extensions() } else { Vec::new() };
    all.into_iter().find(|extension| extension.name == name)
}

fn schema_of_builtin(source: &dyn CatalogSource, kind: TypeKind) -> Oid {
    extension_of(source, kind).map_or(oids::PG_CATALOG, |extension| extension.schema)
}

/// Returns whether `information_schema` shows a table or view to the session, which requires some
/// privilege on it.
fn can_see_table(source: &dyn CatalogSource, table: &TableDesc) -> bool {
    has_table_or_column_privilege(source, table, Privileges::all_for(table.kind))
}

/// Returns whether `information_schema` shows a table's constraints and triggers, which requires a
/// privilege other than SELECT.
fn can_see_constraints(source: &dyn CatalogSource, table: &TableDesc) -> bool {
    has_table_or_column_privilege(source, table, Privileges::all_for(table.kind).without(Privileges::SELECT))
}

/// Returns whether the session owns a table or view, or has any of the privileges on it or on one
/// of its columns.
fn has_table_or_column_privilege(
    source: &dyn CatalogSource,
    table: &TableDesc,
    privileges: Privileges,
) -> bool {
    let on_column = |attnum| {
        source.has_any_privilege(
            table,
            Part::Column(attnum),
            privileges.intersection(Privileges::ALL_ON_COLUMN),
        )
    };
    source.has_any_privilege(table, Part::Whole, privileges)
        || table.columns.iter().any(|column| on_column(column.attnum))
}

/// Returns the relations that are tables.
fn tables(source: &dyn CatalogSource) -> Vec<Arc<TableDesc>> {
    source.relations().into_iter().filter(|t| t.kind == RelationKind::Table).collect()
}

/// Returns the user-defined views.
fn views(source: &dyn CatalogSource) -> Vec<Arc<TableDesc>> {
    source.relations().into_iter().filter(|table| table.is_view()).collect()
}

/// Returns the sequences with their parameters and state.
fn sequences(source: &dyn CatalogSource) -> Vec<(Arc<TableDesc>, SequenceEntry)> {
    let sequences = source.relations().into_iter().filter(|t| t.kind == RelationKind::Sequence);
    sequences.filter_map(|t| source.sequence(t.id).map(|s| (t, s))).collect()
}

/// Returns the ACL of an object or column as `aclitem[]`, or NULL if it has the default ACL.
fn acl_cell(roles: &Roles, object: &TableDesc, part: Part) -> Datum {
    object.grants.get(&part).map_or(Datum::Null, |acl| acl_to_datum(roles, acl))
}

/// Converts an ACL to `aclitem[]`.
pub fn acl_to_datum(roles: &Roles, acl: &[AclItem]) -> Datum {
    Datum::array(TypeKind::Aclitem, acl.iter().map(|item| Datum::text(item.format(roles))).collect())
}

/// Returns the name of an object's owner.
fn owner_name(roles: &Roles, object: &TableDesc) -> String {
    roles
        .get(object.owner)
        .map_or_else(|| format!("unknown (OID={})", object.owner), |role| role.name.clone())
}
