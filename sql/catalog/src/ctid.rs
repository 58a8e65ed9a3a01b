//! The values of the system column `ctid`.
//!
//! Cairn has no heap pages, and a primary key need not fit into the 48 bits of a TID. A `ctid`
//! therefore stands for the row's key in one of two ways:
//!
//! - A hidden row id, or a key that is one integer below 2^42, is part of the TID itself. Such a
//!   `ctid` is the same in all sessions.
//! - Any other key gets the next number of the session's [`CtidTable`] when its `ctid` is first
//!   computed. A session uses no number twice, and takes them in a secret order from 2^44 values,
//!   so a `ctid` that is stale, guessed or from another session is not in the table. The order must
//!   be secret because rows that the user may not see get numbers too, for example in a SECURITY
//!   DEFINER function. Consecutive numbers would show which keys those rows have.
//!
//! The offset of a `ctid` is between 10,001 and 32,766. Other TIDs are *page addresses*: clients
//! construct them to divide a table into ranges of pages, and none of them is a row's `ctid`.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use cairn_sql_expr::func::{Body, Builtin};
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_types::batch::hash_number;
use cairn_sql_types::builtin::{Any, Bool, Int4, Int8, Tid, TidArray};
use cairn_sql_types::packed64::{from_unsigned, to_unsigned};
use cairn_sql_types::{Datum, Result, SqlError, Type, TypeKind, memory};
use hashbrown::HashTable;
use parking_lot::Mutex;

use crate::TableDesc;
use crate::rowenc::value::{decode_datum, put_datum};
use crate::tree::NO_POSITION;

/// DuckDB reads both parts of a TID as signed numbers, so the top bit of each stays clear. The
/// offsets also avoid the round numbers with which clients bound a page.
const FIRST_OFFSET: u64 = 10_001;
const OFFSETS_PER_BLOCK: u64 = 32_767 - FIRST_OFFSET;
const BLOCKS: u64 = (1 << 31) - 1;

/// The lowest page of any `ctid`. It lies beyond a table of 2 TiB, so that a range of pages shows
/// whether the client has derived it from a `ctid` or from the table's size.
const FIRST_BLOCK: u64 = 1 << 28;

/// The `ctid`s with lower numbers contain their key: twice the key, plus 1 for a hidden row id.
/// Negative keys wrap around.
const FIRST_ASSIGNED: u64 = 1 << 44;
const ASSIGNED_COUNT: u64 = 1 << (2 * HALF_BITS);
const MAX_CONTAINED_KEY: i64 = (1 << 42) - 1;

/// The parameters of [`CtidTable::permute`].
const HALF_BITS: u32 = 22;
const ROUNDS: u64 = 8;

/// The scopes whose keys a `ctid` can contain. The *scope* of a key says what kind of key it is.
const INTEGER_SCOPE: i64 = 0;
const ROW_ID_SCOPE: i64 = 1;

/// A [`CtidTable`] with more bytes of keys is emptied when its transaction ends.
const MAX_RETAINED_BYTES: usize = 1 << 20;

/// The TID at which every row counts as stored when it is compared with a page address.
const ROW_ADDRESS: u64 = 1;

/// Computes a `ctid` from a scope and the values of a key.
static KEY_TO_TID: Builtin =
    Builtin::new("ctid", &[Int8, Any], Tid, Body::Typed(key_to_tid)).variadic().non_strict().stable();

/// Returns one value of the key of a `ctid`, given the scope and the value's index. The result is
/// NULL for a `ctid` of another scope.
static TID_TO_KEY: Builtin = Builtin::new(
    "ctid_key",
    &[Tid, Int8, Int4],
    Any,
    Body::Typed(|context, types, args| tid_to_key(context, &args[0], &args[1..], types[3].kind)),
)
.stable();

/// [`TID_TO_KEY`] for each element of an array.
static TIDS_TO_KEYS: Builtin = Builtin::new(
    "ctid_keys",
    &[TidArray, Int8, Int4],
    Any,
    Body::Typed(|context, types, args| {
        let (Datum::Array(tids), Some(kind)) = (&args[0], types[3].kind.element()) else {
            unreachable!("the argument and the result are arrays")
        };
        let keys = tids.items.iter().map(|tid| tid_to_key(context, tid, &args[1..], kind));
        Ok(Datum::array(kind, keys.collect::<Result<_>>()?))
    }),
)
.stable();

