//! A client that runs random transactions and records their history, and the checks of that history
//! against the storage engine.

#![allow(dead_code, reason = "each test crate uses a part")]

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::env::Runtime;
use cairn_kv::{Timestamp, local_keys, mvcc};
use cairn_txn::{CancelToken, Db, DbConfig, LockStrength, Read, Savepoint, Scan, Txn, TxnError, TxnOptions};

use super::history::{self, CommittedTxn, Contents, Event, Predicate, Row, Version, Violation};
use super::support::SeededRng;

/// The number of rows that transactions contend for.
pub const ROWS: Row = 7;

/// Rows from this one on are private to one transaction each.
const FIRST_PRIVATE_ROW: Row = 1000;

const TXNS_PER_CLIENT: u64 = 7;

/// Workload parameters that vary from seed to seed.
pub struct WorkloadConfig {
    pub max_buffer_bytes: usize,
    pub max_locks: usize,
    pub cancels_txns: bool,
    pub abandons_txns: bool,
    pub runs_gc: bool,
    /// Percentage of messages between nodes that are lost, delayed or duplicated.
    pub rpc_fault_percent: u64,
    /// Upper bound on the occasional pauses of a client.
    pub max_think_micros: u64,
}

impl WorkloadConfig {
    pub fn random(rng: &SeededRng) -> WorkloadConfig {
        let max_buffer_bytes = [1, 100, DbConfig::default().max_buffer_bytes][rng.below(3) as usize];
        WorkloadConfig {
            max_buffer_bytes,
            max_locks: if max_buffer_bytes == 100 { 2 } else { DbConfig::default().max_locks },
            cancels_txns: rng.below(3) == 0,
            abandons_txns: rng.below(3) == 0,
            runs_gc: rng.below(4) == 0,
            rpc_fault_percent: [0, 5, 30][rng.below(3) as usize],
            max_think_micros: 0,
        }
    }
}

/// The history recorded by all clients.
#[derive(Default)]
pub struct HistoryLog {
    ticks: AtomicU64,
    versions: AtomicU64,
    transactions: AtomicU64,
    committed: Mutex<Vec<CommittedTxn>>,
    /// Transactions whose commit has started but has no known outcome. Keyed by the private row
    /// whose presence shows whether the commit took effect.
    undecided: Mutex<BTreeMap<Row, CommittedTxn>>,
    /// Whether the rows span several shards. If so, real-time order is checked only between
    /// transactions that share a row or a gateway.
    is_multi_shard: bool,
    /// The gateway of each transaction, by transaction name.
    gateways: Mutex<BTreeMap<String, u64>>,
}

impl HistoryLog {
    /// Creates a log for rows that span several shards.
    pub fn multi_shard() -> HistoryLog {
        HistoryLog { is_multi_shard: true, ..HistoryLog::default() }
    }

    fn tick(&self) -> u64 {
        self.ticks.fetch_add(1, Ordering::SeqCst)
    }
}

/// One operation of a statement.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Get(Row),
    GetMany(Row, Row),
    GetShared(Row),
    GetForUpdate(Row),
    Scan { from: Row, to: Row, reverse: bool, limit: usize, chunk: usize },
    PutBlind(Row),
    DeleteBlind(Row),
    ReadThenPut(Row),
    Update(Row),
    DeleteFound(Row),
    InsertAbsent(Row),
    InsertNew(Row, Row),
    ChangeSeen { from: Row, to: Row, deletes: bool },
}

impl Operation {
    fn random(rng: &SeededRng, reads_only: bool) -> Operation {
        let row = rng.below(u64::from(ROWS)) as Row;
        let other = rng.below(u64::from(ROWS) + 1) as Row;
        match rng.below(if reads_only { 4 } else { 16 }) {
            0 => Operation::Get(row),
            1 => Operation::GetMany(row, other % ROWS),
            2 | 3 => Operation::Scan {
                from: row.min(other),
                to: row.max(other),
                reverse: rng.below(2) == 0,
                limit: [1, 2, 100][rng.below(3) as usize],
                chunk: 1 + rng.below(3) as usize,
            },
            4 => Operation::GetShared(row),
            5 => Operation::GetForUpdate(row),
            6 => Operation::PutBlind(row),
            7 => Operation::DeleteBlind(row),
            8 => Operation::ReadThenPut(row),
            9 | 10 => Operation::Update(row),
            11 => Operation::DeleteFound(row),
            12 => Operation::InsertAbsent(row),
            13 => Operation::InsertNew(row, other % ROWS),
            _ => {
                Operation::ChangeSeen { from: row.min(other), to: row.max(other), deletes: rng.below(3) == 0 }
            }
        }
    }
}

