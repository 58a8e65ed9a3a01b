//! REFRESH MATERIALIZED VIEW CONCURRENTLY.
//!
//! The view keeps its descriptor and storage. The refresh buffers the result of the view's query,
//! deletes the rows that are not in it, and inserts the missing ones. These are ordinary writes
//! under an EXCLUSIVE lock, so readers neither wait nor lose their snapshots.
//!
//! Rows are compared as text. Every type has that form, and it distinguishes values that are equal
//! but look different, such as 1.0 and 1.00. Rows with a null key can repeat, so they match no row
//! and are always replaced.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::cache::RELATIONS_BY_OID;
use cairn_sql_catalog::{ColumnDesc, TableDesc};
use cairn_sql_exec::ExecState;
use cairn_sql_exec::spill::RowBuffer;
use cairn_sql_parser::parse::parse_one;
use cairn_sql_planner::plan::variables::{TransitionTableRef, Variables};
use cairn_sql_planner::plan::{OutputColumn, PlanSettings, QueryPlan, plan};
use cairn_sql_types::Datum;
use cairn_sql_types::keyword::quote_identifier;

use crate::session::Session;
use crate::session::prepared::plan_cache::Executable;
use crate::{Result, SqlError, SqlState};

/// The CTE number under which the steps read the buffer.
const NEW_ROWS: usize = usize::MAX;

/// Settings under which distinct values have distinct texts, and the joins take linear time.
const SETTINGS: [(&str, &str); 5] = [
    ("search_path", "pg_catalog, pg_temp"),
    ("DateStyle", "ISO"),
    ("extra_float_digits", "1"),
    ("enable_hashjoin", "on"),
    ("enable_nestloop", "off"),
];

/// Makes the rows of `view` equal to the result of `query`, and returns their number. The caller
/// must have locked the view and the query's tables, and must restore the settings.
///
/// Fails with 21000 if a row without nulls occurs twice, and with 23505 if other rows share a key.
#[boxed]
pub(super) async fn refresh_concurrently(
    session: &mut Session,
    view: &TableDesc,
    query: &Arc<QueryPlan>,
) -> Result<u64> {
    let new_rows = Arc::new(run_to_end(session, query, &ExecState::default()).await?);
    let state = ExecState::default().with_rows(NEW_ROWS, new_rows.clone());
    for (name, value) in SETTINGS {
        session.settings.set(name, Some(value), true)?;
    }
    let columns: Vec<&ColumnDesc> = view.columns.iter().filter(|column| !column.hidden).collect();
    let schema = columns.iter().map(|column| OutputColumn {
        name: column.name.clone(),
        ty: column.ty,
        source: (0, 0),
    });
    let table = TransitionTableRef { name: "new_rows".into(), number: NEW_ROWS, schema: schema.collect() };
    let variables = Some(Arc::new(Variables { tables: vec![table], ..Variables::default() }));
    let settings = PlanSettings {
        is_refreshing: true,
        variables,
        disabled_rules: Default::default(),
        ..session.plan_settings()
    };
    for sql in steps(view, &columns) {
        let parsed = parse_one(&sql)?.expect("a step is not empty");
        let planned = plan(&parsed.statement, &session.catalog_view(), &[], &settings)?;
        let found = run_to_end(session, planned.query().expect("a step is a query"), &state).await?;
        if let Some(Datum::Text(row)) = found.find(0)?.and_then(|(batch, i)| batch.row(i).pop()) {
            let message = format!(
                "new data for materialized view \"{}\" contains duplicate rows without any null columns",
                view.name
            );
            return Err(SqlError::new(SqlState::CARDINALITY_VIOLATION, message).detail(format!("Row: {row}")));
        }
    }
    Ok(new_rows.rows())
}

/// Returns a query for a duplicate among the new rows, and the statements that change the view.
fn steps(view: &TableDesc, columns: &[&ColumnDesc]) -> [String; 3] {
    let list = |alias: &str, columns: &[&ColumnDesc]| {
        let names = columns.iter().map(|column| format!("{alias}.{}", quote_identifier(&column.name)));
        names.collect::<Vec<_>>().join(", ")
    };
    let key = &view.refresh_key().expect("the view was checked under its lock").columns;
    let key: Vec<&ColumnDesc> = key.iter().filter_map(|part| Some(&view.columns[part.column()?])).collect();
    let [old, new] = ["o", "n"].map(|alias| format!("ROW({})::text COLLATE \"C\"", list(alias, columns)));
    let has_key = format!("ROW({}) IS NOT NULL", list("n", &key));
    let view = format!("{RELATIONS_BY_OID}.\"{}\"", view.id);
    let has_no_nulls = format!("ROW({}) IS NOT NULL", list("n", columns));
    // Other duplicates match no row either, so that inserting them violates the unique index.
    let unique_rows = format!("SELECT {new} FROM new_rows n WHERE {has_key} GROUP BY 1 HAVING count(*) = 1");
    [
        format!("SELECT {new} FROM new_rows n WHERE {has_no_nulls} GROUP BY 1 HAVING count(*) > 1 LIMIT 1"),
        format!(
            "DELETE FROM {view} o WHERE NOT EXISTS (SELECT FROM ({unique_rows}) u (t) WHERE u.t = {old})"
        ),
        format!(
            "INSERT INTO {view} SELECT * FROM new_rows n WHERE NOT EXISTS (SELECT FROM {view} o WHERE {new} = {old})"
        ),
    ]
}

/// Runs a plan as a part of the current statement, and returns its rows.
#[boxed]
async fn run_to_end(session: &mut Session, plan: &Arc<QueryPlan>, state: &ExecState) -> Result<RowBuffer> {
    let executable = Executable::new(plan)?;
    let (mut eval, memory) = (session.eval_context(Arc::default(), plan.slots), session.memory());
    session.txn.as_deref_mut().expect("the caller opened one").txn.begin_substatement();
    let mut operator = executable.root.open(state);
    let mut rows = RowBuffer::new(executable.root.kinds().clone());
    while let Some(batch) = session.next_batch(&executable, &mut *operator, &mut eval, &memory).await? {
        if plan.returns_rows {
            let txn = session.txn.as_deref_mut().expect("the caller opened one");
            rows.push(batch.compact(), &txn.context(&session.node, &mut eval, &memory, &session.cancel))?;
        }
    }
    Ok(rows)
}
