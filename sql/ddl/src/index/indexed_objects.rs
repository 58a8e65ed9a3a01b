//! Protects the objects from which index entries are computed.
//!
//! A write finds the old entries of a row by computing them again. If the result changed, the
//! entries would stay behind, so these objects cannot change while an index or a partition key uses
//! them. Dependencies keep them from being dropped.
//!
//! Each statement is checked against the catalog that it sees. Two transactions can still create a
//! key and an object that its function would find, so the commit is checked again, under a lock
//! that orders such commits. No lock is held for longer, which would block unrelated changes while
//! an index is built. Until then, and for a temporary table, each statement that uses the key
//! checks it ([`Binder::check_private_keys`]).

use bytes::Bytes;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::descriptor::user_type::TypeForm;
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::{
    Catalog, Descriptor, DescriptorKind, IndexDesc, ObjectHeader, RowExpression, TableDesc,
};
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::PlanSettings;
use cairn_sql_types::{Oid, Result, SqlError, SqlState, TypeKind};
use cairn_txn::LockStrength;

use crate::{Ddl, name_lock};

/// A version of the catalog, with settings that resolve names in it.
pub struct BindingContext {
    pub view: CatalogView,
    pub settings: PlanSettings,
}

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
pub fn check_indexed_functions(
    before: &BindingContext,
    after: &BindingContext,
    changed: &[Oid],
) -> Result<()> {
    // The statement may have rebuilt an index under a new id, with the functions of `before`.
    let is_old = |table: &TableDesc, key: &RowExpression| {
        before
            .view
            .catalog
            .table(table.id)
            .is_some_and(|old| key_expressions(old).any(|other| other.text == key.text))
    };
    check_old_keys(before, after, changed, &is_old)
}

fn check_old_keys(
    before: &BindingContext,
    after: &BindingContext,
    changed: &[Oid],
    is_old: &dyn Fn(&TableDesc, &RowExpression) -> bool,
) -> Result<()> {
    let changes: Vec<Change<'_>> =
        visible_changes(&before.view.catalog, &after.view.catalog, changed).collect();
    if changes.is_empty() {
        return Ok(());
    }
    for table in after.view.catalog.tables_with(ObjectKey::CallsFunctions) {
        for key in key_expressions(table).filter(|key| !key.body_objects.is_empty()) {
            let mut relevant =
                changes.iter().filter(|change| change.may_affect(key, &before.view.catalog)).peekable();
            let Some(&first) = relevant.peek() else { continue };
            if !is_old(table, key) {
                continue;
            }
            let body = after.binder().examine_key(key, table)?;
            let earlier = before.binder().examine_key(key, table)?;
            let is_rebound = if earlier.obstacle.is_none() {
                !body.agrees_with(&key.body_objects, earlier.facts)
            } else {
                // The function is broken, for example by a change to roles, so its examination is
                // incomplete. It may work again later, and must then mean what it did.
                body.objects != earlier.objects
                    || !earlier.facts.is_subset(&body.facts)
                    || !relevant.clone().all(|change| change.is_plain_creation())
            };
            let is_redefined = |change: &&Change<'_>| {
                key.body_objects.contains(&change.object().id) && change.redefines_type(body.tests_values)
            };
            if let Some(change) = relevant.find(is_redefined).or(is_rebound.then_some(first)) {
                return Err(refusal(&after.view, change.verb(), change.object(), table, &|other| {
                    std::ptr::eq(other, key)
                }));
            }
        }
    }
    Ok(())
}

/// Returns the lock that a transaction must hold from [`check_commit`] until it has committed its
/// changes to the objects `changed`, if it needs that check. Commits that only add keys do not wait
/// for each other, and neither do those that add none.
pub fn commit_lock(before: &Catalog, after: &Catalog, changed: &[Oid]) -> Option<(Bytes, LockStrength)> {
    let changes_names = visible_changes(before, after, changed).next().is_some();
    let strength = match (changes_names, new_keys(before, after, changed).next().is_some()) {
        (false, false) => return None,
        (true, false) => LockStrength::RowExclusive,
        (false, true) => LockStrength::Share,
        (true, true) => LockStrength::Exclusive,
    };
    // No schema has an empty name.
    Some((name_lock(after.database, ""), strength))
}