/// As long as the prefix that the keys of a table share (see
/// `leaseholder/concurrency/last_write.rs`).
const TABLE: &str = "rows/";

pub fn key(row: Row) -> Bytes {
    Bytes::from(format!("{TABLE}{row:04}"))
}

fn parse_version(value: &[u8]) -> Version {
    std::str::from_utf8(value).expect("text").trim_start_matches('v').parse().expect("a version")
}

#[derive(Clone)]
pub struct Client {
    pub db: Arc<Db>,
    pub rng: Arc<SeededRng>,
    pub runtime: Arc<dyn Runtime>,
    pub log: Arc<HistoryLog>,
    pub workload: Arc<WorkloadConfig>,
    /// Whether nodes crash and leases move, so that the client must tolerate the resulting errors.
    pub tolerates_failures: bool,
}

/// An open transaction and the events recorded for it so far.
struct RunningTxn {
    txn: Txn,
    events: Vec<Event>,
    savepoints: Vec<Savepoint>,
}

impl RunningTxn {
    fn record_read(&mut self, row: Row, value: Option<&[u8]>) {
        let found = value.map(parse_version);
        self.events.push(Event::Read { row, predicate: Predicate::Exists, found });
    }
}

impl Client {
    /// Lets other tasks run.
    async fn pause(&self) {
        if self.workload.max_think_micros > 0 && self.rng.below(3) == 0 {
            let pause = Duration::from_micros(self.rng.below(self.workload.max_think_micros));
            self.runtime.sleep(pause).await;
        }
        for _ in 0..self.rng.below(4) {
            self.runtime.yield_now().await;
        }
    }

    pub async fn run(self) {
        for _ in 0..TXNS_PER_CLIENT {
            self.run_one().await;
        }
    }

    /// Runs one transaction, with retries, or one historical read.
    pub async fn run_one(&self) {
        match self.rng.below(8) {
            0 => self.historical_read().await,
            _ => {
                for _ in 0..4 {
                    if self.attempt_with_interruptions().await {
                        break;
                    }
                }
            }
        }
    }

    /// Runs a transaction that may be canceled, or abandoned at a random await point. Returns false
    /// if it should be retried.
    async fn attempt_with_interruptions(&self) -> bool {
        let cancel = CancelToken::default();
        if self.workload.cancels_txns && self.rng.below(4) == 0 {
            let (cancel, client, polls) = (cancel.clone(), self.clone(), self.rng.below(60));
            let task = async move {
                for _ in 0..polls {
                    client.runtime.yield_now().await;
                }
                cancel.cancel();
            };
            self.runtime.spawn("cancel", Box::pin(task));
        }
        let is_abandoned = self.workload.abandons_txns && self.rng.below(4) == 0;
        let attempt = Box::pin(self.clone().attempt(cancel, is_abandoned || self.tolerates_failures));
        if is_abandoned {
            AbandonAfter(attempt, self.rng.below(60)).await.unwrap_or(true)
        } else {
            attempt.await
        }
    }

