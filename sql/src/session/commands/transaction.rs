//! BEGIN, COMMIT, ROLLBACK and the savepoint statements. [`crate::session::transaction`] has the
//! state transitions, which routines and retries also use.

use cairn_sql_parser::ast::{Ident, TransactionModes};

use crate::session::{ResultSink, Session, Severity};
use crate::{Result, SqlError, SqlState};

/// Executes BEGIN or START TRANSACTION.
pub(super) async fn begin(
    session: &mut Session,
    modes: &TransactionModes,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    session.begin(modes, sink).await?;
    Ok(if modes.start { "START TRANSACTION".into() } else { "BEGIN".into() })
}

/// Executes COMMIT, which rolls back a failed transaction.
pub(super) async fn commit(session: &mut Session, chain: bool, sink: &mut dyn ResultSink) -> Result<String> {
    let failed = session.txn.as_ref().is_some_and(|t| t.failed);
    end_transaction(session, sink, chain, failed).await?;
    Ok(if failed { "ROLLBACK".into() } else { "COMMIT".into() })
}

/// Executes ROLLBACK.
pub(super) async fn rollback(
    session: &mut Session,
    chain: bool,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    end_transaction(session, sink, chain, true).await?;
    Ok("ROLLBACK".into())
}

/// Executes PREPARE TRANSACTION, which is not supported. As in PostgreSQL, it ends the transaction
/// even if it fails, so clients send no ROLLBACK. It succeeds if there is nothing to prepare.
pub(super) async fn prepare(session: &mut Session, sink: &mut dyn ResultSink) -> Result<String> {
    let has_work =
        session.txn.as_ref().is_some_and(|txn| !txn.failed && (txn.explicit || !txn.is_untouched()));
    end_transaction(session, sink, false, true).await?;
    if has_work { Err(SqlError::unsupported("PREPARE TRANSACTION")) } else { Ok("ROLLBACK".into()) }
}

/// Refuses COMMIT PREPARED or ROLLBACK PREPARED.
pub(super) fn finish_prepared(session: &mut Session, commits: bool) -> Result<String> {
    let command = if commits { "COMMIT PREPARED" } else { "ROLLBACK PREPARED" };
    session.check_not_in_block(command)?;
    Err(SqlError::unsupported(command))
}

/// Executes SAVEPOINT.
pub(super) fn savepoint(session: &mut Session, name: &Ident) -> Result<String> {
    session.explicit_transaction("SAVEPOINT")?;
    session.push_savepoint(&name.name);
    Ok("SAVEPOINT".into())
}

/// Executes RELEASE SAVEPOINT.
pub(super) fn release(session: &mut Session, name: &Ident) -> Result<String> {
    let position = session.explicit_transaction("RELEASE SAVEPOINT")?.find_savepoint(&name.name)?;
    session.release_savepoints_from(position);
    Ok("RELEASE".into())
}

/// Executes ROLLBACK TO SAVEPOINT.
pub(super) async fn rollback_to(session: &mut Session, name: &Ident) -> Result<String> {
    let position = session.explicit_transaction("ROLLBACK TO SAVEPOINT")?.find_savepoint(&name.name)?;
    // The saved statement state may reference schema changes that are being rolled back, and that
    // other sessions wait for.
    session.routines.clear_statement_start();
    session.rollback_to_position(position).await?;
    Ok("ROLLBACK".into())
}

/// Ends the open transaction, and with `chain` begins the next one.
async fn end_transaction(
    session: &mut Session,
    sink: &mut dyn ResultSink,
    chain: bool,
    roll_back: bool,
) -> Result<()> {
    if session.txn.as_ref().is_none_or(|t| !t.explicit) {
        if chain {
            let word = if roll_back { "ROLLBACK" } else { "COMMIT" };
            return Err(SqlError::new(
                SqlState::NO_ACTIVE_TRANSACTION,
                format!("{word} AND CHAIN can only be used in transaction blocks"),
            ));
        }
        let warning = SqlError::new(SqlState::NO_ACTIVE_TRANSACTION, "there is no transaction in progress");
        session.send_notice(Severity::Warning, &warning, sink);
    }
    let modes = session.txn.as_ref().map(|txn| TransactionModes::from(txn.modes));
    if roll_back {
        session.rollback().await;
    } else {
        session.try_commit(session.defers_post_commit && !chain && session.batch.is_done()).await?;
    }
    match modes {
        // AND CHAIN: the next transaction has the same modes.
        Some(modes) if chain => {
            session.begin(&modes, sink).await?;
            // The retry journal has no BEGIN for this transaction, so the session cannot retry it.
            session.journal.disable();
            Ok(())
        }
        _ => Ok(()),
    }
}
