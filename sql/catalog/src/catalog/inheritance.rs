//! Tables that are read together: those that inherit from others, and partitions.
//!
//! A table names its parents, and who asks for their children finds them by that ([`super::Catalog::children`]). Statements that
//! name a parent hold its lock alone, so whoever changes a child has the locks of all above it, and stores those anew.
//!
//! DETACH CONCURRENTLY first marks a partition as *leaving*, which waits for no statement, and then waits for all who use the parent.
//! In between it is a partition with all that follows from it, but nothing new refers to its rows, and statements that name the parent
//! neither read nor fill it: at READ COMMITTED at once, at REPEATABLE READ in transactions that begin later. For SERIALIZABLE it leaves at
//! one moment, the end: else one that saw it might come behind one that did not.

use super::{ForeignKeyDesc, IndexColumn, TableDesc};
use crate::types::{Datum, Oid, Type};

/// Whether a column or a constraint comes from parents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inherited {
    /// How many parents have it, too.
    pub parents: u16,
    /// The table never defined it by itself: it goes with the last of them.
    pub only: bool,
}

impl Inherited {
    /// What one parent has.
    pub const ONCE: Inherited = Inherited { parents: 1, only: true };

    /// Whether a parent has it.
    pub fn is_inherited(self) -> bool {
        self.parents > 0
    }
}

/// PARTITION BY.
#[derive(Clone, Debug)]
pub struct PartitionKey {
    /// How values tell partitions apart.
    pub strategy: Strategy,
    /// What it is made of, like the key of an index.
    pub columns: Vec<IndexColumn>,
}

/// How partitions are told apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Strategy {
    List,
    Range,
    Hash,
}

impl Strategy {
    /// `partstrat`
    pub fn letter(self) -> u8 {
        match self {
            Strategy::List => b'l',
            Strategy::Range => b'r',
            Strategy::Hash => b'h',
        }
    }

    /// The strategy of a letter.
    pub fn of_letter(letter: u8) -> Option<Strategy> {
        [Strategy::List, Strategy::Range, Strategy::Hash].into_iter().find(|other| other.letter() == letter)
    }

    /// As it is written.
    pub fn word(self) -> &'static str {
        match self {
            Strategy::List => "LIST",
            Strategy::Range => "RANGE",
            Strategy::Hash => "HASH",
        }
    }
}

/// Which rows of its parent a partition has.
#[derive(Clone, Debug)]
pub enum PartitionBound {
    /// DEFAULT: those that no other has.
    Default,
    /// IN
    List(Vec<BoundValue>),
    /// FROM … TO …: by part of the key.
    Range {
        /// With these.
        from: Vec<Edge>,
        /// Without these.
        to: Vec<Edge>,
    },
    /// WITH
    Hash {
        /// MODULUS
        modulus: u32,
        /// REMAINDER
        remainder: u32,
    },
}

/// A value in a bound, which reads without the parent.
#[derive(Clone, Debug)]
pub struct BoundValue {
    /// The value, which may be NULL in a list.
    pub value: Datum,
    /// That of the part of the key.
    pub ty: Type,
}

/// A part of where a range begins or ends.
#[derive(Clone, Debug)]
pub enum Edge {
    /// MINVALUE
    Least,
    /// A value.
    Value(BoundValue),
    /// MAXVALUE
    Greatest,
}

impl TableDesc {
    /// Whether its rows lie in partitions.
    pub fn is_partitioned(&self) -> bool {
        self.partitioned.is_some()
    }

    /// Whether it is a partition.
    pub fn is_partition(&self) -> bool {
        self.bound.is_some()
    }

    /// The table whose partition it is.
    pub fn partition_of(&self) -> Option<Oid> {
        self.parents.first().copied().filter(|_| self.is_partition())
    }

    /// What a foreign key to it is called where it refers to the rows of `part`: itself, or a partition.
    pub fn name_of_key<'a>(&'a self, key: &'a ForeignKeyDesc, part: Oid) -> &'a str {
        self.key_names.get(&(key.id, part)).unwrap_or(&key.name)
    }

    /// The position here of another table's column, given by its position there: found by name.
    pub fn place_like(&self, other: &TableDesc, position: usize) -> Option<usize> {
        let wanted = &other.columns[position];
        self.columns.iter().position(|own| match wanted.hidden {
            true => own.hidden,
            false => own.name == wanted.name && !own.hidden,
        })
    }

    /// The same by attribute numbers.
    pub fn number_like(&self, other: &TableDesc, attnum: i16) -> Option<i16> {
        self.place_like(other, other.position_of(attnum)?).map(|position| self.columns[position].attnum)
    }
}
