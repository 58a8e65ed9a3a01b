//! What each transaction has read, written and locked, and the rules for those results.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::env::NodeId;
use cairn_kv::mvcc::{SeqNum, TxnId};
use cairn_kv::probe::{Freshness, ObservedRead, ReadUse, TxnEvent};
use cairn_raft::ShardId;
use cairn_sql::session::SqlNode;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::rowenc::key::index_prefix;
use cairn_txn::LockStrength;

use super::leases::Leases;
use super::versions::{Version, Versions, value_at, visible};
use super::{Step, Violations, in_span};

/// How often a statement may restart or look for its leaseholders once the faults have stopped.
/// Conflicts with other sessions alone can cause 40 restarts, each of which does both.
const MAX_ATTEMPTS: u32 = 120;

#[derive(Default)]
pub(super) struct Transactions {
    all: Vec<Transaction>,
    /// The position in `all` of the latest transaction with each gateway and id.
    by_name: BTreeMap<(NodeId, u64), usize>,
    /// See [`TxnEvent::LendWrites`].
    lent: BTreeMap<(TxnId, SeqNum), BTreeMap<Bytes, Vec<Write>>>,
    pub(super) counts_attempts: bool,
}

#[derive(Default)]
struct Transaction {
    name: (NodeId, u64),
    /// A snapshot above each timestamp was requested after the step.
    requests: Vec<(Timestamp, Step)>,
    highest_snapshot: Timestamp,
    statement_began: Step,
    attempts: u32,
    reads: Vec<Read>,
    latest_reads: Vec<LatestRead>,
    /// The values that the running statement has read under locks, since its last rollback.
    locked_values: BTreeMap<Bytes, Option<Bytes>>,
    /// The writes that are not rolled back, oldest first.
    writes: BTreeMap<Bytes, Vec<Write>>,
    last_undo: Step,
    locks: Vec<(Bytes, LockStrength, Step)>,
    /// By shard, session and key, the first and last step at which a read relied on a weak lock.
    weak_locks: BTreeMap<(ShardId, (u64, Bytes)), (Step, Step)>,
    commit: Option<Commit>,
}

struct Read {
    /// The rows are ascending.
    result: ObservedRead,
    /// The ascending keys for which the transaction sees its own writes.
    own_keys: Vec<Bytes>,
    step: Step,
    requested_after: Step,
    is_discarded: bool,
}

/// A read without a timestamp: one under a lock, or the discovery of a duplicate key.
struct LatestRead {
    key: Bytes,
    exists: bool,
    is_locked: bool,
    step: Step,
}

#[derive(Clone)]
struct Write {
    seq: SeqNum,
    value: Option<Bytes>,
    is_certain: bool,
    /// The committed value that the statement had read under its lock.
    replaces: Option<Option<Bytes>>,
}

#[derive(Clone, Copy, Debug)]
struct Commit {
    ts: Timestamp,
    step: Step,
    is_read_only: bool,
    is_serializable: bool,
}

/// Acknowledged commits in the order of their steps, each with the highest timestamp so far.
#[derive(Default)]
struct Acknowledged(Vec<(Step, Timestamp)>);

impl Acknowledged {
    fn add(&mut self, commit: Commit) {
        self.0.push((commit.step, commit.ts.max(self.highest_before(Step::MAX))));
    }

    fn highest_before(&self, step: Step) -> Timestamp {
        self.0[..self.0.partition_point(|(at, _)| *at < step)].last().map_or(Timestamp::ZERO, |(_, ts)| *ts)
    }
}

