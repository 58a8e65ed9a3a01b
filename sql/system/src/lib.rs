//! `pg_catalog`, `information_schema`, `cairn_internal`, and the functions that read the catalog.
//!
//! The rows of `pg_catalog` and `information_schema` are computed from the descriptors on demand.
//!
//! Each file declares one view or a few related ones: the columns, which match PostgreSQL 18's in
//! name and order, and a function that builds the rows from a [`CatalogSource`]. PostgreSQL's
//! system tables are implemented as such views too. `empty` declares the views for features that
//! Cairn lacks.

use crate::key_filter::KeyFilter;
use std::sync::Arc;

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::{AclItem, Privileges};
use cairn_sql_catalog::role::Roles;
use cairn_sql_catalog::system::{
    CatalogSource, Row, Rows, SequenceEntry, SystemView, all_views, register, schemas,
};
use cairn_sql_catalog::{Descriptor, DescriptorKind, ExtensionDesc, ObjectHeader, TableDesc, TypeDesc, oids};
use cairn_sql_types::{Datum, Oid, TypeKind};

/// Declares the module's `VIEW`, whose rows come from the module's `rows` function.
macro_rules! view {
    ($schema:ident $name:literal $oid:literal { $($column:literal $kind:ident),* $(,)? }) => {
        pub static VIEW: crate::SystemView = crate::SystemView {
            schema: $schema,
            name: $name,
            oid: $oid,
            columns: &[$(($column, cairn_sql_types::TypeKind::$kind)),*],
            rows: crate::Rows::Catalog(rows),
        };
    };
}

