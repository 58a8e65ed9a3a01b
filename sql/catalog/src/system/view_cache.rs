//! Cache of system view contents, attached to a catalog version.
//!
//! Client tools query the same views repeatedly, join them, and use them in correlated subqueries.
//! Each view is therefore built once per catalog version as a columnar batch, and then scanned like
//! a table. Migrations alternate between DDL and lookups, though, so the first lookups by name or
//! OID in a version build only the rows that they ask for.
//!
//! A view that also depends on the session's *environment* (role, search path and output formats)
//! is cached per environment. Views whose contents can change without DDL are not cached.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_types::Oid;
use cairn_sql_types::batch::Batch;
use parking_lot::Mutex;

/// Size limit of the cache. When it would be exceeded, the whole cache is cleared.
const MAX_BYTES: usize = 32 << 20;

/// Number of lookups in a view after which building and caching all its rows is the cheaper way.
const MAX_PARTIAL_BUILDS: u32 = 16;

/// Cached views, keyed by OID and environment. The environment is `None` if the contents are the
/// same for all sessions. A clone starts empty, because the catalog is cloned only in order to
/// change it.
#[derive(Debug, Default)]
pub struct SystemViewCache(Mutex<ViewCacheState>);

#[derive(Debug, Default)]
struct ViewCacheState {
    bytes: usize,
    statistics_generation: u64,
    views: BTreeMap<(Oid, Option<Arc<str>>), Batch>,
    /// The number of lookups in each view that missed the cache.
    lookups: BTreeMap<Oid, u32>,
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
    pub fn get(&self, view: Oid, environment: &Arc<str>) -> Option<Batch> {
        let views = &self.0.lock().views;
        let shared = views.get(&(view, None));
        shared.or_else(|| views.get(&(view, Some(environment.clone())))).cloned()
    }

    /// Counts a lookup that missed the cache. Returns true if it should build only its own rows.
    pub fn allows_partial_build(&self, view: Oid) -> bool {
        let mut cache = self.0.lock();
        let lookups = cache.lookups.entry(view).or_default();
        *lookups = (*lookups + 1) % (MAX_PARTIAL_BUILDS + 1);
        *lookups > 0
    }

    /// Caches the contents of a view, unless they alone exceed the size limit.
    pub fn put(&self, view: Oid, environment: Option<Arc<str>>, rows: Batch) {
        // A session can make up any number of environments, of any length.
        let key_bytes = environment.as_ref().map_or(0, |environment| environment.len());
        let (bytes, mut cache) = (rows.memory() + key_bytes, self.0.lock());
        if cache.bytes + bytes > MAX_BYTES {
            cache.views.clear();
            cache.bytes = 0;
        }
        if bytes <= MAX_BYTES && cache.views.insert((view, environment), rows).is_none() {
            cache.bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_sql_types::batch::Column;
    use cairn_sql_types::{Datum, TypeKind};

    #[test]
    fn views_are_cached_per_environment() {
        let rows = |count| {
            let column = Column::repeat(TypeKind::Int8, &Datum::Int8(1), count);
            Batch::new(vec![Arc::new(column)], count)
        };
        let (cache, [ann, bob]) = (SystemViewCache::default(), ["ann", "bob"].map(Arc::<str>::from));
        let count = |view, environment| cache.get(view, environment).map(|rows| rows.rows);
        cache.put(1, None, rows(1));
        cache.put(2, Some(ann.clone()), rows(2));
        assert_eq!([count(1, &ann), count(1, &bob)], [Some(1); 2]);
        assert_eq!([count(2, &ann), count(2, &bob), count(3, &ann)], [Some(2), None, None]);
        cache.put(3, None, rows(MAX_BYTES / 8));
        assert_eq!([count(1, &ann), count(3, &ann)], [None, Some(MAX_BYTES / 8)]);
        cache.put(4, None, rows(MAX_BYTES / 8 + 1));
        assert_eq!(count(4, &ann), None);
        assert!(cache.clone().get(3, &ann).is_none());
    }
}
