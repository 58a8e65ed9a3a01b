//! Deparses catalog objects to SQL text, like PostgreSQL's `ruleutils.c`: `pg_get_indexdef`,
//! `pg_get_constraintdef`, `pg_get_viewdef` and the names for `regclass`.
//!
//! Stored expressions refer to objects by OID and to columns by number, so they are bound again and
//! then printed with the current names. With `pretty`, redundant parentheses are omitted, as in
//! psql's output.

pub mod partition;
pub mod routine;

use std::sync::Arc;

use cairn_sql_catalog::descriptor::collation::display_collation;
use cairn_sql_catalog::key_text::format_key_column;
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::{
    CheckDesc, ColumnDesc, ForeignKeyDesc, IndexColumn, IndexDesc, ReferentialAction, TableDesc, ViewDesc,
};
use cairn_sql_expr::func::quote_literal;
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::PlanSettings;
use cairn_sql_planner::print::{DisplayedExpr, Layout};
use cairn_sql_planner::rewrite::Updatability;
use cairn_sql_types::domain::NOT_NULL_NUMBER;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Oid, Result, StoredDefinition, TextContext};

use crate::cell::{domain_constraint_oid, index_of_constraint};
use crate::relation::{Relation, find_by_name, find_relation, is_visible};
use crate::{CatalogSource, schemas};

fn qualified(source: &dyn CatalogSource, schema: Oid, name: &str) -> String {
    format!("{}.{}", quote_identifier(&crate::schema_name(source, schema)), quote_identifier(name))
}

