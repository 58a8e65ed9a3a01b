//! The production environment of jobs.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql::backup::ObjectStorage;
use cairn_sql::jobs::JobEnv;
use cairn_sql::replication::subscriber::PublisherConnector;
use cairn_sql::{Result, SqlError, SqlState};
use cairn_sql_exec::background::interrupt_source;
use cairn_sql_types::interrupt;
use cairn_txn::CancelToken;
use tokio::runtime::Handle;

use super::object_storage;
use super::publisher::conninfo::ConnectionString;
use crate::connection::thread::ConnectionThreads;

/// Gives jobs real object storage, and a thread for each of their sessions.
pub struct SystemJobEnv {
    runtime: Handle,
    threads: ConnectionThreads,
}

impl SystemJobEnv {
    /// Creates an environment that sends storage requests on the caller's tokio runtime.
    pub fn current() -> Arc<SystemJobEnv> {
        Arc::new(SystemJobEnv { runtime: Handle::current(), threads: ConnectionThreads::default() })
    }
}

impl JobEnv for SystemJobEnv {
    fn open_storage(&self, url: &str) -> Result<Arc<dyn ObjectStorage>> {
        object_storage::open(url, self.runtime.clone())
    }

    fn publisher(&self, connection: &str) -> Result<Box<dyn PublisherConnector>> {
        Ok(Box::new(ConnectionString::parse(connection)?))
    }

    fn run_session(
        &self,
        cancel: CancelToken,
        session: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<()>> {
        let thread = self.threads.start(async move {
            interrupt::set_source(interrupt_source(cancel));
            session.await;
        });
        Box::pin(async move {
            thread
                .map_err(|error| {
                    SqlError::new(SqlState::IO_ERROR, format!("could not start a thread: {error}"))
                })?
                .await;
            Ok(())
        })
    }
}
