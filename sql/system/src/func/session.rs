//! Session and server information functions, configuration functions, sequence functions and the
//! `to_reg*` lookups.

use cairn_sql_catalog::session::CatalogSession;
use cairn_sql_catalog::settings;
use cairn_sql_expr::func::args::*;
use cairn_sql_expr::func::{AsyncOp, Body, Builtin, TableFunction};
use cairn_sql_expr::{ConnectionInfo, EvalContext};
use cairn_sql_types::builtin::{
    Bool, Float8, Inet, Int4, Int8, Name, NameArray, PgLsn, Text, TimestampTz, Void, Xid8,
};
use cairn_sql_types::packed64::from_unsigned;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, Type, TypeKind, parse_text};

use super::catalog::catalog_source;
use crate::pg_catalog::pg_settings;

/// The result of `version()`. It starts like that of PostgreSQL 18, because clients parse the
/// prefix.
pub const VERSION: &str = concat!("PostgreSQL 18.0 (Cairn ", env!("CARGO_PKG_VERSION"), ")");

fn current_schemas(c: &EvalContext, implicit: bool) -> Datum {
    let mut names = c.session.search_path();
    if implicit && !names.iter().any(|n| n == "pg_catalog") {
        names.insert(0, "pg_catalog".into());
    }
    Datum::array(Name, names.into_iter().map(Datum::text).collect())
}

/// Returns a property of the client connection, or NULL if the session has none.
fn connection_property(c: &EvalContext, property: fn(&ConnectionInfo) -> Datum) -> Result<Datum> {
    Ok(c.session.connection().map_or(Datum::Null, |connection| property(&connection)))
}

/// Returns a text argument, treating NULL as the empty string.
fn text_or_empty(argument: &Datum) -> &str {
    if argument.is_null() { "" } else { text(argument) }
}

/// Returns the start time of this node.
fn node_start_time(c: &EvalContext) -> Datum {
    Datum::Timestamp(c.session.node_start_micros() as i64 - cairn_sql_types::datetime::EPOCH_UNIX_MICROS)
}

/// Returns whether the node is read-only, which it reports as `in_hot_standby`.
fn is_in_recovery(c: &EvalContext) -> bool {
    c.session.setting("in_hot_standby").as_deref() == Some("on")
}

/// Returns `value` if the node is read-only. Such a node has applied its whole log.
fn during_recovery(c: &EvalContext, value: Datum) -> Result<Datum> {
    if is_in_recovery(c) {
        return Ok(value);
    }
    Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, "recovery is not in progress")
        .hint("Recovery control functions can only be executed during recovery."))
}

fn current_setting(c: &EvalContext, name: &str, missing_ok: bool) -> Result<Datum> {
    match c.session.setting(name) {
        Some(value) => Ok(Datum::text(value)),
        None if missing_ok => Ok(Datum::Null),
        None => Err(settings::unknown_setting(name)),
    }
}

/// Implements `to_regclass` and related functions. Returns NULL if the name is unknown,
/// ambiguous or malformed.
fn lookup_object(c: &EvalContext, name: &str, kind: TypeKind) -> Result<Datum> {
    const MISSING: [SqlState; 6] = [
        SqlState::INVALID_NAME,
        SqlState::UNDEFINED_TABLE,
        SqlState::UNDEFINED_OBJECT,
        SqlState::UNDEFINED_FUNCTION,
        SqlState::AMBIGUOUS_FUNCTION,
        SqlState::INVALID_SCHEMA_NAME,
    ];
    match parse_text(name, Type::new(kind), &c.text) {
        Err(error) if MISSING.contains(&error.state()) => Ok(Datum::Null),
        found => found,
    }
}

macro_rules! to {
    ($name:literal $kind:ident) => {
        Builtin::new(
            $name,
            &[Text],
            TypeKind::$kind,
            Body::Context(|c, a| lookup_object(c, text(&a[0]), TypeKind::$kind)),
        )
        .stable()
    };
}

/// Returns the query text that the session is executing.
fn current_query(c: &EvalContext) -> Datum {
    let pid = c.session.backend_pid();
    let sessions = c.session.catalog().map_or_else(Vec::new, |source| source.sessions());
    let current = sessions.into_iter().find(|session| session.pid == pid);
    current.map_or(Datum::Null, |session| Datum::text(session.query))
}

fn current_xid(c: &EvalContext) -> u64 {
    c.session.assign_xid();
    c.full_xid()
}

pub(super) static ASSIGNED_XID: &[Builtin] = &[
    Builtin::new("pg_current_xact_id_if_assigned", &[], Xid8, Body::Async(AsyncOp::AssignedXid)).stable(),
    Builtin::new("txid_current_if_assigned", &[], Int8, Body::Async(AsyncOp::AssignedXid)).stable(),
];