    async fn attempt(self, cancel: CancelToken, has_private_row: bool) -> bool {
        let number = self.log.transactions.fetch_add(1, Ordering::SeqCst);
        let reads_only = self.rng.below(6) == 0;
        let options = TxnOptions {
            read_only: reads_only,
            session: number + u64::from(self.log.is_multi_shard),
            cancel,
            lock_timeout: (self.rng.below(3) == 0).then_some(Duration::from_micros(200)),
            ..TxnOptions::default()
        };
        let began = self.log.tick();
        self.log.gateways.lock().unwrap().insert(format!("T{number}"), self.db.node());
        let mut running =
            RunningTxn { txn: self.db.begin(options), events: Vec::new(), savepoints: Vec::new() };
        if let Err(error) = self.statements(&mut running, reads_only).await {
            self.pause().await;
            running.txn.rollback().await;
            return !matches!(error, TxnError::Retry { .. } | TxnError::Deadlock { .. });
        }
        if self.rng.below(12) == 0 {
            running.txn.rollback().await;
            return true;
        }
        let private = FIRST_PRIVATE_ROW + number as Row;
        if has_private_row && !reads_only {
            let contents = self.new_contents();
            let value = Bytes::from(format!("v{}", contents.version));
            if running.txn.put(key(private), value).await.is_err() {
                running.txn.rollback().await;
                return true;
            }
            running.events.push(Event::Write { row: private, contents: Some(contents) });
        }
        let mut committed = CommittedTxn {
            name: format!("T{number}"),
            began,
            ended: None,
            commit_ts: 0,
            events: running.events,
        };
        if has_private_row && !reads_only {
            self.log.undecided.lock().unwrap().insert(private, committed.clone());
        }
        let result = running.txn.commit().await;
        if self.tolerates_failures && matches!(result, Err(TxnError::Ambiguous(_))) {
            return true;
        }
        self.log.undecided.lock().unwrap().remove(&private);
        match result {
            Ok(commit_ts) => {
                committed.ended = Some(self.log.tick());
                committed.commit_ts = commit_ts.0;
                assert!(
                    !commit_ts.is_zero() || history::final_writes(&committed).is_empty(),
                    "{committed:?}"
                );
                self.log.committed.lock().unwrap().push(committed);
                true
            }
            Err(TxnError::Retry { .. } | TxnError::Deadlock { .. }) => false,
            Err(TxnError::LockTimeout | TxnError::Canceled) => true,
            Err(TxnError::Unavailable(_)) if self.tolerates_failures => true,
            Err(other) => panic!("a commit failed with {other}"),
        }
    }

    async fn statements(&self, running: &mut RunningTxn, reads_only: bool) -> Result<(), TxnError> {
        for _ in 0..1 + self.rng.below(4) {
            self.pause().await;
            if !reads_only && self.rng.below(5) == 0 {
                let savepoint = running.txn.writes.savepoint();
                running.savepoints.push(savepoint);
                running.events.push(Event::Savepoint);
            }
            let mark = running.events.len();
            let result = self.statement(running, reads_only).await;
            if result.is_err() {
                running.events.truncate(mark);
            }
            let should_roll_back = match &result {
                Ok(()) => self.rng.below(6) == 0,
                // Act like a client that rolls back to its savepoint and continues.
                Err(TxnError::Retry { .. } | TxnError::Deadlock { .. } | TxnError::LockTimeout) => true,
                Err(TxnError::Exists { .. }) => true,
                Err(_) => false,
            };
            match running.savepoints.last().copied().filter(|_| should_roll_back) {
                Some(savepoint) => {
                    running.savepoints.pop();
                    running.txn.rollback_to(savepoint).await?;
                    running.events.push(Event::RollBack);
                }
                None => result?,
            }
            if self.tolerates_failures && self.rng.below(4) == 0 {
                running.txn.make_resumable().await;
                self.pause().await;
            }
        }
        Ok(())
    }

    async fn statement(&self, running: &mut RunningTxn, reads_only: bool) -> Result<(), TxnError> {
        let operations: Vec<Operation> =
            (0..1 + self.rng.below(2)).map(|_| Operation::random(&self.rng, reads_only)).collect();
        running.txn.begin_statement().await?;
        let mark = running.events.len();
        let mut restarts = 0;
        loop {
            let mut result = Ok(());
            for operation in &operations {
                result = self.operate(running, *operation).await;
                if result.is_err() {
                    break;
                }
                self.pause().await;
            }
            match result {
                Err(TxnError::Retry { .. }) if restarts < 3 && self.rng.below(4) > 0 => {
                    restarts += 1;
                    running.events.truncate(mark);
                    running.txn.restart_statement().await?;
                }
                result => return result,
            }
        }
    }

