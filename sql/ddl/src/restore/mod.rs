//! The catalog side of RESTORE: selects objects from the catalog of a backup, gives them OIDs of
//! the target cluster, and publishes them.
//!
//! A [`RestorePlan`] depends only on the backup, the reserved OIDs and the target's catalog, so a
//! resumed job builds it again instead of storing it. Roles, and the objects that a restored table
//! uses, are matched by name.

mod changed_code;
mod matching;
mod publish;
mod stored_oids;
mod tablespaces;
mod validation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_sql_catalog::codec::{self, Renumbering};
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::tablespace::TablespaceDesc;
use cairn_sql_catalog::role::Role;
use cairn_sql_catalog::rowenc::key::index_prefix;
use cairn_sql_catalog::{
    Catalog, Descriptor, FIRST_USER_OID, PartitionBound, SequenceDesc, TableDesc, TypeDesc, TypeForm,
};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

pub use self::stored_oids::OidRewriter;
use self::stored_oids::{bounds_store_records, ranges_store_records};
pub use self::validation::Differences;
use crate::database::duplicate_database;
use crate::duplicate_relation;
use crate::template::TemplateIndex;

/// What to restore. `source` is an OID in the backup, and `name` is the name in the target.
#[derive(Clone, Debug)]
pub enum RestoreScope {
    /// All databases, roles and cluster settings.
    Cluster,
    Database {
        source: Oid,
        name: String,
    },
    /// A table with its partitions, children and sequences, into the target's `database`.
    Table {
        source: Oid,
        name: String,
        database: Oid,
    },
}

/// The objects of a backup that a restore creates, under their OIDs in the backup.
pub struct Selection {
    source: Catalog,
    scope: RestoreScope,
    objects: BTreeMap<Oid, Descriptor>,
    /// Describes the foreign keys that were left out.
    warnings: Vec<String>,
}

/// The OIDs that a restore has reserved in the target cluster.
pub struct ReservedOids {
    /// The first of as many consecutive OIDs as [`Selection::oids`] returns.
    pub first: Oid,
    /// Whether user objects keep their OIDs, because the target has never allocated any of them.
    pub keeps_originals: bool,
    /// The new OID of each of [`Selection::indexes`].
    pub indexes: Vec<Oid>,
    /// The result of [`Selection::moved_relations`] when the restore began.
    pub moved: BTreeMap<Oid, Option<u8>>,
}

/// A [`Selection`] with its OIDs in the target cluster.
pub struct RestorePlan {
    selection: Arc<Selection>,
    renumbering: Arc<Renumbering>,
    /// The target's existing objects that restored ones use, by their OIDs in the backup.
    pub matched: BTreeMap<Oid, Oid>,
    /// The result of [`RestorePlan::map_bounds`], by the partitions' OIDs in the backup.
    bounds: BTreeMap<Oid, PartitionBound>,
    moved: BTreeMap<Oid, Option<u8>>,
    /// The target's tablespaces, by their numbers in the backup.
    tablespaces: BTreeMap<u8, Arc<TablespaceDesc>>,
}

/// Converts the entries of one index of the backup for loading.
pub struct IndexRewriter {
    from: TemplateIndex,
    to: Oid,
    /// The first byte of all keys, if the table changes its bucket.
    first_byte: Option<u8>,
    renumbering: Arc<Renumbering>,
}

/// Decodes the catalog of a backup. Fails with 0A000 if it has a format older than 0.1.0, or if one
/// of its range types has the OID of a different one in `target`, because a process can register
/// only one of them.
pub fn decode_catalog(descriptors: &[Bytes], roles: &[Bytes], target: &Catalog) -> Result<Catalog> {
    let mut catalog = Catalog::empty();
    for stored in descriptors {
        let object = codec::check_released(codec::decode_unregistered(stored)?, stored)?;
        if let Some(ty) = object.as_type() {
            if target.types().any(|existing| range_types_collide(ty, existing)) {
                let feature = format!("restoring range type \"{}\" beside another with its OID", ty.name);
                return Err(SqlError::unsupported(feature).hint("Restore into a new cluster."));
            }
            ty.register_range_type();
        }
        catalog.put(object);
    }
    for stored in roles {
        catalog.roles.put(Arc::new(Role::decode(stored)?));
    }
    Ok(catalog)
}

