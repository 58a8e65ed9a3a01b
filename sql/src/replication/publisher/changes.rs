//! `pg_logical_slot_peek_changes` and its relatives, which decode within the calling session.
//!
//! A call does not acquire the slot. It reads from the position that it saw, and a consuming call
//! then moves the slot only if it is still there, so two calls never consume the same change.

use cairn_kv::Timestamp;
use cairn_sql_catalog::replication_slot::{ReplicationSlot, end_lsn, is_change_lsn, timestamp_before};
use cairn_sql_types::text::MAX_TEXT_BYTES;
use cairn_sql_types::{interrupt, memory};

use super::decoder::{Decoder, TableSelection};
use super::event::EventKind;
use super::plugin::Output;
use super::poll::MAX_INTERVAL_MICROS;
use super::slot::{self, SlotMoves};
use super::stream::DecodingContext;
use crate::{Result, SqlError, SqlState};

/// The first interval of a call with a row limit. Each further one is 8 times as long, so that
/// draining a backlog in small batches does not sort all of it for each batch.
const FIRST_INTERVAL_MICROS: u64 = 1_000_000;

/// A peek that finds nothing releases the history if the slot is this far behind.
const MIN_IDLE_MICROS: u64 = 60_000_000;

/// The arguments of a call.
pub struct ChangeRequest<'a> {
    pub slot: &'a str,
    /// Only transactions whose commit is below this position are returned.
    pub upto_lsn: Option<u64>,
    /// The call ends with the transaction in which it returns this many rows.
    pub upto_rows: Option<u64>,
    pub options: Vec<(String, String)>,
    /// Whether the slot moves past the returned changes.
    pub consumes: bool,
    pub is_binary: bool,
}

/// Takes an output of the plugin, after its position and its transaction id, which is 0 if it has
/// none. The output is never [`Output::Partial`].
pub type OutputSink<'a> = dyn FnMut(u64, u32, Output) -> Result<()> + Send + 'a;

/// Passes the requested changes to `sink`. Without limits, they include every commit that was
/// acknowledged before the call. Fails with 55006 if another session uses the slot.
pub async fn read(
    cx: &DecodingContext,
    request: ChangeRequest<'_>,
    moves: &mut SlotMoves,
    sink: &mut OutputSink<'_>,
) -> Result<()> {
    let _exemption = memory::exempt();
    let seen = slot::find_usable(&cx.node, cx.user, request.slot).await?;
    let outcome = read_from(cx, &seen, request, moves, sink).await;
    // The history is gone if another session has moved or dropped the slot during the call.
    if outcome.as_ref().is_err_and(|error| error.state() == SqlState::SNAPSHOT_TOO_OLD)
        && slot::find_usable(&cx.node, cx.user, &seen.name).await?.start_lsn() != seen.start_lsn()
    {
        return Err(slot::advanced_by_other(&seen.name));
    }
    outcome
}