impl Transactions {
    pub(super) fn observe(
        &mut self,
        name: (NodeId, u64),
        event: TxnEvent<'_>,
        step: Step,
        violations: &mut Violations,
    ) {
        if matches!(event, TxnEvent::Begin) {
            self.by_name.insert(name, self.all.len());
            self.all.push(Transaction { name, ..Transaction::default() });
        }
        if let TxnEvent::Join(node, id) = event {
            let copy = std::mem::take(&mut self.all[self.by_name[&(node, id)]]);
            self.all[self.by_name[&name]].join(copy);
        }
        let txn = &mut self.all[self.by_name[&name]];
        match event {
            TxnEvent::LendWrites(id, seq) => drop(self.lent.insert((id, seq), txn.writes.clone())),
            TxnEvent::InheritWrites(id, seq) => txn.writes.clone_from(&self.lent[&(id, seq)]),
            _ => {}
        }
        if self.counts_attempts && matches!(event, TxnEvent::RestartStatement | TxnEvent::Reroute) {
            txn.attempts += 1;
            violations.require(txn.attempts <= MAX_ATTEMPTS, "statements end once the faults stop", || {
                format!("transaction {name:?} made {MAX_ATTEMPTS} attempts")
            });
        }
        txn.observe(event, step, violations);
    }

    /// Records a read that belongs to no transaction.
    pub(super) fn observe_read(&mut self, result: ObservedRead, step: Step) {
        let read = Read { result, own_keys: Vec::new(), step, requested_after: 0, is_discarded: false };
        self.all.push(Transaction { reads: vec![read], ..Transaction::default() });
    }

    /// See [`super::Model::check_transactions`].
    pub(super) fn check(
        &self,
        versions: &Versions,
        leases: &Leases,
        are_clocks_bounded: bool,
        violations: &mut Violations,
    ) -> u64 {
        let mut committed: Vec<(Commit, &Transaction)> =
            self.all.iter().filter_map(|txn| Some((txn.commit?, txn))).collect();
        committed.sort_by_key(|(commit, _)| commit.step);
        let (mut anywhere, mut by_key) = (Acknowledged::default(), BTreeMap::<Bytes, Acknowledged>::new());
        for (commit, txn) in &committed {
            txn.check_commit(*commit, versions, violations);
            txn.check_weak_locks(leases, violations);
            for key in
                txn.writes.keys().filter(|key| versions.of(key).iter().any(|version| version.ts == commit.ts))
            {
                anywhere.add(*commit);
                by_key.entry(key.clone()).or_default().add(*commit);
            }
        }
        check_locks(&committed, violations);
        for (txn, read) in self.all.iter().flat_map(|txn| txn.reads.iter().map(move |read| (txn, read))) {
            let ObservedRead { start, end, ts, freshness, .. } = &read.result;
            if let Some(key) = read.find_difference(versions, |_| *ts) {
                // Resolution can store a version after a read that should have seen its intent.
                let rule = match visible(versions.of(key), *ts) {
                    Some(version) if version.step > read.step => "no version appears below a finished read",
                    _ => "a read returns the versions at its timestamp",
                };
                violations.require(false, rule, || txn.describe(read, key, versions));
            }
            let is_one_shard = versions.sharded_at.is_none_or(|step| step > read.step);
            let required = match freshness {
                Freshness::None => continue,
                Freshness::Keys if !is_one_shard => {
                    let written =
                        in_span(&by_key, start, end).filter(|(key, _)| !read.own_keys.contains(key));
                    written
                        .map(|(_, commits)| commits.highest_before(read.requested_after))
                        .max()
                        .unwrap_or_default()
                }
                _ => anywhere.highest_before(read.requested_after),
            };
            let clock =
                leases.clock_at(read.requested_after, (*freshness == Freshness::Keys).then_some(start));
            violations.require(
                clock <= *ts || !are_clocks_bounded,
                "a snapshot is above the clocks of its leaseholders",
                || {
                    let step = read.requested_after;
                    format!("{freshness:?}: {clock} in step {step}: {}", txn.describe(read, start, versions))
                },
            );
            violations.require(
                required <= *ts || !are_clocks_bounded,
                "a snapshot has the acknowledged commits",
                || {
                    format!(
                        "{freshness:?}: a commit at {required} is missing: {}",
                        txn.describe(read, start, versions)
                    )
                },
            );
        }
        self.all.iter().map(|txn| (txn.reads.len() + txn.latest_reads.len()) as u64).sum()
    }
}

