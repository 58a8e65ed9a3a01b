//! The cutover: makes the source read-only, transfers what is left, and ends the migration.

use std::time::Duration;

use cairn_sql_expr::func::quote_literal;
use tokio::time::{Instant, sleep};

use super::connection::Connection;
use super::large_objects::{self, LargeObjects};
use super::verify::require_equal;
use super::{Migration, Phase, report};
use crate::error::{Error, Result};

/// Selects the roles whose own setting overrides the read-only default of the database.
const WRITABLE_ROLES: &str = "SELECT DISTINCT rolname
    FROM pg_db_role_setting s JOIN pg_roles r ON r.oid = setrole, unnest(setconfig) setting
    WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
    AND setting ~* '^default_transaction_read_only=(of|f|n|0)' ORDER BY 1";

/// Clauses that select a row if the database is read-only by default.
pub(super) const READ_ONLY_DATABASE: &str = "FROM pg_db_role_setting, unnest(setconfig) setting
    WHERE setrole = 0 AND setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND setting ~* '^default_transaction_read_only=(on|t|y|1)'";

impl Migration<'_> {
    /// Performs the cutover. If it fails or `interrupt` completes before the switch, the source
    /// accepts writes again and replication continues. With `reverse`, the source follows the
    /// target afterwards.
    pub async fn cutover(&self, reverse: bool, interrupt: impl Future<Output = ()>) -> Result<()> {
        self.lock().await?;
        match self.require_phase().await? {
            Phase::Prepared => {
                return Err(Error::new("replication has not started: run `cairn migrate start`"));
            }
            Phase::Replicating => {}
            Phase::Fenced => self.unfence().await?,
            Phase::Switched => {
                self.unfence_target(&self.target.pid).await?;
                report("the cutover was already complete: point your applications at the target");
                report("warning: the source was not checked for writes after the switch");
                self.clean_up().await?;
                if reverse && !self.has_prepared_reverse().await? {
                    return Err(Error::new(
                        "the source cannot follow the target: the switch was made without --reverse",
                    ));
                }
                return self.start_reverse().await;
            }
        }
        // The slot of an earlier attempt has recorded changes that came from the source.
        self.discard_reverse().await?;
        let Err(error) = self.switch(reverse, interrupt).await else { return Ok(()) };
        if reverse {
            match self.phase().await {
                Ok(Some(Phase::Replicating)) => {
                    if let Err(error) = self.discard_reverse().await {
                        report(format!("warning: {error}; `cairn migrate start` cleans up"));
                    }
                }
                Ok(None) => report(
                    "the source does not follow the target yet: run `start` or `cancel` with --from and --to exchanged",
                ),
                _ => {}
            }
        }
        Err(error)
    }

    async fn switch(&self, reverse: bool, interrupt: impl Future<Output = ()>) -> Result<()> {
        let mut interrupt = std::pin::pin!(interrupt);
        let interrupted = || Error::new("interrupted");
        // These connections may be abandoned in the middle of a statement.
        let worker = Migration::connect(self.options).await?;
        let large_objects = tokio::select! {
            result = worker.prepare_cutover() => result?,
            () = &mut interrupt => return Err(interrupted()),
        };
        if reverse {
            self.prepare_reverse().await?;
        }
        // A source that its administrator has made read-only must stay so if the cutover fails.
        let was_writable = !self.source.exists(READ_ONLY_DATABASE).await?;
        if was_writable {
            self.set_phase(Phase::Fenced).await?;
        }
        let start = Instant::now();
        let fence = format!("ALTER DATABASE {} SET default_transaction_read_only = on", self.source.database);
        self.source.execute(&fence).await?;
        let drained = tokio::select! {
            result = worker.drain(large_objects, reverse, &self.source.pid) => result,
            () = sleep(self.options.max_pause.saturating_sub(start.elapsed())) => Err(self.pause_exceeded()),
            () = &mut interrupt => Err(interrupted()),
        };
        let incomplete = |error: Error| {
            Error::new(format!("{error}; the source may be read-only: run `cairn migrate cutover` again"))
        };
        if let Err(error) = drained {
            if was_writable {
                self.unfence().await.map_err(incomplete)?;
            }
            return Err(error);
        }
        self.set_phase(Phase::Switched).await.map_err(incomplete)?;
        self.unfence_target(&worker.target.pid).await.map_err(incomplete)?;
        report(format!("cutover: writes were paused for {:.2} s", start.elapsed().as_secs_f64()));
        report("the source is read-only: point your applications at the target");
        let finish = async {
            self.clean_up().await?;
            let comparisons = worker.compare_snapshots().await?;
            worker.check_no_late_writes(&comparisons).await?;
            require_equal(&comparisons)
        };
        tokio::select! {
            result = finish => result?,
            () = &mut interrupt => return Err(interrupted()),
        }
        // Only now, because the applied changes would look like late writes to the source.
        self.start_reverse().await?;
        report("the migration is complete");
        Ok(())
    }

    /// Does all that need not wait for the pause. Returns the target's large objects.
    async fn prepare_cutover(&self) -> Result<LargeObjects> {
        let exempt = self.source.column(WRITABLE_ROLES).await?;
        if !exempt.is_empty() {
            return Err(Error::new(format!(
                "the source would stay writable for these roles: {}. Reset their default_transaction_read_only, \
                 and run `cairn migrate start --accept-changes`",
                exempt.join(", ")
            )));
        }
        self.verify().await?;
        self.refresh_views().await?;
        self.sync_large_objects(large_objects::list(&self.target).await?).await?;
        let large_objects = large_objects::list(&self.target).await?;
        self.reduce_lag().await?;
        Ok(large_objects)
    }

    /// Brings the target up to date with a source whose new sessions are read-only. `spared_pid`
    /// is this command's other session on the source.
    async fn drain(&self, large_objects: LargeObjects, reverse: bool, spared_pid: &str) -> Result<()> {
        let fenced_at = self.source.value("SELECT clock_timestamp()").await?;
        terminate_sessions(&self.source, &fenced_at, spared_pid).await?;
        loop {
            tokio::try_join!(self.catch_up(), self.check_unchanged())?;
            // A session that was still starting is not listed at first.
            if !terminate_sessions(&self.source, &fenced_at, spared_pid).await? {
                break;
            }
        }
        if self.source.exists("FROM pg_prepared_xacts WHERE database = current_database()").await? {
            return Err(Error::new("the source has prepared transactions: finish them first"));
        }
        self.copy_sequences().await?;
        self.sync_large_objects(large_objects).await?;
        self.take_snapshots().await?;
        // A late write that reaches the slot is then missing from a snapshot, and so is detected.
        if reverse { self.create_reverse_slot().await } else { Ok(()) }
    }

    /// Makes the source writable again.
    pub(super) async fn unfence(&self) -> Result<()> {
        let reset = format!("ALTER DATABASE {} RESET default_transaction_read_only", self.source.database);
        self.source.execute(&reset).await?;
        // Sessions that began in the meantime would stay read-only.
        let now = self.source.value("SELECT clock_timestamp()").await?;
        if let Err(error) = terminate_sessions(&self.source, &now, &self.source.pid).await {
            report(format!("warning: some sessions stay read-only until they reconnect: {error}"));
        }
        report("the cutover was abandoned; the source accepts writes again");
        self.set_phase(Phase::Replicating).await
    }

    async fn copy_sequences(&self) -> Result<()> {
        let names = self.source.relations("relkind = 'S'").await?;
        let reads: Vec<_> =
            names.iter().map(|name| format!("SELECT last_value, is_called FROM {name}")).collect();
        let positions = self.source.rows::<2>(&reads.join(";")).await?;
        let writes = names.iter().zip(positions).map(|(name, [value, is_called])| {
            format!("SELECT setval({}, '{value}', '{is_called}')", quote_literal(name))
        });
        self.target.execute(&writes.collect::<Vec<_>>().join(";")).await?;
        report(format!("set {} sequences", names.len()));
        Ok(())
    }

    /// Fills the materialized views that have data on the source.
    async fn refresh_views(&self) -> Result<()> {
        let populated = self.source.relations("relkind = 'm' AND relispopulated").await?;
        // Functions in the views may rely on the database's search path.
        let target = Connection::open("target", &self.options.target).await?;
        // The views were created, and so numbered, in the order of their dependencies.
        let views = target
            .column("SELECT c.oid::regclass::text FROM pg_class c WHERE relkind = 'm' ORDER BY c.oid")
            .await?;
        target.execute("RESET search_path; RESET row_security; RESET TimeZone").await?;
        for view in views.iter().filter(|view| populated.contains(view)) {
            target.execute(&format!("REFRESH MATERIALIZED VIEW {view}")).await?;
            report(format!("refreshed {view}"));
        }
        Ok(())
    }
}

/// Ends a database's client sessions that began before a time, and waits until they are gone.
/// Spares the current session and `spared_pid`. Returns whether it found any others.
pub(super) async fn terminate_sessions(side: &Connection, before: &str, spared_pid: &str) -> Result<bool> {
    let sql = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
         WHERE datname = current_database() AND backend_type = 'client backend'
         AND backend_start <= '{before}' AND pid NOT IN (pg_backend_pid(), {spared_pid})
         AND pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active_pid IS NOT NULL)"
    );
    let mut found = false;
    while !side.column(&sql).await?.is_empty() {
        found = true;
        sleep(Duration::from_millis(10)).await;
    }
    Ok(found)
}
