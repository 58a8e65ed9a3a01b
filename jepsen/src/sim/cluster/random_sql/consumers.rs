//! The consumers of the change feed: a continuous backup, and a slot with a subscription.
//!
//! Both run as jobs of the cluster under test, so its faults hit them. The subscription writes to
//! another database. Its rows are sampled together with its position, and the backup is restored to
//! a random time. Each of these states enters the history as a read-only transaction at that
//! timestamp, so the serial replay must reproduce it.

use std::convert::Infallible;

use cairn_kv::Timestamp;
use cairn_kv::env::Clock;
use cairn_kv::sim::EPOCH_MICROS;
use cairn_sql::replication::pgoutput::Lsn;
use cairn_sql_catalog::replication_slot::timestamp_before;
use cairn_txn::txn::SerialPosition;

use super::generate::CONTENTS;
use super::run::{Committed, RandomSql, Step, describe};
use super::scenario::Feature;
use crate::sim::cluster::client::SimConnection;

/// The published tables whose definitions never change.
const STABLE_TABLES: [&str; 4] = ["total", "ticket", "guarded", "document"];

/// The tables that are published only without schema changes, which are not replicated.
const ALTERED_TABLES: [&str; 4] = ["parent", "child", "plain", "parted"];

/// Returns the subscription's position, once that is beyond the initial copies of all tables.
const POSITION: &str = "SELECT applied_lsn FROM cairn_internal.subscriptions
    WHERE (SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel)";

const SAMPLE_INTERVAL_MS: u64 = 400;

/// Virtual time within which the consumers must catch up in a healthy cluster.
const CATCH_UP_TIMEOUT_MS: u64 = 60_000;

/// No timestamp of a healthy cluster is further ahead of the true time.
const MAX_AHEAD_MICROS: u64 = 100_000;

pub struct Consumers<'a> {
    sql: &'a RandomSql,
    tables: Vec<&'static str>,
    /// A time that the backup can restore, in microseconds since the Unix epoch.
    start_micros: u64,
}

impl<'a> Consumers<'a> {
    /// Starts the jobs. `connection` must be to the first node, before any fault is injected.
    pub async fn start(sql: &'a RandomSql, connection: &mut SimConnection) -> Result<Consumers<'a>, String> {
        let mut tables = STABLE_TABLES.to_vec();
        if !sql.scenario.has(Feature::SchemaChanges) {
            tables.extend(ALTERED_TABLES);
        }
        let (list, mut consumers) = (tables.join(", "), Consumers { sql, tables, start_micros: 0 });
        for statement in [
            "BACKUP DATABASE postgres INTO 'archive' WITH (continuous)",
            "CREATE DATABASE subscriber",
            &format!("CREATE PUBLICATION changes FOR TABLE {list} WITH (publish_via_partition_root)"),
            "SELECT FROM pg_create_logical_replication_slot('changes', 'pgoutput')",
        ] {
            consumers.run(connection, statement).await?;
        }
        consumers.start_micros = consumers.latest_micros();
        let definitions = format!(
            "SELECT format('CREATE TABLE %s (%s, PRIMARY KEY (id));', attrelid::regclass,
                string_agg(attname || ' ' || format_type(atttypid, atttypmod), ', ' ORDER BY attnum))
            FROM pg_attribute WHERE attrelid = ANY ('{{{list}}}'::regclass[]) AND attnum > 0 GROUP BY attrelid"
        );
        let schema = consumers.run(connection, &definitions).await?.concat();
        let mut subscriber =
            SimConnection::open_database(&sql.world, 0, "subscriber").ok_or("no connection")?;
        consumers.run(&mut subscriber, &schema).await?;
        let subscribe =
            "CREATE SUBSCRIPTION changes CONNECTION '' PUBLICATION changes WITH (create_slot = false)";
        consumers.run(&mut subscriber, subscribe).await?;
        Ok(consumers)
    }

    /// Records the subscribed rows periodically. If the seed has made segments small, also takes
    /// incremental backups, from one of which the restore then starts.
    pub async fn sample_periodically(&self) -> Infallible {
        let world = &self.sql.world;
        let takes_backups = cairn_kv::probe::limit("SEGMENT_BYTES", 0_u64) > 0;
        loop {
            world.sleep(SAMPLE_INTERVAL_MS).await;
            self.sample(0).await;
            if takes_backups
                && let Some(node) = world.choose_serving()
                && let Some(mut connection) = SimConnection::open_database(world, node, "postgres")
            {
                // A fault or an unfinished backup can make it fail.
                let _ = connection.query_text("BACKUP DATABASE postgres INTO 'archive'").await;
            }
        }
    }

