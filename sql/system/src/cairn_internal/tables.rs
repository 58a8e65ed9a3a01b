//! `cairn_internal.tables`: lists the views of `cairn_internal`.

use cairn_sql_catalog::system::inspect::{ColumnFilters, InspectedStore, StoreRows};
use cairn_sql_types::{Datum, Result, Type, format_type};

use super::{InMemoryRows, TABLES};

table! {
    "tables" 13908 { "table_name" Text, "description" Text, "columns" Text }
}

fn open(_: &InspectedStore, _: &ColumnFilters) -> Result<Box<dyn StoreRows>> {
    let rows = TABLES.iter().map(|(view, description)| {
        let columns =
            view.columns.iter().map(|(name, kind)| format!("{name} {}", format_type(Type::new(*kind))));
        let columns: Vec<String> = columns.collect();
        vec![Datum::text(view.name), Datum::text(*description), Datum::text(columns.join(", "))]
    });
    Ok(Box::new(InMemoryRows(rows.collect())))
}