impl Transaction {
    fn observe(&mut self, event: TxnEvent<'_>, step: Step, violations: &mut Violations) {
        match event {
            TxnEvent::Begin => self.requests.push((Timestamp::ZERO, step)),
            TxnEvent::Statement(earlier) => {
                (self.statement_began, self.attempts) = (step, 0);
                self.locked_values.clear();
                if let Some(earlier) = earlier {
                    self.highest_snapshot = self.highest_snapshot.max(earlier);
                    self.requests.push((self.highest_snapshot, step));
                }
            }
            TxnEvent::Read(result, seq) => self.observe_read(result, seq, step, violations),
            TxnEvent::LockedRead { key, value, seq, snapshot } => {
                self.highest_snapshot = self.highest_snapshot.max(snapshot);
                if !self.check_own_write(key, value, seq, violations) {
                    let key = Bytes::copy_from_slice(key);
                    self.locked_values.insert(key.clone(), value.cloned());
                    self.latest_reads.push(LatestRead {
                        key,
                        exists: value.is_some(),
                        is_locked: true,
                        step,
                    });
                }
            }
            // The rollback of an ALTER SEQUENCE unlocks the state in a later statement. Nothing that
            // remains depends on what was read under that lock.
            TxnEvent::DiscardLockedRead(key) if key.starts_with(&index_prefix(ids::SEQUENCES)) => {
                self.locked_values.remove(key);
                self.latest_reads.retain(|read| &read.key[..] != key);
            }
            TxnEvent::DiscardLockedRead(key) => {
                // Earlier reads of the key have reached the caller, and must still hold.
                if self.locked_values.remove(key).is_some()
                    && let Some(last) = self.latest_reads.iter().rposition(|read| &read.key[..] == key)
                {
                    self.latest_reads.remove(last);
                }
            }
            TxnEvent::Duplicate(key) => {
                if !self.writes.get(key).into_iter().flatten().any(|write| write.is_certain) {
                    self.latest_reads.push(LatestRead {
                        key: key.clone(),
                        exists: true,
                        is_locked: false,
                        step,
                    });
                }
            }
            TxnEvent::Write { key, value, seq, is_certain } => {
                let replaces = self.locked_values.remove(key).filter(|_| is_certain);
                let write = Write { seq, value: value.cloned(), is_certain, replaces };
                self.writes.entry(key.clone()).or_default().push(write);
            }
            TxnEvent::Undo(kept) => {
                self.last_undo = step;
                self.locked_values.clear();
                self.writes.retain(|_, writes| {
                    writes.retain(|write| write.seq <= kept);
                    !writes.is_empty()
                });
            }
            TxnEvent::Lock(key, strength) => match strength.and_then(LockStrength::from_wire) {
                Some(strength) if self.locks.iter().any(|held| held.1 == strength && &held.0[..] == key) => {}
                Some(strength) => self.locks.push((Bytes::copy_from_slice(key), strength, step)),
                None => {
                    self.locks.retain(|(held, ..)| &held[..] != key);
                    self.weak_locks.retain(|(_, (_, held)), _| &held[..] != key);
                }
            },
            TxnEvent::HoldsLock { key, strength, shard, session } => {
                self.weak_locks.entry((shard, (session, key.clone()))).or_insert((step, step)).1 = step;
                self.observe(TxnEvent::Lock(key, Some(strength)), step, violations);
            }
            TxnEvent::RestartStatement => self.discard_reads(self.statement_began),
            TxnEvent::Restart => self.discard_reads(0),
            TxnEvent::InheritSnapshot => self.requests.clear(),
            TxnEvent::Reroute
            | TxnEvent::Join(..)
            | TxnEvent::LendWrites(..)
            | TxnEvent::InheritWrites(..) => {}
            TxnEvent::Validate(spans) => self.check_read_set(spans, violations),
            TxnEvent::Commit { ts, is_read_only, is_serializable } => {
                self.commit = Some(Commit { ts, step, is_read_only, is_serializable });
            }
        }
    }