    async fn operate(&self, running: &mut RunningTxn, operation: Operation) -> Result<(), TxnError> {
        match operation {
            Operation::Get(row) => {
                let value = running.txn.get(&key(row)).await?;
                running.record_read(row, value.as_deref());
            }
            Operation::GetMany(one, other) => {
                let rows = [one, other];
                let mut values = [None, None];
                let mut found = |position: usize, value: Option<&[u8]>| {
                    values[position] = value.map(Bytes::copy_from_slice);
                    true
                };
                running.txn.get_many(&rows.map(key), Read::PLAIN, &mut found).await?;
                for (row, value) in rows.into_iter().zip(values) {
                    running.record_read(row, value.as_deref());
                }
            }
            Operation::GetShared(row) => {
                running.txn.lock_row(&key(row), LockStrength::Share).await?;
                self.pause().await;
                let value = running.txn.get(&key(row)).await?;
                running.record_read(row, value.as_deref());
            }
            Operation::GetForUpdate(row) => {
                self.get_for_update(running, row).await?;
            }
            Operation::Scan { from, to, reverse, limit, chunk } => {
                self.scan(running, from..to, reverse, limit, chunk).await?;
            }
            Operation::PutBlind(row) => self.write(running, row, true).await?,
            Operation::DeleteBlind(row) => self.write(running, row, false).await?,
            Operation::ReadThenPut(row) => {
                let value = running.txn.get(&key(row)).await?;
                running.record_read(row, value.as_deref());
                self.pause().await;
                self.write(running, row, true).await?;
            }
            Operation::Update(row) => {
                if self.get_for_update(running, row).await? {
                    self.write(running, row, true).await?;
                }
            }
            Operation::DeleteFound(row) => {
                if self.get_for_update(running, row).await? {
                    self.write(running, row, false).await?;
                }
            }
            Operation::InsertAbsent(row) => {
                if !self.get_for_update(running, row).await? {
                    self.write(running, row, true).await?;
                }
            }
            Operation::InsertNew(one, other) => self.insert_new(running, &[one, other]).await?,
            Operation::ChangeSeen { from, to, deletes } => {
                self.change_seen(running, from..to, deletes).await?;
            }
        }
        Ok(())
    }

    /// Inserts rows in bulk if none of them exists. That counts as a read of each row.
    async fn insert_new(&self, running: &mut RunningTxn, rows: &[Row]) -> Result<(), TxnError> {
        let rows: BTreeMap<Row, Contents> = rows.iter().map(|row| (*row, self.new_contents())).collect();
        let entries = rows.iter().map(|(row, new)| (key(*row), Bytes::from(format!("v{}", new.version))));
        running.txn.insert_new(entries.collect()).await?;
        for (row, contents) in rows {
            running.record_read(row, None);
            running.events.push(Event::Write { row, contents: Some(contents) });
        }
        running.txn.writes.advance_command();
        Ok(())
    }

    /// Scans a range of rows and updates or deletes the existing ones in bulk.
    async fn change_seen(
        &self,
        running: &mut RunningTxn,
        rows: Range<Row>,
        deletes: bool,
    ) -> Result<(), TxnError> {
        let mut scan = Scan { start: key(rows.start), end: key(rows.end), reverse: false };
        let mut found = BTreeMap::new();
        let mut collect_row = |key: &[u8], value: &[u8]| {
            let row = std::str::from_utf8(&key[TABLE.len()..]).expect("text").parse().expect("a row");
            found.insert(row, parse_version(value));
            true
        };
        if !rows.is_empty() {
            while let Some(resume_key) = running.txn.scan(&scan, &mut collect_row).await? {
                assert!(self.log.is_multi_shard, "within one shard, these few rows fit in one chunk");
                scan.start = resume_key;
            }
        }
        for row in rows {
            let found = found.get(&row).copied();
            running.events.push(Event::Read { row, predicate: Predicate::Exists, found });
        }
        self.pause().await;
        let changed: Vec<(Row, Option<Contents>)> =
            found.keys().map(|row| (*row, (!deletes).then(|| self.new_contents()))).collect();
        let value = |new: &Contents| Bytes::from(format!("v{}", new.version));
        let entries = changed.iter().map(|(row, new)| (key(*row), new.as_ref().map(value)));
        running.txn.update_unchanged(entries.collect()).await?;
        for (row, contents) in changed {
            running.events.push(Event::Write { row, contents });
        }
        running.txn.writes.advance_command();
        Ok(())
    }

    async fn get_for_update(&self, running: &mut RunningTxn, row: Row) -> Result<bool, TxnError> {
        let value = running.txn.get_for_update(&key(row)).await?;
        running.record_read(row, value.as_deref());
        self.pause().await;
        Ok(value.is_some())
    }

