//! Creates and removes the publication, the slot, the subscription and the recorded state.

use std::time::Duration;

use cairn_sql_expr::func::quote_literal;

use super::check::fail_on;
use super::connection::Connection;
use super::cutover::READ_ONLY_DATABASE;
use super::{Migration, Options, Phase, large_objects, object_name, report, slot};
use crate::error::{Error, Result};

impl Migration<'_> {
    /// Starts or resumes replication. With `accept_changes`, the user asserts that the target has
    /// the changes that were made to the source's definitions.
    pub async fn start(&self, accept_changes: bool) -> Result<()> {
        self.lock().await?;
        match self.phase().await? {
            None => self.create_schema().await?,
            Some(phase @ (Phase::Prepared | Phase::Replicating)) => {
                self.discard_reverse().await?;
                self.check_no_loop().await?;
                if phase == Phase::Prepared {
                    self.check_slot().await?;
                    self.set_phase(Phase::Replicating).await?;
                }
                fail_on(&[self.table_problems().await?, self.missing_relations().await?].concat())?;
                if !accept_changes {
                    self.check_unchanged().await?;
                }
                report("resuming the migration");
            }
            Some(Phase::Fenced | Phase::Switched) => {
                return Err(Error::new("a cutover was interrupted: run `cairn migrate cutover` again"));
            }
        }
        // Read these before listing the tables, so that a table created in between is detected.
        let accepted = if accept_changes { Some(self.definitions().await?) } else { None };
        let name = &self.name;
        if self.target.exists(&self.subscription()).await? {
            // A new slot or publication would silently miss changes.
            self.check_slot().await?;
            self.target.execute(&format!("ALTER SUBSCRIPTION {name} ENABLE")).await?;
            if accept_changes {
                self.publish_tables().await?;
                self.target.execute(&format!("ALTER SUBSCRIPTION {name} REFRESH PUBLICATION")).await?;
            }
        } else if let Err(error) = self.subscribe().await {
            // Leave no slot without a consumer.
            if !self.target.exists(&self.subscription()).await? {
                clean_source(&self.source, name).await?;
            }
            return Err(error);
        }
        if let Some(definitions) = accepted {
            self.record_definitions(&definitions).await?;
        }
        self.sync_large_objects(large_objects::list(&self.target).await?).await?;
        self.target.execute("SELECT pg_advisory_unlock_all()").await
    }

    /// Commits the definitions together with the state.
    async fn create_schema(&self) -> Result<()> {
        let definitions = self.try_definitions().await?;
        self.clear_extension_tables().await?;
        self.set_phase(Phase::Replicating).await?;
        self.record_definitions(&definitions).await?;
        self.target.execute("COMMIT").await?;
        report("created the roles and the schema");
        Ok(())
    }

    /// Removes the rows that the scripts of extensions have just inserted on the target. The source
    /// has its own version of them, which is copied.
    async fn clear_extension_tables(&self) -> Result<()> {
        let is_member = "relkind = 'r'
            AND c.oid IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')";
        for table in self.source.relations(is_member).await? {
            self.target.execute(&format!("DELETE FROM ONLY {table}")).await?;
        }
        Ok(())
    }

    /// Creates the tables of the state. Call it before the source's default privileges are copied,
    /// because they could let other roles change the phase.
    pub(super) async fn create_state(&self) -> Result<()> {
        let state = format!(
            "CREATE SCHEMA cairn_migration;
             CREATE TABLE cairn_migration.state (name text PRIMARY KEY, phase text);
             CREATE TABLE cairn_migration.definitions (label text, hash text);
             INSERT INTO cairn_migration.state VALUES ('{}')",
            self.name
        );
        self.target.execute(&state).await
    }

    async fn subscribe(&self) -> Result<()> {
        let name = &self.name;
        // An interrupted attempt may have left both. The publication must be older than the slot.
        clean_source(&self.source, name).await?;
        self.source.execute(&format!("CREATE PUBLICATION {name}")).await?;
        self.publish_tables().await?;
        report(format!("creating slot {name}, which waits for the source's open transactions"));
        self.source
            .execute(&format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')"))
            .await?;
        self.create_subscription(true).await
    }

    /// Creates the subscription without a slot. Unless it `copies` the tables, it is disabled.
    pub(super) async fn create_subscription(&self, copies: bool) -> Result<()> {
        let name = &self.name;
        let publisher = self.options.publisher.as_ref().unwrap_or(&self.options.source);
        let sql = format!(
            "CREATE SUBSCRIPTION {name} CONNECTION {} PUBLICATION {name}
             WITH (create_slot = false, disable_on_error = true, copy_data = {copies}, enabled = {copies})",
            quote_literal(publisher.with_password())
        );
        self.target.execute(&sql).await
    }

    /// Lists the tables, because FOR ALL TABLES would break updates of a new table without a key.
    pub(super) async fn publish_tables(&self) -> Result<()> {
        let tables = self.source.tables().await?.join(", ONLY ");
        if tables.is_empty() {
            return Ok(());
        }
        let sql =
            format!("SET LOCAL lock_timeout = '5s'; ALTER PUBLICATION {} SET TABLE ONLY {tables}", self.name);
        self.source.execute(&sql).await
    }

    /// Ends a migration. If the target is unreachable or does not have the migration, this cleans
    /// up the source only with `force`, because the slot may belong to another target.
    pub async fn cancel(options: &Options, force: bool) -> Result<()> {
        let migration = match Migration::connect(options).await {
            Ok(migration) => migration,
            Err(error) => {
                let source = Connection::open("source", &options.source).await?;
                cancel_on_source(&source, &error.to_string(), force).await?;
                report("cancel again if the target becomes reachable");
                return if force { Ok(()) } else { Err(error) };
            }
        };
        migration.lock().await?;
        match migration.phase().await? {
            None => return cancel_on_source(&migration.source, "the target has no migration", force).await,
            Some(Phase::Fenced) => migration.unfence().await?,
            Some(Phase::Switched) => migration.unfence_target(&migration.target.pid).await?,
            Some(Phase::Prepared | Phase::Replicating) => {}
        }
        migration.discard_reverse().await?;
        migration.clean_up().await
    }

    /// Stops the running statements. If this process had started a migration, cancels it.
    pub async fn interrupt(self) -> Result<()> {
        let options = self.options;
        let fresh = Migration::connect(options).await;
        if let Ok(fresh) = &fresh {
            // A server does not notice a closed connection while a statement waits.
            for (old, new) in [(&self.source, &fresh.source), (&self.target, &fresh.target)] {
                let sql = format!(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                     WHERE pid = {} AND application_name = current_setting('application_name')",
                    old.pid
                );
                new.execute(&sql).await?;
            }
            if fresh.phase().await?.is_none() {
                return Ok(());
            }
        }
        Migration::cancel(options, true).await
    }

    /// Removes everything but the copied database. The state goes last, so this can be repeated.
    pub(super) async fn clean_up(&self) -> Result<()> {
        let name = &self.name;
        let drop = format!("DROP SUBSCRIPTION IF EXISTS {name}");
        // The plain form also drops the slots of unfinished copies, but fails if the slot is gone.
        if self.target.execute(&drop).await.is_err() {
            self.target.execute(&format!("ALTER SUBSCRIPTION {name} DISABLE")).await?;
            self.target.execute(&format!("ALTER SUBSCRIPTION {name} SET (slot_name = NONE)")).await?;
            self.target.execute(&drop).await?;
        }
        clean_source(&self.source, name).await?;
        self.target.execute("DROP SCHEMA IF EXISTS cairn_migration CASCADE").await?;
        report("removed the subscription, the slot and the publication");
        Ok(())
    }
}

