//! Reverse replication: a cutover leaves a migration in the opposite direction, which needs no
//! copy. Going back is the cutover of that migration.
//!
//! Its slot is created while both sides are equal and neither has writers. Its subscription is
//! enabled only once the forward one is gone, so no change can travel in a loop.

use cairn_kv::boxed;

use super::check::fail_on;
use super::connection::Connection;
use super::cutover::terminate_sessions;
use super::{Dsn, Migration, Options, Phase, STATE_SCHEMA, object_name, report, slot};
use crate::error::{Error, Result};

/// Selects a REVOKE for each role that default privileges have given access to the state.
const REVOCATIONS: &str = "SELECT DISTINCT 'REVOKE ALL ON SCHEMA cairn_migration FROM '
        || CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
    FROM pg_namespace, aclexplode(nspacl) WHERE nspname = 'cairn_migration' AND grantee <> nspowner";

impl Migration<'_> {
    /// Creates all of the reverse migration but its slot, which would record the changes that the
    /// target still applies.
    #[boxed]
    pub(super) async fn prepare_reverse(&self) -> Result<()> {
        let options = self.options.reversed()?;
        let back = Migration::connect_reversed(&options).await?;
        let mut problems = back.table_problems().await?;
        problems.extend(back.missing_relations().await?);
        // The last would send the tables of the state to other subscribers.
        for (side, clauses, need) in [
            (
                &self.target,
                "WHERE current_setting('wal_level') <> 'logical'",
                "wal_level = logical on the target",
            ),
            (&self.source, "WHERE current_setting('is_superuser') = 'off'", "a superuser on the source"),
            (
                &self.source,
                "FROM pg_publication WHERE puballtables",
                "a source without FOR ALL TABLES publications",
            ),
        ] {
            if side.exists(clauses).await? {
                problems.push(format!("--reverse needs {need}"));
            }
        }
        if back.source.exists(&slot(&back.name)).await? {
            problems.push(format!("the target already has slot {}", back.name));
        }
        fail_on(&problems)?;
        let definitions = back.definitions().await?;
        back.target.execute("BEGIN").await?;
        back.create_state().await?;
        back.target.execute("CREATE TABLE cairn_migration.read_only_target ()").await?;
        let revocations = back.target.column(REVOCATIONS).await?.join(";");
        back.target.execute(&revocations).await?;
        back.set_phase(Phase::Prepared).await?;
        back.record_definitions(&definitions).await?;
        back.target.execute("COMMIT").await?;
        back.source.execute(&format!("CREATE PUBLICATION {}", back.name)).await?;
        back.publish_tables().await?;
        // This connects, so an unreachable target is noticed before the pause.
        back.create_subscription(false).await
    }

    /// Creates the slot on the target, which must have applied all changes of a read-only source.
    pub(super) async fn create_reverse_slot(&self) -> Result<()> {
        let target = Connection::open("target", &self.options.target).await?;
        let (name, limit) = (object_name(&target).await?, self.options.max_pause.as_millis());
        target.execute(&format!("SET statement_timeout = {limit}")).await?;
        target.execute(&format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')")).await
    }

    /// Starts the reverse migration, if one is prepared. This migration must have been cleaned up.
    #[boxed]
    pub(super) async fn start_reverse(&self) -> Result<()> {
        if !self.has_prepared_reverse().await? {
            return Ok(());
        }
        let options = self.options.reversed()?;
        let back = Migration::connect_reversed(&options).await?;
        back.lock().await?;
        back.check_slot().await?;
        back.set_phase(Phase::Replicating).await?;
        back.target.execute(&format!("ALTER SUBSCRIPTION {} ENABLE", back.name)).await?;
        report(
            "the source follows the target. With --from and --to exchanged, `cutover` goes back and `cancel` ends this",
        );
        Ok(())
    }

    /// Removes the reverse migration of a cutover that has not switched, if there is one.
    #[boxed]
    pub(super) async fn discard_reverse(&self) -> Result<()> {
        if !self.has_prepared_reverse().await? {
            return Ok(());
        }
        report("discarding the preparations for reverse replication");
        let options = self.options.reversed()?;
        let back = Migration::connect_reversed(&options).await?;
        // The creation of the slot may still be waiting for a transaction.
        let creator = format!("SELECT pg_terminate_backend(active_pid) {}", slot(&back.name));
        back.source.execute(&creator).await?;
        back.clean_up().await
    }

    /// Makes the target writable, if it was the source of an earlier cutover. Ends its sessions,
    /// which would stay read-only, except `spared_pid`.
    pub(super) async fn unfence_target(&self, spared_pid: &str) -> Result<()> {
        let target = &self.target;
        if !target.exists("WHERE to_regclass('cairn_migration.read_only_target') IS NOT NULL").await? {
            return Ok(());
        }
        target
            .execute(&format!("ALTER DATABASE {} RESET default_transaction_read_only", target.database))
            .await?;
        let now = target.value("SELECT clock_timestamp()").await?;
        terminate_sessions(target, &now, spared_pid).await?;
        target.execute("DROP TABLE cairn_migration.read_only_target").await
    }

    /// Fails if the source is the target of a migration, whose changes could come back to it.
    pub(super) async fn check_no_loop(&self) -> Result<()> {
        match self.source.exists(STATE_SCHEMA).await? {
            true => Err(Error::new(
                "the source is the target of another migration: finish or cancel that one first",
            )),
            false => Ok(()),
        }
    }

    pub(super) async fn has_prepared_reverse(&self) -> Result<bool> {
        // Another role could have created the schema, to have us run the code of a view.
        let trusted = format!("{STATE_SCHEMA} AND nspowner IN (SELECT oid FROM pg_roles WHERE rolsuper)");
        if !self.source.exists(&trusted).await? {
            return Ok(false);
        }
        let (name, phase) = (object_name(&self.target).await?, Phase::Prepared);
        self.source
            .exists(&format!("FROM cairn_migration.state WHERE name = '{name}' AND phase = '{phase:?}'"))
            .await
    }

    /// Like [`Migration::connect`], but errors name the sides as on the command line.
    async fn connect_reversed(options: &Options) -> Result<Migration<'_>> {
        let source = Connection::open("target", &options.source).await?;
        let target = Connection::open("source", &options.target).await?;
        let name = object_name(&source).await?;
        Ok(Migration { options, source, target, name })
    }
}

impl Options {
    fn reversed(&self) -> Result<Options> {
        let copy = |dsn: &Dsn| Dsn::parse("--reverse", dsn.with_password());
        Ok(Options {
            source: copy(&self.target)?,
            target: copy(&self.source)?,
            publisher: self.reverse_publisher.as_ref().map(copy).transpose()?,
            reverse_publisher: None,
            pg_dump: self.pg_dump.clone(),
            skip: Vec::new(),
            max_pause: self.max_pause,
        })
    }
}
