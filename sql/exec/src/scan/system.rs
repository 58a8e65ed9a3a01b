//! The scan operator for system catalogs and views.
//!
//! Rows are generated from the in-memory catalog, from the large object store, or by inspecting the
//! local store. A view may use the equality conditions to generate fewer rows. The whole filter is
//! applied to the rows in any case.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::session::CatalogSession;
use cairn_sql_catalog::system::inspect::{ColumnFilters, StoreRows};
use cairn_sql_catalog::system::lookup::LookupScope;
use cairn_sql_catalog::system::{CatalogSource, MAX_PARTIAL_BUILDS, Row, Rows, SystemView};
use cairn_sql_expr::{Program, Scalar};
use cairn_sql_planner::optimize::required_values;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind, interrupt};

use crate::background::compute;
use crate::large_object::LargeObjectScan;
use crate::operator::on_demand::OnDemandPlan;
use crate::{Context, ExecState, Operator, Plan};

/// The lookup of one object costs about as much as building a view's rows for this many objects.
const OBJECTS_PER_LOOKUP: usize = 16;

pub struct SystemScanPlan {
    view: &'static SystemView,
    /// Positions of the output columns in the view.
    columns: Vec<usize>,
    /// Evaluated on the output columns.
    filter: Option<Program>,
    /// The `column = constant` conditions of the filter. A view may use them to avoid generating
    /// all rows.
    equality_hints: Vec<(&'static str, Program)>,
    /// How far the hints narrow the scan.
    scope: LookupScope,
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
        let required = required_values(columns, conjuncts);
        let positions: Vec<usize> = required.iter().map(|(position, _)| *position).collect();
        let hints = required.iter().map(|(at, value)| Ok((view.columns[*at].0, Program::compile(value)?)));
        Ok(SystemScanPlan {
            view,
            columns: columns.to_vec(),
            filter: filter.map(Program::compile).transpose()?,
            scope: view.lookup_scope(&positions),
            equality_hints: hints.collect::<Result<_>>()?,
        })
    }

    /// Returns a plan that filters only the rows that are fetched.
    pub(crate) fn on_demand(mut self) -> OnDemandPlan {
        let filter = self.filter.take().map(Arc::new);
        OnDemandPlan { input: Arc::new(Arc::new(self)), filter }
    }
}

struct SystemScan {
    plan: Arc<SystemScanPlan>,
    state: SystemScanState,
}

enum SystemScanState {
    New,
    /// Reading large objects.
    Objects(LargeObjectScan),
    /// Reading rows from the store.
    Reading(Box<dyn StoreRows>),
    Done,
}

/// A chunk of store rows, and the reader if there may be more.
type StoreChunk = (Vec<Row>, Option<Box<dyn StoreRows>>);

impl Plan for Arc<SystemScanPlan> {
    fn open(&self, _: &ExecState) -> Box<dyn Operator> {
        Box::new(SystemScan { plan: self.clone(), state: SystemScanState::New })
    }
}

