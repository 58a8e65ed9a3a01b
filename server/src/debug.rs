//! `cairn debug`: what a stopped store holds, for people. Nothing is changed: the log is only
//! read, RocksDB is opened read-only, and the store's lock keeps a node from starting meanwhile.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, Engine, RocksEngine, RocksOptions};
use cairn_kv::{Timestamp, local_keys, mvcc, version};
use cairn_raft::log_reader::{self, ReplicaInfo};
use cairn_raft::{RangeId, StoreError, debug as log_debug};
use cairn_sql::check::check_tables;
use cairn_sql::inspect::objects::Objects;
use cairn_sql::types::{Datum, TextContext, Type, TypeKind, text_of};
use cairn_txn::leaseholder::record::TxnRecord;

use crate::disk::DirectoryDisk;
use crate::error::{Error, Result, reason};
use crate::node::store_error;
use crate::stopped::{StoppedStore, time_of};
use crate::store_directory::StoreDirectory;

/// Memory for reading: a scan needs no more.
const CACHE_BYTES: usize = 32 << 20;

/// Bytes of a value that are printed.
const SHOWN_BYTES: usize = 64;

/// Prints the log.
pub fn log(store: &Path, out: &mut dyn Write) -> Result<()> {
    let directory = StoreDirectory::open_stopped(store)?;
    let disk = open_log(&directory)?;
    log_debug::dump_log(&disk, &mut Text(out)).map_err(|error| store_error(store, &error.into()))
}

/// Prints keys and values of all families or one: what the node would have if it were started, its log applied. `raw`: as
/// bytes, of what is in the engine's files.
pub fn keys(store: &Path, family: Option<&str>, limit: usize, raw: bool, out: &mut dyn Write) -> Result<()> {
    cairn_sql::system::install();
    let families: Vec<Cf> = match family {
        None => Cf::ALL.to_vec(),
        Some(name) => match Cf::ALL.into_iter().find(|cf| cf.name() == name) {
            Some(cf) => vec![cf],
            None => {
                let message = format!("there is no family {name}: they are data, history, lock and local");
                return Err(Error::new(message));
            }
        },
    };
    let failed = |error: cairn_kv::Error| store_error(store, &error.into());
    if raw {
        let directory = StoreDirectory::open_stopped(store)?;
        let engine = open_engine(&directory)?;
        return each(&engine, &families, limit, &mut |cf, key, value| {
            writeln!(out, "{}  {}", cf.name(), describe_bytes(cf, key, value)).map_err(write_error)
        })
        .map_err(failed)?;
    }
    let stopped = StoppedStore::open(store)?;
    let objects = Objects::read(&*stopped.engine);
    let objects = objects.map_err(|error| Error::new(format!("{}: {}", store.display(), error.message())))?;
    each(&*stopped.engine, &families, limit, &mut |cf, key, value| {
        let words = describe(&objects, cf, key, value)
            .unwrap_or_else(|error| format!("{}  {error}", describe_bytes(cf, key, value)));
        writeln!(out, "{:<7}  {words}", cf.name()).map_err(write_error)
    })
    .map_err(failed)?
}

/// Called with family, key and value.
type Visit<'a> = dyn FnMut(Cf, &[u8], &[u8]) -> Result<()> + 'a;

