//! The in-memory catalog.
//!
//! A `Catalog` is an immutable version of all descriptors, with indexes for lookup by OID and by
//! name. Sessions share it through an `Arc`. Its maps are persistent (`SharedMap`), so DDL can
//! clone it cheaply, change the clone and publish that as the next version.
//!
//! A `CatalogView` adds a session's search path and resolves names for the binder.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::regconfig::SearchKind;
use cairn_sql_types::{Oid, Type, TypeKind};
use parking_lot::Mutex;

use crate::descriptor::namespace;
use crate::descriptor::operator::find_by_operands;
use crate::descriptor::publication::PublicationDesc;
use crate::descriptor::role_settings::RoleSettingsDesc;
use crate::descriptor::routine::find_by_signature;
use crate::inheritance_tree::InheritanceTree;
use crate::object_index::ObjectKey;
use crate::read_set::{Lookup, record};
use crate::role::Roles;
use crate::shared_map::SharedMap;
use crate::system::{self, SystemView, SystemViewCache};
use crate::{
    CastDesc, CatalogReader, Descriptor, DescriptorKind, ObjectHeader, OperatorDesc, RoutineDesc, TableDesc,
    TypeDesc, oids,
};

/// The heap size of a decoded descriptor with its map entries is about this much, plus a multiple
/// of its stored size.
const BYTES_PER_OBJECT: usize = 1536;
const BYTES_PER_STORED_BYTE: usize = 8;

/// A schema OID and an object name.
type QualifiedName = (Oid, Arc<str>);

/// Returns a comparator for looking up `(schema, name)` without allocating a key.
fn compare_name(schema: Oid, name: &str) -> impl Fn(&QualifiedName) -> Ordering {
    move |(other, existing)| (*other, &**existing).cmp(&(schema, name))
}

/// All descriptors at one version. To change it, clone it (which is cheap), modify the clone and
/// publish the clone atomically.
///
/// Every accessor that reads one of the maps must record its lookup (see [`crate::read_set`]).
#[derive(Clone, Debug)]
pub struct Catalog {
    /// Incremented by every change that this node sees. Not stored.
    pub version: u64,
    pub roles: Roles,
    /// The current database, in which schema names are resolved.
    pub database: Oid,
    pub(crate) objects: SharedMap<Oid, Descriptor>,
    pub(crate) object_index: SharedMap<(ObjectKey, Oid), ()>,
    /// The stored rows from which descriptors were decoded. Replacing a descriptor forgets its row.
    pub(crate) rows: SharedMap<Oid, Bytes>,
    /// The names of relations, schemas and databases.
    names: SharedMap<QualifiedName, Oid>,
    /// Maps an index name to the OID of its table.
    index_names: SharedMap<QualifiedName, Oid>,
    type_names: SharedMap<QualifiedName, Oid>,
    /// A text search configuration and a dictionary can have the same name.
    search_names: SharedMap<QualifiedName, Vec<Oid>>,
    collation_names: SharedMap<QualifiedName, Oid>,
    /// Routines can be overloaded, so a name maps to several OIDs.
    routine_names: SharedMap<QualifiedName, Vec<Oid>>,
    /// Operators can be overloaded too.
    operator_names: SharedMap<QualifiedName, Vec<Oid>>,
    /// User-defined casts, keyed by source and target type.
    casts: SharedMap<(Oid, Oid), Oid>,
    /// The publications of each database, in OID order.
    publications: SharedMap<Oid, Vec<Oid>>,
    /// Keyed by database and role.
    role_settings: SharedMap<(Oid, Oid), Oid>,
    /// User-defined types, keyed by both their own OID and their array type's OID. This map is
    /// small, which speeds up callers that look up a type for every value.
    types: SharedMap<Oid, Arc<TypeDesc>>,
    /// Maps a table to its direct children or partitions.
    children: SharedMap<Oid, Vec<Oid>>,
    /// See [`Catalog::detach_pending`].
    detach_pending: Vec<Oid>,
    /// Reverse dependency index: maps an object to the objects that depend on it
    /// ([`Descriptor::referenced_objects`]). Built on first use and maintained from then on.
    dependents: OnceLock<SharedMap<Oid, Vec<Oid>>>,
    inheritance_cache: InheritanceCache,
    /// Cached rows of system views for this version.
    pub views: SystemViewCache,
}

