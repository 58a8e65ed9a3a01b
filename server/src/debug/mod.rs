//! The `cairn debug` commands that dump and check the store of a stopped node.
//!
//! They never modify the store: the Raft log and RocksDB are opened read-only. The store's lock
//! file prevents a node from starting while they run.

pub mod stopped;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::{Timestamp, local_keys, mvcc, version};
use cairn_kv_rocks::{RocksEngine, RocksOptions};
use cairn_raft::debug::offline::OnLogDamage;
use cairn_raft::wal::reader::{self, ReplicaInfo};
use cairn_raft::{ShardId, StoreError, debug as log_debug};
use cairn_sql_planner::check::check_tables;
use cairn_sql_system::cairn_internal::objects::StoreObjects;
use cairn_sql_types::{Datum, TextContext, Type, TypeKind, text_of};

use crate::env::disk::DirectoryDisk;
use crate::error::{Error, Result, describe_io_error};
use crate::node::store_directory::StoreDirectory;
use crate::node::store_error;
use stopped::{StoppedStore, format_timestamp};

/// Block cache size. A sequential scan needs no more.
const CACHE_BYTES: usize = 32 << 20;

/// Values are truncated to this many bytes in the output.
const MAX_PRINTED_BYTES: usize = 64;

/// Prints the Raft log.
pub fn dump_log(store: &Path, out: &mut dyn Write) -> Result<()> {
    let directory = StoreDirectory::open_stopped(store)?;
    let disk = open_log(&directory)?;
    log_debug::dump_log(&disk, &mut FmtAdapter(out)).map_err(|error| store_error(store, &error.into()))
}

/// Prints the entries of one or all column families, as the node would see them after replaying its
/// log. With `raw`, prints undecoded bytes from the engine's files and skips the replay.
pub fn dump_keys(
    store: &Path,
    family: Option<&str>,
    limit: usize,
    raw: bool,
    out: &mut dyn Write,
) -> Result<()> {
    cairn_sql_system::install();
    let families: Vec<Cf> = match family {
        None => Cf::ALL.to_vec(),
        Some(name) => match Cf::ALL.into_iter().find(|cf| cf.name() == name) {
            Some(cf) => vec![cf],
            None => {
                let message = format!(
                    "there is no family {name}: the column families are data, history, lock and local"
                );
                return Err(Error::new(message));
            }
        },
    };
    let failed = |error: cairn_kv::Error| store_error(store, &error.into());
    if raw {
        let directory = StoreDirectory::open_stopped(store)?;
        let engine = open_engine(&directory)?;
        return visit_entries(&engine, &families, limit, &mut |cf, key, value| {
            writeln!(out, "{}  {}", cf.name(), format_raw_entry(cf, key, value)).map_err(write_error)
        })
        .map_err(failed)?;
    }
    let stopped = StoppedStore::open(store, OnLogDamage::Fail)?;
    let objects = StoreObjects::read(&*stopped.engine);
    let objects = objects.map_err(|error| Error::new(format!("{}: {}", store.display(), error.message())))?;
    visit_entries(&*stopped.engine, &families, limit, &mut |cf, key, value| {
        let text = format_entry(&objects, cf, key, value)
            .unwrap_or_else(|error| format!("{}  {error}", format_raw_entry(cf, key, value)));
        writeln!(out, "{:<7}  {text}", cf.name()).map_err(write_error)
    })
    .map_err(failed)?
}

/// Callback that receives a column family, a key and a value.
type EntryVisitor<'a> = dyn FnMut(Cf, &[u8], &[u8]) -> Result<()> + 'a;

/// Visits the first `limit` entries of each column family. The outer error comes from the engine,
/// the inner one from `visit`.
fn visit_entries(
    engine: &dyn Engine,
    families: &[Cf],
    limit: usize,
    visit: &mut EntryVisitor<'_>,
) -> cairn_kv::Result<Result<()>> {
    for &cf in families {
        let mut iter = engine.iter(cf, &[], &[])?;
        iter.seek_to_first();
        let mut count = 0;
        while count < limit
            && let Some((key, value)) = iter.entry()
        {
            if let Err(error) = visit(cf, key, value) {
                return Ok(Err(error));
            }
            count += 1;
            iter.next();
        }
        iter.status()?;
    }
    Ok(Ok(()))
}

