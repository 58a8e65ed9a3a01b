//! REINDEX of a schema or database. REINDEX of one table or index is ordinary DDL.

use std::sync::Arc;

use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{TableDesc, oids};
use cairn_sql_parser::ast::{ObjectName, Reindex, ReindexTarget};
use cairn_sql_planner::plan::Utility;
use cairn_sql_types::Oid;

use super::ddl::run_ddl;
use crate::session::{ResultSink, Session};
use crate::{Result, SqlError, SqlState};

/// Executes REINDEX of a schema or database, with one transaction per table.
pub(super) async fn reindex_all(
    session: &mut Session,
    reindex: &Reindex,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let named =
        &if reindex.name.name.is_empty() { &session.database.name } else { &reindex.name.name }.clone();
    let unsupported = |message: &str| Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message.to_owned()));
    let (word, is_schema) = match reindex.target {
        ReindexTarget::Schema => ("SCHEMA", true),
        ReindexTarget::System => ("SYSTEM", false),
        _ => ("DATABASE", false),
    };
    session.check_not_in_block(&format!("REINDEX {word}"))?;
    let is_system = reindex.target == ReindexTarget::System;
    if is_system && reindex.concurrently {
        return unsupported("cannot reindex system catalogs concurrently");
    }
    session.node.refresh_catalog(&session.cancel).await?;
    let (role, catalog) = (session.derived().view.acting.current.id, session.current_catalog());
    let container = match is_schema {
        true => catalog.schema_named(named).ok_or_else(|| {
            let message = format!("schema \"{named}\" does not exist");
            SqlError::new(SqlState::INVALID_SCHEMA_NAME, message)
        })?,
        false if *named != session.database.name => {
            return unsupported("can only reindex the currently open database");
        }
        false => catalog.database,
    };
    let is_owner =
        catalog.get(container).is_none_or(|container| catalog.has_privs_of_role(role, container.owner));
    if !is_owner && !catalog.has_privs_of_role(role, oids::MAINTAIN) {
        let kind = if is_schema { "schema" } else { "database" };
        return Err(permission_denied(format!("must be owner of {kind} {named}")));
    }
    let is_selected = |table: &&Arc<TableDesc>| {
        // System tables have no indexes.
        let is_within = if is_schema { table.schema == container } else { !is_system };
        is_within && table.has_rows() && !table.is_partitioned() && !table.is_temporary()
    };
    let tables: Vec<Oid> = catalog.tables().filter(is_selected).map(|table| table.id).collect();
    for table in tables {
        let catalog = session.current_catalog();
        let Some(table) = catalog.table(table) else { continue };
        let schema = Some(catalog.schema_name(table.schema).to_owned());
        let name = ObjectName { schema, name: table.name.clone(), ..ObjectName::default() };
        let one = Reindex { target: ReindexTarget::Table, name, concurrently: reindex.concurrently };
        match run_ddl(session, &Utility::Reindex(one), sink).await {
            Ok(_) => session.commit().await?,
            // The table was dropped during the wait for its lock.
            Err(error) if error.state() == SqlState::UNDEFINED_TABLE => session.rollback().await,
            Err(error) => return Err(error),
        }
    }
    Ok("REINDEX".into())
}
