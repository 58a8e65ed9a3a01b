//! Computes the window frame of each row, for ROWS, RANGE and GROUPS with frame exclusion.

use std::ops::Range;

use cairn_sql_expr::EvalContext;
use cairn_sql_parser::ast::{Frame, FrameBound, FrameExclusion, FrameUnit};
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind};
use smallvec::SmallVec;

use super::range_offset::RangeOffset;
use super::store::{NEW_PEERS, WindowBuffer, WindowReader};
use crate::operator::sort::SortColumn;

/// The partition and peer group of each row of a batch. Rows are identified by their number in the
/// input.
#[derive(Default)]
pub struct RowPositions {
    /// The number of the batch's first row.
    pub start: u64,
    /// The bounds of each row's partition. The end is only as far as rows have been read.
    pub partitions: Vec<Range<u64>>,
    /// The bounds of each row's peer group, likewise.
    pub peers: Vec<Range<u64>>,
    /// The number of each row's peer group within its partition, starting at 1.
    pub groups: Vec<u64>,
}

/// The rows of a frame after exclusion, as ascending ranges.
pub type FrameRows = SmallVec<[Range<u64>; 3]>;

/// Computes the frames for one window function call.
pub struct FrameTracker {
    unit: FrameUnit,
    exclusion: FrameExclusion,
    start: FrameEdge,
    end: FrameEdge,
}

enum FrameEdge {
    Unbounded,
    CurrentRow,
    /// An offset in rows or peer groups after the current one. Negative for PRECEDING.
    Count(i64, FrameCursor),
    Distance(Box<RangeOffset>, FrameCursor),
}

/// The position of a frame bound. It only moves forward, as the current row does.
#[derive(Default)]
struct FrameCursor {
    row: u64,
    /// The peer group number of `row`. `partition` is the start of its partition.
    group: u64,
    partition: Option<u64>,
    reader: WindowReader,
}

/// The inputs for computing a frame, besides the row positions.
#[derive(Clone, Copy)]
pub struct FrameContext<'a> {
    pub store: &'a WindowBuffer,
    /// The current batch.
    pub batch: &'a Batch,
    /// Used for offset arithmetic.
    pub eval: &'a EvalContext,
    /// The ordering column, for RANGE offsets.
    pub key: Option<usize>,
}

impl FrameTracker {
    /// Creates the tracker from a frame with evaluated offsets. `key` is the ordering column and
    /// its type, for RANGE offsets.
    pub fn new(frame: &Frame<Datum>, key: Option<(SortColumn, TypeKind)>) -> Result<FrameTracker> {
        let bound = |bound: &FrameBound<Datum>, which: &str| {
            let (offset_value, precedes) = match bound {
                FrameBound::Unbounded => return Ok(FrameEdge::Unbounded),
                FrameBound::CurrentRow => return Ok(FrameEdge::CurrentRow),
                FrameBound::Preceding(offset_value) => (offset_value, true),
                FrameBound::Following(offset_value) => (offset_value, false),
            };
            if offset_value.is_null() {
                let message = format!("frame {which} offset must not be null");
                return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
            }
            if let (FrameUnit::Range, Some((key, kind))) = (frame.unit, key) {
                let offset = RangeOffset::new(kind, key, precedes, offset_value.clone())?;
                return Ok(FrameEdge::Distance(Box::new(offset), FrameCursor::default()));
            }
            let count = offset_value.as_i64().expect("ROWS and GROUPS offsets have type bigint");
            if count < 0 {
                let message = format!("frame {which} offset must not be negative");
                return Err(SqlError::new(SqlState(*b"22013"), message));
            }
            Ok(FrameEdge::Count(if precedes { -count } else { count }, FrameCursor::default()))
        };
        Ok(FrameTracker {
            unit: frame.unit,
            exclusion: frame.exclusion,
            start: bound(&frame.start, "starting")?,
            end: bound(&frame.end, "ending")?,
        })
    }

    /// Returns how many rows the frame can extend past the current row and its peers, or `None` if
    /// that depends on the data.
    pub fn max_following_rows(&self) -> Option<u64> {
        match self.end {
            FrameEdge::CurrentRow => Some(0),
            FrameEdge::Count(count, _) if count <= 0 || self.unit == FrameUnit::Rows => {
                Some(count.max(0) as u64)
            }
            _ => None,
        }
    }

    /// Returns true if the frame depends on peer groups.
    pub fn needs_peers(&self) -> bool {
        self.unit != FrameUnit::Rows || matches!(self.exclusion, FrameExclusion::Group | FrameExclusion::Ties)
    }

