//! The storage layout of a table and its indexes, and the construction of index entries from rows.

use crate::descriptor::row_expression::configurations_in;
use cairn_sql_expr::Scalar;
use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::encoding::{self, Direction};
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TextContext, TypeKind, interrupt};

use super::bucket::{BUCKET_BYTES, BUCKETS, BucketRule, IndexStorage, bucket_of_element, row_id_in_bucket};
use super::inverted::{TermKind, for_each_term};
use super::key::{self, IndexPrefix, PREFIX_LEN};
use super::row::{KeyColumn, RowLayout};
use super::value::min_encoded_size;
use super::vector::{VectorKey, fingerprint};
use super::{DATA, MAX_KEY_BYTES, MAX_VALUE_BYTES};
use crate::{IndexColumn, IndexDesc, RowExpression, TableDesc};

/// The storage layout of a table. Derived from its descriptor once per plan.
#[derive(Clone, Debug)]
pub struct TableLayout {
    pub row: RowLayout,
    /// In the order of `TableDesc::indexes`. The first is the primary index.
    pub indexes: Vec<IndexLayout>,
    /// The distribution column as a key, if the table is distributed.
    distribution: Option<KeyColumn>,
}

/// The storage layout of an index.
///
/// The methods that compute entries take the caller's text context, through which expressions reach
/// user-defined functions and text search configurations. Its settings have no effect.
#[derive(Clone, Debug)]
pub struct IndexLayout {
    pub id: Oid,
    /// Set if the index is bucketed.
    bucket_rule: Option<BucketRule>,
    /// The rule of the table's primary index.
    row_rule: Option<BucketRule>,
    /// See [`TableDesc::bucket_column`].
    pub bucket_key: Option<KeyColumn>,
    pub unique: bool,
    /// The leading elements of each key: the key columns and the INCLUDE columns that are stored in
    /// the key. The keys of a unique index have nothing else, unless they contain a NULL.
    pub columns: Vec<KeyColumn>,
    /// For an exclusion or deferrable unique constraint, the number of leading columns that are
    /// equal in any two conflicting rows.
    equality_columns: usize,
    /// NULLS NOT DISTINCT.
    nulls_are_equal: bool,
    /// For an inverted index, the sources of its terms.
    inverted: Option<Vec<InvertedColumn>>,
    /// Whether this is a vector index. Statements only add entries to it, and its maintenance
    /// removes them, so that the two rarely write the same key.
    pub is_vector: bool,
    expressions: IndexExpressions,
    /// Number of primary key columns.
    primary_columns: usize,
}

/// An indexed column or expression of an inverted index.
#[derive(Clone, Copy, Debug)]
struct InvertedColumn {
    /// `None` for an expression.
    column: Option<usize>,
    term_kind: TermKind,
}

/// The key expressions and predicate of an index.
#[derive(Clone, Debug)]
enum IndexExpressions {
    Plain,
    Compiled(Arc<IndexPrograms>),
    /// The expressions have not been bound. Entries can be read but not built.
    Unbound,
}

#[derive(Debug)]
struct IndexPrograms {
    /// The expression of each key element, or `None` for a plain column.
    values: Vec<Option<Program>>,
    /// The predicate of a partial index.
    predicate: Option<Program>,
    /// Index expressions are immutable, so their context has no session and default settings.
    context: EvalContext,
    /// True if they use user-defined functions or text search configurations.
    needs_catalog: bool,
}

/// The programs of an index, with the context in which they run.
struct ReadyPrograms<'a> {
    programs: &'a IndexPrograms,
    context: Cow<'a, EvalContext>,
}

/// The kind of entry that [`IndexLayout::encode_entry`] built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// The row is not in this partial index. No key was written.
    Absent,
    /// The key consists of the index columns only, so only one row can have it. The value is the
    /// row's primary key.
    Unique,
    /// The key ends with the primary key, and the value is empty.
    Plain,
}

