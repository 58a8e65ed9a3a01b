//! CALL and DO. [`crate::session::routine`] runs the procedure.

use cairn_sql_planner::plan::Utility;

use crate::Result;
use crate::session::{ResultSink, Session, StatementToRun};

/// Executes CALL or DO, and sends the procedure's output arguments as a row.
pub(super) async fn call(
    session: &mut Session,
    utility: &Utility,
    work: &StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let is_multi_statement = work.is_simple && session.batch.is_multi_statement;
    if let Some((columns, row)) =
        session.run_procedure(utility, &work.params, is_multi_statement, sink).await?
    {
        if work.is_simple {
            sink.row_description(&columns, &[]);
        }
        sink.set_text_context(&session.derived().text);
        sink.row(&row, &columns, &work.formats);
        sink.check_rows()?;
    }
    Ok(if matches!(utility, Utility::Do(_)) { "DO".into() } else { "CALL".into() })
}
