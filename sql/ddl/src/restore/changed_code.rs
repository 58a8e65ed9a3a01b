//! Finds the expressions that can reach a definition that has changed since a backup.
//!
//! A stored tree lists what it uses. A body that is a string does not, and its names depend on the
//! caller's search path. It is therefore assumed to use every cast and operator, and every object
//! whose name occurs in it. With dynamic SQL it can use anything.

use std::collections::BTreeSet;

use cairn_sql_catalog::codec::Renumbering;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::tree::{Definition, NodeMut, Statement, objects_in};
use cairn_sql_catalog::{Catalog, Descriptor, DescriptorKind, TableDesc};
use cairn_sql_types::{Oid, Result, SqlError, StoredDefinition};

use crate::index::indexed_objects::key_expressions;

/// An identifier of this many bytes may be the truncated form of a longer word.
const MIN_TRUNCATED_BYTES: usize = 60;

/// The definitions that differ between a backup and the target of a restore.
#[derive(Default)]
pub(super) struct ChangedCode {
    /// The OIDs in the target of the changed objects, and of new ones.
    objects: BTreeSet<Oid>,
    /// The names in the backup of the objects that were changed or dropped, or have new overloads.
    old_names: BTreeSet<String>,
}

impl ChangedCode {
    /// Compares the objects of a database in the backup with those in the target. `counterparts`
    /// maps the OIDs of the former to those of the latter.
    pub(super) fn new(
        old: &[&Descriptor],
        new: &[&Descriptor],
        target: &Catalog,
        counterparts: &Renumbering,
    ) -> ChangedCode {
        let mut changed = ChangedCode::default();
        let is_same = |copy: Descriptor| match (&copy, target.get(copy.id)) {
            (_, Some(now)) if (copy.schema, &copy.name) != (now.schema, &now.name) => false,
            (Descriptor::Routine(then), Some(Descriptor::Routine(now))) => then.definition == now.definition,
            (Descriptor::Relation(then), Some(Descriptor::Relation(now))) => then.view == now.view,
            (Descriptor::Type(then), Some(Descriptor::Type(now))) => then.form == now.form,
            (Descriptor::Cast(then), Some(Descriptor::Cast(now))) => then.definition == now.definition,
            (Descriptor::Collation(then), Some(Descriptor::Collation(now))) => then.locale == now.locale,
            (Descriptor::Operator(then), Some(Descriptor::Operator(now))) => {
                then.definition == now.definition
            }
            (Descriptor::TextSearch(then), Some(Descriptor::TextSearch(now))) => {
                then.definition == now.definition
            }
            _ => false,
        };
        let (mut kept, mut names) = (BTreeSet::new(), BTreeSet::new());
        for object in old.iter().filter(|object| is_code(object)) {
            let counterpart = counterparts.0.get(&object.id).copied();
            if counterpart.is_some() && counterparts.copy(object).is_ok_and(is_same) {
                kept.insert(counterpart);
                names.insert(&object.name);
            } else {
                changed.objects.extend(counterpart);
                // A name without words matches every string.
                let is_cast = object.kind == DescriptorKind::Cast;
                changed.old_names.insert(if is_cast { String::new() } else { object.name.clone() });
            }
        }
        for object in new {
            if is_code(object) && !kept.contains(&Some(object.id)) {
                changed.objects.insert(object.id);
                if names.contains(&object.name) {
                    changed.old_names.insert(object.name.clone());
                }
            }
        }
        changed
    }

