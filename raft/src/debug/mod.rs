//! Read-only tools for the log of a stopped store: a human-readable dump and an integrity check.

pub mod offline;
pub mod survivors;

use std::collections::BTreeMap;
use std::fmt::Write;

use cairn_kv::effects::Effects;
use cairn_kv::engine::Engine;
use cairn_kv::env::Disk;
use cairn_kv::{Error, Result, Timestamp};
use prost_011::Message as _;
use raft::eraftpb::{ConfChangeV2, EntryType};

use crate::ShardId;
use crate::command::{Body, Payload, ReplicaDescriptor};
use crate::store::StoreError;
use crate::store::open::{LocalState, mismatch};
use crate::wal::record::{Item, Items, RecordHeader, RecordKind, RedoMarker, SnapshotId};
use crate::wal::segment::{self, Identity, Segment, SegmentHeader, live_name, spare_name};
use crate::wal::{LiveSegments, Replay, scan};

/// Summary of a log that passed the integrity check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    pub identity: Identity,
    /// Number of live segments.
    pub segments: usize,
    /// Number of records in the live segments.
    pub records: u64,
    /// First and last untruncated index of each shard. The first exceeds the last if the shard has
    /// no entries.
    pub shards: BTreeMap<ShardId, (u64, u64)>,
    /// The HLC's durable bound.
    pub hlc_bound: Timestamp,
    /// Number of the next record to be written.
    pub next_number: u64,
}

/// Writes one line for each segment, record and item. On corruption, dumps everything before it and
/// returns an error with the file and offset.
pub fn dump_log(disk: &dyn Disk, out: &mut dyn Write) -> Result<()> {
    for &number in &segment::list(disk)?.spares {
        let name = spare_name(number);
        let len = disk.open(&name, false)?.len()?;
        line(out, format_args!("{name}  spare, {len} bytes"))?;
    }
    let mut last_segment = None;
    let mut dump = |segment: &Segment, offset: u64, header: &RecordHeader, body: &[u8]| {
        if last_segment.replace(segment.header.sequence) != Some(segment.header.sequence) {
            let SegmentHeader { salt, first_number, identity, .. } = segment.header;
            let (name, capacity) = (segment.name(), segment.capacity);
            line(
                out,
                format_args!(
                    "{name}  {capacity} bytes, salt {salt:016x}, from record {first_number}, {identity}"
                ),
            )?;
        }
        let kind = match header.kind {
            RecordKind::Batch => "record",
            RecordKind::Checkpoint => "checkpoint",
        };
        line(out, format_args!("  {offset:#010x}  {kind} {}, {} bytes", header.number, header.body_len))?;
        for item in Items::new(body) {
            let item = item.map_err(|reason| {
                Error::Corruption(format!("log file {}, offset {offset}: {reason}", segment.name()))
            })?;
            line(out, format_args!("    {}", describe(&item)))?;
        }
        Ok(())
    };
    match scan(disk, false, &mut dump)? {
        Some(end) => line(
            out,
            format_args!(
                "ends in {} at offset {:#x}; next is record {}",
                end.segment.name(),
                end.end,
                end.next_number
            ),
        ),
        None => line(out, format_args!("no log")),
    }
}

/// Reads the whole log and decodes every entry, as recovery would. An error names the file and
/// offset.
pub fn check_log(disk: &dyn Disk) -> Result<LogSummary> {
    let live = LiveSegments::default();
    let mut replay = Replay::new(live);
    let mut records = 0;
    let end = scan(disk, false, &mut |segment, offset, _, body| {
        records += 1;
        for item in Items::new(body).flatten() {
            if let Item::Entry { shard, index, entry_type, data, .. } = item
                && !data.is_empty()
            {
                decode_entry_payload(entry_type, data).map_err(|e| {
                    let location = format!("log file {}, offset {offset}", segment.name());
                    Error::Corruption(format!("{location}: entry {index} of shard {shard}: {e}"))
                })?;
            }
        }
        replay.record(segment, offset, body, false, &|_| u64::MAX)
    })?;
    let Some(end) = end else {
        return Err(Error::Corruption(format!("no log: {} is missing", live_name(1))));
    };
    let identity = end.segment.header.identity;
    let recovered = replay.finish(identity)?;
    Ok(LogSummary {
        identity,
        segments: segment::list(disk)?.live.len(),
        records,
        shards: recovered.shards.iter().map(|(r, log)| (*r, (log.truncated().0 + 1, log.last()))).collect(),
        hlc_bound: recovered.hlc_bound,
        next_number: end.next_number,
    })
}

