//! A session's prepared statements.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use hashbrown::HashMap;
use parking_lot::Mutex;

use super::portal::Prepared;
use crate::catalog::system::PreparedEntry;

/// Prepared statements by name, that without a name under an empty one. Clones share them.
#[derive(Clone, Default)]
pub struct Statements(Arc<Mutex<HashMap<String, Arc<Prepared>>>>);

/// How a statement was prepared, and how it was run.
#[derive(Debug)]
pub struct Origin {
    /// What the client has sent.
    pub text: Arc<str>,
    /// By PREPARE, not by a message of its own.
    pub by_sql: bool,
    /// When, in microseconds since 2000.
    pub at: i64,
    /// Runs of the plan for all values.
    pub generic: AtomicI64,
    /// Runs of plans for their values.
    pub custom: AtomicI64,
}

impl Origin {
    /// Of a statement that is being prepared.
    pub fn new(text: Arc<str>, by_sql: bool, at: i64) -> Origin {
        Origin { text, by_sql, at, generic: AtomicI64::new(0), custom: AtomicI64::new(0) }
    }
}

impl Statements {
    /// A statement.
    pub fn get(&self, name: &str) -> Option<Arc<Prepared>> {
        self.0.lock().get(name).cloned()
    }

    /// Whether there is one of this name.
    pub fn has(&self, name: &str) -> bool {
        self.0.lock().contains_key(name)
    }

    /// Keeps one.
    pub fn put(&self, name: String, prepared: Arc<Prepared>) {
        self.0.lock().insert(name, prepared);
    }

    /// Keeps one in the place of another, if that is still there.
    pub fn replace(&self, old: &Arc<Prepared>, new: &Arc<Prepared>) {
        if let Some(kept) = self.0.lock().values_mut().find(|kept| Arc::ptr_eq(kept, old)) {
            *kept = new.clone();
        }
    }

    /// A version of the catalog is known to be current: the types are right that plans by it have.
    pub fn confirm(&self, version: u64) {
        for prepared in self.0.lock().values() {
            if prepared.compiled.lock().as_ref().is_some_and(|(_, compiled)| compiled.version == version) {
                prepared.inferred.confirm();
            }
        }
    }

    /// Forgets one; false: there was none.
    pub fn remove(&self, name: &str) -> bool {
        self.0.lock().remove(name).is_some()
    }

    /// Forgets all.
    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// Those with names, for `pg_prepared_statements`.
    pub fn shown(&self) -> Vec<PreparedEntry> {
        let all = self.0.lock();
        let entry = |(name, prepared): (&String, &Arc<Prepared>)| {
            let origin = prepared.origin.as_ref()?;
            Some(PreparedEntry {
                name: name.clone(),
                statement: origin.text.to_string(),
                prepared: origin.at,
                parameters: prepared.types.iter().map(|ty| ty.oid()).collect(),
                by_sql: origin.by_sql,
                generic_plans: origin.generic.load(Ordering::Relaxed),
                custom_plans: origin.custom.load(Ordering::Relaxed),
            })
        };
        let mut entries: Vec<PreparedEntry> = all.iter().filter_map(entry).collect();
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        entries
    }
}
