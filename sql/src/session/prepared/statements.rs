//! The registry of a session's prepared statements, and its `pg_prepared_statements` view.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use cairn_sql_catalog::system::PreparedEntry;
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::portal::Prepared;

/// Prepared statements by name. The unnamed statement has the empty name. Clones share the same
/// map.
#[derive(Clone, Default)]
pub struct PreparedStatements(Arc<Mutex<HashMap<String, Arc<Prepared>>>>);

/// Metadata of a named prepared statement, for `pg_prepared_statements`.
#[derive(Debug)]
pub struct PreparedInfo {
    /// The query string that the client sent.
    pub text: Arc<str>,
    /// True if prepared by PREPARE, false if by a Parse message.
    pub from_sql: bool,
    /// Microseconds since 2000-01-01.
    pub prepared_at: i64,
    /// Number of executions with the generic plan.
    pub generic: AtomicI64,
    /// Number of executions with a custom plan.
    pub custom: AtomicI64,
}

impl PreparedInfo {
    pub fn new(text: Arc<str>, from_sql: bool, prepared_at: i64) -> PreparedInfo {
        PreparedInfo { text, from_sql, prepared_at, generic: AtomicI64::new(0), custom: AtomicI64::new(0) }
    }
}

impl PreparedStatements {
    pub fn get(&self, name: &str) -> Option<Arc<Prepared>> {
        self.0.lock().get(name).cloned()
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.lock().contains_key(name)
    }

    pub fn put(&self, name: String, prepared: Arc<Prepared>) {
        self.0.lock().insert(name, prepared);
    }

    /// Replaces `old` with `new`, if `old` is still registered.
    pub fn replace(&self, old: &Arc<Prepared>, new: &Arc<Prepared>) {
        if let Some(stored) = self.0.lock().values_mut().find(|stored| Arc::ptr_eq(stored, old)) {
            *stored = new.clone();
        }
    }

    /// Confirms the inferred types of all statements planned at `version`, which is known to be
    /// current.
    pub fn confirm(&self, version: u64) {
        for prepared in self.0.lock().values() {
            if prepared.compiled.lock().as_ref().is_some_and(|(_, compiled)| compiled.version == version) {
                prepared.inferred.confirm();
            }
        }
    }

    /// Removes a statement. Returns false if it did not exist.
    pub fn remove(&self, name: &str) -> bool {
        self.0.lock().remove(name).is_some()
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// Returns the named statements, for `pg_prepared_statements`.
    pub fn entries(&self) -> Vec<PreparedEntry> {
        let all = self.0.lock();
        let entry = |(name, prepared): (&String, &Arc<Prepared>)| {
            let origin = prepared.origin.as_ref()?;
            Some(PreparedEntry {
                name: name.clone(),
                statement: crate::redact::statement(&origin.text).into_owned(),
                prepared: origin.prepared_at,
                parameters: prepared.types.iter().map(|ty| ty.oid()).collect(),
                results: prepared.columns.as_ref().map(|all| all.iter().map(|own| own.ty.oid()).collect()),
                from_sql: origin.from_sql,
                generic_plans: origin.generic.load(Ordering::Relaxed),
                custom_plans: origin.custom.load(Ordering::Relaxed),
            })
        };
        let mut entries: Vec<PreparedEntry> = all.iter().filter_map(entry).collect();
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        entries
    }
}
