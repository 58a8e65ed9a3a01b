//! Functions that may block: advisory locks, `pg_sleep`, and functions that contact another node.
//!
//! Expression evaluation is synchronous. A call to one of these functions is therefore planned as a
//! subquery, which runs for each row when evaluation reaches it. The session performs the operation
//! in [`SessionView::wait`](crate::SessionView::wait).

use cairn_sql_types::TypeKind;
use cairn_sql_types::builtin::{Bool, Float8, Int4, Int4Array, Int8, Interval, Text, TimestampTz, Void};

use super::large_object::LargeObjectOp;
use super::{Body, Builtin};

/// The operation that an asynchronous builtin performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AsyncOp {
    /// Acquires an advisory lock.
    Lock {
        /// Shared instead of exclusive mode.
        shared: bool,
        /// The lock is released at the end of the transaction.
        transaction_level: bool,
        /// Return false instead of waiting if the lock is not available.
        nowait: bool,
    },
    /// Releases a session-level advisory lock.
    Unlock {
        /// Shared instead of exclusive mode.
        shared: bool,
    },
    /// Releases all session-level advisory locks.
    UnlockAll,
    /// Sleeps for a number of seconds, for an interval, or until a timestamp.
    Sleep,
    /// `rebalance_table_shards`: waits until the buckets are spread evenly over the nodes.
    Rebalance,
    /// `pg_export_snapshot`: acquires a snapshot from the leaseholder and returns its identifier.
    ExportSnapshot,
    /// `pg_current_xact_id_if_assigned`: never waits, but has to inspect the transaction.
    AssignedXid,
    /// `pg_blocking_pids`: asks the leaseholder which sessions block a given session.
    BlockingPids,
    /// Asks the leaseholder whether a session is blocked by any of the given sessions.
    IsBlocked,
    /// Accesses a large object through the transaction.
    LargeObject(LargeObjectOp),
    /// Reads the current LSN, or accesses a replication slot in a transaction of its own.
    Replication(ReplicationOp),
    /// `pg_sequence_last_value`: asks the leaseholder for the position of a sequence.
    SequenceLastValue,
    /// `pg_get_sequence_data`: does the same, and also returns `is_called`.
    SequenceData,
    /// `pg_logical_emit_message`: appends to the change log of this or of a separate transaction.
    EmitMessage,
    /// Signals a session, which may be on another node.
    Signal {
        /// Terminate the session instead of canceling its current statement.
        terminates: bool,
    },
}

/// The functions of logical replication. Those that return one value return an LSN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicationOp {
    CurrentLsn,
    /// `pg_control_system`.
    ControlSystem,
    /// `pg_control_checkpoint`.
    ControlCheckpoint,
    CreateSlot,
    AdvanceSlot,
    DropSlot,
    /// Returns the changes of a slot as rows.
    ReadChanges {
        /// Whether the slot moves past them.
        consumes: bool,
        is_binary: bool,
    },
}

const fn async_builtin(
    name: &'static str,
    args: &'static [TypeKind],
    result: TypeKind,
    wait: AsyncOp,
) -> Builtin {
    Builtin::new(name, args, result, Body::Async(wait)).volatile()
}

macro_rules! of_locks {
    ($($name:literal $result:ident $wait:expr;)*) => {
        static LOCKS: &[Builtin] = &[$(
            async_builtin($name, &[Int8], $result, $wait),
            async_builtin($name, &[Int4, Int4], $result, $wait),
        )*];
    };
}

const fn lock(shared: bool, transaction_level: bool, nowait: bool) -> AsyncOp {
    AsyncOp::Lock { shared, transaction_level, nowait }
}

of_locks! {
    "pg_advisory_lock" Void lock(false, false, false);
    "pg_advisory_lock_shared" Void lock(true, false, false);
    "pg_advisory_xact_lock" Void lock(false, true, false);
    "pg_advisory_xact_lock_shared" Void lock(true, true, false);
    "pg_try_advisory_lock" Bool lock(false, false, true);
    "pg_try_advisory_lock_shared" Bool lock(true, false, true);
    "pg_try_advisory_xact_lock" Bool lock(false, true, true);
    "pg_try_advisory_xact_lock_shared" Bool lock(true, true, true);
    "pg_advisory_unlock" Bool AsyncOp::Unlock { shared: false };
    "pg_advisory_unlock_shared" Bool AsyncOp::Unlock { shared: true };
}

static OTHERS: &[Builtin] = &[
    async_builtin("pg_advisory_unlock_all", &[], Void, AsyncOp::UnlockAll),
    async_builtin("pg_sleep", &[Float8], Void, AsyncOp::Sleep),
    async_builtin("pg_sleep_for", &[Interval], Void, AsyncOp::Sleep),
    async_builtin("pg_sleep_until", &[TimestampTz], Void, AsyncOp::Sleep),
    async_builtin("rebalance_table_shards", &[], Void, AsyncOp::Rebalance),
    async_builtin("rebalance_table_shards", &[TypeKind::Regclass], Void, AsyncOp::Rebalance),
    async_builtin("pg_export_snapshot", &[], Text, AsyncOp::ExportSnapshot),
    async_builtin("pg_blocking_pids", &[Int4], Int4Array, AsyncOp::BlockingPids),
    async_builtin("pg_cancel_backend", &[Int4], Bool, AsyncOp::Signal { terminates: false }),
    async_builtin("pg_terminate_backend", &[Int4], Bool, AsyncOp::Signal { terminates: true }),
    async_builtin("pg_terminate_backend", &[Int4, Int8], Bool, AsyncOp::Signal { terminates: true }),
    async_builtin("pg_isolation_test_session_is_blocked", &[Int4, Int4Array], Bool, AsyncOp::IsBlocked),
];

pub(super) static LISTS: &[&[Builtin]] = &[LOCKS, OTHERS];
