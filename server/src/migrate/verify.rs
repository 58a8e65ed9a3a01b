//! Compares the tables of both sides by checksum.
//!
//! Writes pause only until the target has caught up and each side has taken a snapshot. The scans
//! run afterwards, so the pause does not depend on the size of the tables.

use std::time::Duration;

use cairn_sql_expr::func::quote_literal;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_postgres::error::SqlState;

use super::{Migration, report};
use crate::error::{Error, Result};

/// Limit on one attempt to lock all tables. It is below the default `deadlock_timeout`, so that we
/// give up before an application's transaction becomes a deadlock victim.
const LOCK_TIMEOUT: Duration = Duration::from_millis(700);
const MAX_LOCK_ATTEMPTS: usize = 20;

/// The checksums of one table on both sides.
pub(super) struct Comparison {
    table: String,
    source: String,
    target: String,
}

impl Migration<'_> {
    /// Compares all tables while the source is in use.
    pub async fn verify(&self) -> Result<()> {
        self.require_phase().await?;
        self.check_unchanged().await?;
        self.wait_for_copy().await?;
        self.reduce_lag().await?;
        let holder = Migration::connect(self.options).await?;
        let start = holder.lock_tables().await?;
        let snapshots = async {
            self.catch_up().await?;
            self.take_snapshots().await
        };
        timeout_at(start + self.options.max_pause, snapshots).await.map_err(|_| self.pause_exceeded())??;
        holder.source.execute("ROLLBACK").await?;
        report(format!("verify: writes were paused for {:.2} s", start.elapsed().as_secs_f64()));
        require_equal(&self.compare_snapshots().await?)
    }

    /// Waits for as long as the lag is large and shrinking, to keep the next pause short.
    pub(super) async fn reduce_lag(&self) -> Result<()> {
        let mut previous = Duration::MAX;
        loop {
            let lag = self.catch_up().await?;
            if lag < self.options.max_pause / 4 || lag >= previous {
                return Ok(());
            }
            previous = lag;
        }
    }

    pub(super) fn pause_exceeded(&self) -> Error {
        let limit = self.options.max_pause;
        Error::new(format!("writes would be paused for more than {limit:?}: try again, or raise --max-pause"))
    }

    /// Blocks writes to the source's tables. Returns when the successful attempt began.
    async fn lock_tables(&self) -> Result<Instant> {
        let source = &self.source;
        let mut tables = source.tables().await?;
        // The server releases the locks even if this process hangs.
        let limit = self.options.max_pause.as_millis();
        source.execute(&format!("SET idle_in_transaction_session_timeout = {limit}")).await?;
        if source.is_superuser && !source.is_cairn {
            // Autovacuum yields its lock only after the waiter's deadlock check.
            source.execute("SET deadlock_timeout = '100ms'").await?;
        }
        'attempts: for attempt in 0..MAX_LOCK_ATTEMPTS {
            let start = Instant::now();
            source.execute("BEGIN").await?;
            for (position, table) in tables.iter().enumerate() {
                let left = LOCK_TIMEOUT.saturating_sub(start.elapsed()).as_millis().max(1);
                // Cairn detects a deadlock at once and may abort the application's transaction. So
                // wait while holding locks only if the tables are too busy to be locked otherwise.
                let is_cautious = source.is_cairn && position > 0 && attempt < MAX_LOCK_ATTEMPTS / 2;
                let mode = if is_cautious { "SHARE MODE NOWAIT" } else { "SHARE MODE" };
                let sql = format!("SET LOCAL lock_timeout = {left}; LOCK TABLE ONLY {table} IN {mode}");
                let Err(error) = source.client.batch_execute(&sql).await else { continue };
                let conflicts = [SqlState::LOCK_NOT_AVAILABLE, SqlState::T_R_DEADLOCK_DETECTED];
                if !error.code().is_some_and(|code| conflicts.contains(code)) {
                    return Err(source.error(&error));
                }
                source.execute("ROLLBACK").await?;
                // The application locks this table before one that we held, so do the same.
                tables[..=position].rotate_right(1);
                sleep(LOCK_TIMEOUT).await;
                continue 'attempts;
            }
            return Ok(start);
        }
        Err(Error::new(format!(
            "cannot lock table {} on the source: a long transaction writes to it",
            tables[0]
        )))
    }

    /// Begins a transaction on each side. The source must be paused and the target caught up.
    pub(super) async fn take_snapshots(&self) -> Result<()> {
        // Cairn takes its snapshot lazily, but must have one in order to export it.
        let sql = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT pg_export_snapshot()";
        tokio::try_join!(self.source.execute(sql), self.target.execute(sql)).map(drop)
    }

    /// Compares each table in the open transactions, and ends them.
    pub(super) async fn compare_snapshots(&self) -> Result<Vec<Comparison>> {
        let mut comparisons = Vec::new();
        for table in self.source.tables().await? {
            let sql = self.checksum_query(&table).await?;
            let (source, target) = tokio::try_join!(self.source.value(&sql), self.target.value(&sql))?;
            if source == target {
                report(format!("equal: {table}: {source}"));
            } else {
                report(format!("DIFFERENT: {table}: source {source}; target {target}"));
            }
            comparisons.push(Comparison { table, source, target });
        }
        tokio::try_join!(self.source.execute("COMMIT"), self.target.execute("COMMIT"))?;
        Ok(comparisons)
    }

    /// Fails if the source's tables have changed since the snapshot of the `comparisons`. A client
    /// can override the read-only default, and no statement makes a database strictly read-only.
    pub(super) async fn check_no_late_writes(&self, comparisons: &[Comparison]) -> Result<()> {
        let mut written = Vec::new();
        for table in self.source.tables().await? {
            let checksum = self.source.value(&self.checksum_query(&table).await?).await?;
            if !comparisons.iter().any(|old| old.table == table && old.source == checksum) {
                written.push(table);
            }
        }
        if written.is_empty() {
            return Ok(());
        }
        Err(Error::new(format!(
            "a client wrote to the source after the switch: {}. Stop it, and copy the missing changes to the \
             target yourself",
            written.join(", ")
        )))
    }

    /// Returns a query for the row count and checksum of a table, as one value.
    async fn checksum_query(&self, table: &str) -> Result<String> {
        // The target computes generated columns itself.
        let columns = format!(
            "SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = {}::regclass
             AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum",
            quote_literal(table)
        );
        let columns = self.source.column(&columns).await?.join(", ");
        // A sum needs no order and, unlike XOR, does not cancel duplicate rows.
        let sql = format!(
            "SELECT count(*) || ' rows, checksum ' || left(md5(coalesce(sum(
                 ('x' || left(md5(convert_to(ROW({columns})::text, 'UTF8')), 16))::bit(64)::bigint), 0)::text), 16)
             FROM ONLY {table}"
        );
        Ok(sql)
    }
}

/// Fails, naming the tables, if any checksums differ.
pub(super) fn require_equal(comparisons: &[Comparison]) -> Result<()> {
    let different: Vec<&str> =
        comparisons.iter().filter(|one| one.source != one.target).map(|one| one.table.as_str()).collect();
    match different.is_empty() {
        true => Ok(()),
        false => Err(Error::new(format!("these tables differ: {}", different.join(", ")))),
    }
}