    pub(super) fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.old_names.is_empty()
    }

    /// Fails with 0A000 if an index or the partition key of a restored table may run changed code.
    /// Its entries were computed before the backup, and would no longer match their rows.
    pub(super) fn check_keys(&self, catalog: &Catalog, table: &TableDesc) -> Result<()> {
        let mut with_functions = key_expressions(table).filter(|key| !key.body_objects.is_empty());
        if with_functions.any(|key| self.is_reachable_from(catalog, &key.text)) {
            let feature = format!("restoring table \"{}\" with keys that use changed functions", table.name);
            return Err(SqlError::unsupported(feature)
                .detail("An index or the partition key can use an object that differs from the backup.")
                .hint("Restore the database under a new name, and copy the rows from there."));
        }
        Ok(())
    }

    /// Returns whether a stored expression may run changed code. `catalog` has the target database.
    pub(super) fn is_reachable_from(&self, catalog: &Catalog, stored: &StoredDefinition) -> bool {
        let mut reached: BTreeSet<Oid> = objects_in(stored).into_iter().map(|used| used.object).collect();
        let mut words: BTreeSet<String> = BTreeSet::new();
        let (mut is_dynamic, mut writes) = (false, false);
        // The sets only grow, so this reaches a fixed point.
        loop {
            let before = (reached.len(), writes);
            for object in reached.clone().into_iter().filter_map(|id| catalog.get(id)) {
                // A schema would lead to its database, and so to the event triggers.
                if object.kind == DescriptorKind::Schema {
                    continue;
                }
                if let Some(routine) = object.as_routine().map(|routine| &routine.definition) {
                    words.extend(words_of(&routine.source));
                    // Unicode escapes hide a name as well.
                    is_dynamic |= words.contains("execute") || routine.source.to_lowercase().contains("u&\"");
                    writes |= ["insert", "update", "delete", "merge", "truncate"]
                        .iter()
                        .any(|verb| words.contains(*verb))
                        || routine.sql_body.as_ref().is_some_and(modifies_rows);
                }
                // Reading a table runs none of its triggers, defaults and constraints.
                let is_used = |part: Part| {
                    writes
                        || object.as_table().is_none()
                        || matches!(part, Part::Whole | Part::Column(_) | Part::Policy(_))
                };
                let used = object.dependencies().into_iter().filter(|needed| is_used(needed.dependent));
                reached.extend(used.map(|needed| needed.referenced.object));
                reached.extend(catalog.children(object.id).map(|child| child.id));
                // A foreign key's action writes the referencing table.
                let referencing = catalog
                    .tables()
                    .filter(|table| writes && table.foreign_keys.iter().any(|key| key.table == object.id));
                reached.extend(referencing.map(|table| table.id));
            }
            // The name of an operator has no words, so it always matches.
            let is_named = |name: &str| {
                name.len() >= MIN_TRUNCATED_BYTES || words_of(name).all(|word| words.contains(&word))
            };
            if !words.is_empty() {
                if self.old_names.iter().any(|name| is_dynamic || is_named(name)) {
                    return true;
                }
                let named = catalog.all().filter(|object| match object.kind {
                    DescriptorKind::Database
                    | DescriptorKind::Publication
                    | DescriptorKind::RoleSettings
                    | DescriptorKind::ExtensionFile
                    | DescriptorKind::Tablespace => false,
                    kind => kind == DescriptorKind::Cast || is_named(&object.name),
                });
                reached.extend(named.map(|object| object.id));
            }
            if (reached.len(), writes) == before {
                return !reached.is_disjoint(&self.objects);
            }
        }
    }
}

/// Returns whether the definition of an object, rather than its rows, can determine a result.
fn is_code(object: &Descriptor) -> bool {
    matches!(
        object.kind,
        DescriptorKind::Routine
            | DescriptorKind::View
            | DescriptorKind::Type
            | DescriptorKind::Cast
            | DescriptorKind::Collation
            | DescriptorKind::Operator
            | DescriptorKind::TextSearch(_)
    )
}

fn words_of(text: &str) -> impl Iterator<Item = String> {
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty()).map(str::to_lowercase)
}

fn modifies_rows(body: &StoredDefinition) -> bool {
    let modifies = Definition::read(body, |tree| {
        let mut found = false;
        tree.clone().walk(&mut |node| found |= matches!(node, NodeMut::Statement(Statement::Modify(_))));
        found
    });
    modifies.unwrap_or(true)
}