    /// Records the subscribed rows once they have all commits, and the rows of a restore. The
    /// cluster must be healthy, and the history complete.
    pub async fn finish(&self, connection: &mut SimConnection) -> Result<(), String> {
        let (world, end_micros) = (&self.sql.world, self.latest_micros());
        let deadline = world.now_ms() + CATCH_UP_TIMEOUT_MS;
        while self.sample(end_micros).await.is_none() {
            if world.now_ms() > deadline {
                let status = self.run(connection, "TABLE cairn_internal.subscriptions; SHOW JOBS").await?;
                return Err(format!("the subscription does not catch up: {status:?}"));
            }
            world.sleep(SAMPLE_INTERVAL_MS).await;
        }
        let micros = self.choose_restore_time();
        let time = format!(
            "SELECT timestamptz '2026-01-01 UTC' + interval '{} microseconds'",
            micros - EPOCH_MICROS
        );
        let time = self.run(connection, &time).await?.concat();
        while !self.is_restorable(connection, &time).await? {
            if world.now_ms() > deadline {
                return Err(format!("the archive does not reach {time}"));
            }
            world.sleep(SAMPLE_INTERVAL_MS).await;
        }
        let restore = "RESTORE DATABASE postgres FROM 'archive' AS OF SYSTEM TIME";
        self.run(connection, &format!("{restore} '{time}' WITH (new_name = 'restored')")).await?;
        while world.now_ms() < deadline + CATCH_UP_TIMEOUT_MS {
            if let Some(mut restored) = self.begin("restored").await
                && let Some(steps) = read(&mut restored, CONTENTS.to_vec(), "restored").await
            {
                self.record(Timestamp::from_micros(micros), steps);
                return Ok(());
            }
            world.sleep(SAMPLE_INTERVAL_MS).await;
        }
        Err("the restored database cannot be read".into())
    }

    /// Returns whether the archive, which lags behind the commits, has reached `time`.
    async fn is_restorable(&self, connection: &mut SimConnection, time: &str) -> Result<bool, String> {
        let backups = self.run(connection, "SHOW BACKUPS IN 'archive'").await?;
        // The last column is `restorable_until`. ISO 8601 times in UTC sort as text.
        let mut ends = backups.iter().filter_map(|backup| backup.rsplit('|').next());
        Ok(ends.any(|end| end != "NULL" && end >= time))
    }

    /// Records the subscribed rows, unless a fault prevents that or the subscription has not
    /// reached `min_micros`.
    async fn sample(&self, min_micros: u64) -> Option<()> {
        let mut connection = self.begin("subscriber").await?;
        let lsn: Lsn = connection.query_text(POSITION).await.ok()?.0.first()?.parse().ok()?;
        let ts = Some(timestamp_before(lsn.0)).filter(|ts| ts.micros() >= min_micros)?;
        let mut queries = CONTENTS.to_vec();
        queries.retain(|sql| sql.rsplit(' ').next().is_some_and(|table| self.tables.contains(&table)));
        self.record(ts, read(&mut connection, queries, "subscribed").await?);
        Some(())
    }

    /// Returns a time shortly after a random transaction. No transaction has the same microsecond,
    /// which is the precision of a restore.
    fn choose_restore_time(&self) -> u64 {
        let history = self.sql.history.lock();
        let mut times: Vec<u64> = history.committed.iter().map(|txn| txn.position.ts.micros()).collect();
        times.retain(|micros| history.unknown_from.is_none_or(|unknown| *micros < unknown.micros()));
        times.push(self.start_micros);
        let rng = &self.sql.world.rng;
        // A later time depends on more of the archive.
        let mut micros = self.start_micros.max(*rng.choose(&times)).max(*rng.choose(&times));
        while times.contains(&micros) {
            micros += 1;
        }
        micros
    }

    fn latest_micros(&self) -> u64 {
        self.sql.world.harness.clock.wall_micros() + MAX_AHEAD_MICROS
    }

    fn record(&self, ts: Timestamp, steps: Vec<Step>) {
        let position = SerialPosition { ts, is_read_only: true };
        self.sql.history.lock().committed.push(Committed { session: 0, position, steps });
    }

    async fn begin(&self, database: &str) -> Option<SimConnection> {
        let world = &self.sql.world;
        let mut connection = SimConnection::open_database(world, world.choose_serving()?, database)?;
        connection.query_text("BEGIN ISOLATION LEVEL REPEATABLE READ").await.ok()?;
        Some(connection)
    }

    /// Runs a statement that must succeed, and returns its rows.
    async fn run(&self, connection: &mut SimConnection, sql: &str) -> Result<Vec<String>, String> {
        match self.sql.execute_when_idle(connection, sql).await? {
            Ok((rows, _)) => Ok(rows),
            failed => Err(format!("{sql}: {}", describe(&failed))),
        }
    }
}

/// Runs `queries` and commits. `label` names the rows in the report of a difference.
async fn read(connection: &mut SimConnection, queries: Vec<&str>, label: &str) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    for sql in queries {
        steps.push((format!("{sql} /* the {label} rows */"), Ok(connection.query_text(sql).await.ok()?)));
    }
    connection.query_text("COMMIT").await.ok().map(|_| steps)
}