impl TableLayout {
    pub fn new(table: &TableDesc) -> TableLayout {
        let primary_columns = table.indexes.first().map_or(0, |i| i.columns.len());
        let row_rule = table.indexes.first().and_then(|rows| table.bucket_rule(rows));
        let index = |index: &IndexDesc| {
            let mut columns: Vec<KeyColumn> =
                index.columns.iter().map(|c| KeyColumn::new(c, table)).collect();
            let included = index.included_in_key().iter().map(|position| IndexColumn::new(*position));
            columns.extend(included.map(|c| KeyColumn::new(&c, table)));
            let inverted = index.is_inverted().then(|| {
                let term =
                    KeyColumn { column: None, kind: TypeKind::Bytea, descending: false, nulls_first: false };
                columns = vec![term];
                let part = |c: &IndexColumn| InvertedColumn {
                    column: c.column(),
                    term_kind: TermKind::for_opclass(c.opclass.as_deref(), c.ty(table).kind),
                };
                index.columns.iter().map(part).collect()
            });
            IndexLayout {
                id: index.id,
                bucket_rule: table.bucket_rule(index),
                row_rule,
                bucket_key: table.bucket_column(index).map(|part| KeyColumn::new(&part, table)),
                unique: index.unique,
                columns,
                equality_columns: index
                    .columns
                    .iter()
                    .take_while(|column| column.exclusion_op == cairn_sql_parser::ast::ExclusionOp::Equal)
                    .count(),
                nulls_are_equal: index.nulls_not_distinct,
                inverted,
                is_vector: index.method.is_vector(),
                expressions: IndexExpressions::of(index, table),
                primary_columns,
            }
        };
        let distribution = table.distribution_column().map(|position| distribution_key(table, position));
        TableLayout {
            row: RowLayout::new(table),
            indexes: table.indexes.iter().map(index).collect(),
            distribution,
        }
    }

    /// Returns the layout of the primary index.
    pub fn primary(&self) -> &IndexLayout {
        &self.indexes[0]
    }

    /// Appends the row's complete key: the index prefix and the encoded primary key.
    pub fn row_key(&self, row: &[Datum], out: &mut Vec<u8>) -> Result<()> {
        let start = self.primary().start_key(out);
        self.row.encode_key(row, out)?;
        self.primary().set_bucket(&mut out[start..]);
        check_key(out)
    }

    /// Returns the complete key of the row with this encoded primary key.
    pub fn key_of_row(&self, primary_key: &[u8]) -> Bytes {
        let mut key = [&key::index_prefix(self.primary().id), primary_key].concat();
        self.primary().set_bucket(&mut key);
        key.into()
    }

    /// Returns the hidden row id for a new row. `number` is unique to the row. In a distributed
    /// table, the id places the row by its present value.
    pub fn new_row_id(&self, number: u64, value_at: impl FnOnce(usize) -> Datum) -> i64 {
        let Some(column) = &self.distribution else { return number as i64 };
        row_id_in_bucket(number, bucket_of_key(column, &value_at(column.position()))) as i64
    }

    /// Moves the hidden row id of a new or changed row to the bucket of its distribution column, if
    /// the table's ids follow that column (invariant `bucket-follows-key`).
    #[inline]
    pub fn update_row_id(&self, row: &mut [Datum]) {
        if let Some(rows) = self.indexes.first().filter(|rows| rows.bucket_rule == Some(BucketRule::RowId))
            && let Some(column) = &rows.bucket_key
        {
            let bucket = bucket_of_key(column, &row[column.position()]);
            if let Datum::Int8(id) = &mut row[rows.columns[0].position()] {
                *id = row_id_in_bucket(*id as u64 / u64::from(BUCKETS), bucket) as i64;
            }
        }
    }

    /// Appends the row's encoded value, with all values inline. `xid` identifies the writing
    /// transaction.
    pub fn row_value(&self, row: &[Datum], xid: u32, out: &mut Vec<u8>) -> Result<()> {
        // Check a lower bound first, to avoid copying a row of hundreds of MB only to reject it.
        check_size(row.iter().map(min_encoded_size).sum())?;
        let start = out.len();
        self.row.encode(row, xid, out)?;
        check_size(out.len() - start)
    }
}

/// Returns the bucket for a value of the distribution column, which is at `position` in `table`.
pub fn bucket_of_value(table: &TableDesc, position: usize, value: &Datum) -> u8 {
    bucket_of_key(&distribution_key(table, position), value)
}

