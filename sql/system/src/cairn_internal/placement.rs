//! `cairn_internal.placement`: whether the shards of each tablespace are where it requires.

use cairn_sql_catalog::descriptor::tablespace::PlacedShard;
use cairn_sql_catalog::system::inspect::SCHEMA;

use crate::cell::*;
use crate::{CatalogSource, Row};

views! { SCHEMA {
    VIEW "placement" 13960 rows { "tablespace" Text, "shard_id" Int8, "leaseholder" Int8, "voters" Text, "problem" Text }
} }

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |shard: PlacedShard| {
        vec![
            text(&shard.tablespace),
            Datum::Int8(shard.shard_id as i64),
            shard.leaseholder.map_or(Datum::Null, |node| Datum::Int8(node as i64)),
            text(&shard.voters),
            shard.problem.map_or(Datum::Null, Datum::text),
        ]
    };
    source.placed_shards().into_iter().map(row).collect()
}