    fn new_contents(&self) -> Contents {
        Contents { version: 1 + self.log.versions.fetch_add(1, Ordering::SeqCst), attribute: 0 }
    }

    async fn write(&self, running: &mut RunningTxn, row: Row, exists: bool) -> Result<(), TxnError> {
        let contents = exists.then(|| self.new_contents());
        match contents {
            Some(contents) => {
                running.txn.put(key(row), Bytes::from(format!("v{}", contents.version))).await?;
            }
            None => running.txn.delete(key(row)).await?,
        }
        running.events.push(Event::Write { row, contents });
        // Make the write visible to the rest of the statement.
        running.txn.writes.advance_command();
        Ok(())
    }

    /// Scans at most `limit` rows, `chunk` rows at a time.
    async fn scan(
        &self,
        running: &mut RunningTxn,
        rows: Range<Row>,
        reverse: bool,
        limit: usize,
        chunk: usize,
    ) -> Result<(), TxnError> {
        let mut span = Scan { start: key(rows.start), end: key(rows.end), reverse };
        let mut found: Vec<(Row, Version)> = Vec::new();
        loop {
            let mut taken = 0;
            let mut row = |key: &[u8], value: &[u8]| {
                let text = std::str::from_utf8(&key[TABLE.len()..]).expect("text");
                found.push((text.parse().expect("a row"), parse_version(value)));
                taken += 1;
                taken < chunk && found.len() < limit
            };
            match running.txn.scan(&span, &mut row).await? {
                None => break,
                Some(_) if found.len() >= limit => break,
                Some(at) if reverse => span.end = at,
                Some(at) => span.start = at,
            }
            self.pause().await;
        }
        // A scan that stopped at its limit has not read the rows beyond the last one returned.
        let covered = match found.last() {
            Some((last, _)) if found.len() >= limit && reverse => *last..rows.end,
            Some((last, _)) if found.len() >= limit => rows.start..last + 1,
            _ => rows,
        };
        let order = found.is_sorted_by(|a, b| if reverse { a.0 > b.0 } else { a.0 < b.0 });
        assert!(order, "in order and each once: {found:?}");
        assert!(found.iter().all(|(row, _)| covered.contains(row)), "{found:?} in {covered:?}");
        let found: BTreeMap<Row, Version> = found.into_iter().collect();
        for row in covered {
            let found = found.get(&row).copied();
            running.events.push(Event::Read { row, predicate: Predicate::Exists, found });
        }
        Ok(())
    }

    /// Reads all contended rows as of a recent timestamp.
    async fn historical_read(&self) {
        let now = match self.db.now().await {
            Err(_) if self.tolerates_failures => return,
            now => now.expect("a timestamp"),
        };
        let as_of = now.sub_micros(self.rng.below(400));
        let options = TxnOptions { as_of: Some(as_of), ..TxnOptions::default() };
        let mut running =
            RunningTxn { txn: self.db.begin(options), events: Vec::new(), savepoints: Vec::new() };
        match self.scan(&mut running, 0..ROWS, self.rng.below(2) == 0, 100, 2).await {
            Ok(()) => {}
            Err(TxnError::SnapshotTooOld { .. }) if self.workload.runs_gc => return,
            Err(TxnError::Retry { .. } | TxnError::Unavailable(_)) if self.tolerates_failures => return,
            Err(other) => panic!("a historical read failed with {other}"),
        }
        let commit_ts = running.txn.commit().await.expect("nothing was written");
        assert_eq!(commit_ts, as_of);
        // A historical read is exempt from real-time ordering.
        self.log.committed.lock().unwrap().push(CommittedTxn {
            name: "historical read".into(),
            began: 0,
            ended: None,
            commit_ts: as_of.0,
            events: running.events,
        });
    }
}

/// Abandons a future after the given number of polls. Yields `None` if it has not completed by
/// then.
struct AbandonAfter(Pin<Box<dyn Future<Output = bool> + Send>>, u64);

impl Future for AbandonAfter {
    type Output = Option<bool>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<bool>> {
        if self.1 == 0 {
            return Poll::Ready(None);
        }
        self.1 -= 1;
        self.0.as_mut().poll(context).map(Some)
    }
}