/// Cache of inheritance trees by root table, filled on demand. A clone starts empty, because the
/// catalog is cloned only in order to change it.
#[derive(Debug, Default)]
pub struct InheritanceCache(Mutex<BTreeMap<Oid, Arc<InheritanceTree>>>);

impl Clone for InheritanceCache {
    fn clone(&self) -> InheritanceCache {
        InheritanceCache::default()
    }
}

impl InheritanceCache {
    pub fn get(&self, table: Oid) -> Option<Arc<InheritanceTree>> {
        record(|| Lookup::Descendants(table));
        self.0.lock().get(&table).cloned()
    }

    pub fn put(&self, family: Arc<InheritanceTree>) {
        self.0.lock().insert(family.table.id, family);
    }
}

/// The catalog of a newly bootstrapped cluster.
impl Default for Catalog {
    fn default() -> Catalog {
        let mut catalog = Catalog::empty();
        namespace::initial().for_each(|object| catalog.put(object));
        catalog
    }
}

impl Catalog {
    /// Returns a catalog without even the initial databases and schemas.
    pub fn empty() -> Catalog {
        Catalog {
            version: 0,
            roles: Roles::default(),
            database: oids::POSTGRES_DATABASE,
            objects: SharedMap::default(),
            object_index: SharedMap::default(),
            rows: SharedMap::default(),
            names: SharedMap::default(),
            index_names: SharedMap::default(),
            type_names: SharedMap::default(),
            search_names: SharedMap::default(),
            collation_names: SharedMap::default(),
            routine_names: SharedMap::default(),
            operator_names: SharedMap::default(),
            casts: SharedMap::default(),
            publications: SharedMap::default(),
            role_settings: SharedMap::default(),
            types: SharedMap::default(),
            children: SharedMap::default(),
            detach_pending: Vec::new(),
            dependents: OnceLock::new(),
            inheritance_cache: InheritanceCache::default(),
            views: SystemViewCache::default(),
        }
    }

    /// Finds an object of any kind by OID.
    pub fn get(&self, id: Oid) -> Option<&Descriptor> {
        record(|| Lookup::Object(id));
        self.objects.get(&id)
    }

    /// Finds a relation by OID.
    pub fn table(&self, id: Oid) -> Option<&Arc<TableDesc>> {
        self.get(id)?.as_table()
    }

    /// Finds a user-defined routine by OID.
    pub fn routine(&self, id: Oid) -> Option<&Arc<RoutineDesc>> {
        self.get(id).map_or_else(|| crate::citus::routine_by_oid(id), Descriptor::as_routine)
    }

    /// Finds a user-defined operator by OID.
    pub fn operator(&self, id: Oid) -> Option<&Arc<OperatorDesc>> {
        self.get(id)?.as_operator()
    }

    /// Finds a relation by schema and name.
    pub fn find(&self, schema: Oid, name: &str) -> Option<&Arc<TableDesc>> {
        self.find_object(schema, name)?.as_table()
    }

    /// Finds a relation in a schema, a schema in a database or, if `container` is 0, a database.
    pub(crate) fn find_object(&self, container: Oid, name: &str) -> Option<&Descriptor> {
        record(|| Lookup::Name(container, name.into()));
        self.objects.get(self.names.find(compare_name(container, name))?)
    }

    /// Finds a user-defined type by schema and name.
    pub fn find_type(&self, schema: Oid, name: &str) -> Option<&Arc<TypeDesc>> {
        record(|| Lookup::Name(schema, name.into()));
        self.types.get(self.type_names.find(compare_name(schema, name))?)
    }

    /// Finds a user-defined text search object by schema and name.
    pub fn find_search_object(&self, kind: SearchKind, schema: Oid, name: &str) -> Option<Oid> {
        record(|| Lookup::Name(schema, name.into()));
        let mut ids = self.search_names.find(compare_name(schema, name))?.iter().copied();
        ids.find(|id| self.get(*id).is_some_and(|object| object.search_kind() == Some(kind)))
    }

