//! The statements workload: one statement that reads at several shards sees one snapshot, which
//! contains every commit that was acknowledged before the statement began.
//!
//! There are 9 counters: keys 0 to 5 in `tallies` and 6 to 8 in `mirrors`. Those with the same key
//! modulo 3 form a group. A transaction increments a whole group, so its counters are equal in
//! every snapshot. The counters of the last group are instead incremented one at a time. Such a
//! commit takes its timestamp from one leaseholder, whose clock may be ahead of the others.
//!
//! Most readers use READ COMMITTED. They reach the counters through scans, joins, subqueries, an
//! index, a function and a trigger, starting at any shard.

use std::time::Duration;

use crate::client::{Client, Op, OpError};
use crate::history::Recorder;

use super::ClientContext;

/// Number of counters.
pub const COUNTERS: usize = 9;

const GROUPS: i64 = 3;

/// The group whose counters are incremented one at a time.
const INDEPENDENT_GROUP: i64 = 2;

/// The first key in `mirrors`.
const FIRST_MIRROR: i64 = 6;

const SCHEMA: [&str; 10] = [
    "CREATE TABLE tallies (k bigint PRIMARY KEY, v bigint NOT NULL)",
    // `w` is the counter. Except in the independent group, `v` is an indexed copy.
    "CREATE TABLE mirrors (k bigint PRIMARY KEY, v bigint NOT NULL, w bigint NOT NULL)",
    "CREATE INDEX mirrors_v ON mirrors (v)",
    "CREATE TABLE probes (k bigint PRIMARY KEY, tally bigint, mirror bigint, x bigint, y bigint)",
    "INSERT INTO tallies SELECT k, 0 FROM generate_series(0, 5) k",
    "INSERT INTO mirrors SELECT k, 0, 0 FROM generate_series(6, 8) k",
    "INSERT INTO probes (k) SELECT generate_series(0, 8)",
    // A stable function uses the snapshot of its caller. It sleeps so that others commit meanwhile.
    "CREATE FUNCTION read_counter(n bigint, seconds float8) RETURNS bigint STABLE LANGUAGE plpgsql AS $$BEGIN \
     IF seconds > 0 THEN PERFORM pg_sleep(seconds); END IF; \
     IF n < 6 THEN RETURN (SELECT v FROM tallies WHERE k = n); END IF; \
     RETURN (SELECT w FROM mirrors WHERE k = n); END$$",
    "CREATE FUNCTION fill_probe() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN \
     SELECT t.v, m.w INTO NEW.x, NEW.y FROM tallies t, mirrors m WHERE t.k = NEW.tally AND m.k = NEW.mirror; \
     RETURN NEW; END$$",
    "CREATE TRIGGER fill BEFORE UPDATE OF tally ON probes FOR EACH ROW EXECUTE FUNCTION fill_probe()",
];

/// A statement and the counters that it returns.
enum Read {
    /// Returns one row of key and value for each of these counters.
    Rows(String, Vec<i64>),
    /// Returns one row with the values of these two counters.
    Pair(String, [i64; 2]),
}

/// Creates the tables and the counters.
pub async fn set_up<C: Client>(client: &mut C) -> Result<(), OpError> {
    for sql in SCHEMA {
        client.execute(&Op::Sql(sql.into())).await?;
    }
    Ok(())
}

/// Runs a few increments or a few reads. They follow each other closely, because a snapshot can
/// miss a commit only until the nodes next exchange their clocks.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let rng = &context.rng;
    // SERIALIZABLE owes each statement the same, if the statement is the whole transaction.
    let level = if rng.one_in(3) { "SERIALIZABLE" } else { "READ COMMITTED" };
    client.execute(&Op::Sql(format!("SET default_transaction_isolation = '{level}'"))).await?;
    if rng.one_in(4) {
        let group = rng.below(INDEPENDENT_GROUP as u64) as i64;
        return increment(client, &context.recorder, &[group, group + GROUPS, group + FIRST_MIRROR]).await;
    }
    if rng.one_in(2) {
        let key = INDEPENDENT_GROUP + GROUPS * rng.below(3) as i64;
        for _ in 0..rng.between(2, 10) {
            increment(client, &context.recorder, &[key]).await?;
            context.pause(Duration::from_millis(20)).await;
        }
        return Ok(());
    }
    client.execute(&Op::Sql(format!("SET enable_seqscan = {}", rng.one_in(2)))).await?;
    let is_block = level == "READ COMMITTED" && rng.one_in(3);
    if is_block {
        client.begin_read_committed().await?;
    }
    // One row per transaction, so that these cannot deadlock.
    let probe = rng.below(COUNTERS as u64);
    for _ in 0..rng.between(2, 8) {
        check_read(client, &context.recorder, level, random_read(context, probe)).await?;
    }
    if is_block { client.commit().await } else { Ok(()) }
}

/// Reads and checks all counters at the end.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    check_read(client, recorder, "final", read_all()).await
}

