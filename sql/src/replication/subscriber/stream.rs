//! Applies the replication stream.
//!
//! Changes are applied as they arrive, so the worker buffers no transaction. Consecutive
//! transactions of the publisher form a *group*, which is one local transaction. A group ends when
//! no further message has arrived or when it reaches a limit, so grouping adds no waiting.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;

use super::insert_run::InsertRun;
use super::publisher::Publisher;
use super::target::{RowChange, Target};
use super::worker::{Worker, now, with_prefix};
use super::{CONNECTION_FAILURE, only, protocol_violation, qualified_name};
use crate::jobs::env;
use crate::replication::pgoutput::{Frame, Lsn, Message, OldTuple};
use crate::{Result, SqlError};

/// Limits on a group. They keep it within the write buffer, and its locks short.
const MAX_GROUP_ROWS: u64 = 4096;
const MAX_GROUP_BYTES: usize = 1 << 20;
const MAX_GROUP_NANOS: u64 = 100_000_000;

/// How long the worker waits for a message before it checks its timers. This is also the minimum
/// time between commits that only advance the position.
const TICK: Duration = Duration::from_millis(100);

const STATUS_INTERVAL_NANOS: u64 = 1_000_000_000;

/// After this many ticks without a message, the worker requests a keepalive, and gives up.
const PING_TICKS: u32 = 10;
const TIMEOUT_TICKS: u32 = 600;

/// Maximum number of tables that are reported as ignored.
const MAX_IGNORED_TABLES: usize = 100;

pub(super) struct Stream<'a> {
    worker: &'a mut Worker,
    publisher: Publisher,
    /// The published tables, by the publisher's OID.
    targets: BTreeMap<u32, Target>,
    group: Group,
    inserts: InsertRun,
    /// The position that is committed locally.
    durable: Lsn,
    /// Transactions up to this commit LSN are committed one by one, and without COPY.
    ungrouped_until: Lsn,
    /// Monotonic times of the last commit and the last status update.
    committed_at: u64,
    acknowledged_at: u64,
}

/// The transactions in the open local transaction, including an incomplete one.
#[derive(Default)]
struct Group {
    number: u64,
    transactions: u64,
    last_lsn: Lsn,
    rows: u64,
    bytes: usize,
}

