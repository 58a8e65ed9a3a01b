//! Pauses row TTL, subscriptions and `pg_cron` when a schema change would let them do what nobody
//! has asked for.

use std::collections::BTreeSet;

use cairn_kv::boxed;
use cairn_sql_catalog::role::Role;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::store::scan_all;
use cairn_sql_catalog::{Catalog, Descriptor, ReferentialAction, TableDesc};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;

impl Ddl<'_> {
    /// Validates the TTL parameters of a table that is about to be stored, and adapts them to the
    /// change.
    pub(crate) fn check_row_ttl(&mut self, table: &mut TableDesc) -> Result<()> {
        match self.catalog().table(table.id) {
            Some(old) => {
                table.follow_ttl_column(old);
                if old.owner != table.owner {
                    self.pause_row_ttl(table, "Its triggers would run with the privileges of the new owner.");
                }
            }
            None if self.extension.is_some() => {}
            // The foreign keys and triggers that protect rows come last.
            None if self.is_restoring() => {
                self.pause_row_ttl(table, "A dump is being restored: check_function_bodies is off.");
            }
            None => {}
        }
        table.row_ttl().map(drop)
    }

    /// Returns whether a dump is probably being restored. pg_dump and pg_restore turn this setting
    /// off, because objects arrive before those that they need.
    pub(crate) fn is_restoring(&self) -> bool {
        self.eval.session.setting("check_function_bodies").as_deref() == Some("off")
    }

    /// Pauses the subscriptions, and the TTL of other tables, that would run the code of `object`
    /// with more privileges once it has passed to `new_owner`.
    #[boxed]
    pub(crate) async fn pause_jobs_that_use(&mut self, object: &Descriptor, new_owner: Oid) -> Result<()> {
        let catalog = self.catalog();
        if catalog.has_privs_of_role(object.owner, new_owner) {
            return Ok(());
        }
        let mut tables = users_of(&catalog, object.id);
        // The old owner may have named the object in the body of any trigger that it could write.
        if object.as_routine().is_some() || object.as_table().is_some_and(|table| table.is_view()) {
            let is_writable = |table: &TableDesc| catalog.has_privs_of_role(object.owner, table.owner);
            for table in catalog.tables().filter(|table| !table.triggers.is_empty() && is_writable(table)) {
                tables.append(&mut users_of(&catalog, table.id));
            }
        }
        let reason =
            format!("It can run code of {} \"{}\", whose owner changes.", object.kind_noun(), object.name);
        if object.as_table().is_none_or(|table| table.is_view() || table.has_replica_code()) {
            self.pause_subscriptions(&tables, &reason).await?;
        }
        for id in tables.into_iter().filter(|id| *id != object.id) {
            if catalog.table(id).is_some_and(|table| table.has_active_row_ttl())
                && let Some(table) = self.lock(id).await?
            {
                let mut table = TableDesc::clone(&table);
                self.pause_row_ttl(&mut table, &reason);
                self.put(table).await?;
            }
        }
        Ok(())
    }

    /// Makes the subscriptions to any of `tables` wait until a superuser enables them again.
    async fn pause_subscriptions(&mut self, tables: &BTreeSet<Oid>, reason: &str) -> Result<()> {
        if self.catalog().get(self.database).is_none_or(|database| database.subscriptions().is_empty()) {
            return Ok(());
        }
        let mut affected = BTreeSet::new();
        for (row, _) in scan_all(self.txn, ids::SUBSCRIBED_TABLES).await? {
            let (subscription, table) = ((row >> 32) as Oid, row as Oid);
            // A worker checks for the pause when it locks the table.
            if tables.contains(&table) && self.lock(table).await?.is_some() {
                affected.insert(subscription);
            }
        }
        if affected.is_empty() {
            return Ok(());
        }
        let mut all = self.lock_subscriptions().await?;
        for desc in all.iter_mut().filter(|desc| affected.contains(&desc.id) && desc.pause_reason.is_none()) {
            desc.pause_reason = Some(reason.to_owned());
            self.notices.extend(desc.paused_error(SqlState::WARNING));
        }
        self.put_subscriptions(all).await
    }

    /// Fails with 22023 if a table other than `cron.job` gets `cron_paused`.
    pub(crate) fn check_cron_option(&self, table: &TableDesc) -> Result<()> {
        let catalog = self.catalog();
        let was_paused = catalog.table(table.id).is_some_and(|old| old.is_cron_paused());
        if table.is_cron_paused() && !was_paused && !catalog.is_cron_job_table(table) {
            let message = "parameter \"cron_paused\" applies only to the table cron.job";
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        }
        Ok(())
    }

    /// Pauses a copy of `cron.job`. Its rows name the original database, where they may still run.
    pub(crate) fn pause_cron(&mut self, copy: &mut Descriptor, reason: &str) {
        copy.as_table_mut().into_iter().for_each(TableDesc::pause_cron);
        let warning = SqlError::new(SqlState::WARNING, "the jobs of pg_cron are paused").detail(reason);
        self.notices.push(warning.hint("To resume them, use ALTER TABLE cron.job RESET (cron_paused)."));
    }

    /// Warns if a role that loses LOGIN has tables whose rows now stop expiring.
    pub(crate) fn warn_of_disabled_owner(&mut self, role: &Role) {
        if self.cluster_catalog().tables().any(|table| table.owner == role.id && table.has_active_row_ttl()) {
            let message =
                format!("row TTL of the tables of role \"{}\" is paused until it can log in", role.name);
            self.notice(SqlState::WARNING, message);
        }
    }

    fn pause_row_ttl(&mut self, table: &mut TableDesc, reason: &str) {
        if table.has_active_row_ttl() && table.pause_row_ttl() {
            let message = format!("row TTL of table \"{}\" is paused", table.name);
            let warning = SqlError::new(SqlState::WARNING, message).detail(reason);
            self.notices.push(warning.hint("To resume it, use ALTER TABLE ... RESET (ttl_paused)."));
        }
    }
}

/// Returns `object` and those through which a write can reach it: by their definitions, their
/// partitions, or the actions of foreign keys.
fn users_of(catalog: &Catalog, object: Oid) -> BTreeSet<Oid> {
    let (mut found, mut pending) = (BTreeSet::new(), vec![object]);
    while let Some(id) = pending.pop() {
        if !found.insert(id) {
            continue;
        }
        let Some(table) = catalog.table(id).filter(|table| table.has_rows()) else {
            pending.extend(catalog.possible_dependents(id));
            continue;
        };
        let changes_rows =
            |action| !matches!(action, ReferentialAction::NoAction | ReferentialAction::Restrict);
        for key in
            table.foreign_keys.iter().filter(|key| changes_rows(key.on_delete) || changes_rows(key.on_update))
        {
            pending.push(key.table);
            pending.extend(catalog.descendants(key.table));
        }
        pending.extend(table.partition_of());
    }
    found
}
