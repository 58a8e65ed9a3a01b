//! A workload client that runs SQL directly in a session of a simulated node.

use std::borrow::Cow;
use std::sync::Arc;

use cairn_kv::env::{BoxFuture, Runtime};
use cairn_sql::SqlError;
use cairn_sql::session::{ClientInfo, Outcome, ResultSink, Session, Severity, SqlNode, TransactionStatus};
use cairn_sql_exec::copy::Format;
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_types::{Datum, TextContext, Type, text_of};
use cairn_txn::txn::SerialPosition;

use crate::client::{Client, Op, OpError, OpResult};
use crate::sql_text;

/// After every this many queries, the session is told that its client is idle.
const IDLE_EVERY_QUERIES: u32 = 7;

/// The sorted rows of a query string, with `|` between columns, and its last command tag; or its
/// error.
pub type TextResponse = Result<(Vec<String>, String), SqlError>;

pub struct SqlClient {
    session: Session,
    runtime: Arc<dyn Runtime>,
    /// In a historical transaction, whose time may precede the creation of the tables.
    is_historical: bool,
    /// Query counter. It starts at the session id, so that sessions go idle at different points.
    queries: u32,
}

impl SqlClient {
    /// Opens a session with the process id `id`.
    pub fn new(node: &Arc<SqlNode>, id: u32) -> Result<SqlClient, SqlError> {
        // The checkers assume SERIALIZABLE unless a workload requests another level.
        SqlClient::with_isolation(node, id, "serializable")
    }

    /// Like [`SqlClient::new`], with this `default_transaction_isolation`.
    pub fn with_isolation(node: &Arc<SqlNode>, id: u32, isolation: &str) -> Result<SqlClient, SqlError> {
        SqlClient::open(node, id, "postgres", isolation)
    }

    /// Like [`SqlClient::with_isolation`], in this database.
    pub fn open(
        node: &Arc<SqlNode>,
        id: u32,
        database: &str,
        isolation: &str,
    ) -> Result<SqlClient, SqlError> {
        let settings = vec![("default_transaction_isolation".into(), isolation.into())];
        let client = ClientInfo {
            user: "postgres".into(),
            database: database.into(),
            settings,
            ..ClientInfo::default()
        };
        let mut session = Session::new(node, id, client)?;
        session.defer_post_commit();
        let runtime = Arc::clone(&node.db().store().env().runtime);
        Ok(SqlClient { session, runtime, is_historical: false, queries: id })
    }

    /// Runs a query string.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<OutputMessage>, SqlError> {
        let mut sink = TextSink::default();
        self.session.simple_query(sql, &mut sink).await?;
        // Let other tasks run before the post-commit work, as they would once the response is sent.
        self.runtime.yield_now().await;
        self.session.run_post_commit().await;
        self.queries = self.queries.wrapping_add(1);
        if self.queries.is_multiple_of(IDLE_EVERY_QUERIES) {
            self.session.on_idle_in_transaction().await;
        }
        Ok(sink.messages)
    }

    /// Restarts the count of queries after which the session is treated as idle.
    pub fn postpone_idleness(&mut self) {
        self.queries = 0;
    }

    /// Runs a query string, and classifies any error for the workloads.
    pub async fn run(&mut self, sql: &str) -> Result<Vec<OutputMessage>, OpError> {
        self.query(sql).await.map_err(|error| self.classify_error(&error, sql))
    }

    /// Runs a query string, or a COPY FROM STDIN whose data follows on the next lines.
    pub async fn query_text(&mut self, sql: &str) -> TextResponse {
        let messages = match sql.split_once('\n').filter(|_| sql.starts_with("COPY")) {
            Some((copy, data)) => self.copy(copy, data).await?,
            None => self.query(sql).await?,
        };
        self.session.run_post_commit().await;
        let text = |row: &[Option<String>]| {
            row.iter().map(|value| value.as_deref().unwrap_or("NULL")).collect::<Vec<_>>().join("|")
        };
        let mut rows: Vec<String> = rows(&messages).into_iter().map(text).collect();
        rows.sort();
        Ok((rows, tag(&messages).to_owned()))
    }

    /// Returns the place of the session's last committed transaction in the serial order.
    pub fn last_commit(&self) -> Option<SerialPosition> {
        self.session.last_commit()
    }

    /// Returns true outside a transaction block.
    pub fn is_idle(&self) -> bool {
        self.session.status() == TransactionStatus::Idle
    }

    /// Ends the session, as the server does when its client disconnects.
    pub async fn close(&mut self) {
        self.session.close().await;
    }

    /// Runs COPY FROM STDIN, sending `data` in chunks that ignore line boundaries.
    async fn copy(&mut self, sql: &str, data: &str) -> Result<Vec<OutputMessage>, SqlError> {
        const CHUNK_BYTES: usize = 1_000;
        let mut sink = TextSink::default();
        let outcome = self.session.simple_query(sql, &mut sink).await?;
        assert_eq!(outcome, Outcome::CopyIn, "COPY waits for its data");
        for chunk in data.as_bytes().chunks(CHUNK_BYTES) {
            self.session.copy_data(chunk).await?;
        }
        self.session.copy_done(&mut sink).await?;
        Ok(sink.messages)
    }

    fn classify_error(&self, error: &SqlError, sql: &str) -> OpError {
        sql_text::classify_error(error.state().as_str(), error.message(), sql, self.is_historical)
    }
}

