//! Cache of system view contents, attached to a catalog version.
//!
//! Client tools query the same views repeatedly, join them, and use them in correlated subqueries.
//! Each view is therefore built once per catalog version as a columnar batch, and then scanned like
//! a table. Migrations alternate between DDL and lookups, though, so the first lookups by name or
//! OID in a version build only the rows that they ask for. Later ones use an index of the batch.
//!
//! A view that also depends on the session's *environment* (role, search path and output formats)
//! is cached per environment. Views whose contents can change without DDL are not cached.
//!
//! The views of all catalog versions share one [`CatalogCacheBudget`].

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use cairn_kv::engine::{CacheBudget, CacheCharge};
use cairn_sql_types::batch::{Batch, Column, ColumnValues};
use cairn_sql_types::{Datum, Oid};
use parking_lot::Mutex;

use super::{Row, SystemView};

/// Size limit of one catalog version's cache. When it would be exceeded, that cache is cleared.
const MAX_BYTES: usize = 32 << 20;

/// Number of lookups in a view after which building and caching all its rows is the cheaper way.
pub const MAX_PARTIAL_BUILDS: usize = 16;

/// All rows of a view, with an index on each column that is built on first use.
#[derive(Debug)]
pub struct CachedView {
    pub rows: Batch,
    /// For each column, the row numbers in the order of its values.
    indexes: Vec<OnceLock<Vec<u32>>>,
    /// Covers the rows and all indexes, including those that have not been built.
    _charge: CacheCharge,
}

/// The memory for a node's caches of catalog data, which is part of the engine's cache memory.
pub struct CatalogCacheBudget {
    pub bytes: CacheBudget,
    /// The caches that may hold views. An idle session can keep an old catalog version alive, and
    /// must not keep its memory from newer ones.
    view_caches: Mutex<Vec<Weak<Mutex<ViewCacheState>>>>,
}

impl CatalogCacheBudget {
    pub fn new(bytes: CacheBudget) -> CatalogCacheBudget {
        CatalogCacheBudget { bytes, view_caches: Mutex::default() }
    }

    /// Charges `bytes`, and first discards all cached views if they do not fit. Returns `None` if
    /// that does not help.
    pub fn charge(&self, bytes: usize) -> Option<CacheCharge> {
        if bytes > self.bytes.capacity() {
            return None;
        }
        self.bytes.try_charge(bytes).or_else(|| {
            let caches = std::mem::take(&mut *self.view_caches.lock());
            caches.iter().filter_map(Weak::upgrade).for_each(|cache| cache.lock().clear());
            self.bytes.try_charge(bytes)
        })
    }

    fn register(&self, cache: &Arc<Mutex<ViewCacheState>>) {
        let (mut caches, cache) = (self.view_caches.lock(), Arc::downgrade(cache));
        caches.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&cache));
        caches.push(cache);
    }
}

impl SystemView {
    /// Converts the columns at `positions` of some rows of this view to a batch.
    pub fn batch(&self, positions: &[usize], rows: &[Row]) -> Batch {
        let new = |position: &usize| Column::new(self.columns[*position].1, rows.len());
        let mut columns: Vec<Column> = positions.iter().map(new).collect();
        for row in rows {
            for (column, position) in columns.iter_mut().zip(positions) {
                column.push(&row[*position]);
            }
        }
        Batch::new(columns.into_iter().map(Arc::new).collect(), rows.len())
    }
}

impl CachedView {
    /// Returns a superset of the rows in which `column` has exactly `value`, in ascending order.
    /// Returns `None` unless both are OIDs or strings.
    pub fn find(&self, column: usize, value: &Datum) -> Option<&[u32]> {
        match (self.rows.columns[column].values(), value) {
            (ColumnValues::U32(oids), Datum::Oid(oid)) => Some(self.search(column, |row| oids[row], *oid)),
            (ColumnValues::Text(names), Datum::Text(name)) => {
                Some(self.search(column, |row| names.get(row), name.as_bytes()))
            }
            _ => None,
        }
    }

    fn search<K: Ord>(&self, column: usize, key_of: impl Fn(usize) -> K, key: K) -> &[u32] {
        let index = self.indexes[column].get_or_init(|| {
            let mut rows: Vec<u32> = (0..self.rows.rows as u32).collect();
            rows.sort_by_key(|row| key_of(*row as usize));
            rows
        });
        let end_of = |is_before: fn(Ordering) -> bool| {
            index.partition_point(|row| is_before(key_of(*row as usize).cmp(&key)))
        };
        &index[end_of(Ordering::is_lt)..end_of(Ordering::is_le)]
    }
}