    fn observe_read(
        &mut self,
        mut result: ObservedRead,
        seq: SeqNum,
        step: Step,
        violations: &mut Violations,
    ) {
        if result.rows.len() > 1 && result.rows[0].0 > result.rows[1].0 {
            result.rows.reverse();
        }
        let is_ordered = result.rows.is_sorted_by(|a, b| a.0 < b.0)
            && result.rows.iter().all(|(key, _)| cairn_kv::version::in_span(key, &result.start, &result.end));
        violations.require(is_ordered, "a scan returns the keys of its span in order", || {
            format!("{:?}", result.rows)
        });
        // Only the first use of a snapshot shows its scope. Later reads may suspend that.
        if result.freshness == Freshness::All && result.ts <= self.highest_snapshot {
            result.freshness = Freshness::Keys;
        }
        if result.usage != ReadUse::Existence {
            self.highest_snapshot = self.highest_snapshot.max(result.ts);
        }
        let request = self.requests.iter().rfind(|(earlier, _)| *earlier < result.ts);
        let requested_after = request.map_or(0, |(_, step)| *step);
        let mut read = Read { result, own_keys: Vec::new(), step, requested_after, is_discarded: false };
        for (key, _) in in_span(&self.writes, &read.result.start, &read.result.end) {
            if read.result.usage == ReadUse::Candidates
                || self.check_own_write(key, read.value(key), seq, violations)
            {
                read.own_keys.push(key.clone());
            }
        }
        self.reads.push(read);
    }

    /// Returns whether a read at `seq` sees a write of this transaction, and checks its value if
    /// so.
    fn check_own_write(
        &self,
        key: &[u8],
        value: Option<&Bytes>,
        seq: SeqNum,
        violations: &mut Violations,
    ) -> bool {
        let Some(write) =
            self.writes.get(key).and_then(|writes| writes.iter().rfind(|write| write.seq <= seq))
        else {
            return false;
        };
        violations.require(
            !write.is_certain || write.value.as_ref() == value,
            "a transaction reads its own writes",
            || {
                let (name, key) = (self.name, key.escape_ascii());
                format!(
                    "{name:?} read {key} at number {seq} as {value:?}, and number {} wrote {:?}",
                    write.seq, write.value
                )
            },
        );
        true
    }

    /// Adds a shipped statement. Its copy began with the buffered writes of this transaction.
    fn join(&mut self, copy: Transaction) {
        for (key, writes) in copy.writes {
            let own = self.writes.entry(key).or_default();
            let known = own.last().map_or(0, |write| write.seq);
            own.extend(writes.into_iter().filter(|write| write.seq > known));
        }
        self.reads.extend(copy.reads);
        self.latest_reads.extend(copy.latest_reads);
        self.locks.extend(copy.locks);
        self.highest_snapshot = self.highest_snapshot.max(copy.highest_snapshot);
        self.last_undo = self.last_undo.max(copy.last_undo);
    }

    fn discard_reads(&mut self, since: Step) {
        self.reads.iter_mut().for_each(|read| read.is_discarded |= read.step > since);
        self.latest_reads.retain(|read| read.step <= since);
    }

    /// Returns the highest timestamp of the rows that the transaction has kept.
    fn last_read_ts(&self) -> Timestamp {
        let kept = self.reads.iter().filter(|read| !read.is_discarded && read.result.usage == ReadUse::Rows);
        kept.map(|read| read.result.ts).max().unwrap_or_default()
    }

    /// Checks that the read set has all that the transaction has learned without a lock. A read
    /// that is missing there gives a wrong result only if another transaction happens to change its
    /// keys.
    fn check_read_set(&self, spans: &[(Bytes, Bytes)], violations: &mut Violations) {
        let kept = self.reads.iter().filter(|read| {
            let ObservedRead { start, end, rows, usage, .. } = &read.result;
            let is_own = !read.own_keys.is_empty() && *end == key_after(start);
            let is_needed = *usage == ReadUse::Rows || *usage == ReadUse::Existence && !rows.is_empty();
            is_needed && !is_own && !read.is_discarded
        });
        let duplicates = self.latest_reads.iter().filter(|read| !read.is_locked);
        let learned = kept
            .map(|read| (&read.result.start, read.result.end.clone(), read.step))
            .chain(duplicates.map(|read| (&read.key, key_after(&read.key), read.step)));
        for (start, end, step) in learned {
            violations.require(
                covers(spans, start, &end),
                "a serializable commit validates all reads",
                || {
                    format!(
                        "{:?} read {start:?} to {end:?} in step {step}, and validates {spans:?}",
                        self.name
                    )
                },
            );
        }
    }