/// Cancels a migration whose phase is unknown for the given `reason`.
async fn cancel_on_source(source: &Connection, reason: &str, force: bool) -> Result<()> {
    // The source must stay read-only if applications have switched, which only the target records.
    if source.exists(READ_ONLY_DATABASE).await? {
        report(format!(
            "warning: the source is read-only, possibly from a cutover. Unless applications have switched to \
             the target, run `SET default_transaction_read_only = off` and then `ALTER DATABASE {} RESET \
             default_transaction_read_only` on the source, and reconnect its clients",
            source.database
        ));
    }
    let name = object_name(source).await?;
    let objects = format!("{} UNION SELECT 1 FROM pg_publication WHERE pubname = '{name}'", slot(&name));
    if !source.exists(&objects).await? {
        report("the source has no migration");
        return Ok(());
    }
    if !force {
        return Err(Error::new(format!(
            "{reason}; nothing was changed. Check --to, or add --force if the target is lost"
        )));
    }
    clean_source(source, &name).await?;
    report(format!("{reason}; removed only the slot and the publication"));
    Ok(())
}

/// Drops the slot and the publication. Fails if a subscriber still uses the slot after 5 s.
async fn clean_source(source: &Connection, name: &str) -> Result<()> {
    for _ in 0..50 {
        if !source.exists(&format!("{} AND active", slot(name))).await? {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    if source.exists(&slot(name)).await? {
        source.execute(&format!("SELECT pg_drop_replication_slot('{name}')")).await?;
    }
    source.execute(&format!("DROP PUBLICATION IF EXISTS {name}")).await
}
