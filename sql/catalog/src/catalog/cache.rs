//! The catalog in memory: one immutable version of it, shared by all who use it.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use cairn_kv::Timestamp;
use parking_lot::Mutex;

use super::operator::with_operands;
use super::routine::with_signature;
use super::shared_map::SharedMap;
use super::system::{KeptViews, SystemView};
use super::{CatalogReader, OperatorDesc, RelationKind, RoutineDesc, TableDesc, namespace, oids, system};
use crate::catalog::family::Family;
use crate::role::Roles;
use crate::types::keyword::quote_identifier;
use crate::types::{Oid, TypeKind};

/// A name in a schema.
type Name = (Oid, Arc<str>);

/// Compares names with one.
fn named(schema: Oid, name: &str) -> impl Fn(&Name) -> Ordering {
    move |(other, known)| (*other, &**known).cmp(&(schema, name))
}

/// Every descriptor at one version. Copied to change, which costs next to nothing, then published whole.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// Rises with every change this node sees; not stored.
    pub version: u64,
    /// Roles.
    pub roles: Roles,
    /// The database in which schemas are looked for.
    pub database: Oid,
    tables: SharedMap<Oid, Arc<TableDesc>>,
    names: SharedMap<Name, Oid>,
    /// Tables by the names of their indexes.
    index_names: SharedMap<Name, Oid>,
    type_names: SharedMap<Name, Oid>,
    /// Several routines may have one name.
    routine_names: SharedMap<Name, Vec<Oid>>,
    /// Likewise operators one symbol.
    operator_names: SharedMap<Name, Vec<Oid>>,
    /// Users' casts by the types that they are from and to.
    casts: SharedMap<(Oid, Oid), Oid>,
    /// Users' types by their own OIDs and by those of their array types: few, for those who ask for each value.
    types: SharedMap<Oid, Arc<TableDesc>>,
    /// Tables by those that they inherit from.
    children: SharedMap<Oid, Vec<Oid>>,
    /// See [`Catalog::leaving`].
    leaving: Vec<Oid>,
    /// Objects by those that they need ([`TableDesc::needed`]): kept from when somebody has asked.
    users: OnceLock<SharedMap<Oid, Vec<Oid>>>,
    families: Families,
    /// System views over it.
    pub views: KeptViews,
}

/// Tables with those that inherit from them, as statements see them, made when they are first asked for. A copy of the catalog
/// makes its own, as it is about to change.
#[derive(Debug, Default)]
pub struct Families(Mutex<BTreeMap<Oid, Arc<Family>>>);

impl Clone for Families {
    fn clone(&self) -> Families {
        Families::default()
    }
}

impl Families {
    /// What is known of a table.
    pub fn get(&self, table: Oid) -> Option<Arc<Family>> {
        self.0.lock().get(&table).cloned()
    }

    /// Keeps it.
    pub fn put(&self, family: Arc<Family>) {
        self.0.lock().insert(family.table.id, family);
    }
}

/// What a new store has.
impl Default for Catalog {
    fn default() -> Catalog {
        let mut catalog = Catalog::empty();
        namespace::initial().for_each(|object| catalog.put(Arc::new(object)));
        catalog
    }
}

impl Catalog {
    /// A catalog with nothing in it.
    pub(super) fn empty() -> Catalog {
        Catalog {
            version: 0,
            roles: Roles::default(),
            database: oids::POSTGRES_DATABASE,
            tables: SharedMap::default(),
            names: SharedMap::default(),
            index_names: SharedMap::default(),
            type_names: SharedMap::default(),
            routine_names: SharedMap::default(),
            operator_names: SharedMap::default(),
            casts: SharedMap::default(),
            types: SharedMap::default(),
            children: SharedMap::default(),
            leaving: Vec::new(),
            users: OnceLock::new(),
            families: Families::default(),
            views: KeptViews::default(),
        }
    }

    /// A relation or type by OID.
    pub fn get(&self, id: Oid) -> Option<&Arc<TableDesc>> {
        self.tables.get(&id)
    }

