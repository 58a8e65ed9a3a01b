//! Schedules, which create the same job at regular intervals.

use std::sync::Arc;

use cairn_sql_catalog::counter::{self, counters};
use cairn_sql_catalog::rowenc::ids;

use super::store::{self, retry_conflicts};
use super::{now, owner};
use crate::proto::{JobSpec, Schedule};
use crate::session::SqlNode;
use crate::{Result, SqlError, SqlState};

/// Creates a schedule whose first job is due at once. Fails with 42710 if the name is taken.
pub async fn create(node: &SqlNode, name: &str, interval_micros: u64, spec: &JobSpec) -> Result<()> {
    retry_conflicts(node, move || async move {
        let mut txn = store::begin(node).await?;
        let id = counter::advance(&mut txn, counters::SCHEDULES, 0, 1).await? + 1;
        let others: Vec<Schedule> = store::scan(&mut txn, ids::SCHEDULES).await?;
        if others.iter().any(|other| other.name == name) {
            return Err(SqlError::new(
                SqlState::DUPLICATE_OBJECT,
                format!("schedule \"{name}\" already exists"),
            ));
        }
        let (name, spec) = (name.to_owned(), spec.clone());
        let schedule = Schedule { id, name, spec, interval_micros, next_run: now(node), last_job: 0 };
        store::put(&mut txn, ids::SCHEDULES, id, &schedule).await?;
        txn.commit().await?;
        Ok(())
    })
    .await
}

/// Removes a schedule, but not its jobs. Returns whether it existed.
pub async fn remove(node: &SqlNode, name: &str) -> Result<bool> {
    retry_conflicts(node, move || async move {
        let mut txn = store::begin(node).await?;
        let all: Vec<Schedule> = store::scan(&mut txn, ids::SCHEDULES).await?;
        let Some(schedule) = all.iter().find(|schedule| schedule.name == name) else { return Ok(false) };
        store::delete(&mut txn, ids::SCHEDULES, schedule.id).await?;
        txn.commit().await?;
        Ok(true)
    })
    .await
}

pub async fn list(node: &SqlNode) -> Result<Vec<Schedule>> {
    retry_conflicts(
        node,
        move || async move { store::scan(&mut store::begin(node).await?, ids::SCHEDULES).await },
    )
    .await
}

/// Creates the job of a schedule if it is due. The schedule stays due while another job has the
/// same target, and all runs that it has missed result in one job.
pub(super) async fn run_if_due(node: &Arc<SqlNode>, id: u64) -> Result<()> {
    let (mut txn, now) = (store::begin(node).await?, now(node));
    let schedule: Option<Schedule> = store::lock(&mut txn, ids::SCHEDULES, id).await?;
    let Some(mut schedule) = schedule.filter(|schedule| schedule.next_run <= now) else { return Ok(()) };
    let job = match store::insert(node, &mut txn, &schedule.spec).await {
        Err(error) if error.state() == SqlState::OBJECT_IN_USE => return Ok(()),
        inserted => inserted?,
    };
    let interval = schedule.interval_micros.max(1);
    schedule.next_run += ((now - schedule.next_run) / interval + 1) * interval;
    schedule.last_job = job.id;
    store::put(&mut txn, ids::SCHEDULES, id, &schedule).await?;
    txn.commit().await?;
    owner::spawn(node, &job);
    Ok(())
}
