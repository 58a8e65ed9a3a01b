//! Which rows a window function sees.

use std::ops::Range;

use smallvec::SmallVec;

use super::distance::Limit;
use super::store::{NEW_PEERS, Reader, Store};
use crate::Result;
use crate::ast::{Exclusion, Frame, FrameBound, FrameUnit};
use crate::batch::Batch;
use crate::exec::sort::SortColumn;
use crate::expr::EvalContext;
use crate::types::{Datum, TypeKind};
use crate::{SqlError, SqlState};

/// Where the rows of a batch stand, all by their numbers in the input.
#[derive(Default)]
pub struct Places {
    /// Number of the batch's first row.
    pub start: u64,
    /// For each row where its partition begins, and where it ends, as far as that is known.
    pub partitions: Vec<Range<u64>>,
    /// The same of those rows that are equal to it in the order.
    pub peers: Vec<Range<u64>>,
    /// The number of those groups in the partition, from one.
    pub groups: Vec<u64>,
}

/// A frame, minus what it leaves out: rows in their order.
pub type Rows = SmallVec<[Range<u64>; 3]>;

/// The frames of one function.
pub struct Frames {
    unit: FrameUnit,
    exclusion: Exclusion,
    start: Bound,
    end: Bound,
}

enum Bound {
    Unbounded,
    CurrentRow,
    /// So many rows, or groups, behind the current one.
    Count(i64, Pointer),
    Distance(Box<Limit>, Pointer),
}

/// A bound moves forward only, as the current row does.
#[derive(Default)]
struct Pointer {
    row: u64,
    /// The number of the group that the row is in, and where its partition begins.
    group: u64,
    partition: Option<u64>,
    reader: Reader,
}

/// What a frame needs besides places.
#[derive(Clone, Copy)]
pub struct Surroundings<'a> {
    /// Rows.
    pub store: &'a Store,
    /// The batch at work.
    pub batch: &'a Batch,
    /// For arithmetic.
    pub eval: &'a EvalContext,
    /// The column that RANGE measures.
    pub key: Option<usize>,
}

impl Frames {
    /// `distances` are those of the frame's bounds; `key` is what RANGE measures, with its type.
    pub fn new(frame: &Frame<Datum>, key: Option<(SortColumn, TypeKind)>) -> Result<Frames> {
        let bound = |bound: &FrameBound<Datum>, which: &str| {
            let (distance, precedes) = match bound {
                FrameBound::Unbounded => return Ok(Bound::Unbounded),
                FrameBound::CurrentRow => return Ok(Bound::CurrentRow),
                FrameBound::Preceding(distance) => (distance, true),
                FrameBound::Following(distance) => (distance, false),
            };
            if distance.is_null() {
                let message = format!("frame {which} offset must not be null");
                return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
            }
            if let (FrameUnit::Range, Some((key, kind))) = (frame.unit, key) {
                let limit = Limit::new(kind, key, precedes, distance.clone())?;
                return Ok(Bound::Distance(Box::new(limit), Pointer::default()));
            }
            let count = distance.as_i64().expect("rows are counted in bigint");
            if count < 0 {
                let message = format!("frame {which} offset must not be negative");
                return Err(SqlError::new(SqlState(*b"22013"), message));
            }
            Ok(Bound::Count(if precedes { -count } else { count }, Pointer::default()))
        };
        Ok(Frames {
            unit: frame.unit,
            exclusion: frame.exclusion,
            start: bound(&frame.start, "starting")?,
            end: bound(&frame.end, "ending")?,
        })
    }

    /// How many rows behind the current one, and those equal to it, the frame may have; `None`: that depends on them.
    pub fn rows_behind(&self) -> Option<u64> {
        match self.end {
            Bound::CurrentRow => Some(0),
            Bound::Count(count, _) if count <= 0 || self.unit == FrameUnit::Rows => Some(count.max(0) as u64),
            _ => None,
        }
    }

    /// Whether it matters which rows are equal in the order.
    pub fn needs_peers(&self) -> bool {
        self.unit != FrameUnit::Rows || matches!(self.exclusion, Exclusion::Group | Exclusion::Ties)
    }

