//! Historical reads: AS OF SYSTEM TIME, and exported snapshots.
//!
//! A historical transaction uses the catalog as of its timestamp. Tables dropped or altered since
//! appear as they were, and tables created since do not exist. The catalog is loaded when the
//! transaction becomes historical, and all its statements are planned against it.
//!
//! A statement with its own AS OF SYSTEM TIME makes its implicit transaction historical before
//! planning. A prepared statement is described as of the time it names, or as of now if that time
//! depends on a parameter. It fails at execution if its result columns then differ.

use std::sync::Arc;

use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::cache::{CatalogView, historical_version};
use cairn_sql_exec::snapshot::{parse_snapshot_name, snapshot_lock};
use cairn_sql_expr::program::evaluate_constant;
use cairn_sql_parser::ast::{CopySource, Expr, Statement};
use cairn_sql_planner::plan;
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Datum, Oid, Type, TypeKind, parse_text};
use cairn_txn::Isolation;

use super::identity::resolve_roles;
use super::prepared::plan_cache::Compiled;
use super::prepared::portal::Prepared;
use super::{DerivedState, Session, SqlNode};
use crate::{Result, SqlError, SqlState};

/// How far in the future an imported snapshot may be, because it may come from another node's
/// clock.
const MAX_AHEAD_MICROS: u64 = 1_000_000;

/// Maximum age of a read that needs no history privilege; about twice the follower read lag.
const MAX_RECENT_MICROS: u64 = 10_000_000;

/// `cairn.follower_reads` rounds its time down to a multiple of this, so that transactions share a
/// historical catalog.
const FOLLOWER_READ_STEP_MICROS: u64 = 200_000;

/// Returns a statement's AS OF SYSTEM TIME expression.
fn as_of_expr(statement: &Statement) -> Option<&Expr> {
    match statement {
        Statement::Query(query) => query.as_of.as_ref(),
        Statement::Explain(explain) => as_of_expr(&explain.statement),
        Statement::Declare(declare) => declare.query.as_of.as_ref(),
        Statement::Copy(copy) => match &copy.source {
            CopySource::Query(query) => as_of_expr(query),
            CopySource::Table { .. } => None,
        },
        _ => None,
    }
}

/// Returns the catalog in which to check privileges for a session that sees `catalog`. A historical
/// read uses the current catalog, so that revoked privileges stay revoked.
pub(super) fn catalog_for_privileges(node: &SqlNode, catalog: &Arc<Catalog>) -> Arc<Catalog> {
    if catalog.is_historical() { node.catalog_of(catalog.database) } else { Arc::clone(catalog) }
}

/// The catalog and the plans of a session's follower reads at one timestamp.
pub(super) struct FollowerReadCache {
    /// The timestamp, the version of the node's catalog, and the generation of the settings.
    key: (Timestamp, u64, u64),
    catalog: Arc<Catalog>,
    /// Plans for the present, each with its counterpart under `catalog`.
    plans: Vec<(Arc<Compiled>, Arc<Compiled>)>,
    /// The session's derived state for `catalog` while it uses the present one, and conversely.
    pub(super) other_derived: Option<DerivedState>,
}

impl FollowerReadCache {
    const MAX_PLANS: usize = 16;

    pub(super) fn plan_for(&self, present: &Arc<Compiled>) -> Option<Arc<Compiled>> {
        self.plans.iter().find(|(known, _)| Arc::ptr_eq(known, present)).map(|(_, past)| past.clone())
    }

    pub(super) fn add_plan(&mut self, present: &Arc<Compiled>, past: &Arc<Compiled>) {
        if self.plans.len() < Self::MAX_PLANS {
            self.plans.push((present.clone(), past.clone()));
        }
    }
}

/// Loads a database's catalog as of `ts`.
async fn catalog_at(node: Arc<SqlNode>, ts: Timestamp, database: Oid) -> Result<Arc<Catalog>> {
    let mut catalog = node.database_catalog_at(ts, database).await?;
    catalog.version = historical_version(ts);
    Ok(Arc::new(catalog))
}

