//! One run of a `pg_cron` job.
//!
//! A transaction first advances the job's timer and records the run. Only the owner whose
//! transaction did that, and was acknowledged, executes the command (invariant
//! `cron-at-most-once`). Unlike other jobs, a run is therefore not continued after a failure.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_raft::injected;
use cairn_sql_catalog::oids;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_types::{Datum, Oid};
use cairn_txn::CancelToken;

use super::next_runs;
use super::sink::{CommandSink, Deadline};
use crate::jobs::owner::{Claim, JobHandler};
use crate::jobs::{env, store};
use crate::proto::{CronPayload, JobError, JobRecord};
use crate::session::{ClientInfo, CollectingSink, Outcome, ResultSink, Session, TransactionStatus};
use crate::{Result, SqlError, SqlState};

/// The interval at which a running command is checked against its timeout, role and job.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of attempts to record the outcome of a command.
const MAX_RECORD_ATTEMPTS: u32 = 10;

/// The settings with which runs are recorded. They override those of the database's owner.
const SETTINGS: [(&str, &str); 7] = [
    ("application_name", "pg_cron scheduler"),
    ("cairn.follower_reads", "off"),
    ("default_transaction_isolation", "read committed"),
    ("default_transaction_read_only", "off"),
    ("lock_timeout", "10s"),
    ("role", "none"),
    ("search_path", "pg_catalog"),
];

pub(in crate::jobs) struct CronJob;

impl JobHandler for CronJob {
    fn resume<'a>(&self, claim: &'a Claim, job: &'a JobRecord) -> BoxFuture<'a, Result<()>> {
        resume(claim, job)
    }

