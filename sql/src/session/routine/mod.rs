//! Users' routines at work.
//!
//! A routine runs on the session that the statement around it belongs to, in the same transaction: a plan that calls
//! routines is given the session ([`Context::session`](crate::exec::Context)), and lends it the transaction for each call.
//! Statements inside are part of the one around them: where one loses a conflict, that one starts over as a whole
//! ([`cairn_txn::Txn::enter_statement`]). Each locks its tables itself, as no plan knows them before.

mod call;
mod cursors;
mod event;
mod frame;
mod prepare;
mod rows;
mod run;
mod statement;
mod value;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use cairn_txn::{Around, Savepoint};

use crate::SqlState;
use crate::catalog::TableDesc;
use crate::ddl::SchemaChanges;
use crate::expr::Program;
use crate::plpgsql::Code;
use crate::types::{Field, Oid, Type, TypeKind};

use super::constraints::Timing;
use super::notice_queue::NoticeQueue;
use crate::settings::{Modes, Saved};
use prepare::Ready;
pub(super) use statement::Collected;

/// How deep statements may run inside of others: each level takes some of the stack, which grows for them.
pub const MAX_DEPTH: u32 = 400;

/// What a session keeps for the routines that it has run.
#[derive(Default)]
pub struct Routines {
    /// Catalog version and environment that they were compiled for.
    version: u64,
    environment: Option<Arc<str>>,
    compiled: BTreeMap<Key, Arc<Routine>>,
    /// By source type, target type, domain, and the role whose privileges were checked.
    casts: BTreeMap<(Type2, Type2, Oid, Oid), Arc<Program>>,
    /// How deep the running statement is inside of others.
    depth: u32,
    /// Of a procedure called by itself: the statement around what it does.
    around: Option<Around>,
    /// What the outermost statement has found, once it has run a routine or is a schema change.
    kept: Option<Box<Kept>>,
    /// How many transactions procedures have ended.
    ended: u64,
    /// Notices that have not reached the outermost statement's sink.
    pub notices: NoticeQueue,
    /// What they take, where there are any.
    bytes_of_notices: usize,
    /// The tables of statements around that change rows.
    pub in_use: Vec<Arc<TableDesc>>,
    /// Where the queries read whose rows routines are reading.
    views: Vec<Weak<Savepoint>>,
}

/// What routines may change beside rows: a statement that begins anew after a conflict goes back to it.
struct Kept {
    changes: SchemaChanges,
    settings: Saved,
    modes: Modes,
    timing: Timing,
    /// Number of the portal or cursor that came last.
    last_portal: u64,
    /// One of those was moved or closed since, or prepared statements have changed, which cannot be undone.
    is_final: bool,
}

/// A type, ordered.
type Type2 = (TypeKind, i32);

/// What a routine is compiled for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    id: Oid,
    /// Types that the call determines: of polymorphic arguments, and of columns.
    types: Vec<TypeKind>,
    /// The trigger that runs it: each may have other transition tables.
    trigger: Oid,
}

/// A compiled routine.
struct Routine {
    /// What it was compiled from.
    desc: Option<Arc<TableDesc>>,
    code: Code,
    /// What became of its fragments.
    ready: Vec<OnceLock<Arc<Ready>>>,
    /// What it is called in the context of errors.
    shown: String,
    is_set: bool,
    is_trigger: bool,
    /// Statements see what the one around does, and change nothing.
    is_frozen: bool,
    /// Type of the result, and its columns where it is a row.
    result: Type,
    columns: Arc<[Field]>,
    /// Slots of arguments that come out.
    outputs: Vec<usize>,
}

/// States that only routines give.
const NO_DATA_FOUND: SqlState = SqlState(*b"P0002");
const TOO_MANY_ROWS: SqlState = SqlState(*b"P0003");
const INVALID_END: SqlState = SqlState(*b"2D000");
