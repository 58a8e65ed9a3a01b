//! Subscriptions to logical replication.
//!
//! The definition is part of the database's descriptor. The progress changes with every commit, so
//! it is in system tables, which are neither cached nor backed up.

use std::collections::BTreeMap;

use cairn_sql_types::Oid;

use crate::Descriptor;
pub use crate::proto::{SubscribedTable, SubscriptionDesc, SubscriptionError, SubscriptionState};

/// A subscription with its progress, for the system views.
#[derive(Clone, Debug)]
pub struct SubscriptionEntry {
    pub database: Oid,
    pub database_name: String,
    pub desc: SubscriptionDesc,
    /// The connection string, which only superusers may see. Empty if it cannot be decrypted.
    pub connection: String,
    pub is_enabled: bool,
    pub state: SubscriptionState,
    pub tables: BTreeMap<Oid, SubscribedTable>,
    /// The qualified names of [`SubscriptionState::ignored_tables`].
    pub ignored_tables: Vec<String>,
}

impl Descriptor {
    /// Returns the subscriptions of a database. Other objects have none.
    pub fn subscriptions(&self) -> &[SubscriptionDesc] {
        self.as_database().map_or(&[], |database| &database.subscriptions)
    }
}