/// Returns whether a comparison with a TID separates whole pages. The second argument is true if
/// the comparison puts the TID itself on the upper side, as `ctid >= tid` does.
///
/// The pages of `ctid`s do not count, because a client that starts there may never read page 0.
pub static IS_PAGE_BOUND: Builtin = Builtin::new(
    "is_page_bound",
    &[Tid, Bool],
    Bool,
    Body::Plain(|a| {
        let offsets = 1..FIRST_OFFSET + OFFSETS_PER_BLOCK;
        let bound = normalized_bound(a);
        let is_low_page = bound >> 16 < FIRST_BLOCK;
        Ok(Datum::Bool(is_table_bound(a) || is_low_page && !offsets.contains(&(bound & 0xffff))))
    }),
);

/// Like [`IS_PAGE_BOUND`], but the `ctid`s of all rows must be on one side.
pub static IS_TABLE_BOUND: Builtin =
    Builtin::new("is_table_bound", &[Tid, Bool], Bool, Body::Plain(|a| Ok(Datum::Bool(is_table_bound(a)))));

/// Orders two TIDs, of which at least one may be a `ctid`, and returns -1, 0 or 1. Fails with 0A000
/// if a `ctid` is unknown to the session, or if the order of a `ctid` and a page address differs
/// from that of [`row_address`] and the page address.
pub static COMPARE_TIDS: Builtin =
    Builtin::new("ctid_cmp", &[Tid, Tid], Int4, Body::Context(compare_tids)).stable();

/// The keys to which a session has assigned `ctid`s. It takes about 30 bytes for each besides the
/// key itself, which count against the node's memory budget.
#[derive(Debug)]
pub struct CtidTable {
    /// The key of [`CtidTable::permute`].
    secret: u64,
    /// The number of entries that have been freed.
    first: u64,
    /// The entries in order. Each is a scope, followed by the length and the bytes of each value.
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// The index of each entry, by the hash of its bytes.
    indexes: HashTable<u32>,
}

/// The session's [`CtidTable`], as a service of `SessionView`.
pub type SharedCtidTable = Arc<Mutex<CtidTable>>;

impl CtidTable {
    /// Creates an empty table whose numbers are in an order that the random `secret` selects.
    pub fn new(secret: u64) -> CtidTable {
        CtidTable { secret, first: 0, bytes: Vec::new(), ends: Vec::new(), indexes: HashTable::new() }
    }

    /// Frees a large table. A small one stays, so that a client in autocommit mode can use the
    /// `ctid`s that it has read.
    pub fn end_transaction(&mut self) {
        if self.bytes.len() > MAX_RETAINED_BYTES {
            let first = (self.first + self.ends.len() as u64) % ASSIGNED_COUNT;
            *self = CtidTable { first, ..CtidTable::new(self.secret) };
        }
    }

    /// Returns the number of an entry, which it adds if it is new. Fails with 53200 if there is no
    /// memory for that.
    fn assign(&mut self, entry: &[u8]) -> Result<u64> {
        let CtidTable { bytes, ends, indexes, .. } = self;
        let hash = hash_entry(entry);
        let found = indexes.find(hash, |index| entry_at(bytes, ends, *index as usize) == entry).copied();
        let index = match found {
            Some(index) => index,
            None => {
                let index = u32::try_from(ends.len())
                    .map_err(|_| SqlError::unsupported("reading more than 2^32 ctids in a transaction"))?;
                if bytes.capacity() - bytes.len() < entry.len() {
                    // The three allocations double at about the same time.
                    memory::check(2 * bytes.len() + 32 * ends.len()).map_err(|error| {
                        error.hint("Read the ctid of fewer rows in one transaction, or use the primary key.")
                    })?;
                }
                bytes.extend_from_slice(entry);
                ends.push(bytes.len());
                indexes
                    .insert_unique(hash, index, |index| hash_entry(entry_at(bytes, ends, *index as usize)));
                index
            }
        };
        Ok(FIRST_ASSIGNED + self.permute((self.first + u64::from(index)) % ASSIGNED_COUNT, 0..ROUNDS))
    }