/// Returns the column as the table's indexes encode it, which for text depends on its collation.
fn distribution_key(table: &TableDesc, position: usize) -> KeyColumn {
    if let Some(part) = table.indexes.first().and_then(|rows| table.bucket_column(rows)) {
        return KeyColumn::new(&part, table);
    }
    let mut parts = table.indexes.iter().flat_map(|index| &index.columns);
    KeyColumn::new(
        parts.find(|part| part.column() == Some(position)).unwrap_or(&IndexColumn::new(position)),
        table,
    )
}

fn bucket_of_key(column: &KeyColumn, value: &Datum) -> u8 {
    let mut element = Vec::with_capacity(16);
    key::put_datum(&mut element, value, column.kind, false, false);
    bucket_of_element(&element)
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes > MAX_VALUE_BYTES {
        let message = format!("row of {bytes} bytes exceeds the limit of {MAX_VALUE_BYTES} bytes");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    Ok(())
}

impl IndexExpressions {
    fn of(index: &IndexDesc, table: &TableDesc) -> IndexExpressions {
        if index.is_plain() {
            return IndexExpressions::Plain;
        }
        IndexPrograms::new(index, table)
            .map_or(IndexExpressions::Unbound, |programs| IndexExpressions::Compiled(Arc::new(programs)))
    }
}

impl IndexPrograms {
    fn ready(&self, text: &TextContext) -> ReadyPrograms<'_> {
        let mut context = Cow::Borrowed(&self.context);
        if self.needs_catalog {
            context.to_mut().text =
                Arc::new(TextContext { names: text.names.clone(), ..TextContext::default() });
        }
        ReadyPrograms { programs: self, context }
    }

    /// Returns `None` if an expression is not bound or does not compile.
    fn new(index: &IndexDesc, table: &TableDesc) -> Option<IndexPrograms> {
        let compiled = |expression: Option<&RowExpression>| match expression {
            None => Some(None),
            Some(expression) => Program::compile(&expression.to_scalar(table)?).ok().map(Some),
        };
        let uses_catalog = |value: Scalar| {
            value.any(&mut |part| matches!(part, Scalar::Routine { .. }))
                || !configurations_in(&value).is_empty()
        };
        Some(IndexPrograms {
            context: EvalContext::constant(),
            needs_catalog: index
                .expressions()
                .filter_map(|expression| expression.to_scalar(table))
                .any(uses_catalog),
            values: index
                .columns
                .iter()
                .map(|column| compiled(column.expression()))
                .collect::<Option<_>>()?,
            predicate: compiled(index.predicate.as_ref())?,
        })
    }
}

impl IndexLayout {
    pub fn storage(&self) -> IndexStorage {
        IndexStorage::new(self.id, self.bucket_rule)
    }

    /// Returns the prefix of a row's entries in an inverted or vector index.
    pub fn prefix_for_row(&self, primary_key: &[u8]) -> IndexPrefix {
        let found = self.bucket_rule.and(self.row_rule).and_then(|rule| rule.first_byte(primary_key));
        self.storage().prefix(found.map_or(DATA, |(first, _)| first))
    }

    /// Appends the prefix of a key, and returns its offset. Once the key columns follow it, the
    /// caller must call [`IndexLayout::set_bucket`].
    #[inline]
    pub fn start_key(&self, out: &mut Vec<u8>) -> usize {
        out.extend_from_slice(&key::index_prefix(self.id));
        out.len() - PREFIX_LEN
    }

    /// Moves a key or key prefix to its bucket, if the index is bucketed. Returns the length of the
    /// prefix that determines the bucket, or `None` if `key` is unchanged.
    #[inline]
    pub fn set_bucket(&self, key: &mut [u8]) -> Option<usize> {
        let (first, len) = self.bucket_rule?.first_byte(key.get(PREFIX_LEN..)?)?;
        key[0] = first;
        Some(PREFIX_LEN + len)
    }

