//! SQL types and values, column batches, errors, and the interrupt and memory checks.
//!
//! [`Type`] is a SQL type with its type modifier, and [`Datum`] is a single value. The submodules
//! implement input and output, comparison, hashing and index key encoding. The text and binary
//! formats match PostgreSQL's.

pub mod batch;
pub mod error;
pub mod interrupt;
pub mod memory;

pub use error::{Result, SqlError, SqlState};
pub mod array;
pub mod binary;
pub mod bits;
pub mod boolean_query;
pub mod bootstrap;
pub mod builtin;
pub mod case_mapping;
mod citext;
pub mod collation;
mod container_text;
pub mod context;
pub mod cube;
pub mod datetime;
pub mod domain;
pub mod encoding;
pub mod enum_labels;
pub mod float;
pub mod geometry;
pub mod hstore;
pub mod interval;
pub mod json;
pub mod jsonb;
pub mod jsonpath;
pub mod key;
pub mod keyword;
pub mod kind;
pub mod long_text;
pub mod lookup3;
pub mod ltree;
pub mod modifier;
pub mod name;
pub mod neighbors;
pub mod network;
pub mod numeric;
pub mod order;
pub mod packed64;
pub mod partition_hash;
pub mod query_int;
pub mod range;
pub mod record;
pub mod regconfig;
pub mod regexp;
pub mod regproc;
pub mod search_order;
pub mod snapshot;
pub mod spatial;
mod stored_definition;
pub mod text;
pub mod text_search;
pub mod text_type;
pub mod timezone;
pub mod tsvector;
pub mod vector;
pub mod xml;
pub mod xpath;

use std::sync::Arc;

pub use binary::{read_binary, write_binary};
pub use builtin::Category;
pub use context::{ObjectNames, StoredCode, TextContext};
pub use domain::Domain;
pub use enum_labels::{EnumLabel, EnumLabels};
pub use kind::{Repr, TypeKind};
pub use name::{bare_name, format_type, type_by_name};
pub use order::{compare, compare_in_query, hash, hash_into, is_equal, is_equal_in_query};
pub use range::Multirange;
pub use record::{Field, Record};
pub use stored_definition::StoredDefinition;
pub use text::{parse_text, text_for_message, text_of, write_text};

/// A type with its type modifier (PostgreSQL's `atttypmod`). It can be a [`domain`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Type {
    /// Determines how values are stored and processed. It is never a domain.
    pub kind: TypeKind,
    /// Length, precision and scale in PostgreSQL's typmod encoding, or -1 for none.
    pub modifier: i32,
    /// The collation of a column or expression of this type. Comparisons of types ignore it.
    pub collation: collation::Derivation,
    /// OID of the domain or of the array type of a domain, or 0. The other fields then describe the
    /// base type. It is private so that a type derived from this one cannot inherit it by accident.
    domain: Oid,
}

impl Type {
    /// Creates a type without a modifier.
    pub const fn new(kind: TypeKind) -> Type {
        Type::with_modifier(kind, -1)
    }

    /// Creates a type with its own default collation.
    pub const fn with_modifier(kind: TypeKind, modifier: i32) -> Type {
        Type { kind, modifier, collation: collation::Derivation::OF_TYPE, domain: 0 }
    }

    /// Returns the OID of the type in `pg_type`. For a domain, it differs from that of `kind`.
    pub const fn oid(self) -> Oid {
        if self.domain == 0 { self.kind.oid() } else { self.domain }
    }

    /// Returns the type without modifier and collation, as it appears in a signature.
    #[must_use]
    pub const fn unmodified(self) -> Type {
        Type { domain: self.domain, ..Type::new(self.kind) }
    }

    /// Returns another type with the same modifier and collation. If `kind` differs, the result is
    /// not a domain.
    #[must_use]
    pub fn with_kind(self, kind: TypeKind) -> Type {
        if kind == self.kind { self } else { Type { kind, ..self.base() } }
    }

    /// Returns the element type, or `None` unless this is an array type or a domain over one.
    pub fn element(self) -> Option<Type> {
        let domain = Some(TypeKind::row_type_table(self.domain)).filter(|oid| *oid != self.domain);
        Some(self.with_kind(self.kind.element()?).with_domain(domain))
    }

    /// Returns the array type of this type, or `None` if it has none or its values are arrays.
    pub fn array(self) -> Option<Type> {
        Some(self.with_kind(self.kind.array()?).with_domain(self.domain().map(domain::array_oid)))
    }

    /// Returns the OID of the type that SQL names to refer to this one, and whether `[]` follows.
    pub fn named_oid(self) -> (Oid, bool) {
        match self.element().filter(|element| element.array() == Some(self)) {
            Some(element) => (element.oid(), true),
            None => (self.oid(), false),
        }
    }
}

impl From<TypeKind> for Type {
    fn from(kind: TypeKind) -> Type {
        Type::new(kind)
    }
}

/// Datums are moved constantly, so their size must not grow unnoticed.
const _: () = assert!(size_of::<Datum>() == 24);

