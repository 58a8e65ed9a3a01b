//! In-memory row storage and hashing, shared by joins, aggregation, DISTINCT and set operations.

use cairn_sql_types::{Datum, compare};
use parking_lot::Mutex;
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_types::batch::{BATCH_BYTES, Batch, Column};
use cairn_sql_types::{Result, TypeKind, interrupt};
use hashbrown::HashTable;

use crate::{Context, Operator};

/// A hash set of rows, stored in columns. Rows are compared on all columns, and NULLs are equal to
/// each other.
pub struct RowHashTable {
    /// The rows, in insertion order.
    pub columns: Vec<Column>,
    hashes: Vec<u64>,
    table: HashTable<u32>,
    /// The row count and size in bytes at the last measurement.
    measured: (usize, usize),
    record_keys: RecordKeyCheck,
}

impl RowHashTable {
    pub fn new(kinds: &[TypeKind]) -> RowHashTable {
        RowHashTable {
            columns: kinds.iter().map(|kind| Column::new(*kind, 0)).collect(),
            hashes: Vec::new(),
            table: HashTable::new(),
            measured: (0, 0),
            record_keys: RecordKeyCheck::default(),
        }
    }

    pub fn len(&self) -> usize {
        self.hashes.len()
    }

    /// Returns the number of the stored row that equals row `i` of `columns`, whose hash is `hash`.
    #[inline]
    fn find(&self, columns: &[&Column], i: usize, hash: u64) -> Option<usize> {
        let equal = |row: &u32| {
            self.columns.iter().zip(columns).all(|(stored, other)| stored.rows_equal(*row as usize, other, i))
        };
        self.table.find(hash, equal).map(|row| *row as usize)
    }

    /// Finds or inserts a row. Returns its number, and true if it was inserted.
    pub fn find_or_add(&mut self, columns: &[&Column], i: usize, hash: u64) -> (usize, bool) {
        if let Some(row) = self.find(columns, i, hash) {
            return (row, false);
        }
        let row = self.len();
        for (stored_column, other) in self.columns.iter_mut().zip(columns) {
            stored_column.push_from(other, i);
        }
        self.hashes.push(hash);
        let hashes = &self.hashes;
        self.table.insert_unique(hash, row as u32, |row| hashes[*row as usize]);
        (row, true)
    }

    /// Finds or inserts all rows of another table. Returns their numbers in this one.
    pub fn add_all(&mut self, other: &RowHashTable) -> Result<Vec<usize>> {
        let columns: Vec<&Column> = other.columns.iter().collect();
        Ok(self.number_rows(&columns, &other.hashes)?.into_iter().map(|row| row as usize).collect())
    }

    /// Finds or inserts rows, and returns their numbers. Like the other operations on many rows,
    /// it fails if the statement is canceled or if [`RecordKeyCheck`] does.
    pub fn number_rows(&mut self, columns: &[&Column], hashes: &[u64]) -> Result<Vec<u32>> {
        let numbers = hashes.iter().enumerate().map(|(i, hash)| self.find_or_add(columns, i, *hash).0 as u32);
        let numbers = interrupt::catch(|| Ok(numbers.collect()))?;
        self.check_records(columns, hashes).map(|()| numbers)
    }

    /// Inserts rows, and returns the positions of those that were new.
    pub fn add_rows(&mut self, columns: &[&Column], hashes: &[u64]) -> Result<Vec<u32>> {
        let new = (0..hashes.len()).filter(|i| self.find_or_add(columns, *i, hashes[*i]).1);
        let new = interrupt::catch(|| Ok(new.map(|i| i as u32).collect()))?;
        self.check_records(columns, hashes).map(|()| new)
    }

    /// Returns the number of each row, or `None` if the table lacks it.
    pub fn find_rows(&self, columns: &[&Column], hashes: &[u64]) -> Result<Vec<Option<usize>>> {
        self.check_records(columns, hashes)?;
        interrupt::catch(|| {
            Ok(hashes.iter().enumerate().map(|(i, hash)| self.find(columns, i, *hash)).collect())
        })
    }