impl Client for SqlClient {
    async fn create_tables(&mut self) -> Result<(), OpError> {
        for sql in sql_text::create_tables() {
            self.run(&sql).await?;
        }
        Ok(())
    }

    async fn begin(&mut self) -> Result<(), OpError> {
        self.run("BEGIN").await.map(|_| ())
    }

    async fn begin_read_committed(&mut self) -> Result<(), OpError> {
        self.run("BEGIN ISOLATION LEVEL READ COMMITTED").await.map(|_| ())
    }

    async fn begin_as_of(&mut self, time: &str) -> Result<(), OpError> {
        self.is_historical = true;
        self.run(&format!("BEGIN AS OF SYSTEM TIME '{time}'")).await.map(|_| ())
    }

    async fn current_time(&mut self) -> Result<String, OpError> {
        let messages = self.run("SELECT clock_timestamp()").await?;
        sql_text::parse_time(&rows(&messages))
    }

    async fn execute(&mut self, op: &Op) -> Result<OpResult, OpError> {
        let sql = sql_text::to_sql(op);
        let messages = match *op {
            Op::Load { first, count, value, .. } => {
                let copied = self.copy(&sql, &sql_text::copy_data(first, count, value)).await;
                copied.map_err(|error| self.classify_error(&error, &sql))?
            }
            _ => self.run(&sql).await?,
        };
        let changed = tag(&messages).rsplit(' ').next().and_then(|n| n.parse().ok()).unwrap_or(0);
        sql_text::parse_result(op, &rows(&messages), changed)
    }

    async fn commit(&mut self) -> Result<(), OpError> {
        let result = self.run("COMMIT").await;
        self.is_historical = false;
        match tag(&result?) {
            "COMMIT" => Ok(()),
            other => Err(OpError::Unexpected(format!("COMMIT returned the tag {other}"))),
        }
    }

    async fn rollback(&mut self) {
        self.is_historical = false;
        if self.session.status() != TransactionStatus::Idle {
            // ROLLBACK fails only if the node has failed, which the next statement will detect.
            let _ = self.run("ROLLBACK").await;
        }
    }
}

/// One message of a session's output, as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutputMessage {
    /// Names of the columns of the rows that follow.
    Columns(Vec<String>),
    Row(Vec<Option<String>>),
    CopyData(Vec<u8>),
    /// A statement's command tag.
    Tag(String),
    /// SQLSTATE and text of a notice.
    Notice(String),
}

fn rows<'a>(messages: &'a [OutputMessage]) -> Vec<&'a [Option<String>]> {
    let row = |message: &'a OutputMessage| match message {
        OutputMessage::Row(row) => Some(&row[..]),
        _ => None,
    };
    messages.iter().filter_map(row).collect()
}

/// Returns the last statement's command tag.
fn tag(messages: &[OutputMessage]) -> &str {
    match messages.last() {
        Some(OutputMessage::Tag(tag)) => tag,
        _ => "",
    }
}

/// Collects a session's output.
#[derive(Default)]
pub(super) struct TextSink {
    pub messages: Vec<OutputMessage>,
    context: Arc<TextContext>,
}

impl ResultSink for TextSink {
    fn set_text_context(&mut self, context: &Arc<TextContext>) {
        self.context = Arc::clone(context);
    }

    fn row_description(&mut self, columns: &[OutputColumn], _formats: &[Format]) {
        let names = columns.iter().map(|column| column.name.to_string()).collect();
        self.messages.push(OutputMessage::Columns(names));
    }

    fn no_data(&mut self) {}

    fn parameter_description(&mut self, _types: &[Type]) {}

    fn row(&mut self, row: &[Datum], columns: &[OutputColumn], _formats: &[Format]) {
        let text = |(datum, column): (&Datum, &OutputColumn)| {
            text_of(datum, column.ty, &self.context).map(|text| text.to_string())
        };
        self.messages.push(OutputMessage::Row(row.iter().zip(columns).map(text).collect()));
    }

    fn complete(&mut self, tag: &str) {
        self.messages.push(OutputMessage::Tag(tag.to_owned()));
    }

    fn empty_query(&mut self) {}

    fn suspended(&mut self) {}

    fn notice(&mut self, _severity: Severity, notice: &SqlError) {
        self.messages.push(OutputMessage::Notice(notice.to_string()));
    }

    fn parameter_status(&mut self, _name: &str, _value: &str) {}

    fn copy_out(&mut self, _columns: usize, _format: Format) {}

    fn copy_data(&mut self, data: &[u8]) {
        self.messages.push(OutputMessage::CopyData(data.to_vec()));
    }

    fn copy_done(&mut self) {}

    fn copy_in(&mut self, _columns: usize, _format: Format) {}

    fn mark(&self) -> usize {
        self.messages.len()
    }

    fn rewind(&mut self, mark: usize) -> bool {
        self.messages.truncate(mark);
        true
    }

    fn output_since(&self, mark: usize) -> Option<Cow<'_, [u8]>> {
        Some(Cow::Owned(format!("{:?}", &self.messages[mark..]).into_bytes()))
    }

    fn is_full(&self) -> bool {
        false
    }

    fn flush(&mut self) -> BoxFuture<'_, cairn_sql::Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }
}