    /// Returns true if the frame starts at UNBOUNDED PRECEDING and has no exclusion.
    pub fn only_grows(&self) -> bool {
        matches!(self.start, FrameEdge::Unbounded) && self.exclusion == FrameExclusion::NoOthers
    }

    pub fn has_exclusion(&self) -> bool {
        self.exclusion != FrameExclusion::NoOthers
    }

    /// Returns the first row that may be read again to find a frame bound.
    pub fn first_needed_row(&self) -> u64 {
        let first_row_of = |bound: &FrameEdge| match bound {
            FrameEdge::Count(_, cursor) if self.unit == FrameUnit::Groups => cursor.row,
            FrameEdge::Distance(_, cursor) => cursor.row,
            _ => u64::MAX,
        };
        first_row_of(&self.start).min(first_row_of(&self.end))
    }

    /// Returns the frame of row `i` of the batch.
    pub fn frame_of(
        &mut self,
        i: usize,
        positions: &RowPositions,
        frame_cx: &FrameContext<'_>,
    ) -> Result<FrameRows> {
        let (partition, peers) = (&positions.partitions[i], &positions.peers[i]);
        let row = positions.start + i as u64;
        let is_rows = self.unit == FrameUnit::Rows;
        let at = |bound: &mut FrameEdge, is_end: bool| -> Result<u64> {
            let found = match bound {
                FrameEdge::Unbounded if is_end => partition.end,
                FrameEdge::Unbounded => partition.start,
                FrameEdge::CurrentRow if is_rows => row + u64::from(is_end),
                FrameEdge::CurrentRow if is_end => peers.end,
                FrameEdge::CurrentRow => peers.start,
                FrameEdge::Count(count, _) if is_rows => {
                    let at = i128::from(row) + i128::from(*count) + i128::from(is_end);
                    at.clamp(partition.start.into(), partition.end.into()) as u64
                }
                FrameEdge::Count(count, cursor) => {
                    let group = positions.groups[i].saturating_add_signed(*count);
                    cursor.seek_group(group.saturating_add(u64::from(is_end)), partition, frame_cx)?
                }
                FrameEdge::Distance(offset, cursor) => {
                    let base = frame_cx.batch.columns
                        [frame_cx.key.expect("a RANGE offset requires an ordering column")]
                    .get(i);
                    cursor.seek_offset(offset, &base, is_end, partition, frame_cx)?
                }
            };
            Ok(found.min(partition.end))
        };
        let start = at(&mut self.start, false)?;
        let end = at(&mut self.end, true)?.max(start);
        let mut rows = FrameRows::new();
        let mut add = |range: Range<u64>| {
            if !range.is_empty() {
                rows.push(range);
            }
        };
        let excluded = match self.exclusion {
            FrameExclusion::NoOthers => {
                add(start..end);
                return Ok(rows);
            }
            FrameExclusion::CurrentRow => row..row + 1,
            FrameExclusion::Group | FrameExclusion::Ties => peers.clone(),
        };
        add(start..end.min(excluded.start));
        if self.exclusion == FrameExclusion::Ties && (start..end).contains(&row) {
            add(row..row + 1);
        }
        add(start.max(excluded.end)..end);
        Ok(rows)
    }
}

impl FrameCursor {
    /// Advances to the first row of peer group `group`, or to the end of the partition if it has
    /// fewer groups.
    fn seek_group(&mut self, group: u64, partition: &Range<u64>, frame_cx: &FrameContext<'_>) -> Result<u64> {
        if self.partition != Some(partition.start) {
            (self.row, self.group, self.partition) = (partition.start, 1, Some(partition.start));
        }
        while self.group < group && self.row < partition.end {
            self.row += 1;
            if self.row < partition.end && self.reader.flags(frame_cx.store, self.row)? & NEW_PEERS != 0 {
                self.group += 1;
            }
        }
        Ok(self.row)
    }

    /// Advances to the first row that is not before the bound for `base`. For a frame end, advances
    /// to the first row after the bound.
    fn seek_offset(
        &mut self,
        offset: &RangeOffset,
        base: &Datum,
        is_end: bool,
        partition: &Range<u64>,
        frame_cx: &FrameContext<'_>,
    ) -> Result<u64> {
        let key = frame_cx.key.expect("a RANGE offset requires an ordering column");
        self.row = self.row.max(partition.start);
        while self.row < partition.end {
            let (column, at) = self.reader.column(frame_cx.store, self.row, key)?;
            let order = offset.compare(&column.get(at), base, frame_cx.eval)?;
            if if is_end { order.is_gt() } else { order.is_ge() } {
                break;
            }
            self.row += 1;
        }
        Ok(self.row)
    }
}