/// Increments the counters with these ascending keys in one transaction.
async fn increment<C: Client>(client: &mut C, recorder: &Recorder, keys: &[i64]) -> Result<(), OpError> {
    let is_block = keys.len() > 1;
    if is_block {
        client.begin().await?;
    }
    let mut written = Vec::new();
    for key in keys {
        let sql = match key {
            ..FIRST_MIRROR => format!("UPDATE tallies SET v = v + 1 WHERE k = {key} RETURNING k, v"),
            _ if is_block => {
                format!("UPDATE mirrors SET v = v + 1, w = w + 1 WHERE k = {key} RETURNING k, w")
            }
            // The index may be in another shard.
            _ => format!("UPDATE mirrors SET w = w + 1 WHERE k = {key} RETURNING k, w"),
        };
        written.extend(client.execute(&Op::Sql(sql)).await?.rows_if_any());
    }
    if is_block {
        client.commit().await?;
    }
    recorder.count_commit();
    recorder.respond(|h| {
        for (key, value) in written {
            h.tallies[key as usize] = value.max(h.tallies[key as usize]);
        }
    });
    Ok(())
}

fn random_read(context: &ClientContext, probe: u64) -> Read {
    let rng = &context.rng;
    let group = *rng.choose(&[0, 1, INDEPENDENT_GROUP, INDEPENDENT_GROUP]);
    let (tally, mirror) = (group + GROUPS * rng.below(2) as i64, group + FIRST_MIRROR);
    let (order, seconds) = (rng.choose(&["ASC", "DESC"]), rng.choose(&["0", "0.002"]));
    let pair = |sql| Read::Pair(sql, [tally, mirror]);
    match rng.below(11) {
        0 => read_all(),
        1 => Read::Rows(format!("SELECT k, v FROM tallies ORDER BY k {order}"), (0..FIRST_MIRROR).collect()),
        2 => {
            let keys = vec![group, group + GROUPS];
            Read::Rows(format!("SELECT k, v FROM tallies WHERE k IN ({}, {})", keys[0], keys[1]), keys)
        }
        // A row that is newer than its index entry fails the lookup or the recheck.
        3 => Read::Rows(
            format!("SELECT k, w FROM mirrors WHERE v >= 0 AND v = w AND k % 3 < 2 ORDER BY v {order}"),
            (FIRST_MIRROR..FIRST_MIRROR + INDEPENDENT_GROUP).collect(),
        ),
        4 => pair(format!(
            "SELECT t.v, m.w FROM tallies t JOIN mirrors m ON m.k = t.k % 3 + 6 WHERE t.k = {tally}"
        )),
        5 => pair(format!(
            "SELECT (SELECT v FROM tallies WHERE k = m.k - {}), w FROM mirrors m WHERE k = {mirror}",
            mirror - tally
        )),
        6 => pair(format!(
            "SELECT v, read_counter(k + {}, {seconds}) FROM tallies WHERE k = {tally}",
            mirror - tally
        )),
        7 => pair(format!(
            "SELECT read_counter(k - {}, {seconds}), w FROM mirrors WHERE k = {mirror}",
            mirror - tally
        )),
        8 => pair(format!("SELECT read_counter({tally}, 0), read_counter({mirror}, {seconds})")),
        9 => pair(format!(
            "UPDATE probes SET x = (SELECT v FROM tallies WHERE k = {tally}), \
             y = read_counter({mirror}, {seconds}) WHERE k = {probe} RETURNING x, y"
        )),
        _ => pair(format!(
            "UPDATE probes SET tally = {tally}, mirror = {mirror} WHERE k = {probe} RETURNING x, y"
        )),
    }
}

fn read_all() -> Read {
    let sql = "SELECT k, v FROM tallies UNION ALL SELECT k, w FROM mirrors";
    Read::Rows(sql.into(), (0..COUNTERS as i64).collect())
}

/// Runs a read, and reports a violation if its snapshot is stale or not atomic.
async fn check_read<C: Client>(
    client: &mut C,
    recorder: &Recorder,
    level: &str,
    read: Read,
) -> Result<(), OpError> {
    let (Read::Rows(sql, _) | Read::Pair(sql, _)) = &read;
    let acknowledged = recorder.with(|h| h.tallies);
    let mut seen = client.execute(&Op::Sql(sql.clone())).await?.rows_if_any();
    let keys = match &read {
        Read::Rows(_, keys) => &keys[..],
        Read::Pair(_, keys) => {
            seen = seen.into_iter().flat_map(|(x, y)| [(keys[0], x), (keys[1], y)]).collect();
            &keys[..]
        }
    };
    seen.sort_unstable();
    let is_torn = |(key, value): &(i64, i64)| {
        key % GROUPS != INDEPENDENT_GROUP
            && seen.iter().any(|(other, its_value)| other % GROUPS == key % GROUPS && its_value != value)
    };
    let anomaly = if !seen.iter().map(|(key, _)| key).eq(keys) || seen.iter().any(is_torn) {
        "sees part of a transaction".to_owned()
    } else if seen.iter().any(|(key, value)| *value < acknowledged[*key as usize]) {
        format!("misses a commit of {acknowledged:?}")
    } else {
        return Ok(());
    };
    recorder.report_violation(format!("a {level} statement {anomaly}: {sql} returned {seen:?}"));
    Ok(())
}
