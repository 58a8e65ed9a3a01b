//! Catalog read sets: the lookups that produced a cached plan, and their results.
//!
//! Planning is a function of these results, so a plan stays valid in any catalog version in which
//! all of them are the same. Lookups that found nothing count too: a new table may hide one that
//! comes later in the search path, and a new function may be a better overload.
//!
//! The accessors of [`Catalog`] do the recording, so no caller can omit a dependency. They record
//! into a thread-local variable, because the binder also reaches the catalog through shared
//! objects, for example when it parses a `regclass` constant.

use std::cell::RefCell;
use std::collections::BTreeSet;

use cairn_sql_types::Oid;
use cairn_sql_types::regconfig::SearchKind;

use crate::role::Roles;
use crate::{Catalog, Descriptor};

/// The catalog lookups of one computation, each with the descriptors that it found.
pub struct CatalogReadSet {
    lookups: Vec<(Lookup, Vec<Descriptor>)>,
    /// Roles are not tracked individually, because memberships connect them.
    roles: Roles,
    is_published: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lookup {
    /// The object or array type with this OID.
    Object(Oid),
    /// The objects of all kinds that have this name in this schema or database.
    Name(Oid, Box<str>),
    /// The direct and indirect children of a table.
    Descendants(Oid),
    Casts,
    Extensions,
    Operators,
    Publications,
    /// The settings in this database of this role.
    RoleSettings(Oid, Oid),
    /// An enumeration that any change may affect.
    Everything,
}

thread_local! {
    static RECORDED: RefCell<Option<BTreeSet<Lookup>>> = const { RefCell::new(None) };
}

/// Stops the recording when the computation unwinds.
struct Recording;

impl CatalogReadSet {
    /// Runs `compute` and returns its result and its read set. `compute` must read no catalog
    /// other than `catalog`, and must not start another recording.
    pub fn record<T>(catalog: &Catalog, compute: impl FnOnce() -> T) -> (T, CatalogReadSet) {
        let _recording = Recording;
        RECORDED.set(Some(BTreeSet::new()));
        let result = compute();
        let lookups = RECORDED.take().expect("recordings do not nest").into_iter().map(|lookup| {
            let found = lookup.run(catalog);
            (lookup, found)
        });
        let (roles, is_published) = (catalog.roles.clone(), catalog.is_published());
        (result, CatalogReadSet { lookups: lookups.collect(), roles, is_published })
    }

    /// Returns whether the roles and all lookups are the same in another version of the catalog.
    pub fn is_unchanged_in(&self, catalog: &Catalog) -> bool {
        self.roles.same_as(&catalog.roles) && self.finds_same_objects_in(catalog)
    }

    /// Returns the OIDs of the objects that were found, possibly with duplicates.
    pub fn objects(&self) -> impl Iterator<Item = Oid> {
        self.lookups.iter().flat_map(|(_, found)| found).map(|object| object.id)
    }

    /// Like [`CatalogReadSet::is_unchanged_in`], but ignores the roles.
    pub fn finds_same_objects_in(&self, catalog: &Catalog) -> bool {
        // A reload can decode a descriptor again, so compare their versions. That is not enough
        // for uncommitted changes, because a rollback makes a version number available again.
        let are_committed = self.is_published && catalog.is_published();
        let is_same = |(old, new): (&Descriptor, &Descriptor)| {
            old.ptr_eq(new)
                || are_committed
                    && (old.id, old.version, old.changed_at) == (new.id, new.version, new.changed_at)
        };
        self.lookups.iter().all(|(lookup, old)| {
            let new = lookup.run(catalog);
            *lookup != Lookup::Everything && old.len() == new.len() && old.iter().zip(&new).all(is_same)
        })
    }
}

/// Adds a lookup to this thread's recording, if there is one.
#[inline]
pub(crate) fn record(lookup: impl FnOnce() -> Lookup) {
    RECORDED.with_borrow_mut(|recorded| {
        if let Some(recorded) = recorded {
            recorded.insert(lookup());
        }
    });
}

impl Lookup {
    fn run(&self, catalog: &Catalog) -> Vec<Descriptor> {
        let mut found = Vec::new();
        match self {
            Lookup::Object(id) => {
                found.extend(catalog.get(catalog.user_type(*id).map_or(*id, |ty| ty.id)).cloned());
            }
            Lookup::Name(container, name) => {
                found.extend(catalog.find_object(*container, name).cloned());
                found.extend(catalog.find_index(*container, name).map(|(table, _)| Descriptor::from(table)));
                found.extend(catalog.find_type(*container, name).map(Descriptor::from));
                for kind in [SearchKind::Configuration, SearchKind::Dictionary] {
                    let id = catalog.find_search_object(kind, *container, name);
                    found.extend(id.and_then(|id| catalog.get(id)).cloned());
                }
                found.extend(catalog.find_collation(*container, name).map(Descriptor::from));
                found.extend(catalog.find_routines(*container, name).map(Descriptor::from));
                found.extend(catalog.find_operators(*container, name).map(Descriptor::from));
            }
            Lookup::Descendants(root) => {
                let (mut parents, mut seen) = (vec![*root], BTreeSet::new());
                while let Some(parent) = parents.pop() {
                    for child in catalog.children(parent).filter(|child| seen.insert(child.id)) {
                        parents.push(child.id);
                        found.push(Descriptor::from(child));
                    }
                }
            }
            Lookup::Casts => found.extend(catalog.casts().map(Descriptor::from)),
            Lookup::Extensions => found.extend(catalog.extensions().map(Descriptor::from)),
            Lookup::Operators => found.extend(catalog.operators().map(Descriptor::from)),
            Lookup::Publications => found.extend(catalog.publications().map(Descriptor::from)),
            Lookup::RoleSettings(database, role) => {
                found.extend(catalog.role_settings(*database, *role).map(Descriptor::from))
            }
            Lookup::Everything => {}
        }
        found
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        RECORDED.set(None);
    }
}