    /// Checks that no schema change could have committed below a read of this committed transaction.
    fn check_weak_locks(&self, leases: &Leases, violations: &mut Violations) {
        for ((shard, lock), steps) in &self.weak_locks {
            let Some(lost_at) = leases.lost_at(*shard, lock, *steps) else { continue };
            let (name, commit, ts) = (self.name, self.commit, self.last_read_ts());
            violations.require(ts <= lost_at, "a table lock covers all reads", || {
                format!("{name:?}, {commit:?}, read at {ts}; shard {shard} lost {lock:?} at {lost_at}")
            });
        }
    }

    fn check_commit(&self, commit: Commit, versions: &Versions, violations: &mut Violations) {
        let describe = |key: &Bytes| {
            format!("{:?}, {commit:?}: {key:?} has {:?}", self.name, around(versions.of(key), commit.ts))
        };
        // The state in which the transaction takes effect excludes its own versions.
        let before = |key: &Bytes| if self.writes.contains_key(key) { commit.ts.prev() } else { commit.ts };
        let value_before = |key: &Bytes| value_at(versions.of(key), before(key));
        for (key, writes) in self.writes.iter().filter(|(key, _)| !versions.is_undefined(key, commit.step)) {
            let last = writes.last().expect("a written key has a write");
            let is_stored = value_at(versions.of(key), commit.ts) == last.value.as_ref();
            violations
                .require(is_stored || !last.is_certain, "an acknowledged write is stored", || describe(key));
            let is_based_on_latest =
                writes[0].replaces.as_ref().is_none_or(|seen| seen.as_ref() == value_before(key));
            violations.require(is_based_on_latest, "no update is lost", || describe(key));
        }
        for LatestRead { key, exists, step, .. } in
            self.latest_reads.iter().filter(|_| commit.is_serializable)
        {
            let holds = value_before(key).is_some() == *exists || versions.is_undefined(key, *step);
            violations.require(holds, "a locked or duplicate key is the same at the commit", || {
                format!("exists is {exists} at step {step}: {}", describe(key))
            });
        }
        for read in self.reads.iter().filter(|read| !read.is_discarded) {
            let ObservedRead { start: key, ts, rows, usage, .. } = &read.result;
            let is_needed = commit.is_serializable || !commit.is_read_only && read.step > self.last_undo;
            if *usage == ReadUse::Existence && is_needed && !rows.is_empty() && read.own_keys.is_empty() {
                let exists = value_before(key).is_some()
                    || versions.is_undefined(key, read.step)
                    || self.has_rejected(read);
                violations.require(exists, "a referenced key exists at the commit", || describe(key));
                let is_later = commit.is_read_only || commit.ts >= *ts;
                violations.require(is_later, "a commit follows the checks that it relies on", || {
                    self.describe(read, key, versions)
                });
            } else if *usage == ReadUse::Rows
                && commit.is_serializable
                && let Some(key) = read.find_difference(versions, before)
            {
                violations.require(false, "serializable reads hold at the commit", || {
                    self.describe(read, key, versions)
                });
            }
        }
    }

    /// Returns whether a key that `check` found was then missing in the snapshot, and a rollback has
    /// followed. A strict transaction reports such a key as missing, and does not rely on it.
    fn has_rejected(&self, check: &Read) -> bool {
        self.reads.iter().any(|Read { result, step, .. }| {
            (check.step..self.last_undo).contains(step)
                && result.start == check.result.start
                && result.rows.is_empty()
        })
    }

