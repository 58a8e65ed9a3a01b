//! Objects as SQL text: `pg_get_indexdef`, `pg_get_constraintdef`, and names for `regclass`.

use std::sync::Arc;

use super::cell::{domain_constraint_oid, index_of_constraint};
use super::relation::{Relation, find_by_name, find_relation, is_visible};
use super::{CatalogSource, schemas};
use crate::Result;
use crate::bind::Binder;
use crate::catalog::key_text::part_of_key;
use crate::catalog::{
    CheckDesc, ColumnDesc, ForeignKeyDesc, IndexColumn, IndexDesc, LateKey, ReferentialAction, TableDesc,
    ViewDesc, row_expression,
};
use crate::expr::readable::readable;
use crate::func::quote_literal;
use crate::plan::PlanSettings;
use crate::plan::print::{Layout, Shown};
use crate::types::domain::Domain;
use crate::types::keyword::quote_identifier;
use crate::types::{Oid, TextContext};

fn qualified(source: &dyn CatalogSource, schema: Oid, name: &str) -> String {
    format!("{}.{}", quote_identifier(&super::schema_name(source, schema)), quote_identifier(name))
}

/// What binding makes of something that the catalog holds; `None`: it cannot be read.
pub(super) fn bound<T>(
    source: &dyn CatalogSource,
    context: &TextContext,
    read: impl FnOnce(&mut Binder<'_>) -> Result<T>,
) -> Option<T> {
    let reader = source.reader()?;
    let settings = PlanSettings { text: Arc::new(context.clone()), ..PlanSettings::default() };
    let read = read(&mut Binder::new(&reader, &settings, &[]));
    read.inspect_err(|error| tracing::debug!(%error, "the catalog holds what cannot be read")).ok()
}

/// Stored expressions over a row with these columns as people see them. `pretty`: without parentheses that are not needed.
pub fn expression(source: &dyn CatalogSource, text: &str, columns: &[ColumnDesc], pretty: bool) -> Shown {
    let context = source.text();
    let shown = bound(source, &context, |binder| binder.shown_over_row(text, columns, pretty));
    shown.unwrap_or_else(|| {
        let name = |attnum: i16| {
            let column = columns.iter().find(|column| column.attnum == attnum)?;
            Some(quote_identifier(&column.name))
        };
        let text = readable(&row_expression::with_columns(text, name), &context);
        Shown { text, is_call: false }
    })
}

/// A condition of a domain likewise.
pub(super) fn condition(source: &dyn CatalogSource, text: &str, domain: &Domain, pretty: bool) -> String {
    let context = source.text();
    let shown = bound(source, &context, |binder| binder.shown_condition(text, domain.base, pretty));
    shown.unwrap_or_else(|| readable(text, &context))
}

/// The condition of a trigger likewise.
pub(super) fn condition_of_trigger(
    source: &dyn CatalogSource,
    table: &TableDesc,
    text: &str,
    pretty: bool,
) -> String {
    let context = source.text();
    let shown = bound(source, &context, |binder| binder.shown_trigger_condition(table, text, pretty));
    shown.unwrap_or_else(|| readable(&row_expression::shown(text, table), &context))
}

/// A part of a key within a condition.
pub(super) fn compared_part(source: &dyn CatalogSource, table: &TableDesc, part: &IndexColumn) -> String {
    let Some(defined) = part.expression() else { return part_of_key(table, part, false) };
    expression(source, &defined.text, &table.columns, false).text
}

/// A part of an index's key as its definition has it.
pub(super) fn defined_part(
    source: &dyn CatalogSource,
    table: &TableDesc,
    part: &IndexColumn,
    pretty: bool,
) -> String {
    let Some(defined) = part.expression() else { return part_of_key(table, part, pretty) };
    let Shown { text, is_call } = expression(source, &defined.text, &table.columns, pretty);
    if is_call { text } else { format!("({text})") }
}

fn column(source: &dyn CatalogSource, table: &TableDesc, column: &IndexColumn, pretty: bool) -> String {
    let mut text = defined_part(source, table, column, pretty);
    if let Some(collation) = &column.collation {
        text += &format!(" COLLATE {}", quote_identifier(collation));
    }
    if let Some(class) = column.shown_class() {
        text += &format!(" {class}");
    }
    text + match (column.descending, column.nulls_first) {
        (false, false) => "",
        (false, true) => " NULLS FIRST",
        (true, true) => " DESC",
        (true, false) => " DESC NULLS LAST",
    }
}

/// The CREATE INDEX of an index; `pretty`: as psql shows it.
pub fn index(source: &dyn CatalogSource, table: &TableDesc, index: &IndexDesc, pretty: bool) -> String {
    let columns: Vec<String> = index.columns.iter().map(|c| column(source, table, c, pretty)).collect();
    let on = match pretty {
        true => relation_name(source, table.id),
        false => None,
    };
    let mut definition = format!(
        "CREATE {}INDEX {} ON {}{} USING {} ({})",
        if index.is_called_unique() { "UNIQUE " } else { "" },
        quote_identifier(&index.name),
        if table.is_partitioned() { "ONLY " } else { "" },
        on.unwrap_or_else(|| qualified(source, table.schema, &table.name)),
        index.method.name(),
        columns.join(", ")
    );
    definition += &included(table, index);
    if index.nulls_not_distinct {
        definition += " NULLS NOT DISTINCT";
    }
    if !index.options.is_empty() {
        definition += &format!(" WITH ({})", options(&index.options));
    }
    if let Some(predicate) = &index.predicate {
        definition += &format!(" WHERE {}", expression(source, &predicate.text, &table.columns, pretty).text);
    }
    definition
}

fn included(table: &TableDesc, index: &IndexDesc) -> String {
    let names = index.included.iter().map(|at| quote_identifier(&table.columns[*at].name));
    let names: Vec<String> = names.collect();
    if names.is_empty() { String::new() } else { format!(" INCLUDE ({})", names.join(", ")) }
}

/// Storage parameters as they are written: `fillfactor='70'`.
fn options(options: &[String]) -> String {
    let written = options.iter().filter_map(|option| option.split_once('='));
    let written = written.map(|(name, value)| format!("{name}={}", quote_literal(value)));
    written.collect::<Vec<_>>().join(", ")
}

/// An index by OID, as CREATE INDEX, or one of its columns (from 1).
pub fn index_by_oid(source: &dyn CatalogSource, oid: Oid, number: i32, pretty: bool) -> Option<String> {
    let Relation::Index(table, at) = find_relation(source, oid)? else { return None };
    let found = &table.indexes[at];
    if number == 0 {
        return Some(index(source, &table, found, pretty));
    }
    let number = usize::try_from(number - 1).unwrap_or(usize::MAX);
    let behind = found.included.get(number.wrapping_sub(found.columns.len())).copied().map(IndexColumn::new);
    let part = found.columns.get(number).cloned().or(behind);
    Some(part.map_or_else(String::new, |part| defined_part(source, &table, &part, pretty)))
}

pub(super) fn names(table: &TableDesc, columns: &[i16]) -> String {
    let names = columns.iter().filter_map(|attnum| table.position_of(*attnum));
    names.map(|at| quote_identifier(&table.columns[at].name)).collect::<Vec<_>>().join(", ")
}

/// A CHECK constraint: `CHECK ((a > 0))`; `pretty`: `CHECK (a > 0)`.
pub(super) fn check(
    source: &dyn CatalogSource,
    table: &TableDesc,
    check: &CheckDesc,
    pretty: bool,
) -> String {
    let condition = expression(source, &check.condition, &table.columns, pretty).text;
    let mut definition = format!("CHECK ({condition})");
    if check.no_inherit {
        definition += " NO INHERIT";
    }
    definition + if check.validated { "" } else { " NOT VALID" }
}

fn foreign_key(source: &dyn CatalogSource, table: &TableDesc, key: &ForeignKeyDesc) -> Option<String> {
    let parent = source.relation(key.table)?;
    let mut definition = format!(
        "FOREIGN KEY ({}) REFERENCES {}({})",
        names(table, &key.columns),
        relation_name(source, parent.id)?,
        names(&parent, &key.referenced)
    );
    if key.full {
        definition += " MATCH FULL";
    }
    for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
        if action != ReferentialAction::NoAction {
            definition += &format!(" ON {event} {}", action.as_sql());
        }
    }
    if !key.set_columns.is_empty() {
        definition += &format!(" ({})", names(table, &key.set_columns));
    }
    if key.deferrable {
        definition += " DEFERRABLE";
    }
    if key.deferred {
        definition += " INITIALLY DEFERRED";
    }
    Some(definition + if key.validated { "" } else { " NOT VALID" })
}

