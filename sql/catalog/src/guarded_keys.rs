//! The keys that a statement must access in order to be affected by a schema change. If other
//! shards are unavailable, the change needs only those of these keys
//! ([`cairn_txn::gateway::partial_changes`]).
//!
//! Only tables have such keys. A statement at any shard can use a view, a function, a type or a
//! role, so a change to one of them needs all shards. So does a change to a table that can affect a
//! statement which, under the old definition, does not access that table.

use cairn_sql_types::Oid;
use cairn_txn::GuardedKeys;

use crate::descriptor::tablespace::PG_DEFAULT;
use crate::rowenc::ids;
use crate::{Catalog, Descriptor, DescriptorKind, FIRST_USER_OID, IndexDesc, TableDesc};

impl Catalog {
    /// Returns the keys that a lock on the object `id` guards. Other transactions cannot use an
    /// object that this catalog lacks.
    pub fn keys_guarded_by_lock(&self, id: Oid) -> GuardedKeys {
        // Only schema changes use a tablespace, and it must be possible to replace a lost region.
        if id == PG_DEFAULT || self.get(id).is_some_and(|object| object.kind == DescriptorKind::Tablespace) {
            return Some(Vec::new());
        }
        let Some(object) = self.get(id) else {
            // The lock on the table of roles excludes only other administrators, at the first shard.
            return (id == ids::ROLES || id >= FIRST_USER_OID && self.roles.get(id).is_none()).then(Vec::new);
        };
        let relation = object.as_table()?;
        if let Some(sequence) = &relation.sequence {
            return self.keys_guarded_by_lock(sequence.owned_by?.0);
        }
        if !relation.has_rows() && !relation.is_partitioned() {
            return None;
        }
        let tables = self.descendants(id).into_iter().chain([id]).filter_map(|id| self.table(id));
        let spans =
            tables.flat_map(|table| table.indexes.iter().map(|index| table.storage_of(index).bounds()));
        Some(spans.collect())
    }

    /// Returns the keys that are guarded when the object `id` becomes `new`, or is dropped.
    pub fn keys_guarded_by_change(&self, id: Oid, new: Option<&Descriptor>) -> GuardedKeys {
        let (old, mut keys) = (self.get(id), self.keys_guarded_by_lock(id)?);
        if let Some(new) = new.and_then(Descriptor::as_table) {
            let old = old.and_then(Descriptor::as_table);
            // A plan can prune all partitions of the parent.
            let has_new_parent = new.parents.iter().any(|id| old.is_none_or(|old| !old.parents.contains(id)));
            if has_new_parent || old.is_some_and(|old| ends_reason_to_skip(old, new)) {
                return None;
            }
        }
        match (old, new) {
            (_, None | Some(Descriptor::Tablespace(_))) | (None, Some(Descriptor::Schema(_))) => {}
            // Statements on any table can call `nextval`.
            (Some(old), _) if old.kind == DescriptorKind::Sequence => return None,
            (Some(old), Some(new)) if (old.schema, &old.name) == (new.schema, &new.name) => {}
            // A relation can hide one of the same name that is later in a search path, or a type.
            (_, Some(Descriptor::Relation(new))) => {
                for namesake in self.namesakes(&new.name).filter(|other| other.name == new.name) {
                    keys.extend(self.keys_guarded_by_lock(namesake.id)?);
                }
            }
            _ => return None,
        }
        Some(keys)
    }
}

/// Returns whether a statement may have had a reason not to access a table that no longer holds.
/// The planner removes joins to unique keys and conditions that no value can satisfy, and a policy,
/// rule or trigger can discard all rows.
fn ends_reason_to_skip(old: &TableDesc, new: &TableDesc) -> bool {
    let allows_more = old.columns.iter().any(|old| {
        let new = new.columns.iter().find(|new| new.attnum == old.attnum);
        new.is_some_and(|new| new.ty != old.ty || old.not_null && !new.not_null)
    });
    let is_kept = |old: &IndexDesc| {
        // A rewrite gives the index a new id.
        let is_rebuilt =
            |new: &IndexDesc| new.unique && new.predicate.is_none() && new.columns == old.columns;
        new.indexes.iter().any(|new| new.id == old.id || is_rebuilt(new))
    };
    let filters_alike = (&old.policies, old.forces_row_security, old.owner)
        == (&new.policies, new.forces_row_security, new.owner);
    allows_more
        || !old.indexes.iter().filter(|index| index.unique && index.is_plain()).all(is_kept)
        || old.row_security && !(new.row_security && filters_alike)
        || !old.rules.iter().all(|rule| new.rules.contains(rule))
        || !old.triggers.iter().all(|trigger| new.triggers.contains(trigger))
}
