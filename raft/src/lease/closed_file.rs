//! Durable closed timestamps, which give recovery from a lost quorum a time at which all shards are
//! consistent ([`crate::debug::survivors`]).
//!
//! A replica's closed timestamp covers only entries that it has applied, and so has synced. It thus
//! stays true for those keys on this store, across restarts, splits, merges and snapshots. The
//! store writes it to a file next to the log. That needs no replication, and an outdated or missing
//! file only makes recovery go back further.

use std::sync::Arc;

use cairn_kv::Result;
use cairn_kv::env::Disk;
use prost::Message as _;

use crate::Store;
use crate::proto::{ClosedSpan, ClosedSpans};
use crate::wal::segment::read_full;

const FILE: &str = "closed";
const NEW_FILE: &str = "closed.new";

impl Store {
    /// Saves the closed timestamps of the local replicas, if they have changed. Calls must not
    /// overlap.
    pub async fn save_closed_timestamps(&self) -> Result<()> {
        let (ranges, disk) = (self.ranges(), &*self.env().disk);
        let (mut spans, mut updated) = (Vec::new(), Vec::new());
        for &shard in ranges.shard_ids() {
            let Some(closed) = self.closed_timestamp(shard).map(|closed| closed.ts.0) else { continue };
            let keys = ranges.shard_spans(shard).into_iter();
            spans.extend(keys.map(|(start, end)| ClosedSpan { shard, start, end, closed }));
            updated.push(shard);
        }
        if !Arc::ptr_eq(&ranges, &self.ranges()) {
            // A timestamp may not be valid for keys that its shard has just split off.
            return Ok(());
        }
        let saved = read(disk)?;
        if updated.len() < ranges.shard_ids().len() {
            // After a restart without a quorum, the saved timestamp is the only one.
            spans.extend(saved.iter().filter(|span| !updated.contains(&span.shard)).cloned());
        }
        if spans == saved {
            return Ok(());
        }
        let body = ClosedSpans { spans }.encode_to_vec();
        let file = disk.open(NEW_FILE, true)?;
        file.set_len(0)?;
        file.write_synced(0, &[&crc32c::crc32c(&body).to_le_bytes()[..], &body].concat()).await?;
        disk.rename(NEW_FILE, FILE)?;
        disk.sync_dir().await
    }
}

/// Reads the saved closed timestamps. Returns none if the file is missing or damaged.
pub(crate) fn read(disk: &dyn Disk) -> Result<Vec<ClosedSpan>> {
    if !disk.list()?.iter().any(|name| name == FILE) {
        return Ok(Vec::new());
    }
    let file = disk.open(FILE, false)?;
    let mut bytes = vec![0; file.len()? as usize];
    read_full(&*file, 0, &mut bytes)?;
    let intact =
        bytes.split_first_chunk().filter(|(crc, body)| u32::from_le_bytes(**crc) == crc32c::crc32c(body));
    Ok(intact.and_then(|(_, body)| ClosedSpans::decode(body).ok()).unwrap_or_default().spans)
}