impl Operator for SystemScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if matches!(self.state, SystemScanState::New) {
                self.plan.view.check_access(&*catalog(cx)?)?;
            }
            loop {
                cx.yield_now().await?;
                let mut batch =
                    match (std::mem::replace(&mut self.state, SystemScanState::Done), self.plan.view.rows) {
                        (SystemScanState::Done, _) => return Ok(None),
                        (SystemScanState::New, Rows::Catalog(rows)) => self.scan_catalog(cx, rows).await?,
                        (SystemScanState::New, Rows::Objects { has_pages }) => {
                            self.scan_large_objects(cx, LargeObjectScan::new(has_pages)).await?
                        }
                        (SystemScanState::Objects(object_scan), _) => {
                            self.scan_large_objects(cx, object_scan).await?
                        }
                        (SystemScanState::New, Rows::Store(open)) => {
                            let hints = self.hints(cx);
                            let inspected = cx.node.inspected().clone();
                            self.scan_store(cx, move || open(&inspected, &hints)).await?
                        }
                        (SystemScanState::Reading(rows), _) => self.scan_store(cx, move || Ok(rows)).await?,
                    };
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
    /// Evaluates the equality hints. The filter reports an error in one if a row reaches it.
    fn hints(&self, cx: &Context<'_>) -> ColumnFilters {
        let hints = self.plan.equality_hints.iter();
        ColumnFilters(
            hints.filter_map(|(column, value)| Some((*column, value.eval_row(cx.eval, &[]).ok()?))).collect(),
        )
    }

    async fn scan_catalog(
        &mut self,
        cx: &mut Context<'_>,
        rows: fn(&dyn CatalogSource) -> Vec<Row>,
    ) -> Result<Batch> {
        let (source, view) = (catalog(cx)?, self.plan.view);
        let (catalog, hints) = (source.objects(), self.hints(cx));
        if hints.0.iter().any(|(_, value)| matches!(value, Datum::Null)) {
            return Ok(view.batch(&self.plan.columns, &[]));
        }
        if let Some(cached) = source.cached_view(view.oid) {
            let find = |(name, value): &(&str, Datum)| {
                let column = view.columns.iter().position(|(own, _)| own == name)?;
                // Other strings can have a collation under which different bytes are equal.
                (view.columns[column].1 == TypeKind::Name || matches!(value, Datum::Oid(_))).then_some(())?;
                cached.find(column, value)
            };
            let mut batch = self.project(&cached.rows);
            batch.selection = hints.0.iter().filter_map(find).min_by_key(|rows| rows.len()).map(Into::into);
            return Ok(batch.compact());
        }
        if matches!(view.name, "pg_replication_slots" | "pg_stat_replication" | "replication_slots") {
            source.fetch_replication_slots().await?;
        }
        if view.name.contains("subscription") {
            source.read_subscriptions(cx.txn).await?;
        }
        if view.name == "pg_sequences" {
            // Sequence values are stored as data, and the row generator is synchronous, so load
            // them first.
            cx.eval.session.read_sequences().await?;
        }
        if matches!(view.name, "pg_locks" | "pg_stat_activity") {
            // Locks are held in the leaseholders' memory.
            for warning in cx.node.refresh_locks(cx.cancel).await? {
                cx.eval.session.warn(warning);
            }
        }
        if matches!(view.name, "pg_stat_activity" | "pg_stat_ssl" | "pg_stat_database")
            || view.name.starts_with("pg_stat_progress_")
        {
            // Include the sessions on other nodes.
            source.fetch_remote_sessions().await;
        }
        let cheap_lookups = if self.plan.scope == LookupScope::Object {
            catalog.object_count() / OBJECTS_PER_LOOKUP
        } else {
            0
        };
        if !hints.0.is_empty()
            && catalog.views.allows_partial_build(view.oid, MAX_PARTIAL_BUILDS + cheap_lookups)
        {
            source.offer_filters(hints);
        }
        let rows = interrupt::catch(|| Ok(rows(&*source)))?;
        if !source.is_cacheable() {
            return Ok(view.batch(&self.plan.columns, &rows));
        }
        let all_columns: Vec<usize> = (0..view.columns.len()).collect();
        let all = view.batch(&all_columns, &rows);
        let projected = self.project(&all);
        source.cache_view(view.oid, all);
        Ok(projected)
    }

    /// Projects the output columns from a batch that has all of the view's columns.
    fn project(&self, all: &Batch) -> Batch {
        let columns = self.plan.columns.iter().map(|position| all.columns[*position].clone());
        Batch::new(columns.collect(), all.rows)
    }

    /// Reads the next large object rows.
    async fn scan_large_objects(
        &mut self,
        cx: &mut Context<'_>,
        mut object_scan: LargeObjectScan,
    ) -> Result<Batch> {
        let source = catalog(cx)?;
        let rows = object_scan.next(cx.txn, &*source).await?;
        if !rows.is_empty() {
            self.state = SystemScanState::Objects(object_scan);
        }
        Ok(self.plan.view.batch(&self.plan.columns, &rows))
    }

    /// Reads the next store rows on a blocking thread, because this may take a long time.
    async fn scan_store(
        &mut self,
        cx: &mut Context<'_>,
        rows: impl FnOnce() -> Result<Box<dyn StoreRows>> + Send + 'static,
    ) -> Result<Batch> {
        let runtime = Arc::clone(&cx.node.db().store().env().runtime);
        let read = move || -> Result<StoreChunk> {
            let mut reader = rows()?;
            let mut chunk = Vec::new();
            let has_more = reader.next_batch(&mut chunk)?;
            Ok((chunk, has_more.then_some(reader)))
        };
        let (rows, reader) = compute(&*runtime, "inspection", cx.txn.options.cancel.clone(), read).await?;
        self.state = reader.map_or(SystemScanState::Done, SystemScanState::Reading);
        Ok(self.plan.view.batch(&self.plan.columns, &rows))
    }
}
