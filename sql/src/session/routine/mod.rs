//! Execution of user-defined routines: SQL and PL/pgSQL functions, procedures, triggers and DO
//! blocks. [`cairn_sql_planner::plpgsql`] compiles their bodies.
//!
//! A routine runs in the session and transaction of the calling statement. A plan that calls
//! routines receives the session ([`Context::session`](cairn_sql_exec::Context)) and lends it the
//! transaction for each call.
//!
//! Nested statements are part of the outermost statement: if one loses a conflict, the outermost
//! statement is retried as a whole ([`cairn_txn::View::Nested`]). The exception is COPY,
//! whose input is gone ([`RoutineState::retries_nested`]). Each nested statement locks its own
//! tables, because the outer plan does not know them.

mod call;
mod cursors;
mod event;
mod extension;
mod frame;
mod prepare;
mod row_types;
mod rows;
mod run;
pub(super) mod statement;
mod value;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use cairn_sql_catalog::settings::{SavedSettings, TxnModes};
use cairn_sql_catalog::{RoutineDesc, TableDesc};
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_expr::Program;
use cairn_sql_planner::plpgsql::RoutineCode;
use cairn_sql_types::record::RecordTypes;
use cairn_sql_types::{Field, Oid, Type};
use cairn_txn::{OuterView, Savepoint};

use super::commands::constraints::ConstraintTiming;
use super::notice_queue::NoticeQueue;
use crate::SqlState;
use prepare::PreparedFragment;

pub(super) use statement::CollectingSink;

/// Maximum nesting depth of statements. Each level uses stack, which grows on demand.
pub const MAX_DEPTH: u32 = 400;

/// A session's cache of compiled routines, and the state of the routines that are running.
#[derive(Default)]
pub struct RoutineState {
    /// The catalog version and environment for which the cached routines were compiled.
    version: u64,
    environment: Option<Arc<str>>,
    compiled: BTreeMap<RoutineKey, Arc<CompiledRoutine>>,
    /// Variables carry these types from one statement to the next.
    record_types: RecordTypes,
    /// By source type, target type, and the role whose privileges were checked.
    casts: BTreeMap<(Type, Type, Oid), Arc<Program>>,
    /// Nesting depth of the running statement; 0 at top level.
    depth: u32,
    /// For a top-level CALL or DO, the statement that encloses the procedure's statements.
    enclosing_statement: Option<OuterView>,
    /// The session state at the start of the outermost statement. Saved once it calls a routine, or
    /// if it is DDL.
    statement_start: Option<Box<StatementStartState>>,
    /// Number of transactions that procedures have committed or rolled back.
    ended_transactions: u64,
    /// Notices that have not reached the outermost statement's sink.
    pub notices: NoticeQueue,
    /// Size of the queued notices. Valid only if the queue is not empty.
    notice_bytes: usize,
    /// True during a COPY under READ COMMITTED. It cannot run again, because its input is gone, so
    /// a nested statement that loses a conflict is retried on its own.
    pub retries_nested: bool,
    /// The tables of enclosing data-modifying statements.
    pub in_use: Vec<Arc<TableDesc>>,
    /// The read points of the queries that routines have open.
    read_points: Vec<Weak<Savepoint>>,
    /// The FOR loops whose queries are open.
    open_loops: Vec<Weak<rows::OpenLoop>>,
}

impl RoutineState {
    /// Moves the compiled routines to a new state, in which none is running.
    pub fn take_compiled(&mut self) -> RoutineState {
        let RoutineState { version, environment, compiled, record_types, casts, .. } = std::mem::take(self);
        RoutineState { version, environment, compiled, record_types, casts, ..RoutineState::default() }
    }
}

/// The session state, other than rows, that routines can change. A statement retry restores it.
struct StatementStartState {
    changes: SchemaChanges,
    settings: SavedSettings,
    modes: TxnModes,
    timing: ConstraintTiming,
    /// Number of the last portal or cursor created before the statement.
    last_portal: u64,
    /// Set if an older cursor was moved or closed, or a prepared statement changed. That cannot be
    /// undone.
    is_unrepeatable: bool,
}

/// Cache key of a compiled routine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RoutineKey {
    id: Oid,
    /// Types that the call determines: those of polymorphic arguments and of result columns.
    types: Vec<Type>,
    /// The typmods of the arguments, if any of them is an anonymous record.
    typmods: Vec<i32>,
    /// The collation of the call, unless it is that of the argument types.
    collation: Option<Oid>,
    /// The calling trigger, which determines the transition tables, and the version of its table.
    /// That can be older than the catalog if the transaction has lost its locks.
    trigger: Option<(Oid, u64)>,
}

struct CompiledRoutine {
    /// The routine's descriptor; `None` for a DO block.
    desc: Option<Arc<RoutineDesc>>,
    code: RoutineCode,
    /// The prepared form of each fragment, filled in on first use.
    prepared: Vec<OnceLock<Arc<PreparedFragment>>>,
    /// The routine's name in the CONTEXT of errors.
    context_name: String,
    is_set: bool,
    is_trigger: bool,
    /// True for a STABLE or IMMUTABLE routine. Its statements use the calling statement's snapshot
    /// and cannot write.
    uses_caller_snapshot: bool,
    /// The result type. `columns` holds its fields if it is a row type.
    result: Type,
    columns: Arc<[Field]>,
    /// Slots of the output arguments.
    outputs: Vec<usize>,
}

/// SQLSTATEs that only routines raise.
const NO_DATA_FOUND: SqlState = SqlState(*b"P0002");
const TOO_MANY_ROWS: SqlState = SqlState(*b"P0003");
const INVALID_TRANSACTION_TERMINATION: SqlState = SqlState(*b"2D000");