/// A constraint by OID: `PRIMARY KEY (a, b)`; `pretty`: as psql shows it.
pub fn constraint(source: &dyn CatalogSource, oid: Oid, pretty: bool) -> Option<String> {
    for table in source.relations() {
        if let Some(found) = table.checks.iter().find(|check| check.id == oid) {
            return Some(check(source, &table, found, pretty));
        }
        if let Some(found) = table.foreign_keys.iter().find(|key| key.id == oid) {
            return foreign_key(source, &table, found);
        }
    }
    for ty in source.types() {
        let Some(domain) = ty.domain() else { continue };
        let mut checks = domain.checks.iter().enumerate();
        if let Some((_, check)) = checks.find(|(place, _)| domain_constraint_oid(ty.id, *place) == oid) {
            let condition = condition(source, &check.condition, domain, pretty);
            let valid = if check.validated { "" } else { " NOT VALID" };
            return Some(format!("CHECK ({condition}){valid}"));
        }
    }
    let Relation::Index(table, at) = find_relation(source, index_of_constraint(oid))? else { return None };
    let index = &table.indexes[at];
    let columns = index.columns.iter().map(|part| defined_part(source, &table, part, pretty));
    let columns: Vec<String> = columns.collect();
    let late = index.late.unwrap_or(LateKey { exclusion: false, deferrable: false, deferred: false });
    let mut definition = if late.exclusion {
        let with = |part: &IndexColumn| {
            let operator = part.conflict.symbol();
            format!("{} WITH {operator}", column(source, &table, part, pretty))
        };
        let parts: Vec<String> = index.columns.iter().map(with).collect();
        format!("EXCLUDE USING {} ({})", index.method.name(), parts.join(", "))
    } else {
        let kind = match (index.primary_key, index.nulls_not_distinct) {
            (true, _) => "PRIMARY KEY",
            (false, true) => "UNIQUE NULLS NOT DISTINCT",
            (false, false) => "UNIQUE",
        };
        format!("{kind} ({})", columns.join(", "))
    };
    definition += &included(&table, index);
    if let Some(predicate) = &index.predicate {
        let condition = expression(source, &predicate.text, &table.columns, pretty).text;
        definition += &format!(" WHERE ({condition})");
    }
    definition += if late.deferrable { " DEFERRABLE" } else { "" };
    Some(definition + if late.deferred { " INITIALLY DEFERRED" } else { "" })
}