/// A SQL value. The variant is the representation, which several types can share. `Text` holds
/// text, varchar, char(n) (blank-padded, as in PostgreSQL), name, json, jsonpath and unknown. `Oid`
/// holds oid and the reg* types.
#[derive(Clone, Debug)]
pub enum Datum {
    /// NULL of any type.
    Null,
    /// bool
    Bool(bool),
    /// int2
    Int2(i16),
    /// int4
    Int4(i32),
    /// int8, and the other types that fit in 64 bits but have their own text format (see
    /// [`packed64`]).
    Int8(i64),
    /// float4
    Float4(f32),
    /// float8
    Float8(f64),
    /// numeric
    Numeric(Arc<numeric::Numeric>),
    /// Character types.
    Text(Arc<str>),
    /// bytea
    Bytea(Arc<[u8]>),
    /// `"char"`
    Char(u8),
    /// Days since 2000-01-01. `i32::MAX` and `i32::MIN` stand for ±infinity.
    Date(i32),
    /// Microseconds since midnight.
    Time(i64),
    /// Microseconds since midnight, and seconds west of Greenwich.
    TimeTz(i64, i32),
    /// timestamp and timestamptz (in UTC), as microseconds since 2000-01-01. `i64::MAX` and
    /// `i64::MIN` stand for ±infinity.
    Timestamp(i64),
    /// interval
    Interval(Interval),
    /// uuid
    Uuid([u8; 16]),
    /// oid and aliases
    Oid(u32),
    /// An enum value, as the sort position of its label (see [`EnumLabels`]).
    Enum(i64),
    /// Arrays, int2vector and oidvector.
    Array(Arc<Array>),
    /// Composite values.
    Record(Arc<Record>),
    /// jsonb
    Jsonb(jsonb::Jsonb),
    /// tsvector
    TsVector(tsvector::BinaryTsVector),
    /// inet and cidr
    Inet(network::Inet),
    /// macaddr
    MacAddr([u8; 6]),
    /// bit and varbit
    Bits(Arc<bits::Bits>),
    /// vector, halfvec and sparsevec
    Vector(Arc<vector::Vector>),
    /// Ranges of all types.
    Range(Arc<range::Range>),
    /// Multiranges of all types.
    Multirange(Arc<Multirange>),
    /// The coordinates of a geometric value (see [`geometry`]).
    Geometry(Arc<[f64]>),
}

/// An interval, as PostgreSQL stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Interval {
    pub months: i32,
    pub days: i32,
    pub micros: i64,
}

/// An array value with any number of dimensions.
#[derive(Clone, Debug)]
pub struct Array {
    /// Element type.
    pub element: TypeKind,
    /// The elements in row-major order.
    pub items: Vec<Datum>,
    /// The dimensions. `None` for an empty array and for a one-dimensional array with lower
    /// bound 1.
    pub shape: Option<Arc<[array::Dimension]>>,
}

impl Datum {
    pub fn is_null(&self) -> bool {
        matches!(self, Datum::Null)
    }

    pub fn text(value: impl Into<Arc<str>>) -> Datum {
        interrupt::checkpoint();
        Datum::Text(value.into())
    }

    pub fn numeric(value: numeric::Numeric) -> Datum {
        Datum::Numeric(Arc::new(value))
    }

    /// Creates a one-dimensional array with lower bound 1.
    pub fn array(element: TypeKind, items: Vec<Datum>) -> Datum {
        Datum::Array(Arc::new(Array { element, items, shape: None }))
    }

    /// Creates a composite value without field names. Compare [`Datum::row`].
    pub fn record(fields: Vec<(TypeKind, Datum)>) -> Datum {
        Datum::Record(Arc::new(Record::new(fields, None))).within_budget()
    }

    /// Interrupts the statement unless the memory budget has room for a flat copy of this array or
    /// record. Its elements may share one large value, which encoding would copy for each of them.
    pub fn within_budget(self) -> Datum {
        let is_flat = matches!(&self, Datum::Array(array) if array.element.info().length > 0);
        interrupt::reserve(if is_flat { 0 } else { self.heap_size() });
        self
    }

    /// Returns the value of an int2, int4, int8 or oid.
    pub fn as_i64(&self) -> Option<i64> {
        match *self {
            Datum::Int2(v) => Some(v.into()),
            Datum::Int4(v) => Some(v.into()),
            Datum::Int8(v) => Some(v),
            Datum::Oid(v) => Some(v.into()),
            _ => None,
        }
    }

    pub fn as_bool(&self) -> Option<bool> {
        match *self {
            Datum::Bool(v) => Some(v),
            _ => None,
        }
    }

    /// Returns the value of a character type.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Datum::Text(v) => Some(v),
            _ => None,
        }
    }

    /// Returns the approximate heap size of the value in bytes, for memory accounting.
    pub fn heap_size(&self) -> usize {
        match self {
            Datum::Text(v) => v.len() + 16,
            Datum::Bytea(v) => v.len() + 16,
            Datum::Jsonb(v) => v.as_bytes().len() + 16,
            Datum::TsVector(v) => v.as_bytes().len() + 16,
            Datum::Bits(v) => v.bytes.len() + 48,
            Datum::Vector(v) => v.heap_size(),
            Datum::Geometry(v) => v.len() * 8 + 16,
            Datum::Range(v) => v.heap_size(),
            Datum::Multirange(v) => v.ranges.iter().map(range::Range::heap_size).sum::<usize>() + 48,
            Datum::Numeric(v) => 56 + v.heap_size(),
            Datum::Array(a) => {
                a.items.iter().map(|d| d.heap_size() + std::mem::size_of::<Datum>()).sum::<usize>() + 40
            }
            Datum::Record(r) => {
                let field = size_of::<(TypeKind, Datum)>();
                r.fields.iter().map(|(_, d)| d.heap_size() + field).sum::<usize>() + 40
            }
            _ => 0,
        }
    }
}

/// OID of a catalog object. The OIDs of tables and indexes also serve as key prefixes.
pub type Oid = u32;