/// Checks that the engine's local state is readable and belongs to the store `identity`.
pub fn check_engine(engine: &dyn Engine, identity: Identity) -> Result<(), StoreError> {
    match LocalState::read(engine)?.identity {
        Some(own) if own != identity => Err(mismatch(&identity, &own)),
        _ => Ok(()),
    }
}

fn line(out: &mut dyn Write, text: std::fmt::Arguments<'_>) -> Result<()> {
    writeln!(out, "{text}").map_err(|_| Error::Io("could not write the log dump".into()))
}

fn describe(item: &Item<'_>) -> String {
    match *item {
        Item::Entry { shard, index, term, entry_type, data, .. } => {
            let what = match (entry_type, data) {
                (0, []) => "start of term".into(),
                (entry_type, data) => match decode_entry_payload(entry_type, data) {
                    Ok(payload) => describe_payload(&payload),
                    Err(error) => error.to_string(),
                },
            };
            format!("shard {shard} entry {index} term {term}: {what}")
        }
        Item::HardState { shard, term, vote, commit } => {
            format!("shard {shard} hard state: term {term}, vote {vote}, commit {commit}")
        }
        Item::Truncation { shard, index, term } => {
            format!("shard {shard} truncated behind entry {index} term {term}")
        }
        Item::LastEntry { shard, index } => format!("shard {shard} reaches up to entry {index}"),
        Item::HlcBound(bound) => format!("hlc bound {bound}"),
        Item::Marker { shard, marker: RedoMarker::Ingest { index, term, snapshot, tables } } => {
            let SnapshotId { term: of, number } = snapshot;
            format!(
                "shard {shard} becomes snapshot {of}.{number} of {tables} tables, behind entry {index} term {term}"
            )
        }
        Item::Marker { shard, marker: RedoMarker::Remove { .. } } => format!("shard {shard} is removed"),
        Item::MarkerEnd { shard, .. } => format!("shard {shard} is flushed behind its marker"),
    }
}

/// Decodes an entry's payload. For a configuration change, the payload is in its context field.
pub(crate) fn decode_entry_payload(entry_type: i32, data: &[u8]) -> Result<Payload> {
    if entry_type == EntryType::EntryNormal as i32 {
        return Payload::decode(data);
    }
    let change = ConfChangeV2::decode(data)
        .map_err(|e| Error::Corruption(format!("log entry: undecodable change of replicas: {e}")))?;
    Payload::decode(&change.context)
}

fn describe_payload(payload: &Payload) -> String {
    let position = format!("{}.{}", payload.lease_sequence, payload.lease_index);
    match &payload.body {
        Body::Command(effects) => format!("command {position}: {}", describe_effects(effects)),
        Body::Lease(grant) => format!(
            "lease {} for replica {} from {}, after lease {}",
            grant.sequence,
            grant.holder,
            Timestamp(grant.start),
            payload.lease_sequence
        ),
        Body::Split(split) => {
            format!("{position} new shard {} at {}", split.child.shard, escape(&split.child.start))
        }
        Body::Freeze(freeze) => format!("{position} freeze for a merge into shard {}", freeze.target),
        Body::Merge(merge) => {
            format!("{position} absorb shard {} after its entry {}", merge.source, merge.index)
        }
        Body::DescriptorUpdate(update) => match &update.boundary {
            Some(change) if change.split_reason.is_some() => {
                format!("{position} range boundary at {}: {:?}", escape(&change.key), change.split_reason())
            }
            Some(change) => format!("{position} remove the range boundary at {}", escape(&change.key)),
            None => format!("{position} abort merges"),
        },
        Body::ChecksumPoint(point) => format!("{position} checksum point {:016x}", point.id),
        Body::Obsolete => format!("{position} range change by an older version"),
        Body::Descriptor(descriptor) => {
            let replica =
                |r: &ReplicaDescriptor| format!("{} on store {}: {:?}", r.replica, r.store, r.role());
            let replicas: Vec<_> = descriptor.replicas.iter().map(replica).collect();
            format!("replicas {position}: {}", replicas.join(", "))
        }
    }
}

