//! Functions that wait: for a lock, or for a time to pass.
//!
//! Expressions are evaluated without waiting. A call of such a function is planned as a subquery, which runs when
//! evaluation comes to it, for each row anew; what it does is the session's business
//! ([`SessionView::wait`](crate::expr::SessionView::wait)).

use super::large_object::ObjectCall;
use super::{Body, Builtin};
use crate::types::TypeKind;
use crate::types::builtin::{Bool, Float8, Int4, Int4Array, Int8, Interval, Text, TimestampTz, Void};

/// What a function waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// An advisory lock.
    Lock {
        /// It coexists with its like.
        shared: bool,
        /// It ends with the transaction.
        of_transaction: bool,
        /// Rather than waiting, the function says that it could not be had.
        tries: bool,
    },
    /// Nobody: an advisory lock goes.
    Unlock {
        /// A shared one.
        shared: bool,
    },
    /// Nobody: all of the session's advisory locks go.
    UnlockAll,
    /// So many seconds, or an interval, or until a time.
    Sleep,
    /// The leaseholder, which draws the snapshot that the function names.
    Snapshot,
    /// The leaseholder, which says whom a session waits for.
    Blockers,
    /// The same: whether it waits for one of some sessions.
    IsBlocked,
    /// The transaction, which has large objects.
    Object(ObjectCall),
    /// The node that has a session, which is to end, or what it runs.
    Signal {
        /// The session is.
        terminates: bool,
    },
}

const fn waits(name: &'static str, args: &'static [TypeKind], result: TypeKind, wait: Wait) -> Builtin {
    Builtin::new(name, args, result, Body::Waits(wait)).volatile()
}

macro_rules! of_locks {
    ($($name:literal $result:ident $wait:expr;)*) => {
        static LOCKS: &[Builtin] = &[$(
            waits($name, &[Int8], $result, $wait),
            waits($name, &[Int4, Int4], $result, $wait),
        )*];
    };
}

const fn lock(shared: bool, of_transaction: bool, tries: bool) -> Wait {
    Wait::Lock { shared, of_transaction, tries }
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
    "pg_advisory_unlock" Bool Wait::Unlock { shared: false };
    "pg_advisory_unlock_shared" Bool Wait::Unlock { shared: true };
}

static OTHERS: &[Builtin] = &[
    waits("pg_advisory_unlock_all", &[], Void, Wait::UnlockAll),
    waits("pg_sleep", &[Float8], Void, Wait::Sleep),
    waits("pg_sleep_for", &[Interval], Void, Wait::Sleep),
    waits("pg_sleep_until", &[TimestampTz], Void, Wait::Sleep),
    waits("pg_export_snapshot", &[], Text, Wait::Snapshot),
    waits("pg_blocking_pids", &[Int4], Int4Array, Wait::Blockers),
    waits("pg_cancel_backend", &[Int4], Bool, Wait::Signal { terminates: false }),
    waits("pg_terminate_backend", &[Int4], Bool, Wait::Signal { terminates: true }),
    waits("pg_terminate_backend", &[Int4, Int8], Bool, Wait::Signal { terminates: true }),
    waits("pg_isolation_test_session_is_blocked", &[Int4, Int4Array], Bool, Wait::IsBlocked),
];

pub(super) static LISTS: &[&[Builtin]] = &[LOCKS, OTHERS];