/// Returns all stored versions of a row, newest first. `None` is a deletion.
pub fn stored_versions(engine: &dyn Engine, row: Row) -> Vec<(Timestamp, Option<Version>)> {
    let (mut versions, mut value) = (Vec::new(), Vec::new());
    let mut at = Timestamp::MAX;
    loop {
        match mvcc::get(engine, &key(row), at, &mut value) {
            Ok(found) if !found.ts.is_zero() => {
                versions.push((found.ts, found.exists.then(|| parse_version(&value))));
                at = Timestamp(found.ts.0 - 1);
            }
            Ok(_) | Err(cairn_kv::Error::BelowGcThreshold { .. }) => return versions,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Asserts that no locks, intents or transaction records remain.
pub fn assert_nothing_is_left(engine: &dyn Engine, db: &Db) {
    assert_eq!(db.describe_locks(), "", "locks are left on node {}", db.node());
    let prefix = local_keys::txn_record_prefix();
    let end = cairn_kv::encoding::prefix_end(&prefix);
    for (cf, start, end, what) in
        [(Cf::Lock, &b""[..], &b""[..], "intents"), (Cf::Local, &prefix[..], &end[..], "records")]
    {
        let mut iter = engine.iter(cf, start, end).expect("an iterator");
        iter.seek_to_first();
        assert!(!iter.valid(), "{what} are left: {}", iter.key().escape_ascii());
    }
}

/// Checks the recorded history, and that storage agrees with it. Returns the number of committed
/// transactions.
pub fn check_history(log: &HistoryLog, engine: &dyn Engine, collects: bool) -> Result<usize, Violation> {
    let mut committed = std::mem::take(&mut *log.committed.lock().unwrap());
    for (row, mut undecided) in std::mem::take(&mut *log.undecided.lock().unwrap()) {
        if let Some((ts, _)) = stored_versions(engine, row).first() {
            undecided.commit_ts = ts.0;
            committed.push(undecided);
        }
    }
    let gateways = log.gateways.lock().unwrap();
    let is_ordered = |one: &CommittedTxn, other: &CommittedTxn| {
        let is_one_gateway = gateways.get(&one.name) == gateways.get(&other.name);
        !log.is_multi_shard || is_one_gateway || history::share_row(one, other)
    };
    history::check_where(&BTreeMap::new(), &committed, is_ordered)?;
    check_storage(engine, &committed, collects)?;
    Ok(committed.len())
}

/// Checks that every stored version was committed at the reported timestamp, and that no committed
/// version is missing. With `collects`, only the newest version of each row must remain.
fn check_storage(engine: &dyn Engine, committed: &[CommittedTxn], collects: bool) -> Result<(), Violation> {
    let mut expected: BTreeMap<Row, BTreeMap<u64, Option<Version>>> = BTreeMap::new();
    for one in committed {
        for (row, contents) in history::final_writes(one) {
            let version = contents.map(|contents| contents.version);
            expected.entry(row).or_default().insert(one.commit_ts, version);
        }
    }
    let rows: BTreeSet<Row> = expected.keys().copied().chain(0..ROWS).collect();
    for row in rows {
        let none = BTreeMap::new();
        let expected = expected.get(&row).unwrap_or(&none);
        let stored = stored_versions(engine, row);
        for (ts, version) in &stored {
            if expected.get(&ts.0) != Some(version) {
                return Err(Violation::Read(format!("storage has {version:?} at {ts} in row {row}")));
            }
        }
        let stored_timestamps: BTreeSet<u64> = stored.iter().map(|(ts, _)| ts.0).collect();
        let newest = expected.keys().next_back();
        for (ts, version) in expected {
            let must_be_there = if collects { Some(ts) == newest } else { true };
            // Tombstones may be missing.
            if must_be_there && version.is_some() && !stored_timestamps.contains(ts) {
                return Err(Violation::Read(format!("storage lacks {version:?} at {ts} in row {row}")));
            }
        }
    }
    Ok(())
}

pub fn seeds(default_count: u64) -> Range<u64> {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    let first = number("CAIRN_FIRST_SEED").unwrap_or(0);
    first..first + number("CAIRN_SEEDS").unwrap_or(default_count)
}