    /// Appends the key of a row's entry in this index, which must be a secondary index and not
    /// inverted. `primary_key` is the row's encoded primary key without the prefix.
    pub fn encode_entry(
        &self,
        row: &[Datum],
        primary_key: &[u8],
        text: &TextContext,
        out: &mut Vec<u8>,
    ) -> Result<EntryKind> {
        let programs = self.computed(text)?;
        let programs = programs.as_ref();
        if !has_entry(programs, row)? {
            return Ok(EntryKind::Absent);
        }
        let start = out.len();
        let has_null = self.put_columns(&self.columns, row, programs, out)?;
        if self.bucket_rule == Some(BucketRule::Row)
            && let Some((bucket, _)) = self.row_rule.and_then(|rule| rule.bucket(primary_key))
        {
            out[start] = BUCKET_BYTES.start + bucket;
        }
        let is_unique = self.unique && (!has_null || self.nulls_are_equal);
        let kind = if is_unique { EntryKind::Unique } else { EntryKind::Plain };
        if kind == EntryKind::Plain {
            out.extend_from_slice(primary_key);
        }
        check_key(out)?;
        Ok(kind)
    }

    /// Appends the index prefix and the given leading columns. Returns true if one of them is NULL.
    fn put_columns(
        &self,
        columns: &[KeyColumn],
        row: &[Datum],
        programs: Option<&ReadyPrograms<'_>>,
        out: &mut Vec<u8>,
    ) -> Result<bool> {
        let key_start = self.start_key(out);
        let mut has_null = false;
        for (n, c) in columns.iter().enumerate() {
            let value;
            let datum = match c.column {
                Some(position) => &row[position],
                None => {
                    value = computed_value(programs, n, row)?;
                    &value
                }
            };
            has_null |= matches!(datum, Datum::Null);
            let start = out.len();
            key::try_put_datum(out, datum, c.kind, c.descending, c.nulls_first)?;
            cairn_sql_types::memory::check_copy(out.len() - start)?;
        }
        self.set_bucket(&mut out[key_start..]);
        Ok(has_null)
    }

    /// Returns true if two versions of a row have the same entry.
    pub fn is_unchanged(&self, old: &[Datum], new: &[Datum], text: &TextContext) -> Result<bool> {
        let (mut before, mut after) = (Vec::new(), Vec::new());
        Ok(self.encode_entry(old, &[], text, &mut before)?
            == self.encode_entry(new, &[], text, &mut after)?
            && before == after)
    }

    /// Returns the key prefix shared by the entries of all rows that can conflict with this one.
    /// Returns `None` if the row cannot conflict, because it has no entry or has a NULL.
    pub fn conflict_prefix(&self, row: &[Datum], text: &TextContext) -> Result<Option<Bytes>> {
        let programs = self.computed(text)?;
        let programs = programs.as_ref();
        if !has_entry(programs, row)? {
            return Ok(None);
        }
        let mut key = Vec::with_capacity(32);
        let has_null = self.put_columns(&self.columns[..self.equality_columns], row, programs, &mut key)?;
        Ok((!has_null || self.nulls_are_equal).then(|| key.into()))
    }

    /// Returns the ascending keys of a row's entries in an inverted index. Their values are empty.
    /// Returns `None` if the index is not inverted.
    pub fn inverted_keys(
        &self,
        row: &[Datum],
        primary_key: &[u8],
        text: &TextContext,
    ) -> Result<Option<Vec<Bytes>>> {
        let Some(parts) = &self.inverted else { return Ok(None) };
        if self.is_vector {
            let programs = self.computed(text)?;
            if !has_entry(programs.as_ref(), row)? {
                return Ok(Some(Vec::new()));
            }
            let value = parts[0].value(programs.as_ref(), 0, row)?;
            let key = VectorKey::Pending { fingerprint: fingerprint(&value), primary_key };
            let key = key.encode(self.prefix_for_row(primary_key));
            return check_key(&key).map(|()| Some(vec![key]));
        }
        // A row can have thousands of keys, so they share one allocation.
        let (mut prefixes, mut bounds) = (Vec::with_capacity(1024), Vec::with_capacity(64));
        let index_prefix = self.prefix_for_row(primary_key);
        self.for_each_term(row, text, &mut |part, term| {
            let start = prefixes.len();
            prefixes.extend_from_slice(&index_prefix);
            put_term(&mut prefixes, part, term);
            bounds.push(start..prefixes.len());
        })?;
        interrupt::catch(|| {
            bounds.sort_unstable_by(|a, b| {
                interrupt::checkpoint();
                prefixes[a.clone()].cmp(&prefixes[b.clone()])
            });
            Ok(())
        })?;
        bounds.dedup_by(|a, b| prefixes[a.clone()] == prefixes[b.clone()]);
        let mut keys = Vec::with_capacity(bounds.iter().map(|bound| bound.len() + primary_key.len()).sum());
        for bound in &mut bounds {
            let start = keys.len();
            keys.extend_from_slice(&prefixes[bound.clone()]);
            keys.extend_from_slice(primary_key);
            check_key(&keys[start..])?;
            *bound = start..keys.len();
        }
        let keys = Bytes::from(keys);
        Ok(Some(bounds.into_iter().map(|bounds| keys.slice(bounds)).collect()))
    }

