//! Statistics of indexed expressions. They come from the index entries, so that ANALYZE runs no
//! functions of the table's owner.

use bytes::Bytes;
use cairn_kv::encoding;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::{self, PREFIX_LEN};
use cairn_sql_types::{Oid, Result};
use cairn_txn::{Scan, Txn, TxnError};

/// Computes [`cairn_sql_catalog::TableStats::expression_indexes`].
pub(super) async fn analyze_all(reader: &mut Txn, table: &TableDesc) -> Result<Vec<(Oid, u64)>> {
    let mut counts = Vec::new();
    for index in &table.indexes {
        let has_all_rows = index.predicate.is_none() && !index.is_incomplete && !index.is_inverted();
        // In a bucketed index, equal values are not adjacent.
        if has_all_rows && !table.storage_of(index).is_bucketed && index.columns[0].expression().is_some() {
            counts.push((index.id, count_leading_values(reader, index.id).await?));
        }
    }
    Ok(counts)
}

async fn count_leading_values(reader: &mut Txn, index: Oid) -> Result<u64> {
    let (mut count, mut current) = (0, Vec::new());
    let mut visit = |key: &[u8], _: &[u8]| {
        let mut rest = &key[PREFIX_LEN..];
        let length = encoding::skip(&mut rest).map_or(key.len(), |_| key.len() - rest.len());
        if current != key[..length] {
            key[..length].clone_into(&mut current);
            count += 1;
        }
        true
    };
    let end = Bytes::copy_from_slice(&key::index_end(index));
    let mut next = Some(Bytes::copy_from_slice(&key::index_prefix(index)));
    while let Some(start) = next {
        if reader.options.cancel.is_canceled() {
            return Err(TxnError::Canceled.into());
        }
        next = reader.scan(&Scan { start, end: end.clone(), reverse: false }, &mut visit).await?;
    }
    Ok(count)
}
