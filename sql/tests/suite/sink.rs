//! A [`ResultSink`] that collects a session's output for tests to inspect.

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql::session::{ResultSink, Severity};
use cairn_sql::{Result, SqlError};
use cairn_sql_exec::copy::Format;
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_types::{Datum, TextContext, Type, text_of};

/// Collects rows, notifications, notices and the last command tag.
#[derive(Default)]
pub struct TestSink<R> {
    pub rows: Vec<R>,
    pub tag: String,
    /// Payloads of notifications.
    pub notifications: Vec<String>,
    /// Messages of notices and warnings.
    pub notices: Vec<String>,
    /// Bodies of CopyData messages.
    pub copy_data: Vec<Vec<u8>>,
    /// The start of the next one.
    pub partial_copy_data: Vec<u8>,
    /// Whether each row counts as sent to the client immediately, after which it cannot be
    /// discarded for a retry.
    streams: bool,
    /// Number of rows sent so far.
    sent_rows: usize,
}

impl TextSink {
    /// Creates a sink that, if `streams` is true, asks to be flushed after each row.
    pub fn with_streaming(streams: bool) -> TextSink {
        TextSink { streams, ..TextSink::default() }
    }
}

/// Collects rows of bigint columns.
pub type BigintSink = TestSink<Vec<i64>>;
/// Collects rows as text, with `|` between columns.
pub type TextSink = TestSink<String>;

/// The representation in which a [`TestSink`] stores a row.
pub trait FromRow: Debug + Send {
    fn from_row(row: &[Datum], columns: &[OutputColumn]) -> Self;
}

impl FromRow for Vec<i64> {
    fn from_row(row: &[Datum], _: &[OutputColumn]) -> Vec<i64> {
        let number = |datum: &Datum| match datum {
            Datum::Int8(number) => *number,
            other => panic!("{other:?} is not a bigint"),
        };
        row.iter().map(number).collect()
    }
}

impl FromRow for String {
    fn from_row(row: &[Datum], columns: &[OutputColumn]) -> String {
        let context = TextContext::default();
        let text = |(value, column): (&Datum, &OutputColumn)| {
            text_of(value, column.ty, &context).map_or("NULL".into(), |text| text.to_string())
        };
        row.iter().zip(columns).map(text).collect::<Vec<_>>().join("|")
    }
}

impl<R: FromRow> ResultSink for TestSink<R> {
    fn set_text_context(&mut self, _: &Arc<TextContext>) {}
    fn row_description(&mut self, _: &[OutputColumn], _: &[Format]) {}
    fn no_data(&mut self) {}
    fn parameter_description(&mut self, _: &[Type]) {}
    fn row(&mut self, row: &[Datum], columns: &[OutputColumn], _: &[Format]) {
        self.rows.push(R::from_row(row, columns));
    }
    fn complete(&mut self, tag: &str) {
        self.tag = tag.into();
    }
    fn empty_query(&mut self) {}
    fn suspended(&mut self) {}
    fn notice(&mut self, _: Severity, notice: &SqlError) {
        self.notices.push(notice.message().to_string());
    }
    fn parameter_status(&mut self, _: &str, _: &str) {}
    fn notification(&mut self, _: i32, _: &str, payload: &str) {
        self.notifications.push(payload.into());
    }
    fn copy_out(&mut self, _: usize, _: Format) {}
    fn copy_data(&mut self, data: &[u8]) {
        self.copy_data.push(data.to_vec());
    }
    fn copy_data_part(&mut self, data: &[u8], remaining: usize) {
        self.partial_copy_data.extend(data);
        self.copy_data.extend((remaining == 0).then(|| std::mem::take(&mut self.partial_copy_data)));
    }
    fn copy_done(&mut self) {}
    fn copy_in(&mut self, _: usize, _: Format) {}
    fn mark(&self) -> usize {
        self.rows.len()
    }
    fn rewind(&mut self, mark: usize) -> bool {
        if mark < self.sent_rows {
            return false;
        }
        self.rows.truncate(mark);
        self.tag.clear();
        true
    }
    fn output_since(&self, mark: usize) -> Option<Cow<'_, [u8]>> {
        Some(Cow::Owned(format!("{:?} {}", &self.rows[mark..], self.tag).into_bytes()))
    }
    fn is_full(&self) -> bool {
        self.streams
    }
    fn flush(&mut self) -> BoxFuture<'_, Result<()>> {
        if self.streams {
            self.sent_rows = self.rows.len();
        }
        Box::pin(async { Ok(()) })
    }
}