    /// Passes the arguments of [`put_term`] for each of a row's entries to `found`, in any order
    /// and possibly more than once. The index must be inverted, and not a vector index.
    pub(super) fn for_each_term(
        &self,
        row: &[Datum],
        text: &TextContext,
        found: &mut dyn FnMut(usize, &[u8]),
    ) -> Result<()> {
        let programs = self.computed(text)?;
        let programs = programs.as_ref();
        if !has_entry(programs, row)? {
            return Ok(());
        }
        for (n, part) in self.inverted.iter().flatten().enumerate() {
            let value = part.value(programs, n, row)?;
            if part.omits(&value) {
                continue;
            }
            interrupt::catch(|| {
                for_each_term(&value, part.term_kind, &mut |term| found(n, term));
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns the value that a vector index has for a row, or `None` if its predicate excludes it.
    pub fn indexed_vector(&self, row: &[Datum], text: &TextContext) -> Result<Option<Datum>> {
        let programs = self.computed(text)?;
        let programs = programs.as_ref();
        if !has_entry(programs, row)? {
            return Ok(None);
        }
        match self.inverted.as_ref().and_then(|parts| parts[0].column) {
            Some(position) => Ok(Some(row[position].clone())),
            None => computed_value(programs, 0, row).map(Some),
        }
    }

    /// Returns the keys that an update removes from and adds to an inverted index. Each row is
    /// passed with its encoded primary key. Returns `None` if the index is not inverted.
    pub fn inverted_change(
        &self,
        (old, old_key): (&[Datum], &[u8]),
        (new, new_key): (&[Datum], &[u8]),
        text: &TextContext,
    ) -> Result<Option<[Vec<Bytes>; 2]>> {
        let Some(parts) = &self.inverted else { return Ok(None) };
        let is_unchanged =
            |part: &InvertedColumn| match part.column.map(|column| (&old[column], &new[column])) {
                Some((Datum::Jsonb(old), Datum::Jsonb(new))) => old.as_bytes() == new.as_bytes(),
                Some((Datum::Text(old), Datum::Text(new))) => old == new,
                Some((Datum::TsVector(old), Datum::TsVector(new))) => old == new,
                Some((old, new)) => old.is_null() && new.is_null(),
                None => false,
            };
        if matches!(self.expressions, IndexExpressions::Plain)
            && old_key == new_key
            && parts.iter().all(is_unchanged)
        {
            return Ok(Some([Vec::new(), Vec::new()]));
        }
        let (before, after) =
            (self.inverted_keys(old, old_key, text)?, self.inverted_keys(new, new_key, text)?);
        let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
        let difference = |a: &[Bytes], b: &[Bytes]| {
            // Copy the keys, so that a few do not keep the buffer of all in memory.
            let missing = a.iter().filter(|key| b.binary_search(key).is_err());
            missing.map(|key| Bytes::copy_from_slice(key)).collect()
        };
        let removed = if self.is_vector { Vec::new() } else { difference(&before, &after) };
        Ok(Some([removed, difference(&after, &before)]))
    }

    /// Returns the keys and values of all of a row's entries.
    pub fn entries(
        &self,
        row: &[Datum],
        primary_key: &[u8],
        text: &TextContext,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        if let Some(keys) = self.inverted_keys(row, primary_key, text)? {
            return Ok(keys.into_iter().map(|key| (key, Bytes::new())).collect());
        }
        let mut key = Vec::new();
        let kind = self.encode_entry(row, primary_key, text, &mut key)?;
        let entry =
            (kind != EntryKind::Absent).then(|| (key.into(), IndexLayout::entry_value(kind, primary_key)));
        Ok(entry.into_iter().collect())
    }

    /// Returns the values of a row's index key.
    pub fn values(&self, row: &[Datum], text: &TextContext) -> Result<Vec<Datum>> {
        let programs = self.computed(text)?;
        let programs = programs.as_ref();
        let value = |(n, c): (usize, &KeyColumn)| match c.column {
            Some(position) => Ok(row[position].clone()),
            None => computed_value(programs, n, row),
        };
        self.columns.iter().enumerate().map(value).collect()
    }

    #[inline]
    fn computed(&self, text: &TextContext) -> Result<Option<ReadyPrograms<'_>>> {
        match &self.expressions {
            IndexExpressions::Plain => Ok(None),
            IndexExpressions::Compiled(programs) => Ok(Some(programs.ready(text))),
            IndexExpressions::Unbound => {
                Err(SqlError::new(SqlState::INTERNAL, "index expressions are not bound"))
            }
        }
    }

    /// Returns the encoded primary key, without prefix, that an entry points to. `key` is the
    /// entry's key without the prefix.
    pub fn primary_key<'a>(&self, mut key: &'a [u8], value: &'a [u8]) -> Result<&'a [u8]> {
        for _ in 0..self.columns.len() {
            encoding::skip(&mut key).map_err(key::corrupt)?;
        }
        let primary_key = if key.is_empty() { value } else { key };
        if primary_key.is_empty() && self.primary_columns > 0 {
            return Err(SqlError::new(SqlState::DATA_CORRUPTED, "index entry without a primary key"));
        }
        Ok(primary_key)
    }

    /// Returns the value to store for an entry.
    pub fn entry_value(kind: EntryKind, primary_key: &[u8]) -> Bytes {
        match kind {
            EntryKind::Unique => Bytes::copy_from_slice(primary_key),
            EntryKind::Plain | EntryKind::Absent => Bytes::new(),
        }
    }
}

impl InvertedColumn {
    /// Returns whether a value has no entries. Only a search by distance returns NULLs.
    fn omits(&self, value: &Datum) -> bool {
        value.is_null() && !matches!(self.term_kind, TermKind::Spatial(_))
    }

    /// Returns the indexed value of a row. This is column `n` of the index.
    fn value<'a>(
        &self,
        programs: Option<&ReadyPrograms<'_>>,
        n: usize,
        row: &'a [Datum],
    ) -> Result<Cow<'a, Datum>> {
        Ok(match self.column {
            Some(position) => Cow::Borrowed(&row[position]),
            None => Cow::Owned(computed_value(programs, n, row)?),
        })
    }
}

/// Appends the key element for a term of an inverted index. `part` is the position of the indexed
/// column.
pub fn put_term(out: &mut Vec<u8>, part: usize, term: &[u8]) {
    encoding::put_concatenation(out, [&[part as u8], term], Direction::Asc);
}

/// Returns true if the row satisfies the index predicate, or if there is none.
fn has_entry(programs: Option<&ReadyPrograms<'_>>, row: &[Datum]) -> Result<bool> {
    match programs {
        Some(ReadyPrograms { programs: IndexPrograms { predicate: Some(predicate), .. }, context }) => {
            predicate.is_true(context, row)
        }
        _ => Ok(true),
    }
}

#[cold]
fn computed_value(programs: Option<&ReadyPrograms<'_>>, element: usize, row: &[Datum]) -> Result<Datum> {
    let found =
        programs.and_then(|programs| Some((programs.programs.values[element].as_ref()?, &programs.context)));
    let (program, context) = found.expect("a key element that is not a column has an expression");
    program.eval_row(context, row)
}

pub(super) fn check_key(key: &[u8]) -> Result<()> {
    if key.len() > MAX_KEY_BYTES {
        return Err(SqlError::new(
            SqlState::PROGRAM_LIMIT,
            format!("index row of {} bytes exceeds the limit of {MAX_KEY_BYTES} bytes", key.len()),
        ));
    }
    Ok(())
}
