//! SQL functions for logical replication: publications, replica identity, replication slots and the
//! current LSN. Those for slots and the LSN are only declared here, and the session runs them.

use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::{array, oid};
use cairn_sql_expr::func::table::Rows;
use cairn_sql_expr::func::{AsyncOp, Body, Builtin, ReplicationOp, TableFunction};
use cairn_sql_types::builtin::{Bool, Int2Vector, Name, PgLsn, PgNodeTree, Regclass, Text, Void};
use cairn_sql_types::{Datum, Result, TypeKind};

use super::catalog::catalog_source;
use crate::pg_catalog::pg_publication::{column_list, published_columns, row_filter};

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

static FUNCTIONS: &[Builtin] = &[
    // Writes are synced before they become visible, so the three positions are the same.
    blocking("pg_current_wal_lsn", &[], PgLsn, ReplicationOp::CurrentLsn),
    blocking("pg_current_wal_insert_lsn", &[], PgLsn, ReplicationOp::CurrentLsn),
    blocking("pg_current_wal_flush_lsn", &[], PgLsn, ReplicationOp::CurrentLsn),
    blocking("pg_drop_replication_slot", &[Name], Void, ReplicationOp::DropSlot),
    emit_message(&[Bool, Text, Text, Bool]),
    emit_message(&[Bool, Text, TypeKind::Bytea, Bool]),
    Builtin::new("pg_get_replica_identity_index", &[Regclass], Regclass, Body::Context(identity_index))
        .stable(),
];

pub(super) static SETS: &[TableFunction] = &[
    TableFunction::new(
        "pg_get_publication_tables",
        &[TypeKind::TextArray],
        &[("pubid", TypeKind::Oid), ("relid", TypeKind::Oid), ("attrs", Int2Vector), ("qual", PgNodeTree)],
        publication_tables,
    )
    .variadic(),
    TableFunction::blocking(
        "pg_create_logical_replication_slot",
        &[Name, Name, Bool, Bool, Bool],
        &[("slot_name", Name), ("lsn", PgLsn)],
        AsyncOp::Replication(ReplicationOp::CreateSlot),
    ),
    TableFunction::blocking(
        "pg_replication_slot_advance",
        &[Name, PgLsn],
        &[("slot_name", Name), ("end_lsn", PgLsn)],
        AsyncOp::Replication(ReplicationOp::AdvanceSlot),
    ),
    read_changes("pg_logical_slot_peek_changes", false, false),
    read_changes("pg_logical_slot_peek_binary_changes", false, true),
    read_changes("pg_logical_slot_get_changes", true, false),
    read_changes("pg_logical_slot_get_binary_changes", true, true),
];

/// The functions that show PostgreSQL's control file.
pub(super) static CONTROL_DATA: &[TableFunction] = &[
    TableFunction::blocking(
        "pg_control_system",
        &[],
        &[
            ("pg_control_version", TypeKind::Int4),
            ("catalog_version_no", TypeKind::Int4),
            ("system_identifier", TypeKind::Int8),
            ("pg_control_last_modified", TypeKind::TimestampTz),
        ],
        AsyncOp::Replication(ReplicationOp::ControlSystem),
    ),
    TableFunction::blocking(
        "pg_control_checkpoint",
        &[],
        &[
            ("checkpoint_lsn", PgLsn),
            ("redo_lsn", PgLsn),
            ("redo_wal_file", Text),
            ("timeline_id", TypeKind::Int4),
            ("prev_timeline_id", TypeKind::Int4),
            ("full_page_writes", Bool),
            ("next_xid", Text),
            ("next_oid", TypeKind::Oid),
            ("next_multixact_id", TypeKind::Xid),
            ("next_multi_offset", TypeKind::Xid),
            ("oldest_xid", TypeKind::Xid),
            ("oldest_xid_dbid", TypeKind::Oid),
            ("oldest_active_xid", TypeKind::Xid),
            ("oldest_multi_xid", TypeKind::Xid),
            ("oldest_multi_dbid", TypeKind::Oid),
            ("oldest_commit_ts_xid", TypeKind::Xid),
            ("newest_commit_ts_xid", TypeKind::Xid),
            ("checkpoint_time", TypeKind::TimestampTz),
        ],
        AsyncOp::Replication(ReplicationOp::ControlCheckpoint),
    ),
];

/// Every commit is durable, so the last argument, `flush`, makes no difference.
const fn emit_message(args: &'static [TypeKind]) -> Builtin {
    Builtin::new("pg_logical_emit_message", args, PgLsn, Body::Async(AsyncOp::EmitMessage)).volatile()
}

const fn blocking(
    name: &'static str,
    args: &'static [TypeKind],
    result: TypeKind,
    op: ReplicationOp,
) -> Builtin {
    Builtin::new(name, args, result, Body::Async(AsyncOp::Replication(op))).volatile()
}

const fn read_changes(name: &'static str, consumes: bool, is_binary: bool) -> TableFunction {
    let columns: &[(&str, TypeKind)] = match is_binary {
        true => &[("lsn", PgLsn), ("xid", TypeKind::Xid), ("data", TypeKind::Bytea)],
        false => &[("lsn", PgLsn), ("xid", TypeKind::Xid), ("data", Text)],
    };
    let op = AsyncOp::Replication(ReplicationOp::ReadChanges { consumes, is_binary });
    TableFunction::blocking(name, &[Name, PgLsn, TypeKind::Int4, TypeKind::TextArray], columns, op).variadic()
}

fn identity_index(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let table = catalog_source(context)?.relation(oid(&args[0]));
    Ok(table.and_then(|table| Some(Datum::Oid(table.replica_identity_index()?.id))).unwrap_or(Datum::Null))
}

fn publication_tables(context: &EvalContext, args: &[Datum]) -> Result<Rows> {
    let catalog = catalog_source(context)?.reader().map(|view| view.catalog).unwrap_or_default();
    let (mut all, mut is_via_root) = (Vec::new(), false);
    for name in &array(&args[0]).items {
        let publication = catalog.publication(name.as_str().unwrap_or_default())?;
        is_via_root |= publication.via_root;
        all.extend(publication.targets(&catalog).map(|found| (publication.id, found)));
    }
    // A partition is omitted if another publication publishes it through an ancestor.
    let tables: std::collections::BTreeSet<u32> = all.iter().map(|(_, found)| found.target.id).collect();
    let mut rows = Vec::new();
    for (publication, found) in all {
        let table = found.target;
        if is_via_root
            && table.is_partition()
            && catalog.ancestors(table).iter().any(|id| tables.contains(id))
        {
            continue;
        }
        let columns: Vec<i16> = published_columns(table, found.columns).map(|column| column.attnum).collect();
        let (columns, filter) = (column_list(table, &columns), row_filter(found.filter));
        rows.push(Ok(vec![Datum::Oid(publication), Datum::Oid(table.id), columns, filter]));
    }
    Ok(Box::new(rows.into_iter()))
}