fn range_types_collide(a: &TypeDesc, b: &TypeDesc) -> bool {
    let (TypeForm::Range { multirange: of_a, .. }, TypeForm::Range { multirange: of_b, .. }) =
        (&a.form, &b.form)
    else {
        return false;
    };
    let shares_oid = [a.id, of_a.oid()].iter().any(|oid| [b.id, of_b.oid()].contains(oid));
    shares_oid && (a.type_kind() != b.type_kind() || a.form != b.form)
}

impl Selection {
    /// Selects the objects of `scope`. Fails with 0A000 for a table whose parent is not selected.
    pub fn new(source: Catalog, scope: RestoreScope) -> Result<Selection> {
        let ids: BTreeSet<Oid> = match &scope {
            RestoreScope::Cluster => source
                .all()
                .filter(|object| object.as_tablespace().is_none())
                .map(|object| object.id)
                .collect(),
            RestoreScope::Database { source: database, .. } => {
                let within = source.all().filter(|object| source.database_of(object) == *database);
                within.map(|object| object.id).collect()
            }
            RestoreScope::Table { source: root, .. } => {
                let tables: BTreeSet<Oid> = source.descendants(*root).into_iter().chain([*root]).collect();
                let owned = source.tables().filter(|relation| {
                    let owner = relation.sequence.as_ref().and_then(|sequence| sequence.owned_by);
                    owner.is_some_and(|(table, _)| tables.contains(&table))
                });
                owned.map(|sequence| sequence.id).chain(tables.iter().copied()).collect()
            }
        };
        let (mut objects, mut warnings) = (BTreeMap::new(), Vec::new());
        for mut object in ids.iter().filter_map(|id| source.get(*id)).cloned() {
            if let (RestoreScope::Table { .. }, Some(table)) = (&scope, object.as_table_mut()) {
                if table.parents.iter().any(|parent| !ids.contains(parent)) {
                    let feature = format!("restoring table \"{}\" without its parent", table.name);
                    return Err(SqlError::unsupported(feature).hint("Restore the parent or the database."));
                }
                remove_external_foreign_keys(table, &source, &ids, &mut warnings);
                table.membership = None;
            }
            objects.insert(object.id, object);
        }
        Ok(Selection { source, scope, objects, warnings })
    }

