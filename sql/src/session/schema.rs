//! CREATE SCHEMA with what is made in it.

use super::portal::utility_of;
use super::{ResultSink, Session};
use crate::ast::{CreateSchema, RoleName, Statement};
use crate::plan::Utility;
use crate::types::keyword::quote_identifier;
use crate::{Result, SqlError, SqlState};

impl Session {
    /// Makes a schema, and then what the statement says is in it: as the schema's owner, who finds there what has no schema's name.
    pub(super) async fn create_schema(
        &mut self,
        utility: &Utility,
        new: &CreateSchema,
        sink: &mut dyn ResultSink,
    ) -> Result<String> {
        let tag = self.schema_change(utility, sink).await?;
        if new.elements.is_empty() {
            return Ok(tag);
        }
        let view = self.derived().view.clone();
        let name = match (&new.name, &new.owner) {
            (Some(name), _) | (None, Some(RoleName::Named(name))) => name.name.clone(),
            (None, Some(RoleName::SessionUser)) => view.acting.session.name.clone(),
            (None, Some(RoleName::CurrentUser) | None) => view.acting.current.name.clone(),
        };
        let schema = view.catalog.schema_named(&name).and_then(|schema| view.catalog.get(schema));
        let owner = schema.expect("it was just made").owner;
        let saved = self.settings.save();
        let before = self.settings.text("search_path");
        let between = if before.is_empty() { "" } else { ", " };
        let path = format!("{}{between}{before}", quote_identifier(&name));
        self.settings.set("search_path", Some(&path), true)?;
        let caller = self.act_as(owner);
        let made = self.create_elements(&name, &new.elements, sink).await;
        self.act_again(caller);
        self.settings.restore(&saved);
        made.map(|()| tag)
    }

    async fn create_elements(
        &mut self,
        schema: &str,
        elements: &[Statement],
        sink: &mut dyn ResultSink,
    ) -> Result<()> {
        let mut elements = elements.to_vec();
        elements.iter_mut().try_for_each(|element| place(element, schema))?;
        elements.sort_by_key(turn);
        for element in &elements {
            let compiled = self.compile_statement(element, &[], None).await?;
            let utility = utility_of(&compiled).expect("no element is a query");
            self.schema_change(utility, sink).await?;
        }
        Ok(())
    }
}

/// In which order elements are made, as they may use one another.
fn turn(element: &Statement) -> u8 {
    match element {
        Statement::CreateSequence(_) => 0,
        Statement::CreateTable(_) => 1,
        Statement::CreateView(_) => 2,
        Statement::CreateIndex(_) => 3,
        Statement::CreateTrigger(_) => 4,
        _ => 5,
    }
}

/// Has an element made in the schema. Fails where it says another one.
fn place(element: &mut Statement, schema: &str) -> Result<()> {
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