static FUNCTIONS: &[Builtin] = &[
    Builtin::new("current_user", &[], Name, Body::Context(|c, _| Ok(Datum::text(c.session.current_user()))))
        .of_session()
        .infallible(),
    Builtin::new("user", &[], Name, Body::Context(|c, _| Ok(Datum::text(c.session.current_user()))))
        .of_session(),
    Builtin::new("current_role", &[], Name, Body::Context(|c, _| Ok(Datum::text(c.session.current_user()))))
        .of_session(),
    Builtin::new("session_user", &[], Name, Body::Context(|c, _| Ok(Datum::text(c.session.session_user()))))
        .of_session(),
    Builtin::new(
        "system_user",
        &[],
        Text,
        Body::Context(|c, _| {
            Ok(c.session
                .connection()
                .and_then(|own| own.system_user.clone())
                .map_or(Datum::Null, Datum::text))
        }),
    )
    .of_session(),
    Builtin::new("current_database", &[], Name, Body::Context(|c, _| Ok(Datum::text(c.session.database()))))
        .stable(),
    Builtin::new("current_catalog", &[], Name, Body::Context(|c, _| Ok(Datum::text(c.session.database()))))
        .stable(),
    Builtin::new(
        "current_schema",
        &[],
        Name,
        Body::Context(|c, _| Ok(c.session.search_path().into_iter().next().map_or(Datum::Null, Datum::text))),
    )
    .of_session(),
    Builtin::new(
        "current_schemas",
        &[Bool],
        NameArray,
        Body::Context(|c, a| Ok(current_schemas(c, boolean(&a[0])))),
    )
    .of_session(),
    Builtin::new("version", &[], Text, Body::Plain(|_| Ok(Datum::text(VERSION)))).stable(),
    Builtin::new(
        "pg_trigger_depth",
        &[],
        Int4,
        Body::Context(|c, _| Ok(Datum::Int4(c.session.trigger_depth()))),
    )
    .stable(),
    Builtin::new("pg_backend_pid", &[], Int4, Body::Context(|c, _| Ok(Datum::Int4(c.session.backend_pid()))))
        .of_session(),
    Builtin::new(
        "pg_reload_conf",
        &[],
        Bool,
        Body::Context(|c, _| c.session.reload().map(|()| Datum::Bool(true))),
    )
    .volatile(),
    Builtin::new(
        "inet_client_addr",
        &[],
        Inet,
        Body::Context(|c, _| connection_property(c, |connection| Datum::Inet(connection.client.0))),
    )
    .of_session(),
    Builtin::new(
        "inet_client_port",
        &[],
        Int4,
        Body::Context(|c, _| connection_property(c, |connection| Datum::Int4(connection.client.1.into()))),
    )
    .of_session(),
    Builtin::new(
        "inet_server_addr",
        &[],
        Inet,
        Body::Context(|c, _| connection_property(c, |connection| Datum::Inet(connection.server.0))),
    )
    .of_session(),
    Builtin::new(
        "inet_server_port",
        &[],
        Int4,
        Body::Context(|c, _| connection_property(c, |connection| Datum::Int4(connection.server.1.into()))),
    )
    .of_session(),
    Builtin::new(
        "current_setting",
        &[Text],
        Text,
        Body::Context(|c, a| current_setting(c, text(&a[0]), false)),
    )
    .of_session(),
    Builtin::new(
        "current_setting",
        &[Text, Bool],
        Text,
        Body::Context(|c, a| current_setting(c, text(&a[0]), boolean(&a[1]))),
    )
    .of_session(),
    Builtin::new(
        "set_config",
        &[Text, Text, Bool],
        Text,
        Body::Context(|c, a| {
            if a[0].is_null() {
                return Err(SqlError::new(SqlState(*b"22004"), "SET requires parameter name"));
            }
            let value = (!a[1].is_null()).then(|| text(&a[1]));
            let local = !a[2].is_null() && boolean(&a[2]);
            c.session.set_setting(text(&a[0]), value, local).map(Datum::text)
        }),
    )
    .volatile()
    .non_strict(),
    Builtin::new(
        "pg_notify",
        &[Text, Text],
        Void,
        Body::Context(|c, a| {
            c.session.notify(text_or_empty(&a[0]), text_or_empty(&a[1])).map(|()| Datum::text(""))
        }),
    )
    .volatile()
    .non_strict(),
    Builtin::new(
        "pg_notification_queue_usage",
        &[],
        Float8,
        Body::Context(|c, _| Ok(Datum::Float8(c.session.notification_queue_usage()))),
    )
    .volatile(),
    Builtin::new(
        "cairn_cluster_version",
        &[],
        Int4,
        Body::Context(|c, _| Ok(Datum::Int4(c.session.cluster_version()? as i32))),
    )
    .volatile(),
    // Reported as the node's start time, when its configuration is first read.
    Builtin::new("pg_conf_load_time", &[], TimestampTz, Body::Context(|c, _| Ok(node_start_time(c))))
        .stable(),
    Builtin::new("pg_postmaster_start_time", &[], TimestampTz, Body::Context(|c, _| Ok(node_start_time(c))))
        .stable(),
    // Statistics are read afresh on every access, so there is no snapshot to clear.
    Builtin::new("pg_stat_clear_snapshot", &[], Void, Body::Plain(|_| Ok(Datum::text("")))).volatile(),
    Builtin::new("pg_is_in_recovery", &[], Bool, Body::Context(|c, _| Ok(Datum::Bool(is_in_recovery(c)))))
        .stable(),
    Builtin::new(
        "pg_is_wal_replay_paused",
        &[],
        Bool,
        Body::Context(|c, _| during_recovery(c, Datum::Bool(false))),
    )
    .volatile(),
    Builtin::new(
        "pg_get_wal_replay_pause_state",
        &[],
        Text,
        Body::Context(|c, _| during_recovery(c, Datum::text("not paused"))),
    )
    .volatile(),
    Builtin::new(
        "pg_sequence_last_value",
        &[TypeKind::Regclass],
        Int8,
        Body::Async(AsyncOp::SequenceLastValue),
    )
    .volatile(),
    // No node is a standby that replays another node's WAL.
    Builtin::new("pg_last_wal_receive_lsn", &[], PgLsn, Body::Plain(|_| Ok(Datum::Null))).volatile(),
    Builtin::new("pg_last_wal_replay_lsn", &[], PgLsn, Body::Plain(|_| Ok(Datum::Null))).volatile(),
    Builtin::new("pg_last_xact_replay_timestamp", &[], TimestampTz, Body::Plain(|_| Ok(Datum::Null)))
        .volatile(),
    Builtin::new(
        "pg_current_xact_id",
        &[],
        Xid8,
        Body::Context(|c, _| Ok(Datum::Int8(from_unsigned(current_xid(c))))),
    )
    .stable(),
    Builtin::new("txid_current", &[], Int8, Body::Context(|c, _| Ok(Datum::Int8(current_xid(c) as i64))))
        .stable(),
    Builtin::new(
        "pg_client_encoding",
        &[],
        Name,
        Body::Context(|c, _| current_setting(c, "client_encoding", false)),
    )
    .stable(),
    to!("to_regclass" Regclass),
    to!("to_regtype" Regtype),
    to!("to_regproc" Regproc),
    to!("to_regprocedure" Regprocedure),
    to!("to_regoper" Regoper),
    to!("to_regoperator" Regoperator),
    to!("to_regnamespace" Regnamespace),
    to!("to_regrole" Regrole),
    Builtin::new("current_query", &[], Text, Body::Context(|c, _| Ok(current_query(c))))
        .volatile()
        .non_strict(),
    Builtin::new("pg_jit_available", &[], Bool, Body::Plain(|_| Ok(Datum::Bool(false)))).volatile(),
];