    /// Returns the OIDs in the backup that need a counterpart in the target, ascending.
    pub fn oids(&self) -> Vec<Oid> {
        let roles = self.source.roles.iter().map(|role| role.id).filter(|id| *id >= FIRST_USER_OID);
        // In a cluster restore, the initial databases and schemas replace those of the target.
        let lowest = if matches!(self.scope, RestoreScope::Cluster) { FIRST_USER_OID } else { 1 };
        let own = self.objects.values().flat_map(Renumbering::own_oids).filter(|oid| *oid >= lowest);
        let tablespaces =
            self.tablespaces().into_iter().map(|found| found.id).filter(|id| *id >= FIRST_USER_OID);
        own.chain(roles).chain(tablespaces).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the OIDs in the backup of the indexes to load, ascending.
    pub fn indexes(&self) -> Vec<Oid> {
        let indexes = self.tables().flat_map(|table| &table.indexes).map(|index| index.id);
        indexes.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the OIDs in the backup of the databases to restore.
    pub fn databases(&self) -> Vec<Oid> {
        self.objects.values().filter_map(Descriptor::as_database).map(|database| database.id).collect()
    }

    /// Checks that the objects can be created in `target`, and returns [`RestorePlan::matched`].
    ///
    /// Fails with 42P04 or 42P07 if the name is taken, with 55000 if a cluster restore finds user
    /// objects, and with 42704 if an object that a table uses is missing or different.
    pub fn check_target(&self, target: &Catalog) -> Result<BTreeMap<Oid, Oid>> {
        let mut matched = self.match_objects(target)?;
        for old in self.tablespaces() {
            matched.extend(target.tablespace_named(&old.name).ok().map(|new| (old.id, new.id)));
        }
        Ok(matched)
    }

    fn match_objects(&self, target: &Catalog) -> Result<BTreeMap<Oid, Oid>> {
        const RENAME_HINT: &str = "Drop or rename it, or restore under a new name.";
        match &self.scope {
            RestoreScope::Cluster => {
                let problem = if let Some(object) = target
                    .all()
                    .find(|object| object.id >= FIRST_USER_OID && object.as_tablespace().is_none())
                {
                    format!("It has {} \"{}\".", object.kind_noun(), object.name)
                } else if target.databases().count() < Catalog::default().databases().count() {
                    "One of its initial databases has been dropped.".to_owned()
                } else {
                    return Ok(BTreeMap::new());
                };
                let message = "a whole cluster can be restored only into an empty cluster";
                Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
                    .detail(problem)
                    .hint("Use a new cluster, or restore one database or table."))
            }
            RestoreScope::Database { name, .. } => match target.database_named(name) {
                Some(_) => Err(duplicate_database(name).hint(RENAME_HINT)),
                None => Ok(BTreeMap::new()),
            },
            RestoreScope::Table { source, name, database } => {
                let matched = matching::match_dependencies(self, target, *database)?;
                if is_name_taken(target, matched[&self.objects[source].schema], name) {
                    return Err(duplicate_relation(name).hint(RENAME_HINT));
                }
                Ok(matched)
            }
        }
    }

    /// Returns the tables and sequences that are restored into an existing schema with another
    /// bucket, and that bucket. `matched` is the result of [`Selection::check_target`].
    pub fn moved_relations(
        &self,
        target: &Catalog,
        matched: &BTreeMap<Oid, Oid>,
    ) -> BTreeMap<Oid, Option<u8>> {
        let moved = self.tables().filter_map(|table| {
            let bucket = target.get(*matched.get(&table.schema)?)?.as_schema()?.bucket;
            let moves = match &table.sequence {
                Some(sequence) => {
                    sequence.tablespace() == 0 && sequence.key_byte != SequenceDesc::key_byte_in(bucket)
                }
                None => {
                    let mut placed = TableDesc::clone(table);
                    placed.set_schema_bucket(bucket);
                    table.schema_bucket() != bucket && placed.check_distribution().is_ok()
                }
            };
            moves.then_some((table.id, bucket))
        });
        moved.collect()
    }

    fn tables(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.objects.values().filter_map(Descriptor::as_table)
    }
}

/// Removes the foreign keys between `table` and tables that are not `selected`. Their rows are from
/// another time, so the keys may not hold.
fn remove_external_foreign_keys(
    table: &mut TableDesc,
    source: &Catalog,
    selected: &BTreeSet<Oid>,
    warnings: &mut Vec<String>,
) {
    for key in std::mem::take(&mut table.foreign_keys) {
        if selected.contains(&key.table) {
            table.foreign_keys.push(key);
            continue;
        }
        table.comments.remove(&Part::Constraint(key.id));
        if key.parent.is_none() {
            warnings.push(format!("foreign key \"{}\" to another table was not restored", key.name));
        }
    }
    let is_kept = |id: Oid| {
        let mut keys = selected.iter().filter_map(|id| source.table(*id)).flat_map(|t| &t.foreign_keys);
        keys.any(|key| key.id == id && selected.contains(&key.table))
    };
    table.referenced_by.retain(|other| selected.contains(other));
    table.fk_trigger_states.retain(|key, _| is_kept(*key));
    table.partition_fk_names.retain(|(key, _), _| is_kept(*key));
}

fn is_name_taken(catalog: &Catalog, schema: Oid, name: &str) -> bool {
    catalog.name_taken(schema, name) || catalog.find_type(schema, name).is_some()
}

impl RestorePlan {
    /// Assigns the reserved OIDs. Fails as [`Selection::check_target`] does.
    pub fn new(selection: &Arc<Selection>, reserved: &ReservedOids, target: &Catalog) -> Result<RestorePlan> {
        let matched = selection.check_target(target)?;
        let assigned = selection.oids().into_iter().zip(reserved.first..);
        let mut map: BTreeMap<Oid, Oid> =
            assigned.filter(|(old, _)| !reserved.keeps_originals || *old < FIRST_USER_OID).collect();
        map.extend(selection.indexes().into_iter().zip(reserved.indexes.iter().copied()));
        map.extend(&matched);
        let is_cluster = matches!(selection.scope, RestoreScope::Cluster);
        for role in selection.source.roles.iter().filter(|role| role.id >= FIRST_USER_OID) {
            // A cluster restore gives the bootstrap superuser its name from the backup.
            let existing = target.roles.find(&role.name).filter(|r| r.id >= FIRST_USER_OID || !is_cluster);
            map.extend(existing.map(|existing| (role.id, existing.id)));
        }
        Ok(RestorePlan {
            selection: selection.clone(),
            renumbering: Arc::new(Renumbering(map)),
            matched,
            bounds: BTreeMap::new(),
            moved: reserved.moved.clone(),
            tablespaces: selection.match_tablespaces(target)?,
        })
    }

