//! `pg_dist_partition` and `citus_shards`: declared placement, in the format of Citus.
//!
//! What Citus calls a shard, the part of a table for an interval of hash values, is a bucket in
//! Cairn. `shardid` is the number of the bucket.

use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::bucket::BUCKETS;

use crate::cell::*;
use crate::{CatalogSource, Row};

views! { PG_CATALOG {
    PARTITION "pg_dist_partition" 13950 partitions { "logicalrelid" Regclass, "partmethod" InternalChar, "partkey" Text, "colocationid" Int4, "repmodel" InternalChar, "autoconverted" Bool }
    SHARDS "citus_shards" 13951 shards { "table_name" Regclass, "shardid" Int8, "shard_name" Text, "citus_table_type" Text, "colocation_id" Int4, "nodename" Text, "nodeport" Int4, "shard_size" Int8 }
} }

/// The `shardid` of a reference table.
pub(crate) const REFERENCE_SHARD: i64 = BUCKETS as i64;

/// All distributed tables are co-located.
const DISTRIBUTED_GROUP: i32 = 1;
const REFERENCE_GROUP: i32 = 2;

fn declared_tables(source: &dyn CatalogSource) -> impl Iterator<Item = Arc<TableDesc>> {
    let is_declared =
        |table: &Arc<TableDesc>| table.distribution_column().is_some() || table.is_reference_table();
    source.relations().to_vec().into_iter().filter(is_declared)
}

fn partitions(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |table: Arc<TableDesc>| {
        let (method, key, group, model) = match table.distribution_column() {
            Some(position) => {
                let attnum = table.client_attnum(table.columns[position].attnum);
                (b'h', text(&format!("{{VAR :varno 1 :varattno {attnum} }}")), DISTRIBUTED_GROUP, b's')
            }
            None => (b'n', Datum::Null, REFERENCE_GROUP, b't'),
        };
        vec![oid(table.id), letter(method), key, int4(group), letter(model), flag(false)]
    };
    declared_tables(source).map(row).collect()
}

fn shards(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in declared_tables(source) {
        let storage = table.row_storage();
        let (first, kind, group) = match storage.is_bucketed {
            true => (0, "distributed", DISTRIBUTED_GROUP),
            false => (REFERENCE_SHARD, "reference", REFERENCE_GROUP),
        };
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

fn locate(source: &dyn CatalogSource, (start, end): &(Bytes, Bytes)) -> (Option<String>, Option<u64>) {
    (source.leaseholder_address(start), source.span_size(start, end))
}