/// The query of a view.
pub fn view(
    source: &dyn CatalogSource,
    view: &Arc<TableDesc>,
    context: &TextContext,
    layout: Layout,
) -> Option<String> {
    bound(source, context, |binder| binder.shown_view(view, layout))
}

/// A condition of a policy on a table as people see it.
pub(super) fn policy(
    source: &dyn CatalogSource,
    table: &Arc<TableDesc>,
    condition: &ViewDesc,
) -> Option<String> {
    bound(source, &source.text(), |binder| binder.shown_policy(table, condition))
}

/// Which columns of a view can be changed; `None`: rows cannot even be deleted.
pub fn updatable_columns(source: &dyn CatalogSource, view: &Arc<TableDesc>) -> Option<Vec<bool>> {
    bound(source, &source.text(), |binder| Ok(binder.updatable_columns(view)))?
}

/// Whether rows of a view can be changed, and not only deleted.
pub fn is_updatable(source: &dyn CatalogSource, view: &Arc<TableDesc>) -> bool {
    updatable_columns(source, view).is_some_and(|columns| columns.contains(&true))
}

/// A relation's name as `regclass` shows it: qualified unless the bare name finds it.
pub fn relation_name(source: &dyn CatalogSource, oid: Oid) -> Option<String> {
    let relation = find_relation(source, oid)?;
    Some(if is_visible(source, &relation) {
        quote_identifier(relation.name())
    } else {
        qualified(source, relation.schema(), relation.name())
    })
}

/// A relation's OID by name.
pub fn relation_oid(source: &dyn CatalogSource, schema: Option<&str>, name: &str) -> Option<Oid> {
    find_by_name(source, schema, name).map(|r| r.oid())
}

/// Names of catalog objects over a [`CatalogSource`], for text input and output.
pub struct Names(pub std::sync::Arc<dyn CatalogSource>);

impl crate::types::ObjectNames for Names {
    fn relation_name(&self, oid: u32) -> Option<String> {
        relation_name(&*self.0, oid)
    }

    fn relation_oid(&self, schema: Option<&str>, name: &str) -> Option<u32> {
        relation_oid(&*self.0, schema, name)
    }

    fn schema_name(&self, oid: u32) -> Option<String> {
        schemas(&*self.0).into_iter().find(|s| s.id == oid).map(|s| s.name.clone())
    }

    fn schema_oid(&self, name: &str) -> Option<u32> {
        schemas(&*self.0).into_iter().find(|s| s.name == name).map(|s| s.id)
    }

    fn role_name(&self, oid: u32) -> Option<String> {
        self.0.roles().get(oid).map(|role| role.name.clone())
    }

    fn role_oid(&self, name: &str) -> Option<u32> {
        self.0.roles().find(name).map(|role| role.id)
    }
}