    /// Finds a user-defined collation by schema and name.
    pub fn find_collation(&self, schema: Oid, name: &str) -> Option<&Arc<crate::CollationDesc>> {
        record(|| Lookup::Name(schema, name.into()));
        self.objects.get(self.collation_names.find(compare_name(schema, name))?)?.as_collation()
    }

    /// Returns all relations in OID order.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.all().filter_map(Descriptor::as_table)
    }

    /// Returns all user-defined routines in OID order.
    pub fn routines(&self) -> impl Iterator<Item = &Arc<RoutineDesc>> {
        record(|| Lookup::Everything);
        let mut ids: Vec<Oid> = self.routine_names.values().flatten().copied().collect();
        ids.sort_unstable();
        ids.into_iter().filter_map(|id| self.routine(id))
    }

    /// Returns the routines with this name in a schema.
    pub fn find_routines(&self, schema: Oid, name: &str) -> impl Iterator<Item = &Arc<RoutineDesc>> {
        record(|| Lookup::Name(schema, name.into()));
        let ids = self.routine_names.find(compare_name(schema, name));
        ids.into_iter().flatten().filter_map(|id| self.routine(*id))
    }

    /// Returns all user-defined operators in OID order.
    pub fn operators(&self) -> impl Iterator<Item = &Arc<OperatorDesc>> {
        record(|| Lookup::Operators);
        let mut ids: Vec<Oid> = self.operator_names.values().flatten().copied().collect();
        ids.sort_unstable();
        ids.into_iter().filter_map(|id| self.operator(id))
    }

    /// Returns the user-defined operators with this symbol in a schema.
    pub fn find_operators(&self, schema: Oid, symbol: &str) -> impl Iterator<Item = &Arc<OperatorDesc>> {
        record(|| Lookup::Name(schema, symbol.into()));
        let ids = self.operator_names.find(compare_name(schema, symbol));
        ids.into_iter().flatten().filter_map(|id| self.operator(*id))
    }

    /// Returns whether any user-defined operator exists. This is a fast check, made for every
    /// operator in a statement.
    pub fn has_operators(&self) -> bool {
        record(|| Lookup::Operators);
        !self.operator_names.is_empty()
    }

    /// Returns all user-defined casts, ordered by source and target type.
    pub fn casts(&self) -> impl Iterator<Item = &Arc<CastDesc>> {
        record(|| Lookup::Casts);
        self.casts.values().filter_map(|id| self.get(*id)?.as_cast())
    }

    /// Finds the user-defined cast between two types.
    pub fn cast(&self, from: Type, to: Type) -> Option<&Arc<CastDesc>> {
        record(|| Lookup::Casts);
        self.objects.get(self.casts.get(&(from.oid(), to.oid()))?)?.as_cast()
    }

    /// Returns the publications of the current database in OID order.
    pub fn publications(&self) -> impl Iterator<Item = &Arc<PublicationDesc>> {
        self.publications_of(self.database)
    }

    /// Returns the publications of a database. A read set covers only those of the current one.
    pub(crate) fn publications_of(&self, database: Oid) -> impl Iterator<Item = &Arc<PublicationDesc>> {
        record(|| Lookup::Publications);
        let ids = self.publications.get(&database).into_iter().flatten();
        ids.filter_map(|id| self.objects.get(id)?.as_publication())
    }

    /// Finds the settings of a role in a database.
    pub fn role_settings(&self, database: Oid, role: Oid) -> Option<&Arc<RoleSettingsDesc>> {
        record(|| Lookup::RoleSettings(database, role));
        self.objects.get(self.role_settings.get(&(database, role))?)?.as_role_settings()
    }

    /// Returns all user-defined types in OID order.
    pub fn types(&self) -> impl Iterator<Item = &Arc<TypeDesc>> {
        record(|| Lookup::Everything);
        self.types.iter().filter(|(oid, ty)| ty.id == **oid).map(|(_, ty)| ty)
    }

    /// Returns the objects of all kinds in OID order.
    pub fn all(&self) -> impl Iterator<Item = &Descriptor> {
        record(|| Lookup::Everything);
        self.objects.values()
    }

    /// Finds a user-defined type by its own OID or by the OID of its array type.
    pub fn user_type(&self, oid: Oid) -> Option<&TypeDesc> {
        record(|| Lookup::Object(oid));
        self.types.get(&oid).map(|ty| &**ty)
    }

    /// Finds the object that defines a type or array type: a user-defined type, or the relation of
    /// a row type.
    pub fn type_header(&self, oid: Oid) -> Option<&ObjectHeader> {
        let relation = || self.get(TypeKind::row_type_table(oid)).map(Descriptor::header);
        self.user_type(oid).map(|ty| &ty.header).or_else(relation)
    }

    /// Resolves the OID of a user-defined type or of its array type.
    pub fn type_of(&self, oid: Oid) -> Option<Type> {
        let desc = self.user_type(oid)?;
        if desc.id == oid { Some(desc.ty()) } else { desc.ty().array() }
    }

    /// Returns the direct children or partitions of a table, in OID order.
    pub fn children(&self, id: Oid) -> impl Iterator<Item = &Arc<TableDesc>> {
        record(|| Lookup::Descendants(id));
        self.children.get(&id).into_iter().flatten().filter_map(|child| self.table(*child))
    }

    /// Returns the sorted OIDs of the partitions whose DETACH CONCURRENTLY has started but not
    /// finished.
    pub fn detach_pending(&self) -> &[Oid] {
        &self.detach_pending
    }

    /// Returns all direct and indirect parents of a table. Each one comes before its children.
    pub fn ancestors(&self, table: &TableDesc) -> Vec<Oid> {
        let mut found = Vec::new();
        self.collect_ancestors(table, &mut found);
        found
    }

    fn collect_ancestors(&self, table: &TableDesc, found: &mut Vec<Oid>) {
        for parent in table.parents.iter().filter_map(|parent| self.table(*parent)) {
            // With multiple inheritance, several paths can lead to the same ancestor.
            if !found.contains(&parent.id) {
                self.collect_ancestors(parent, found);
                found.push(parent.id);
            }
        }
    }

    /// Returns all direct and indirect children of a table. Each one comes after its parents.
    pub fn descendants(&self, id: Oid) -> Vec<Oid> {
        let (mut found, mut index) = (vec![id], 0);
        while let Some(next) = found.get(index).copied() {
            for child in self.children(next) {
                // Move a child with several parents after the last of them.
                found.retain(|other| *other != child.id);
                found.push(child.id);
            }
            index = found.iter().position(|other| *other == next).map_or(0, |position| position + 1);
        }
        found.remove(0);
        found
    }

    /// Finds an index by schema and name. Returns its table and its position in that table.
    pub fn find_index(&self, schema: Oid, name: &str) -> Option<(&Arc<TableDesc>, usize)> {
        record(|| Lookup::Name(schema, name.into()));
        let table = self.table(*self.index_names.find(compare_name(schema, name))?)?;
        Some((table, table.indexes.iter().position(|index| index.name == name)?))
    }

    /// Returns whether a relation or an index with this name exists in the schema. Given a
    /// database or 0 instead, it checks the names of schemas or databases.
    pub fn name_taken(&self, schema: Oid, name: &str) -> bool {
        self.find_object(schema, name).is_some() || self.find_index(schema, name).is_some()
    }

    /// Returns, in OID order, the objects that may depend on `object` or on one of its parts.
    /// Containment in a schema or database does not count.
    pub fn possible_dependents(&self, object: Oid) -> &[Oid] {
        record(|| Lookup::Everything);
        self.dependency_index().get(&object).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns a clone for a transaction to change. The dependency index is built first, so that
    /// later versions inherit it; it would otherwise be built in the clone and discarded with it.
    pub fn private_copy(&self) -> Catalog {
        self.dependency_index();
        self.clone()
    }

    fn dependency_index(&self) -> &SharedMap<Oid, Vec<Oid>> {
        self.dependents.get_or_init(|| {
            let mut dependents = SharedMap::default();
            self.objects.values().for_each(|dependent| add_dependent(&mut dependents, dependent));
            dependents
        })
    }

    /// Counts the objects. The result must not affect a plan, because it is not recorded.
    pub fn object_count(&self) -> usize {
        self.objects.len()
    }

    /// Estimates the heap size in bytes of a catalog that was read from storage, as if it shared
    /// nothing with other versions.
    pub fn estimated_bytes(&self) -> usize {
        self.rows.values().map(|row| BYTES_PER_OBJECT + BYTES_PER_STORED_BYTE * row.len()).sum()
    }

    /// Returns the OIDs of the objects that may differ from those in the earlier version `before`.
    pub fn changed_since(&self, before: &Catalog) -> Vec<Oid> {
        self.objects.changed_since(&before.objects)
    }

    /// Sets the descriptor of `id`, or removes it if given `None`. Does nothing if that descriptor
    /// is already present.
    pub fn update(&mut self, id: Oid, descriptor: Option<&Descriptor>) {
        let exists =
            descriptor.zip(self.get(id)).is_some_and(|(descriptor, existing)| descriptor.ptr_eq(existing));
        match descriptor {
            Some(_) if exists => {}
            Some(descriptor) => self.put(descriptor.clone()),
            None => self.remove(id),
        }
    }

    /// Adds or replaces a descriptor.
    pub fn put(&mut self, object: impl Into<Descriptor>) {
        let object = object.into();
        let id = object.id;
        // Most changes keep all keys, and then copy no part of the largest map.
        let (old_keys, keys) = (self.remove_except_keys(id), object.object_keys());
        if old_keys != keys {
            self.remove_keys(id, old_keys);
            for key in keys {
                self.object_index.insert((key, id), ());
            }
        }
        let name: QualifiedName = (object.schema, object.name.as_str().into());
        let add_id = |ids: &mut Vec<Oid>| {
            ids.push(id);
            true
        };
        match &object {
            Descriptor::Relation(table) => {
                self.names.insert(name, id);
                for index in table.indexes.iter().filter(|index| !index.name.is_empty()) {
                    self.index_names.insert((table.schema, index.name.as_str().into()), id);
                }
                for parent in &table.parents {
                    self.children.update(*parent, |children| insert_sorted(children, id));
                }
                if table.detach_pending {
                    insert_sorted(&mut self.detach_pending, id);
                }
            }
            Descriptor::Type(ty) => {
                self.types.insert(ty.array, ty.clone());
                self.types.insert(id, ty.clone());
                self.type_names.insert(name, id);
            }
            Descriptor::TextSearch(_) => self.search_names.update(name, add_id),
            Descriptor::Extension(_) if object.search_kind().is_some() => {
                self.search_names.update(name, add_id)
            }
            Descriptor::Collation(_) => {
                self.collation_names.insert(name, id);
            }
            Descriptor::Routine(_) => self.routine_names.update(name, add_id),
            Descriptor::Operator(_) => self.operator_names.update(name, add_id),
            Descriptor::Cast(cast) => {
                self.casts.insert(cast_key(cast), id);
            }
            Descriptor::Schema(_) | Descriptor::Database(_) => {
                self.names.insert(name, id);
            }
            Descriptor::Publication(_) => {
                self.publications.update(object.schema, |ids| insert_sorted(ids, id))
            }
            Descriptor::RoleSettings(_) => {
                self.role_settings.insert((object.schema, object.owner), id);
            }
            // These need no name index: there are few, and their names may equal those of
            // relations.
            Descriptor::Extension(_) | Descriptor::Tablespace(_) | Descriptor::ExtensionFile(_) => {}
        }
        if let Some(dependents) = self.dependents.get_mut() {
            add_dependent(dependents, &object);
        }
        self.objects.insert(id, object);
    }

    pub fn remove(&mut self, id: Oid) {
        let keys = self.remove_except_keys(id);
        self.remove_keys(id, keys);
    }

    fn remove_keys(&mut self, id: Oid, keys: Vec<ObjectKey>) {
        for key in keys {
            self.object_index.remove(&(key, id));
        }
    }

    /// Removes an object from all maps but `object_index`, and returns its keys in that one.
    fn remove_except_keys(&mut self, id: Oid) -> Vec<ObjectKey> {
        self.rows.remove(&id);
        let Some(old) = self.objects.remove(&id) else { return Vec::new() };
        let remove_id = |ids: &mut Vec<Oid>| {
            ids.retain(|other| *other != id);
            !ids.is_empty()
        };
        if let Some(dependents) = self.dependents.get_mut() {
            old.referenced_objects().into_iter().for_each(|needed| dependents.update(needed, remove_id));
        }
        // If a transaction renamed several objects, another object may already have taken this
        // name.
        let remove_name = |names: &mut SharedMap<QualifiedName, Oid>, name: QualifiedName| {
            if names.get(&name) == Some(&id) {
                names.remove(&name);
            }
        };
        let name: QualifiedName = (old.schema, old.name.as_str().into());
        match &old {
            Descriptor::Relation(table) => {
                remove_name(&mut self.names, name);
                for index in table.indexes.iter().filter(|index| !index.name.is_empty()) {
                    remove_name(&mut self.index_names, (table.schema, index.name.as_str().into()));
                }
                table.parents.iter().for_each(|parent| self.children.update(*parent, remove_id));
                self.detach_pending.retain(|other| *other != id);
            }
            Descriptor::Type(ty) => {
                self.types.remove(&ty.array);
                self.types.remove(&id);
                remove_name(&mut self.type_names, name);
            }
            Descriptor::TextSearch(_) => self.search_names.update(name, remove_id),
            Descriptor::Extension(_) if old.search_kind().is_some() => {
                self.search_names.update(name, remove_id)
            }
            Descriptor::Collation(_) => remove_name(&mut self.collation_names, name),
            Descriptor::Routine(_) => self.routine_names.update(name, remove_id),
            Descriptor::Operator(_) => self.operator_names.update(name, remove_id),
            Descriptor::Cast(cast) if self.casts.get(&cast_key(cast)) == Some(&id) => {
                self.casts.remove(&cast_key(cast));
            }
            Descriptor::Schema(_) | Descriptor::Database(_) => remove_name(&mut self.names, name),
            Descriptor::Publication(_) => self.publications.update(old.schema, remove_id),
            Descriptor::RoleSettings(_) if self.role_settings.get(&(old.schema, old.owner)) == Some(&id) => {
                self.role_settings.remove(&(old.schema, old.owner));
            }
            Descriptor::Cast(_)
            | Descriptor::Extension(_)
            | Descriptor::ExtensionFile(_)
            | Descriptor::RoleSettings(_)
            | Descriptor::Tablespace(_) => {}
        }
        old.object_keys()
    }
}