    /// Returns the entry with an assigned number. Fails with 0A000 if there is none.
    fn get(&self, number: u64) -> Result<&[u8]> {
        let number = number - FIRST_ASSIGNED;
        let serial = self.permute(number % ASSIGNED_COUNT, (0..ROUNDS).rev());
        let index = (serial + ASSIGNED_COUNT - self.first) % ASSIGNED_COUNT;
        if number >= ASSIGNED_COUNT || index >= self.ends.len() as u64 {
            return Err(SqlError::unsupported("a ctid from another transaction")
                .hint("Read and use the ctid in one transaction, or identify the row by its primary key."));
        }
        Ok(entry_at(&self.bytes, &self.ends, index as usize))
    }

    /// Permutes the values below [`ASSIGNED_COUNT`] with a Feistel network. The same rounds in
    /// reverse order give the inverse.
    fn permute(&self, value: u64, rounds: impl Iterator<Item = u64>) -> u64 {
        let (hasher, mask) = (BuildHasherDefault::<DefaultHasher>::default(), (1_u64 << HALF_BITS) - 1);
        let (mut left, mut right) = (value >> HALF_BITS, value & mask);
        for round in rounds {
            let hash = hasher.hash_one((self.secret, (round << HALF_BITS) | right));
            (left, right) = (right, left ^ (hash & mask));
        }
        (right << HALF_BITS) | left
    }
}

/// The expression for a `ctid`, in parts.
#[derive(Clone, Copy)]
pub struct CtidExpr<'a> {
    scope: &'a Scalar,
    /// The values of the row's key.
    pub key: &'a [Scalar],
}

impl<'a> CtidExpr<'a> {
    /// Builds the `ctid` of a row of `table`. `column` returns the value of the column at a
    /// position.
    pub fn build(table: &TableDesc, column: impl FnMut(usize) -> Scalar) -> Scalar {
        let (scope, positions) = ctid_key(table);
        let scope = Scalar::constant(Datum::Int8(scope), Int8);
        call(
            &KEY_TO_TID,
            std::iter::once(scope).chain(positions.into_iter().map(column)).collect(),
            Tid.into(),
        )
    }