/// Runs `read` with a binder for the source's catalog. Returns `None` if there is no catalog or
/// binding fails.
pub(crate) fn with_binder<T>(
    source: &dyn CatalogSource,
    context: &TextContext,
    read: impl FnOnce(&mut Binder<'_>) -> Result<T>,
) -> Option<T> {
    let reader = source.reader()?;
    let settings = PlanSettings { text: Arc::new(context.clone()), ..PlanSettings::default() };
    let read = read(&mut Binder::new(&reader, &settings, &[]));
    read.inspect_err(|error| tracing::debug!(%error, "failed to bind a stored definition")).ok()
}

/// Deparses a stored expression over a row with these columns. Returns other text as it is.
pub fn expression(
    source: &dyn CatalogSource,
    stored: &StoredDefinition,
    columns: &[ColumnDesc],
    pretty: bool,
) -> DisplayedExpr {
    let shown =
        with_binder(source, &source.text(), |binder| binder.deparse_row_expression(stored, columns, pretty));
    shown.unwrap_or_else(|| DisplayedExpr { text: stored.to_string(), is_call: false })
}

/// Separates the trees in a `pg_node_tree` value that lists expressions. No tree contains it.
pub(crate) const LIST_SEPARATOR: &str = "\n";

/// Deparses the CHECK condition of a domain.
pub(crate) fn domain_condition(source: &dyn CatalogSource, text: &StoredDefinition, pretty: bool) -> String {
    let context = source.text();
    let shown = with_binder(source, &context, |binder| binder.deparse_domain_check(text, pretty));
    shown.unwrap_or_else(|| text.to_string())
}

/// Deparses the WHEN condition of a trigger.
pub(crate) fn trigger_condition(
    source: &dyn CatalogSource,
    table: &TableDesc,
    text: &StoredDefinition,
    pretty: bool,
) -> String {
    let context = source.text();
    let shown = with_binder(source, &context, |binder| binder.deparse_trigger_condition(table, text, pretty));
    shown.unwrap_or_else(|| text.to_string())
}

/// Deparses a key column for use as an operand in a condition.
pub(crate) fn key_operand(source: &dyn CatalogSource, table: &TableDesc, part: &IndexColumn) -> String {
    let Some(key_expr) = part.expression() else { return format_key_column(table, part, false) };
    expression(source, &key_expr.text, &table.columns, false).text
}

/// Deparses a key column as it appears in an index definition.
pub(crate) fn key_definition(
    source: &dyn CatalogSource,
    table: &TableDesc,
    part: &IndexColumn,
    pretty: bool,
) -> String {
    let Some(key_expr) = part.expression() else { return format_key_column(table, part, pretty) };
    let DisplayedExpr { text, is_call } = expression(source, &key_expr.text, &table.columns, pretty);
    if is_call { text } else { format!("({text})") }
}

/// Returns the COLLATE clause of a key column with a leading space, or nothing.
fn collate_clause(source: &dyn CatalogSource, part: &IndexColumn) -> String {
    let name = part.collation.and_then(|oid| Some(display_collation(&source.reader()?, oid)));
    name.map_or_else(String::new, |name| format!(" COLLATE {name}"))
}

fn column(
    source: &dyn CatalogSource,
    table: &TableDesc,
    index: &IndexDesc,
    column: &IndexColumn,
    pretty: bool,
) -> String {
    let mut text = key_definition(source, table, column, pretty);
    text += &collate_clause(source, column);
    let has_options = !column.class_options.is_empty();
    let default = || cairn_sql_catalog::operator_class::default_opclass_name(index.method, column.ty(table));
    if let Some(class) = column.explicit_opclass().or_else(|| has_options.then(default).flatten()) {
        let shown = cairn_sql_catalog::operator_class::extension_of_class(class)
            .and_then(|extension| source.reader()?.display_extension_member(extension, class));
        text += &format!(" {}", shown.as_deref().unwrap_or(class));
    }
    if has_options {
        text += &format!(" ({})", options(&column.class_options));
    }
    text + match (column.descending, column.nulls_first) {
        (false, false) => "",
        (false, true) => " NULLS FIRST",
        (true, true) => " DESC",
        (true, false) => " DESC NULLS LAST",
    }
}

/// Returns the CREATE INDEX statement for an index.
pub fn index(source: &dyn CatalogSource, table: &TableDesc, index: &IndexDesc, pretty: bool) -> String {
    let columns: Vec<String> =
        index.columns.iter().map(|c| column(source, table, index, c, pretty)).collect();
    let on = match pretty {
        true => relation_name(source, table.id),
        false => None,
    };
    let mut definition = format!(
        "CREATE {}INDEX {} ON {}{} USING {} ({})",
        if index.is_declared_unique() { "UNIQUE " } else { "" },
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
    let names = index.included.iter().map(|position| quote_identifier(&table.columns[*position].name));
    let names: Vec<String> = names.collect();
    if names.is_empty() { String::new() } else { format!(" INCLUDE ({})", names.join(", ")) }
}

/// Formats storage parameters as in a WITH clause: `fillfactor='70'`.
fn options(options: &[String]) -> String {
    let written = options.iter().filter_map(|option| option.split_once('='));
    let written = written.map(|(name, value)| format!("{name}={}", quote_literal(value)));
    written.collect::<Vec<_>>().join(", ")
}

/// Implements `pg_get_indexdef`. Returns the CREATE INDEX statement if `number` is 0, and otherwise
/// the column with that 1-based number.
pub fn index_by_oid(source: &dyn CatalogSource, oid: Oid, number: i32, pretty: bool) -> Option<String> {
    let Relation::Index(table, position) = find_relation(source, oid)? else { return None };
    let found = &table.indexes[position];
    if number == 0 {
        return Some(index(source, &table, found, pretty));
    }
    let number = usize::try_from(number - 1).unwrap_or(usize::MAX);
    let trailing =
        found.included.get(number.wrapping_sub(found.columns.len())).copied().map(IndexColumn::new);
    let part = found.columns.get(number).cloned().or(trailing);
    Some(part.map_or_else(String::new, |part| key_definition(source, &table, &part, pretty)))
}

pub(crate) fn column_list(table: &TableDesc, columns: &[i16]) -> String {
    let names = columns.iter().filter_map(|attnum| table.position_of(*attnum));
    names.map(|position| quote_identifier(&table.columns[position].name)).collect::<Vec<_>>().join(", ")
}

/// Deparses a CHECK constraint: `CHECK ((a > 0))`, or `CHECK (a > 0)` with `pretty`.
pub(crate) fn check(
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
    definition + validity(check.validated, check.not_enforced)
}

fn validity(validated: bool, not_enforced: bool) -> &'static str {
    match (validated, not_enforced) {
        (_, true) => " NOT ENFORCED",
        (false, _) => " NOT VALID",
        (true, _) => "",
    }
}

fn foreign_key(source: &dyn CatalogSource, table: &TableDesc, key: &ForeignKeyDesc) -> Option<String> {
    let parent = source.relation(key.table)?;
    let key_columns = |table: &TableDesc, columns: &[i16]| match columns {
        [equal @ .., period] if key.is_temporal => {
            format!("{}, PERIOD {}", column_list(table, equal), column_list(table, &[*period]))
        }
        _ => column_list(table, columns),
    };
    let mut definition = format!(
        "FOREIGN KEY ({}) REFERENCES {}({})",
        key_columns(table, &key.columns),
        relation_name(source, parent.id)?,
        key_columns(&parent, &key.referenced)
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
        definition += &format!(" ({})", column_list(table, &key.set_columns));
    }
    if key.deferrable {
        definition += " DEFERRABLE";
    }
    if key.deferred {
        definition += " INITIALLY DEFERRED";
    }
    Some(definition + validity(key.validated, key.not_enforced))
}

/// Implements `pg_get_constraintdef`. Returns, for example, `PRIMARY KEY (a, b)`.
pub fn constraint(source: &dyn CatalogSource, oid: Oid, pretty: bool) -> Option<String> {
    for table in source.objects().tables_with(ObjectKey::Part(oid)) {
        if let Some(found) = table.checks.iter().find(|check| check.id == oid) {
            return Some(check(source, table, found, pretty));
        }
        if let Some(found) = table.foreign_keys.iter().find(|key| key.id == oid) {
            return foreign_key(source, table, found);
        }
        if let Some((column, found)) = table.not_null_constraints().find(|(_, own)| own.id == oid) {
            let no_inherit = if found.no_inherit { " NO INHERIT" } else { "" };
            let (name, validity) = (column_list(table, &[column.attnum]), validity(column.not_null, false));
            return Some(format!("NOT NULL {name}{no_inherit}{validity}"));
        }
    }
    for ty in source.types() {
        let Some(domain) = ty.domain() else { continue };
        if domain.not_null.is_some() && domain_constraint_oid(ty.id, NOT_NULL_NUMBER) == oid {
            return Some("NOT NULL".to_owned());
        }
        let mut checks = (1..).zip(&domain.checks);
        if let Some((_, check)) = checks.find(|(place, _)| domain_constraint_oid(ty.id, *place) == oid) {
            let condition = domain_condition(source, &check.condition, pretty);
            let valid = if check.validated { "" } else { " NOT VALID" };
            return Some(format!("CHECK ({condition}){valid}"));
        }
    }
    let Relation::Index(table, position) = find_relation(source, index_of_constraint(oid))? else {
        return None;
    };
    let index = &table.indexes[position];
    let columns = index.columns.iter().map(|part| key_definition(source, &table, part, pretty));
    let columns: Vec<String> = columns.collect();
    let deferred_key = index.deferred_key.unwrap_or_default();
    let mut definition = if !index.is_declared_unique() && deferred_key.exclusion {
        let with = |part: &IndexColumn| {
            let symbol = part.exclusion_op.symbol();
            // An unqualified `=` would compare `citext` as `text`.
            let extension =
                Some(part.key_type(&table)).filter(|kind| !kind.is_array()).and_then(|kind| kind.extension());
            let schema = extension.and_then(|extension| source.reader()?.extension_qualifier(extension));
            let operator =
                schema.map_or_else(|| symbol.into(), |schema| format!("OPERATOR({schema}.{symbol})"));
            format!("{} WITH {operator}", column(source, &table, index, part, pretty))
        };
        let parts: Vec<String> = index.columns.iter().map(with).collect();
        format!("EXCLUDE USING {} ({})", index.method.name(), parts.join(", "))
    } else {
        let kind = match (index.primary_key, index.nulls_not_distinct) {
            (true, _) => "PRIMARY KEY",
            (false, true) => "UNIQUE NULLS NOT DISTINCT",
            (false, false) => "UNIQUE",
        };
        format!(
            "{kind} ({}{})",
            columns.join(", "),
            if deferred_key.is_temporal { " WITHOUT OVERLAPS" } else { "" }
        )
    };
    definition += &included(&table, index);
    if let Some(predicate) = &index.predicate {
        let condition = expression(source, &predicate.text, &table.columns, pretty).text;
        definition += &format!(" WHERE ({condition})");
    }
    definition += if deferred_key.deferrable { " DEFERRABLE" } else { "" };
    Some(definition + if deferred_key.deferred { " INITIALLY DEFERRED" } else { "" })
}

/// Deparses the query of a view.
pub fn view(
    source: &dyn CatalogSource,
    view: &Arc<TableDesc>,
    context: &TextContext,
    layout: Layout,
) -> Option<String> {
    with_binder(source, context, |binder| binder.deparse_view(view, layout))
}

/// Deparses the USING or WITH CHECK condition of a policy.
pub(crate) fn policy(
    source: &dyn CatalogSource,
    table: &Arc<TableDesc>,
    condition: &ViewDesc,
) -> Option<String> {
    with_binder(source, &source.text(), |binder| binder.deparse_policy(table, condition))
}

/// Returns the commands that a view supports, with or without its INSTEAD OF triggers.
pub fn updatability(source: &dyn CatalogSource, view: &TableDesc, counts_triggers: bool) -> Updatability {
    with_binder(source, &source.text(), |binder| Ok(binder.updatability(view, counts_triggers)))
        .unwrap_or_default()
}

/// Returns a relation's name as `regclass` prints it: schema-qualified unless it is visible in the
/// search path.
pub fn relation_name(source: &dyn CatalogSource, oid: Oid) -> Option<String> {
    let relation = find_relation(source, oid)?;
    Some(if is_visible(source, &relation) {
        quote_identifier(relation.name())
    } else {
        qualified(source, relation.schema(), relation.name())
    })
}

/// Finds a relation's OID by name.
pub fn relation_oid(source: &dyn CatalogSource, schema: Option<&str>, name: &str) -> Option<Oid> {
    find_by_name(source, schema, name).map(|r| r.oid())
}

/// Resolves object names through a [`CatalogSource`], for the text input and output of the `reg*`
/// types.
pub struct CatalogNames(pub std::sync::Arc<dyn CatalogSource>);

impl cairn_sql_types::ObjectNames for CatalogNames {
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
