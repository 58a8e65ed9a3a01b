//! Applies a long run of inserts into one table as a COPY, which locks and writes rows in batches.

use super::target::Target;
use crate::Result;
use crate::replication::pgoutput::{Field, Message};
use crate::session::apply::ApplySession;

/// Number of rows that are inserted one by one, because starting a COPY costs about as much.
const MIN_RUN_ROWS: u64 = 64;

/// The consecutive inserts into one table at the end of the current transaction.
#[derive(Default)]
pub(super) struct InsertRun {
    relation: u32,
    rows: u64,
    line: Vec<u8>,
}

impl InsertRun {
    /// Returns whether a COPY is in progress or has failed.
    pub fn is_copying(&self) -> bool {
        self.rows > MIN_RUN_ROWS
    }

    /// Ends the run, unless `next` continues it. Call it for each message.
    pub async fn end_before(&mut self, session: &mut ApplySession, next: &Message) -> Result<()> {
        if matches!(next, Message::Insert { relation, new } if *relation == self.relation && is_text(new)) {
            return Ok(());
        }
        if self.is_copying() {
            Box::pin(session.copy_done()).await?;
        }
        self.rows = 0;
        Ok(())
    }

    /// Adds a row to the run. Returns false if the caller must insert it.
    pub async fn push(&mut self, session: &mut ApplySession, target: &Target, row: &[Field]) -> Result<bool> {
        (self.relation, self.rows) = (target.relation.oid, self.rows + 1);
        if !self.is_copying() {
            return Ok(false);
        }
        if self.rows == MIN_RUN_ROWS + 1 {
            let columns: Vec<String> =
                target.relation.columns.iter().map(|column| column.name.clone()).collect();
            super::start_copy(session, target.table(), &columns).await?;
        }
        self.line.clear();
        for field in row {
            match field {
                Field::Text(text) => escape(text, &mut self.line),
                _ => self.line.extend_from_slice(b"\\N"),
            }
            self.line.push(b'\t');
        }
        self.line.pop();
        self.line.push(b'\n');
        session.copy_data(&self.line).await.map(|()| true)
    }
}

fn is_text(row: &[Field]) -> bool {
    !row.is_empty() && row.iter().all(|field| matches!(field, Field::Text(_) | Field::Null))
}

/// Appends a value in COPY's text format.
fn escape(mut text: &[u8], out: &mut Vec<u8>) {
    while let Some(at) = text.iter().position(|byte| matches!(byte, b'\\' | b'\t' | b'\n' | b'\r')) {
        out.extend_from_slice(&text[..at]);
        out.extend_from_slice(match text[at] {
            b'\t' => b"\\t",
            b'\n' => b"\\n",
            b'\r' => b"\\r",
            _ => b"\\\\",
        });
        text = &text[at + 1..];
    }
    out.extend_from_slice(text);
}