/// Inserts an OID into a sorted list unless it is present. Always returns true, which tells
/// `SharedMap::update` to keep the entry.
fn insert_sorted(ids: &mut Vec<Oid>, id: Oid) -> bool {
    let position = ids.partition_point(|other| *other < id);
    if ids.get(position) != Some(&id) {
        ids.insert(position, id);
    }
    true
}

fn add_dependent(dependents: &mut SharedMap<Oid, Vec<Oid>>, dependent: &Descriptor) {
    dependent
        .referenced_objects()
        .into_iter()
        .for_each(|needed| dependents.update(needed, |dependents| insert_sorted(dependents, dependent.id)));
}

fn cast_key(cast: &CastDesc) -> (Oid, Oid) {
    (cast.definition.from.oid(), cast.definition.to.oid())
}

/// A pseudo-schema by which stored SQL text refers to a relation by OID: the relation's name is the
/// OID in decimal.
pub const RELATIONS_BY_OID: &str = "pg_class";

/// A catalog version combined with a session's search path.
#[derive(Clone, Debug)]
pub struct CatalogView {
    pub catalog: Arc<Catalog>,
    /// The schemas to search, in order. `pg_catalog` is searched first unless it is listed.
    pub search_path: Arc<[String]>,
}

impl CatalogView {
    /// Returns the OIDs of the existing schemas in the search path.
    pub fn path(&self) -> impl Iterator<Item = Oid> {
        self.search_path.iter().filter_map(|schema| self.catalog.schema_named(schema))
    }

