//! The `pg_stat_*` and `pg_statio_*` views of tables, indexes and sequences. Scans, row changes and
//! maintenance commands are counted, but block reads are not.

use cairn_sql_catalog::DescriptorKind;

use crate::cell::*;
use crate::{CatalogSource, Row, Rows};

/// Declares a view with a row for each relation of a kind.
macro_rules! counted {
    ($view:ident $name:literal $oid:literal $rows:ident { $($column:literal $kind:ident),* $(,)? }) => {
        pub(crate) static $view: SystemView = SystemView {
            schema: PG_CATALOG,
            name: $name,
            oid: $oid,
            columns: &[$(($column, TypeKind::$kind)),*],
            rows: Rows::Catalog(|source| $rows(&$view, source)),
        };
    };
}

counted! { STATIO_ALL_INDEXES "pg_statio_all_indexes" 12196 indexes { "relid" Oid, "indexrelid" Oid, "schemaname" Name, "relname" Name, "indexrelname" Name, "idx_blks_read" Int8, "idx_blks_hit" Int8 } }
counted! { STATIO_ALL_SEQUENCES "pg_statio_all_sequences" 12209 sequences { "relid" Oid, "schemaname" Name, "relname" Name, "blks_read" Int8, "blks_hit" Int8 } }
counted! { STATIO_ALL_TABLES "pg_statio_all_tables" 12170 tables { "relid" Oid, "schemaname" Name, "relname" Name, "heap_blks_read" Int8, "heap_blks_hit" Int8, "idx_blks_read" Int8, "idx_blks_hit" Int8, "toast_blks_read" Int8, "toast_blks_hit" Int8, "tidx_blks_read" Int8, "tidx_blks_hit" Int8 } }
counted! { STATIO_USER_INDEXES "pg_statio_user_indexes" 12205 indexes { "relid" Oid, "indexrelid" Oid, "schemaname" Name, "relname" Name, "indexrelname" Name, "idx_blks_read" Int8, "idx_blks_hit" Int8 } }
counted! { STATIO_USER_SEQUENCES "pg_statio_user_sequences" 12218 sequences { "relid" Oid, "schemaname" Name, "relname" Name, "blks_read" Int8, "blks_hit" Int8 } }
counted! { STATIO_USER_TABLES "pg_statio_user_tables" 12179 tables { "relid" Oid, "schemaname" Name, "relname" Name, "heap_blks_read" Int8, "heap_blks_hit" Int8, "idx_blks_read" Int8, "idx_blks_hit" Int8, "toast_blks_read" Int8, "toast_blks_hit" Int8, "tidx_blks_read" Int8, "tidx_blks_hit" Int8 } }
counted! { STAT_ALL_INDEXES "pg_stat_all_indexes" 12183 indexes { "relid" Oid, "indexrelid" Oid, "schemaname" Name, "relname" Name, "indexrelname" Name, "idx_scan" Int8, "last_idx_scan" TimestampTz, "idx_tup_read" Int8, "idx_tup_fetch" Int8 } }
counted! { STAT_ALL_TABLES "pg_stat_all_tables" 12142 tables { "relid" Oid, "schemaname" Name, "relname" Name, "seq_scan" Int8, "last_seq_scan" TimestampTz, "seq_tup_read" Int8, "idx_scan" Int8, "last_idx_scan" TimestampTz, "idx_tup_fetch" Int8, "n_tup_ins" Int8, "n_tup_upd" Int8, "n_tup_del" Int8, "n_tup_hot_upd" Int8, "n_tup_newpage_upd" Int8, "n_live_tup" Int8, "n_dead_tup" Int8, "n_mod_since_analyze" Int8, "n_ins_since_vacuum" Int8, "last_vacuum" TimestampTz, "last_autovacuum" TimestampTz, "last_analyze" TimestampTz, "last_autoanalyze" TimestampTz, "vacuum_count" Int8, "autovacuum_count" Int8, "analyze_count" Int8, "autoanalyze_count" Int8, "total_vacuum_time" Float8, "total_autovacuum_time" Float8, "total_analyze_time" Float8, "total_autoanalyze_time" Float8 } }
counted! { STAT_USER_INDEXES "pg_stat_user_indexes" 12192 indexes { "relid" Oid, "indexrelid" Oid, "schemaname" Name, "relname" Name, "indexrelname" Name, "idx_scan" Int8, "last_idx_scan" TimestampTz, "idx_tup_read" Int8, "idx_tup_fetch" Int8 } }
counted! { STAT_USER_TABLES "pg_stat_user_tables" 12161 tables { "relid" Oid, "schemaname" Name, "relname" Name, "seq_scan" Int8, "last_seq_scan" TimestampTz, "seq_tup_read" Int8, "idx_scan" Int8, "last_idx_scan" TimestampTz, "idx_tup_fetch" Int8, "n_tup_ins" Int8, "n_tup_upd" Int8, "n_tup_del" Int8, "n_tup_hot_upd" Int8, "n_tup_newpage_upd" Int8, "n_live_tup" Int8, "n_dead_tup" Int8, "n_mod_since_analyze" Int8, "n_ins_since_vacuum" Int8, "last_vacuum" TimestampTz, "last_autovacuum" TimestampTz, "last_analyze" TimestampTz, "last_autoanalyze" TimestampTz, "vacuum_count" Int8, "autovacuum_count" Int8, "analyze_count" Int8, "autoanalyze_count" Int8, "total_vacuum_time" Float8, "total_autovacuum_time" Float8, "total_analyze_time" Float8, "total_autoanalyze_time" Float8 } }