/// Checks the log, the engine and the tables. Prints each problem and returns their number.
pub fn check(store: &Path, out: &mut dyn Write) -> Result<usize> {
    cairn_sql_system::install();
    let directory = StoreDirectory::open_stopped(store)?;
    let mut problems = 0;
    let mut report = |out: &mut dyn Write, description: &str| {
        problems += 1;
        writeln!(out, "PROBLEM  {description}").map_err(write_error)
    };
    let disk = open_log(&directory)?;
    let mut log_identity = None;
    match log_debug::check_log(&disk) {
        Ok(summary) => {
            log_identity = Some(summary.identity);
            let entries: u64 =
                summary.shards.values().map(|(first, last)| (last + 1).saturating_sub(*first)).sum();
            writeln!(
                out,
                "log      {} segments, {} records, {entries} entries not yet truncated",
                summary.segments, summary.records
            )
            .map_err(write_error)?;
        }
        Err(error) => report(out, &error.to_string())?,
    }
    let is_log_intact = log_identity.is_some();
    // A corrupt manifest is detected on open, a corrupt block only when it is read.
    let engine = match open_engine(&directory) {
        Ok(engine) => engine,
        Err(error) => {
            report(out, &error.to_string())?;
            return Ok(problems);
        }
    };
    if let Some(identity) = log_identity
        && let Err(error) = log_debug::check_engine(&engine, identity)
    {
        report(out, &error.to_string())?;
    }
    if let Err(error) = engine.verify_checksums() {
        report(out, &error.to_string())?;
        // We cannot tell which keys a corrupt file hides, so further checks would only report
        // consequences of the same problem.
        return Ok(problems);
    }
    for cf in Cf::ALL {
        let mut iter = engine.iter(cf, &[], &[]).map_err(|error| store_error(store, &error.into()))?;
        iter.seek_to_first();
        let (mut count, mut bytes) = (0u64, 0u64);
        while iter.valid() {
            count += 1;
            bytes += (iter.key().len() + iter.value().len()) as u64;
            if let Err(error) = check_encoding(cf, iter.key(), iter.value()) {
                report(out, &format!("family {}, key {}: {error}", cf.name(), version::escape(iter.key())))?;
            }
            iter.next();
        }
        iter.status().map_err(|error| store_error(store, &error.into()))?;
        writeln!(out, "{:<8} {count} entries, {bytes} bytes", cf.name()).map_err(write_error)?;
    }
    // After a crash, unflushed writes exist only in the log, so replay it. If the log is corrupt,
    // check the engine's files alone.
    let stopped = is_log_intact.then(|| StoppedStore::open(store, OnLogDamage::Fail)).transpose()?;
    let engine = stopped.as_ref().map_or(&engine as &dyn Engine, |stopped| &*stopped.engine);
    let mut found = Vec::new();
    let replicas = stopped.as_ref().map(|stopped| reader::replicas(Arc::clone(&stopped.log), engine));
    let replicas =
        replicas.transpose().map_err(|error| store_error(store, &error.into()))?.unwrap_or_default();
    let inconclusive = Cell::new(0_u64);
    let is_inconclusive = |keys: [&[u8]; 2]| -> cairn_kv::Result<bool> {
        let may_differ = may_lag(engine, &replicas, keys)?;
        inconclusive.set(inconclusive.get() + u64::from(may_differ));
        Ok(may_differ)
    };
    let tables = check_tables(engine, &is_inconclusive, &mut |problem| found.push(problem))
        .map_err(|error| store_error(store, &error.into()))?;
    for problem in found {
        report(out, &problem)?;
    }
    for table in tables {
        writeln!(out, "table    {}: {} rows, {} index entries", table.name, table.rows, table.entries)
            .map_err(write_error)?;
    }
    let ranges: usize = replicas.values().map(|replica| replica.descriptor.ranges.len()).sum();
    if ranges > 1 {
        writeln!(out, "ranges   {ranges}, in {} shards", replicas.len()).map_err(write_error)?;
    }
    if inconclusive.get() > 0 {
        let text = "mismatches between a row and an index entry that replication lag between their shards may explain.";
        writeln!(out, "Inconclusive: {} {text}", inconclusive.get()).map_err(write_error)?;
    }
    let mut locks = engine.iter(Cf::Lock, &[], &[]).map_err(|error| store_error(store, &error.into()))?;
    locks.seek_to_first();
    if locks.valid() {
        // For example, nearly all rows of a COPY that ran just before the stop are still intents.
        let text = "Not counted: unresolved intents in `lock`, committed or not. Use cairn debug open to see all committed rows.";
        writeln!(out, "{text}").map_err(write_error)?;
    }
    Ok(problems)
}