    /// Calls `find` for `schema`, or for each schema of the search path if it is `None`, and
    /// returns the first match.
    pub fn search<T>(&self, schema: Option<&str>, mut find: impl FnMut(Oid) -> Option<T>) -> Option<T> {
        match schema {
            Some(schema) => find(self.catalog.schema_named(schema)?),
            None => self.path().find_map(find),
        }
    }

    /// Returns whether a routine or operator is visible in the search path, that is, not hidden by
    /// another one with the same name and argument types.
    pub fn is_overload_visible(&self, object: &ObjectHeader) -> bool {
        let (schema, name) = (None, object.name.as_str());
        match object.kind {
            DescriptorKind::Operator => {
                self.operators(schema, name).iter().any(|found| found.id == object.id)
            }
            _ => self.routines(schema, name).iter().any(|found| found.id == object.id),
        }
    }

    /// Returns whether the object's schema is the first in the search path that has an object of
    /// this kind and name.
    pub fn is_visible(&self, object: &ObjectHeader) -> bool {
        if let Some(kind) = object.search_kind() {
            return self.search_object_oid(kind, None, &object.name) == Some(object.id);
        }
        if crate::citus::routine_by_oid(object.id).is_some() {
            return true;
        }
        let exists = |schema: &Oid| match object.kind {
            DescriptorKind::Collation => self.catalog.find_collation(*schema, &object.name).is_some(),
            DescriptorKind::Type => self.catalog.find_type(*schema, &object.name).is_some(),
            DescriptorKind::Routine => {
                *schema != oids::TEMPORARY
                    && self.catalog.find_routines(*schema, &object.name).next().is_some()
            }
            DescriptorKind::Operator => {
                *schema != oids::TEMPORARY
                    && self.catalog.find_operators(*schema, &object.name).next().is_some()
            }
            _ => self.catalog.find(*schema, &object.name).is_some(),
        };
        self.path().find(exists) == Some(object.schema)
    }

