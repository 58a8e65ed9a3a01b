//! Rows of system views that are kept with the catalog that they follow from.
//!
//! Tools ask for the same views all the time, and join them with one another, or look into one for each row of another: a
//! view is made once for each version of the catalog, as columns, and read like any table after that. What follows from a
//! session's role, search path or formats, too, is kept for those that have the same ones. What changes by itself is not.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::batch::Batch;
use crate::types::Oid;

/// Most that is kept: where there is more, all goes, and is made again where it is asked for.
const MOST_BYTES: usize = 32 << 20;

/// Views by OID and environment, without one where all see the same. A copy of the catalog has none, as it is about to change.
#[derive(Debug, Default)]
pub struct KeptViews(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    bytes: usize,
    statistics_generation: u64,
    views: BTreeMap<(Oid, Option<Arc<str>>), Batch>,
}

impl Clone for KeptViews {
    fn clone(&self) -> KeptViews {
        KeptViews::default()
    }
}

impl KeptViews {
    /// Discards the views if automatic statistics have changed, which leaves the catalog version as it is.
    pub fn advance(&self, statistics_generation: u64) {
        let mut kept = self.0.lock();
        if kept.statistics_generation < statistics_generation {
            *kept = Kept { statistics_generation, ..Kept::default() };
        }
    }

    /// All columns of a view.
    pub fn get(&self, view: Oid, environment: &Arc<str>) -> Option<Batch> {
        let views = &self.0.lock().views;
        let for_all = views.get(&(view, None));
        for_all.or_else(|| views.get(&(view, Some(environment.clone())))).cloned()
    }

    /// Keeps them.
    pub fn put(&self, view: Oid, environment: Option<Arc<str>>, rows: Batch) {
        let (bytes, mut kept) = (rows.memory(), self.0.lock());
        if kept.bytes + bytes > MOST_BYTES {
            kept.views.clear();
            kept.bytes = 0;
        }
        if bytes <= MOST_BYTES && kept.views.insert((view, environment), rows).is_none() {
            kept.bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::Column;
    use crate::types::{Datum, TypeKind};

    #[test]
    fn views_are_kept_for_who_sees_the_same() {
        let rows = |count| {
            let column = Column::repeat(TypeKind::Int8, &Datum::Int8(1), count);
            Batch::new(vec![Arc::new(column)], count)
        };
        let (kept, [ann, bob]) = (KeptViews::default(), ["ann", "bob"].map(Arc::<str>::from));
        let count = |view, who| kept.get(view, who).map(|rows| rows.rows);
        kept.put(1, None, rows(1));
        kept.put(2, Some(ann.clone()), rows(2));
        assert_eq!([count(1, &ann), count(1, &bob)], [Some(1); 2]);
        assert_eq!([count(2, &ann), count(2, &bob), count(3, &ann)], [Some(2), None, None]);
        kept.put(3, None, rows(MOST_BYTES / 8));
        assert_eq!([count(1, &ann), count(3, &ann)], [None, Some(MOST_BYTES / 8)]);
        kept.put(4, None, rows(MOST_BYTES / 8 + 1));
        assert_eq!(count(4, &ann), None);
        assert!(kept.clone().get(3, &ann).is_none());
    }
}
