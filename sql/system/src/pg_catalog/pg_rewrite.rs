//! `pg_rewrite`: rewrite rules, including the `_RETURN` rule by which PostgreSQL implements each
//! view.

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_rewrite" 2618 { "oid" Oid, "rulename" Name, "ev_class" Oid, "ev_type" InternalChar, "ev_enabled" InternalChar, "is_instead" Bool, "ev_qual" PgNodeTree, "ev_action" PgNodeTree }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |view: &std::sync::Arc<TableDesc>| {
        VIEW.row(&[
            ("oid", oid(view.id | RULE_OIDS)),
            ("rulename", name("_RETURN")),
            ("ev_class", oid(view.id)),
            ("ev_type", letter(b'1')),
            ("ev_enabled", letter(b'O')),
            ("is_instead", flag(true)),
            ("ev_qual", text("<>")),
            ("ev_action", text("")),
        ])
    };
    let relations = KeyFilter::of(source, &VIEW).relations(source);
    let mut rows: Vec<Row> = relations.iter().filter(|relation| relation.view.is_some()).map(row).collect();
    for (table, rule) in relations.iter().flat_map(|table| table.rules.iter().map(move |rule| (table, rule)))
    {
        rows.push(VIEW.row(&[
            ("oid", oid(rule.id)),
            ("rulename", name(&rule.name)),
            ("ev_class", oid(table.id)),
            ("ev_type", letter(rule.event.letter())),
            ("ev_enabled", letter(b'O')),
            ("is_instead", flag(rule.is_instead)),
            ("ev_qual", text(rule.condition.as_deref().unwrap_or("<>"))),
            ("ev_action", text("")),
        ]));
    }
    rows
}