    /// A relation by schema and name.
    pub fn find(&self, schema: Oid, name: &str) -> Option<&Arc<TableDesc>> {
        self.tables.get(self.names.find(named(schema, name))?)
    }

    /// A user's type by schema and name.
    pub fn find_type(&self, schema: Oid, name: &str) -> Option<&Arc<TableDesc>> {
        self.types.get(self.type_names.find(named(schema, name))?)
    }

    /// All relations by OID.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.all().filter(|table| table.kind.is_relation())
    }

    /// All users' routines by OID.
    pub fn routines(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        let mut ids: Vec<Oid> = self.routine_names.values().flatten().copied().collect();
        ids.sort_unstable();
        ids.into_iter().filter_map(|id| self.tables.get(&id))
    }

    /// The routines of a name in a schema.
    pub fn find_routines(&self, schema: Oid, name: &str) -> impl Iterator<Item = &Arc<TableDesc>> {
        let ids = self.routine_names.find(named(schema, name));
        ids.into_iter().flatten().filter_map(|id| self.tables.get(id))
    }

    /// All users' operators by OID.
    pub fn operators(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        let mut ids: Vec<Oid> = self.operator_names.values().flatten().copied().collect();
        ids.sort_unstable();
        ids.into_iter().filter_map(|id| self.tables.get(&id))
    }

    /// The users' operators of a symbol in a schema.
    pub fn find_operators(&self, schema: Oid, symbol: &str) -> impl Iterator<Item = &Arc<TableDesc>> {
        let ids = self.operator_names.find(named(schema, symbol));
        ids.into_iter().flatten().filter_map(|id| self.tables.get(id))
    }

    /// Whether users have made any operator, which is asked for each one in a statement.
    pub fn has_operators(&self) -> bool {
        !self.operator_names.is_empty()
    }

    /// All users' casts by the types that they are from and to.
    pub fn casts(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.casts.values().filter_map(|id| self.tables.get(id))
    }

    /// The user's cast from a type to another.
    pub fn cast(&self, from: TypeKind, to: TypeKind) -> Option<&Arc<TableDesc>> {
        self.tables.get(self.casts.get(&(from.oid(), to.oid()))?)
    }

    /// All users' types by OID.
    pub fn types(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.types.iter().filter(|(oid, ty)| ty.id == **oid).map(|(_, ty)| ty)
    }

    /// All objects.
    pub fn all(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.tables.values()
    }

    /// A user's type by its own OID or by that of its array type.
    pub fn user_type(&self, oid: Oid) -> Option<&TableDesc> {
        self.types.get(&oid).map(|ty| &**ty)
    }

    /// The type of an OID that is a user's type's or its array type's; the type below a domain.
    pub fn type_of(&self, oid: Oid) -> Option<TypeKind> {
        let ty = self.user_type(oid)?;
        if ty.id == oid { ty.type_kind() } else { ty.type_kind()?.array() }
    }

    /// The tables that inherit from one, or are its partitions, by OID.
    pub fn children(&self, id: Oid) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.children.get(&id).into_iter().flatten().filter_map(|child| self.tables.get(child))
    }

    /// Partitions whose DETACH CONCURRENTLY has begun, by OID.
    pub fn leaving(&self) -> &[Oid] {
        &self.leaving
    }

    /// All that a table inherits from, also by way of others: those first from which the others inherit.
    pub fn ancestors(&self, table: &TableDesc) -> Vec<Oid> {
        let mut found = Vec::new();
        self.find_ancestors(table, &mut found);
        found
    }

    fn find_ancestors(&self, table: &TableDesc, found: &mut Vec<Oid>) {
        for parent in table.parents.iter().filter_map(|parent| self.get(*parent)) {
            // There may be many ways to one.
            if !found.contains(&parent.id) {
                self.find_ancestors(parent, found);
                found.push(parent.id);
            }
        }
    }

    /// All that inherits from a table, each behind what it inherits from.
    pub fn descendants(&self, id: Oid) -> Vec<Oid> {
        let (mut found, mut at) = (vec![id], 0);
        while let Some(next) = found.get(at).copied() {
            for child in self.children(next) {
                // One with several parents comes behind the last of them.
                found.retain(|other| *other != child.id);
                found.push(child.id);
            }
            at = found.iter().position(|other| *other == next).map_or(0, |place| place + 1);
        }
        found.remove(0);
        found
    }

    /// The table that has an index of this name in a schema, and the index's position.
    pub fn find_index(&self, schema: Oid, name: &str) -> Option<(&Arc<TableDesc>, usize)> {
        let table = self.tables.get(self.index_names.find(named(schema, name))?)?;
        Some((table, table.indexes.iter().position(|index| index.name == name)?))
    }

    /// Whether a relation (table, sequence or index) of this name exists.
    pub fn name_taken(&self, schema: Oid, name: &str) -> bool {
        self.find(schema, name).is_some() || self.find_index(schema, name).is_some()
    }

    /// Objects of which some part may need some part of another one, by OID, those that lie in it left out.
    pub fn known_users(&self, object: Oid) -> &[Oid] {
        let users = self.users.get_or_init(|| {
            let mut users = SharedMap::default();
            self.all().for_each(|user| add_user(&mut users, user));
            users
        });
        users.get(&object).map(Vec::as_slice).unwrap_or_default()
    }

    /// OIDs of objects that may be others than in an earlier version.
    pub fn changed_since(&self, before: &Catalog) -> Vec<Oid> {
        self.tables.changed_since(&before.tables)
    }

    /// Puts the descriptor of an OID, or its absence, in the place of what is there.
    pub fn renew(&mut self, id: Oid, now: Option<&Arc<TableDesc>>) {
        let is_there = now.zip(self.get(id)).is_some_and(|(now, known)| Arc::ptr_eq(now, known));
        match now {
            Some(_) if is_there => {}
            Some(now) => self.put(now.clone()),
            None => self.remove(id),
        }
    }

    /// Adds or replaces a descriptor.
    pub fn put(&mut self, table: Arc<TableDesc>) {
        self.remove(table.id);
        let name: Name = (table.schema, table.name.as_str().into());
        match (&table.definition, table.kind) {
            // They are few, and may be called like relations.
            (None, RelationKind::Extension) => {}
            (None, RelationKind::Cast) => {
                if let Some(types) = types_of_cast(&table) {
                    self.casts.insert(types, table.id);
                }
            }
            (None, kind) => match self.shared_names(kind) {
                Some(names) => names.change(name, |ids| {
                    ids.push(table.id);
                    true
                }),
                None => {
                    self.names.insert(name, table.id);
                }
            },
            (Some(definition), _) => {
                self.types.insert(definition.array, table.clone());
                self.types.insert(table.id, table.clone());
                self.type_names.insert(name, table.id);
            }
        }
        for index in table.indexes.iter().filter(|index| !index.name.is_empty()) {
            self.index_names.insert((table.schema, index.name.as_str().into()), table.id);
        }
        table
            .parents
            .iter()
            .for_each(|parent| self.children.change(*parent, |children| add(children, table.id)));
        if table.is_leaving {
            add(&mut self.leaving, table.id);
        }
        if let Some(users) = self.users.get_mut() {
            add_user(users, &table);
        }
        self.tables.insert(table.id, table);
    }

    /// Removes a descriptor.
    pub fn remove(&mut self, id: Oid) {
        let Some(old) = self.tables.remove(&id) else { return };
        let without = |ids: &mut Vec<Oid>| {
            ids.retain(|other| *other != id);
            !ids.is_empty()
        };
        old.parents.iter().for_each(|parent| self.children.change(*parent, without));
        self.leaving.retain(|other| *other != id);
        if let Some(users) = self.users.get_mut() {
            old.needed().into_iter().for_each(|needed| users.change(needed, without));
        }
        // Where a transaction has renamed several, another one may have its name by now.
        let forget = |names: &mut SharedMap<Name, Oid>, name: Name| {
            if names.get(&name) == Some(&id) {
                names.remove(&name);
            }
        };
        for index in old.indexes.iter().filter(|index| !index.name.is_empty()) {
            forget(&mut self.index_names, (old.schema, index.name.as_str().into()));
        }
        let name: Name = (old.schema, old.name.as_str().into());
        if let Some(names) = self.shared_names(old.kind) {
            return names.change(name, without);
        }
        if old.kind == RelationKind::Cast
            && let Some(types) = types_of_cast(&old)
            && self.casts.get(&types) == Some(&id)
        {
            self.casts.remove(&types);
        }
        if matches!(old.kind, RelationKind::Extension | RelationKind::Cast) {
            return;
        }
        match &old.definition {
            None => forget(&mut self.names, name),
            Some(definition) => {
                self.types.remove(&definition.array);
                self.types.remove(&id);
                forget(&mut self.type_names, name);
            }
        }
    }

    /// Names of a kind of objects that several of them may have.
    fn shared_names(&mut self, kind: RelationKind) -> Option<&mut SharedMap<Name, Vec<Oid>>> {
        match kind {
            RelationKind::Routine => Some(&mut self.routine_names),
            RelationKind::Operator => Some(&mut self.operator_names),
            _ => None,
        }
    }
}