/// Visits the first entries of families. The outer error is the engine's.
fn each(
    engine: &dyn Engine,
    families: &[Cf],
    limit: usize,
    visit: &mut Visit<'_>,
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

/// Checks everything and prints what is wrong; returns how many things are.
pub fn check(store: &Path, out: &mut dyn Write) -> Result<usize> {
    cairn_sql::system::install();
    let directory = StoreDirectory::open_stopped(store)?;
    let mut problems = 0;
    let mut report = |out: &mut dyn Write, what: &str| {
        problems += 1;
        writeln!(out, "PROBLEM  {what}").map_err(write_error)
    };
    let disk = open_log(&directory)?;
    let mut log_identity = None;
    match log_debug::check_log(&disk) {
        Ok(summary) => {
            log_identity = Some(summary.identity);
            let entries: u64 =
                summary.ranges.values().map(|(first, last)| (last + 1).saturating_sub(*first)).sum();
            writeln!(
                out,
                "log      {} segments, {} records, {entries} entries not yet truncated",
                summary.segments, summary.records
            )
            .map_err(write_error)?;
        }
        Err(error) => report(out, &error.to_string())?,
    }
    let is_log_whole = log_identity.is_some();
    // A damaged manifest shows at once, a damaged block when it is read.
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
        // Which keys a damaged file hides is unknown: what follows would only repeat it.
        return Ok(problems);
    }
    for cf in Cf::ALL {
        let mut iter = engine.iter(cf, &[], &[]).map_err(|error| store_error(store, &error.into()))?;
        iter.seek_to_first();
        let (mut count, mut bytes) = (0u64, 0u64);
        while iter.valid() {
            count += 1;
            bytes += (iter.key().len() + iter.value().len()) as u64;
            if let Err(error) = well_formed(cf, iter.key(), iter.value()) {
                report(out, &format!("family {}, key {}: {error}", cf.name(), version::escape(iter.key())))?;
            }
            iter.next();
        }
        iter.status().map_err(|error| store_error(store, &error.into()))?;
        writeln!(out, "{:<8} {count} entries, {bytes} bytes", cf.name()).map_err(write_error)?;
    }
    // What a killed node had not flushed is in its log only. Where that is damaged, the files are left.
    let stopped = is_log_whole.then(|| StoppedStore::open(store)).transpose()?;
    let engine = stopped.as_ref().map_or(&engine as &dyn Engine, |stopped| &*stopped.engine);
    let mut found = Vec::new();
    let replicas = stopped.as_ref().map(|stopped| log_reader::replicas(Arc::clone(&stopped.log), engine));
    let replicas =
        replicas.transpose().map_err(|error| store_error(store, &error.into()))?.unwrap_or_default();
    let owed = owed_keys(engine).map_err(|error| store_error(store, &error.into()))?;
    let unsure = Cell::new(0_u64);
    let counted = |keys: [&[u8]; 2]| -> cairn_kv::Result<bool> {
        let may = keys.iter().any(|key| owed.contains(*key)) || may_lag(engine, &replicas, keys)?;
        unsure.set(unsure.get() + u64::from(may));
        Ok(may)
    };
    let tables = check_tables(engine, &counted, &mut |problem| found.push(problem))
        .map_err(|error| store_error(store, &error.into()))?;
    for problem in found {
        report(out, &problem)?;
    }
    for table in tables {
        writeln!(out, "table    {}: {} rows, {} index entries", table.name, table.rows, table.entries)
            .map_err(write_error)?;
    }
    if replicas.len() > 1 {
        let crews = replicas.values().filter(|replica| replica.descriptor.is_captain()).count();
        writeln!(out, "ranges   {}, in {crews} crews", replicas.len()).map_err(write_error)?;
    }
    if unsure.get() > 0 {
        let words = "times a row and an index entry disagree of which one is newer than what the other's range is known to have.";
        writeln!(out, "Not judged: {} {words}", unsure.get()).map_err(write_error)?;
    }
    let mut locks = engine.iter(Cf::Lock, &[], &[]).map_err(|error| store_error(store, &error.into()))?;
    locks.seek_to_first();
    if locks.valid() {
        // Rows of a COPY just before the end are nearly all there.
        let words = "Not counted: what still lies in `lock`, committed or not. cairn debug open shows all that counts.";
        writeln!(out, "{words}").map_err(write_error)?;
    }
    Ok(problems)
}

/// The keys of versions that commits over ranges have promised, and that may not be there until a node runs again.
fn owed_keys(engine: &dyn Engine) -> cairn_kv::Result<BTreeSet<Bytes>> {
    let (records, mut keys) = (local_keys::txn_records(), BTreeSet::new());
    let mut iter = engine.iter(Cf::Local, &records, &prefix_end(&records))?;
    iter.seek_to_first();
    while iter.valid() {
        keys.extend(TxnRecord::read(iter.value())?.owed.into_iter().map(|write| write.key));
        iter.next();
    }
    iter.status().map(|()| keys)
}

/// Whether one of two keys was written later than the range of the other one is known to have all that was committed.
fn may_lag(
    engine: &dyn Engine,
    replicas: &BTreeMap<RangeId, ReplicaInfo>,
    keys: [&[u8]; 2],
) -> cairn_kv::Result<bool> {
    let [one, other] = keys.map(|key| {
        replicas.values().find(|of| version::in_span(key, &of.descriptor.start, &of.descriptor.end))
    });
    if one.map(|of| of.descriptor.range) == other.map(|of| of.descriptor.range) {
        return Ok(false);
    }
    let until = |of: Option<&ReplicaInfo>| of.map_or(Timestamp::ZERO, ReplicaInfo::complete_until);
    Ok(mvcc::newest(engine, keys[0])?.0 > until(other) || mvcc::newest(engine, keys[1])?.0 > until(one))
}

/// Lets what writes text write to a stream.
struct Text<'a>(&'a mut dyn Write);

impl std::fmt::Write for Text<'_> {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        self.0.write_all(text.as_bytes()).map_err(|_| std::fmt::Error)
    }
}

fn open_log(directory: &StoreDirectory) -> Result<DirectoryDisk> {
    DirectoryDisk::open_read_only(&directory.log())
        .map_err(|error| Error::new(format!("cannot open {}: {}", directory.log().display(), reason(&error))))
}

fn open_engine(directory: &StoreDirectory) -> Result<RocksEngine> {
    let options = RocksOptions { cache_bytes: CACHE_BYTES, ..RocksOptions::default() };
    RocksEngine::open_read_only(&directory.data(), &options)
        .map_err(|error| store_error(directory.path(), &StoreError::Kv(error)))
}

