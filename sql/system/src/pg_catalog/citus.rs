//! `pg_dist_partition`, `citus_shards` and related views: declared placement, in the format of
//! Citus.
//!
//! What Citus calls a shard, the part of a table for an interval of hash values, is a bucket in
//! Cairn. `shardid` is the number of the bucket.

use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::rowenc::bucket::BUCKETS;
use cairn_sql_expr::func::size_pretty;

use crate::cell::*;
use crate::{CatalogSource, Row};

views! { PG_CATALOG {
    PARTITION "pg_dist_partition" 13950 partitions { "logicalrelid" Regclass, "partmethod" InternalChar, "partkey" Text, "colocationid" Int4, "repmodel" InternalChar, "autoconverted" Bool }
    SHARDS "citus_shards" 13951 shards { "table_name" Regclass, "shardid" Int8, "shard_name" Text, "citus_table_type" Text, "colocation_id" Int4, "nodename" Text, "nodeport" Int4, "shard_size" Int8 }
    TABLES "citus_tables" 13952 tables { "table_name" Regclass, "citus_table_type" Text, "distribution_column" Text, "colocation_id" Int4, "table_size" Text, "shard_count" Int8, "table_owner" Name, "access_method" Name }
    SCHEMAS "citus_schemas" 13953 schemas { "schema_name" Regnamespace, "colocation_id" Int4, "schema_size" Text, "schema_owner" Name }
    DIST_SCHEMA "pg_dist_schema" 13954 schema_groups { "schemaid" Oid, "colocationid" Int4 }
} }

/// The `shardid` of a reference table.
pub(crate) const REFERENCE_SHARD: i64 = BUCKETS as i64;

/// All distributed tables are co-located.
const DISTRIBUTED_GROUP: i32 = 1;
const REFERENCE_GROUP: i32 = 2;

/// Returns the `citus_table_type` of a declared table, its colocation group and its first
/// `shardid`. The group of a distributed schema is its OID.
fn placement(table: &TableDesc) -> (&'static str, i32, i64) {
    match table.schema_bucket() {
        Some(bucket) => ("schema", table.schema as i32, bucket.into()),
        None if table.is_reference_table() => ("reference", REFERENCE_GROUP, REFERENCE_SHARD),
        None => ("distributed", DISTRIBUTED_GROUP, 0),
    }
}

fn declared_tables(source: &dyn CatalogSource) -> impl Iterator<Item = Arc<TableDesc>> {
    let is_declared = |table: &Arc<TableDesc>| {
        table.distribution_column().is_some() || table.is_reference_table() || table.schema_bucket().is_some()
    };
    source.relations().to_vec().into_iter().filter(is_declared)
}

fn partitions(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |table: Arc<TableDesc>| {
        let (method, key, group, model) = match table.distribution_column() {
            Some(position) => {
                let attnum = table.client_attnum(table.columns[position].attnum);
                (b'h', text(&format!("{{VAR :varno 1 :varattno {attnum} }}")), DISTRIBUTED_GROUP, b's')
            }
            None => {
                (b'n', Datum::Null, placement(&table).1, if table.is_reference_table() { b't' } else { b's' })
            }
        };
        vec![oid(table.id), letter(method), key, int4(group), letter(model), flag(false)]
    };
    declared_tables(source).map(row).collect()
}

fn shards(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in declared_tables(source) {
        let storage = table.row_storage();
        let (kind, group, first) = placement(&table);
        for (shard, span) in (first..).zip(storage.spans()) {
            let (address, bytes) = locate(source, &span);
            let (host, port) = address.as_deref().and_then(|address| address.rsplit_once(':')).unzip();
            rows.push(vec![
                oid(table.id),
                Datum::Int8(shard),
                text(&format!("{}_{shard}", table.name)),
                text(kind),
                int4(group),
                host.map_or(Datum::Null, |host| text(host.trim_matches(['[', ']']))),
                port.and_then(|port| port.parse().ok()).map_or(Datum::Null, int4),
                bytes.map_or(Datum::Null, |bytes| Datum::Int8(bytes as i64)),
            ]);
        }
    }
    rows
}

fn tables(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    let row = |table: Arc<TableDesc>| {
        let (kind, group, _) = placement(&table);
        vec![
            oid(table.id),
            text(kind),
            text(
                table
                    .distribution_column()
                    .map_or("<none>", |position| table.columns[position].name.as_str()),
            ),
            int4(group),
            text(&size_pretty(total_size(source, &table))),
            Datum::Int8(table.row_storage().first_bytes().len() as i64),
            name(&crate::owner_name(&roles, &table)),
            if table.is_partitioned() { Datum::Null } else { name("heap") },
        ]
    };
    declared_tables(source).map(row).collect()
}

fn schemas(source: &dyn CatalogSource) -> Vec<Row> {
    let (roles, catalog, mut rows) = (source.roles(), source.objects(), Vec::new());
    for schema in source.schemas().iter().filter(|schema| schema.bucket.is_some()) {
        let tables = catalog.tables_with(ObjectKey::Container(schema.id));
        let size = size_pretty(tables.map(|table| total_size(source, table)).sum());
        rows.push(vec![
            oid(schema.id),
            int4(schema.id as i32),
            text(&size),
            name(&crate::owner_name(&roles, schema)),
        ]);
    }
    rows
}

fn schema_groups(source: &dyn CatalogSource) -> Vec<Row> {
    let distributed = source.schemas().into_iter().filter(|schema| schema.bucket.is_some());
    distributed.map(|schema| vec![oid(schema.id), int4(schema.id as i32)]).collect()
}

fn total_size(source: &dyn CatalogSource, table: &TableDesc) -> i64 {
    table.index_storage().filter_map(|index| source.index_size(index)).sum::<u64>() as i64
}

fn locate(source: &dyn CatalogSource, (start, end): &(Bytes, Bytes)) -> (Option<String>, Option<u64>) {
    (source.leaseholder_address(start), source.span_size(start, end))
}