/// Adds an OID to others in their order.
fn add(ids: &mut Vec<Oid>, id: Oid) -> bool {
    let place = ids.partition_point(|other| *other < id);
    if ids.get(place) != Some(&id) {
        ids.insert(place, id);
    }
    true
}

fn add_user(users: &mut SharedMap<Oid, Vec<Oid>>, user: &TableDesc) {
    user.needed().into_iter().for_each(|needed| users.change(needed, |users| add(users, user.id)));
}

fn types_of_cast(object: &TableDesc) -> Option<(Oid, Oid)> {
    object.cast.as_ref().map(|cast| (cast.from.oid(), cast.to.oid()))
}

/// Where stored text finds relations by OID, as if it were their schema.
pub const RELATIONS_BY_OID: &str = "pg_class";

/// A catalog as one session sees it: through its search path.
#[derive(Clone, Debug)]
pub struct CatalogView {
    /// The catalog.
    pub catalog: Arc<Catalog>,
    /// Schemas searched, in order; `pg_catalog` comes first unless it is listed.
    pub search_path: Arc<[String]>,
}

impl CatalogView {
    /// The schemas of the search path.
    pub fn path(&self) -> impl Iterator<Item = Oid> {
        self.search_path.iter().filter_map(|schema| self.catalog.schema_named(schema))
    }