    /// Returns the object's name for display, schema-qualified unless it is visible in the search
    /// path.
    pub fn display_name(&self, object: &ObjectHeader) -> String {
        if matches!(
            object.kind,
            DescriptorKind::Extension | DescriptorKind::Cast | DescriptorKind::Publication
        ) {
            return object.name.clone();
        }
        if object.kind == DescriptorKind::Operator {
            let schema = quote_identifier(self.catalog.schema_name(object.schema));
            return if self.is_visible(object) {
                object.name.clone()
            } else {
                format!("{schema}.{}", object.name)
            };
        }
        if object.kind == DescriptorKind::Schema || object.kind.is_shared() {
            return quote_identifier(&object.name);
        }
        match self.is_visible(object) {
            true => quote_identifier(&object.name),
            false => self.qualified(object.schema, &object.name),
        }
    }

    /// Returns the display name of a type, function or operator class of an extension. It is in the
    /// extension's schema. Returns `None` if the extension is not installed.
    pub fn display_extension_member(&self, extension: &str, name: &str) -> Option<String> {
        let schema = self.catalog.extensions().find(|found| found.name == extension)?.schema;
        Some(match schema == oids::PG_CATALOG || self.path().any(|own| own == schema) {
            true => quote_identifier(name),
            false => self.qualified(schema, name),
        })
    }

