//! Execution of simple-protocol query strings. The statements of one string run in one implicit
//! transaction, unless the string contains transaction control such as BEGIN or COMMIT.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use cairn_sql_parser::ast::Statement;
use cairn_sql_parser::parse::ParsedStatement;
use cairn_sql_planner::plan::PlannedStatement;

use super::commands::run_utility;
use super::prepared::portal::Prepared;
use super::retry::{RetryAction, SimpleStatement};
use super::run::FetchOptions;
use super::{Outcome, ResultSink, Session, StatementToRun};
use crate::Result;

/// A query string that is being executed.
#[derive(Default)]
pub struct QueryString {
    /// The whole string.
    pub text: Arc<str>,
    pub is_multi_statement: bool,
    /// The remaining statements, with their byte ranges in `text`.
    pending: VecDeque<(Arc<Statement>, Range<usize>)>,
}

impl QueryString {
    pub fn new(text: &str, parsed: Vec<ParsedStatement>) -> QueryString {
        let pending: VecDeque<_> = parsed.into_iter().map(|p| (Arc::new(p.statement), p.text)).collect();
        QueryString { text: text.into(), is_multi_statement: pending.len() > 1, pending }
    }

    /// Returns whether no statements remain.
    pub fn is_done(&self) -> bool {
        self.pending.is_empty()
    }
}

impl Session {
    /// Runs the remaining statements of the current query string.
    pub(super) async fn run_pending_statements(&mut self, sink: &mut dyn ResultSink) -> Result<Outcome> {
        self.report_active(self.batch.text.clone());
        while let Some((statement, text)) = self.batch.pending.pop_front() {
            if self.batch.is_multi_statement {
                self.ensure_transaction();
                self.txn.as_mut().expect("just opened").shared = true;
                sink.set_statement_timeout(self.statement_timeout());
            }
            let item = SimpleStatement { statement, text: self.batch.text[text].into() };
            self.log_statement(&item.statement, &item.text);
            self.begin_step(Some(RetryAction::Item(item.clone())));
            let start = sink.mark();
            let outcome = self.run_simple(&item, self.batch.is_done(), sink).await;
            if self.end_step(outcome, start, sink).await? == Outcome::CopyIn {
                return Ok(Outcome::CopyIn);
            }
        }
        if self.txn.as_ref().is_some_and(|t| !t.explicit) {
            self.commit_before_response().await?;
        }
        Ok(Outcome::Done)
    }

    /// Runs one statement of a query string. If `last` is set, an implicit transaction commits
    /// after it.
    pub(super) async fn run_simple(
        &mut self,
        item: &SimpleStatement,
        last: bool,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        let SimpleStatement { statement, text } = item.clone();
        self.reported.sync_client_encoding(&self.settings, sink);
        self.check_not_failed(&statement)?;
        self.apply_statement_as_of(&statement).await?;
        let compiled = self.compile_statement(&statement, &[], None).await?;
        if matches!(compiled.planned, PlannedStatement::Utility(_)) {
            let (compiled, params, formats) = (Some(compiled), Arc::new([]), Arc::new([]));
            let work = StatementToRun {
                is_simple: true,
                statement,
                text,
                compiled,
                params,
                formats,
                variables: None,
            };
            return run_utility(self, work, sink, last).await;
        }
        let prepared = Prepared::unnamed(statement, text);
        let fetch = FetchOptions { is_last: last, ..FetchOptions::ALL };
        let (tag, _) = self.run_query(&compiled, &prepared, Arc::new([]), fetch, sink).await?;
        // Commit before sending CommandComplete.
        if last && self.txn.as_ref().is_some_and(|t| !t.explicit) {
            self.commit_before_response().await?;
            self.flush_notices(sink);
        }
        sink.complete(&tag.unwrap_or_default());
        Ok(Outcome::Done)
    }
}
