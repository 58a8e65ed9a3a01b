//! `pg_trigger`: user-defined triggers. Unlike in PostgreSQL, foreign keys have no internal
//! triggers.

use cairn_sql_catalog::TriggerDesc;
use cairn_sql_parser::ast::TriggerTiming;

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_trigger" 2620 { "oid" Oid, "tgrelid" Oid, "tgparentid" Oid, "tgname" Name, "tgfoid" Oid, "tgtype" Int2, "tgenabled" InternalChar, "tgisinternal" Bool, "tgconstrrelid" Oid, "tgconstrindid" Oid, "tgconstraint" Oid, "tgdeferrable" Bool, "tginitdeferred" Bool, "tgnargs" Int2, "tgattr" Int2Vector, "tgargs" Bytea, "tgqual" PgNodeTree, "tgoldtable" Name, "tgnewtable" Name }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let tables = KeyFilter::of(source, &VIEW).relations(source);
    tables.iter().flat_map(|table| table.triggers.iter().map(|trigger| row(table, trigger))).collect()
}

/// Returns the bit mask `tgtype`.
fn tgtype(trigger: &TriggerDesc) -> i16 {
    let before = trigger.timing == TriggerTiming::Before;
    let instead = trigger.timing == TriggerTiming::InsteadOf;
    let bits = [
        trigger.for_each_row,
        before,
        trigger.on_insert,
        trigger.on_delete,
        trigger.on_update,
        trigger.on_truncate,
        instead,
    ];
    bits.iter().enumerate().map(|(bit, is_set)| i16::from(*is_set) << bit).sum()
}

fn row(table: &TableDesc, trigger: &TriggerDesc) -> Row {
    let columns = trigger.columns.iter().map(|attnum| Datum::Int2(table.client_attnum(*attnum))).collect();
    let arguments: Vec<u8> = trigger.arguments.iter().flat_map(|arg| arg.bytes().chain([0])).collect();
    let mut row = VIEW.row(&[
        ("oid", oid(trigger.id)),
        ("tgrelid", oid(table.id)),
        ("tgparentid", oid(trigger.parent.unwrap_or(0))),
        ("tgname", name(&trigger.name)),
        ("tgfoid", oid(trigger.function)),
        ("tgtype", Datum::Int2(tgtype(trigger))),
        ("tgenabled", letter(trigger.enabled.letter())),
        ("tgisinternal", flag(false)),
        ("tgconstrrelid", oid(trigger.referenced.unwrap_or(0))),
        ("tgconstrindid", oid(0)),
        ("tgconstraint", oid(if trigger.is_constraint { trigger.id } else { 0 })),
        ("tgdeferrable", flag(trigger.deferrable)),
        ("tginitdeferred", flag(trigger.deferred)),
        ("tgnargs", int2(trigger.arguments.len())),
        ("tgattr", Datum::array(Int2, columns)),
        ("tgargs", Datum::Bytea(arguments.into())),
    ]);
    for (column, value) in [
        ("tgqual", trigger.condition.as_deref()),
        ("tgoldtable", trigger.old_table.as_deref()),
        ("tgnewtable", trigger.new_table.as_deref()),
    ] {
        if let Some(value) = value {
            VIEW.set(&mut row, &[(column, text(value))]);
        }
    }
    row
}
