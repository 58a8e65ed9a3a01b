//! The file in which store liveness persists the support that it has granted.
//!
//! The file has two slots that are written alternately, so a torn write never damages the previous
//! state. A slot consists of every second block of 4 KiB, so both can grow without moving.
//!
//! | bytes of a slot | contents |
//! |---|---|
//! | 0–7 | magic and format |
//! | 8–15 | write sequence number |
//! | 16–19 | content length |
//! | 20–23 | CRC-32C of bytes 0–19 and the content |
//! | 24– | content |

use std::sync::Arc;

use cairn_kv::env::{Disk, DiskFile};
use cairn_kv::{Error, Result};

use crate::wal::record::{le32, le64};
use crate::wal::segment::read_full;

const NAME: &str = "support";
const BLOCK_BYTES: usize = 4096;
const HEADER_BYTES: usize = 24;
const MAGIC: &[u8; 8] = b"CAIRNSU1";

/// The support file, open for writing.
pub struct SupportFile {
    file: Arc<dyn DiskFile>,
    writes: u64,
}

impl SupportFile {
    pub fn exists(disk: &dyn Disk) -> Result<bool> {
        Ok(disk.list()?.iter().any(|name| name == NAME))
    }

    /// Opens or creates the file. Also returns the most recently written content, if any.
    pub async fn open(disk: &dyn Disk) -> Result<(SupportFile, Option<Vec<u8>>)> {
        let file = disk.open(NAME, true)?;
        // Sync even if the file existed, because its creator may have crashed before this point.
        disk.sync_dir().await?;
        let mut bytes = vec![0; (file.len()? as usize).max(1).next_multiple_of(2 * BLOCK_BYTES)];
        read_full(&*file, 0, &mut bytes)?;
        let blocks_from = |first| Vec::from_iter(bytes.chunks(BLOCK_BYTES).skip(first).step_by(2));
        let slots = [0, 1].map(|first| blocks_from(first).concat());
        let newest = slots.iter().filter_map(|slot| read_slot(slot)).max_by_key(|(number, _)| *number);
        // The very first write may be torn. Once a second write has started, one slot must be
        // valid.
        let used_slots = slots.iter().filter(|slot| slot.iter().any(|byte| *byte != 0)).count();
        if newest.is_none() && used_slots == 2 {
            return Err(Error::Corruption(format!("file {NAME}: neither of its two slots is valid")));
        }
        let writes = newest.as_ref().map_or(0, |(number, _)| *number);
        Ok((SupportFile { file, writes }, newest.map(|(_, content)| content)))
    }

    /// Durably replaces the content.
    pub async fn write(&mut self, content: &[u8], skip_sync: bool) -> Result<()> {
        self.writes += 1;
        let mut slot = Vec::with_capacity(BLOCK_BYTES);
        slot.extend_from_slice(MAGIC);
        slot.extend_from_slice(&self.writes.to_le_bytes());
        slot.extend_from_slice(&(content.len() as u32).to_le_bytes());
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&slot), content);
        slot.extend_from_slice(&checksum.to_le_bytes());
        slot.extend_from_slice(content);
        slot.resize(slot.len().next_multiple_of(BLOCK_BYTES), 0);
        for (position, block) in (self.writes % 2..).step_by(2).zip(slot.chunks(BLOCK_BYTES)) {
            self.file.write_at(position * BLOCK_BYTES as u64, block)?;
        }
        if skip_sync { Ok(()) } else { self.file.sync().await }
    }
}

/// Returns the sequence number and content of a slot, if it is valid.
fn read_slot(slot: &[u8]) -> Option<(u64, Vec<u8>)> {
    let length = le32(&slot[16..]) as usize;
    let content = slot.get(HEADER_BYTES..HEADER_BYTES + length)?;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&slot[..20]), content);
    let valid = &slot[..8] == MAGIC && checksum == le32(&slot[20..]);
    valid.then(|| (le64(&slot[8..]), content.to_vec()))
}

#[cfg(test)]
mod tests {
    use cairn_kv::env::Runtime;
    use cairn_kv::sim::{Env, Stopped};

    use super::*;

    /// Crashes during or after each write of the given `lengths`. Returns how many synced writes
    /// were lost and how many writes were interrupted.
    fn lost_and_torn(lengths: [usize; 3], skip_sync: bool) -> (u32, u32) {
        let (mut lost, mut torn) = (0, 0);
        for seed in 0..60 {
            let env = Env::new(seed);
            for number in 1..4u8 {
                let content_of = |number: u8| vec![number; lengths[usize::from(number) - 1]];
                env.crash_after_operations((seed % 10) as u32);
                let mut synced = false;
                let written = env.run(async {
                    let disk = env.env().disk;
                    let (mut file, _) = SupportFile::open(&*disk).await.expect("opens");
                    file.write(&content_of(number), skip_sync).await.expect("written");
                    synced = env.executor.is_powered();
                    // Cut the power at the next poll, unless it was cut earlier.
                    env.crash_after_polls(0);
                    env.executor.runtime().yield_now().await;
                });
                assert_eq!(written.err(), Some(Stopped::Crashed));
                torn += u32::from(!synced);
                let found = env.block_on(async { SupportFile::open(&*env.env().disk).await });
                let found = found.ok().and_then(|(_, content)| content);
                assert!(found.as_ref().is_none_or(|content| *content == content_of(content[0])));
                let found = found.map_or(0, |content| content[0]);
                lost += u32::from(found < number && synced || found < number - 1);
                if found < number {
                    break;
                }
                env.crash();
            }
        }
        (lost, torn)
    }

    #[test]
    fn synced_writes_survive_and_torn_writes_keep_old_content() {
        for lengths in [[40, 40, 40], [40, 9_000, 20_000], [9_000, 4_072, 40]] {
            let (lost, torn) = lost_and_torn(lengths, false);
            assert!(lost == 0 && torn > 5, "{lengths:?}: {lost} lost, {torn} torn");
            assert!(lost_and_torn(lengths, true).0 > 5, "without sync some are lost");
        }
    }
}
