//! The queries and replication commands that a subscriber sends to its publisher.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::Runtime;
use cairn_sql_catalog::descriptor::subscription::SubscriptionDesc;
use cairn_sql_types::{Datum, TextContext, TypeKind, parse_text};
use cairn_txn::{CancelToken, unless_canceled};

use super::{PublisherConnection, decrypt_connection, identifier_list, only, protocol_violation, quoted};
use crate::jobs::{env, job_env};
use crate::replication::pgoutput::{Frame, Lsn};
use crate::session::SqlNode;
use crate::{Result, SqlError, SqlState};

/// Makes values unambiguous and lets a copy take its time. Without `row_security`, a policy causes
/// an error instead of an incomplete copy.
const SETUP: &str = "SET search_path = ''; SET datestyle = ISO; SET intervalstyle = postgres; \
    SET extra_float_digits = 3; SET standard_conforming_strings = on; SET row_security = off; \
    SET statement_timeout = 0; SET lock_timeout = 0; SET idle_in_transaction_session_timeout = 0";

/// A former worker holds the slot until its next heartbeat, so a new one waits for up to 3 s.
const SLOT_RETRIES: u32 = 30;
const SLOT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a failed statement tries to drop the slot that it has created.
const UNDO_TIMEOUT: Duration = Duration::from_secs(5);

/// A schema and a table on the publisher.
pub type TableName = (String, String);

/// What a subscription's publications together publish of one table.
pub struct PublishedTable {
    columns: Vec<String>,
    /// An SQL condition, or `None` for all rows.
    filter: Option<String>,
}

/// A connection for one subscription. Its requests fail with 57014 once `cancel` is set.
pub struct Publisher {
    connection: Box<dyn PublisherConnection>,
    publications: Vec<String>,
    major_version: u32,
    cancel: CancelToken,
    runtime: Arc<dyn Runtime>,
}

impl Publisher {
    /// Connects. Fails with 0A000 if the publisher is older than PostgreSQL 15.
    pub async fn connect(node: &SqlNode, desc: &SubscriptionDesc, cancel: &CancelToken) -> Result<Publisher> {
        let address = decrypt_connection(node, &desc.connection).ok_or_else(|| {
            let message = format!("the connection string of subscription \"{}\" was not restored", desc.name);
            SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
                .hint("Use ALTER SUBSCRIPTION ... CONNECTION.")
        })?;
        let connector = job_env(node)?.publisher(&address)?;
        let mut publisher = Publisher {
            connection: unless_canceled(cancel, connector.connect(&desc.name)).await??,
            publications: desc.publications.clone(),
            major_version: 0,
            cancel: cancel.clone(),
            runtime: env(node).runtime.clone(),
        };
        publisher.execute(SETUP).await?;
        let [version] = publisher.query_one("SHOW server_version_num").await?;
        publisher.major_version = version.parse::<u32>().unwrap_or(0) / 10_000;
        match publisher.major_version {
            ..15 => return Err(SqlError::unsupported("a publisher older than PostgreSQL 15")),
            15 | 16 => {}
            17.. => publisher.execute("SET transaction_timeout = 0").await?,
        }
        Ok(publisher)
    }

    /// Returns the subscription's publications that do not exist.
    pub async fn missing_publications(&mut self) -> Result<Vec<String>> {
        let existing = self.query::<1>("SELECT pubname FROM pg_catalog.pg_publication").await?.concat();
        Ok(self.publications.iter().filter(|name| !existing.contains(name)).cloned().collect())
    }

