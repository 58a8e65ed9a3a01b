//! Rejects clients with 57P03 until the SQL layer is open, and while the catalog has no quorum.
//! Clients with several hosts then try the next one.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_sql::session::{ClientInfo, Credentials, Session, SqlNode};
use cairn_sql::{Result, SqlError, SqlState};

use super::backend::SessionFactory;
use crate::monitoring::health::Health;

/// Pause between two checks of the node's health by a waiting login. The first one is delayed too,
/// because the health lags behind a quorum that has just returned.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A session factory that fails unless the node is ready.
#[derive(Clone, Default)]
pub struct Readiness {
    sql: Arc<OnceLock<Arc<SqlNode>>>,
    health: Arc<Health>,
}

impl Readiness {
    /// Creates a factory that learns of a lost quorum from `health`.
    pub(crate) fn new(health: Arc<Health>) -> Readiness {
        Readiness { sql: Arc::default(), health }
    }

    /// Starts creating sessions from `sql`.
    pub fn set_ready(&self, sql: Arc<SqlNode>) {
        let _ = self.sql.set(sql);
    }

    fn sql(&self) -> Result<&Arc<SqlNode>> {
        let starting = || SqlError::new(SqlState::CANNOT_CONNECT_NOW, "the database system is starting up");
        self.sql.get().ok_or_else(starting)
    }

    /// Waits until the catalog is known to have no quorum, and returns the error for a login.
    async fn quorum_lost(&self) -> SqlError {
        loop {
            tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
            if self.health.is_catalog_unavailable() {
                return SqlError::new(
                    SqlState::CANNOT_CONNECT_NOW,
                    "the database system is not accepting connections",
                )
                .detail("This node cannot reach a quorum of the catalog's shard.")
                .hint("Connect to another node, or restart the nodes that are down.");
            }
        }
    }
}

impl SessionFactory for Readiness {
    type Session = Session;

    async fn credentials(&self, user: &str) -> Result<Credentials> {
        let sql = self.sql()?;
        tokio::select! {
            biased;
            credentials = sql.credentials(user) => credentials,
            error = self.quorum_lost() => Err(error),
        }
    }

    fn connect(&self, id: u32, client: ClientInfo) -> Result<Session> {
        Session::new(self.sql()?, id, client)
    }
}
