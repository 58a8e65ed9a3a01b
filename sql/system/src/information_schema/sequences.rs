//! `information_schema.sequences`: sequences.

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_types::format_type;

use crate::cell::*;
use crate::{CatalogSource, Row, SequenceEntry};

view! {
    INFORMATION_SCHEMA "sequences" 13386 { "sequence_catalog" Name, "sequence_schema" Name, "sequence_name" Name, "data_type" Varchar, "numeric_precision" Int4, "numeric_precision_radix" Int4, "numeric_scale" Int4, "start_value" Varchar, "minimum_value" Varchar, "maximum_value" Varchar, "increment" Varchar, "cycle_option" Varchar }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let row = |(table, entry): &(std::sync::Arc<TableDesc>, SequenceEntry)| {
        let s = &entry.sequence;
        let number = |value: i64| text(&value.to_string());
        VIEW.row(&[
            ("sequence_catalog", name(&database)),
            ("sequence_schema", name(&crate::schema_name(source, table.schema))),
            ("sequence_name", name(&table.name)),
            ("data_type", text(&format_type(s.ty.into()))),
            ("numeric_precision", int4(i32::from(s.ty.info().length) * 8)),
            ("numeric_precision_radix", int4(2)),
            ("numeric_scale", int4(0)),
            ("start_value", number(s.start)),
            ("minimum_value", number(s.min)),
            ("maximum_value", number(s.max)),
            ("increment", number(s.increment)),
            ("cycle_option", text(if s.cycle { "YES" } else { "NO" })),
        ])
    };
    // The sequences of identity columns are not listed: they count as part of the column.
    let is_standalone = |(table, _): &&(std::sync::Arc<TableDesc>, SequenceEntry)| {
        let owner = table.sequence.as_ref().and_then(|sequence| sequence.owned_by);
        let owned = owner.and_then(|(owner, attnum)| Some((source.relation(owner)?, attnum)));
        !owned.is_some_and(|(owner, attnum)| {
            owner.columns.iter().any(|column| column.attnum == attnum && column.identity.is_some())
        })
    };
    let is_accessible = |(table, _): &&(std::sync::Arc<TableDesc>, SequenceEntry)| {
        source.has_any_privilege(table, Part::Whole, Privileges::all_for(table.kind))
    };
    crate::sequences(source, &VIEW).iter().filter(is_standalone).filter(is_accessible).map(row).collect()
}
