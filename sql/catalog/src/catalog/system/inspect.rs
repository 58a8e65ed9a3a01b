//! The interface of the `cairn_internal` tables, which read a node's store directly.

use std::sync::Arc;

use cairn_kv::engine::SharedEngine;
use cairn_kv::seam::Disk;
use cairn_txn::Db;

use super::Row;
use crate::Result;
use crate::types::Datum;

/// The schema of these tables.
pub const SCHEMA: &str = "cairn_internal";

/// The store that is looked into.
#[derive(Clone)]
pub struct Inspected {
    /// Its engine.
    pub engine: SharedEngine,
    /// Its log.
    pub log: Arc<dyn Disk>,
    /// What serves it, where that is more than looked at.
    pub live: Option<Arc<Db>>,
}

impl Inspected {
    /// The store of a live node.
    pub fn live(db: &Arc<Db>) -> Inspected {
        let store = db.store();
        let log = Arc::clone(&store.env().disk);
        Inspected { engine: Arc::clone(store.engine()), log, live: Some(Arc::clone(db)) }
    }
}

/// What a query says of the rows that it wants: columns and the values they must have.
#[derive(Clone, Debug, Default)]
pub struct Wanted(pub Vec<(&'static str, Datum)>);

impl Wanted {
    /// The text that a column must have.
    pub fn text(&self, column: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| *name == column).and_then(|(_, value)| value.as_str())
    }
}

/// Rows on their way.
pub trait StoreRows: Send {
    /// Appends some; false: there are no more.
    fn more(&mut self, rows: &mut Vec<Row>) -> Result<bool>;
}
