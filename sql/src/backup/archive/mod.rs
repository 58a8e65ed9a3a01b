//! Continuous backup: the archive of all commits, which extends a backup to any later time.
//!
//! `job` follows the change feed, with `catalog` deciding which indexes it covers and `interval`
//! exporting them. `log` has the stored form, `compaction` reduces its number of objects, and
//! `replay` combines it with a backup.

mod catalog;
mod compaction;
mod interval;
pub(crate) mod job;
mod log;
mod replay;

use cairn_kv::changes::Change;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_types::Oid;
use cairn_txn::TxnError;

use crate::{Result, SqlError, SqlState};

pub use log::Archive;
pub(super) use replay::{RestorePoint, SegmentPart, SegmentParts};

/// Removes the first encoded change from `input`, and returns it with its index.
pub(crate) fn take_change<'a>(input: &mut &'a [u8]) -> Result<Option<(Oid, Change<'a>)>> {
    let Some(change) = Change::take(input).map_err(TxnError::Storage)? else { return Ok(None) };
    match change.key.first_chunk::<PREFIX_LEN>() {
        Some([_, index @ ..]) => Ok(Some((Oid::from_be_bytes(*index), change))),
        None => Err(SqlError::new(SqlState::DATA_CORRUPTED, "a changed key belongs to no index")),
    }
}