/// Returns whether a transaction with the snapshot `ts` would notice all later changes of tables. A
/// node does not know the times of those that precede its start.
async fn knows_changes_since(node: &SqlNode, ts: Timestamp) -> Result<bool> {
    let past = node.catalog_at(ts).await?;
    let present = node.catalog();
    let mut undated = present
        .all()
        .filter_map(|object| object.as_table())
        .filter(|table| table.layout_changed_at.is_zero());
    Ok(undated.all(|table| past.table(table.id).is_none_or(|old| old.version == table.version)))
}

impl Session {
    /// Evaluates a statement's AS OF SYSTEM TIME. Returns `None` if it has none or if it depends on
    /// parameters.
    fn statement_as_of(&mut self, statement: &Statement) -> Result<Option<Timestamp>> {
        match as_of_expr(statement) {
            Some(expr) => self.evaluate_as_of(expr),
            None => Ok(None),
        }
    }

    /// Evaluates an AS OF SYSTEM TIME expression. Returns `None` if it depends on parameters.
    fn evaluate_as_of(&mut self, expr: &Expr) -> Result<Option<Timestamp>> {
        let derived = self.derived();
        let view = CatalogView {
            catalog: derived.view.catalog.clone(),
            search_path: derived.view.search_path.clone(),
        };
        let (scalar, has_parameters) = plan::bind_as_of(expr, &view, &self.plan_settings())?;
        if has_parameters {
            return Ok(None);
        }
        let eval = self.eval_context(Arc::new([]), 0);
        let value = evaluate_constant(&scalar, &eval)?;
        self.as_of_timestamp(&value).map(Some)
    }

    /// Moves the transaction to the statement's AS OF SYSTEM TIME, if any. Called before planning.
    pub(super) async fn apply_statement_as_of(&mut self, statement: &Statement) -> Result<()> {
        if as_of_expr(statement).is_none() {
            return Ok(());
        }
        self.ensure_transaction();
        match self.statement_as_of(statement)? {
            Some(ts) => self.begin_historical_read(ts).await,
            None => Ok(()),
        }
    }

    /// Returns the time to which `cairn.follower_reads` moves the transaction before it runs
    /// `compiled`.
    pub(super) fn follower_read_time(&self, compiled: &Compiled) -> Option<Timestamp> {
        let txn = self.txn.as_deref().filter(|txn| txn.options.read_only)?;
        let applies = self.settings.flag("cairn.follower_reads")
            && self.is_top_level_current(compiled)
            && !self.is_worker()
            && txn.is_untouched()
            && txn.savepoint_count() == 0
            && txn.changes.has_no_overlay();
        applies.then(|| {
            let now = self.node.db().store().env().clock.wall_micros();
            let micros = now.saturating_sub(cairn_txn::FOLLOWER_READ_LAG.as_micros() as u64);
            Timestamp::from_micros(micros - micros % FOLLOWER_READ_STEP_MICROS)
        })
    }

    /// Like [`Session::begin_historical_read`], for a result of [`Session::follower_read_time`].
    #[boxed]
    pub(super) async fn begin_follower_read(&mut self, ts: Timestamp) -> Result<()> {
        let key = (ts, self.node.catalog_version(), self.settings.generation());
        let cache = match self.follower_reads.take().filter(|cache| cache.key == key) {
            Some(cache) => cache,
            None => {
                let catalog = catalog_at(self.node.clone(), ts, self.database.id).await?;
                Box::new(FollowerReadCache { key, catalog, plans: Vec::new(), other_derived: None })
            }
        };
        self.enter_history(ts, cache.catalog.clone(), self.is_recent(ts));
        self.follower_reads = Some(cache);
        Ok(())
    }

