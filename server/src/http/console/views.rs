//! The console's queries. A client names a query; it never sends SQL.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::{Extension, Json};
use cairn_sql::SqlState;
use serde::Deserialize;

use super::error::{ApiError, ApiResult};
use super::login::SignedIn;
use super::session::{ConsoleSession, QueryResult};
use super::{Console, HttpClient};

/// The key of a row of `pg_stat_statements`.
#[derive(Deserialize)]
pub(super) struct StatementKey {
    userid: u32,
    dbid: u32,
    queryid: i64,
}

pub(super) async fn get_view(
    SignedIn(session): SignedIn,
    Path(name): Path<String>,
) -> ApiResult<Json<QueryResult>> {
    let sql = match name.as_str() {
        "jobs" => "SHOW JOBS",
        "ranges" => include_str!("queries/ranges.sql"),
        "sessions" => include_str!("queries/sessions.sql"),
        "statements" => include_str!("queries/statements.sql"),
        _ => return Err(ApiError::new(SqlState::UNDEFINED_OBJECT, "the console has no such view")),
    };
    session.query(sql).await.map(Json)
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
        "SELECT rolname, datname, query
         FROM pg_stat_statements JOIN pg_roles r ON r.oid = userid JOIN pg_database d ON d.oid = dbid
         WHERE userid = '{userid}' AND dbid = '{dbid}' AND queryid = '{queryid}'
           AND pg_has_role(userid, 'USAGE')"
    );
    let row = viewer.query(&lookup).await?.rows.pop().unwrap_or_default();
    let [Some(author), Some(database), Some(text)] = &row[..] else {
        let message = "the statement is no longer recorded, or you lack the privileges of its role";
        return Err(ApiError::new(SqlState::UNDEFINED_OBJECT, message));
    };
    // The statement may belong to a database from which the host rules exclude the viewer.
    if let Err(error) = console.method_for(&client, &viewer.user, database).await {
        return Err(ApiError::new(SqlState::OBJECT_NOT_IN_STATE, error.message()));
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