/// Returns true if the keys are in different shards and one was written after the closed timestamp
/// of the other's replica. A mismatch between them may then be replication lag.
fn may_lag(
    engine: &dyn Engine,
    replicas: &BTreeMap<ShardId, ReplicaInfo>,
    keys: [&[u8]; 2],
) -> cairn_kv::Result<bool> {
    let [one, other] =
        keys.map(|key| replicas.values().find(|replica| replica.descriptor.position(key).is_some()));
    if one.map(|replica| replica.descriptor.shard) == other.map(|replica| replica.descriptor.shard) {
        return Ok(false);
    }
    let closed_timestamp =
        |replica: Option<&ReplicaInfo>| replica.map_or(Timestamp::ZERO, ReplicaInfo::closed_timestamp);
    Ok(mvcc::newest(engine, keys[0])?.0 > closed_timestamp(other)
        || mvcc::newest(engine, keys[1])?.0 > closed_timestamp(one))
}

/// Adapts an `io::Write` to `fmt::Write`.
struct FmtAdapter<'a>(&'a mut dyn Write);

impl std::fmt::Write for FmtAdapter<'_> {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        self.0.write_all(text.as_bytes()).map_err(|_| std::fmt::Error)
    }
}

fn open_log(directory: &StoreDirectory) -> Result<DirectoryDisk> {
    DirectoryDisk::open_read_only(&directory.log_dir()).map_err(|error| {
        Error::new(format!("cannot open {}: {}", directory.log_dir().display(), describe_io_error(&error)))
    })
}

fn open_engine(directory: &StoreDirectory) -> Result<RocksEngine> {
    let options = RocksOptions { cache_bytes: CACHE_BYTES, ..RocksOptions::default() };
    RocksEngine::open_read_only(&directory.data_dir(), &options)
        .map_err(|error| store_error(directory.path(), &StoreError::Kv(error)))
}

/// Formats an entry with its object name, commit time and decoded row.
fn format_entry(objects: &StoreObjects, cf: Cf, key: &[u8], value: &[u8]) -> Result<String, String> {
    let kv = |error: cairn_kv::Error| error.to_string();
    let row = |key: &[u8], value: &[u8]| match objects.row(key, value) {
        Ok(row) => Ok(row.unwrap_or_else(|| escape_truncated(value))),
        Err(error) => Err(error.message().to_string()),
    };
    let version = |user_key: &[u8], when: String| {
        let description = match version::header(key, value).map_err(kv)?.tombstone {
            true => "deleted".to_owned(),
            false => row(user_key, &value[version::HEADER_LEN..])?,
        };
        Ok(format!("{}  {when}  {description}", objects.describe_key(user_key)))
    };
    match cf {
        Cf::Data => {
            version(key, format!("at {}", format_timestamp(version::header(key, value).map_err(kv)?.ts)))
        }
        Cf::History => {
            let (user_key, ts) = version::parse_history_key(key).map_err(kv)?;
            let (ts, closed_timestamp) =
                (format_timestamp(ts), format_timestamp(version::header(key, value).map_err(kv)?.ts));
            version(user_key, format!("at {ts}, superseded at {closed_timestamp}"))
        }
        Cf::Lock => {
            let (user_key, strength, txn_id) = mvcc::parse_lock_key(key).map_err(kv)?;
            let lock = mvcc::decode_lock_value(key, Bytes::copy_from_slice(value)).map_err(kv)?;
            let description = match (&lock.block, lock.values.last().map(|last| &last.value)) {
                (Some(block), _) => {
                    format!("  of {} keys to {}", block.rows().count(), objects.describe_key(&block.last))
                }
                (None, None) => String::new(),
                (None, Some(None)) => "  to be deleted".to_owned(),
                (None, Some(Some(value))) => format!("  {}", row(user_key, value)?),
            };
            let strength = format!("{strength:?}").to_lowercase();
            Ok(format!(
                "{}  {strength} of transaction {}{description}",
                objects.describe_key(user_key),
                format_txn_id(&txn_id)
            ))
        }
        Cf::Local if local_keys::is_commit_marker(key) => {
            let (anchor, started, txn_id) = local_keys::parse_commit_marker(key).map_err(kv)?;
            let committed = local_keys::parse_commit_marker_value(value).map_err(kv)?;
            let (txn_id, anchor) = (format_txn_id(&txn_id), objects.describe_key(&anchor));
            let (started, committed) = (format_timestamp(started), format_timestamp(committed));
            Ok(format!("transaction {txn_id} from {started} committed at {committed}, anchored at {anchor}"))
        }
        Cf::Local => Ok(format!("{}  {}", describe_local(key), escape_truncated(value))),
    }
}

