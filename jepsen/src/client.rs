//! The database interface of the workloads, independent of how the database is reached.
//!
//! Every table has the shape `(k bigint PRIMARY KEY, v bigint NOT NULL)`. Some have a secondary
//! index on `v`, one has no primary key, and one stores lists in `v`. There are three drivers: SQL
//! text in a session of a simulated node, the same text over a socket, and raw `cairn_txn`
//! transactions that maintain the index themselves.

use std::fmt;
use std::future::Future;

/// A table of the workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// Bank: account → balance.
    Accounts,
    /// Bank: transfer id → source, destination and amount.
    Ledger,
    /// Register workload.
    Registers,
    /// Set workload.
    Items,
    /// Random read-write transactions.
    Cells,
    /// Load workload: row → batch.
    Loads,
    /// Load workload: like `Loads`, without a primary key.
    Heap,
    /// Append workload: key → list, as text.
    Lists,
    /// Queue workload: pending jobs.
    Jobs,
    /// Queue workload: unique number → completed job.
    Done,
    /// References workload: child → parent.
    Children,
    /// Long-fork workload: groups of rows.
    Forks,
    /// Sequential workload: groups of rows.
    Chains,
    /// Monotonic workload: counter → its value.
    Counters,
    /// Unique workload: owner → name.
    Names,
}

impl Table {
    /// The tables that every run creates.
    pub const STANDARD: [Table; 10] = [
        Table::Accounts,
        Table::Ledger,
        Table::Registers,
        Table::Items,
        Table::Cells,
        Table::Loads,
        Table::Heap,
        Table::Lists,
        Table::Jobs,
        Table::Done,
    ];

    /// Returns true if the table has an index on `v`. Index entries are written blindly, so a
    /// transaction that writes one commits at a new timestamp. Other transactions may commit at
    /// their snapshot.
    pub const fn is_indexed(self) -> bool {
        matches!(self, Table::Accounts | Table::Items | Table::Loads | Table::Children)
    }

    /// Returns true if `k` is the primary key.
    pub const fn has_key(self) -> bool {
        !matches!(self, Table::Heap)
    }

    /// Returns the SQL type of `v`.
    pub const fn value_type(self) -> &'static str {
        match self {
            Table::Lists => "text",
            _ => "bigint",
        }
    }

    /// Returns the SQL name.
    pub const fn name(self) -> &'static str {
        match self {
            Table::Accounts => "accounts",
            Table::Ledger => "ledger",
            Table::Registers => "registers",
            Table::Items => "items",
            Table::Cells => "cells",
            Table::Loads => "loads",
            Table::Heap => "heap",
            Table::Lists => "lists",
            Table::Jobs => "jobs",
            Table::Done => "done",
            Table::Children => "children",
            Table::Forks => "forks",
            Table::Chains => "chains",
            Table::Counters => "counters",
            Table::Names => "names",
        }
    }
}

/// One statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Reads the value at a key.
    Get {
        table: Table,
        key: i64,
        /// Lock the row with FOR UPDATE, if the driver supports it.
        lock: bool,
    },
    /// `v = v + delta`.
    Add {
        table: Table,
        key: i64,
        delta: i64,
    },
    /// `v = value`.
    Set {
        table: Table,
        key: i64,
        value: i64,
    },
    /// `v = new` if `v = old`.
    CompareAndSet {
        table: Table,
        key: i64,
        old: i64,
        new: i64,
    },
    Insert {
        table: Table,
        key: i64,
        value: i64,
    },
    Delete {
        table: Table,
        key: i64,
    },
    /// Moves `amount` from one account to another in a single statement.
    Transfer {
        from: i64,
        to: i64,
        amount: i64,
    },
    /// Loads `count` rows with COPY. They have consecutive keys from `first`, and the same value.
    Load {
        table: Table,
        first: i64,
        count: i64,
        value: i64,
    },
    /// Updates or deletes all rows that have `value`.
    UpdateByValue {
        table: Table,
        value: i64,
        /// The new value; `None` deletes the rows.
        new: Option<i64>,
    },
    /// Appends an element to an existing list.
    Append {
        key: i64,
        element: i64,
    },
    /// Reads a list.
    ReadList {
        key: i64,
    },
    /// Locks and returns the first row that is not locked by another transaction (SKIP LOCKED).
    LockFirst {
        table: Table,
    },
    /// Reads all rows in key order.
    Scan {
        table: Table,
    },
    /// Reads the rows that have `value` in key order, using the secondary index if there is one.
    ScanByValue {
        table: Table,
        value: i64,
    },
    /// An arbitrary statement, for SQL-specific workloads. A query must return rows of two
    /// integers; an empty result is reported as 0 changed rows.
    Sql(String),
}