/// An entry in words: whose it is, when it was committed, the row.
fn describe(objects: &Objects, cf: Cf, key: &[u8], value: &[u8]) -> Result<String, String> {
    let kv = |error: cairn_kv::Error| error.to_string();
    let row = |key: &[u8], value: &[u8]| match objects.row(key, value) {
        Ok(row) => Ok(row.unwrap_or_else(|| shown(value))),
        Err(error) => Err(error.message().to_string()),
    };
    let version = |user_key: &[u8], when: String| {
        let what = match version::header(key, value).map_err(kv)?.tombstone {
            true => "deleted".to_owned(),
            false => row(user_key, &value[version::HEADER_LEN..])?,
        };
        Ok(format!("{}  {when}  {what}", objects.name(user_key)))
    };
    match cf {
        Cf::Data => version(key, format!("at {}", time_of(version::header(key, value).map_err(kv)?.ts))),
        Cf::History => {
            let (user_key, ts) = version::parse_history_key(key).map_err(kv)?;
            let (ts, until) = (time_of(ts), time_of(version::header(key, value).map_err(kv)?.ts));
            version(user_key, format!("at {ts}, superseded at {until}"))
        }
        Cf::Lock => {
            let (user_key, strength, txn_id) = mvcc::parse_lock_key(key).map_err(kv)?;
            let lock = mvcc::decode_lock_value(key, Bytes::copy_from_slice(value)).map_err(kv)?;
            let what = match (&lock.block, lock.values.last().map(|last| &last.value)) {
                (Some(block), _) => {
                    format!("  of {} keys to {}", block.rows().count(), objects.name(&block.last))
                }
                (None, None) => String::new(),
                (None, Some(None)) => "  to be deleted".to_owned(),
                (None, Some(Some(value))) => format!("  {}", row(user_key, value)?),
            };
            let strength = format!("{strength:?}").to_lowercase();
            Ok(format!("{}  {strength} of transaction {}{what}", objects.name(user_key), uuid(&txn_id)))
        }
        Cf::Local if local_keys::is_commit_marker(key) => {
            let (anchor, started, txn_id) = local_keys::parse_commit_marker(key).map_err(kv)?;
            let committed = local_keys::parse_commit_marker_value(value).map_err(kv)?;
            let (txn_id, anchor) = (uuid(&txn_id), objects.name(&anchor));
            let (started, committed) = (time_of(started), time_of(committed));
            Ok(format!("transaction {txn_id} from {started} committed at {committed}, found by {anchor}"))
        }
        Cf::Local => Ok(format!("{}  {}", describe_local(key), shown(value))),
    }
}

/// What the store keeps of itself under a key.
fn describe_local(key: &[u8]) -> String {
    let kinds: [(&[u8], &str); 8] = [
        (local_keys::STORE_FORMAT_KEY, "format of the store"),
        (&local_keys::ident(), "cluster and node"),
        (&local_keys::range_descriptors(), "descriptor of a range"),
        (&local_keys::range_states(), "applied state of a range"),
        (&local_keys::removed_replicas(), "replica that was removed"),
        (&local_keys::all_thresholds(), "thresholds of garbage collection"),
        (&local_keys::txn_records(), "record of a transaction"),
        (&local_keys::expulsions(), "node whose transactions were ended"),
    ];
    let kind = kinds.iter().find(|(prefix, _)| key.starts_with(prefix));
    kind.map_or_else(|| version::escape(key), |(_, words)| (*words).to_owned())
}

/// A transaction's identity as SQL shows it.
fn uuid(id: &mvcc::TxnId) -> String {
    let context = TextContext::default();
    text_of(&Datum::Uuid(*id), Type::new(TypeKind::Uuid), &context).unwrap_or_default().to_string()
}

/// An entry as bytes: key, version, beginning of the value.
fn describe_bytes(cf: Cf, key: &[u8], value: &[u8]) -> String {
    let versioned = |user_key: &[u8], when: String| match version::header(key, value) {
        Ok(header) if header.tombstone => format!("{}  {when}  deleted", version::escape(user_key)),
        Ok(_) => format!("{}  {when}  {} bytes  {}", version::escape(user_key), value.len(), shown(value)),
        Err(error) => format!("{}  {error}", version::escape(user_key)),
    };
    let ts = version::header(key, value).map(|header| header.ts.to_string()).unwrap_or_default();
    match cf {
        Cf::Data => versioned(key, format!("at {ts}")),
        Cf::History => match version::parse_history_key(key) {
            Ok((user_key, own)) => versioned(user_key, format!("at {own}, superseded at {ts}")),
            Err(error) => format!("{}  {error}", version::escape(key)),
        },
        Cf::Lock | Cf::Local => format!("{}  {} bytes  {}", version::escape(key), value.len(), shown(value)),
    }
}

fn shown(value: &[u8]) -> String {
    match value.get(..SHOWN_BYTES) {
        Some(start) if value.len() > SHOWN_BYTES => format!("{}…", version::escape(start)),
        _ => version::escape(value),
    }
}

fn well_formed(cf: Cf, key: &[u8], value: &[u8]) -> cairn_kv::Result<()> {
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
    Error::new(format!("cannot write the output: {}", reason(&error)))
}
