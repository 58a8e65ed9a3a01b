//! Runs the scripts of extensions. Like the statements of a function, those of a script are nested
//! in CREATE or ALTER EXTENSION, and are retried with it.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::oids;
use cairn_sql_ddl::PendingScript;
use cairn_sql_parser::ast::Statement;
use cairn_sql_parser::parse::parse;
use cairn_sql_planner::plan::with_stack;

use super::frame::Frame;
use super::run::{add_statement_context, with_growing_stack};
use crate::session::Session;
use crate::session::commands::constraints::fire_deferred_of_role;
use crate::session::commands::ddl::DdlEnvironment;
use crate::{Result, SqlError, SqlState};

impl Session {
    /// Runs a script for the statement with the tag `command`. Returns the notices to send.
    #[boxed]
    pub(in crate::session) async fn run_extension_script(
        &mut self,
        script: &PendingScript,
        command: &'static str,
    ) -> Result<Vec<SqlError>> {
        // A queued `set_config` of the caller must not override the script's search path.
        self.apply_effects().await?;
        let (node, environment) = (self.node.clone(), DdlEnvironment::new(self));
        let txn = self.txn.as_deref_mut().expect("a schema change runs in a transaction");
        txn.txn.begin_substatement();
        environment.ddl(&node, txn, command).begin_script(script).await?;
        txn.txn.begin_substatement();

        let level = if self.settings.text("client_min_messages") == "error" { "error" } else { "warning" };
        let settings = [
            ("search_path", script.search_path.as_str()),
            ("check_function_bodies", "off"),
            ("client_min_messages", level),
        ];
        let (before, saved) = (self.enter_nested(false)?, self.settings.save());
        let last_portal = self.last_portal;
        let caller = script.switches_to_superuser.then(|| self.switch_role(oids::POSTGRES_ROLE));
        self.effects.lock().extension = Some(script.extension);
        let outcome = self.run_script_statements(script, &settings).await;
        self.effects.lock().extension = None;
        let config_tables = std::mem::take(&mut self.effects.lock().config_tables);
        if let Some(caller) = caller {
            // The caller must not inherit settings or rows that need the superuser's privileges.
            self.restore_role(caller);
            self.settings.restore(&saved);
            self.sync_txn_settings();
            self.cursors.close_after(last_portal);
        }
        settings.iter().for_each(|(name, _)| self.settings.end_override(name, &saved));
        self.leave_nested(before);
        outcome?;

        let environment = DdlEnvironment::new(self);
        let txn = self.txn.as_deref_mut().expect("a script cannot end the transaction");
        txn.txn.begin_substatement();
        let mut ddl = environment.ddl(&node, txn, command);
        ddl.finish_script(config_tables).await?;
        Ok(ddl.notices)
    }

    #[boxed]
    async fn run_script_statements(
        &mut self,
        script: &PendingScript,
        settings: &[(&str, &str)],
    ) -> Result<()> {
        for &(name, value) in settings {
            self.settings.set(name, Some(value), true)?;
        }
        let statements = with_stack(|| parse(&script.sql)).map_err(|mut error| {
            let position = error.fields_mut().position.take();
            add_script_context(error, script, position.unwrap_or(0))
        })?;
        let routine = self.inline_routine("BEGIN END")?;
        let mut frame = self.new_frame(routine, Vec::new(), true);
        for parsed in statements {
            let (start, text) = (parsed.text.start, &script.sql[parsed.text]);
            let outcome =
                with_growing_stack(self.run_script_statement(&mut frame, text, parsed.statement)).await;
            if let Err(mut error) = outcome {
                // Binding the enclosing statement again would not undo the script so far.
                error.fields_mut().stale = false;
                let position = &mut error.fields_mut().position;
                *position =
                    position.and_then(|at| at.checked_sub(start)).filter(|at| text.is_char_boundary(*at));
                return Err(add_script_context(add_statement_context(error, text), script, start));
            }
        }
        // At the commit, these would run as the superuser with the caller's search path.
        if script.switches_to_superuser {
            fire_deferred_of_role(self, oids::POSTGRES_ROLE).await?;
        }
        Ok(())
    }

    #[boxed]
    async fn run_script_statement(
        &mut self,
        frame: &mut Frame,
        text: &str,
        statement: Statement,
    ) -> Result<()> {
        if matches!(
            statement,
            Statement::Begin(_)
                | Statement::Commit { .. }
                | Statement::Rollback { .. }
                | Statement::Savepoint(_)
                | Statement::Release(_)
                | Statement::RollbackTo(_)
        ) {
            let message = "transaction control statements are not allowed within an extension script";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let prepared = self.prepare_dynamic(text, statement, &[])?;
        let (mut rows, _) = self.open_statement(frame, 0, &prepared, Arc::new([]), false).await?;
        while self.next_row(&mut rows).await?.is_some() {}
        Ok(())
    }
}

/// Adds the script's file and the line of the byte `position` to the context of an error.
fn add_script_context(error: SqlError, script: &PendingScript, position: usize) -> SqlError {
    let line = 1 + script.sql.bytes().take(position).filter(|byte| *byte == b'\n').count();
    let inner = error.fields().context.as_ref().map_or_else(String::new, |inner| format!("{inner}\n"));
    error.context(format!("{inner}extension script file \"{}\", near line {line}", script.file_name))
}
