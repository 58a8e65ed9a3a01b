//! Statistics of indexed expressions. They come from the index entries, so that ANALYZE runs no
//! functions of the table's owner.

use std::collections::BTreeSet;
use std::hash::Hasher;

use cairn_kv::encoding;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::bucket::IndexStorage;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_types::order::StableHasher;
use cairn_sql_types::{Oid, Result};
use cairn_txn::{Txn, TxnError};

/// The number of hashes in a sketch, which gives a standard error of about 3%.
const SKETCH_HASHES: usize = 1_024;

/// Computes [`cairn_sql_catalog::TableStats::expression_indexes`].
pub(super) async fn analyze_all(reader: &mut Txn, table: &TableDesc) -> Result<Vec<(Oid, u64)>> {
    let mut counts = Vec::new();
    for index in &table.indexes {
        let has_all_rows = index.predicate.is_none() && !index.is_incomplete && !index.is_inverted();
        if has_all_rows && index.columns[0].expression().is_some() {
            counts.push((index.id, count_leading_values(reader, table.storage_of(index)).await?));
        }
    }
    Ok(counts)
}

/// A value can occur in several buckets. Their number is then estimated from their smallest hashes
/// (Bar-Yossef et al., "Counting Distinct Elements in a Data Stream", 2002).
async fn count_leading_values(reader: &mut Txn, index: IndexStorage) -> Result<u64> {
    let (has_parts, mut smallest) = (index.first_bytes().len() > 1, BTreeSet::<u64>::new());
    let (mut count, mut current) = (0, Vec::new());
    let mut visit = |key: &[u8], _: &[u8]| {
        let mut rest = &key[PREFIX_LEN..];
        let length = encoding::skip(&mut rest).map_or(key.len(), |_| key.len() - rest.len());
        if current != key[..length] {
            key[..length].clone_into(&mut current);
            count += 1;
            if has_parts {
                let mut hasher = StableHasher::default();
                hasher.write(&key[PREFIX_LEN..length]);
                if smallest.insert(hasher.finish()) && smallest.len() > SKETCH_HASHES {
                    smallest.pop_last();
                }
            }
        }
        true
    };
    let mut next = Some(index.scan_entries());
    while let Some(scan) = next {
        if reader.options.cancel.is_canceled() {
            return Err(TxnError::Canceled.into());
        }
        let resume = reader.scan(&scan, &mut visit).await?;
        next = index.continue_scan(scan, resume);
    }
    Ok(match smallest.last() {
        None => count,
        Some(_) if smallest.len() < SKETCH_HASHES => smallest.len() as u64,
        Some(largest) => ((SKETCH_HASHES - 1) as f64 * u64::MAX as f64 / *largest as f64) as u64,
    })
}
