//! The interface of the `cairn_internal` tables, which read a node's store directly.

use std::sync::Arc;

use cairn_kv::engine::SharedEngine;
use cairn_kv::env::Disk;
use cairn_sql_types::{Datum, Result};
use cairn_txn::Db;

use super::Row;

pub const SCHEMA: &str = "cairn_internal";

/// The store that the views read.
#[derive(Clone)]
pub struct InspectedStore {
    pub engine: SharedEngine,
    /// The disk that holds the Raft log.
    pub log: Arc<dyn Disk>,
    /// The running database; `None` for a stopped store.
    pub live: Option<Arc<Db>>,
}

impl InspectedStore {
    /// Returns the store of a live node.
    pub fn live(db: &Arc<Db>) -> InspectedStore {
        let store = db.store();
        let log = Arc::clone(&store.env().disk);
        InspectedStore { engine: Arc::clone(store.engine()), log, live: Some(Arc::clone(db)) }
    }
}

/// Equality conditions pushed down from the query: column names and required values.
#[derive(Clone, Debug, Default)]
pub struct ColumnFilters(pub Vec<(&'static str, Datum)>);

impl ColumnFilters {
    /// Returns the required value of a text column, if there is one.
    pub fn text(&self, column: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| *name == column).and_then(|(_, value)| value.as_str())
    }
}

/// An iterator over the rows of a view, in batches.
pub trait StoreRows: Send {
    /// Appends the next batch to `rows`. Returns false if no more follow.
    fn next_batch(&mut self, rows: &mut Vec<Row>) -> Result<bool>;
}
