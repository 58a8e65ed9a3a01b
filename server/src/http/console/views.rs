//! The console's queries. A client names a query; it never sends SQL.

use axum::Json;
use axum::extract::Path;
use cairn_sql::SqlState;
use serde::Deserialize;

use super::error::{ApiError, ApiResult};
use super::login::SignedIn;
use super::session::QueryResult;

#[derive(Deserialize)]
pub(super) struct Signal {
    pid: i32,
    /// Whether to end the session, or only its running statement.
    terminate: bool,
}

pub(super) async fn get_view(
    SignedIn(session): SignedIn,
    Path(name): Path<String>,
) -> ApiResult<Json<QueryResult>> {
    let sql = match name.as_str() {
        "jobs" => "SHOW JOBS",
        "ranges" => include_str!("queries/ranges.sql"),
        "sessions" => include_str!("queries/sessions.sql"),
        "slots" => "SELECT * FROM cairn_internal.replication_slots ORDER BY lag_seconds DESC",
        "tables" => include_str!("queries/tables.sql"),
        _ => return Err(ApiError::new(SqlState::UNDEFINED_OBJECT, "the console has no such view")),
    };
    session.query(sql).await.map(Json)
}

/// Cancels a statement or terminates a session, on any node. The function runs in the viewer's
/// session, so it fails with 42501 if the viewer could not call it in SQL. Fails with 42704 if
/// there is no such session.
pub(super) async fn signal_backend(
    SignedIn(session): SignedIn,
    Json(Signal { pid, terminate }): Json<Signal>,
) -> ApiResult<Json<()>> {
    let function = if terminate { "pg_terminate_backend" } else { "pg_cancel_backend" };
    let sql = format!("SELECT session_user, {function}({pid})");
    let row = session.query(&sql).await?.rows.pop().unwrap_or_default();
    match &row[..] {
        [Some(user), Some(is_sent)] if is_sent == "t" => {
            tracing::info!(?user, pid, terminate, "signaled a session from the console");
            Ok(Json(()))
        }
        _ => Err(ApiError::new(SqlState::UNDEFINED_OBJECT, format!("no session has PID {pid}"))),
    }
}
