//! What a session answers, for tests that look at it.

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;

use cairn_kv::seam::BoxFuture;
use cairn_sql::copy::Format;
use cairn_sql::plan::OutputColumn;
use cairn_sql::session::{ResultSink, Severity};
use cairn_sql::types::{Datum, TextContext, Type, text_of};
use cairn_sql::{Result, SqlError};

/// Keeps the rows of the last statement and its tag.
#[derive(Default)]
pub struct Answers<R> {
    /// Rows.
    pub rows: Vec<R>,
    /// Command tag.
    pub tag: String,
    /// Payloads of notifications.
    pub heard: Vec<String>,
    /// Messages of notices and warnings.
    pub notices: Vec<String>,
    /// Each row is sent as it comes, and cannot be taken back then.
    sends: bool,
    /// So many were.
    sent: usize,
}

impl Texts {
    /// One that is full with each row, if it `sends`.
    pub fn sending(sends: bool) -> Texts {
        Texts { sends, ..Texts::default() }
    }
}

/// Rows of bigint columns.
pub type Rows = Answers<Vec<i64>>;
/// Rows as text, with `|` between columns.
pub type Texts = Answers<String>;

/// What a row is kept as.
pub trait Row: Debug + Send {
    fn of(row: &[Datum], columns: &[OutputColumn]) -> Self;
}

impl Row for Vec<i64> {
    fn of(row: &[Datum], _: &[OutputColumn]) -> Vec<i64> {
        let number = |datum: &Datum| match datum {
            Datum::Int8(number) => *number,
            other => panic!("{other:?} is no bigint"),
        };
        row.iter().map(number).collect()
    }
}

impl Row for String {
    fn of(row: &[Datum], columns: &[OutputColumn]) -> String {
        let context = TextContext::default();
        let text = |(value, column): (&Datum, &OutputColumn)| {
            text_of(value, column.ty, &context).map_or("NULL".into(), |text| text.to_string())
        };
        row.iter().zip(columns).map(text).collect::<Vec<_>>().join("|")
    }
}

impl<R: Row> ResultSink for Answers<R> {
    fn text_context(&mut self, _: &Arc<TextContext>) {}
    fn row_description(&mut self, _: &[OutputColumn], _: &[Format]) {}
    fn no_data(&mut self) {}
    fn parameter_description(&mut self, _: &[Type]) {}
    fn row(&mut self, row: &[Datum], columns: &[OutputColumn], _: &[Format]) {
        self.rows.push(R::of(row, columns));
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
        self.heard.push(payload.into());
    }
    fn copy_out(&mut self, _: usize, _: Format) {}
    fn copy_data(&mut self, _: &[u8]) {}
    fn copy_done(&mut self) {}
    fn copy_in(&mut self, _: usize, _: Format) {}
    fn mark(&self) -> usize {
        self.rows.len()
    }
    fn rewind(&mut self, mark: usize) -> bool {
        if mark < self.sent {
            return false;
        }
        self.rows.truncate(mark);
        self.tag.clear();
        true
    }
    fn answered(&self, mark: usize) -> Option<Cow<'_, [u8]>> {
        Some(Cow::Owned(format!("{:?} {}", &self.rows[mark..], self.tag).into_bytes()))
    }
    fn is_full(&self) -> bool {
        self.sends
    }
    fn flush(&mut self) -> BoxFuture<'_, Result<()>> {
        if self.sends {
            self.sent = self.rows.len();
        }
        Box::pin(async { Ok(()) })
    }
}
