//! Query strings of the simple protocol: several statements are one transaction, unless BEGIN or
//! COMMIT are among them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::portal::Prepared;
use super::replay::{Act, Item};
use super::run::Fetch;
use super::{Outcome, ResultSink, Session, Work};
use crate::Result;
use crate::ast::Statement;
use crate::parse::Parsed;
use crate::plan::Planned;

/// A query string that is being run.
#[derive(Default)]
pub struct Batch {
    /// All of it.
    pub text: Arc<str>,
    /// It has more than one statement.
    pub is_several: bool,
    /// Statements to come, with their places in the string.
    pending: VecDeque<(Arc<Statement>, Range<usize>)>,
}

impl Batch {
    /// A string to run.
    pub fn new(text: &str, parsed: Vec<Parsed>) -> Batch {
        let pending: VecDeque<_> = parsed.into_iter().map(|p| (Arc::new(p.statement), p.text)).collect();
        Batch { text: text.into(), is_several: pending.len() > 1, pending }
    }

    /// Whether no statement is to come.
    pub fn is_done(&self) -> bool {
        self.pending.is_empty()
    }
}

impl Session {
    /// Runs the query string, or what is left of it.
    pub(super) async fn run_batch(&mut self, sink: &mut dyn ResultSink) -> Result<Outcome> {
        self.note_query(self.batch.text.clone());
        while let Some((statement, text)) = self.batch.pending.pop_front() {
            if self.batch.is_several {
                self.ensure_transaction();
                self.txn.as_mut().expect("just opened").shared = true;
                sink.time_limit(self.statement_timeout());
            }
            let item = Item { statement, text: self.batch.text[text].into() };
            self.begin_step(Some(Act::Item(item.clone())));
            let start = sink.mark();
            let outcome = self.run_simple(&item, self.batch.is_done(), sink).await;
            if self.end_step(outcome, start, sink).await? == Outcome::CopyIn {
                return Ok(Outcome::CopyIn);
            }
        }
        if self.txn.as_ref().is_some_and(|t| !t.explicit) {
            self.commit_and_answer().await?;
        }
        Ok(Outcome::Done)
    }

    /// Runs a statement of a query string. `last`: an implicit transaction ends with it.
    pub(super) async fn run_simple(
        &mut self,
        item: &Item,
        last: bool,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        let Item { statement, text } = item.clone();
        self.tell_encoding(sink);
        self.check_not_failed(&statement)?;
        self.enter_named_past(&statement).await?;
        let compiled = self.compile_statement(&statement, &[], None).await?;
        if matches!(compiled.planned, Planned::Utility(_)) {
            let (compiled, params, formats) = (Some(compiled), Arc::new([]), Arc::new([]));
            let work = Work { is_simple: true, statement, text, compiled, params, formats };
            return self.run_utility(work, sink, last).await;
        }
        let prepared = Prepared {
            statement: Some(statement),
            text,
            written: None,
            given: Vec::new(),
            types: Vec::new(),
            inferred: Default::default(),
            columns: None,
            compiled: Default::default(),
            origin: None,
        };
        let (tag, _) = self.run_query(&compiled, &prepared, Arc::new([]), Fetch::ALL, sink).await?;
        // The commit comes before the statement is called complete.
        if last && self.txn.as_ref().is_some_and(|t| !t.explicit) {
            self.commit_and_answer().await?;
            self.tell_notices(sink);
        }
        sink.complete(&tag.unwrap_or_default());
        Ok(Outcome::Done)
    }
}
