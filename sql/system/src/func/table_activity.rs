//! The `pg_stat_get_*` functions that return the columns of `pg_stat_all_tables`.

use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::oid;
use cairn_sql_expr::func::{Body, Builtin};
use cairn_sql_types::{Datum, Result, TypeKind};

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

pub(super) static LISTS: &[&[Builtin]] = &[COUNTERS, FLUSH];
