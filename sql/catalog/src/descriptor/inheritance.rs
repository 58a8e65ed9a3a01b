//! Descriptors for table inheritance and declarative partitioning.
//!
//! A table records its parents, and the catalog derives the children from that
//! ([`crate::Catalog::children`]). A statement on a parent locks only the parent. DDL on a child
//! must therefore lock all of the child's ancestors and write new versions of their descriptors.
//!
//! DETACH CONCURRENTLY has two phases. It first marks the partition as *detach pending*, without
//! waiting for any statement, and then waits for all transactions that use the parent. In between,
//! the table is still a partition, but no new foreign key references to its rows are allowed, and
//! statements on the parent neither read it nor route rows to it. This applies at once under READ
//! COMMITTED, and to transactions that start later under REPEATABLE READ. Under SERIALIZABLE, the
//! partition disappears only when the detach completes. Otherwise a transaction that saw the
//! partition could be serialized after one that did not.

use cairn_sql_types::{Datum, Oid, Type};

use crate::{ForeignKeyDesc, IndexColumn, TableDesc};

/// The inheritance status of a column or constraint (`attinhcount` and `attislocal`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inherited {
    /// The number of parents from which it is inherited.
    pub parents: u16,
    /// True if it has no local definition, so that it is dropped once no parent has it.
    pub inherited_only: bool,
}

impl Inherited {
    /// Inherited from one parent, with no local definition.
    pub const ONCE: Inherited = Inherited { parents: 1, inherited_only: true };

    pub fn is_inherited(self) -> bool {
        self.parents > 0
    }
}

/// PARTITION BY.
#[derive(Clone, Debug)]
pub struct PartitionKey {
    pub strategy: PartitionStrategy,
    /// The key's columns and expressions, represented like those of an index.
    pub columns: Vec<IndexColumn>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum PartitionStrategy {
    List,
    Range,
    Hash,
}

impl PartitionStrategy {
    /// Returns the value of `pg_partitioned_table.partstrat`.
    pub fn letter(self) -> u8 {
        match self {
            PartitionStrategy::List => b'l',
            PartitionStrategy::Range => b'r',
            PartitionStrategy::Hash => b'h',
        }
    }

    pub fn from_letter(letter: u8) -> Option<PartitionStrategy> {
        [PartitionStrategy::List, PartitionStrategy::Range, PartitionStrategy::Hash]
            .into_iter()
            .find(|other| other.letter() == letter)
    }

    /// Returns the SQL keyword.
    pub fn keyword(self) -> &'static str {
        match self {
            PartitionStrategy::List => "LIST",
            PartitionStrategy::Range => "RANGE",
            PartitionStrategy::Hash => "HASH",
        }
    }
}

/// A partition bound (FOR VALUES): the rows of the parent that belong to a partition.
#[derive(Clone, Debug)]
pub enum PartitionBound {
    /// DEFAULT: the rows that belong to no other partition.
    Default,
    /// IN
    List(Vec<BoundValue>),
    /// FROM … TO …, with one entry per key column.
    Range {
        /// The inclusive lower bound.
        from: Vec<RangeBoundDatum>,
        /// The exclusive upper bound.
        to: Vec<RangeBoundDatum>,
    },
    /// WITH
    Hash {
        /// MODULUS
        modulus: u32,
        /// REMAINDER
        remainder: u32,
    },
}

/// A value in a partition bound. It carries its type, so that it can be decoded without the
/// parent's descriptor.
#[derive(Clone, Debug)]
pub struct BoundValue {
    /// May be NULL in a list bound.
    pub value: Datum,
    /// The type of the key column.
    pub ty: Type,
}

/// One column of a range partition's lower or upper bound.
#[derive(Clone, Debug)]
pub enum RangeBoundDatum {
    MinValue,
    Value(BoundValue),
    MaxValue,
}

impl TableDesc {
    pub fn is_partitioned(&self) -> bool {
        self.partition_key.is_some()
    }

    pub fn is_partition(&self) -> bool {
        self.bound.is_some()
    }

    /// Returns the partitioned table, if this table is a partition.
    pub fn partition_of(&self) -> Option<Oid> {
        self.parents.first().copied().filter(|_| self.is_partition())
    }

    /// Returns the constraint name of a foreign key that references this table, as it applies to
    /// `part`: either this table or one of its partitions.
    pub fn foreign_key_name<'a>(&'a self, key: &'a ForeignKeyDesc, part: Oid) -> &'a str {
        self.partition_fk_names.get(&(key.id, part)).unwrap_or(&key.name)
    }

    /// Returns the position in this table of the column that has the same name as the column at
    /// `position` in `other`.
    pub fn matching_position(&self, other: &TableDesc, position: usize) -> Option<usize> {
        let target = &other.columns[position];
        self.columns.iter().position(|column| match target.hidden {
            true => column.hidden,
            false => column.name == target.name && !column.hidden,
        })
    }

    /// Like [`TableDesc::matching_position`], with attribute numbers instead of positions.
    pub fn matching_attnum(&self, other: &TableDesc, attnum: i16) -> Option<i16> {
        self.matching_position(other, other.position_of(attnum)?)
            .map(|position| self.columns[position].attnum)
    }
}