/// Formats effects as one line, with keys but without values.
fn describe_effects(effects: &Effects) -> String {
    const MAX_KEYS_SHOWN: usize = 4;
    let mut parts = Vec::new();
    let mut list = |kind: &str, count: usize, shown: Vec<String>| {
        if count > 0 {
            let more = if count > shown.len() {
                format!(" and {} more", count - shown.len())
            } else {
                String::new()
            };
            parts.push(format!("{kind} {}{more}", shown.join(", ")));
        }
    };
    let writes = effects.writes.iter().take(MAX_KEYS_SHOWN).map(|w| {
        let ts = Timestamp(w.ts);
        match &w.value {
            Some(value) => format!("{} @{ts} ({} bytes)", escape(&w.key), value.len()),
            None => format!("{} @{ts} (deleted)", escape(&w.key)),
        }
    });
    list("write", effects.writes.len(), writes.collect());
    for (kind, raw) in [("lock", &effects.locks), ("local", &effects.local)] {
        let shown = raw.iter().take(MAX_KEYS_SHOWN).map(|r| match &r.value {
            Some(value) => format!("{} ({} bytes)", escape(&r.key), value.len()),
            None => format!("{} (removed)", escape(&r.key)),
        });
        list(kind, raw.len(), shown.collect());
    }
    let resolves = effects.resolves.iter().take(MAX_KEYS_SHOWN).map(|r| match r.commit_ts {
        0 => format!("{}..{} aborted", escape(&r.start), escape(&r.end)),
        ts => format!("{}..{} committed @{}", escape(&r.start), escape(&r.end), Timestamp(ts)),
    });
    list("resolve", effects.resolves.len(), resolves.collect());
    let clears = effects.clears.iter().take(MAX_KEYS_SHOWN);
    let clears = clears.map(|span| format!("{}..{}", escape(&span.start), escape(&span.end)));
    list("clear", effects.clears.len(), clears.collect());
    let loads = effects.loads.iter().take(MAX_KEYS_SHOWN).map(|load| {
        let mut keys = (None, 0);
        let read = load.for_each(|key, _| {
            keys = (keys.0.take().or_else(|| Some(escape(key))), keys.1 + 1);
            Ok(())
        });
        let first = keys.0.unwrap_or_default();
        let cut = if read.is_err() { ", damaged" } else { "" };
        format!("{} keys from {first} @{}{cut}", keys.1, Timestamp(load.ts))
    });
    list("load", effects.loads.len(), loads.collect());
    if let Some(t) = &effects.thresholds {
        let (gc, tombstone, marker) = (Timestamp(t.gc), Timestamp(t.tombstone), Timestamp(t.marker));
        parts.push(format!("thresholds gc {gc}, tombstone {tombstone}, marker {marker}"));
    }
    if parts.is_empty() { "nothing".into() } else { parts.join("; ") }
}

fn escape(key: &[u8]) -> String {
    format!("\"{}\"", key.escape_ascii())
}

#[cfg(test)]
mod tests {
    use cairn_kv::effects::ClearSpan;

    use super::*;

    #[test]
    fn cleared_spans_are_described() {
        let clears = vec![ClearSpan { start: "a".into(), end: "b".into() }];
        assert_eq!(describe_effects(&Effects { clears, ..Effects::default() }), r#"clear "a".."b""#);
    }
}