    /// Returns the parts of an expression that [`CtidExpr::build`] has made.
    pub fn of(scalar: &'a Scalar) -> Option<CtidExpr<'a>> {
        match scalar {
            Scalar::Call { function, args, .. } if std::ptr::eq(*function, &KEY_TO_TID) => {
                Some(CtidExpr { scope: &args[0], key: &args[1..] })
            }
            _ => None,
        }
    }

    /// Returns the value that `self.key[index]` has in the row whose `ctid` is `tid`.
    pub fn key_value(self, tid: &Scalar, index: usize) -> Scalar {
        let ty = self.key[index].ty();
        match CtidExpr::of(tid) {
            Some(other)
                if other.scope.is_same(self.scope)
                    && other.key.get(index).is_some_and(|value| value.ty().kind == ty.kind) =>
            {
                other.key[index].clone()
            }
            _ => self.lookup(&TID_TO_KEY, tid, index, ty),
        }
    }

    /// Returns the values that the first column of the key has for an array of `ctid`s, or `None`
    /// if its type has no array type.
    pub fn first_key_values(self, tids: &Scalar) -> Option<Scalar> {
        let element = self.key[0].ty();
        let ty = element.array().filter(|_| !element.kind.is_array())?;
        Some(self.lookup(&TIDS_TO_KEYS, tids, 0, ty))
    }

    fn lookup(self, function: &'static Builtin, tid: &Scalar, index: usize, ty: Type) -> Scalar {
        let index = Scalar::constant(Datum::Int4(index as i32), Int4);
        call(function, vec![tid.clone(), self.scope.clone(), index], ty)
    }
}

/// Returns the scope of a table's `ctid`s, and the positions of the columns that they stand for.
///
/// Hidden row ids are unique in the cluster, and the primary key of a partitioned table in all its
/// partitions. Another table with a parent may have the same keys as the rest of its tree, so it
/// gets a scope of its own.
pub fn ctid_key(table: &TableDesc) -> (i64, Vec<usize>) {
    let primary = table.identity_index();
    let positions: Vec<usize> = primary.positions().collect();
    let has_own_scope = !table.parents.is_empty() && !table.is_partitioned() && primary.parent.is_none();
    let kind = |position: usize| table.columns[position].ty.kind;
    let scope = match positions[..] {
        [only] if table.columns[only].hidden => ROW_ID_SCOPE,
        [only]
            if !has_own_scope && matches!(kind(only), TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8) =>
        {
            INTEGER_SCOPE
        }
        _ => {
            let owner = if has_own_scope { u64::from(table.id) } else { 0 };
            let types = positions.iter().map(|position| i64::from(kind(*position).oid()));
            (types.fold(owner, hash_number) >> 2) as i64 + 2
        }
    };
    (scope, positions)
}

/// Returns the TID that stands for every row in a comparison with a page's bound: the first of
/// page 0. Each row is thus in exactly one of any ranges of pages that divide a table, whichever
/// number of pages the client assumes.
pub fn row_address() -> Scalar {
    Scalar::constant(Datum::Int8(from_unsigned(ROW_ADDRESS)), Tid)
}

fn call(function: &'static Builtin, args: Vec<Scalar>, ty: Type) -> Scalar {
    Scalar::Call { function, args, ty, position: NO_POSITION }
}

fn key_to_tid(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    let (scope, key) = (integer(&args[0]), &args[1..]);
    // The row is in the layout of a partitioned table that lacks the key of its partition.
    if key.iter().any(Datum::is_null) {
        return Err(SqlError::unsupported("the ctid of a new row in a partition with its own primary key"));
    }
    let contained = key[0].as_i64().filter(|key| (-MAX_CONTAINED_KEY..=MAX_CONTAINED_KEY).contains(key));
    let number = match contained {
        Some(key) if scope <= ROW_ID_SCOPE => (2 * key + scope) as u64 % FIRST_ASSIGNED,
        _ => {
            let mut entry = Vec::with_capacity(64);
            entry.extend_from_slice(&scope.to_le_bytes());
            for (value, ty) in key.iter().zip(&types[1..]) {
                let start = entry.len() + 4;
                entry.resize(start, 0);
                put_datum(value, ty.kind, &mut entry)?;
                let length = (entry.len() - start) as u32;
                entry[start - 4..start].copy_from_slice(&length.to_le_bytes());
            }
            let table = session_table(context)?;
            table.lock().assign(&entry)?
        }
    };
    let (block, offset) = (number / OFFSETS_PER_BLOCK, number % OFFSETS_PER_BLOCK + FIRST_OFFSET);
    Ok(Datum::Int8(from_unsigned(((FIRST_BLOCK + block) << 16) | offset)))
}

/// `place` has the scope and the index of the value.
fn tid_to_key(context: &EvalContext, tid: &Datum, place: &[Datum], kind: TypeKind) -> Result<Datum> {
    // PostgreSQL has no row at offset 0 either.
    if tid.is_null() || bits(tid) as u16 == 0 {
        return Ok(Datum::Null);
    }
    let (scope, index) = (integer(&place[0]), integer(&place[1]));
    let number = number_of(bits(tid)).ok_or_else(|| {
        SqlError::unsupported("a ctid that was not read from a row")
            .detail("Cairn does not store rows in pages.")
    })?;
    if number < FIRST_ASSIGNED {
        // Extend the sign of the 43 bits above the scope.
        let key = (number << 20).cast_signed() >> 21;
        return Ok(match kind {
            _ if (number & 1).cast_signed() != scope => Datum::Null,
            TypeKind::Int2 => i16::try_from(key).map_or(Datum::Null, Datum::Int2),
            TypeKind::Int4 => i32::try_from(key).map_or(Datum::Null, Datum::Int4),
            _ => Datum::Int8(key),
        });
    }
    let table = session_table(context)?;
    let table = table.lock();
    let (own_scope, mut rest) = table.get(number)?.split_at(8);
    // Only a `bigint` can be too large to be contained.
    if own_scope != scope.to_le_bytes() || scope == INTEGER_SCOPE && kind != TypeKind::Int8 {
        return Ok(Datum::Null);
    }
    let mut value = rest;
    for _ in 0..=index {
        let (length, values) = rest.split_first_chunk().expect("the keys of a scope have the same types");
        (value, rest) = values.split_at(u32::from_le_bytes(*length) as usize);
    }
    decode_datum(value, kind)
}

fn compare_tids(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (left, right) = (bits(&args[0]), bits(&args[1]));
    let (numbers, order) = ([number_of(left), number_of(right)], left.cmp(&right));
    let by_pages = match numbers {
        [Some(_), None] => ROW_ADDRESS.cmp(&right),
        [None, Some(_)] => left.cmp(&ROW_ADDRESS),
        _ => order,
    };
    if by_pages != order {
        return Err(SqlError::unsupported("this comparison of ctid with a page address")
            .detail("Cairn does not store rows in pages.")
            .hint("Divide the table by its primary key."));
    }
    for number in numbers.into_iter().flatten().filter(|number| *number >= FIRST_ASSIGNED) {
        let table = session_table(context)?;
        table.lock().get(number)?;
    }
    Ok(Datum::Int4(order as i32))
}

/// `args` are those of [`IS_PAGE_BOUND`].
fn is_table_bound(args: &[Datum]) -> bool {
    !(ROW_ADDRESS..(BLOCKS << 16)).contains(&normalized_bound(args))
}

/// Returns the TID of a comparison, with offset 0 for one that keeps offset 1 on its upper side.
/// `args` are those of [`IS_PAGE_BOUND`].
fn normalized_bound(args: &[Datum]) -> u64 {
    let tid = bits(&args[0]);
    tid - u64::from(args[1].as_bool() == Some(true) && tid & 0xffff == 1)
}

fn session_table(context: &EvalContext) -> Result<SharedCtidTable> {
    context.session.service::<SharedCtidTable>().ok_or_else(|| SqlError::unsupported("ctid in this context"))
}

/// Returns the number of a `ctid`, or `None` for a page address.
fn number_of(tid: u64) -> Option<u64> {
    let (block, offset) = (tid >> 16, (tid & 0xffff).checked_sub(FIRST_OFFSET)?);
    (block < BLOCKS && offset < OFFSETS_PER_BLOCK)
        .then_some(block.checked_sub(FIRST_BLOCK)? * OFFSETS_PER_BLOCK + offset)
}

/// Returns the block number of a TID above its 16-bit offset.
fn bits(tid: &Datum) -> u64 {
    to_unsigned(integer(tid))
}

fn integer(value: &Datum) -> i64 {
    value.as_i64().expect("the argument is held as an integer")
}

fn entry_at<'a>(bytes: &'a [u8], ends: &[usize], index: usize) -> &'a [u8] {
    &bytes[index.checked_sub(1).map_or(0, |previous| ends[previous])..ends[index]]
}

