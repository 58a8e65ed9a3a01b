//! Scans of system views.

use std::sync::Arc;

use cairn_kv::seam::{self, BoxFuture};
use cairn_txn::TxnError;

use super::large_object::Shown;
use super::{Context, Meters, Operator, Plan};
use crate::batch::{Batch, Column, Values};
use crate::catalog::session::CatalogSession;
use crate::catalog::system::inspect::{StoreRows, Wanted};
use crate::catalog::system::{CatalogSource, Row, Rows, SystemView};
use crate::expr::{Program, Scalar};
use crate::interrupt;
use crate::types::Datum;
use crate::{Result, SqlError, SqlState};

/// A scan of a system view.
pub struct SystemScanPlan {
    /// Which.
    view: &'static SystemView,
    /// Positions in the view's columns.
    columns: Vec<usize>,
    /// Over the output columns.
    filter: Option<Program>,
    /// Columns that the filter wants to have a value, which the view may know how to find.
    wanted: Vec<(&'static str, Program)>,
    /// An output column that the filter compares with one OID, and that OID.
    oid_key: Option<(usize, Program)>,
}

impl SystemScanPlan {
    /// A scan of these columns of a view, with a filter over them.
    pub fn new(
        view: &'static SystemView,
        columns: &[usize],
        filter: Option<&Scalar>,
    ) -> Result<SystemScanPlan> {
        let conjuncts = match filter {
            Some(Scalar::And(items)) => &items[..],
            Some(one) => std::slice::from_ref(one),
            None => &[],
        };
        let wanted = conjuncts.iter().filter_map(|conjunct| {
            let Scalar::Call { function, args, .. } = conjunct else { return None };
            let (column, value) = match args.as_slice() {
                [Scalar::Column { index, .. }, value] | [value, Scalar::Column { index, .. }] => {
                    (*index, value)
                }
                _ => return None,
            };
            let is_given = matches!(value, Scalar::Const { .. } | Scalar::Param { .. });
            (function.symbol == "=" && is_given).then(|| (view.columns[columns[column]].0, value))
        });
        let wanted = wanted.map(|(column, value)| Ok((column, Program::compile(value)?)));
        let oid_key = conjuncts.iter().find_map(oid_key);
        Ok(SystemScanPlan {
            oid_key: match oid_key {
                Some((column, value)) => Some((column, Program::compile(value)?)),
                None => None,
            },
            view,
            columns: columns.to_vec(),
            filter: filter.map(Program::compile).transpose()?,
            wanted: wanted.collect::<Result<_>>()?,
        })
    }
}

/// Matches `column = value` over OIDs, where the value is fixed during a scan.
fn oid_key(condition: &Scalar) -> Option<(usize, &Scalar)> {
    let Scalar::Call { function, args, .. } = condition else { return None };
    let ([Scalar::Column { index, .. }, value] | [value, Scalar::Column { index, .. }]) = args.as_slice()
    else {
        return None;
    };
    let is_fixed = matches!(value, Scalar::Const { .. } | Scalar::Param { .. } | Scalar::Outer { .. });
    (function.name == "oideq" && is_fixed).then_some((*index, value))
}

struct SystemScan {
    plan: Arc<SystemScanPlan>,
    state: State,
}

enum State {
    New,
    /// Large objects are being read.
    Objects(Shown),
    /// Rows of the store are being read.
    Reading(Box<dyn StoreRows>),
    Done,
}

/// Some rows of the store, and where there may be more.
type Piece = (Vec<Row>, Option<Box<dyn StoreRows>>);

impl Plan for Arc<SystemScanPlan> {
    fn open(&self, _: &Meters) -> Box<dyn Operator> {
        Box::new(SystemScan { plan: self.clone(), state: State::New })
    }
}

impl Operator for SystemScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if matches!(self.state, State::New) {
                self.plan.view.check_access(&*catalog(cx)?)?;
            }
            loop {
                cx.breathe().await?;
                let mut batch = match (std::mem::replace(&mut self.state, State::Done), self.plan.view.rows) {
                    (State::Done, _) => return Ok(None),
                    (State::New, Rows::Catalog(rows)) => self.of_catalog(cx, rows).await?,
                    (State::New, Rows::Objects { has_pages }) => {
                        self.of_objects(cx, Shown::new(has_pages)).await?
                    }
                    (State::Objects(shown), _) => self.of_objects(cx, shown).await?,
                    (State::New, Rows::Store(open)) => {
                        let values = self.plan.wanted.iter();
                        let values =
                            values.map(|(column, value)| Ok((*column, value.eval_row(cx.eval, &[])?)));
                        let wanted = Wanted(values.collect::<Result<_>>()?);
                        let inspected = cx.node.inspected().clone();
                        self.of_store(cx, move || open(&inspected, &wanted)).await?
                    }
                    (State::Reading(rows), _) => self.of_store(cx, move || Ok(rows)).await?,
                };
                // Catalogs have no indexes. This pass spares the filter nearly all rows.
                if let Some((column, value)) = &self.plan.oid_key
                    && let Datum::Oid(wanted) = value.eval_row(cx.eval, &[])?
                    && let Values::U32(oids) = batch.columns[*column].values()
                {
                    let rows = (0..oids.len() as u32).filter(|row| oids[*row as usize] == wanted).collect();
                    batch.selection = Some(rows);
                    batch = batch.compact();
                }
                if let Some(filter) = &self.plan.filter
                    && batch.rows > 0
                {
                    filter.filter(cx.eval, &mut batch)?;
                }
                if !batch.is_empty() {
                    return Ok(Some(batch));
                }
            }
        })
    }
}

