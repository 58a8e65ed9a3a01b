//! CREATE SCHEMA with nested schema elements.

use cairn_kv::boxed;
use cairn_sql_parser::ast::{CreateSchema, RoleName, Statement};
use cairn_sql_planner::plan::Utility;
use cairn_sql_types::keyword::quote_identifier;

use super::ddl::run_ddl;
use crate::session::prepared::portal::utility_of;
use crate::session::{ResultSink, Session};
use crate::{Result, SqlError, SqlState};

/// Creates a schema and then its elements. The elements are created as the schema's owner, with
/// the new schema first in the search path.
#[boxed]
pub(crate) async fn create_schema(
    session: &mut Session,
    utility: &Utility,
    new: &CreateSchema,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let tag = run_ddl(session, utility, sink).await?;
    if new.elements.is_empty() {
        return Ok(tag);
    }
    let view = session.derived().view.clone();
    let name = match (&new.name, &new.owner) {
        (Some(name), _) | (None, Some(RoleName::Named(name))) => name.name.clone(),
        (None, Some(RoleName::SessionUser)) => view.acting.session.name.clone(),
        (None, Some(RoleName::CurrentUser) | None) => view.acting.current.name.clone(),
    };
    let schema = view.catalog.schema_named(&name).and_then(|schema| view.catalog.get(schema));
    let owner = schema.expect("the schema was just created").owner;
    let saved = session.settings.save();
    let before = session.settings.text("search_path");
    let separator = if before.trim().is_empty() { "" } else { ", " };
    let path = format!("{}{separator}{before}", quote_identifier(&name));
    session.settings.set("search_path", Some(&path), true)?;
    let caller = session.switch_role(owner);
    let created = create_elements(session, &name, &new.elements, sink).await;
    session.restore_role(caller);
    session.settings.restore(&saved);
    created.map(|()| tag)
}

async fn create_elements(
    session: &mut Session,
    schema: &str,
    elements: &[Statement],
    sink: &mut dyn ResultSink,
) -> Result<()> {
    let mut elements = elements.to_vec();
    elements.iter_mut().try_for_each(|element| qualify_element(element, schema))?;
    elements.sort_by_key(creation_order);
    for element in &elements {
        let compiled = session.compile_statement(element, &[], None).await?;
        let utility = utility_of(&compiled).expect("no element is a query");
        run_ddl(session, utility, sink).await?;
    }
    Ok(())
}

/// Returns the sort key for creating elements, which may depend on one another.
fn creation_order(element: &Statement) -> u8 {
    match element {
        Statement::CreateSequence(_) => 0,
        Statement::CreateTable(_) => 1,
        Statement::CreateView(_) => 2,
        Statement::CreateIndex(_) => 3,
        Statement::CreateTrigger(_) => 4,
        _ => 5,
    }
}

/// Qualifies an element with the new schema. Fails if it names a different one.
fn qualify_element(element: &mut Statement, schema: &str) -> Result<()> {
    let name = match element {
        Statement::CreateSequence(new) => &mut new.name,
        Statement::CreateTable(new) => &mut new.name,
        Statement::CreateView(new) => &mut new.name,
        Statement::CreateIndex(new) => &mut new.table,
        Statement::CreateTrigger(new) => &mut new.table,
        _ => return Ok(()),
    };
    match name.schema.replace(schema.to_owned()) {
        Some(other) if other != schema => {
            let message = format!(
                "CREATE specifies a schema ({other}) different from the one being created ({schema})"
            );
            Err(SqlError::new(SqlState(*b"42P15"), message))
        }
        _ => Ok(()),
    }
}
