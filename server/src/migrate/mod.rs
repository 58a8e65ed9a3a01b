//! `cairn migrate`: moves a live database between servers that have PostgreSQL's logical
//! replication. Either side can be PostgreSQL or Cairn. See `docs/design/migration.md`.
//!
//! The command holds no state and moves no rows itself. The target's subscription copies and
//! follows the tables, and a schema in the target records the progress, so every action can be
//! repeated after a crash.

mod check;
mod connection;
mod cutover;
mod dsn;
mod follow;
mod large_objects;
mod reverse;
mod roles;
mod schema;
mod setup;
mod verify;
mod workload;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use self::connection::Connection;
pub(crate) use self::connection::describe as describe_client_error;
pub use self::dsn::Dsn;
use crate::error::{Error, Result};

/// Key of the advisory lock that serializes the actions on one target.
const LOCK_KEY: i64 = i64::from_be_bytes(*b"cairnmig");

/// Clauses that select a row if a database is the target of a migration.
const STATE_SCHEMA: &str = "FROM pg_namespace WHERE nspname = 'cairn_migration'";

pub struct Options {
    pub source: Dsn,
    pub target: Dsn,
    /// The source as the target reaches it, if that differs from `source`.
    pub publisher: Option<Dsn>,
    /// The target as the source reaches it, if that differs from `target`.
    pub reverse_publisher: Option<Dsn>,
    pub pg_dump: PathBuf,
    /// Labels of the definitions to leave out, and of the bodies and statements not to check.
    pub skip: Vec<String>,
    /// Longest time for which the source's writes are paused.
    pub max_pause: Duration,
}

/// A connection to each side of a migration.
pub struct Migration<'a> {
    options: &'a Options,
    source: Connection,
    target: Connection,
    /// Name of the publication, the slot and the subscription.
    name: String,
}

/// The progress that the target records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// A cutover in the opposite direction has set up this migration, but has not started it.
    Prepared,
    /// The target has the roles and the schema.
    Replicating,
    /// A cutover has begun, so the source may be read-only.
    Fenced,
    /// The target has all data and may have clients. Only the cleanup remains.
    Switched,
}

impl<'a> Migration<'a> {
    pub async fn connect(options: &'a Options) -> Result<Migration<'a>> {
        let source = Connection::open("source", &options.source).await?;
        let target = Connection::open("target", &options.target).await?;
        let name = object_name(&source).await?;
        Ok(Migration { options, source, target, name })
    }

    /// Returns the phase, or `None` if the target has no migration.
    async fn phase(&self) -> Result<Option<Phase>> {
        if !self.target.exists(STATE_SCHEMA).await? {
            return Ok(None);
        }
        let found = self
            .target
            .column(&format!("SELECT phase FROM cairn_migration.state WHERE name = '{}'", self.name))
            .await?;
        let mut phases = [Phase::Prepared, Phase::Replicating, Phase::Fenced, Phase::Switched].into_iter();
        let phase = phases.find(|phase| found == [format!("{phase:?}")]);
        phase.map(Some).ok_or_else(|| Error::new("the target has a migration from another source"))
    }

    async fn set_phase(&self, phase: Phase) -> Result<()> {
        self.target.execute(&format!("UPDATE cairn_migration.state SET phase = '{phase:?}'")).await
    }

    async fn require_phase(&self) -> Result<Phase> {
        if let Some(phase) = self.phase().await? {
            return Ok(phase);
        }
        Err(Error::new(match self.source.exists(STATE_SCHEMA).await? {
            true => {
                "the target has no migration, but the source has one. After `cutover --reverse`, even an \
                 interrupted one, run `cairn migrate start --detach` with --from and --to exchanged"
            }
            false => "the target has no migration: run `cairn migrate start`",
        }))
    }

    /// Excludes other actions that change the migration, until `self` is dropped.
    async fn lock(&self) -> Result<()> {
        let sql =
            format!("SET lock_timeout = '10s'; SELECT pg_advisory_lock({LOCK_KEY}); RESET lock_timeout");
        let locked = self.target.execute(&sql).await;
        locked.map_err(|error| {
            Error::new(format!("another `cairn migrate` is working on the target ({error})"))
        })
    }

    /// Returns the FROM and WHERE clauses that select the subscription on the target.
    fn subscription(&self) -> String {
        format!(
            "FROM pg_subscription WHERE subname = '{}' \
             AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())",
            self.name
        )
    }
}

/// Derives the name from the source alone, so that it can be cleaned up if the target is lost.
async fn object_name(source: &Connection) -> Result<String> {
    source.value("SELECT 'cairn_migrate_' || oid FROM pg_database WHERE datname = current_database()").await
}

/// Returns the FROM and WHERE clauses that select a slot on the source.
fn slot(name: &str) -> String {
    format!("FROM pg_replication_slots WHERE slot_name = '{name}'")
}

/// Prints a line. A closed pipe must not stop a cutover halfway.
fn report(line: impl AsRef<str>) {
    let _ = writeln!(std::io::stdout(), "{}", line.as_ref());
}
