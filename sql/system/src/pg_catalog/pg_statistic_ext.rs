//! `pg_statistic_ext`: statistics objects, and the functions that describe them.

use std::sync::Arc;

use cairn_sql_catalog::StatisticsDesc;
use cairn_sql_catalog::descriptor::statistics::STATISTICS_KINDS;
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_types::keyword::quote_identifier;

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_statistic_ext" 3381 { "oid" Oid, "stxrelid" Oid, "stxname" Name, "stxnamespace" Oid, "stxowner" Oid, "stxkeys" Int2Vector, "stxstattarget" Int2, "stxkind" CharArray, "stxexprs" PgNodeTree }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in KeyFilter::of(source, &VIEW).relations(source) {
        for object in &table.statistics_objects {
            let keys = object.columns.iter().map(|attnum| Datum::Int2(table.client_attnum(*attnum)));
            rows.push(VIEW.row(&[
                ("oid", oid(object.id)),
                ("stxrelid", oid(table.id)),
                ("stxname", name(&object.name)),
                ("stxnamespace", oid(object.schema)),
                ("stxowner", oid(table.owner)),
                ("stxstattarget", object.target.map_or(Datum::Null, |target| int2(target as usize))),
                ("stxkeys", Datum::array(TypeKind::Int2, keys.collect())),
                (
                    "stxkind",
                    Datum::array(TypeKind::InternalChar, object.kinds.iter().copied().map(letter).collect()),
                ),
            ]));
        }
    }
    rows
}

/// `pg_get_statisticsobjdef`
pub(crate) fn definition(source: &dyn CatalogSource, id: u32) -> Option<String> {
    let (table, object) = find(source, id)?;
    let kinds = STATISTICS_KINDS.iter().filter(|(letter, _)| object.kinds.contains(letter));
    let kinds: Vec<&str> = kinds.map(|(_, name)| *name).collect();
    Some(format!(
        "CREATE STATISTICS {}.{}{} ON {} FROM {}",
        quote_identifier(&crate::schema_name(source, object.schema)),
        quote_identifier(&object.name),
        if kinds.len() == STATISTICS_KINDS.len() {
            String::new()
        } else {
            format!(" ({})", kinds.join(", "))
        },
        column_list(source, id)?,
        source.reader()?.display_name(&table),
    ))
}

/// `pg_get_statisticsobjdef_columns`
pub(crate) fn column_list(source: &dyn CatalogSource, id: u32) -> Option<String> {
    let (table, object) = find(source, id)?;
    let columns = table.columns.iter().filter(|column| object.columns.contains(&column.attnum));
    Some(columns.map(|column| quote_identifier(&column.name)).collect::<Vec<_>>().join(", "))
}

/// `pg_statistics_obj_is_visible`
pub(crate) fn is_visible(source: &dyn CatalogSource, id: u32) -> Option<bool> {
    let (_, object) = find(source, id)?;
    Some(source.reader()?.find_statistics(None, &object.name).is_some_and(|(_, first)| first.id == id))
}

fn find(source: &dyn CatalogSource, id: u32) -> Option<(Arc<TableDesc>, StatisticsDesc)> {
    source.objects().tables_with(ObjectKey::Part(id)).find_map(|table| {
        let object = table.statistics_objects.iter().find(|object| object.id == id)?.clone();
        Some((table.clone(), object))
    })
}
