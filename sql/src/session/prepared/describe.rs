//! The Describe message: reports the parameter types and result columns of a statement or portal.

use std::sync::Arc;

use cairn_sql_catalog::settings::Settings;
use cairn_sql_exec::copy::Format;
use cairn_sql_parser::ast::{ExplainFormat, ExplainOptions};
use cairn_sql_planner::plan::{OutputColumn, PlannedStatement, Utility};
use cairn_sql_types::{Type, TypeKind};

use super::plan_cache::Compiled;
use crate::Result;
use crate::session::commands::execute::resolve_execute;
use crate::session::{ResultSink, Session};

/// Builds a text column for the output of a utility statement.
pub fn text_column(name: &str) -> OutputColumn {
    OutputColumn { name: name.to_owned(), ty: Type::new(TypeKind::Text), source: (0, 0) }
}

/// Builds the output column of EXPLAIN.
pub fn plan_column(options: ExplainOptions) -> OutputColumn {
    let kind = match options.document {
        Some(ExplainFormat::Json) => TypeKind::Json,
        Some(ExplainFormat::Xml) => TypeKind::Xml,
        _ => TypeKind::Text,
    };
    OutputColumn { ty: Type::new(kind), ..text_column("QUERY PLAN") }
}

impl Session {
    /// Returns the result columns of a utility statement, or `None` if it returns no rows.
    async fn utility_columns(&mut self, utility: &Utility) -> Result<Option<Vec<OutputColumn>>> {
        Ok(match utility {
            Utility::Show(Some(name)) => Some(vec![text_column(Settings::canonical_name(name))]),
            Utility::Show(None) => Some(["name", "setting", "description"].map(text_column).to_vec()),
            Utility::ShowRanges(_) => Some(crate::session::commands::ranges::columns()),
            Utility::Job(statement) => crate::session::commands::job::columns(statement),
            Utility::Explain { options, .. } => Some(vec![plan_column(*options)]),
            Utility::Fetch(fetch) if !fetch.is_move => {
                self.cursors.columns(&fetch.cursor.name).map(|(columns, _)| columns.to_vec())
            }
            Utility::Call { columns, .. } if !columns.is_empty() => Some(columns.clone()),
            // An unknown statement is described as returning no rows; executing it reports the
            // error.
            Utility::Execute(execute) if self.statements.contains(&execute.name.name) => {
                let (_, compiled) = resolve_execute(self, execute).await?;
                match &compiled.planned {
                    PlannedStatement::Query(plan) if plan.returns_rows => Some(plan.columns.clone()),
                    _ => None,
                }
            }
            _ => None,
        })
    }

    /// Sends a statement's RowDescription, or NoData.
    pub(crate) async fn describe_columns(
        &mut self,
        compiled: &Option<Arc<Compiled>>,
        formats: &[Format],
        sink: &mut dyn ResultSink,
    ) -> Result<()> {
        match compiled.as_ref().map(|c| &c.planned) {
            // Avoid copying the columns: clients may send Describe for every execution.
            Some(PlannedStatement::Query(plan)) if plan.returns_rows => {
                sink.row_description(&plan.columns, formats)
            }
            Some(PlannedStatement::Utility(utility)) => match self.utility_columns(utility).await? {
                Some(columns) => sink.row_description(&columns, formats),
                None => sink.no_data(),
            },
            _ => sink.no_data(),
        }
        Ok(())
    }

    pub(crate) async fn describe_prepared(&mut self, name: &str, sink: &mut dyn ResultSink) -> Result<()> {
        let mut prepared = self.statements.get(name).ok_or_else(|| super::portal::no_statement(name))?;
        if let Some(statement) = &prepared.statement {
            self.check_not_failed(statement)?;
        }
        let compiled = self.compile_prepared(&prepared).await;
        let compiled = match compiled {
            Err(error) if prepared.inferred.may_change() => self.reinfer_types(&mut prepared, error).await?,
            compiled => compiled?,
        };
        prepared.inferred.mark_described();
        sink.parameter_description(compiled.as_ref().map_or(&[][..], |c| c.parameter_types()));
        self.describe_columns(&compiled, &[], sink).await
    }
}