    /// Whether the frame begins with the partition, and nothing is left out.
    pub fn only_grows(&self) -> bool {
        matches!(self.start, Bound::Unbounded) && self.exclusion == Exclusion::NoOthers
    }

    /// Whether rows are left out.
    pub fn excludes(&self) -> bool {
        self.exclusion != Exclusion::NoOthers
    }

    /// Rows before this one are not looked at again to find bounds.
    pub fn keeps(&self) -> u64 {
        let of = |bound: &Bound| match bound {
            Bound::Count(_, pointer) if self.unit == FrameUnit::Groups => pointer.row,
            Bound::Distance(_, pointer) => pointer.row,
            _ => u64::MAX,
        };
        of(&self.start).min(of(&self.end))
    }

    /// The rows that row `i` of a batch sees.
    pub fn of(&mut self, i: usize, places: &Places, around: &Surroundings<'_>) -> Result<Rows> {
        let (partition, peers) = (&places.partitions[i], &places.peers[i]);
        let row = places.start + i as u64;
        let is_rows = self.unit == FrameUnit::Rows;
        let at = |bound: &mut Bound, is_end: bool| -> Result<u64> {
            let found = match bound {
                Bound::Unbounded if is_end => partition.end,
                Bound::Unbounded => partition.start,
                Bound::CurrentRow if is_rows => row + u64::from(is_end),
                Bound::CurrentRow if is_end => peers.end,
                Bound::CurrentRow => peers.start,
                Bound::Count(count, _) if is_rows => {
                    let at = i128::from(row) + i128::from(*count) + i128::from(is_end);
                    at.clamp(partition.start.into(), partition.end.into()) as u64
                }
                Bound::Count(count, pointer) => {
                    let group = places.groups[i].saturating_add_signed(*count);
                    pointer.seek_group(group.saturating_add(u64::from(is_end)), partition, around)?
                }
                Bound::Distance(limit, pointer) => {
                    let base = around.batch.columns[around.key.expect("RANGE measures one")].get(i);
                    pointer.seek_limit(limit, &base, is_end, partition, around)?
                }
            };
            Ok(found.min(partition.end))
        };
        let start = at(&mut self.start, false)?;
        let end = at(&mut self.end, true)?.max(start);
        let mut rows = Rows::new();
        let mut add = |range: Range<u64>| {
            if !range.is_empty() {
                rows.push(range);
            }
        };
        let out = match self.exclusion {
            Exclusion::NoOthers => {
                add(start..end);
                return Ok(rows);
            }
            Exclusion::CurrentRow => row..row + 1,
            Exclusion::Group | Exclusion::Ties => peers.clone(),
        };
        add(start..end.min(out.start));
        if self.exclusion == Exclusion::Ties && (start..end).contains(&row) {
            add(row..row + 1);
        }
        add(start.max(out.end)..end);
        Ok(rows)
    }
}

impl Pointer {
    /// The first row of a partition's group; its end, where there are fewer.
    fn seek_group(&mut self, group: u64, partition: &Range<u64>, around: &Surroundings<'_>) -> Result<u64> {
        if self.partition != Some(partition.start) {
            (self.row, self.group, self.partition) = (partition.start, 1, Some(partition.start));
        }
        while self.group < group && self.row < partition.end {
            self.row += 1;
            if self.row < partition.end && self.reader.marks(around.store, self.row)? & NEW_PEERS != 0 {
                self.group += 1;
            }
        }
        Ok(self.row)
    }

    /// The first row that is not before the limit that belongs to `base`; of an end the first one behind it.
    fn seek_limit(
        &mut self,
        limit: &Limit,
        base: &Datum,
        is_end: bool,
        partition: &Range<u64>,
        around: &Surroundings<'_>,
    ) -> Result<u64> {
        let key = around.key.expect("RANGE measures one");
        self.row = self.row.max(partition.start);
        while self.row < partition.end {
            let (column, at) = self.reader.column(around.store, self.row, key)?;
            let order = limit.compare(&column.get(at), base, around.eval)?;
            if if is_end { order.is_gt() } else { order.is_ge() } {
                break;
            }
            self.row += 1;
        }
        Ok(self.row)
    }
}