macro_rules! reset {
    ($($args:expr),*) => {
        static RESETS: &[Builtin] = &[$(
            Builtin::new("pg_stat_statements_reset", &$args, Void, Body::Context(reset_statements)).volatile(),
        )*];
    };
}

// PostgreSQL has a single function with default arguments.
reset!([], [TypeKind::Oid], [TypeKind::Oid, TypeKind::Oid], [TypeKind::Oid, TypeKind::Oid, Int8]);

fn reset_statements(c: &EvalContext, a: &[Datum]) -> Result<Datum> {
    let [role, database] = [0, 1].map(|i| a.get(i).map_or(0, oid));
    c.session.reset_statement_stats(role, database, a.get(2).map_or(0, int8))?;
    Ok(Datum::text(""))
}

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS, RESETS];

pub(super) static SETS: &[TableFunction] = &[
    TableFunction::new("pg_show_all_settings", &[], pg_settings::VIEW.columns, |c, _| {
        Ok(Box::new(pg_settings::rows(&*catalog_source(c)?).into_iter().map(Ok)))
    }),
    TableFunction::blocking(
        "pg_get_sequence_data",
        &[TypeKind::Regclass],
        &[("last_value", Int8), ("is_called", Bool)],
        AsyncOp::SequenceData,
    ),
];