    /// Returns the quoted schema of an installed extension, unless it is in the search path.
    pub fn extension_qualifier(&self, extension: &str) -> Option<String> {
        let schema = self.catalog.extensions().find(|found| found.name == extension)?.schema;
        let is_visible = schema == oids::PG_CATALOG || self.path().any(|own| own == schema);
        (!is_visible).then(|| quote_identifier(self.catalog.schema_name(schema)))
    }

    /// Returns an index's name for display, schema-qualified unless it is visible in the search
    /// path.
    pub fn display_index_name(&self, schema: Oid, name: &str) -> String {
        match self.path().find(|schema| self.catalog.name_taken(*schema, name)) == Some(schema) {
            true => quote_identifier(name),
            false => self.qualified(schema, name),
        }
    }

    fn qualified(&self, schema: Oid, name: &str) -> String {
        format!("{}.{}", quote_identifier(self.catalog.schema_name(schema)), quote_identifier(name))
    }
}

impl CatalogReader for CatalogView {
    fn full_catalog(&self) -> Option<&Catalog> {
        Some(&self.catalog)
    }

    fn is_in_path(&self, schema: Oid) -> bool {
        self.path().any(|own| own == schema)
    }

    fn table(&self, schema: Option<&str>, name: &str) -> Option<Arc<TableDesc>> {
        if schema == Some(RELATIONS_BY_OID) {
            return self.relation(name.parse().ok()?);
        }
        self.search(schema, |schema| self.catalog.find(schema, name).cloned())
    }

