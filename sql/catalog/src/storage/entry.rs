//! Entries of indexes, and everything about a table's storage in one place.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use cairn_kv::encoding::{self, Direction};

use super::inverted::{Kept, terms};
use super::key::{self, PREFIX_LEN};
use super::row::{KeyColumn, RowLayout};
use super::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use crate::catalog::{IndexColumn, IndexDesc, RowExpression, TableDesc};
use crate::expr::{EvalContext, Program};
use crate::interrupt;
use crate::types::{Datum, Oid, TypeKind};
use crate::{Result, SqlError, SqlState};

/// How a table is stored: derived from its descriptor once for each plan.
#[derive(Clone, Debug)]
pub struct TableLayout {
    /// Rows.
    pub row: RowLayout,
    /// By position in `TableDesc::indexes`; the first is the primary one.
    pub indexes: Vec<IndexLayout>,
}

/// How an index is stored.
#[derive(Clone, Debug)]
pub struct IndexLayout {
    /// OID.
    pub id: Oid,
    /// Prefix of all its keys.
    pub prefix: [u8; PREFIX_LEN],
    /// UNIQUE.
    pub unique: bool,
    /// What its keys begin with: its own, and columns of INCLUDE. Those of a unique one have nothing else, unless there is a
    /// NULL.
    pub columns: Vec<KeyColumn>,
    /// How many of those two rows have in common that an exclusion constraint, or another late one, does not let be together.
    shared: usize,
    /// NULLs are equal to one another.
    nulls_are_equal: bool,
    /// What the terms of an inverted index are of.
    inverted: Option<Vec<Inverted>>,
    computes: Computes,
    /// Number of the primary key's columns.
    primary_columns: usize,
}

/// A part of an inverted index's key.
#[derive(Clone, Copy, Debug)]
struct Inverted {
    /// `None`: an expression.
    column: Option<usize>,
    kept: Kept,
}

/// What an index computes from a row besides taking its columns.
#[derive(Clone, Debug)]
enum Computes {
    Nothing,
    Values(Arc<Computed>),
    /// Nobody has bound its expressions: entries can be read, not made.
    Unbound,
}

#[derive(Debug)]
struct Computed {
    /// By element of the key; `None`: a column.
    values: Vec<Option<Program>>,
    /// What must be true of rows that have an entry.
    predicate: Option<Program>,
}

/// Where these are evaluated: they are immutable.
static NOWHERE: LazyLock<EvalContext> = LazyLock::new(EvalContext::constant);

/// What kind of entry [`IndexLayout::entry`] built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// The index leaves the row out: there is no entry, and no key.
    Absent,
    /// The columns alone are the key, the value is the row's primary key: only one row can have it.
    Unique,
    /// The primary key is part of the key; the value is empty.
    Plain,
}

impl TableLayout {
    /// Derives the layout.
    pub fn new(table: &TableDesc) -> TableLayout {
        let primary_columns = table.indexes.first().map_or(0, |i| i.columns.len());
        let index = |index: &IndexDesc| {
            let mut columns: Vec<KeyColumn> =
                index.columns.iter().map(|c| KeyColumn::new(c, table)).collect();
            let behind = index.included_in_key().iter().map(|position| IndexColumn::new(*position));
            columns.extend(behind.map(|c| KeyColumn::new(&c, table)));
            let inverted = index.is_inverted().then(|| {
                let term =
                    KeyColumn { column: None, kind: TypeKind::Bytea, descending: false, nulls_first: false };
                columns = vec![term];
                let part = |c: &IndexColumn| Inverted {
                    column: c.column(),
                    kept: Kept::of(c.class.as_deref(), c.ty(table).kind),
                };
                index.columns.iter().map(part).collect()
            });
            IndexLayout {
                id: index.id,
                prefix: key::index_prefix(index.id),
                unique: index.unique,
                columns,
                shared: index
                    .columns
                    .iter()
                    .take_while(|column| column.conflict == crate::ast::Conflict::Equal)
                    .count(),
                nulls_are_equal: index.nulls_not_distinct,
                inverted,
                computes: Computes::of(index, table),
                primary_columns,
            }
        };
        TableLayout { row: RowLayout::new(table), indexes: table.indexes.iter().map(index).collect() }
    }

    /// The primary index.
    pub fn primary(&self) -> &IndexLayout {
        &self.indexes[0]
    }

    /// The row's whole key: prefix and encoded primary key.
    pub fn row_key(&self, row: &[Datum], out: &mut Vec<u8>) -> Result<()> {
        out.extend_from_slice(&self.primary().prefix);
        self.row.encode_key(row, out)?;
        check_key(out)
    }

