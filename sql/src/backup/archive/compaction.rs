//! Compaction of the archive, which would otherwise gain two small objects per second.
//!
//! The records that end in one period are combined into a *merged record*, and their small change
//! files are concatenated. That is one more overlapping record, so every reader understands it. The
//! next round deletes the records that it covers, and their small files.
//!
//! Several owners of a job may do this at once. That is safe because a merged record is deleted
//! only when it expires, and refers to no file that compaction deletes (invariant
//! `archive-without-holes`).

use std::collections::BTreeMap;

use cairn_kv::{Timestamp, boxed};

use super::log::{RecordName, RecordReader, find_chain};
use crate::Result;
use crate::backup::pipeline::Pipeline;
use crate::backup::repository::{Repository, is_damage};
use crate::proto::{ArchiveRecord, ChangeFile};

const PERIOD_MICROS: u64 = 120_000_000;

/// Change files with a lower stored size are concatenated. All versions must agree on this, or one
/// could delete a file that the merged record of another refers to.
const SMALL_FILE_BYTES: u64 = 512 << 10;

/// Size before compression at which a concatenated file ends.
const MERGED_FILE_BYTES: usize = 8 << 20;

/// Returns the number of the period that contains a timestamp.
pub(super) fn period_of(timestamp: u64) -> u64 {
    Timestamp(timestamp).micros() / PERIOD_MICROS
}

/// Deletes the records of `scope` that are already merged, and merges the others that end in
/// `periods`. Leaves a period with a damaged or missing object as it is.
#[boxed]
pub(super) async fn compact(
    repository: &Repository,
    scope: u64,
    periods: std::ops::Range<u64>,
) -> Result<()> {
    let mut groups: BTreeMap<(u64, u64), Vec<RecordName>> = BTreeMap::new();
    for record in repository.archive().await?.into_records(scope) {
        groups.entry((record.start, period_of(record.upto))).or_default().push(record);
    }
    for ((_, period), records) in groups {
        let outcome = match records.iter().position(|record| record.is_merged) {
            Some(merged) => delete_covered(repository, &records[merged], &records).await,
            None if records.len() > 1 && periods.contains(&period) => merge(repository, &records).await,
            None => Ok(()),
        };
        match outcome {
            Err(error) if is_damage(&error) => {
                tracing::warn!(%error, "left a part of the archive uncompacted")
            }
            outcome => outcome?,
        }
    }
    Ok(())
}

/// Writes the merged record for `records`, which belong to one job and are in listing order.
async fn merge(repository: &Repository, records: &[RecordName]) -> Result<()> {
    let RecordName { scope, start, after, .. } = records[0];
    let upto = records.iter().fold(after, |upto, record| upto.max(record.upto));
    let mut reader = RecordReader::new(repository, find_chain(repository, records, after, upto)?, after);
    let (mut merged, mut small) = (ArchiveRecord { after, upto, ..ArchiveRecord::default() }, Vec::new());
    while let Some(record) = reader.next_listed().await? {
        merged.catalog.extend(record.catalog);
        for file in record.files {
            if is_small(&file) { small.push(file) } else { merged.files.push(file) }
        }
    }
    let (mut small, mut reads) = (small.into_iter(), Pipeline::new(&repository.runtime));
    let (mut output, mut changes) = (ChangeFile::default(), Vec::new());
    loop {
        while reads.has_room()
            && let Some(file) = small.next()
        {
            let repository = repository.clone();
            reads.start(async move { Ok((repository.read(&file.object).await?, file)) });
        }
        let Some((contents, file)) = reads.take().await? else { break };
        if changes.is_empty() || file.first_key < output.first_key {
            output.first_key = file.first_key;
        }
        output.last_key = file.last_key.max(output.last_key);
        output.indexes.extend(file.indexes);
        output.count += file.count;
        changes.extend_from_slice(&contents);
        if changes.len() >= MERGED_FILE_BYTES || reads.is_empty() && small.as_slice().is_empty() {
            output.indexes.sort_unstable();
            output.indexes.dedup();
            let name = repository.new_change_object_name(scope, Timestamp(upto));
            output.object = repository.write(name, std::mem::take(&mut changes)).await?;
            merged.files.push(std::mem::take(&mut output));
        }
    }
    repository.write_record((scope, start), &merged, true).await
}

async fn delete_covered(repository: &Repository, merged: &RecordName, records: &[RecordName]) -> Result<()> {
    let (mut names, mut files) = (Vec::new(), Vec::new());
    for record in records {
        if !record.is_merged && merged.after <= record.after && record.upto <= merged.upto {
            let own = record.read(repository).await?.files;
            files.extend(own.into_iter().filter(is_small).map(|file| file.object.name));
            names.push(record.name.clone());
        }
    }
    // In this order, no record lacks its files. Those that a failure leaves behind will expire.
    repository.delete(names).await?;
    repository.delete(files).await
}

fn is_small(file: &ChangeFile) -> bool {
    file.object.size < SMALL_FILE_BYTES
}
