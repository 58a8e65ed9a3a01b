//! `pg_partitioned_table`: the partition keys of partitioned tables.

use cairn_sql_catalog::{PartitionBound, PartitionStrategy, operator_class};

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_partitioned_table" 3350 { "partrelid" Oid, "partstrat" InternalChar, "partnatts" Int2, "partdefid" Oid, "partattrs" Int2Vector, "partclass" OidVector, "partcollation" OidVector, "partexprs" PgNodeTree }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let relations = KeyFilter::of(source, &VIEW).relations(source);
    let (catalog, mut rows) = (source.objects(), Vec::new());
    for table in &relations {
        let Some(key) = &table.partition_key else { continue };
        let is_default =
            |other: &&std::sync::Arc<TableDesc>| matches!(other.bound, Some(PartitionBound::Default));
        let default = catalog.children(table.id).find(is_default).map_or(0, |other| other.id);
        let vector = |kind, items: Vec<Datum>| Datum::array(kind, items);
        let number = |part: &IndexColumn| {
            part.column().map_or(0, |position| table.client_attnum(table.columns[position].attnum))
        };
        let is_hash = key.strategy == PartitionStrategy::Hash;
        let method = if is_hash { IndexMethod::Hash } else { IndexMethod::BTree };
        let class = |part: &IndexColumn| operator_class::opclass_of_column(method, part, table);
        let expr_text = |part: &IndexColumn| Some(part.expression()?.text.to_string());
        let expressions: Vec<String> = key.columns.iter().filter_map(expr_text).collect();
        let collations = key.columns.iter().map(|part| oid(collation_of(part.declared_type(table))));
        rows.push(VIEW.row(&[
            ("partrelid", oid(table.id)),
            ("partstrat", letter(key.strategy.letter())),
            ("partnatts", int2(key.columns.len())),
            ("partdefid", oid(default)),
            ("partattrs", vector(Int2, key.columns.iter().map(|part| Datum::Int2(number(part))).collect())),
            ("partclass", vector(Oid, key.columns.iter().map(|part| oid(class(part))).collect())),
            ("partcollation", vector(Oid, collations.collect())),
            (
                "partexprs",
                if expressions.is_empty() {
                    Datum::Null
                } else {
                    text(&expressions.join(crate::deparse::LIST_SEPARATOR))
                },
            ),
        ]));
    }
    rows
}
