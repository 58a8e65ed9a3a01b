//! `pg_rewrite`: rewrite rules, including the `_RETURN` rule by which PostgreSQL implements each
//! view.
//!
//! Cairn's query trees are not PostgreSQL's. For a view, `ev_action` has only the part of
//! PostgreSQL's format that tools parse: the column of a relation that each output column copies.

use cairn_sql_catalog::system;
use cairn_sql_catalog::tree::{Body, Definition, Form, Query, Source, Statement, relations};

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_rewrite" 2618 { "oid" Oid, "rulename" Name, "ev_class" Oid, "ev_type" InternalChar, "ev_enabled" InternalChar, "is_instead" Bool, "ev_qual" PgNodeTree, "ev_action" PgNodeTree }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |view: &TableDesc| {
        VIEW.row(&[
            ("oid", oid(view.id | RULE_OIDS)),
            ("rulename", name("_RETURN")),
            ("ev_class", oid(view.id)),
            ("ev_type", letter(b'1')),
            ("ev_enabled", letter(b'O')),
            ("is_instead", flag(true)),
            ("ev_qual", text("<>")),
            ("ev_action", text(&view_action(source, view))),
        ])
    };
    let relations = KeyFilter::of(source, &VIEW).relations(source);
    let system_views = system::all_views().filter(|view| !view.is_table());
    let views = relations.iter().map(|relation| &**relation).filter(|relation| relation.view.is_some());
    let mut rows: Vec<Row> = system_views.filter_map(|view| system::descriptor(view.oid)).map(row).collect();
    rows.extend(views.map(row));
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

/// Formats the target list of a view. A column that is computed has the origin 0.
fn view_action(source: &dyn CatalogSource, view: &TableDesc) -> String {
    let entries = |definition: &Definition| {
        let [Statement::Query(query)] = &definition.statements[..] else { return Vec::new() };
        let entry = |index: usize| {
            let (table, attnum) = origin(query, index).unwrap_or((0, 0));
            let column = source.relation(table).map_or(attnum, |table| table.client_attnum(attnum));
            format!("{{TARGETENTRY :resno {} :resorigtbl {table} :resorigcol {column}}}", index + 1)
        };
        (0..query.columns.len()).map(entry).collect()
    };
    let entries = view.view.as_ref().and_then(|view| Definition::read(&view.query, entries).ok());
    let list =
        entries.filter(|entries| !entries.is_empty()).map(|entries| format!("({})", entries.join(" ")));
    format!("({{QUERY :commandType 1 :targetList {}}})", list.as_deref().unwrap_or("<>"))
}

/// Returns the relation and the attribute number that an output column copies, through any joins,
/// subqueries and CTEs. As in PostgreSQL, the columns of a set operation have no origin.
fn origin(root: &Query, mut index: usize) -> Option<(u32, i16)> {
    // The current query, last, and those around it. A stored id is unique only within its scope.
    let mut scopes = vec![root];
    loop {
        let query = *scopes.last()?;
        let item = match &query.body {
            Body::Select(select) => select.items.get(index)?,
            Body::Nested(inner) => {
                scopes.push(inner);
                continue;
            }
            _ => return None,
        };
        let Form::Column(id, number) = item.plain().form else { return None };
        let relation = resolve(&mut scopes, |query| {
            relations(&query.select()?.from).into_iter().find(|relation| relation.id == id)
        })?;
        let inner: &Query = match &relation.source {
            Source::Table { oid, .. } => return Some((*oid, number)),
            Source::Subquery { query, .. } => query,
            Source::Cte(id) => {
                match &resolve(&mut scopes, |query| query.with.iter().find(|cte| cte.id == *id))?.statement {
                    Statement::Query(query) => query,
                    _ => return None,
                }
            }
            _ => return None,
        };
        scopes.push(inner);
        index = usize::try_from(number - 1).ok()?;
    }
}

/// Leaves the inner scopes up to the first in which `find` succeeds, and returns its result.
fn resolve<'a, T>(scopes: &mut Vec<&'a Query>, find: impl Fn(&'a Query) -> Option<T>) -> Option<T> {
    loop {
        if let Some(found) = find(scopes.last().copied()?) {
            return Some(found);
        }
        scopes.pop();
    }
}