/// Declares several views, each with the function that builds its rows.
macro_rules! views {
    ($schema:ident { $($view:ident $name:literal $oid:literal $rows:ident { $($column:literal $kind:ident),* $(,)? })* }) => {
        $(pub static $view: crate::SystemView = crate::SystemView {
            schema: $schema,
            name: $name,
            oid: $oid,
            columns: &[$(($column, cairn_sql_types::TypeKind::$kind)),*],
            rows: crate::Rows::Catalog($rows),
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

mod bootstrap_filter;
pub mod cairn_internal;
mod cell;
pub mod deparse;
mod empty;
mod func;
mod information_schema;
mod key_filter;
mod pg_catalog;
mod relation;

pub use cell::{HEAP, constraint_oid, default_storage, is_index_visible};
pub use information_schema::data_type::type_property;
pub use information_schema::standard_domains::STANDARD_DOMAINS;
pub use pg_catalog::pg_description::comment;
pub use relation::{Relation, find_relation, is_visible};

static VIEWS: &[&SystemView] = &[
    &pg_catalog::pg_class::VIEW,
    &pg_catalog::pg_namespace::VIEW,
    &pg_catalog::pg_attribute::VIEW,
    &pg_catalog::pg_type::VIEW,
    &pg_catalog::pg_enum::VIEW,
    &pg_catalog::pg_event_trigger::VIEW,
    &pg_catalog::pg_range::VIEW,
    &pg_catalog::pg_extension::VIEW,
    &pg_catalog::pg_extension::PG_AVAILABLE_EXTENSIONS,
    &pg_catalog::pg_extension::PG_AVAILABLE_EXTENSION_VERSIONS,
    &pg_catalog::pg_index::VIEW,
    &pg_catalog::pg_constraint::VIEW,
    &pg_catalog::pg_attrdef::VIEW,
    &pg_catalog::pg_depend::VIEW,
    &pg_catalog::pg_shdepend::VIEW,
    &pg_catalog::pg_am::VIEW,
    &pg_catalog::pg_proc::VIEW,
    &pg_catalog::pg_trigger::VIEW,
    &pg_catalog::pg_rules::VIEW,
    &pg_catalog::pg_statistic_ext::VIEW,
    &pg_catalog::pg_policy::VIEW,
    &pg_catalog::pg_policy::PG_POLICIES,
    &pg_catalog::pg_publication::PG_PUBLICATION,
    &pg_catalog::pg_publication::PG_PUBLICATION_REL,
    &pg_catalog::pg_publication::PG_PUBLICATION_NAMESPACE,
    &pg_catalog::pg_publication::PG_PUBLICATION_TABLES,
    &pg_catalog::pg_replication_slots::PG_REPLICATION_SLOTS,
    &pg_catalog::pg_replication_slots::PG_STAT_REPLICATION,
    &pg_catalog::pg_operator::VIEW,
    &pg_catalog::pg_aggregate::VIEW,
    &pg_catalog::pg_database::VIEW,
    &pg_catalog::pg_db_role_setting::VIEW,
    &pg_catalog::pg_default_acl::VIEW,
    &pg_catalog::pg_description::VIEW,
    &pg_catalog::pg_description::SHARED,
    &pg_catalog::pg_roles::VIEW,
    &pg_catalog::pg_authid::VIEW,
    &pg_catalog::pg_shadow::VIEW,
    &pg_catalog::pg_shadow::PG_USER,
    &pg_catalog::pg_auth_members::VIEW,
    &pg_catalog::pg_group::VIEW,
    &pg_catalog::pg_collation::VIEW,
    &pg_catalog::pg_settings::VIEW,
    &pg_catalog::pg_stat_activity::VIEW,
    &pg_catalog::pg_stat_progress::ANALYZE,
    &pg_catalog::pg_stat_progress::CLUSTER,
    &pg_catalog::pg_stat_progress::COPY,
    &pg_catalog::pg_stat_progress::CREATE_INDEX,
    &pg_catalog::pg_stat_progress::VACUUM,
    &pg_catalog::pg_sequence::VIEW,
    &pg_catalog::pg_sequences::VIEW,
    &pg_catalog::pg_tables::VIEW,
    &pg_catalog::pg_views::VIEW,
    &pg_catalog::pg_matviews::VIEW,
    &pg_catalog::pg_rewrite::VIEW,
    &pg_catalog::pg_indexes::VIEW,
    &pg_catalog::pg_inherits::VIEW,
    &pg_catalog::pg_partitioned_table::VIEW,
    &pg_catalog::pg_tablespace::VIEW,
    &pg_catalog::pg_cast::VIEW,
    &pg_catalog::pg_locks::VIEW,
    &pg_catalog::pg_init_privs::VIEW,
    &pg_catalog::pg_language::VIEW,
    &pg_catalog::pg_largeobject::PAGES,
    &pg_catalog::pg_largeobject::OBJECTS,
    &pg_catalog::pg_opclass::VIEW,
    &pg_catalog::pg_opclass::FAMILIES,
    &pg_catalog::pg_stats::VIEW,
    &pg_catalog::pg_subscription::DEFINITIONS,
    &pg_catalog::pg_subscription::TABLES,
    &pg_catalog::pg_subscription::WORKERS,
    &pg_catalog::pg_subscription::ERROR_COUNTS,
    &pg_catalog::pg_cursors::VIEW,
    &pg_catalog::pg_prepared_statements::VIEW,
    &pg_catalog::pg_stat_archiver::VIEW,
    &pg_catalog::pg_stat_bgwriter::VIEW,
    &pg_catalog::pg_stat_bgwriter::CHECKPOINTER,
    &pg_catalog::pg_stat_database::VIEW,
    &pg_catalog::pg_stat_database::CONFLICTS,
    &pg_catalog::pg_stat_ssl::VIEW,
    &pg_catalog::citus::PARTITION,
    &pg_catalog::citus::SHARDS,
    &pg_catalog::citus::TABLES,
    &pg_catalog::citus::SCHEMAS,
    &pg_catalog::citus::DIST_SCHEMA,
    &pg_catalog::pg_seclabel::SECLABEL,
    &pg_catalog::pg_seclabel::SECLABELS,
    &pg_catalog::pg_stat_statements::STATEMENTS,
    &pg_catalog::pg_stat_statements::INFO,
    &pg_catalog::pg_stat_relations::STATIO_ALL_INDEXES,
    &pg_catalog::pg_stat_relations::STATIO_ALL_SEQUENCES,
    &pg_catalog::pg_stat_relations::STATIO_ALL_TABLES,
    &pg_catalog::pg_stat_relations::STATIO_USER_INDEXES,
    &pg_catalog::pg_stat_relations::STATIO_USER_SEQUENCES,
    &pg_catalog::pg_stat_relations::STATIO_USER_TABLES,
    &pg_catalog::pg_stat_relations::STAT_ALL_INDEXES,
    &pg_catalog::pg_stat_relations::STAT_ALL_TABLES,
    &pg_catalog::pg_stat_relations::STAT_USER_INDEXES,
    &pg_catalog::pg_stat_relations::STAT_USER_TABLES,
    &pg_catalog::pg_timezone_names::VIEW,
    &pg_catalog::pg_ts::CONFIG,
    &pg_catalog::pg_ts::CONFIG_MAP,
    &pg_catalog::pg_ts::DICT,
    &pg_catalog::pg_ts::PARSER,
    &pg_catalog::pg_ts::TEMPLATE,
    &information_schema::enabled_roles::VIEW,
    &information_schema::enabled_roles::APPLICABLE,
    &information_schema::enabled_roles::ADMINISTRABLE,
    &information_schema::attributes::VIEW,
    &information_schema::attributes::TYPES,
    &information_schema::characters::SETS,
    &information_schema::characters::COLLATIONS,
    &information_schema::characters::COLLATIONS_OF_SETS,
    &information_schema::domains::VIEW,
    &information_schema::domains::CONSTRAINTS,
    &information_schema::domains::BELOW,
    &information_schema::domains::OF_COLUMNS,
    &information_schema::domains::TYPES_OF_COLUMNS,
    &information_schema::elements::VIEW,
    &information_schema::elements::ALL_TYPES,
    &information_schema::usage::TABLES_OF_VIEWS,
    &information_schema::usage::COLUMNS_OF_VIEWS,
    &information_schema::usage::ROUTINES_OF_VIEWS,
    &information_schema::usage::ROUTINES_OF_CHECKS,
    &information_schema::usage::TABLES_OF_CONSTRAINTS,
    &information_schema::usage::COLUMNS_OF_COLUMNS,
    &information_schema::usage::COLUMNS_OF_TRIGGERS,
    &information_schema::catalog_name::VIEW,
    &information_schema::sequences::VIEW,
    &information_schema::tables::VIEW,
    &information_schema::privileges::OF_TABLES,
    &information_schema::privileges::ROLE_TABLE_GRANTS,
    &information_schema::privileges::OF_COLUMNS,
    &information_schema::privileges::ROLE_COLUMN_GRANTS,
    &information_schema::privileges::OF_ROUTINES,
    &information_schema::privileges::ROLE_ROUTINE_GRANTS,
    &information_schema::privileges::OF_TYPES,
    &information_schema::privileges::ROLE_UDT_GRANTS,
    &information_schema::privileges::USAGE,
    &information_schema::privileges::ROLE_USAGE_GRANTS,
    &information_schema::triggers::VIEW,
    &information_schema::routines::VIEW,
    &information_schema::parameters::VIEW,
    &information_schema::views::VIEW,
    &information_schema::columns::VIEW,
    &information_schema::schemata::VIEW,
    &information_schema::key_column_usage::VIEW,
    &information_schema::table_constraints::VIEW,
    &information_schema::check_constraints::VIEW,
    &information_schema::constraint_column_usage::VIEW,
    &information_schema::referential_constraints::VIEW,
];

/// Registers the system views and the functions that read the catalog. Opening a `SqlNode` calls
/// this. Until then, looking up any built-in routine or system view panics. Later calls have no
/// effect.
pub fn install() {
    cairn_sql_expr::func::register(func::ROUTINES);
    register(VIEWS.iter().chain(empty::VIEWS).copied(), cairn_internal::views());
}

/// Returns a schema's name, or an empty string if it no longer exists.
pub fn schema_name(source: &dyn CatalogSource, oid: Oid) -> String {
    source.schema_name(oid)
}

/// Converts descriptors of one kind, so that they can be listed with those of other kinds.
fn descriptors(objects: Vec<impl Into<Descriptor>>) -> Vec<Descriptor> {
    objects.into_iter().map(Into::into).collect()
}

/// Returns the OID of the named database, or that of `postgres` if there is none.
fn database_oid(source: &dyn CatalogSource, name: &str) -> Oid {
    let databases = source.databases();
    databases.iter().find(|database| database.name == name).map_or(cell::POSTGRES_DATABASE, |found| found.id)
}

/// Returns the schema and name of a type as they appear in `pg_type`.
fn type_name(source: &dyn CatalogSource, types: &[Arc<TypeDesc>], kind: TypeKind) -> (Oid, String) {
    let scalar = kind.element().unwrap_or(kind).oid();
    match types.iter().find(|ty| ty.id == scalar) {
        Some(ty) => (ty.schema, if kind.is_array() { format!("_{}", ty.name) } else { ty.name.clone() }),
        None => (schema_of_builtin(source, kind), kind.name().to_owned()),
    }
}

/// Returns the extension that provides a type, if it is installed.
fn extension_of(source: &dyn CatalogSource, kind: TypeKind) -> Option<Arc<ExtensionDesc>> {
    let name = kind.extension()?;
    source.extensions().into_iter().find(|extension| extension.name == name)
}

/// Returns false if an access method belongs to an extension that is not installed.
fn has_method(source: &dyn CatalogSource, method: cairn_sql_catalog::IndexMethod) -> bool {
    !method.is_vector() || extension_of(source, TypeKind::Vector).is_some()
}

/// Returns whether the catalogs show the types and routines of `postgis`.
fn has_postgis(source: &dyn CatalogSource) -> bool {
    extension_of(source, TypeKind::Geometry).is_some()
}

/// Removes the rows that start with the OID of a routine of `postgis`, unless that is installed.
fn without_absent_routines(source: &dyn CatalogSource, mut rows: Vec<Row>) -> Vec<Row> {
    let is_spatial = |row: &Row| {
        let routine = row[0].as_i64().and_then(|id| cairn_sql_expr::func::routine_by_oid(id as Oid));
        routine.is_some_and(|routine| routine.is_spatial())
    };
    if rows.iter().any(is_spatial) && !has_postgis(source) {
        rows.retain(|row| !is_spatial(row));
    }
    rows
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
    // The SQL standard lacks MAINTAIN.
    source.has_any_privilege(table, Part::Whole, privileges.without(Privileges::MAINTAIN))
        || table.columns.iter().any(|column| on_column(column.attnum))
}

/// Returns the relations that are tables.
fn tables(source: &dyn CatalogSource) -> Vec<Arc<TableDesc>> {
    source.relations().into_iter().filter(|t| t.kind == DescriptorKind::Table).collect()
}

/// Returns the user-defined views that a scan of `view` may need.
fn views(source: &dyn CatalogSource, view: &SystemView) -> Vec<Arc<TableDesc>> {
    KeyFilter::of(source, view).relations(source).into_iter().filter(|table| table.is_view()).collect()
}

/// Returns the sequences that a scan of `view` may need, with their parameters and state.
fn sequences(source: &dyn CatalogSource, view: &SystemView) -> Vec<(Arc<TableDesc>, SequenceEntry)> {
    let relations = KeyFilter::of(source, view).relations(source);
    let sequences = relations.into_iter().filter(|t| t.kind == DescriptorKind::Sequence);
    sequences.filter_map(|t| source.sequence(t.id).map(|s| (t, s))).collect()
}

/// Returns the ACL of an object or column as `aclitem[]`, or NULL if it has the default ACL.
fn acl_cell(roles: &Roles, object: &ObjectHeader, part: Part) -> Datum {
    object.grants.get(&part).map_or(Datum::Null, |acl| acl_to_datum(roles, acl))
}

/// Converts an ACL to `aclitem[]`.
pub fn acl_to_datum(roles: &Roles, acl: &[AclItem]) -> Datum {
    Datum::array(TypeKind::Aclitem, acl.iter().map(|item| Datum::text(item.format(roles))).collect())
}

/// Returns the name of an object's owner.
fn owner_name(roles: &Roles, object: &ObjectHeader) -> String {
    roles
        .get(object.owner)
        .map_or_else(|| format!("unknown (OID={})", object.owner), |role| role.name.clone())
}