fn catalog(cx: &Context<'_>) -> Result<Arc<dyn CatalogSource>> {
    let source = cx.eval.session.catalog();
    source.ok_or_else(|| SqlError::new(SqlState::INTERNAL, "no catalog to scan"))
}

impl SystemScan {
    async fn of_catalog(
        &mut self,
        cx: &mut Context<'_>,
        rows: fn(&dyn CatalogSource) -> Vec<Row>,
    ) -> Result<Batch> {
        let (source, view) = (catalog(cx)?, self.plan.view);
        if let Some(all) = source.kept(view.oid) {
            return Ok(self.chosen(&all));
        }
        if view.name == "pg_sequences" {
            // Their last values are data, and the views' functions do not wait.
            cx.eval.session.read_sequences().await?;
        }
        if matches!(view.name, "pg_locks" | "pg_stat_activity") {
            // They are in the leaseholder's memory.
            for warning in cx.node.look_up_locks(cx.cancel).await? {
                cx.eval.session.warn(warning);
            }
        }
        if matches!(view.name, "pg_stat_activity" | "pg_stat_ssl" | "pg_stat_database") {
            // Some are on other nodes.
            source.fetch_remote_sessions().await;
        }
        let rows = interrupt::catch(|| Ok(rows(&*source)))?;
        if !source.is_lasting() {
            return Ok(batch(view, &self.plan.columns, &rows));
        }
        let every: Vec<usize> = (0..view.columns.len()).collect();
        let all = batch(view, &every, &rows);
        let chosen = self.chosen(&all);
        source.keep(view.oid, all);
        Ok(chosen)
    }

    /// The columns that are asked for, of all.
    fn chosen(&self, all: &Batch) -> Batch {
        let columns = self.plan.columns.iter().map(|position| all.columns[*position].clone());
        Batch::new(columns.collect(), all.rows)
    }

    /// The next large objects.
    async fn of_objects(&mut self, cx: &mut Context<'_>, mut shown: Shown) -> Result<Batch> {
        let source = catalog(cx)?;
        let rows = shown.next(cx.txn, &*source).await?;
        if !rows.is_empty() {
            self.state = State::Objects(shown);
        }
        Ok(batch(self.plan.view, &self.plan.columns, &rows))
    }

    /// Reads some more, away from the workers: it may take long.
    async fn of_store(
        &mut self,
        cx: &mut Context<'_>,
        rows: impl FnOnce() -> Result<Box<dyn StoreRows>> + Send + 'static,
    ) -> Result<Batch> {
        let runtime = Arc::clone(&cx.node.db().store().env().runtime);
        let read = move || -> Result<Piece> {
            let mut reader = rows()?;
            let mut some = Vec::new();
            let goes_on = reader.more(&mut some)?;
            Ok((some, goes_on.then_some(reader)))
        };
        let read = seam::blocking(&*runtime, "inspection", move || Ok(read())).await;
        let (rows, reader) = read.map_err(TxnError::from)??;
        self.state = reader.map_or(State::Done, State::Reading);
        Ok(batch(self.plan.view, &self.plan.columns, &rows))
    }
}

/// Some columns of a view's rows.
fn batch(view: &SystemView, positions: &[usize], rows: &[Row]) -> Batch {
    let new = |position: &usize| Column::new(view.columns[*position].1, rows.len());
    let mut columns: Vec<Column> = positions.iter().map(new).collect();
    for row in rows {
        for (column, position) in columns.iter_mut().zip(positions) {
            column.push(&row[*position]);
        }
    }
    Batch::new(columns.into_iter().map(Arc::new).collect(), rows.len())
}
