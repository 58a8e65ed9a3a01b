//! Transactions.
//!
//! At the leaseholder ([`leaseholder`]): latches, the lock table, the timestamp cache and the
//! evaluation of requests into effects. At the gateway ([`db`], [`txn`], [`gateway`]): the handle that
//! SQL works with, its write buffer, refresh, commit and recovery. It knows nothing of SQL.
//!
//! Reading order: [`txn`] (the life of a transaction), [`leaseholder::latch`] (why no read is missed),
//! [`leaseholder::commit`], then [`gateway::intents`] (large transactions) and [`garbage`]. Where ranges are led apart: [`crews`],
//! [`gateway::sides`], and commits over several crews, [`leaseholder::prepared`].

mod apart;
pub mod closed;
mod crews;
pub mod db;
mod errands;
pub mod garbage;
pub mod gateway;
pub mod leaseholder;
mod merge;
pub mod sequence;
mod sizing;
mod survey;
pub mod txn;
pub mod wire;

pub use cairn_txn_types::{
    CONCURRENT_UPDATE, Cycle, FOLLOWER_READ_LAG, LockEntry, LockStrength, TxnError, strength,
};
pub use db::{Db, DbConfig, Faults};
pub use gateway::progress::Progress;
pub use gateway::remote::LOCK_CHECK_INTERVAL;
pub use gateway::rest::Rest;
pub use gateway::span_reader::SpanReader;
pub use gateway::turns::Habit;
pub use leaseholder::admit::unless_canceled;
pub use leaseholder::watched::Watch;
pub use sizing::Sizing;
pub use txn::{Around, CancelToken, Isolation, Savepoint, Scan, Txn, TxnOptions, Value, View};