    fn composite_type(&self, schema: Option<&str>, name: &str) -> Option<Arc<TypeDesc>> {
        let composite = |schema: Oid| self.catalog.find_type(schema, name).filter(|ty| ty.fields().is_some());
        let has_name = |schema: Oid| composite(schema).is_some() || self.catalog.find(schema, name).is_some();
        let first = self.search(schema, |schema| has_name(schema).then_some(schema))?;
        composite(first).cloned()
    }

    fn children(&self, id: Oid) -> Vec<Arc<TableDesc>> {
        self.catalog.children(id).cloned().collect()
    }

    fn inheritance_cache(&self) -> Option<&InheritanceCache> {
        Some(&self.catalog.inheritance_cache)
    }

    fn routines(&self, schema: Option<&str>, name: &str) -> Vec<Arc<RoutineDesc>> {
        let built_in =
            crate::citus::routines_named(name).filter(|_| schema.is_none_or(|schema| schema == "pg_catalog"));
        let mut found: Vec<Arc<RoutineDesc>> = built_in.cloned().collect();
        if let Some(schema) = schema {
            let schema = self.catalog.schema_named(schema);
            found.extend(schema.into_iter().flat_map(|id| self.catalog.find_routines(id, name)).cloned());
            return found;
        }
        // As in PostgreSQL, a temporary routine can be called only by its qualified name.
        for schema in self.path().filter(|schema| *schema != oids::TEMPORARY) {
            for routine in self.catalog.find_routines(schema, name) {
                let signature = routine.definition.signature();
                if find_by_signature(&found, &signature).is_none() {
                    found.push(routine.clone());
                }
            }
        }
        found
    }

    fn operators(&self, schema: Option<&str>, symbol: &str) -> Vec<Arc<OperatorDesc>> {
        if !self.catalog.has_operators() {
            return Vec::new();
        }
        let schemas: Vec<Oid> = match schema {
            Some(schema) => self.catalog.schema_named(schema).into_iter().collect(),
            // Any role can create temporary objects, so they must not shadow operators.
            None => self.path().filter(|schema| *schema != oids::TEMPORARY).collect(),
        };
        let mut found: Vec<Arc<OperatorDesc>> = Vec::new();
        for operator in schemas.into_iter().flat_map(|schema| self.catalog.find_operators(schema, symbol)) {
            let operands = operator.definition.operands();
            if find_by_operands(&found, &operands).is_none() {
                found.push(operator.clone());
            }
        }
        found
    }

    fn collation(&self, schema: Option<&str>, name: &str) -> Option<Oid> {
        self.find_collation(schema, name)
    }

    fn system_view(&self, schema: Option<&str>, name: &str) -> Option<&'static SystemView> {
        if let Some(schema) = schema {
            let own = system::lookup(Some(schema), name);
            return own.or_else(|| {
                let exists = self.catalog.has_extension_view(self.catalog.schema_named(schema)?, name);
                if exists { system::lookup(None, name) } else { None }
            });
        }
        let listed = self.search_path.iter().any(|s| s == "pg_catalog");
        let first = (!listed).then(|| system::lookup(Some("pg_catalog"), name)).flatten();
        first.or_else(|| self.search_path.iter().find_map(|schema| system::lookup(Some(schema), name)))
    }

    fn schema_oid(&self, schema: &str) -> Option<Oid> {
        self.catalog.schema_named(schema)
    }

    fn schema_name(&self, schema: Oid) -> String {
        self.catalog.schema_name(schema).to_owned()
    }

    fn version(&self) -> u64 {
        self.catalog.version
    }
}

/// Returns a version number for the catalog at `ts`. It differs from the versions of published
/// catalogs and of catalogs with uncommitted changes.
pub fn historical_version(ts: Timestamp) -> u64 {
    3 << 62 | ts.0 >> 12
}

impl Catalog {
    /// Returns whether this catalog is neither historical nor changed by a session.
    pub(crate) fn is_published(&self) -> bool {
        self.version >> 62 == 0
    }

    /// Returns whether this is the catalog of a historical read.
    pub fn is_historical(&self) -> bool {
        self.version >= historical_version(Timestamp::ZERO)
    }
}
