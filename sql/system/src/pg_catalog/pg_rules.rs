//! `pg_rules` and `pg_get_ruledef`: rules as SQL text.

use std::sync::Arc;

use cairn_sql_catalog::RuleDesc;
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::system;
use cairn_sql_planner::print::Layout;
use cairn_sql_types::Oid;
use cairn_sql_types::keyword::quote_identifier;

use crate::cell::*;
use crate::deparse::{self, relation_name, with_binder};
use crate::{CatalogSource, Row, schema_name};

view! {
    PG_CATALOG "pg_rules" 12023 { "schemaname" Name, "tablename" Name, "rulename" Name, "definition" Text }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let relations = source.relations();
    let rules = relations.iter().flat_map(|table| table.rules.iter().map(move |rule| (table, rule)));
    rules
        .map(|(table, rule)| {
            VIEW.row(&[
                ("schemaname", name(&schema_name(source, table.schema))),
                ("tablename", name(&table.name)),
                ("rulename", name(&rule.name)),
                ("definition", text(&deparse_rule(source, table, rule, false))),
            ])
        })
        .collect()
}

fn deparse_rule(source: &dyn CatalogSource, table: &Arc<TableDesc>, rule: &RuleDesc, pretty: bool) -> String {
    let deparsed = with_binder(source, &source.text(), |binder| binder.deparse_rule(table, rule, pretty));
    let (condition, actions) = deparsed.unwrap_or_else(|| {
        (
            rule.condition.as_deref().map(str::to_owned),
            rule.actions.iter().map(|action| action.to_string()).collect(),
        )
    });
    let short = relation_name(source, table.id).filter(|_| pretty);
    let relation = short.unwrap_or_else(|| {
        let schema = quote_identifier(&schema_name(source, table.schema));
        format!("{schema}.{}", quote_identifier(&table.name))
    });
    let condition = condition.map_or(String::new(), |text| format!("\n   WHERE {text}"));
    let instead = if rule.is_instead { " INSTEAD" } else { "" };
    let actions = match actions.as_slice() {
        [] => "NOTHING;".to_owned(),
        [one] => format!("{one};"),
        all => format!("({};\n);", all.join(";\n")),
    };
    let (name, event) = (quote_identifier(&rule.name), rule.event.keyword());
    format!("CREATE RULE {name} AS\n    ON {event} TO {relation}{condition} DO{instead} {actions}")
}

/// Implements `pg_get_ruledef`. With `pretty`, the relation's name is qualified only if the search
/// path requires it.
pub fn definition(source: &dyn CatalogSource, id: Oid, pretty: bool) -> Option<String> {
    if id & RULE_OIDS == RULE_OIDS {
        return view_rule(source, id & !RULE_OIDS, pretty);
    }
    let catalog = source.objects();
    let mut rules = catalog
        .tables_with(ObjectKey::Part(id))
        .flat_map(|table| table.rules.iter().map(move |rule| (table, rule)));
    let (table, rule) = rules.find(|(_, rule)| rule.id == id)?;
    Some(deparse_rule(source, table, rule, pretty))
}

/// Deparses the `_RETURN` rule of a view. A system view has no query, and selects from itself.
fn view_rule(source: &dyn CatalogSource, id: Oid, pretty: bool) -> Option<String> {
    let qualified = |view: &TableDesc| {
        format!("{}.{}", quote_identifier(&schema_name(source, view.schema)), quote_identifier(&view.name))
    };
    let (name, query) = match source.relation(id).filter(|relation| relation.view.is_some()) {
        Some(view) => {
            (qualified(&view), deparse::view(source, &view, &source.text(), Layout { pretty, wrap: 0 })?)
        }
        None => {
            let name = qualified(system::descriptor(id)?);
            (name.clone(), format!(" SELECT * FROM {name};"))
        }
    };
    let name = relation_name(source, id).filter(|_| pretty).unwrap_or(name);
    Some(format!("CREATE RULE \"_RETURN\" AS\n    ON SELECT TO {name} DO INSTEAD {query}"))
}