/// Describes the kind of a store-local key.
fn describe_local(key: &[u8]) -> String {
    let kinds: [(&[u8], &str); 8] = [
        (local_keys::STORE_FORMAT_KEY, "store format version"),
        (&local_keys::ident(), "cluster and node ids"),
        (&local_keys::shard_descriptor_prefix(), "shard descriptor"),
        (&local_keys::shard_state_prefix(), "shard applied state"),
        (&local_keys::replica_tombstone_prefix(), "replica tombstone"),
        (&local_keys::thresholds_prefix(), "garbage collection thresholds"),
        (&local_keys::txn_record_prefix(), "transaction record"),
        (&local_keys::gateway_fence_prefix(), "fenced node"),
    ];
    let kind = kinds.iter().find(|(prefix, _)| key.starts_with(prefix));
    kind.map_or_else(|| version::escape(key), |(_, text)| (*text).to_owned())
}

/// Formats a transaction id as SQL displays it.
fn format_txn_id(id: &mvcc::TxnId) -> String {
    let context = TextContext::default();
    text_of(&Datum::Uuid(*id), Type::new(TypeKind::Uuid), &context).unwrap_or_default().to_string()
}

/// Formats an entry without decoding the row: escaped key, timestamps and a prefix of the value.
fn format_raw_entry(cf: Cf, key: &[u8], value: &[u8]) -> String {
    let versioned = |user_key: &[u8], when: String| match version::header(key, value) {
        Ok(header) if header.tombstone => format!("{}  {when}  deleted", version::escape(user_key)),
        Ok(_) => format!(
            "{}  {when}  {} bytes  {}",
            version::escape(user_key),
            value.len(),
            escape_truncated(value)
        ),
        Err(error) => format!("{}  {error}", version::escape(user_key)),
    };
    let ts = version::header(key, value).map(|header| header.ts.to_string()).unwrap_or_default();
    match cf {
        Cf::Data => versioned(key, format!("at {ts}")),
        Cf::History => match version::parse_history_key(key) {
            Ok((user_key, written_at)) => versioned(user_key, format!("at {written_at}, superseded at {ts}")),
            Err(error) => format!("{}  {error}", version::escape(key)),
        },
        Cf::Lock | Cf::Local => {
            format!("{}  {} bytes  {}", version::escape(key), value.len(), escape_truncated(value))
        }
    }
}

fn escape_truncated(value: &[u8]) -> String {
    match value.get(..MAX_PRINTED_BYTES) {
        Some(start) if value.len() > MAX_PRINTED_BYTES => format!("{}…", version::escape(start)),
        _ => version::escape(value),
    }
}

fn check_encoding(cf: Cf, key: &[u8], value: &[u8]) -> cairn_kv::Result<()> {
    match cf {
        Cf::Data => version::header(key, value).map(drop),
        Cf::History => {
            version::parse_history_key(key)?;
            version::header(key, value).map(drop)
        }
        Cf::Lock | Cf::Local => Ok(()),
    }
}

fn write_error(error: std::io::Error) -> Error {
    Error::new(format!("cannot write the output: {}", describe_io_error(&error)))
}
