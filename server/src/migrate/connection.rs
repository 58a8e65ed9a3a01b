//! A SQL connection to one side of a migration. Values travel as text.

use cairn_kv::boxed;
use tokio_postgres::{Client, SimpleQueryMessage};

use super::Dsn;
use crate::error::{Error, Result};

/// Labels the command's sessions in `pg_stat_activity`. Any other client can use the same name.
pub const APPLICATION_NAME: &str = "cairn migrate";

/// Overrides the defaults of the role and the database, so that both sides print values alike, no
/// policy hides rows, and no user's function hides a built-in one.
const SETTINGS: &str = "SELECT pg_catalog.set_config('search_path', '', false);
    SET default_transaction_read_only = off; SET default_transaction_isolation = 'read committed';
    SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0; SET idle_session_timeout = 0;
    SET row_security = off; SET check_function_bodies = off; SET standard_conforming_strings = on;
    SET TimeZone = 'UTC'; SET DateStyle = 'ISO, MDY'; SET IntervalStyle = postgres;
    SET extra_float_digits = 3; SET bytea_output = hex; SET lc_monetary = 'C'";

pub struct Connection {
    /// "source" or "target".
    side: &'static str,
    pub client: Client,
    /// The process ID of the session.
    pub pid: String,
    pub is_cairn: bool,
    pub is_superuser: bool,
    /// The quoted name of the database.
    pub database: String,
}

impl Connection {
    #[boxed]
    pub async fn open(side: &'static str, dsn: &Dsn) -> Result<Connection> {
        let client = dsn.connect().await;
        let client = client.map_err(|error| Error::new(format!("cannot connect to the {side}: {error}")))?;
        let mut new = Connection {
            side,
            client,
            pid: String::new(),
            is_cairn: false,
            is_superuser: false,
            database: String::new(),
        };
        new.execute(SETTINGS).await?;
        new.pid = new.value("SELECT pg_backend_pid()").await?;
        new.is_cairn = new.value("SELECT version()").await?.contains("Cairn");
        new.is_superuser = new.value("SHOW is_superuser").await? == "on";
        new.database = new.value("SELECT quote_ident(current_database())").await?;
        if new.is_superuser {
            // Event triggers would record our statements in tables, on one side only.
            new.execute("SET session_replication_role = replica").await?;
        }
        Ok(new)
    }

    pub async fn execute(&self, sql: &str) -> Result<()> {
        self.client.batch_execute(sql).await.map_err(|error| self.error(&error))
    }

    /// Returns the first `N` columns of each row. NULL becomes an empty string.
    pub async fn rows<const N: usize>(&self, sql: &str) -> Result<Vec<[String; N]>> {
        let messages = self.client.simple_query(sql).await.map_err(|error| self.error(&error))?;
        let rows = messages.into_iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => {
                Some(std::array::from_fn(|n| row.get(n).unwrap_or_default().to_owned()))
            }
            _ => None,
        });
        Ok(rows.collect())
    }

    pub async fn column(&self, sql: &str) -> Result<Vec<String>> {
        Ok(self.rows::<1>(sql).await?.into_iter().map(|[value]| value).collect())
    }

    /// Returns a single value, or an empty string if there is no row.
    pub async fn value(&self, sql: &str) -> Result<String> {
        Ok(self.column(sql).await?.pop().unwrap_or_default())
    }

    /// Returns whether `SELECT 1` followed by `clauses` returns a row.
    pub async fn exists(&self, clauses: &str) -> Result<bool> {
        Ok(self.value(&format!("SELECT 1 {clauses}")).await? == "1")
    }

    /// Returns the quoted names of the user's relations that satisfy a condition on `pg_class c`.
    /// `cron.job_timer` is omitted, because only Cairn has it, and derives it from `cron.job`.
    pub async fn relations(&self, condition: &str) -> Result<Vec<String>> {
        self.column(&format!(
            "SELECT format('%I.%I', nspname, relname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
             WHERE nspname !~ '^(pg_|(information_schema|cairn_internal|cairn_migration)$)' AND ({condition})
                 AND NOT (nspname = 'cron' AND relname = 'job_timer')
             ORDER BY nspname, relname"
        ))
        .await
    }

    /// Returns the tables that store rows, including partitions.
    pub async fn tables(&self) -> Result<Vec<String>> {
        self.relations("relkind = 'r'").await
    }

    /// Converts an error. The result omits the statement, which can contain a password.
    pub fn error(&self, error: &tokio_postgres::Error) -> Error {
        Error::new(format!("{}: {}", self.side, describe(error)))
    }
}

pub fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(error), _) => error.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}
