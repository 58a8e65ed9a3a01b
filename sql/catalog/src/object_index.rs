//! Secondary access paths of the in-memory catalog, which keep the cost of work on one table
//! independent of the number of other tables.
//!
//! Each descriptor determines its own [keys](ObjectKey), so the index follows from the descriptors
//! and is maintained by [`Catalog::put`] and [`Catalog::remove`] alone.

use std::sync::Arc;

use cairn_sql_types::Oid;

use crate::read_set::{Lookup, record};
use crate::tree::objects_in;
use crate::{Catalog, Descriptor, TableDesc};

/// The number of different [`ObjectKey::DefaultGroup`] keys.
pub const DEFAULT_GROUPS: Oid = 1 << 14;

/// A property by which objects can be found. Several objects can have the same key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectKey {
    /// The objects directly in this schema or database. Databases are in container 0.
    Container(Oid),
    /// The relations and types with this name in this schema, and the tables of such indexes.
    Name(Arc<str>, Oid),
    /// The tables in this schema that have a constraint with this name.
    Constraint(Arc<str>, Oid),
    /// The table with the index, constraint, trigger, rule, policy or statistics of this OID.
    Part(Oid),
    /// The sequences that columns of this table own.
    OwnedBy(Oid),
    /// The relations that have column defaults, and whose OID modulo [`DEFAULT_GROUPS`] is this.
    /// `pg_attrdef` numbers the defaults within each such group.
    DefaultGroup(Oid),
    /// The relations that name this object but may be missing from its possible dependents: views
    /// that use it in a column's type or default, and partitions that inherit a foreign key to it.
    IndirectUser(Oid),
    /// The tables with an index, partition key or generated column whose functions use objects.
    CallsFunctions,
    /// The members of this extension.
    MemberOf(Oid),
    /// Extensions, collations and text search objects, of which a catalog has few.
    Auxiliary,
}

impl Descriptor {
    /// Returns the keys under which the catalog lists this object. Some may be repeated.
    pub(crate) fn object_keys(&self) -> Vec<ObjectKey> {
        let named = |name: &str| ObjectKey::Name(name.into(), self.schema);
        let mut keys = vec![ObjectKey::Container(self.schema)];
        keys.extend(self.member_of().map(ObjectKey::MemberOf));
        match self {
            Descriptor::Relation(table) => {
                keys.push(named(&table.name));
                let indexes = table.indexes.iter().filter(|index| !index.name.is_empty());
                keys.extend(indexes.map(|index| named(&index.name)));
                keys.extend(table.indexes.iter().map(|index| ObjectKey::Part(index.id)));
                for (id, name) in table.constraints() {
                    keys.extend([ObjectKey::Part(id), ObjectKey::Constraint(name.into(), self.schema)]);
                }
                keys.extend(table.triggers.iter().map(|trigger| ObjectKey::Part(trigger.id)));
                keys.extend(table.rules.iter().map(|rule| ObjectKey::Part(rule.id)));
                keys.extend(table.policies.iter().map(|policy| ObjectKey::Part(policy.id)));
                keys.extend(table.statistics_objects.iter().map(|object| ObjectKey::Part(object.id)));
                let owner = table.sequence.as_ref().and_then(|sequence| sequence.owned_by);
                keys.extend(owner.map(|(owner, _)| ObjectKey::OwnedBy(owner)));
                if table.columns.iter().any(|column| column.visible_default().is_some()) {
                    keys.push(ObjectKey::DefaultGroup(table.id % DEFAULT_GROUPS));
                }
                let inherited = table.foreign_keys.iter().filter(|key| key.parent.is_some());
                keys.extend(inherited.map(|key| ObjectKey::IndirectUser(key.table)));
                if table.is_view() {
                    keys.extend(self.declared_types().into_iter().map(|(_, ty)| ObjectKey::IndirectUser(ty)));
                    let defaults = table.columns.iter().filter_map(|column| column.default.as_ref());
                    keys.extend(
                        defaults.flat_map(objects_in).map(|used| ObjectKey::IndirectUser(used.object)),
                    );
                }
                if table.row_expressions().any(|expression| !expression.body_objects.is_empty()) {
                    keys.push(ObjectKey::CallsFunctions);
                }
            }
            Descriptor::Type(ty) => keys.push(named(&ty.name)),
            Descriptor::Extension(_) | Descriptor::Collation(_) | Descriptor::TextSearch(_) => {
                keys.push(ObjectKey::Auxiliary)
            }
            _ => {}
        }
        keys
    }
}

impl Catalog {
    /// Returns the objects that have `key`, in OID order.
    pub fn objects_with(&self, key: ObjectKey) -> impl Iterator<Item = &Descriptor> {
        self.objects_between(key.clone(), key)
    }

    /// Returns the relations that have `key`, in OID order.
    pub fn tables_with(&self, key: ObjectKey) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.objects_with(key).filter_map(Descriptor::as_table)
    }

    /// Returns the objects with an [`ObjectKey::Name`] of this name in any schema, by schema.
    pub fn namesakes(&self, name: &str) -> impl Iterator<Item = &Descriptor> + use<'_> {
        let name: Arc<str> = name.into();
        self.objects_between(ObjectKey::Name(name.clone(), 0), ObjectKey::Name(name, Oid::MAX))
    }

    /// Returns whether a table in `schema` has a constraint with this name.
    pub fn has_constraint(&self, schema: Oid, name: &str) -> bool {
        self.objects_with(ObjectKey::Constraint(name.into(), schema)).next().is_some()
    }

    /// Finds an index by OID. Returns its table and its position in that table.
    pub fn index_by_id(&self, id: Oid) -> Option<(&Arc<TableDesc>, usize)> {
        self.tables_with(ObjectKey::Part(id))
            .find_map(|table| Some((table, table.indexes.iter().position(|index| index.id == id)?)))
    }

    /// Returns the sequences that a column owns.
    pub fn sequences_of_column(&self, table: Oid, attnum: i16) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.tables_with(ObjectKey::OwnedBy(table)).filter(move |found| {
            found.sequence.as_ref().is_some_and(|sequence| sequence.owned_by == Some((table, attnum)))
        })
    }

    fn objects_between(&self, first: ObjectKey, last: ObjectKey) -> impl Iterator<Item = &Descriptor> {
        record(|| Lookup::Everything);
        self.unrecorded_between(first, last)
    }

    /// Returns the objects in a range of keys. The caller must record the lookup.
    pub(crate) fn unrecorded_between(
        &self,
        first: ObjectKey,
        last: ObjectKey,
    ) -> impl Iterator<Item = &Descriptor> {
        let entries = self.object_index.iter_from(&(first, 0));
        entries.take_while(move |((key, _), _)| *key <= last).filter_map(|((_, id), _)| self.objects.get(id))
    }
}