    /// The first thing that is found in a schema, or in those of the search path.
    pub fn search<T>(&self, schema: Option<&str>, mut find: impl FnMut(Oid) -> Option<T>) -> Option<T> {
        match schema {
            Some(schema) => find(self.catalog.schema_named(schema)?),
            None => self.path().find_map(find),
        }
    }

    /// Whether the search path finds a routine or an operator rather than another one with its name and arguments.
    pub fn finds(&self, object: &TableDesc) -> bool {
        let (schema, name) = (None, object.name.as_str());
        let same = |found: &Arc<TableDesc>| found.id == object.id;
        match object.kind {
            RelationKind::Operator => self.operators(schema, name).iter().any(same),
            _ => self.routines(schema, name).iter().any(same),
        }
    }

    /// Whether the search path comes to an object before any other one of its kind and name.
    pub fn leads_to(&self, object: &TableDesc) -> bool {
        let is_there = |schema: &Oid| match object.kind {
            RelationKind::Type => self.catalog.find_type(*schema, &object.name).is_some(),
            RelationKind::Routine => {
                *schema != oids::TEMPORARY
                    && self.catalog.find_routines(*schema, &object.name).next().is_some()
            }
            RelationKind::Operator => {
                *schema != oids::TEMPORARY
                    && self.catalog.find_operators(*schema, &object.name).next().is_some()
            }
            _ => self.catalog.find(*schema, &object.name).is_some(),
        };
        self.path().find(is_there) == Some(object.schema)
    }