    /// Applies [`RecordKeyCheck`] to rows that are looked up in this table.
    fn check_records(&self, columns: &[&Column], hashes: &[u64]) -> Result<()> {
        self.record_keys.check((&self.columns, self.len()), (columns, hashes.len()))
    }

    /// Returns the approximate memory usage in bytes. It is recomputed only after the row count has
    /// grown by an eighth.
    pub fn memory(&mut self) -> usize {
        let rows = self.len();
        if rows > self.measured.0 + self.measured.0 / 8 {
            let bytes = self.columns.iter().map(Column::memory).sum::<usize>() + rows * 24;
            self.measured = (rows, bytes);
        }
        self.measured.1
    }
}

/// Returns true if values of this type can fail to compare, because their fields can differ.
pub fn has_anonymous_records(kind: TypeKind) -> bool {
    kind == TypeKind::Record || kind == TypeKind::RecordArray
}

/// Detects anonymous records in the keys of a hash table that cannot be compared.
///
/// PostgreSQL sorts such keys, and fails with 42804 if two are equal up to a field whose types
/// differ. Values of different types rarely share a hash, so lookups would miss that. Once two keys
/// differ in their field types, all keys are therefore sorted as well.
#[derive(Default)]
pub struct RecordKeyCheck(Mutex<RecordKeys>);

#[derive(Default)]
struct RecordKeys {
    /// The field types of the first record of each key column.
    shapes: BTreeMap<usize, Vec<TypeKind>>,
    is_mixed: bool,
    /// Number of rows of the table that have been examined, and that have been sorted.
    examined: usize,
    sorted_rows: usize,
    sorted: BTreeSet<SortKey>,
}

struct SortKey(Vec<(TypeKind, Datum)>);

impl RecordKeyCheck {
    /// Fails with 42804 if the first `stored_rows` of `stored` cannot be compared with each other,
    /// or with the first `rows` of `keys`. `stored` may only grow between calls.
    pub fn check(
        &self,
        (stored, stored_rows): (&[impl Borrow<Column>], usize),
        (keys, rows): (&[&Column], usize),
    ) -> Result<()> {
        if !keys.iter().any(|key| has_anonymous_records(key.kind())) {
            return Ok(());
        }
        let stored: Vec<&Column> = stored.iter().map(Borrow::borrow).collect();
        let state = &mut *self.0.lock();
        let key = |columns: &[&Column], row| {
            SortKey(columns.iter().map(|column| (column.kind(), column.get(row))).collect())
        };
        let first_new = std::mem::replace(&mut state.examined, stored_rows);
        state.examine(&stored, first_new..stored_rows);
        state.examine(keys, 0..rows);
        if !state.is_mixed {
            return Ok(());
        }
        let first_new = std::mem::replace(&mut state.sorted_rows, stored_rows);
        interrupt::catch(|| {
            (first_new..stored_rows).for_each(|row| _ = state.sorted.insert(key(&stored, row)));
            // Only a failure matters, not the result.
            (0..rows).for_each(|row| _ = state.sorted.contains(&key(keys, row)));
            Ok(())
        })
    }
}

impl RecordKeys {
    fn examine(&mut self, columns: &[&Column], rows: Range<usize>) {
        for (number, column) in
            columns.iter().enumerate().filter(|(_, column)| has_anonymous_records(column.kind()))
        {
            for row in rows.clone() {
                self.is_mixed |= match column.get(row) {
                    Datum::Null => false,
                    Datum::Record(record) => {
                        let kinds = || record.fields.iter().map(|(kind, _)| *kind);
                        let shape = self.shapes.entry(number).or_insert_with(|| kinds().collect());
                        !kinds().eq(shape.iter().copied()) || kinds().any(has_anonymous_records)
                    }
                    _ => true,
                };
            }
        }
    }
}

