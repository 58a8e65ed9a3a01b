//! SQL functions for logical replication: publications, replica identity, replication slots and the
//! current LSN. Those for slots and the LSN are only declared here, and the session runs them.

use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::{oid, text};
use cairn_sql_expr::func::table::Rows;
use cairn_sql_expr::func::{AsyncOp, Body, Builtin, ReplicationOp, TableFunction};
use cairn_sql_types::builtin::{Bool, Int2Vector, Name, PgLsn, PgNodeTree, Regclass, Text, Void};
use cairn_sql_types::{Datum, Result, TypeKind};

use super::catalog::catalog_source;
use crate::pg_catalog::pg_publication::{column_list, row_filter};

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

static FUNCTIONS: &[Builtin] = &[
    // Writes are synced before they become visible, so the three positions are the same.
    blocking("pg_current_wal_lsn", &[], PgLsn, ReplicationOp::CurrentLsn),
    blocking("pg_current_wal_insert_lsn", &[], PgLsn, ReplicationOp::CurrentLsn),
    blocking("pg_current_wal_flush_lsn", &[], PgLsn, ReplicationOp::CurrentLsn),
    blocking("pg_drop_replication_slot", &[Name], Void, ReplicationOp::DropSlot),
    Builtin::new("pg_get_replica_identity_index", &[Regclass], Regclass, Body::Context(identity_index))
        .stable(),
];

pub(super) static SETS: &[TableFunction] = &[
    TableFunction::new(
        "pg_get_publication_tables",
        &[Text],
        &[("relid", TypeKind::Oid), ("attrs", Int2Vector), ("qual", PgNodeTree)],
        publication_tables,
    ),
    create_slot(&[Name, Name]),
    create_slot(&[Name, Name, Bool]),
    create_slot(&[Name, Name, Bool, Bool]),
    TableFunction::new(
        "pg_replication_slot_advance",
        &[Name, PgLsn],
        &[("slot_name", Name), ("end_lsn", PgLsn)],
        slot_row,
    )
    .preceded_by(AsyncOp::Replication(ReplicationOp::AdvanceSlot)),
];

const fn blocking(
    name: &'static str,
    args: &'static [TypeKind],
    result: TypeKind,
    op: ReplicationOp,
) -> Builtin {
    Builtin::new(name, args, result, Body::Async(AsyncOp::Replication(op))).volatile()
}

const fn create_slot(args: &'static [TypeKind]) -> TableFunction {
    TableFunction::new(
        "pg_create_logical_replication_slot",
        args,
        &[("slot_name", Name), ("lsn", PgLsn)],
        slot_row,
    )
    .preceded_by(AsyncOp::Replication(ReplicationOp::CreateSlot))
}

/// Returns the slot's name, and the position that the session has appended to the arguments.
fn slot_row(_: &EvalContext, args: &[Datum]) -> Result<Rows> {
    Ok(Box::new(std::iter::once(Ok(vec![args[0].clone(), args[args.len() - 1].clone()]))))
}

fn identity_index(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let table = catalog_source(context)?.relation(oid(&args[0]));
    Ok(table.and_then(|table| Some(Datum::Oid(table.replica_identity_index()?.id))).unwrap_or(Datum::Null))
}

fn publication_tables(context: &EvalContext, args: &[Datum]) -> Result<Rows> {
    let catalog = catalog_source(context)?.reader().map(|view| view.catalog).unwrap_or_default();
    let mut rows = Vec::new();
    for found in catalog.publication(text(&args[0]))?.targets(&catalog) {
        let table = found.target;
        rows.push(Ok(vec![
            Datum::Oid(table.id),
            column_list(table, found.columns),
            row_filter(found.filter),
        ]));
    }
    Ok(Box::new(rows.into_iter()))
}