fn hash_entry(entry: &[u8]) -> u64 {
    let word = |chunk: &[u8]| chunk.iter().fold(0, |word, byte| (word << 8) | i64::from(*byte));
    entry.chunks(8).map(word).fold(0, hash_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_keys_round_trip_without_a_session() {
        let context = EvalContext::constant();
        for scope in [INTEGER_SCOPE, ROW_ID_SCOPE] {
            for key in [0, 1, 11_382, 11_383, MAX_CONTAINED_KEY, -1, -65_536, -MAX_CONTAINED_KEY] {
                let tid = key_to_tid(&context, &[], &[Datum::Int8(scope), Datum::Int8(key)]).unwrap();
                let key_in =
                    |scope| tid_to_key(&context, &tid, &[Datum::Int8(scope), Datum::Int4(0)], Int8).unwrap();
                assert_eq!((key_in(scope).as_i64(), key_in(1 - scope).as_i64()), (Some(key), None));
            }
        }
    }

    #[test]
    fn a_freed_number_is_not_assigned_again() {
        // The numbers wrap around.
        let mut table = CtidTable { first: ASSIGNED_COUNT - 1, ..CtidTable::new(1) };
        let large = vec![7; MAX_RETAINED_BYTES];
        let old = [table.assign(b"a").unwrap(), table.assign(&large).unwrap()];
        assert_eq!((table.assign(b"a").unwrap(), table.get(old[1]).unwrap()), (old[0], &large[..]));
        table.end_transaction();
        let new = table.assign(b"b").unwrap();
        table.end_transaction();
        assert_eq!(table.get(new).unwrap(), b"b");
        assert!(old.iter().all(|number| table.get(*number).is_err()));
    }
}