impl Ord for SortKey {
    fn cmp(&self, other: &SortKey) -> Ordering {
        interrupt::checkpoint();
        let mut orders = self.0.iter().zip(&other.0).map(|((kind, a), (_, b))| compare(a, b, *kind));
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }
}

impl PartialOrd for SortKey {
    fn partial_cmp(&self, other: &SortKey) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SortKey {
    fn eq(&self, other: &SortKey) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for SortKey {}

/// Returns the hash of each row of dense columns. Fails if the statement is canceled.
pub fn hash_rows(columns: &[&Column], rows: usize) -> Result<Vec<u64>> {
    interrupt::catch(|| {
        let mut hashes = vec![0; rows];
        for column in columns {
            column.hash_rows(&mut hashes);
        }
        Ok(hashes)
    })
}

/// Rows held in memory as dense columns.
pub struct MaterializedRows {
    pub columns: Vec<Column>,
    pub rows: usize,
    /// Approximate memory usage.
    pub bytes: usize,
}

/// Reads an input until it ends or exceeds `work_mem`. Returns the rows, and true if the input has
/// ended.
pub fn materialize<'a>(
    input: &'a mut Box<dyn Operator>,
    kinds: &'a [TypeKind],
    cx: &'a mut Context<'_>,
) -> BoxFuture<'a, Result<(MaterializedRows, bool)>> {
    Box::pin(async move {
        let mut rows = MaterializedRows::new(kinds);
        while let Some(batch) = input.next(cx).await? {
            cx.check_cancel()?;
            rows.push(&batch.compact());
            if cx.memory.should_spill(rows.bytes + rows.rows * ROW_OVERHEAD_BYTES) {
                return Ok((rows, false));
            }
        }
        Ok((rows, true))
    })
}

/// Hash table overhead per row, in addition to the column data.
const ROW_OVERHEAD_BYTES: usize = 24;

/// Returns how many of the row pairs fit in a batch of about [`BATCH_BYTES`], and at least 1 if
/// there are any. A row of NULLs (`u32::MAX`) counts as 0 bytes.
pub fn count_fitting_pairs(
    left: &[Arc<Column>],
    left_rows: &[u32],
    right: &[Column],
    right_rows: &[u32],
) -> usize {
    let left: Vec<&Column> = left.iter().map(Arc::as_ref).filter(|c| c.is_variable_width()).collect();
    let right: Vec<&Column> = right.iter().filter(|c| c.is_variable_width()).collect();
    if left.is_empty() && right.is_empty() {
        return left_rows.len();
    }
    let size = |columns: &[&Column], row: u32| {
        if row == u32::MAX { 0 } else { columns.iter().map(|c| c.heap_size(row as usize)).sum::<usize>() }
    };
    let mut bytes = 0;
    for (i, (l, r)) in left_rows.iter().zip(right_rows).enumerate() {
        bytes += size(&left, *l) + size(&right, *r);
        if bytes > BATCH_BYTES {
            return i.max(1);
        }
    }
    left_rows.len()
}

impl MaterializedRows {
    pub fn new(kinds: &[TypeKind]) -> MaterializedRows {
        let columns = kinds.iter().map(|kind| Column::new(*kind, 0)).collect();
        MaterializedRows { columns, rows: 0, bytes: 0 }
    }

    /// Appends a dense batch.
    pub fn push(&mut self, batch: &Batch) {
        self.bytes += batch.memory();
        self.rows += batch.rows;
        for (column, more) in self.columns.iter_mut().zip(&batch.columns) {
            column.extend(more);
        }
    }

    pub fn into_batch(self) -> Batch {
        Batch::new(self.columns.into_iter().map(Arc::new).collect(), self.rows)
    }

    /// Copies the given rows into a batch.
    pub fn gather(&self, rows: &[u32]) -> Batch {
        let columns = self.columns.iter().map(|c| std::sync::Arc::new(c.gather(rows))).collect();
        Batch::new(columns, rows.len())
    }
}
