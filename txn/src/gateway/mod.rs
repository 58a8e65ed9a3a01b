//! The gateway's side of a transaction: what its handle keeps, and how it goes about its requests.
//!
//! - [`buffer`]: writes until the commit (R13)
//! - [`counters`]: counters that roll back with savepoints
//! - [`read_set`]: what was read and must stay true
//! - [`held_locks`]: locks, and what was seen under them
//! - [`read`]: reads and scans, own writes included
//! - [`span_reader`]: large spans, read beside the transaction
//! - [`references`]: keys that must go on to exist
//! - [`foresight`]: commits that are known to fail
//! - [`intents`]: transactions that outgrow one command
//! - [`follower`]: reads of the past from a replica without the lease
//! - [`participant`]: who does what a transaction asks for, [`here`] or [`there`]
//! - [`sides`], [`over_crews`], [`circles`]: several of them
//! - [`catalog`]: locks on objects, and the watch, at each of them
//! - [`snapshots`]: those that last are kept at each of them
//! - [`remote`]: the way to a leaseholder on another node
//! - [`rest`]: what a commit leaves to do behind its answer
//! - [`turns`]: who reads a row that its client will write back
//! - [`open_sessions`]: what the next leaseholder will have to know
//! - [`lasting`]: how a transaction of the leaseholder's own node comes among those

pub mod buffer;
pub(crate) mod catalog;
pub(crate) mod circles;
pub(crate) mod counters;
pub mod follower;
mod foresight;
pub mod held_locks;
mod here;
pub mod intents;
mod lasting;
pub mod open_sessions;
pub(crate) mod over_crews;
pub(crate) mod participant;
pub mod progress;
pub mod read;
pub mod read_set;
pub(crate) mod references;
pub mod remote;
pub mod rest;
pub(crate) mod sides;
pub(crate) mod snapshots;
pub mod span_reader;
mod there;
pub mod turns;
