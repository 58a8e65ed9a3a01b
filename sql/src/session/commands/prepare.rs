//! PREPARE and DEALLOCATE.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_parser::ast::{Ident, Statement};
use cairn_sql_types::Type;

use crate::session::prepared::portal::{Prepared, no_statement};
use crate::session::prepared::statements::{PreparedInfo, PreparedStatements};
use crate::session::{Session, StatementToRun};
use crate::{Result, SqlError, SqlState};

/// Executes PREPARE.
pub(super) async fn prepare(
    session: &mut Session,
    name: &Ident,
    types: &[Option<Type>],
    statement: &Statement,
    work: &StatementToRun,
) -> Result<String> {
    if session.statements.contains(&name.name) {
        return Err(SqlError::new(
            SqlState::DUPLICATE_STATEMENT,
            format!("prepared statement \"{}\" already exists", name.name),
        ));
    }
    let sent = if work.is_simple { &session.batch.text } else { &work.text };
    let origin = Some(PreparedInfo::new(sent.clone(), true, session.now()));
    let (statement, text) = (Arc::new(statement.clone()), work.text.clone());
    let mut prepared = session.make_prepared(Some(statement), text, types.to_vec(), origin).await?;
    if session.in_block() {
        lock_prepared(session, &prepared).await?;
        if prepared.inferred.is_unconfirmed() {
            // The lock wait may have spanned a change to the columns that determine the parameter
            // types.
            prepared = Box::pin(session.reprepare(&prepared)).await?;
        }
    }
    // Unlike Parse, PREPARE has refreshed the catalog.
    prepared.inferred.confirm();
    session.statements.put(name.name.clone(), prepared);
    Ok("PREPARE".into())
}

/// Executes DEALLOCATE, or DEALLOCATE ALL if `name` is `None`.
pub(super) fn deallocate(statements: &PreparedStatements, name: Option<&Ident>) -> Result<String> {
    let Some(name) = name else {
        statements.clear();
        return Ok("DEALLOCATE ALL".into());
    };
    if !statements.remove(&name.name) {
        return Err(no_statement(&name.name));
    }
    Ok("DEALLOCATE".into())
}

/// Locks the tables of a statement prepared inside a transaction, so that their definitions
/// cannot change until it ends.
#[boxed]
async fn lock_prepared(session: &mut Session, prepared: &Prepared) -> Result<()> {
    let Some(compiled) = session.compile_prepared(prepared).await? else { return Ok(()) };
    let txn = session.txn.as_deref_mut().filter(|txn| txn.historical_catalog.is_none());
    let (Some(executable), Some(txn)) = (&compiled.query, txn) else { return Ok(()) };
    for (table, strength) in executable.locks(false) {
        txn.has_explicit_locks = true;
        txn.lock_relation(table, strength).await?;
    }
    if prepared.inferred.is_unconfirmed() {
        session.node.refresh_catalog_for(&txn.txn).await?;
    }
    Ok(())
}
