//! The rows that a statement has read ahead at one participant, from whichever source.
//!
//! They were confirmed, so they remain the rows at their timestamp. They include the transaction's
//! intents but not its buffered writes, which the read that uses them merges in. That read also
//! checks the snapshot's scope and records itself.

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::tunable;
use hashbrown::HashMap;

use super::{Participant, RequestContext};
use crate::gateway::read::ReadTime;
use crate::leaseholder::commands::read::{RowCallback, ScanChunk};
use crate::rpc::GetResult;
use crate::{Scan, SpanPrefix, TxnError};

/// A cache that exceeds this size is emptied before it takes the next batch.
const MAX_CACHE_BYTES: usize = 4 << 20;

/// The results of point reads, and the leading rows of scans.
#[derive(Default)]
pub(crate) struct ReadCache {
    points: Results<Bytes, GetResult>,
    spans: Results<Scan, SpanPrefix>,
    /// What the last scan has left of its rows. A cursor may continue with it in a later statement.
    rest: Option<Box<(Scan, Visibility, SpanPrefix)>>,
}

/// Everything that determines what a read sees, apart from buffered writes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Visibility {
    pub(super) read_ts: Timestamp,
    pub(super) read_seq: SeqNum,
    /// Number of intent batches written.
    pub(super) flushes: u64,
    /// The most recent range of rolled-back sequence numbers.
    pub(super) ignored: Option<(SeqNum, SeqNum)>,
    pub(super) skips_locked: bool,
}

/// Most statements read nothing ahead, and then pay for no map.
type Results<K, V> = Option<Box<Entries<K, V>>>;

struct Entries<K, V> {
    visibility: Visibility,
    by_read: HashMap<K, V>,
    bytes: usize,
}

impl ReadCache {
    #[inline]
    pub(crate) fn point(
        &self,
        source: &Participant,
        ctx: &RequestContext<'_>,
        key: &[u8],
        at: ReadTime,
    ) -> Option<&GetResult> {
        let points = self.points.as_ref()?;
        (points.visibility == source.visibility(ctx, at.known()?)).then(|| points.by_read.get(key))?
    }

    /// Returns the leading rows of exactly this scan.
    #[inline]
    pub(crate) fn span(
        &self,
        source: &Participant,
        ctx: &RequestContext<'_>,
        scan: &Scan,
        at: ReadTime,
    ) -> Option<&SpanPrefix> {
        let (then, rows) = match self.rest.as_deref() {
            Some((rest, then, rows)) if rest == scan => (then, rows),
            _ => self.spans.as_ref().and_then(|spans| Some((&spans.visibility, spans.by_read.get(scan)?)))?,
        };
        // The visibility at a local participant does not reflect its intents.
        let is_overwritten = source.as_local().is_some_and(|local| local.may_have_intents_in(scan));
        (*then == source.visibility(ctx, at.known()?) && !is_overwritten).then_some(rows)
    }

    pub(crate) fn add_points(&mut self, visibility: Visibility, keys: Vec<Bytes>, points: Vec<GetResult>) {
        self.points.take_if(|points| points.bytes > tunable!(MAX_CACHE_BYTES));
        for (key, point) in keys.into_iter().zip(points) {
            let bytes = key.len() + point.value.as_ref().map_or(0, Bytes::len);
            insert(&mut self.points, visibility, (key, point), bytes);
        }
    }

    /// Must precede each batch of [`ReadCache::add_span`].
    pub(crate) fn make_room_for_spans(&mut self) {
        self.spans.take_if(|spans| spans.bytes > tunable!(MAX_CACHE_BYTES));
    }

    pub(crate) fn add_span(&mut self, visibility: Visibility, scan: Scan, rows: SpanPrefix) {
        let bytes = scan.start.len() + scan.end.len() + rows.bytes();
        insert(&mut self.spans, visibility, (scan, rows), bytes);
    }

    /// Passes `rows`, the leading ones of `scan`, to `row`, and keeps those that it does not take.
    pub(crate) fn pass_rows(
        &mut self,
        ctx: &RequestContext<'_>,
        scan: &Scan,
        (mut rows, visibility): (SpanPrefix, Visibility),
        row: &mut RowCallback<'_>,
    ) -> Result<ScanChunk, TxnError> {
        let mut chunk =
            ctx.merge_buffered(scan.part_before(rows.resume.as_ref()), scan.reverse, rows.iter(), row)?;
        self.rest = None;
        match chunk.resume.clone() {
            Some(at) => {
                rows.skip_while(|key| (key < &at[..]) != scan.reverse);
                let rest = if scan.reverse {
                    Scan { end: at, ..scan.clone() }
                } else {
                    Scan { start: at, ..scan.clone() }
                };
                self.rest = Some(Box::new((rest, visibility, rows)));
            }
            None => {
                chunk.resume =
                    rows.resume.filter(|at| at != if scan.reverse { &scan.start } else { &scan.end })
            }
        }
        Ok(chunk)
    }

    pub(super) fn end_statement(&mut self) {
        (self.points, self.spans) = (None, None);
    }
}

fn insert<K: std::hash::Hash + Eq, V>(
    results: &mut Results<K, V>,
    visibility: Visibility,
    (read, result): (K, V),
    bytes: usize,
) {
    results.take_if(|entries| entries.visibility != visibility);
    let entries =
        results.get_or_insert_with(|| Box::new(Entries { visibility, by_read: HashMap::new(), bytes: 0 }));
    entries.bytes += bytes + size_of::<(K, V)>();
    entries.by_read.insert(read, result);
}