    /// Returns the target's OID for an object or index of the backup.
    pub fn new_oid(&self, old: Oid) -> Oid {
        self.renumbering.0.get(&old).copied().unwrap_or(old)
    }

    /// Returns the target's OID for a role of the backup.
    pub fn new_role(&self, old: Oid) -> Oid {
        if old < FIRST_USER_OID { old } else { self.new_oid(old) }
    }

    /// Fails with 0A000 if a partition key or a range has composite values and OIDs change.
    /// `has_entries` tells whether an index of the backup is not empty.
    pub fn check_stored_oids(&self, is_same_cluster: bool, has_entries: &dyn Fn(Oid) -> bool) -> Result<()> {
        let Selection { source, scope, objects, .. } = &*self.selection;
        let is_kept = |old: &Oid| *old < FIRST_USER_OID || self.new_oid(*old) == *old;
        let keeps_objects = match scope {
            RestoreScope::Table { .. } => is_same_cluster && self.matched.iter().all(|(old, new)| old == new),
            _ => objects.keys().all(is_kept),
        };
        for table in self.selection.tables() {
            let has_rows = table.indexes.first().is_some_and(|rows| has_entries(rows.id));
            if !keeps_objects
                && (has_rows && ranges_store_records(source, table) || bounds_store_records(source, table))
            {
                let feature = format!("restoring the OIDs stored in table \"{}\" under new OIDs", table.name);
                return Err(SqlError::unsupported(feature)
                    .detail("This applies to partition keys and ranges of composite types.")
                    .hint("Restore the database or cluster into a new cluster, which keeps the OIDs."));
            }
        }
        Ok(())
    }

    /// Returns a rewriter for each index, by its OID in the backup.
    pub fn index_rewriters(&self) -> Result<BTreeMap<Oid, Arc<IndexRewriter>>> {
        let mut rewriters = BTreeMap::new();
        // Copying the types as well registers the range types that rows may contain.
        for object in self.selection.objects.values() {
            let copy = self.placed_copy(object)?;
            let Some((table, copy)) = object.as_table().zip(copy.as_table()) else { continue };
            for (position, to) in copy.indexes.iter().enumerate() {
                let (from, renumbering) =
                    (TemplateIndex::new(table, copy, position), self.renumbering.clone());
                let first_byte =
                    self.moved.contains_key(&table.id).then(|| copy.storage_of(to).first_bytes().start);
                rewriters.insert(
                    from.index.id,
                    Arc::new(IndexRewriter { from, to: to.id, first_byte, renumbering }),
                );
            }
        }
        Ok(rewriters)
    }

    /// Renumbers an object, and gives it its tablespace, or the bucket of its schema, in the target.
    fn placed_copy(&self, object: &Descriptor) -> Result<Descriptor> {
        let mut copy = self.renumbering.copy(object)?;
        if let Some(new) = self.tablespaces.get(&object.tablespace()) {
            copy.set_tablespace(new.number);
        }
        if let Some((&bucket, table)) = self.moved.get(&object.id).zip(copy.as_table_mut()) {
            match &mut table.sequence {
                Some(sequence) => sequence.key_byte = SequenceDesc::key_byte_in(bucket),
                None => table.set_schema_bucket(bucket),
            }
        }
        Ok(copy)
    }
}

impl IndexRewriter {
    /// Appends an entry to `load`, in the format of [`BulkLoad::pack`]. `key` has no index prefix,
    /// but starts with its bucket if it has one. `scratch` is a buffer to reuse between calls.
    pub fn pack(&self, key: &[u8], value: &[u8], scratch: &mut Vec<u8>, load: &mut Vec<u8>) -> Result<()> {
        scratch.clear();
        scratch.extend_from_slice(&index_prefix(self.to));
        let (bucket, key) = key.split_at(usize::from(self.from.index.is_bucketed).min(key.len()));
        scratch[..bucket.len()].copy_from_slice(bucket);
        scratch[0] = self.first_byte.or(self.from.new_first_byte).unwrap_or(scratch[0]);
        scratch.extend_from_slice(key);
        if self.from.changes_values() {
            BulkLoad::pack(load, scratch, &self.from.copy_value(key, value, &self.renumbering)?);
        } else {
            BulkLoad::pack(load, scratch, value);
        }
        Ok(())
    }
}
