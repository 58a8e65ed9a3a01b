//! Checks the indexes and foreign keys of a recovered store that may contain partial transactions.
//!
//! The store is opened as for `cairn debug open`, but without a listener, and is not modified.

use std::path::Path;
use std::sync::Arc;

use cairn_raft::debug::offline::OnLogDamage;
use cairn_sql::session::ClientInfo;
use cairn_sql::{SqlError, SqlState};
use cairn_sql_planner::check::check_tables;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, Config, NoTls};

use super::failure;
use crate::connection::in_process::InProcessConnector;
use crate::connection::readiness::Readiness;
use crate::connection::registry::SessionRegistry;
use crate::connection::thread::ConnectionThreads;
use crate::debug::stopped::{StoppedStore, open_sql};
use crate::env::{SystemRng, TokioRuntime, create_temp_dir};
use crate::error::Result;

/// Further mismatches between rows and index entries are only counted.
const MAX_INDEX_PROBLEMS: usize = 100;

/// These override the defaults of the role and the database.
const SETTINGS: [(&str, &str); 3] =
    [("search_path", "pg_catalog"), ("statement_timeout", "0"), ("row_security", "off")];

type CheckResult<T> = Result<T, Box<dyn std::error::Error>>;

/// Returns a description of each problem, and of each check that could not run.
pub(super) async fn find_problems(path: &Path) -> Result<Vec<String>> {
    let store = StoppedStore::open(path, OnLogDamage::Fail)?;
    let (temp_dir, runtime) = (create_temp_dir("recover")?, TokioRuntime::current());
    let notice = SqlError::new(SqlState::SUCCESS, "this store is being verified");
    let sql = open_sql(&store, &temp_dir, &runtime, notice).await.map_err(failure)?;

    let (mut problems, mut mismatches) = (Vec::new(), 0);
    let mut on_mismatch = |problem| {
        mismatches += 1;
        problems.extend((mismatches <= MAX_INDEX_PROBLEMS).then_some(problem));
    };
    check_tables(&**sql.db().store().engine(), &|_| Ok(false), &mut on_mismatch).map_err(failure)?;
    if mismatches > MAX_INDEX_PROBLEMS {
        problems
            .push(format!("{} more mismatches between rows and indexes", mismatches - MAX_INDEX_PROBLEMS));
    }

    let readiness = Readiness::default();
    readiness.set_ready(sql);
    let sessions = SessionRegistry::new(ConnectionThreads::max_sessions(), Arc::new(SystemRng));
    if let Err(error) = check_foreign_keys(&InProcessConnector::new(readiness, sessions), &mut problems).await
    {
        problems.push(format!("could not check all foreign keys: {}", error.source().unwrap_or(&*error)));
    }
    runtime.stop().await;
    Ok(problems)
}

async fn check_foreign_keys(connector: &InProcessConnector, problems: &mut Vec<String>) -> CheckResult<()> {
    let first = connect(connector, "postgres").await?;
    for row in first.query("SELECT datname::text FROM pg_database WHERE datallowconn ORDER BY 1", &[]).await?
    {
        let database: &str = row.try_get(0)?;
        let client = connect(connector, database).await?;
        for key in client.query(include_str!("foreign_keys.sql"), &[]).await? {
            let (name, query): (&str, &str) = (key.try_get(0)?, key.try_get(1)?);
            let orphans: i64 = client.query_one(query, &[]).await?.try_get(0)?;
            if orphans > 0 {
                problems.push(format!("database {database}: {orphans} rows violate {name}"));
            }
        }
    }
    Ok(())
}

async fn connect(connector: &InProcessConnector, database: &str) -> CheckResult<Client> {
    let settings = SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let info =
        ClientInfo { user: "postgres".into(), database: database.into(), settings, ..ClientInfo::default() };
    let pipe = connector.connect(info, true)?;
    let (client, connection) =
        Config::new().user("postgres").ssl_mode(SslMode::Disable).connect_raw(pipe, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}
