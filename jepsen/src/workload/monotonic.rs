//! Numbers are drawn from several counters: the next is one more than the greatest ([`crate::check::monotonic`]).

use crate::check::monotonic::{Counters, greatest};
use crate::client::{Client, Failure, Op, Table};
use crate::history::Recorder;
use crate::sql_text;

use super::Context;

const TABLE: Table = Table::Counters;

/// Creates the counters.
pub async fn set_up<C: Client>(client: &mut C) -> Result<(), Failure> {
    client.execute(&Op::Sql(sql_text::create_table(TABLE))).await?;
    for (key, value) in (0..).zip(Counters::default()) {
        client.execute(&Op::Insert { table: TABLE, key, value }).await?;
    }
    Ok(())
}

/// Draws a number, or only looks.
pub async fn step<C: Client>(client: &mut C, context: &Context) -> Result<(), Failure> {
    let Context { recorder, rng, .. } = context;
    let any = || rng.below(Counters::default().len() as u64) as usize;
    let (first, raised) = (any(), rng.one_in(2).then(any));
    transaction(client, recorder, first, raised).await
}

/// A last look.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), Failure> {
    transaction(client, recorder, 0, None).await
}

/// Reads all counters from `first` on, and raises one.
async fn transaction<C: Client>(
    client: &mut C,
    recorder: &Recorder,
    first: usize,
    raised: Option<usize>,
) -> Result<(), Failure> {
    let floor = recorder.with(|h| h.counts.floor());
    let mut seen = Counters::default();
    client.begin().await?;
    for counter in (first..seen.len()).chain(0..first) {
        let found =
            client.execute(&Op::Get { table: TABLE, key: counter as i64, lock: false }).await?.value();
        seen[counter] = found.ok_or_else(|| Failure::Broken(format!("counter {counter} is gone")))?;
    }
    if let Some(counter) = raised {
        client.execute(&Op::Set { table: TABLE, key: counter as i64, value: greatest(seen) + 1 }).await?;
    }
    client.commit().await?;
    if raised.is_some() {
        recorder.committed();
    }
    recorder.answer(|h| {
        if let Err(why) = h.counts.commit(floor, seen, raised) {
            h.violations.push(why);
        }
    });
    Ok(())
}
