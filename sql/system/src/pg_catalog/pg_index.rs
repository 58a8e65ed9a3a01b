//! `pg_index`: indexes.

use cairn_sql_catalog::{ReplicaIdentity, operator_class};

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_index" 2610 { "indexrelid" Oid, "indrelid" Oid, "indnatts" Int2, "indnkeyatts" Int2, "indisunique" Bool, "indnullsnotdistinct" Bool, "indisprimary" Bool, "indisexclusion" Bool, "indimmediate" Bool, "indisclustered" Bool, "indisvalid" Bool, "indcheckxmin" Bool, "indisready" Bool, "indislive" Bool, "indisreplident" Bool, "indkey" Int2Vector, "indcollation" OidVector, "indclass" OidVector, "indoption" Int2Vector, "indexprs" PgNodeTree, "indpred" PgNodeTree }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in KeyFilter::of(source, &VIEW).relations(source) {
        for index in table.indexes.iter().filter(|i| is_index_visible(&table, i)) {
            let vector = |kind, items| Datum::array(kind, items);
            let option =
                |c: &IndexColumn| Datum::Int2(i16::from(c.descending) | i16::from(c.nulls_first) << 1);
            let number = |position: usize| Datum::Int2(table.client_attnum(table.columns[position].attnum));
            let parts = index.columns.iter().map(|part| part.column().map_or(Datum::Int2(0), number));
            let parts = parts.chain(index.included.iter().map(|position| number(*position)));
            let collation_oid = |part: &IndexColumn| collation_of(part.declared_type(&table));
            let class = |part: &IndexColumn| operator_class::opclass_of_column(index.method, part, &table);
            let expressions: Vec<String> =
                index.columns.iter().filter_map(|part| Some(part.expression()?.text.to_string())).collect();
            let expressions = if expressions.is_empty() {
                Datum::Null
            } else {
                text(&expressions.join(crate::deparse::LIST_SEPARATOR))
            };
            let predicate = index.predicate.as_ref().map_or(Datum::Null, |p| text(&p.text));
            rows.push(VIEW.row(&[
                ("indexrelid", oid(index.id)),
                ("indrelid", oid(table.id)),
                ("indnatts", int2(index.columns.len() + index.included.len())),
                ("indnkeyatts", int2(index.columns.len())),
                ("indisunique", flag(index.is_declared_unique())),
                ("indnullsnotdistinct", flag(index.nulls_not_distinct)),
                ("indisprimary", flag(index.primary_key)),
                (
                    "indisexclusion",
                    flag(index.deferred_key.is_some_and(|deferred_key| deferred_key.exclusion)),
                ),
                (
                    "indimmediate",
                    flag(!index.deferred_key.is_some_and(|deferred_key| deferred_key.deferrable)),
                ),
                ("indisclustered", flag(index.is_clustered)),
                ("indisvalid", flag(!index.is_incomplete)),
                ("indcheckxmin", flag(false)),
                ("indisready", flag(true)),
                ("indislive", flag(true)),
                ("indisreplident", flag(table.replica_identity == ReplicaIdentity::Index(index.id))),
                ("indkey", vector(Int2, parts.collect())),
                (
                    "indcollation",
                    vector(Oid, index.columns.iter().map(|part| oid(collation_oid(part))).collect()),
                ),
                ("indclass", vector(Oid, index.columns.iter().map(|part| oid(class(part))).collect())),
                ("indoption", vector(Int2, index.columns.iter().map(option).collect())),
                ("indexprs", expressions),
                ("indpred", predicate),
            ]));
        }
    }
    rows
}
