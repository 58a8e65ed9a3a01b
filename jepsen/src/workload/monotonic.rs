//! The monotonic workload: a transaction reads several counters and sets one to their maximum
//! plus 1. See [`crate::check::monotonic`] for the checker.

use crate::check::monotonic::{Counters, max_counter};
use crate::client::{Client, Op, OpError, Table};
use crate::history::Recorder;
use crate::sql_text;

use super::ClientContext;

const TABLE: Table = Table::Counters;

/// Creates the counters.
pub async fn set_up<C: Client>(client: &mut C) -> Result<(), OpError> {
    client.execute(&Op::Sql(sql_text::create_table(TABLE))).await?;
    for (key, value) in (0..).zip(Counters::default()) {
        client.execute(&Op::Insert { table: TABLE, key, value }).await?;
    }
    Ok(())
}

/// Raises a counter, or only reads them.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    let random_counter = || rng.below(Counters::default().len() as u64) as usize;
    let (first, raised) = (random_counter(), rng.one_in(2).then(random_counter));
    transaction(client, recorder, first, raised).await
}

/// Reads and checks the counters at the end.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    transaction(client, recorder, 0, None).await
}

/// Reads all counters, starting at `first`, and raises the one at index `raised`, if any.
async fn transaction<C: Client>(
    client: &mut C,
    recorder: &Recorder,
    first: usize,
    raised: Option<usize>,
) -> Result<(), OpError> {
    let floor = recorder.with(|h| h.counters.floor());
    let mut seen = Counters::default();
    client.begin().await?;
    for counter in (first..seen.len()).chain(0..first) {
        let found =
            client.execute(&Op::Get { table: TABLE, key: counter as i64, lock: false }).await?.value();
        seen[counter] = found.ok_or_else(|| OpError::Unexpected(format!("counter {counter} is gone")))?;
    }
    if let Some(counter) = raised {
        client.execute(&Op::Set { table: TABLE, key: counter as i64, value: max_counter(seen) + 1 }).await?;
    }
    client.commit().await?;
    if raised.is_some() {
        recorder.count_commit();
    }
    recorder.respond(|h| {
        if let Err(message) = h.counters.commit(floor, seen, raised) {
            h.violations.push(message);
        }
    });
    Ok(())
}
