//! SQL-standard routine bodies (`RETURN` and `BEGIN ATOMIC`).
//!
//! As in PostgreSQL, their names are resolved at creation. The caller's search path and temporary
//! objects therefore cannot change what a body does.

use std::sync::Arc;

use cairn_sql_catalog::tree::Definition;
use cairn_sql_expr::ResolvedRoutine;
use cairn_sql_parser::{ast, parse};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Result, StoredDefinition};

use crate::bind::Binder;
use crate::plan::{PlanSettings, with_stack};
use crate::plpgsql::argument_variables;
use crate::plpgsql::sql::{is_return, statement_list};

impl Binder<'_> {
    /// Binds a body and returns its stored tree. Error positions are offsets in `source`.
    pub(crate) fn bind_routine_body(
        &self,
        called: &ResolvedRoutine,
        source: &str,
    ) -> Result<StoredDefinition> {
        let variables = Arc::new(argument_variables(self, called));
        let settings = PlanSettings { values: None, ..self.settings.clone() }.with_variables(Some(variables));
        let (text, mut statements) = (statement_list(source), Vec::new());
        for parsed in parse::parse(&text)? {
            check_allowed(&parsed.statement, &text[parsed.text.clone()])?;
            let mut binder = self.definition_binder(&settings);
            binder.is_outermost = true;
            statements.push(with_stack(|| binder.bind_query_statement(&parsed.statement))?);
            if let Some((index, position)) = binder.param_positions.first() {
                let message = format!("there is no parameter ${}", index + 1);
                return Err(SqlError::new(SqlState::UNDEFINED_PARAMETER, message).at(*position));
            }
        }
        let mut definition = Definition::of_statements(statements);
        definition.is_return = is_return(source);
        Ok(self.store(definition))
    }
}

/// Rejects utility statements, whose names cannot be resolved in advance.
fn check_allowed(statement: &ast::Statement, text: &str) -> Result<()> {
    use ast::Statement::{Delete, Insert, Merge, Query, Update};
    if matches!(statement, Query(_) | Insert(_) | Update(_) | Delete(_) | Merge(_)) {
        return Ok(());
    }
    let mut words: Vec<String> = text.split_whitespace().take(2).map(str::to_uppercase).collect();
    if !words.first().is_some_and(|word| ["CREATE", "ALTER", "DROP"].contains(&word.as_str())) {
        words.truncate(1);
    }
    let message = format!("{} is not yet supported in unquoted SQL function body", words.join(" "));
    Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message))
}