/// Like [`check_indexed_functions`], for a whole transaction and the newest committed catalog
/// `before`. Also fails with 40001 if another transaction has altered the meaning of a new key.
pub fn check_commit(before: &BindingContext, after: &BindingContext, changed: &[Oid]) -> Result<()> {
    for (table, _) in new_keys(&before.view.catalog, &after.view.catalog, changed) {
        after.binder().check_private_keys(table)?;
    }
    check_old_keys(before, after, changed, &|table, key| !is_new_key(&before.view.catalog, table, key))
}

fn visible_changes<'a>(
    before: &'a Catalog,
    after: &'a Catalog,
    changed: &'a [Oid],
) -> impl Iterator<Item = Change<'a>> {
    let changes = changed.iter().map(|id| Change { old: before.get(*id), new: after.get(*id) });
    changes.filter(Change::is_visible_to_functions)
}

/// Returns the keys with user-defined functions that the tables among `changed` have gained.
fn new_keys<'a>(
    before: &'a Catalog,
    after: &'a Catalog,
    changed: &'a [Oid],
) -> impl Iterator<Item = (&'a TableDesc, &'a RowExpression)> {
    let tables = changed.iter().filter_map(|id| after.table(*id));
    let keys = tables.flat_map(|table| key_expressions(table).map(move |key| (&**table, key)));
    keys.filter(|(table, key)| !key.body_objects.is_empty() && is_new_key(before, table, key))
}

fn is_new_key(before: &Catalog, table: &TableDesc, key: &RowExpression) -> bool {
    let has_key = |index: &&IndexDesc| index.expressions().any(|other| std::ptr::eq(other, key));
    // A partition key is as old as its table.
    let index = table.indexes.iter().find(has_key);
    before
        .table(table.id)
        .is_none_or(|old| index.is_some_and(|new| old.indexes.iter().all(|old| old.id != new.id)))
}

impl BindingContext {
    fn binder(&self) -> Binder<'_> {
        Binder::new(&self.view, &self.settings, &[])
    }
}

impl Change<'_> {
    fn object(&self) -> &ObjectHeader {
        self.old.or(self.new).expect("the object exists on one side")
    }

    fn is_renamed(&self) -> bool {
        self.old.zip(self.new).is_some_and(|(old, new)| (&old.name, old.schema) != (&new.name, new.schema))
    }

    /// Returns whether it creates a relation, an extension or a text search object.
    fn is_plain_creation(&self) -> bool {
        let kind = self.object().kind;
        self.old.is_none()
            && (kind.is_relation()
                || matches!(kind, DescriptorKind::Extension | DescriptorKind::TextSearch(_)))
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
            DescriptorKind::Schema
                | DescriptorKind::Extension
                | DescriptorKind::Operator
                | DescriptorKind::Cast
                | DescriptorKind::TextSearch(_)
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
        let view = self.catalog_view();
        for table in view.catalog.tables() {
            // A column can name any configuration or dictionary.
            let may_name_it = |attnum: &i16| {
                let kind = table.position_of(*attnum).map(|position| table.columns[position].ty.kind);
                matches!(kind, Some(TypeKind::Regconfig | TypeKind::Regdictionary))
                    && matches!(object.kind, DescriptorKind::TextSearch(_))
                    && view.catalog.database_of(table) == self.database
            };
            let uses = |expression: &RowExpression| {
                expression.objects().any(|id| affected.contains(&id))
                    || expression.columns.iter().any(may_name_it)
            };
            if key_expressions(table).any(uses) {
                return Err(refusal(&view, "changing", object, table, &uses));
            }
        }
        Ok(())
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
pub(crate) fn key_expressions(table: &TableDesc) -> impl Iterator<Item = &RowExpression> {
    let generated = || table.columns.iter().flat_map(|column| &column.generated);
    table
        .row_expressions()
        .filter(move |expression| !generated().any(|other| std::ptr::eq(other, *expression)))
}
