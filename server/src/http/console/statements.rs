//! The statement statistics of the cluster, and the plans of recorded statements.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::{Extension, Json};
use cairn_sql::SqlState;
use serde::Deserialize;
use serde_json::{Value, json};

use super::error::{ApiError, ApiResult};
use super::login::SignedIn;
use super::session::{ConsoleSession, QueryResult};
use super::{Console, HttpClient};
use crate::connection::auth::AuthMethod;
use crate::monitoring::diagnostics::collect_statements;
use crate::proto::{StatementId, StatementQuery, StatementTotals};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct StatementFilter {
    search: String,
    cross_shard: bool,
    recent: bool,
}

/// The key of a row of `pg_stat_statements`.
#[derive(Deserialize)]
pub(super) struct StatementKey {
    userid: u32,
    dbid: u32,
    queryid: i64,
}

/// Returns the matching `statements` with the most total time, and the `missing` nodes.
pub(super) async fn get_statements(
    State(console): State<Arc<Console>>,
    SignedIn(viewer): SignedIn,
    Query(StatementFilter { search, cross_shard, recent }): Query<StatementFilter>,
) -> ApiResult<Json<Value>> {
    let role = visible_role(&viewer).await?;
    let roles = names_by_oid(&viewer, "SELECT oid, rolname FROM pg_roles").await?;
    let databases = names_by_oid(&viewer, "SELECT oid, datname FROM pg_database").await?;
    let query = StatementQuery { role, search, cross_shard, recent, ids: Vec::new() };
    let (statements, missing) = collect_statements(&console.state, query).await;
    let describe = |statement: &StatementTotals| {
        json!({
            "userid": statement.id.role,
            "dbid": statement.id.database,
            // A JavaScript number cannot hold every id.
            "queryid": statement.id.hash.to_string(),
            "rolname": roles.get(&statement.id.role),
            "datname": databases.get(&statement.id.database),
            "query": statement.text,
            "calls": statement.calls,
            "cross_shard_calls": statement.cross_shard_calls,
            "shipped_calls": statement.shipped_calls,
            "remote_requests": statement.remote_requests,
            "not_shipped": statement.not_shipped,
            "rows": statement.rows,
            "total_exec_time": statement.total_millis,
            "max_exec_time": statement.max_millis,
            "nodes": statement.nodes,
        })
    };
    let statements: Vec<Value> = statements.iter().map(describe).collect();
    Ok(Json(json!({ "statements": statements, "missing": missing })))
}

/// Returns the current generic plan of a recorded statement, without executing the statement.
///
/// The statement's author chose its text, and planning evaluates some expressions, so it must not
/// happen with the viewer's privileges. `SET ROLE` would not do, because an expression can undo it.
/// We open a session as the author, provided that the viewer has the author's privileges. The plan
/// then also reflects the author's search path and row security.
pub(super) async fn get_plan(
    State(console): State<Arc<Console>>,
    Extension(client): Extension<HttpClient>,
    SignedIn(viewer): SignedIn,
    Query(StatementKey { userid, dbid, queryid }): Query<StatementKey>,
) -> ApiResult<Json<QueryResult>> {
    let lookup = format!(
        "SELECT rolname, datname FROM pg_roles r, pg_database d
         WHERE r.oid = '{userid}' AND d.oid = '{dbid}' AND pg_has_role(r.oid, 'USAGE')"
    );
    let row = viewer.query(&lookup).await?.rows.pop().unwrap_or_default();
    let ids = vec![StatementId { role: userid, database: dbid, hash: queryid }];
    let role = visible_role(&viewer).await?;
    let query = StatementQuery { role, ids, ..StatementQuery::default() };
    let (recorded, _) = collect_statements(&console.state, query).await;
    let ([Some(author), Some(database)], [StatementTotals { text, .. }]) = (&row[..], &recorded[..]) else {
        let message = "the statement is no longer recorded, or you lack the privileges of its role";
        return Err(ApiError::new(SqlState::UNDEFINED_OBJECT, message));
    };
    // The statement may belong to a database with stricter host rules than the viewer's.
    let (method, _) = console
        .method_for(&client, &viewer.user, database)
        .await
        .map_err(|error| ApiError::new(SqlState::OBJECT_NOT_IN_STATE, error.message()))?;
    let needs_password = console.security.host_rules.is_some() && method == AuthMethod::Password;
    if needs_password && viewer.system_user != method.system_user(&viewer.user) {
        let message = format!("database \"{database}\" requires a password; sign in to it to see this plan");
        return Err(ApiError::new(SqlState::OBJECT_NOT_IN_STATE, message));
    }
    // Replace the SQLSTATE: if the author cannot log in, the viewer is still signed in.
    let plan = explain(&console, &client, author, database, text).await;
    plan.map(Json).map_err(|error| ApiError::new(SqlState::OBJECT_NOT_IN_STATE, error.message))
}

async fn explain(
    console: &Console,
    client: &HttpClient,
    author: &str,
    database: &str,
    text: &str,
) -> ApiResult<QueryResult> {
    let generic = ("plan_cache_mode", "force_generic_plan");
    let session = ConsoleSession::open(console, client, author, database, false, generic).await?;
    session.execute_one(&format!("PREPARE recorded AS {text}")).await?;
    let parameters =
        "SELECT pg_catalog.unnest(parameter_types) FROM pg_catalog.pg_prepared_statements WHERE from_sql";
    let arguments = match session.query(parameters).await?.rows.len() {
        0 => String::new(),
        count => format!("({})", vec!["NULL"; count].join(", ")),
    };
    session.query(&format!("EXPLAIN EXECUTE recorded{arguments}")).await
}

/// Returns the only role whose statements the viewer may read, or `None` if it may read all. The
/// rule is that of `pg_stat_statements`.
async fn visible_role(viewer: &Arc<ConsoleSession>) -> ApiResult<Option<u32>> {
    let sql =
        "SELECT oid, pg_has_role('pg_read_all_stats', 'USAGE') FROM pg_roles WHERE rolname = current_user";
    let row = viewer.query(sql).await?.rows.pop().unwrap_or_default();
    let [Some(oid), Some(sees_all)] = &row[..] else { return Err(ApiError::signed_out()) };
    let oid: u32 = oid.parse().map_err(|_| ApiError::signed_out())?;
    Ok((sees_all != "t").then_some(oid))
}

async fn names_by_oid(viewer: &Arc<ConsoleSession>, sql: &str) -> ApiResult<BTreeMap<u32, String>> {
    let rows = viewer.query(sql).await?.rows;
    Ok(rows.iter().filter_map(|row| Some((row[0].as_ref()?.parse::<u32>().ok()?, row[1].clone()?))).collect())
}