fn tables(view: &SystemView, source: &dyn CatalogSource) -> Vec<Row> {
    source.collect_scans();
    let tables = source.relations();
    tables.iter().filter(|table| table.has_rows()).map(|table| row(view, source, table, None)).collect()
}

fn indexes(view: &SystemView, source: &dyn CatalogSource) -> Vec<Row> {
    source.collect_scans();
    let mut rows = Vec::new();
    for table in source.relations() {
        let indexes = table.indexes.iter().filter(|index| is_index_visible(&table, index));
        rows.extend(indexes.map(|index| row(view, source, &table, Some((index.id, &index.name)))));
    }
    rows
}

fn sequences(view: &SystemView, source: &dyn CatalogSource) -> Vec<Row> {
    let relations = source.relations();
    let sequences = relations.iter().filter(|relation| relation.kind == DescriptorKind::Sequence);
    sequences.map(|sequence| row(view, source, sequence, None)).collect()
}

/// Builds the row for a relation or, if `index` is given, for one of its indexes.
fn row(view: &SystemView, source: &dyn CatalogSource, table: &TableDesc, index: Option<(u32, &str)>) -> Row {
    let activity = source.activity(table);
    let has_index = table.indexes.iter().any(|index| is_index_visible(table, index));
    let cell = |(column, _): &(&str, TypeKind)| match (*column, index) {
        ("relid", _) => oid(table.id),
        ("schemaname", _) => name(&crate::schema_name(source, table.schema)),
        ("relname", _) => name(&table.name),
        ("indexrelid", Some((id, _))) => oid(id),
        ("indexrelname", Some((_, index_name))) => name(index_name),
        ("seq_scan" | "seq_tup_read" | "idx_scan" | "idx_tup_read" | "idx_tup_fetch", _)
            if table.is_temporary() =>
        {
            Datum::Null
        }
        ("idx_scan", Some((id, _))) => Datum::Int8(activity.scans_of(id).scans),
        ("idx_tup_read" | "idx_tup_fetch", Some((id, _))) => Datum::Int8(activity.scans_of(id).rows),
        ("idx_scan" | "idx_tup_fetch", None) if !has_index => Datum::Null,
        (counter, _) => activity.column(counter),
    };
    view.columns.iter().map(cell).collect()
}
