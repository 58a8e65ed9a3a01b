//! `pg_logical_emit_message`, which writes a message for the consumers of logical replication.
//!
//! A message is logged whether or not a slot exists. Its transaction may hold no lock, so the
//! creation of a slot would not wait for it.

use std::sync::Arc;

use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::change_log::{LogTopic, LoggedMessage};
use cairn_sql_catalog::replication_slot::{change_lsn, end_lsn};
use cairn_sql_catalog::session::CatalogSession;
use cairn_sql_expr::func::AsyncOp;
use cairn_sql_types::packed64::from_unsigned;
use cairn_sql_types::{Datum, Result, SqlError};
use cairn_txn::{CancelToken, Db, Isolation, Txn, TxnOptions};

use crate::Context;

/// Executes the function. No argument may be NULL. Fails with 53100 while a disk is full.
///
/// The position of a transactional message depends on its commit, so the result is only the
/// position that corresponds to the current time.
#[boxed]
pub(crate) async fn emit_message(cx: &mut Context<'_>, args: &[Datum]) -> Result<Datum> {
    // The log is exempt from the check of each write, so that TRUNCATE and DROP can free space.
    cx.node.db().check_shard_space(&cairn_sql_catalog::change_log::DEFAULT_ANCHOR)?;
    cx.txn.writes.check_log_space(&cx.txn.db)?;
    cx.txn.release_unused_locks().await?;
    if args[0].as_bool() != Some(true) {
        return cx.eval.session.wait(AsyncOp::EmitMessage, args).await;
    }
    let view = cx.eval.session.catalog().and_then(|source| source.reader());
    let view = view.ok_or_else(|| SqlError::unsupported("pg_logical_emit_message in this context"))?;
    append(cx.txn, &view.catalog, true, args)?;
    cx.txn.flush_log().await?;
    let now = Timestamp::from_micros(cx.eval.session.clock_micros());
    Ok(Datum::Int8(from_unsigned(change_lsn(now, 0))))
}

/// Commits a non-transactional message in a transaction of its own. Returns a position from which
/// a stream no longer has it.
#[boxed]
pub async fn commit_message(
    db: &Arc<Db>,
    catalog: &Catalog,
    args: &[Datum],
    cancel: &CancelToken,
) -> Result<Datum> {
    let options =
        TxnOptions { isolation: Isolation::ReadCommitted, cancel: cancel.clone(), ..TxnOptions::default() };
    let mut txn = db.begin(options);
    txn.begin_statement().await?;
    append(&mut txn, catalog, false, args)?;
    Ok(Datum::Int8(from_unsigned(end_lsn(txn.commit().await?))))
}

fn append(txn: &mut Txn, catalog: &Catalog, is_transactional: bool, args: &[Datum]) -> Result<()> {
    let prefix = args[1].as_str().unwrap_or_default().to_owned();
    let content = match &args[2] {
        Datum::Bytea(bytes) => bytes.to_vec(),
        text => text.as_str().unwrap_or_default().as_bytes().to_vec(),
    };
    let topic = LogTopic { database: catalog.database, is_transactional };
    topic.append_message(txn, catalog.log_level(catalog.database), LoggedMessage { prefix, content })
}
