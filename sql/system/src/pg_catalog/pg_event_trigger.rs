//! `pg_event_trigger`: event triggers of the database.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_event_trigger" 3466 { "oid" Oid, "evtname" Name, "evtevent" Name, "evtowner" Oid, "evtfoid" Oid, "evtenabled" InternalChar, "evttags" TextArray }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (databases, current) = (source.databases(), source.database());
    let triggers = databases.iter().filter(|database| database.name == current);
    let row = triggers.flat_map(|database| &database.event_triggers).map(|trigger| {
        let tags = Datum::array(Text, trigger.tags.iter().map(|tag| text(tag)).collect());
        VIEW.row(&[
            ("oid", oid(trigger.id)),
            ("evtname", name(&trigger.name)),
            ("evtevent", name(trigger.event.name())),
            ("evtowner", oid(trigger.owner)),
            ("evtfoid", oid(trigger.function)),
            ("evtenabled", letter(trigger.enabled.letter())),
            ("evttags", if trigger.tags.is_empty() { Datum::Null } else { tags }),
        ])
    });
    row.collect()
}
