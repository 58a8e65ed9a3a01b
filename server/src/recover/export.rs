//! Exports the surviving changes that recovery discards, as one JSON object per line.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use bytes::Bytes;
use cairn_kv::mvcc::{self, Version};
use cairn_kv::{Timestamp, version};
use cairn_sql_catalog::FIRST_USER_OID;
use cairn_sql_catalog::rowenc::key::index_prefix;
use cairn_sql_system::cairn_internal::objects::StoreObjects;

use super::failure;
use crate::debug::stopped::format_timestamp;
use crate::error::Result;

pub(super) struct DiscardedChanges<'a> {
    file: BufWriter<File>,
    objects: &'a StoreObjects,
    /// The key and timestamp of the last version that had a value.
    newer: (Bytes, Timestamp),
    count: u64,
}

impl<'a> DiscardedChanges<'a> {
    pub(super) fn create(path: &Path, objects: &'a StoreObjects) -> Result<DiscardedChanges<'a>> {
        let file = BufWriter::new(File::create(path).map_err(failure)?);
        Ok(DiscardedChanges { file, objects, newer: Default::default(), count: 0 })
    }

    /// Exports the write and the deletion of a version, if they are above `cutoff`. The versions of
    /// a key must arrive newest first.
    pub(super) fn add_version(&mut self, found: &Version, cutoff: Timestamp) -> Result<()> {
        // Tombstones are collected early, so a deletion shows as a version without a successor.
        let Some(value) = &found.value else { return Ok(()) };
        let (newer_key, newer_ts) = std::mem::replace(&mut self.newer, (found.key.clone(), found.ts));
        if found.superseded_at.is_some_and(|ts| ts > cutoff && (ts != newer_ts || newer_key != found.key)) {
            self.add(&found.key, found.superseded_at, None)?;
        }
        if found.ts > cutoff { self.add(&found.key, Some(found.ts), Some(value)) } else { Ok(()) }
    }

    /// Exports the intents in an entry of `lock`. Their transaction may or may not have committed.
    pub(super) fn add_lock(&mut self, stored: &[u8], value: &[u8]) -> Result<()> {
        let lock = mvcc::decode_lock_value(stored, Bytes::copy_from_slice(value)).map_err(failure)?;
        for row in lock.block.iter().flat_map(|block| block.rows()) {
            let (key, value) = row.map_err(failure)?;
            self.add(&key, None, value.as_deref())?;
        }
        let Some(last) = lock.values.last().filter(|last| last.log_entry.is_none()) else { return Ok(()) };
        self.add(mvcc::parse_lock_key(stored).map_err(failure)?.0, None, last.value.as_deref())
    }

    /// Syncs the file and returns the number of changes.
    pub(super) fn finish(self) -> Result<u64> {
        self.file.into_inner().map_err(failure)?.sync_all().map_err(failure)?;
        Ok(self.count)
    }

    fn add(&mut self, key: &[u8], committed_at: Option<Timestamp>, value: Option<&[u8]>) -> Result<()> {
        // Rows of the system tables can contain password verifiers and keys.
        let shown = value.filter(|_| key >= &index_prefix(FIRST_USER_OID)[..]);
        let row = shown.map(|value| {
            self.objects.row(key, value).ok().flatten().unwrap_or_else(|| version::escape(value))
        });
        let change = serde_json::json!({
            "key": self.objects.describe_key(key).to_string(),
            "change": if value.is_some() { "write" } else { "delete" },
            "committed_at": committed_at.map(format_timestamp),
            "row": row,
        });
        self.count += 1;
        writeln!(self.file, "{change}").map_err(failure)
    }
}