    /// The row's value, written by the transaction that `xid` tells.
    pub fn row_value(&self, row: &[Datum], xid: u32, out: &mut Vec<u8>) -> Result<()> {
        // A row of hundreds of MB is not copied to find that out.
        check_size(row.iter().map(stored_bytes).sum())?;
        let start = out.len();
        self.row.encode(row, xid, out)?;
        check_size(out.len() - start)
    }
}

/// The least that a value takes in a row.
fn stored_bytes(datum: &Datum) -> usize {
    match datum {
        Datum::Text(text) => text.len(),
        Datum::Bytea(bytes) => bytes.len(),
        Datum::Jsonb(document) => document.as_bytes().len(),
        _ => 0,
    }
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes > MAX_VALUE_BYTES {
        let message = format!("row of {bytes} bytes exceeds the limit of {MAX_VALUE_BYTES} bytes");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    Ok(())
}

impl Computes {
    fn of(index: &IndexDesc, table: &TableDesc) -> Computes {
        if index.is_plain() {
            return Computes::Nothing;
        }
        Computed::new(index, table).map_or(Computes::Unbound, |computed| Computes::Values(Arc::new(computed)))
    }
}

impl Computed {
    /// `None`: an expression is not bound.
    fn new(index: &IndexDesc, table: &TableDesc) -> Option<Computed> {
        let compiled = |expression: Option<&RowExpression>| match expression {
            None => Some(None),
            Some(expression) => Program::compile(&expression.over(table)?).ok().map(Some),
        };
        Some(Computed {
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
    /// Appends the key of a row's entry in this (secondary) index, which is not inverted. `primary_key` is the row's
    /// encoded primary key without prefix.
    pub fn entry(&self, row: &[Datum], primary_key: &[u8], out: &mut Vec<u8>) -> Result<EntryKind> {
        let computed = self.computed()?;
        if !has_entry(computed, row)? {
            return Ok(EntryKind::Absent);
        }
        let null = self.put_columns(&self.columns, row, computed, out)?;
        let is_unique = self.unique && (!null || self.nulls_are_equal);
        let kind = if is_unique { EntryKind::Unique } else { EntryKind::Plain };
        if kind == EntryKind::Plain {
            out.extend_from_slice(primary_key);
        }
        check_key(out)?;
        Ok(kind)
    }

    /// Appends the prefix and some of the first columns; whether there is a NULL.
    fn put_columns(
        &self,
        columns: &[KeyColumn],
        row: &[Datum],
        computed: Option<&Computed>,
        out: &mut Vec<u8>,
    ) -> Result<bool> {
        out.extend_from_slice(&self.prefix);
        let mut null = false;
        for (n, c) in columns.iter().enumerate() {
            let value;
            let datum = match c.column {
                Some(position) => &row[position],
                None => {
                    value = computed_value(computed, n, row)?;
                    &value
                }
            };
            null |= matches!(datum, Datum::Null);
            let start = out.len();
            key::put_datum(out, datum, c.kind, c.descending, c.nulls_first);
            crate::memory::check_copy(out.len() - start)?;
        }
        Ok(null)
    }

    /// Whether two versions of a row have the same entry.
    pub fn is_unchanged(&self, old: &[Datum], new: &[Datum]) -> Result<bool> {
        let (mut before, mut after) = (Vec::new(), Vec::new());
        Ok(self.entry(old, &[], &mut before)? == self.entry(new, &[], &mut after)? && before == after)
    }

    /// What the entries of all rows with the same key as this one begin with; `None`: its key is like no other.
    pub fn shared_key(&self, row: &[Datum]) -> Result<Option<Bytes>> {
        let computed = self.computed()?;
        if !has_entry(computed, row)? {
            return Ok(None);
        }
        let mut key = Vec::with_capacity(32);
        let null = self.put_columns(&self.columns[..self.shared], row, computed, &mut key)?;
        Ok((!null || self.nulls_are_equal).then(|| key.into()))
    }

    /// The keys of a row's entries in an inverted index, whose values are empty; `None`: it is none.
    pub fn inverted(&self, row: &[Datum], primary_key: &[u8]) -> Result<Option<BTreeSet<Bytes>>> {
        let Some(parts) = &self.inverted else { return Ok(None) };
        let computed = self.computed()?;
        let mut keys = BTreeSet::new();
        if !has_entry(computed, row)? {
            return Ok(Some(keys));
        }
        for (n, part) in parts.iter().enumerate() {
            let value = match part.column {
                Some(position) => Cow::Borrowed(&row[position]),
                None => Cow::Owned(computed_value(computed, n, row)?),
            };
            // Nothing that is looked for is in a NULL.
            if value.is_null() {
                continue;
            }
            for term in interrupt::catch(|| Ok(terms(&value, part.kept)))? {
                let mut key = self.prefix.to_vec();
                put_term(&mut key, n, &term);
                key.extend_from_slice(primary_key);
                check_key(&key)?;
                keys.insert(key.into());
            }
        }
        Ok(Some(keys))
    }

    /// What the change of a row, given with its encoded primary key, takes from an inverted index and adds to it; `None`:
    /// it is none.
    pub fn inverted_change(
        &self,
        (old, old_key): (&[Datum], &[u8]),
        (new, new_key): (&[Datum], &[u8]),
    ) -> Result<Option<[Vec<Bytes>; 2]>> {
        let Some(parts) = &self.inverted else { return Ok(None) };
        let is_kept = |part: &Inverted| match part.column.map(|column| (&old[column], &new[column])) {
            Some((Datum::Jsonb(old), Datum::Jsonb(new))) => old.as_bytes() == new.as_bytes(),
            Some((Datum::Text(old), Datum::Text(new))) => old == new,
            Some((old, new)) => old.is_null() && new.is_null(),
            None => false,
        };
        if matches!(self.computes, Computes::Nothing) && old_key == new_key && parts.iter().all(is_kept) {
            return Ok(Some([Vec::new(), Vec::new()]));
        }
        let (before, after) = (self.inverted(old, old_key)?, self.inverted(new, new_key)?);
        let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
        let only = |a: &BTreeSet<Bytes>, b: &BTreeSet<Bytes>| a.difference(b).cloned().collect();
        Ok(Some([only(&before, &after), only(&after, &before)]))
    }

    /// Keys and values of all of a row's entries.
    pub fn entries(&self, row: &[Datum], primary_key: &[u8]) -> Result<Vec<(Bytes, Bytes)>> {
        if let Some(keys) = self.inverted(row, primary_key)? {
            return Ok(keys.into_iter().map(|key| (key, Bytes::new())).collect());
        }
        let mut key = Vec::new();
        let kind = self.entry(row, primary_key, &mut key)?;
        let entry =
            (kind != EntryKind::Absent).then(|| (key.into(), IndexLayout::entry_value(kind, primary_key)));
        Ok(entry.into_iter().collect())
    }

    /// The values of a row's key.
    pub fn values(&self, row: &[Datum]) -> Result<Vec<Datum>> {
        let computed = self.computed()?;
        let value = |(n, c): (usize, &KeyColumn)| match c.column {
            Some(position) => Ok(row[position].clone()),
            None => computed_value(computed, n, row),
        };
        self.columns.iter().enumerate().map(value).collect()
    }

    fn computed(&self) -> Result<Option<&Computed>> {
        match &self.computes {
            Computes::Nothing => Ok(None),
            Computes::Values(computed) => Ok(Some(computed)),
            Computes::Unbound => {
                Err(SqlError::new(SqlState::INTERNAL, "the expressions of an index are not bound"))
            }
        }
    }

    /// The encoded primary key (without prefix) that an entry leads to, given its key behind the
    /// prefix and its value.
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

    /// The value of an entry.
    pub fn entry_value(kind: EntryKind, primary_key: &[u8]) -> Bytes {
        match kind {
            EntryKind::Unique => Bytes::copy_from_slice(primary_key),
            EntryKind::Plain | EntryKind::Absent => Bytes::new(),
        }
    }
}

/// Appends what the keys of a term begin with behind the prefix; `part` is that of the index's key.
pub fn put_term(out: &mut Vec<u8>, part: usize, term: &[u8]) {
    encoding::put_bytes(out, &[&[part as u8], term].concat(), Direction::Asc);
}

/// Whether an index has the row.
fn has_entry(computed: Option<&Computed>, row: &[Datum]) -> Result<bool> {
    match computed.and_then(|computed| computed.predicate.as_ref()) {
        Some(predicate) => predicate.is_true(&NOWHERE, row),
        None => Ok(true),
    }
}

#[cold]
fn computed_value(computed: Option<&Computed>, element: usize, row: &[Datum]) -> Result<Datum> {
    let program = computed.and_then(|computed| computed.values[element].as_ref());
    program.expect("what is no column is computed").eval_row(&NOWHERE, row)
}

fn check_key(key: &[u8]) -> Result<()> {
    if key.len() > MAX_KEY_BYTES {
        return Err(SqlError::new(
            SqlState::PROGRAM_LIMIT,
            format!("index row of {} bytes exceeds the limit of {MAX_KEY_BYTES} bytes", key.len()),
        ));
    }
    Ok(())
}
