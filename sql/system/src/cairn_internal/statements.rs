//! `cairn_internal.statements`: the statement statistics that `pg_stat_statements` has no columns
//! for. It hides the same ids and texts.

use cairn_sql_catalog::system::StatementEntry;
use cairn_sql_catalog::system::inspect::SCHEMA;

use crate::cell::*;
use crate::pg_catalog::pg_stat_statements::id_and_query;
use crate::{CatalogSource, Row};

views! { SCHEMA {
    VIEW "statements" 13970 rows { "userid" Oid, "dbid" Oid, "queryid" Int8, "query" Text, "calls" Int8, "shipped_calls" Int8, "cross_shard_calls" Int8, "remote_requests" Int8, "not_shipped" Text }
} }

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |statement: StatementEntry| {
        let ((id, query), key, stats) = (id_and_query(&statement), statement.key, statement.stats);
        let mut row = vec![oid(key.role), oid(key.database), id, query];
        row.extend(
            [stats.calls, stats.shipped_calls, stats.cross_shard_calls, stats.remote_requests]
                .map(Datum::Int8),
        );
        row.push(stats.not_shipped.map_or(Datum::Null, text));
        row
    };
    source.statements().into_iter().map(row).collect()
}
