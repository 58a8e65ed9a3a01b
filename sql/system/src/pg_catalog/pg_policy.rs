//! `pg_policy` and `pg_policies`: row-level security policies. The condition columns hold deparsed
//! SQL, which `pg_get_expr` returns unchanged.

use std::sync::Arc;

use cairn_sql_catalog::{PolicyDesc, ViewDesc};

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row, Rows, deparse};

view! {
    PG_CATALOG "pg_policy" 3256 { "oid" Oid, "polname" Name, "polrelid" Oid, "polcmd" InternalChar, "polpermissive" Bool, "polroles" OidArray, "polqual" PgNodeTree, "polwithcheck" PgNodeTree }
}

pub(crate) static PG_POLICIES: SystemView = SystemView {
    schema: PG_CATALOG,
    name: "pg_policies",
    oid: 12018,
    columns: &[
        ("schemaname", Name),
        ("tablename", Name),
        ("policyname", Name),
        ("permissive", Text),
        ("roles", NameArray),
        ("cmd", Text),
        ("qual", Text),
        ("with_check", Text),
    ],
    rows: Rows::Catalog(pg_policies_rows),
};

/// Calls `make` for each policy that a scan of `view` may need, and collects the rows.
fn map_policies(
    source: &dyn CatalogSource,
    view: &SystemView,
    make: impl Fn(&Arc<TableDesc>, &PolicyDesc) -> Row,
) -> Vec<Row> {
    let tables = KeyFilter::of(source, view).relations(source);
    tables.iter().flat_map(|table| table.policies.iter().map(|policy| make(table, policy))).collect()
}

fn condition(source: &dyn CatalogSource, table: &Arc<TableDesc>, stored: Option<&ViewDesc>) -> Datum {
    let deparsed = stored.and_then(|stored| deparse::policy(source, table, stored));
    deparsed.map_or(Datum::Null, Datum::text)
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    map_policies(source, &VIEW, |table, policy| {
        let roles = policy.roles.iter().map(|role| oid(*role)).collect();
        vec![
            oid(policy.id),
            name(&policy.name),
            oid(table.id),
            letter(policy.command.letter()),
            flag(policy.is_permissive),
            Datum::array(Oid, roles),
            condition(source, table, policy.using.as_ref()),
            condition(source, table, policy.check.as_ref()),
        ]
    })
}

fn pg_policies_rows(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    let role = |id: &u32| name(roles.get(*id).map_or("public", |role| &role.name));
    map_policies(source, &PG_POLICIES, |table, policy| {
        vec![
            name(&crate::schema_name(source, table.schema)),
            name(&table.name),
            name(&policy.name),
            text(if policy.is_permissive { "PERMISSIVE" } else { "RESTRICTIVE" }),
            Datum::array(Name, policy.roles.iter().map(&role).collect()),
            text(policy.command.keyword()),
            condition(source, table, policy.using.as_ref()),
            condition(source, table, policy.check.as_ref()),
        ]
    })
}
