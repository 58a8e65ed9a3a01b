//! Stores the definitions of subscriptions. The session layer interprets their statements, because
//! those also involve jobs and the publisher.

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::subscription::SubscriptionDesc;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{DatabaseDesc, Descriptor};
use cairn_sql_parser::ast::RoleName;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;

impl Ddl<'_> {
    /// Locks the current database and returns its subscriptions.
    #[boxed]
    pub async fn lock_subscriptions(&mut self) -> Result<Vec<SubscriptionDesc>> {
        let database = self.lock_as(self.database, Descriptor::as_database).await?.ok_or_else(|| {
            SqlError::new(SqlState::INVALID_CATALOG_NAME, "the database was dropped concurrently")
        })?;
        Ok(database.subscriptions.clone())
    }

    /// Replaces the result of [`Ddl::lock_subscriptions`].
    #[boxed]
    pub async fn put_subscriptions(&mut self, subscriptions: Vec<SubscriptionDesc>) -> Result<()> {
        let catalog = self.catalog();
        let database = catalog.database_by_id(self.database).expect("the database is locked");
        self.put_object(DatabaseDesc { subscriptions, ..DatabaseDesc::clone(database) }).await
    }

    /// Resolves the new owner of the subscription `name`. Fails with 42501 unless both it and the
    /// current role are superusers.
    pub fn subscription_owner(&self, name: &str, owner: &RoleName) -> Result<Oid> {
        let owner = self.resolve_role(owner)?;
        if owner.is_superuser && self.acting.current.is_superuser {
            return Ok(owner.id);
        }
        Err(permission_denied(format!("permission denied to change owner of subscription \"{name}\""))
            .hint("The owner of a subscription must be a superuser."))
    }

    /// Executes REASSIGN OWNED for the subscriptions of the current database.
    pub(crate) async fn reassign_subscriptions(&mut self, from: &[Oid], to: &RoleName) -> Result<()> {
        let catalog = self.catalog();
        let existing = catalog.get(self.database).map_or(&[][..], Descriptor::subscriptions);
        let Some(first) = existing.iter().find(|desc| from.contains(&desc.owner)) else { return Ok(()) };
        let owner = self.subscription_owner(&first.name, to)?;
        let mut all = self.lock_subscriptions().await?;
        all.iter_mut().filter(|desc| from.contains(&desc.owner)).for_each(|desc| desc.owner = owner);
        self.put_subscriptions(all).await
    }
}

/// Fails with 55006 if a database has subscriptions. Dropping it would abandon their slots.
pub(crate) fn check_no_subscriptions(database: &DatabaseDesc) -> Result<()> {
    let detail = match database.subscriptions.len() {
        0 => return Ok(()),
        1 => "There is 1 subscription.".to_owned(),
        count => format!("There are {count} subscriptions."),
    };
    let message = format!("database \"{}\" is being used by logical replication subscription", database.name);
    Err(SqlError::new(SqlState::OBJECT_IN_USE, message).detail(detail))
}
