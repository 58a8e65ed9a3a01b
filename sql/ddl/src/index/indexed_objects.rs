//! Protects the objects from which index entries are computed.
//!
//! A write finds the old entries of a row by computing them again. If the result changed, the
//! entries would stay behind, so these objects cannot change while an index or a partition key uses
//! them. Dependencies keep them from being dropped.

use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::descriptor::user_type::TypeForm;
use cairn_sql_catalog::{Catalog, Descriptor, DescriptorKind, ObjectHeader, RowExpression, TableDesc};
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::PlanSettings;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;

/// An object that a statement has created, altered or dropped.
struct Change<'a> {
    old: Option<&'a Descriptor>,
    new: Option<&'a Descriptor>,
}

/// Fails with 0A000 if a statement that has changed the objects `changed` of the catalog `before`
/// has altered the meaning of the function of an index or partition key.
///
/// A function finds the names in its body each time it is compiled, so a new overload or a renamed
/// schema can do that. The bodies are therefore bound again, and must find the same objects.
/// `settings` must resolve names in the catalog of `after`.
pub fn check_indexed_functions(
    before: &Catalog,
    after: &CatalogView,
    settings: &PlanSettings,
    changed: &[Oid],
) -> Result<()> {
    let changes = changed.iter().map(|id| Change { old: before.get(*id), new: after.catalog.get(*id) });
    let changes: Vec<Change<'_>> = changes.filter(Change::is_visible_to_functions).collect();
    if changes.is_empty() {
        return Ok(());
    }
    for table in after.catalog.tables() {
        for key in key_expressions(table).filter(|key| !key.body_objects.is_empty()) {
            let is_old = |old: &&_| key_expressions(old).any(|other| other.text == key.text);
            let mut relevant = changes.iter().filter(|change| change.may_affect(key, before)).peekable();
            let Some(&first) = relevant.peek() else { continue };
            if before.table(table.id).map(AsRef::as_ref).filter(is_old).is_none() {
                continue;
            }
            let body = Binder::new(after, settings, &[]).examine_key(key, table)?;
            let is_rebound =
                body.obstacle.is_some() || body.objects != key.body_objects.iter().copied().collect();
            let is_redefined = |change: &&Change<'_>| {
                key.body_objects.contains(&change.object().id) && change.redefines_type(body.tests_values)
            };
            if let Some(change) = relevant.find(is_redefined).or(is_rebound.then_some(first)) {
                return Err(refusal(after, change.verb(), change.object(), table, &|other| {
                    std::ptr::eq(other, key)
                }));
            }
        }
    }
    Ok(())
}

impl Change<'_> {
    fn object(&self) -> &ObjectHeader {
        self.old.or(self.new).expect("the object exists on one side")
    }

    fn is_renamed(&self) -> bool {
        self.old.zip(self.new).is_some_and(|(old, new)| (&old.name, old.schema) != (&new.name, new.schema))
    }

    fn verb(&self) -> &'static str {
        match (self.old, self.new) {
            (None, _) => "creating",
            (_, None) => "dropping",
            _ if self.is_renamed() => "renaming",
            _ => "changing",
        }
    }

    fn is_visible_to_functions(&self) -> bool {
        match (self.old, self.new) {
            // A new schema is empty.
            (None, None | Some(Descriptor::Schema(_))) => false,
            (Some(Descriptor::Relation(_)), Some(_)) => self.is_renamed() || self.redefines_type(false),
            _ => true,
        }
    }

    /// Returns false if binding the functions of `key` again would certainly give the same result.
    fn may_affect(&self, key: &RowExpression, catalog: &Catalog) -> bool {
        let is_named = |object: &Descriptor| {
            let name = object.name.to_lowercase();
            let mut routines = key.body_objects.iter().filter_map(|id| catalog.routine(*id));
            routines.any(|routine| routine.definition.source.to_lowercase().contains(&name))
        };
        // These are found without being named.
        let is_implicit = matches!(
            self.object().kind,
            DescriptorKind::Schema | DescriptorKind::Extension | DescriptorKind::Operator
        );
        is_implicit
            || key.body_objects.contains(&self.object().id)
            || self.old.into_iter().chain(self.new).any(is_named)
    }

    /// Returns whether the values of a type look different now. With `tests_values`, it also counts
    /// if the type accepts other values.
    fn redefines_type(&self, tests_values: bool) -> bool {
        match (self.old, self.new) {
            (Some(Descriptor::Relation(old)), Some(Descriptor::Relation(new))) => {
                old.row_fields() != new.row_fields()
            }
            (Some(Descriptor::Type(old)), Some(Descriptor::Type(new))) => match (&old.form, &new.form) {
                (TypeForm::Enum(old), TypeForm::Enum(new)) if !tests_values => {
                    old.iter().any(|label| new.by_name(&label.name).is_none_or(|now| now.id != label.id))
                }
                (TypeForm::Domain(_), _) if !tests_values => false,
                (old, new) => old != new,
            },
            _ => false,
        }
    }
}

