//! Reports the progress of replication, and waits for it.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Migration, Phase, report, slot};
use crate::error::{Error, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Time between two comparisons of the definitions, each of which runs `pg_dump`.
const DEFINITIONS_INTERVAL: Duration = Duration::from_secs(30);

impl Migration<'_> {
    /// Prints the progress once. Fails if the migration needs attention.
    pub async fn status(&self) -> Result<()> {
        if self.require_phase().await? != Phase::Replicating {
            report("a cutover is running or was interrupted");
        }
        self.report_progress().await?;
        self.check_replication().await?;
        self.check_unchanged().await
    }

    /// Waits for the copy and, unless `detach`, reports progress until the migration ends.
    /// Reconnects if a server restarts.
    pub async fn follow(&mut self, detach: bool) -> Result<()> {
        loop {
            let Err(error) = self.watch(detach).await else { return Ok(()) };
            if self.source.execute("").await.is_ok() && self.target.execute("").await.is_ok() {
                // Another process may be removing the subscription. Wait for it to finish.
                if self.lock().await.is_err() && self.phase().await?.is_some() {
                    continue;
                }
                if self.phase().await?.is_none() {
                    report("the migration has ended");
                    return Ok(());
                }
                report("the source retains WAL until you resume or cancel the migration");
                return Err(error);
            }
            report(format!("{error}; reconnecting"));
            sleep(REPORT_INTERVAL).await;
            if let Ok(fresh) = Migration::connect(self.options).await {
                *self = fresh;
            }
        }
    }

    async fn watch(&self, detach: bool) -> Result<()> {
        self.wait_for_copy().await?;
        report("the target has caught up; run `cairn migrate cutover` when you are ready");
        if detach {
            return Ok(());
        }
        loop {
            self.check_unchanged().await?;
            let next_check = Instant::now() + DEFINITIONS_INTERVAL;
            while Instant::now() < next_check {
                sleep(REPORT_INTERVAL).await;
                let lag = self.catch_up().await?.as_secs_f64();
                report(format!("following: caught up in {lag:.1} s{}", self.retained_wal().await?));
            }
        }
    }

    /// Waits until all tables are copied and the target has caught up once.
    pub(super) async fn wait_for_copy(&self) -> Result<()> {
        let mut next_report = Instant::now();
        let mut next_check = next_report + DEFINITIONS_INTERVAL;
        while self.target.exists(&format!("{} AND srsubstate <> 'r'", self.subscribed_tables())).await? {
            self.poll(&mut next_report).await?;
            if Instant::now() >= next_check {
                self.check_unchanged().await?;
                next_check = Instant::now() + DEFINITIONS_INTERVAL;
            }
            sleep(4 * POLL_INTERVAL).await;
        }
        self.catch_up().await?;
        self.report_progress().await
    }

    /// Waits until the target has durably applied all that the source has committed so far.
    /// Returns how long that took.
    pub(super) async fn catch_up(&self) -> Result<Duration> {
        let start = Instant::now();
        let position = match self.source.is_cairn {
            true => "SELECT pg_current_wal_lsn()",
            // Only the insert position covers asynchronous commits. Taking a transaction ID adds a
            // commit record after it, so the stream passes it even if the server is idle.
            false => "SELECT pg_current_wal_insert_lsn(), txid_current()",
        };
        let position = self.source.value(position).await?;
        let confirmed = format!("{} AND confirmed_flush_lsn >= '{position}'", slot(&self.name));
        let mut next_report = start + REPORT_INTERVAL;
        loop {
            self.poll(&mut next_report).await?;
            if self.source.exists(&confirmed).await? {
                return Ok(start.elapsed());
            }
        }
    }

    async fn poll(&self, next_report: &mut Instant) -> Result<()> {
        self.check_replication().await?;
        if Instant::now() >= *next_report {
            self.report_progress().await?;
            *next_report = Instant::now() + REPORT_INTERVAL;
        }
        sleep(POLL_INTERVAL).await;
        Ok(())
    }

    pub(super) async fn check_slot(&self) -> Result<()> {
        let name = &self.name;
        let usable = format!(
            "{} AND wal_status <> 'lost' AND EXISTS (SELECT FROM pg_publication WHERE pubname = '{name}')",
            slot(name)
        );
        if self.source.exists(&usable).await? {
            return Ok(());
        }
        Err(Error::new(format!(
            "the source has lost the slot or publication {name}: cancel, and start again with an empty target"
        )))
    }

    async fn check_replication(&self) -> Result<()> {
        let is_enabled = self.target.value(&format!("SELECT subenabled {}", self.subscription())).await?;
        if is_enabled.is_empty() {
            return Err(Error::new("the target has no subscription: run `cairn migrate start`"));
        }
        self.check_slot().await?;
        if is_enabled == "t" {
            return Ok(());
        }
        let cause = self.last_error().await?.unwrap_or_else(|| "see the target's log".into());
        Err(Error::new(format!(
            "replication is paused: {cause}\nRemove the cause, then run `cairn migrate start`"
        )))
    }

    /// Returns the subscription's unresolved error. PostgreSQL only logs it.
    async fn last_error(&self) -> Result<Option<String>> {
        if !self.target.is_cairn {
            return Ok(None);
        }
        let sql = format!(
            "SELECT concat_ws(chr(10), error_message, error_detail, error_hint) FROM cairn_internal.subscriptions
             WHERE name = '{}' AND database = current_database() AND error_message IS NOT NULL",
            self.name
        );
        Ok(self.target.column(&sql).await?.pop())
    }

    async fn report_progress(&self) -> Result<()> {
        let sql = format!("SELECT srrelid::regclass, srsubstate {}", self.subscribed_tables());
        let tables = self.target.rows::<2>(&sql).await?;
        let copied = tables.iter().filter(|[_, state]| !matches!(state.as_str(), "i" | "d")).count();
        let mut line = format!("copied {copied} of {} tables", tables.len());
        for [table, _] in tables.iter().filter(|[_, state]| state == "d") {
            line += &format!("; copying {table}");
        }
        let copier = if self.source.is_cairn { &self.target } else { &self.source };
        if copied < tables.len() && !copier.is_cairn {
            let rows = "SELECT ' (' || sum(tuples_processed) || ' rows so far)' FROM pg_stat_progress_copy
                JOIN pg_stat_activity a USING (pid)
                WHERE a.datname = current_database() AND backend_type <> 'client backend'";
            line += &copier.value(rows).await?;
        }
        line += &self.retained_wal().await?;
        line.extend(self.last_error().await?.map(|error| format!("; last error: {error}")));
        report(line);
        Ok(())
    }

    /// Returns a clause for a progress line. It is empty for Cairn, whose positions are not bytes.
    async fn retained_wal(&self) -> Result<String> {
        if self.source.is_cairn {
            return Ok(String::new());
        }
        let sql = format!(
            "SELECT '; the source retains ' || pg_size_pretty(pg_current_wal_lsn() - restart_lsn) || ' of WAL' {}",
            slot(&self.name)
        );
        self.source.value(&sql).await
    }

    fn subscribed_tables(&self) -> String {
        format!("FROM pg_subscription_rel WHERE srsubid = (SELECT oid {})", self.subscription())
    }
}
