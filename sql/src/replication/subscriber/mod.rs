//! The subscriber of logical replication. `docs/design/subscriptions.md` describes the protocol.
//!
//! `change` interprets the statements and `store` keeps their results. An enabled subscription has
//! a job, whose `worker` copies new tables and then follows the `stream`. `target` turns each row
//! change into a prepared statement. All requests to the other server are in `publisher`.

pub(crate) mod change;
mod insert_run;
pub(crate) mod publisher;
pub(crate) mod store;
mod stream;
mod target;
pub(crate) mod worker;

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::cache::RELATIONS_BY_OID;
use cairn_sql_catalog::{Catalog, DescriptorKind, TableDesc};
use cairn_sql_types::keyword::quote_identifier;

use crate::cipher::Cipher;
use crate::session::SqlNode;
use crate::session::apply::ApplySession;
use crate::{Result, SqlError, SqlState};

/// The SQLSTATE of a connection that could not be established or was lost.
pub const CONNECTION_FAILURE: SqlState = SqlState(*b"08006");

/// A row in text format, with `None` for NULL.
pub type TextRow = Vec<Option<String>>;

/// The address of a publisher, with credentials. Errors must not quote the password.
pub trait PublisherConnector: Send + Sync {
    /// Opens an authenticated connection with `replication=database` and the encoding UTF8.
    /// `application` is the default for `application_name`. Fails with [`CONNECTION_FAILURE`].
    fn connect<'a>(&'a self, application: &'a str) -> BoxFuture<'a, Result<Box<dyn PublisherConnection>>>;
}

/// A replication connection, which closes when it is dropped. Methods return the publisher's
/// errors with their SQLSTATE.
pub trait PublisherConnection: Send {
    /// Sends a simple query, and returns its rows. Returns early if the query starts a COPY or
    /// a replication stream.
    fn query<'a>(&'a mut self, sql: &'a str) -> BoxFuture<'a, Result<Vec<TextRow>>>;

    /// Waits for CopyData messages, and returns a bounded batch of those that have arrived. An
    /// empty batch means that the query has succeeded. Dropping the future loses no message.
    fn receive(&mut self) -> BoxFuture<'_, Result<Vec<Bytes>>>;

    /// Sends one CopyData message.
    fn send<'a>(&'a mut self, data: &'a [u8]) -> BoxFuture<'a, Result<()>>;
}

/// Returns the local table for a published one. Fails with 42P01 or 42809 if there is none.
pub(crate) fn find_table(catalog: &Catalog, schema: &str, name: &str) -> Result<Arc<TableDesc>> {
    match catalog.schema_named(schema).and_then(|schema| catalog.find(schema, name)) {
        Some(table) if table.kind == DescriptorKind::Table && !table.is_temporary() => Ok(table.clone()),
        Some(_) => {
            let message = format!("cannot use relation \"{schema}.{name}\" as logical replication target");
            Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message))
        }
        None => {
            let message = format!("relation \"{schema}.{name}\" does not exist");
            Err(SqlError::new(SqlState::UNDEFINED_TABLE, message).hint("Create the table on the subscriber."))
        }
    }
}

/// Starts a COPY into a locked table, as its owner.
#[boxed]
async fn start_copy(session: &mut ApplySession, table: &TableDesc, columns: &[String]) -> Result<()> {
    let columns = if columns.is_empty() { String::new() } else { format!("({})", identifier_list(columns)) };
    session.act_as(table.owner);
    session.run_utility(&format!("COPY {} {columns} FROM STDIN", table_reference(table))).await
}

fn qualified_name(catalog: &Catalog, table: &TableDesc) -> String {
    format!("{}.{}", quote_identifier(catalog.schema_name(table.schema)), quote_identifier(&table.name))
}

/// Returns SQL that names a table by OID, so that no other table can take its place.
fn table_reference(table: &TableDesc) -> String {
    format!("{RELATIONS_BY_OID}.\"{}\"", table.id)
}

/// Returns the keyword that excludes inheritance children, which are published separately.
fn only(is_partitioned: bool) -> &'static str {
    if is_partitioned { "" } else { "ONLY " }
}

fn identifier_list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    names.into_iter().map(|name| quoted(name)).collect::<Vec<_>>().join(", ")
}

/// Quotes a name unconditionally, because the publisher may have other keywords.
fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn connection_cipher(node: &SqlNode) -> Cipher {
    Cipher::new(node.secret(), "subscription connection")
}

/// Returns `None` if another cluster has encrypted the connection string.
fn decrypt_connection(node: &SqlNode, encrypted: &[u8]) -> Option<String> {
    String::from_utf8(connection_cipher(node).decrypt("", encrypted)?).ok()
}

fn protocol_violation(problem: &str) -> SqlError {
    SqlError::new(SqlState::PROTOCOL_VIOLATION, format!("the publisher sent {problem}"))
}