    /// Returns the cache if it is valid for the running statement.
    pub(super) fn follower_read_cache(&mut self) -> Option<&mut FollowerReadCache> {
        let txn = self.txn.as_deref().filter(|_| !self.routines.is_nested())?;
        let (key, catalog) = (
            (txn.options.as_of?, self.node.catalog_version(), self.settings.generation()),
            txn.historical_catalog.as_ref()?,
        );
        self.follower_reads
            .as_deref_mut()
            .filter(|cache| cache.key == key && Arc::ptr_eq(&cache.catalog, catalog))
    }

    /// Makes the transaction a historical read at `ts`. It must already be at `ts`, or have run no
    /// statement.
    #[boxed]
    pub(super) async fn begin_historical_read(&mut self, ts: Timestamp) -> Result<()> {
        let txn = self.txn.as_deref().expect("statements run in transactions");
        if txn.options.as_of == Some(ts) {
            return Ok(());
        }
        if txn.statements > 0 {
            return Err(SqlError::unsupported("AS OF SYSTEM TIME after other statements of a transaction"));
        }
        let is_recent = self.is_recent(ts);
        let catalog = catalog_at(self.node.clone(), ts, self.database.id).await?;
        self.enter_history(ts, catalog, is_recent);
        Ok(())
    }

    fn enter_history(&mut self, ts: Timestamp, catalog: Arc<Catalog>, is_recent: bool) {
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        txn.options.as_of = Some(ts);
        (txn.options.read_only, txn.modes.read_only) = (true, true);
        self.settings.publish_modes(txn.modes);
        (txn.historical_catalog, txn.is_recent_history) = (Some(catalog), is_recent);
        txn.replace_txn(self.node.db().begin(txn.options.clone()));
    }