async fn read_from(
    cx: &DecodingContext,
    slot: &ReplicationSlot,
    request: ChangeRequest<'_>,
    moves: &mut SlotMoves,
    sink: &mut OutputSink<'_>,
) -> Result<()> {
    let mut plugin = cx.open_plugin(slot, &request.options)?;
    if plugin.is_binary() && !request.is_binary {
        let (name, verb) = (slot.plugin_name(), if request.consumes { "get" } else { "peek" });
        let message = format!(
            "logical decoding output plugin \"{name}\" produces binary output, but function \
             \"pg_logical_slot_{verb}_changes(name,pg_lsn,integer,text[])\" expects textual data"
        );
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    cx.node.db().buffer_changes().await;
    let current = slot::current_lsn(&cx.node).await?;
    let mut after = timestamp_before(moves.start_lsn(slot));
    let last = timestamp_before(current.min(request.upto_lsn.unwrap_or(u64::MAX)));
    if last <= after {
        return Ok(());
    }
    let is_far_behind = last.micros() - after.micros() >= MIN_IDLE_MICROS;
    let mut decoder =
        Decoder::open(cx.decoder_options(plugin.tables(), plugin.wants_messages()), after).await?;
    let mut interval = if request.upto_rows.is_some() { FIRST_INTERVAL_MICROS } else { MAX_INTERVAL_MICROS };
    let (mut rows, mut xid, mut outputs, mut reached) = (0, 0, Vec::new(), end_lsn(last));
    let mut joined = Vec::new();
    'intervals: while after < last {
        after = last.min(after.add_micros(interval));
        interval = MAX_INTERVAL_MICROS.min(interval * 8);
        decoder.read_until(after).await?;
        while let Some(event) = decoder.next().await? {
            if let EventKind::Begin(txn) = &event.kind {
                xid = txn.xid;
            }
            let is_alone = matches!(event.kind, EventKind::Message { is_transactional: false, .. });
            let lsn = event.lsn;
            interrupt::catch(|| plugin.format(&event, &mut outputs))?;
            drop(event);
            for output in outputs.drain(..) {
                let Some(output) = join_parts(&mut joined, output)? else { continue };
                rows += u64::from(!matches!(output, Output::Warning(_)));
                sink(lsn, if is_alone { 0 } else { xid }, output)?;
            }
            if !is_change_lsn(lsn) && request.upto_rows.is_some_and(|limit| rows >= limit) {
                reached = lsn;
                break 'intervals;
            }
        }
    }
    if request.consumes {
        return slot::consume(&cx.node, slot, reached).await.map(|()| moves.record(slot, reached));
    }
    if rows == 0
        && is_far_behind
        && let Err(error) = skip_if_idle(cx, slot, last).await
    {
        tracing::debug!(slot = slot.name, %error, "could not release the history of an idle slot");
    }
    Ok(())
}

/// Collects partial data in `joined`, and returns the output once it is complete.
fn join_parts(joined: &mut Vec<u8>, output: Output) -> Result<Option<Output>> {
    let mut append = |data: &[u8]| -> Result<()> {
        check_row_length(joined.len() + data.len())?;
        joined.extend_from_slice(data);
        Ok(())
    };
    match output {
        Output::Partial(print) => interrupt::catch(|| print(&mut append)).map(|()| None),
        Output::Data(data) => {
            append(&data)?;
            Ok(Some(Output::Data(std::mem::take(joined))))
        }
        other => Ok(Some(other)),
    }
}

/// Fails with 54000 or 53200 unless the statement can return a value of this length.
fn check_row_length(bytes: usize) -> Result<()> {
    const HINT: &str = "Read this change through a replication connection.";
    if bytes > MAX_TEXT_BYTES - 64 {
        let message = "a message of the output plugin exceeds the limit of 1 GiB for a value";
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message).hint(HINT));
    }
    // The statement will copy the row. If there is no room for that, fail before the slot moves.
    memory::check_copy(4 * bytes).map_err(|error| error.hint(HINT))
}

/// Moves the slot's pin to `last` if no options could make a reader see a change up to there.
///
/// A consumer that peeks advances its slot only after it has found changes. In PostgreSQL an idle
/// database writes no log, but here the slot would age until it is invalidated.
async fn skip_if_idle(cx: &DecodingContext, slot: &ReplicationSlot, last: Timestamp) -> Result<()> {
    let tables = match slot.plugin_name() {
        "pgoutput" => {
            let catalog = cx.node.catalog_of(slot.database);
            TableSelection::Publications(catalog.publications().map(|found| found.name.clone()).collect())
        }
        _ => TableSelection::All,
    };
    let mut after = timestamp_before(slot.start_lsn());
    let mut decoder = Decoder::open(cx.decoder_options(tables, true), after).await?;
    while after < last {
        after = last.min(after.add_micros(MAX_INTERVAL_MICROS));
        decoder.read_until(after).await?;
        if decoder.next().await?.is_some() {
            return Ok(());
        }
    }
    slot::skip_idle(&cx.node, slot, end_lsn(last)).await
}
