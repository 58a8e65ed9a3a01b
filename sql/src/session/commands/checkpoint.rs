//! CHECKPOINT, which flushes the store of the client's node only.

use cairn_sql_catalog::oids;
use cairn_sql_catalog::role::permission_denied;

use super::context::CommandContext;
use crate::session::run::read_only_error;
use crate::{Result, SqlError, SqlState};

/// Executes CHECKPOINT: flushes the store, so that a restart of this node need not replay the
/// earlier log.
pub(super) async fn checkpoint(cx: &mut CommandContext<'_>) -> Result<String> {
    let view = cx.view().clone();
    let current = &view.acting.current;
    if !current.is_superuser && !cx.current_catalog().roles.inherits(current.id, oids::CHECKPOINT) {
        return Err(permission_denied("permission denied to execute CHECKPOINT command")
            .detail("Only roles with privileges of the \"pg_checkpoint\" role may execute this command."));
    }
    if cx.node().offline_notice().is_some() {
        return Err(read_only_error("CHECKPOINT"));
    }
    let flushed = Box::pin(cx.node().db().store().flush()).await;
    flushed
        .map_err(|error| SqlError::new(SqlState(*b"58030"), format!("could not flush the store: {error}")))?;
    Ok("CHECKPOINT".into())
}
