//! Finds the objects in the target database that a restored table uses: its schema, and the types,
//! routines, operators and relations in its definition.
//!
//! Rows and stored expressions are not bound again, so an equal name is not enough. A type must
//! also store its values in the same way, and a routine must have the same signature.

use std::collections::{BTreeMap, BTreeSet};

use cairn_sql_catalog::codec::Renumbering;
use cairn_sql_catalog::{Catalog, Descriptor, DescriptorKind, TypeForm};
use cairn_sql_types::{Oid, Result, SqlError, SqlState, Type, TypeKind};

use super::Selection;

/// Returns the OID in `database` of each object outside the selection that the selection uses, by
/// its OID in the backup. Fails with 42704 if one is missing or incompatible.
pub(super) fn match_dependencies(
    selection: &Selection,
    target: &Catalog,
    database: Oid,
) -> Result<BTreeMap<Oid, Oid>> {
    let mut matcher = Matcher { selection, target, database, matched: Renumbering::default() };
    let collator = |catalog: &Catalog, id| catalog.database_by_id(id).map(|found| found.locale.collator);
    for object in selection.objects.values() {
        if collator(&selection.source, selection.source.database_of(object)) != collator(target, database) {
            return Err(SqlError::unsupported("restoring a table into a database with another locale"));
        }
        matcher.find(object.schema)?;
        object.referenced_objects().into_iter().try_for_each(|id| matcher.find(id))?;
    }
    Ok(matcher.matched.0)
}

struct Matcher<'a> {
    selection: &'a Selection,
    target: &'a Catalog,
    database: Oid,
    matched: Renumbering,
}

impl Matcher<'_> {
    /// Matches an object of the backup, after the types in its definition.
    fn find(&mut self, id: Oid) -> Result<()> {
        let (selection, target) = (self.selection, self.target);
        // Built-in objects have no descriptor.
        let Some(object) = selection.source.get(id) else { return Ok(()) };
        if selection.objects.contains_key(&id) || self.matched.0.contains_key(&id) {
            return Ok(());
        }
        let types: BTreeSet<Oid> = match object {
            Descriptor::Routine(_) => object.declared_types().into_iter().map(|(_, id)| id).collect(),
            Descriptor::Operator(_) => object.referenced_objects(),
            _ => object.components(),
        };
        // No existing object can use the row type of the table that is being restored.
        let is_possible = !types.iter().any(|id| selection.objects.contains_key(id));
        types.into_iter().try_for_each(|id| self.find(id))?;
        let container = match object.kind {
            DescriptorKind::Schema => self.database,
            _ => {
                self.find(object.schema)?;
                self.matched.0.get(&object.schema).copied().unwrap_or(object.schema)
            }
        };
        let mut candidates = target.all().filter(|other| {
            other.schema == container && other.kind == object.kind && other.name == object.name
        });
        let Some(found) = candidates.find(|other| {
            is_possible && self.has_trusted_owner(object, other) && self.is_compatible(object, other)
        }) else {
            let (kind, name) = (object.kind_noun(), &object.name);
            let message = format!("the table needs {kind} \"{name}\", which is missing or has changed");
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message)
                .hint("Create it as it was in the backup, with the same owner, or restore the database under a new name."));
        };
        self.matched.0.insert(id, found.id);
        self.matched.0.extend(object.as_type().zip(found.as_type()).map(|(old, new)| (old.array, new.array)));
        Ok(())
    }

    /// Returns false if another role has taken the name. The restored table would run its code.
    fn has_trusted_owner(&self, old: &Descriptor, new: &Descriptor) -> bool {
        let (was, now) = (self.selection.source.roles.get(old.owner), self.target.roles.get(new.owner));
        old.kind == DescriptorKind::Schema
            || now.is_some_and(|now| now.is_superuser || was.is_some_and(|was| was.name == now.name))
    }

    fn is_compatible(&self, old: &Descriptor, new: &Descriptor) -> bool {
        let same = |old: TypeKind, new: TypeKind| self.matched.map_kind(old) == new;
        let all_same = |old: &[Type], new: &[Type]| {
            old.iter().map(|ty| self.matched.map_type(*ty)).eq(new.iter().copied())
        };
        match (old, new) {
            (Descriptor::Type(old_type), Descriptor::Type(new)) => match (&old_type.form, &new.form) {
                (TypeForm::Enum(old), TypeForm::Enum(new)) => old.iter().all(|label| {
                    new.by_position(label.position).is_some_and(|other| other.name == label.name)
                }),
                (TypeForm::Range { subtype: old, .. }, TypeForm::Range { subtype: new, .. })
                | (TypeForm::Multirange(old), TypeForm::Multirange(new)) => same(*old, *new),
                (TypeForm::Composite(_) | TypeForm::Domain(_), form) => {
                    self.matched.copy(old).is_ok_and(|copy| copy.as_type().is_some_and(|ty| ty.form == *form))
                }
                _ => false,
            },
            (Descriptor::TextSearch(_), _) => {
                let meaning =
                    |catalog: &Catalog, id| (catalog.search_configuration(id), catalog.search_dictionary(id));
                meaning(&self.selection.source, old.id) == meaning(self.target, new.id)
            }
            (Descriptor::Routine(old), Descriptor::Routine(new)) => {
                let (old, new) = (&old.definition, &new.definition);
                all_same(&old.signature(), &new.signature())
                    && all_same(&[old.result.ty], &[new.result.ty])
                    && (old.kind(), old.result.is_set) == (new.kind(), new.result.is_set)
            }
            (Descriptor::Collation(old), Descriptor::Collation(new)) => {
                old.locale.collator == new.locale.collator
            }
            (Descriptor::Operator(old), Descriptor::Operator(new)) => {
                let (old, new) = (&old.definition, &new.definition);
                all_same(&old.operands(), &new.operands()) && all_same(&[old.result], &[new.result])
            }
            (Descriptor::Relation(old), Descriptor::Relation(new)) => {
                old.columns.len() == new.columns.len()
                    && old.columns.iter().zip(&new.columns).all(|(old, new)| {
                        old.attnum == new.attnum && old.name == new.name && same(old.ty.kind, new.ty.kind)
                    })
            }
            _ => true,
        }
    }
}