    /// An object's name, qualified unless the search path finds it.
    pub fn shown(&self, object: &TableDesc) -> String {
        if matches!(object.kind, RelationKind::Extension | RelationKind::Cast) {
            return object.name.clone();
        }
        if object.kind == RelationKind::Operator {
            let schema = quote_identifier(self.catalog.schema_name(object.schema));
            return if self.leads_to(object) {
                object.name.clone()
            } else {
                format!("{schema}.{}", object.name)
            };
        }
        if matches!(object.kind, RelationKind::Schema | RelationKind::Database) {
            return quote_identifier(&object.name);
        }
        match self.leads_to(object) {
            true => quote_identifier(&object.name),
            false => self.qualified(object.schema, &object.name),
        }
    }

    /// The name of the type that an extension is named after, which lies where that was put. `None`: nobody created it.
    pub fn shown_extension_type(&self, name: &str) -> Option<String> {
        let schema = self.catalog.extensions().find(|extension| extension.name == name)?.schema;
        Some(match self.path().any(|own| own == schema) {
            true => quote_identifier(name),
            false => self.qualified(schema, name),
        })
    }

    /// The name of an index, likewise.
    pub fn shown_index(&self, schema: Oid, name: &str) -> String {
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
    fn whole(&self) -> Option<&Catalog> {
        Some(&self.catalog)
    }

    fn table(&self, schema: Option<&str>, name: &str) -> Option<Arc<TableDesc>> {
        if schema == Some(RELATIONS_BY_OID) {
            return self.relation(name.parse().ok()?);
        }
        self.search(schema, |schema| self.catalog.find(schema, name).cloned())
    }

    fn relation(&self, id: Oid) -> Option<Arc<TableDesc>> {
        self.catalog.get(id).cloned()
    }

    fn children(&self, id: Oid) -> Vec<Arc<TableDesc>> {
        self.catalog.children(id).cloned().collect()
    }

    fn families(&self) -> Option<&Families> {
        Some(&self.catalog.families)
    }

    fn routines(&self, schema: Option<&str>, name: &str) -> Vec<Arc<TableDesc>> {
        if let Some(schema) = schema {
            let schema = self.catalog.schema_named(schema);
            return schema.into_iter().flat_map(|id| self.catalog.find_routines(id, name)).cloned().collect();
        }
        let mut found: Vec<Arc<TableDesc>> = Vec::new();
        // As in PostgreSQL, nobody calls a temporary one without saying so.
        for schema in self.path().filter(|schema| *schema != oids::TEMPORARY) {
            for routine in self.catalog.find_routines(schema, name) {
                let signature = routine.routine.as_ref().map(RoutineDesc::signature).unwrap_or_default();
                if with_signature(&found, &signature).is_none() {
                    found.push(routine.clone());
                }
            }
        }
        found
    }

    fn operators(&self, schema: Option<&str>, symbol: &str) -> Vec<Arc<TableDesc>> {
        if !self.catalog.has_operators() {
            return Vec::new();
        }
        let schemas: Vec<Oid> = match schema {
            Some(schema) => self.catalog.schema_named(schema).into_iter().collect(),
            // Any role can create temporary objects, so they must not shadow operators.
            None => self.path().filter(|schema| *schema != oids::TEMPORARY).collect(),
        };
        let mut found: Vec<Arc<TableDesc>> = Vec::new();
        for operator in schemas.into_iter().flat_map(|schema| self.catalog.find_operators(schema, symbol)) {
            let operands = operator.operator.as_ref().map(OperatorDesc::operands).unwrap_or_default();
            if with_operands(&found, &operands).is_none() {
                found.push(operator.clone());
            }
        }
        found
    }

    fn system_view(&self, schema: Option<&str>, name: &str) -> Option<&'static SystemView> {
        if let Some(schema) = schema {
            let own = system::lookup(Some(schema), name);
            return own.or_else(|| {
                let is_there = self.catalog.has_extension_view(self.catalog.schema_named(schema)?, name);
                if is_there { system::lookup(None, name) } else { None }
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

/// A version for the catalog at `ts`, which neither a published catalog has nor that of a
/// transaction that changes it.
pub fn version_at(ts: Timestamp) -> u64 {
    3 << 62 | ts.0 >> 12
}

impl Catalog {
    /// Returns whether this is the catalog of a historical read.
    pub fn is_historical(&self) -> bool {
        self.version >= version_at(Timestamp::ZERO)
    }
}