/// Cached views, keyed by OID and environment. The environment is `None` if the contents are the
/// same for all sessions. A clone starts empty, because the catalog is cloned only in order to
/// change it.
#[derive(Debug, Default)]
pub struct SystemViewCache(Arc<Mutex<ViewCacheState>>);

#[derive(Debug, Default)]
struct ViewCacheState {
    bytes: usize,
    statistics_generation: u64,
    views: BTreeMap<(Oid, Option<Arc<str>>), Arc<CachedView>>,
    /// The number of lookups in each view that missed the cache.
    lookups: BTreeMap<Oid, usize>,
}

impl ViewCacheState {
    fn clear(&mut self) {
        self.views.clear();
        self.bytes = 0;
    }
}

impl Clone for SystemViewCache {
    fn clone(&self) -> SystemViewCache {
        SystemViewCache::default()
    }
}

impl SystemViewCache {
    /// Discards the views if automatic statistics have changed, which leaves the catalog version as
    /// it is.
    pub fn advance(&self, statistics_generation: u64) {
        let mut cache = self.0.lock();
        if cache.statistics_generation < statistics_generation {
            *cache = ViewCacheState { statistics_generation, ..ViewCacheState::default() };
        }
    }

    /// Returns the cached contents of a view, with all columns.
    pub fn get(&self, view: Oid, environment: &Arc<str>) -> Option<Arc<CachedView>> {
        let views = &self.0.lock().views;
        let shared = views.get(&(view, None));
        shared.or_else(|| views.get(&(view, Some(environment.clone())))).cloned()
    }

    /// Counts a lookup that missed the cache. Returns true if it should build only its own rows,
    /// which `limit` lookups in a row may do.
    pub fn allows_partial_build(&self, view: Oid, limit: usize) -> bool {
        let mut cache = self.0.lock();
        let lookups = cache.lookups.entry(view).or_default();
        *lookups = (*lookups + 1) % (limit + 1);
        *lookups > 0
    }

    /// Caches the contents of a view, unless they alone exceed the size limit or the budget.
    pub fn put(&self, view: Oid, environment: Option<Arc<str>>, rows: Batch, budget: &CatalogCacheBudget) {
        // A session can make up any number of environments, of any length.
        let key_bytes = environment.as_ref().map_or(0, |environment| environment.len());
        let columns = rows.columns.iter().map(|column| column.values());
        let indexable =
            columns.filter(|values| matches!(values, ColumnValues::U32(_) | ColumnValues::Text(_)));
        let bytes = rows.memory() + indexable.count() * rows.rows * size_of::<u32>() + key_bytes;
        if bytes > MAX_BYTES {
            return;
        }
        // Charging may lock this cache.
        let Some(charge) = budget.charge(bytes) else { return };
        let indexes = rows.columns.iter().map(|_| OnceLock::new()).collect();
        let rows = Arc::new(CachedView { rows, indexes, _charge: charge });
        let mut cache = self.0.lock();
        if cache.bytes + bytes > MAX_BYTES {
            cache.clear();
        }
        if cache.views.insert((view, environment), rows).is_none() {
            cache.bytes += bytes;
        }
        drop(cache);
        budget.register(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_sql_types::{Datum, TypeKind};

    #[test]
    fn views_are_cached_per_environment() {
        let rows = |count| {
            let column = Column::repeat(TypeKind::Int8, &Datum::Int8(1), count);
            Batch::new(vec![Arc::new(column)], count)
        };
        let (cache, [ann, bob]) = (SystemViewCache::default(), ["ann", "bob"].map(Arc::<str>::from));
        let budget = CatalogCacheBudget::new(CacheBudget::new(usize::MAX));
        let count = |view, environment| cache.get(view, environment).map(|view| view.rows.rows);
        cache.put(1, None, rows(1), &budget);
        cache.put(2, Some(ann.clone()), rows(2), &budget);
        assert_eq!([count(1, &ann), count(1, &bob)], [Some(1); 2]);
        assert_eq!([count(2, &ann), count(2, &bob), count(3, &ann)], [Some(2), None, None]);
        cache.put(3, None, rows(MAX_BYTES / 8), &budget);
        assert_eq!([count(1, &ann), count(3, &ann)], [None, Some(MAX_BYTES / 8)]);
        cache.put(4, None, rows(MAX_BYTES / 8 + 1), &budget);
        assert_eq!(count(4, &ann), None);
        assert!(cache.clone().get(3, &ann).is_none());
    }
}