    /// Adopts an exported snapshot. The transaction becomes a historical read, unless it is READ
    /// WRITE and the exporter is still open.
    pub(super) async fn import_snapshot(&mut self, name: &str) -> Result<()> {
        self.ensure_transaction();
        let txn = self.txn.as_deref().expect("the transaction was just opened");
        if txn.statements > 0 || txn.savepoint_count() > 0 {
            let message = "SET TRANSACTION SNAPSHOT must be called before any query";
            return Err(SqlError::new(SqlState::ACTIVE_TRANSACTION, message));
        }
        if txn.options.isolation == Isolation::ReadCommitted {
            let message =
                "a snapshot-importing transaction must have isolation level SERIALIZABLE or REPEATABLE READ";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let now = self.node.db().store().env().clock.wall_micros();
        let Some(ts) = parse_snapshot_name(name).filter(|ts| ts.micros() <= now + MAX_AHEAD_MICROS) else {
            let message = format!("invalid snapshot identifier: \"{name}\"");
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        };
        let may_write = !txn.modes.read_only && txn.historical_catalog.is_none() && !txn.has_explicit_locks;
        // Anyone can make up a name. Without a live exporter this is an ordinary historical read.
        let mut has_exporter = false;
        if may_write || !self.is_recent(ts) {
            let (locks, _) = Box::pin(self.node.db().reachable_locks(&self.cancel)).await?;
            let key = snapshot_lock(ts);
            has_exporter = locks.iter().any(|lock| lock.key == key);
        }
        if may_write && has_exporter && Box::pin(knows_changes_since(&self.node, ts)).await? {
            let txn = self.txn.as_deref_mut().expect("checked above");
            txn.replace_txn(self.node.db().begin(txn.options.clone()));
            // As after a query, the transaction cannot start again or change its isolation level.
            txn.statements = 1;
            return Ok(txn.txn.import_snapshot(ts)?);
        }
        self.begin_historical_read(ts).await?;
        self.txn.as_deref_mut().expect("checked above").is_recent_history |= has_exporter;
        Ok(())
    }

    fn is_recent(&self, ts: Timestamp) -> bool {
        self.node.db().store().env().clock.wall_micros() <= ts.micros() + MAX_RECENT_MICROS
    }

    /// Checks a statement that was bound to the catalog `past` and runs as `role`.
    pub(super) fn check_historical_read(
        &self,
        required: &RequiredPrivileges,
        past: &Catalog,
        role: Oid,
        is_recent: bool,
    ) -> Result<()> {
        let present = self.current_catalog();
        required.check_bound(&present, past, role)?;
        // The caller chose the timestamp, so a SECURITY DEFINER function lends no history access.
        let caller = resolve_roles(&self.settings, &self.login, &present.roles).current;
        required.check_history(&present, past, caller.id, is_recent)?;
        required.check_policies(&present, past, role)
    }

    /// Plans a prepared statement against the catalog at its AS OF SYSTEM TIME. Returns `None` if
    /// it names no constant time, or if the transaction is already historical.
    pub(super) async fn compile_historical(&mut self, prepared: &Prepared) -> Result<Option<Arc<Compiled>>> {
        let Some(statement) = &prepared.statement else { return Ok(None) };
        if as_of_expr(statement).is_none()
            || self.txn.as_ref().is_some_and(|t| t.historical_catalog.is_some())
        {
            return Ok(None);
        }
        let Some(ts) = self.statement_as_of(statement)? else { return Ok(None) };
        let catalog = Box::pin(catalog_at(self.node.clone(), ts, self.database.id)).await?;
        let search_path = self.derived().view.search_path.clone();
        let version = catalog.version;
        let view = CatalogView { catalog, search_path };
        let planned = plan::plan(statement, &view, &prepared.declared_types, &self.plan_settings())?;
        if let Some(query) = planned.query() {
            let role = self.derived().view.acting.current.id;
            let is_recent = self.is_recent(ts);
            if self.check_historical_read(&query.required_privileges, &view.catalog, role, is_recent).is_err()
            {
                // Another node may just have granted the privilege.
                self.node.refresh_catalog(&self.cancel).await?;
                self.check_historical_read(&query.required_privileges, &view.catalog, role, is_recent)?;
            }
        }
        Ok(Some(Arc::new(Compiled::new(planned, version)?)))
    }

    /// Evaluates the AS OF SYSTEM TIME clause of a `statement` that takes no parameters.
    pub(super) fn evaluate_constant_as_of(&mut self, expr: &Expr, statement: &str) -> Result<Timestamp> {
        let time = self.evaluate_as_of(expr)?;
        time.ok_or_else(|| SqlError::unsupported(format!("AS OF SYSTEM TIME with parameters in {statement}")))
    }

    /// Converts an AS OF SYSTEM TIME value to a timestamp. An interval is relative to the
    /// transaction start, so it means the same time throughout the transaction.
    pub(super) fn as_of_timestamp(&self, value: &Datum) -> Result<Timestamp> {
        let text = self.settings.text_context();
        let now = self.now();
        let start = self.txn.as_ref().map_or(now, |t| t.start);
        let micros = match value {
            Datum::Timestamp(micros) => *micros,
            Datum::Interval(i) => start + (i.months as i64 * 30 + i.days as i64) * 86_400_000_000 + i.micros,
            Datum::Text(given) => match parse_text(given, Type::new(TypeKind::TimestampTz), &text) {
                Ok(Datum::Timestamp(micros)) => micros,
                _ => match parse_text(given, Type::new(TypeKind::Interval), &text)? {
                    interval @ Datum::Interval(_) => return self.as_of_timestamp(&interval),
                    _ => return Err(bad_as_of()),
                },
            },
            _ => return Err(bad_as_of()),
        };
        let unix = micros.checked_add(EPOCH_UNIX_MICROS).filter(|m| *m > 0).ok_or_else(bad_as_of)?;
        if micros > now {
            return Err(SqlError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                "AS OF SYSTEM TIME lies in the future",
            ));
        }
        Ok(Timestamp::from_micros(unix as u64))
    }
}

fn bad_as_of() -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "AS OF SYSTEM TIME takes a timestamp or an interval")
}
