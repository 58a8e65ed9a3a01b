//! Rejects clients with "the database system is starting up" until the SQL layer is open.

use std::sync::{Arc, OnceLock};

use cairn_sql::session::{ClientInfo, Credentials, Session, SqlNode};
use cairn_sql::{Result, SqlError, SqlState};

use super::backend::SessionFactory;

/// A session factory that fails until the node is ready.
#[derive(Clone, Default)]
pub struct Readiness(Arc<OnceLock<Arc<SqlNode>>>);

impl Readiness {
    /// Starts creating sessions from `sql`.
    pub fn set_ready(&self, sql: Arc<SqlNode>) {
        let _ = self.0.set(sql);
    }

    fn sql(&self) -> Result<&Arc<SqlNode>> {
        let starting = || SqlError::new(SqlState::CANNOT_CONNECT_NOW, "the database system is starting up");
        self.0.get().ok_or_else(starting)
    }
}

impl SessionFactory for Readiness {
    type Session = Session;

    async fn credentials(&self, user: &str) -> Result<Credentials> {
        self.sql()?.credentials(user).await
    }

    fn connect(&self, id: u32, client: ClientInfo) -> Result<Session> {
        Session::new(self.sql()?, id, client)
    }
}