    fn describe(&self, read: &Read, key: &Bytes, versions: &Versions) -> String {
        let ObservedRead { start, end, ts, usage, .. } = &read.result;
        format!(
            "transaction {:?} ({:?}) read {usage:?} from {start:?} to {end:?} at {ts} in step {}; \
             {key:?} was {:.80} and has {:?}",
            self.name,
            self.commit,
            read.step,
            format!("{:?}", read.value(key)),
            around(versions.of(key), *ts),
        )
    }
}

impl Read {
    fn value(&self, key: &Bytes) -> Option<&Bytes> {
        let rows = &self.result.rows;
        rows.binary_search_by(|(other, _)| other.cmp(key)).ok().map(|position| &rows[position].1)
    }

    /// Returns a key whose result differs from its version at the timestamp that `at` gives for it.
    fn find_difference<'a>(
        &'a self,
        versions: &'a Versions,
        at: impl Fn(&Bytes) -> Timestamp,
    ) -> Option<&'a Bytes> {
        let ObservedRead { start, end, rows, usage, .. } = &self.result;
        let matters =
            |key: &Bytes| self.own_keys.binary_search(key).is_err() && !versions.is_undefined(key, self.step);
        let mut rows = rows.iter().peekable();
        for (key, of_key) in in_span(&versions.keys, start, end) {
            while let Some((unknown, _)) = rows.next_if(|row| row.0 < *key) {
                if matters(unknown) {
                    return Some(unknown);
                }
            }
            let found = rows.next_if(|row| row.0 == *key).map(|row| &row.1);
            let is_omitted = found.is_none() && *usage == ReadUse::Candidates;
            if !is_omitted && found != value_at(of_key, at(key)) && matters(key) {
                return Some(key);
            }
        }
        rows.map(|row| &row.0).find(|key| matters(key))
    }
}

/// Checks that a schema change commits after the transactions that had conflicting locks before it,
/// and after their reads.
fn check_locks(committed: &[(Commit, &Transaction)], violations: &mut Violations) {
    /// The strength and step of a lock. Then its transaction's commit, the timestamp of its last
    /// read, and whether it changes the schema.
    type Grant = (LockStrength, Step, Commit, Timestamp, bool);
    let mut grants: BTreeMap<&Bytes, Vec<Grant>> = BTreeMap::new();
    let (start, end) = SqlNode::catalog_span();
    for (commit, txn) in committed {
        // Any other transaction may commit at a snapshot from before its locks.
        let changes_schema = in_span(&txn.writes, &start, &end).next().is_some();
        for (key, strength, step) in &txn.locks {
            grants.entry(key).or_default().push((
                *strength,
                *step,
                *commit,
                txn.last_read_ts(),
                changes_schema,
            ));
        }
    }
    for (key, grants) in &grants {
        for later @ (strength, step, commit, ..) in
            grants.iter().filter(|(.., changes_schema)| *changes_schema)
        {
            for earlier in
                grants.iter().filter(|(held, at, ..)| at < step && strength.conflicts().contains(*held))
            {
                let is_covered = earlier.3 <= commit.ts || earlier.2.step == commit.step;
                violations.require(is_covered, "a table lock covers all reads", || {
                    format!("{key:?}: {earlier:?} and {later:?}")
                });
                let is_ordered = earlier.2.ts <= commit.ts;
                violations.require(is_ordered, "a table lock is held until the commit", || {
                    format!("{key:?}: {earlier:?} and {later:?}")
                });
            }
        }
    }
}

/// Returns whether the union of `spans`, which are ascending by start key, contains `[start, end)`.
fn covers<'a>(spans: &'a [(Bytes, Bytes)], mut start: &'a Bytes, end: &Bytes) -> bool {
    for (from, to) in spans {
        if from <= start {
            if to.is_empty() {
                return true;
            }
            start = start.max(to);
        }
    }
    !end.is_empty() && start >= end
}

fn key_after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Returns the versions next to `ts`, for a message.
fn around(versions: &[Version], ts: Timestamp) -> &[Version] {
    let next = versions.partition_point(|version| version.ts <= ts);
    &versions[next.saturating_sub(2)..versions.len().min(next + 2)]
}
