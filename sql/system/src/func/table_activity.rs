//! The `pg_stat_get_*` functions that return the columns of `pg_stat_all_tables`, and the
//! functions that reset them.

use std::sync::atomic::Ordering;

use cairn_sql_catalog::activity::Activity;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::oid;
use cairn_sql_expr::func::{Body, Builtin};
use cairn_sql_types::{Datum, Oid, Result, TypeKind};

use super::catalog::catalog_source;

/// Returns a counter of a table. As in PostgreSQL, an unknown OID has no activity.
fn counter(context: &EvalContext, table: &Datum, column: &str) -> Result<Datum> {
    let source = catalog_source(context)?;
    Ok(source.relation(oid(table)).map(|table| source.activity(&table)).unwrap_or_default().column(column))
}

macro_rules! counters {
    ($($name:literal $result:ident $column:literal;)*) => {
        static COUNTERS: &[Builtin] = &[$(
            Builtin::new(
                $name,
                &[TypeKind::Oid],
                TypeKind::$result,
                Body::Context(|c, a| counter(c, &a[0], $column)),
            )
            .stable(),
        )*];
    };
}

counters! {
    "pg_stat_get_tuples_inserted" Int8 "n_tup_ins";
    "pg_stat_get_tuples_updated" Int8 "n_tup_upd";
    "pg_stat_get_tuples_deleted" Int8 "n_tup_del";
    "pg_stat_get_tuples_hot_updated" Int8 "n_tup_hot_upd";
    "pg_stat_get_live_tuples" Int8 "n_live_tup";
    "pg_stat_get_dead_tuples" Int8 "n_dead_tup";
    "pg_stat_get_mod_since_analyze" Int8 "n_mod_since_analyze";
    "pg_stat_get_vacuum_count" Int8 "vacuum_count";
    "pg_stat_get_last_vacuum_time" TimestampTz "last_vacuum";
    "pg_stat_get_autovacuum_count" Int8 "autovacuum_count";
    "pg_stat_get_last_autovacuum_time" TimestampTz "last_autovacuum";
    "pg_stat_get_analyze_count" Int8 "analyze_count";
    "pg_stat_get_last_analyze_time" TimestampTz "last_analyze";
    "pg_stat_get_autoanalyze_count" Int8 "autoanalyze_count";
    "pg_stat_get_last_autoanalyze_time" TimestampTz "last_autoanalyze";
}

/// A commit reaches its node's counters at once, so there is nothing to force.
static FLUSH: &[Builtin] =
    &[Builtin::new("pg_stat_force_next_flush", &[], TypeKind::Void, Body::Plain(|_| Ok(Datum::text(""))))
        .volatile()];

static RESETS: &[Builtin] = &[
    Builtin::new("pg_stat_reset", &[], TypeKind::Void, Body::Context(|c, _| reset(c, "pg_stat_reset", None)))
        .volatile(),
    Builtin::new(
        "pg_stat_reset_single_table_counters",
        &[TypeKind::Oid],
        TypeKind::Void,
        Body::Context(|c, a| reset(c, "pg_stat_reset_single_table_counters", Some(oid(&a[0])))),
    )
    .volatile(),
];

pub(super) static LISTS: &[&[Builtin]] = &[COUNTERS, FLUSH, RESETS];

/// Resets the counters of one table or index, or with `None` all those of the current database.
///
/// A reset is an addition like any other, so it reaches the other nodes with this node's counts.
fn reset(context: &EvalContext, function: &str, relation: Option<Oid>) -> Result<Datum> {
    let source = catalog_source(context)?;
    if !source.is_superuser() {
        return Err(permission_denied(format!("permission denied for function {function}")));
    }
    source.collect_scans();
    let now = context.session.clock_micros();
    let is_selected = |id: Oid| relation.is_none_or(|selected| selected == id);
    for table in source.relations().iter().filter(|table| table.has_rows()) {
        if is_selected(table.id) {
            source.add_activity(table, &Activity::table_reset(now));
        }
        for index in table.indexes.iter().filter(|index| is_selected(index.id)) {
            source.add_activity(table, &Activity::index_reset(index.id));
        }
    }
    let name = source.database();
    if let Some(database) = source.databases().iter().find(|database| database.name == name) {
        let stats = source.database_stats(database.id);
        if relation.is_none() {
            stats.reset();
        }
        stats.reset_at.store(now, Ordering::Relaxed);
    }
    Ok(Datum::text(""))
}