/// Builds the error for a change to `object` that would alter the keys of `table` that satisfy
/// `uses`.
fn refusal(
    view: &CatalogView,
    verb: &str,
    object: &ObjectHeader,
    table: &TableDesc,
    uses: &dyn Fn(&RowExpression) -> bool,
) -> SqlError {
    // If no index is affected, the partition key is.
    let index = table.indexes.iter().find(|index| index.expressions().any(uses));
    let part = index.map_or(Part::Whole, |index| Part::Index(index.id));
    let dependent = view.describe(&ObjectRef { object: table.id, part });
    let noun = if object.kind == DescriptorKind::Routine { "function" } else { object.kind.noun() };
    let relation = if verb == "creating" { "would find it" } else { "depends on it" };
    let alternative =
        if verb == "changing" { format!(", or change a copy of the {noun}") } else { String::new() };
    let owner = view.catalog.roles.get(table.owner).map_or("", |role| &role.name);
    SqlError::unsupported(format!("{verb} {noun} \"{}\" while {dependent} {relation}", object.name))
        .hint(format!("Have role \"{owner}\" drop {dependent} first{alternative}."))
}

impl Ddl<'_> {
    /// Fails with 0A000 if an index or partition key uses one of `affected`, which a change of the
    /// locked `object` alters.
    pub(crate) fn check_not_indexed(&self, object: &ObjectHeader, affected: &[Oid]) -> Result<()> {
        let uses = |expression: &RowExpression| expression.objects().any(|id| affected.contains(&id));
        let view = self.catalog_view();
        let user = view.catalog.tables().find(|table| key_expressions(table).any(uses));
        user.map_or(Ok(()), |table| Err(refusal(&view, "changing", object, table, &uses)))
    }

    /// Fails with 40001 if an object that a table's keys newly use has changed between the start of
    /// the statement, whose catalog computes the entries, and its locking.
    pub(crate) fn check_indexed_objects(&self, table: &TableDesc) -> Result<()> {
        let (Some(names), catalog) = (&self.eval.text.names, self.catalog()) else { return Ok(()) };
        let old = catalog.table(table.id).into_iter().flat_map(|old| key_expressions(old));
        let old: Vec<Oid> = old.flat_map(RowExpression::objects).collect();
        let has_changed = |id: Oid| {
            let configurations = names.search_configuration(id).zip(catalog.search_configuration(id));
            let versions = names.routine_version(id).zip(catalog.routine(id));
            configurations.is_some_and(|(then, now)| then != now)
                || versions.is_some_and(|(then, now)| then != now.version)
        };
        if key_expressions(table)
            .flat_map(RowExpression::objects)
            .any(|id| !old.contains(&id) && has_changed(id))
        {
            let message = "a function or text search configuration was changed concurrently";
            return Err(SqlError::new(SqlState::SERIALIZATION_FAILURE, message));
        }
        Ok(())
    }
}

/// Returns the expressions of a table's indexes and partition key.
fn key_expressions(table: &TableDesc) -> impl Iterator<Item = &RowExpression> {
    let generated = || table.columns.iter().flat_map(|column| &column.generated);
    table
        .row_expressions()
        .filter(move |expression| !generated().any(|other| std::ptr::eq(other, *expression)))
}