impl<'a> Stream<'a> {
    /// Takes over a connection on which replication has started at the worker's stored position.
    pub fn new(worker: &'a mut Worker, publisher: Publisher, ungrouped_until: Lsn) -> Stream<'a> {
        Stream {
            durable: Lsn(worker.state.applied_lsn),
            worker,
            publisher,
            targets: BTreeMap::new(),
            group: Group::default(),
            inserts: InsertRun::default(),
            ungrouped_until,
            committed_at: 0,
            acknowledged_at: 0,
        }
    }

    /// Applies changes until an error occurs or the session is canceled.
    pub async fn follow(&mut self) -> Result<Infallible> {
        let (runtime, mut idle_ticks) = (env(&self.worker.claim.node).runtime.clone(), 0);
        loop {
            // This also lets the runtime notice the data that has arrived in the meantime.
            runtime.yield_now().await;
            let can_commit = self.can_commit();
            let frames = tokio::select! {
                biased;
                frames = self.publisher.receive() => Some(frames?),
                () = async { if !can_commit { runtime.sleep(TICK).await } } => None,
            };
            match frames {
                Some(frames) if frames.is_empty() => {
                    return Err(SqlError::new(CONNECTION_FAILURE, "the publisher ended the stream"));
                }
                Some(frames) => {
                    (self.worker.state.receipt_time, idle_ticks) = (now(&self.worker.claim.node), 0);
                    for frame in frames {
                        self.handle_frame(frame).await?;
                    }
                    if self.can_commit() && self.is_group_full() {
                        self.commit().await?;
                    }
                }
                None if can_commit => self.commit().await?,
                None if idle_ticks == TIMEOUT_TICKS => {
                    return Err(SqlError::new(
                        CONNECTION_FAILURE,
                        "the publisher has not responded for 60 s",
                    ));
                }
                None => idle_ticks += 1,
            }
            if self.nanos() - self.acknowledged_at >= STATUS_INTERVAL_NANOS {
                self.acknowledge(idle_ticks >= PING_TICKS).await?;
            }
        }
    }

    /// Closes the connection after an error. If several transactions or rows failed together,
    /// returns the commit LSN of the last transaction.
    pub fn into_failed_group(self) -> Option<Lsn> {
        (self.group.transactions > 1 || self.inserts.is_copying()).then_some(self.group.last_lsn)
    }

    async fn handle_frame(&mut self, frame: Bytes) -> Result<()> {
        match Frame::decode(frame)? {
            Frame::XLogData { time, data, .. } => {
                self.worker.state.send_time = time;
                self.group.bytes += data.len();
                self.handle_message(Message::decode(data)?).await
            }
            Frame::Keepalive { end, time, reply_requested } => {
                self.worker.state.send_time = time;
                if self.worker.current_lsn.is_none() {
                    self.advance(end);
                }
                if reply_requested { self.acknowledge(false).await } else { Ok(()) }
            }
            Frame::StatusUpdate { .. } => Err(protocol_violation("a status update")),
        }
    }

    async fn handle_message(&mut self, message: Message) -> Result<()> {
        self.inserts.end_before(&mut self.worker.session, &message).await?;
        let (relation, change) = match &message {
            Message::Insert { relation, new } => (relation, RowChange::Insert(new)),
            Message::Update { relation, old, new } => {
                let old = old.as_ref().map(|(OldTuple::Key(old) | OldTuple::Full(old))| &old[..]);
                (relation, RowChange::Update(old, new))
            }
            Message::Delete { relation, old: OldTuple::Key(old) | OldTuple::Full(old) } => {
                (relation, RowChange::Delete(old))
            }
            Message::Begin { commit_lsn, .. } => {
                if self.worker.current_lsn.replace(*commit_lsn).is_some() {
                    return Err(protocol_violation("a transaction within another"));
                }
                (self.group.transactions, self.group.last_lsn) = (self.group.transactions + 1, *commit_lsn);
                return Ok(());
            }
            Message::Commit { commit_lsn, end_lsn, .. } => {
                return self.end_transaction(*commit_lsn, *end_lsn).await;
            }
            Message::Truncate { relations, restart_identity, .. } => {
                return self.truncate(relations, *restart_identity).await;
            }
            Message::Relation(relation) => {
                self.targets.insert(relation.oid, Target::new(relation.clone()));
                return Ok(());
            }
            // Values are read as the types of the local columns.
            Message::Type { .. } | Message::Origin { .. } | Message::Logical { .. } => return Ok(()),
        };
        if self.should_apply(*relation).await? {
            let target = self.targets.get_mut(relation).expect("should_apply found it");
            self.group.rows += 1;
            if let RowChange::Insert(row) = change
                && self.group.last_lsn > self.ungrouped_until
                && self.inserts.push(&mut self.worker.session, target, row).await?
            {
                return Ok(());
            }
            target.apply(&mut self.worker.session, change).await?;
        }
        Ok(())
    }

    async fn end_transaction(&mut self, commit_lsn: Lsn, end_lsn: Lsn) -> Result<()> {
        if self.worker.current_lsn != Some(commit_lsn) || end_lsn <= commit_lsn {
            return Err(protocol_violation("a commit with a wrong LSN"));
        }
        self.worker.session.run_deferred().await?;
        if self.worker.state.skip_lsn == commit_lsn.0 {
            tracing::warn!(subscription = self.worker.desc.name, lsn = %commit_lsn, "skipped a transaction as requested");
            self.worker.state.skip_lsn = 0;
        }
        self.advance(end_lsn);
        if commit_lsn <= self.ungrouped_until || self.is_group_full() {
            self.commit().await?;
        }
        self.worker.current_lsn = None;
        Ok(())
    }

    /// Records that all transactions below `lsn` have been applied.
    fn advance(&mut self, lsn: Lsn) {
        let state = &mut self.worker.state;
        state.applied_lsn = state.applied_lsn.max(lsn.0);
        state.error.take_if(|error| error.lsn < lsn.0);
        if state.skip_lsn != 0 && state.skip_lsn < lsn.0 {
            let lsn = Lsn(std::mem::take(&mut state.skip_lsn));
            tracing::warn!(subscription = self.worker.desc.name, %lsn, "found no transaction to skip");
        }
    }

    /// Returns whether the current transaction's changes of a table apply. If so, it is locked.
    async fn should_apply(&mut self, relation: u32) -> Result<bool> {
        let worker = &mut *self.worker;
        let Lsn(lsn) =
            worker.current_lsn.ok_or_else(|| protocol_violation("a change outside a transaction"))?;
        if lsn == worker.state.skip_lsn || lsn < worker.state.applied_lsn {
            return Ok(false);
        }
        let target =
            self.targets.get_mut(&relation).ok_or_else(|| protocol_violation("an unknown relation"))?;
        if target.locked_in.replace(self.group.number) != Some(self.group.number) {
            Box::pin(target.lock(&worker.claim.node, &mut worker.session)).await?;
        }
        let (table, ignored) = (target.table(), &mut worker.state.ignored_tables);
        if let Some(subscribed) = worker.tables.get(&table.id) {
            return Ok(cairn_kv::safeguard!(apply_after_copy, lsn >= subscribed.copied_lsn));
        }
        if ignored.len() < MAX_IGNORED_TABLES && !ignored.contains(&table.id) {
            ignored.push(table.id);
            tracing::warn!(
                subscription = worker.desc.name,
                table = table.name,
                "ignored the changes of a table that is not subscribed; REFRESH PUBLICATION adds and copies it"
            );
        }
        Ok(false)
    }

    /// Empties tables. The publisher lists all that CASCADE has reached, and no other may be lost.
    #[boxed]
    async fn truncate(&mut self, relations: &[u32], restarts_identity: bool) -> Result<()> {
        let mut names = Vec::new();
        for relation in relations {
            if self.should_apply(*relation).await? {
                let (catalog, table) = (self.worker.session.catalog(), self.targets[relation].table());
                names.push(format!("{}{}", only(table.is_partitioned()), qualified_name(&catalog, table)));
            }
        }
        if names.is_empty() {
            return Ok(());
        }
        // The tables may have different owners. Each trigger still runs as the owner of its table.
        let (owner, session) = (self.worker.owner()?, &mut self.worker.session);
        session.run_deferred().await?;
        session.act_as(owner);
        let sql = format!(
            "TRUNCATE {}{}",
            names.join(", "),
            if restarts_identity { " RESTART IDENTITY" } else { "" }
        );
        session.run_utility(&sql).await.map_err(|error| with_prefix(error, &format!("could not apply {sql}")))
    }

    async fn commit(&mut self) -> Result<()> {
        self.worker.progress.rows += self.group.rows;
        self.worker.commit(&[]).await?;
        self.group = Group { number: self.group.number + 1, ..Group::default() };
        (self.durable, self.committed_at) = (Lsn(self.worker.state.applied_lsn), self.nanos());
        self.acknowledge(false).await
    }

    async fn acknowledge(&mut self, requests_reply: bool) -> Result<()> {
        self.acknowledged_at = self.nanos();
        self.publisher.acknowledge(self.durable, now(&self.worker.claim.node), requests_reply).await
    }

    fn can_commit(&self) -> bool {
        let has_advanced = self.worker.state.applied_lsn > self.durable.0;
        let is_due = has_advanced && Duration::from_nanos(self.nanos() - self.committed_at) >= TICK;
        self.worker.current_lsn.is_none() && (self.group.transactions > 0 || is_due)
    }

    fn is_group_full(&self) -> bool {
        self.group.rows >= MAX_GROUP_ROWS
            || self.group.bytes >= MAX_GROUP_BYTES
            || self.nanos() - self.committed_at >= MAX_GROUP_NANOS
    }

    fn nanos(&self) -> u64 {
        env(&self.worker.claim.node).clock.monotonic_nanos()
    }
}