    /// Returns the published tables. Fails with 0A000 if two column lists for a table differ.
    pub async fn tables(&mut self) -> Result<BTreeMap<TableName, PublishedTable>> {
        let names: Vec<String> = self.publications.iter().map(|name| literal(name)).collect();
        let sql = format!(
            "SELECT schemaname, tablename, attnames, rowfilter FROM pg_catalog.pg_publication_tables \
             WHERE pubname IN ({})",
            names.join(", ")
        );
        let mut tables = BTreeMap::<TableName, PublishedTable>::new();
        for [schema, name, columns, filter] in self.query(&sql).await? {
            let (name, columns) = ((schema, name), parse_names(&columns)?);
            let mut filter = (!filter.is_empty()).then(|| format!("({filter})"));
            if let Some(other) = tables.remove(&name) {
                if other.columns != columns {
                    let (schema, name) = name;
                    let message = format!(
                        "cannot use different column lists for table \"{schema}.{name}\" in different publications"
                    );
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
                filter = filter.zip(other.filter).map(|(a, b)| format!("{a} OR {b}"));
            }
            tables.insert(name, PublishedTable { columns, filter });
        }
        if self.publications.len() > 1 {
            // One publication may list a partition, and another its root. The root's copy and
            // changes then include those of the partition.
            let parents = self.partition_parents().await?;
            for (partition, parent) in &parents {
                let ancestors = std::iter::successors(Some(parent), |table| parents.get(*table));
                if ancestors.take(parents.len()).any(|ancestor| tables.contains_key(ancestor)) {
                    tables.remove(partition);
                }
            }
        }
        Ok(tables)
    }

    pub async fn create_slot(&mut self, slot: &str) -> Result<()> {
        self.execute(&format!(
            "CREATE_REPLICATION_SLOT {} LOGICAL pgoutput (SNAPSHOT 'nothing')",
            quoted(slot)
        ))
        .await
    }

    /// Drops a slot as soon as it is unused.
    pub async fn drop_slot(&mut self, slot: &str) -> Result<()> {
        self.execute(&format!("DROP_REPLICATION_SLOT {} WAIT", quoted(slot))).await
    }

    /// Tries to drop a slot even if the statement was canceled. Returns whether it succeeded.
    pub async fn undo_create_slot(&mut self, slot: &str) -> bool {
        self.cancel = CancelToken::default();
        let runtime = self.runtime.clone();
        tokio::select! {
            biased;
            dropped = self.drop_slot(slot) => dropped.is_ok(),
            () = runtime.sleep(UNDO_TIMEOUT) => false,
        }
    }

    pub(super) async fn system_id(&mut self) -> Result<String> {
        self.query_one("IDENTIFY_SYSTEM").await.map(|[id]| id)
    }

    /// Returns the position below which a slot has discarded its changes.
    pub(super) async fn confirmed_lsn(&mut self, slot: &str) -> Result<Lsn> {
        let sql = "SELECT confirmed_flush_lsn FROM pg_catalog.pg_replication_slots WHERE slot_name =";
        let [lsn] = self.query(&format!("{sql} {}", literal(slot))).await?.pop().ok_or_else(|| {
            let message = format!("replication slot \"{slot}\" does not exist on the publisher");
            SqlError::new(SqlState::UNDEFINED_OBJECT, message)
        })?;
        lsn.parse()
    }

    /// Begins a transaction that sees exactly the commits below the returned position. It and the
    /// temporary slot last until the connection closes.
    pub(super) async fn begin_snapshot(&mut self, slot: &str) -> Result<Lsn> {
        self.execute("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ").await?;
        let sql =
            format!("CREATE_REPLICATION_SLOT {} TEMPORARY LOGICAL pgoutput (SNAPSHOT 'use')", quoted(slot));
        let [_, lsn] = self.query_one(&sql).await?;
        lsn.parse()
    }

    /// Takes an ACCESS SHARE lock. Unlike LOCK TABLE, this works with privileges on columns.
    pub(super) async fn lock_table(&mut self, name: &TableName) -> Result<()> {
        self.execute(&format!("SELECT FROM {} LIMIT 0", quoted_table(name))).await
    }

    /// Starts a COPY of the published rows in text format, and returns its columns.
    pub(super) async fn start_copy(
        &mut self,
        name: &TableName,
        table: &PublishedTable,
    ) -> Result<Vec<String>> {
        let name = quoted_table(name);
        let sql = format!(
            "SELECT relkind, ARRAY(SELECT attname FROM pg_catalog.pg_attribute \
             WHERE attrelid = c.oid AND attgenerated <> '') \
             FROM pg_catalog.pg_class c WHERE c.oid = {}::pg_catalog.regclass",
            literal(&name)
        );
        let [kind, generated] = self.query_one(&sql).await?;
        let (mut columns, generated) = (table.columns.clone(), parse_names(&generated)?);
        if self.major_version < 18 {
            // These versions may list generated columns, but never send them.
            columns.retain(|column| !generated.contains(column));
        }
        let (list, only) = (identifier_list(&columns), only(kind == "p"));
        let filter = table.filter.as_deref().unwrap_or("true");
        self.execute(&format!("COPY (SELECT {list} FROM {only}{name} WHERE {filter}) TO STDOUT")).await?;
        Ok(columns)
    }

    /// Starts the stream of the transactions that commit at or after `from`.
    pub(super) async fn start_replication(&mut self, slot: &str, from: Lsn, is_binary: bool) -> Result<()> {
        let names: Vec<String> = self.publications.iter().map(|name| quoted(name)).collect();
        let sql = format!(
            "START_REPLICATION SLOT {} LOGICAL {from} (proto_version '1', publication_names {}, binary '{is_binary}')",
            quoted(slot),
            literal(&names.join(","))
        );
        for _ in 0..SLOT_RETRIES {
            match self.execute(&sql).await {
                Err(error) if error.state() == SqlState::OBJECT_IN_USE => {
                    self.runtime.sleep(SLOT_RETRY_DELAY).await
                }
                outcome => return outcome,
            }
        }
        self.execute(&sql).await
    }

    /// See [`PublisherConnection::receive`]. Lets this thread use the memory to apply the result.
    pub(super) async fn receive(&mut self) -> Result<Vec<Bytes>> {
        let messages = unless_canceled(&self.cancel, self.connection.receive()).await??;
        let bytes = messages.iter().map(Bytes::len).sum();
        cairn_sql_types::memory::raise_allowance(crate::replication::memory_for_changes(bytes));
        Ok(messages)
    }

    /// Lets the publisher discard the transactions below `lsn`.
    pub(super) async fn acknowledge(&mut self, lsn: Lsn, time: i64, reply_requested: bool) -> Result<()> {
        let mut frame = Vec::new();
        Frame::StatusUpdate { written: lsn, flushed: lsn, applied: lsn, time, reply_requested }
            .encode(&mut frame);
        unless_canceled(&self.cancel, self.connection.send(&frame)).await?
    }

    async fn partition_parents(&mut self) -> Result<BTreeMap<TableName, TableName>> {
        let sql = "SELECT cn.nspname, c.relname, pn.nspname, p.relname FROM pg_catalog.pg_inherits \
            JOIN pg_catalog.pg_class c ON c.oid = inhrelid JOIN pg_catalog.pg_namespace cn ON cn.oid = c.relnamespace \
            JOIN pg_catalog.pg_class p ON p.oid = inhparent JOIN pg_catalog.pg_namespace pn ON pn.oid = p.relnamespace \
            WHERE p.relkind = 'p'";
        Ok(self.query(sql).await?.into_iter().map(|[a, b, c, d]| ((a, b), (c, d))).collect())
    }

    async fn execute(&mut self, sql: &str) -> Result<()> {
        self.query::<0>(sql).await.map(drop)
    }

    async fn query_one<const N: usize>(&mut self, sql: &str) -> Result<[String; N]> {
        self.query(sql).await?.pop().ok_or_else(|| protocol_violation("an empty result"))
    }

    /// Returns the first `N` columns of a query, with empty strings for NULL.
    async fn query<const N: usize>(&mut self, sql: &str) -> Result<Vec<[String; N]>> {
        let rows = unless_canceled(&self.cancel, self.connection.query(sql)).await??;
        let rows = rows.into_iter().map(|row| {
            let values: Vec<String> = row.into_iter().take(N).map(Option::unwrap_or_default).collect();
            values.try_into().map_err(|_| protocol_violation("too few columns"))
        });
        rows.collect()
    }
}

/// Parses the text of an array of names. An empty text stands for NULL.
fn parse_names(text: &str) -> Result<Vec<String>> {
    if !text.is_empty()
        && let Datum::Array(array) = parse_text(text, TypeKind::TextArray.into(), &TextContext::default())?
    {
        return Ok(array.items.iter().filter_map(|item| item.as_str().map(str::to_owned)).collect());
    }
    Ok(Vec::new())
}

fn quoted_table((schema, name): &TableName) -> String {
    format!("{}.{}", quoted(schema), quoted(name))
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
