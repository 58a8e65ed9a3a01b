//! Subscriptions to logical replication.
//!
//! The definition is part of the database's descriptor. The progress changes with every commit, so
//! it is in system tables, which are neither cached nor backed up.

use std::collections::BTreeMap;

use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Oid, SqlError, SqlState};

pub use crate::proto::{SubscribedTable, SubscriptionDesc, SubscriptionError, SubscriptionState};
use crate::{Descriptor, TableDesc};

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

impl SubscriptionDesc {
    /// Explains why the subscription is paused, if it is.
    pub fn paused_error(&self, state: SqlState) -> Option<SqlError> {
        let reason = self.pause_reason.as_deref()?;
        let hint = format!("To resume it, use ALTER SUBSCRIPTION {} ENABLE.", quote_identifier(&self.name));
        Some(
            SqlError::new(state, format!("subscription \"{}\" is paused", self.name))
                .detail(reason)
                .hint(hint),
        )
    }
}

impl TableDesc {
    /// Returns whether applying a change can evaluate anything that the table's owner has chosen.
    pub fn has_replica_code(&self) -> bool {
        self.has_code_as_partition() || self.columns.iter().any(|column| column.default.is_some())
    }

    /// Like [`TableDesc::has_replica_code`], for a change that is routed from a partitioned table
    /// and so has that table's defaults.
    pub fn has_code_as_partition(&self) -> bool {
        self.is_partitioned()
            || !self.checks.is_empty()
            || self.triggers.iter().any(|trigger| trigger.enabled.fires(true))
            || self.indexes.iter().any(|index| index.expressions().next().is_some())
            || self.columns.iter().any(|column| column.generated.is_some())
    }
}