    /// What the command has committed is final.
    fn clean_up<'a>(&self, _: &'a Claim, _: &'a JobRecord) -> BoxFuture<'a, Result<Vec<Oid>>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

#[boxed]
async fn resume(claim: &Claim, job: &JobRecord) -> Result<()> {
    let node = &claim.node;
    let run: CronPayload = job.spec.decode_payload(node)?;
    node.refresh_catalog(&claim.stop).await?;
    let start = format!(
        "SELECT runid::text, status, username, database, command FROM cron.start_run({}, \
         '2000-01-01 00:00+00'::timestamptz + '{} microseconds'::interval, '{}', {})",
        run.job,
        run.due,
        run.role,
        claim.session_id()
    );
    if let [id, status, user, database, command] = &query_as_superuser(claim, run.extension, start).await?[..]
    {
        let mut has_succeeded = status == "succeeded";
        if status == "running" || injected!(node.db().faults(), repeat_cron_run) {
            let outcome = execute(claim, &run, user, database, command.clone()).await;
            has_succeeded = outcome.is_ok();
            record_outcome(claim, run.extension, id, outcome).await?;
        }
        // The command's own error could reveal data to the readers of SHOW JOBS.
        if !has_succeeded {
            return Err(SqlError::new(
                SqlState(*b"38000"),
                format!("run {id} failed; see cron.job_run_details"),
            ));
        }
    }
    let mut txn = store::begin(node).await?;
    claim.succeed(&mut txn, job.progress, Vec::new()).await?;
    txn.commit().await?;
    Ok(())
}

/// Executes a command in an unattended session of its role. Returns the message to record.
#[boxed]
async fn execute(
    claim: &Claim,
    run: &CronPayload,
    user: &str,
    database: &str,
    command: String,
) -> Result<String> {
    let (node, stop) = (&claim.node, CancelToken::default());
    claim.check()?;
    let login = node.check_login(user)?;
    if login.id != run.role {
        return Err(permission_denied(format!(
            "role \"{user}\" is not the role for which the job was scheduled"
        )));
    }
    let database = node.check_connect(database, &login)?;
    let settings = vec![("application_name".to_owned(), "pg_cron".to_owned())];
    let client = ClientInfo { user: user.to_owned(), settings, ..ClientInfo::default() };
    let mut session = Box::new(Session::with_login(node, claim.session_id(), client, login, database)?);
    session.set_unattended();
    let (own, cancel) = (Claim { stop: stop.clone(), ..claim.clone() }, session.cancel_token());
    session.on_terminate(Arc::new(move || stop.cancel()));
    let deadline = Deadline::default();
    let mut sink = CommandSink { node: node.clone(), deadline: deadline.clone(), tag: String::new() };
    let task = async move {
        sink.set_statement_timeout(session.statement_timeout());
        let outcome = session.simple_query(&command, &mut sink).await;
        let status = session.status();
        session.close().await;
        match (outcome, status) {
            (Err(error), _) => Err(error),
            (Ok(Outcome::Done), TransactionStatus::Idle) => Ok(sink.into_message()),
            (Ok(Outcome::Done), _) => {
                let message = "the command left a transaction open, which was rolled back";
                Err(SqlError::new(SqlState::ACTIVE_TRANSACTION, message))
            }
            _ => Err(SqlError::unsupported("COPY FROM STDIN in a job")),
        }
    };
    let mut running = Box::pin(own.run_session(cancel.clone(), task));
    let reason = tokio::select! {
        biased;
        outcome = &mut running => return outcome,
        reason = wait_for_stop(claim, run, &deadline, &cancel) => reason,
    };
    own.stop.cancel();
    running.await.map_err(|error| if error.state() == SqlState::QUERY_CANCELED { reason } else { error })
}

/// Waits until a command must stop, and returns the reason. `cancel` is the token of its session.
#[boxed]
async fn wait_for_stop(
    claim: &Claim,
    run: &CronPayload,
    deadline: &Deadline,
    cancel: &CancelToken,
) -> SqlError {
    let (node, mut was_unscheduled) = (&claim.node, false);
    loop {
        env(node).runtime.sleep(CHECK_INTERVAL).await;
        let limit = *deadline.lock();
        if let Some((_, kind)) = limit.filter(|(nanos, _)| *nanos <= env(node).clock.monotonic_nanos()) {
            return kind.error();
        }
        let can_login = node.catalog().roles.get(run.role).is_some_and(|role| role.can_login);
        if claim.stop.is_canceled() || cancel.is_canceled() || !can_login || was_unscheduled {
            return SqlError::new(SqlState::QUERY_CANCELED, "job canceled");
        }
        let runs = next_runs(node, run.extension).await;
        was_unscheduled = runs.is_some_and(|runs| runs.iter().all(|other| other.job != run.job));
    }
}

#[boxed]
async fn record_outcome(claim: &Claim, extension: Oid, id: &str, outcome: Result<String>) -> Result<()> {
    let (status, message) = match outcome {
        Ok(message) => ("succeeded", message),
        Err(error) => ("failed", format!("ERROR:  {}", JobError::new(&error).message)),
    };
    let message = message.replace('\\', "\\\\").replace('\'', "''");
    let update = format!(
        "UPDATE cron.job_run_details SET status = '{status}', return_message = E'{message}', \
         end_time = clock_timestamp() WHERE runid = {id}"
    );
    for _ in 1..MAX_RECORD_ATTEMPTS {
        if query_as_superuser(claim, extension, update.clone()).await.is_ok() {
            return Ok(());
        }
        env(&claim.node).runtime.sleep(CHECK_INTERVAL).await;
    }
    query_as_superuser(claim, extension, update).await.map(drop)
}

/// Runs a statement in the extension's database, also if the job has been stopped. Returns the text
/// columns of its row, or nothing if the extension has been dropped.
#[boxed]
async fn query_as_superuser(claim: &Claim, extension: Oid, sql: String) -> Result<Vec<String>> {
    let catalog = claim.node.catalog();
    let database =
        catalog.get(extension).and_then(|found| catalog.database_by_id(catalog.database_of(found)));
    let Some((database, login)) = database.zip(catalog.roles.get(oids::POSTGRES_ROLE)) else {
        return Ok(Vec::new());
    };
    // The owner of any member could make a command run as any role.
    if !catalog.extension_members(extension).all(|member| catalog.has_privs_of_role(member.owner, login.id)) {
        return Err(permission_denied("the objects of extension pg_cron must belong to superusers"));
    }
    let settings = SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let client = ClientInfo { user: login.name.clone(), settings, ..ClientInfo::default() };
    let mut session = Box::new(Session::with_login(
        &claim.node,
        claim.session_id(),
        client,
        login.clone(),
        database.clone(),
    )?);
    session.set_unattended();
    let (own, cancel) = (Claim { stop: CancelToken::default(), ..claim.clone() }, session.cancel_token());
    let task = async move {
        let mut sink = CollectingSink::default();
        let outcome = session.simple_query(&sql, &mut sink).await;
        session.close().await;
        outcome.map(|_| sink.rows.pop().unwrap_or_default())
    };
    let row = own.run_session(cancel, task).await?;
    let text = |value: &Datum| if let Datum::Text(text) = value { text.to_string() } else { String::new() };
    Ok(row.iter().map(text).collect())
}