impl Op {
    pub const fn is_read(&self) -> bool {
        matches!(self, Op::Get { .. } | Op::ReadList { .. } | Op::Scan { .. } | Op::ScanByValue { .. })
    }
}

/// The result of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    /// Rows as (key, value); at most one for `Get`.
    Rows(Vec<(i64, i64)>),
    /// Number of rows written.
    Changed(u64),
    /// The elements of a list.
    Elements(Vec<i64>),
}

impl OpResult {
    /// Returns the rows of a query. Panics for any other result.
    pub fn rows(self) -> Vec<(i64, i64)> {
        match self {
            OpResult::Rows(rows) => rows,
            _ => panic!("expected rows"),
        }
    }

    /// Returns the rows of an [`Op::Sql`] query, which may be empty.
    pub fn rows_if_any(self) -> Vec<(i64, i64)> {
        if matches!(self, OpResult::Changed(0)) { Vec::new() } else { self.rows() }
    }

    /// Returns the elements of a list. Panics for any other result.
    pub fn elements(self) -> Vec<i64> {
        match self {
            OpResult::Elements(elements) => elements,
            _ => panic!("expected a list"),
        }
    }

    /// Returns the value read by a `Get`, if the row exists.
    pub fn value(self) -> Option<i64> {
        self.rows().first().map(|(_, value)| *value)
    }

    /// Returns true if a write affected at least one row.
    pub fn changed(self) -> bool {
        matches!(self, OpResult::Changed(n) if n > 0)
    }
}

/// The reason why a statement or commit failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpError {
    /// A conflict (40001, 40P01) or a cancellation (57014). The transaction had no effect.
    Retry(String),
    /// A unique violation (23505). The transaction had no effect.
    Duplicate,
    /// A foreign key violation (23503). The transaction had no effect.
    ForeignKey,
    /// The requested snapshot is no longer retained (72000).
    TooOld,
    /// The outcome is unknown (40003, connection lost, node stopped).
    Unknown(String),
    /// Any other error. No workload expects one.
    Unexpected(String),
}

impl fmt::Display for OpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpError::Retry(reason) => write!(f, "conflict: {reason}"),
            OpError::Duplicate => f.write_str("duplicate key"),
            OpError::ForeignKey => f.write_str("dangling reference"),
            OpError::TooOld => f.write_str("snapshot too old"),
            OpError::Unknown(reason) => write!(f, "outcome unknown: {reason}"),
            OpError::Unexpected(reason) => write!(f, "unexpected error: {reason}"),
        }
    }
}

/// A database connection.
pub trait Client: Send {
    /// Identifies the node that this client is connected to.
    fn gateway(&self) -> u64 {
        0
    }
    /// Creates the tables and their indexes.
    fn create_tables(&mut self) -> impl Future<Output = Result<(), OpError>> + Send;
    /// Begins a transaction. Outside of one, each statement commits automatically.
    fn begin(&mut self) -> impl Future<Output = Result<(), OpError>> + Send;
    /// Begins a READ COMMITTED transaction.
    fn begin_read_committed(&mut self) -> impl Future<Output = Result<(), OpError>> + Send;
    /// Begins a historical read-only transaction at a time returned by [`Client::current_time`].
    fn begin_as_of(&mut self, past: &str) -> impl Future<Output = Result<(), OpError>> + Send;
    /// Returns the current time for a later [`Client::begin_as_of`]. Call it outside a transaction.
    fn current_time(&mut self) -> impl Future<Output = Result<String, OpError>> + Send;
    fn execute(&mut self, op: &Op) -> impl Future<Output = Result<OpResult, OpError>> + Send;
    fn commit(&mut self) -> impl Future<Output = Result<(), OpError>> + Send;
    /// Rolls back the transaction. Also valid after an error.
    fn rollback(&mut self) -> impl Future<Output = ()> + Send;
}
