//! Maintenance commands: VACUUM, ANALYZE, and REINDEX of a schema or database.
//!
//! Each table is locked in the same mode as in PostgreSQL while it is processed. A lock that blocks
//! schema changes therefore blocks these commands too, and SKIP_LOCKED has locks to skip. A
//! superuser's VACUUM of the whole store takes no locks.

use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::activity::Activity;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::rowenc::{key, object_lock};
use cairn_sql_catalog::{CatalogReader, IndexDesc, TableDesc};
use cairn_sql_ddl::garbage;
use cairn_sql_parser::ast::{Analyze, Ident, ObjectName, Reindex, ReindexTarget, Vacuum, VacuumRelation};
use cairn_sql_planner::plan::Utility;
use cairn_sql_types::Oid;
use cairn_txn::{LockStrength, Txn, TxnError};

use crate::session::{ResultSink, Session, Severity};
use crate::{Result, SqlError, SqlState};

/// Maximum number of retries of VACUUM and ANALYZE. A few are enough to survive lease transfers,
/// and each may read whole tables.
const MAX_RETRIES: u32 = 5;

/// A table to vacuum or analyze.
struct MaintenanceTarget {
    table: Arc<TableDesc>,
    /// The columns to analyze; empty means all.
    columns: Vec<Ident>,
    /// Whether the statement names the table. Skipping it then raises a warning.
    is_named: bool,
}

#[derive(Clone, Copy)]
struct MaintenanceOptions {
    /// `vacuum` or `analyze`, for messages.
    command: &'static str,
    skips_locked: bool,
    verbose: bool,
}

#[derive(Clone, Copy)]
enum MaintenanceCommand<'a> {
    Vacuum(&'a Vacuum),
    Analyze(&'a Analyze),
}

impl Session {
    /// Executes VACUUM, which runs MVCC garbage collection. It is always as thorough as FULL and
    /// FREEZE require. It also refreshes the row count of tables that have statistics, or with
    /// ANALYZE recomputes the statistics.
    pub(crate) async fn vacuum(&mut self, vacuum: &Vacuum, sink: &mut dyn ResultSink) -> Result<()> {
        self.check_not_in_block("VACUUM")?;
        self.run_maintenance(MaintenanceCommand::Vacuum(vacuum), MAX_RETRIES, sink).await
    }

    /// Runs a maintenance command, with up to `max_retries` retries.
    async fn run_maintenance(
        &mut self,
        command: MaintenanceCommand<'_>,
        max_retries: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<()> {
        let mut tries = 0;
        loop {
            let outcome = match command {
                MaintenanceCommand::Vacuum(vacuum) => self.try_vacuum(vacuum, sink).await,
                MaintenanceCommand::Analyze(analyze) => self.try_analyze(analyze, sink).await,
            };
            match outcome {
                Err(error) if error.fields().retryable && tries < max_retries => tries += 1,
                outcome => return outcome,
            }
            self.rollback().await;
            self.backoff(tries).await;
        }
    }

    /// Runs one attempt. It is idempotent, so it can be repeated after a lease transfer.
    async fn try_vacuum(&mut self, vacuum: &Vacuum, sink: &mut dyn ResultSink) -> Result<()> {
        let opts = MaintenanceOptions {
            command: "vacuum",
            skips_locked: vacuum.skip_locked,
            verbose: vacuum.verbose,
        };
        self.node.refresh_catalog(&self.cancel).await?;
        let mut tables = self.maintenance_targets(&vacuum.tables, opts, sink)?;
        // End the transaction, so that its snapshot does not hold back garbage collection.
        self.rollback().await;
        // Compacting the whole store includes other roles' tables and other databases.
        if vacuum.tables.is_empty() && self.derived().view.acting.current.is_superuser {
            tables
                .iter()
                .filter(|_| vacuum.verbose)
                .for_each(|target| self.report_verbose("vacuuming", &target.table, sink));
            self.node.db().vacuum(&[(Bytes::new(), Bytes::new())], &self.cancel).await?;
            // If this is canceled, the node's background collector finishes the work.
            tokio::select! {
                biased;
                () = self.cancel.canceled() => return Err(TxnError::Canceled.into()),
                collected = garbage::collect(self.node.env()) => collected?,
            };
        } else {
            let mut done = Vec::with_capacity(tables.len());
            for target in tables {
                let options = self.derived().view.beside();
                let mut txn = self.node.db().begin(options);
                let outcome = self.vacuum_table(&mut txn, &target, opts, sink).await;
                txn.rollback().await;
                if outcome? {
                    done.push(target);
                }
            }
            tables = done;
        }
        let last_vacuum = self.node.db().store().env().clock.wall_micros();
        for target in &tables {
            self.report_activity(
                &target.table,
                &Activity { vacuum_count: 1, last_vacuum, ..Activity::default() },
            );
        }
        if vacuum.analyze {
            return self
                .analyze_tables(tables, MaintenanceOptions { command: "analyze", ..opts }, sink)
                .await;
        }
        for target in tables {
            self.refresh_row_count(target.table.id).await?;
        }
        Ok(())
    }

    /// Locks a table in `txn` and collects its garbage. Returns false if the table was skipped.
    async fn vacuum_table(
        &mut self,
        txn: &mut Txn,
        target: &MaintenanceTarget,
        opts: MaintenanceOptions,
        sink: &mut dyn ResultSink,
    ) -> Result<bool> {
        if target.table.is_partitioned() {
            // The rows are in its partitions.
            return Ok(true);
        }
        if !lock_target(txn, target, opts).await? {
            self.warn_skipped(target, opts, SqlState::LOCK_NOT_AVAILABLE, sink);
            return Ok(false);
        }
        self.node.refresh_catalog_for(txn).await?;
        let Some(table) = self.current_catalog().table(target.table.id).cloned() else {
            self.warn_skipped(target, opts, SqlState::UNDEFINED_TABLE, sink);
            return Ok(false);
        };
        if opts.verbose {
            self.report_verbose("vacuuming", &table, sink);
        }
        let span = |index: &IndexDesc| {
            let (start, end) = (key::index_prefix(index.id), key::index_end(index.id));
            (Bytes::copy_from_slice(&start), Bytes::copy_from_slice(&end))
        };
        let spans: Vec<_> = table.indexes.iter().map(span).collect();
        self.node.db().vacuum(&spans, &self.cancel).await?;
        // Dropped indexes are not part of the table, but may be due for removal now.
        self.node.wake_collector();
        Ok(true)
    }

    /// Executes ANALYZE.
    pub(crate) async fn analyze(&mut self, analyze: &Analyze, sink: &mut dyn ResultSink) -> Result<()> {
        // The statement can be retried on its own only if it is alone in its transaction.
        let is_alone = !self.in_block() && !self.routines.is_nested();
        self.run_maintenance(
            MaintenanceCommand::Analyze(analyze),
            if is_alone { MAX_RETRIES } else { 0 },
            sink,
        )
        .await
    }

    async fn try_analyze(&mut self, analyze: &Analyze, sink: &mut dyn ResultSink) -> Result<()> {
        let opts = MaintenanceOptions {
            command: "analyze",
            skips_locked: analyze.skip_locked,
            verbose: analyze.verbose,
        };
        self.node.refresh_catalog(&self.cancel).await?;
        let tables = self.maintenance_targets(&analyze.tables, opts, sink)?;
        self.analyze_tables(tables, opts, sink).await
    }

    async fn analyze_tables(
        &mut self,
        tables: Vec<MaintenanceTarget>,
        opts: MaintenanceOptions,
        sink: &mut dyn ResultSink,
    ) -> Result<()> {
        for target in tables {
            self.ensure_transaction();
            let node = self.node.clone();
            let txn = self.txn.as_deref_mut().expect("just opened");
            if !lock_target(&mut txn.txn, &target, opts).await? {
                self.warn_skipped(&target, opts, SqlState::LOCK_NOT_AVAILABLE, sink);
                continue;
            }
            node.refresh_catalog_for(&txn.txn).await?;
            let Some(table) = self.current_catalog().table(target.table.id).cloned() else {
                self.warn_skipped(&target, opts, SqlState::UNDEFINED_TABLE, sink);
                continue;
            };
            if opts.verbose {
                self.report_verbose("analyzing", &table, sink);
            }
            self.analyze_table(&table, &target.columns).await?;
        }
        Ok(())
    }

    /// Executes REINDEX of a schema or database, with one transaction per table.
    pub(crate) async fn reindex_all(&mut self, reindex: &Reindex, sink: &mut dyn ResultSink) -> Result<()> {
        let named = &reindex.name.name;
        let unsupported =
            |message: &str| Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message.to_owned()));
        let (word, is_schema) = match reindex.target {
            ReindexTarget::Schema => ("SCHEMA", true),
            ReindexTarget::System => ("SYSTEM", false),
            _ => ("DATABASE", false),
        };
        self.check_not_in_block(&format!("REINDEX {word}"))?;
        let is_system = reindex.target == ReindexTarget::System;
        if is_system && reindex.concurrently {
            return unsupported("cannot reindex system catalogs concurrently");
        }
        self.node.refresh_catalog(&self.cancel).await?;
        let (role, catalog) = (self.derived().view.acting.current.id, self.current_catalog());
        let container = match is_schema {
            true => catalog.schema_named(named).ok_or_else(|| {
                let message = format!("schema \"{named}\" does not exist");
                SqlError::new(SqlState::INVALID_SCHEMA_NAME, message)
            })?,
            false if *named != self.database.name => {
                return unsupported("can only reindex the currently open database");
            }
            false => catalog.database,
        };
        if catalog.get(container).is_some_and(|container| !catalog.has_privs_of_role(role, container.owner)) {
            let kind = if is_schema { "schema" } else { "database" };
            return Err(permission_denied(format!("must be owner of {kind} {named}")));
        }
        let is_selected = |table: &&Arc<TableDesc>| {
            // System tables have no indexes.
            let is_within = if is_schema { table.schema == container } else { !is_system };
            is_within && table.has_rows() && !table.is_partitioned() && !table.is_temporary()
        };
        let tables: Vec<Oid> = catalog.tables().filter(is_selected).map(|table| table.id).collect();
        for table in tables {
            let catalog = self.current_catalog();
            let Some(table) = catalog.table(table) else { continue };
            let schema = Some(catalog.schema_name(table.schema).to_owned());
            let name = ObjectName { schema, name: table.name.clone(), ..ObjectName::default() };
            let one = Reindex { target: ReindexTarget::Table, name, concurrently: reindex.concurrently };
            match self.run_ddl(&Utility::Reindex(one), sink).await {
                Ok(_) => self.commit().await?,
                // The table was dropped during the wait for its lock.
                Err(error) if error.state() == SqlState::UNDEFINED_TABLE => self.rollback().await,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the named tables and their partitions, or all tables if none is named. Skips tables
    /// that the current role may not maintain.
    fn maintenance_targets(
        &mut self,
        named: &[VacuumRelation],
        opts: MaintenanceOptions,
        sink: &mut dyn ResultSink,
    ) -> Result<Vec<MaintenanceTarget>> {
        let derived = self.derived();
        let view = CatalogView {
            catalog: derived.view.catalog.clone(),
            search_path: derived.view.search_path.clone(),
        };
        let mut found = Vec::with_capacity(named.len());
        if named.is_empty() {
            let tables = view.catalog.tables().filter(|table| table.has_rows()).cloned();
            found.extend(tables.map(|table| MaintenanceTarget {
                table,
                columns: Vec::new(),
                is_named: false,
            }));
        }
        for VacuumRelation { name, columns } in named {
            // System views compute their rows on read, so they have no garbage and need no
            // statistics.
            if view.system_view(name.schema.as_deref(), &name.name).is_some() {
                continue;
            }
            let table = view.table(name.schema.as_deref(), &name.name).ok_or_else(|| {
                SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist"))
            })?;
            if !table.has_rows() {
                let (name, what) = (&table.name, opts.command);
                let message =
                    format!("skipping \"{name}\" --- cannot {what} non-tables or special system tables");
                self.send_notice(Severity::Warning, &SqlError::new(SqlState::WARNING, message), sink);
                continue;
            }
            let partitions =
                if table.is_partitioned() { view.catalog.descendants(table.id) } else { Vec::new() };
            found.push(MaintenanceTarget { table, columns: columns.clone(), is_named: true });
            let partitions = partitions.into_iter().filter_map(|id| view.catalog.table(id).cloned());
            found.extend(partitions.map(|table| MaintenanceTarget {
                table,
                columns: columns.clone(),
                is_named: false,
            }));
        }
        found.retain(|target| self.check_can_maintain(&target.table, opts, sink));
        Ok(found)
    }

    /// Returns whether the current role may maintain a table, and warns if not.
    fn check_can_maintain(
        &mut self,
        table: &TableDesc,
        opts: MaintenanceOptions,
        sink: &mut dyn ResultSink,
    ) -> bool {
        let (role, catalog) = (self.derived().view.acting.current.id, self.current_catalog());
        let allowed = [table.owner, catalog.get(catalog.database).map_or(0, |database| database.owner)]
            .into_iter()
            .any(|owner| catalog.has_privs_of_role(role, owner));
        if !allowed {
            let (name, what) = (&table.name, opts.command);
            let message = format!("skipping \"{name}\" --- only table or database owner can {what} it");
            self.send_notice(Severity::Warning, &SqlError::new(SqlState::WARNING, message), sink);
        }
        allowed
    }

    /// Warns that a table was skipped, if the statement named it.
    fn warn_skipped(
        &self,
        target: &MaintenanceTarget,
        opts: MaintenanceOptions,
        state: SqlState,
        sink: &mut dyn ResultSink,
    ) {
        if target.is_named {
            let reason = match state {
                SqlState::LOCK_NOT_AVAILABLE => "lock not available",
                _ => "relation no longer exists",
            };
            let message = format!("skipping {} of \"{}\" --- {reason}", opts.command, target.table.name);
            self.send_notice(Severity::Warning, &SqlError::new(state, message), sink);
        }
    }

    /// Sends a VERBOSE progress message about a table.
    fn report_verbose(&self, what: &str, table: &TableDesc, sink: &mut dyn ResultSink) {
        let catalog = self.current_catalog();
        let message = format!("{what} \"{}.{}\"", catalog.schema_name(table.schema), table.name);
        self.send_notice(Severity::Info, &SqlError::new(SqlState::SUCCESS, message), sink);
    }
}

/// Locks a table in `txn`. Returns false if SKIP_LOCKED is set and the lock is not available.
async fn lock_target(txn: &mut Txn, target: &MaintenanceTarget, opts: MaintenanceOptions) -> Result<bool> {
    // Locking a partition also locks its parents (see [`super::lock_table`]). A partitioned table
    // has no rows to process, so a weak lock on it is enough.
    let is_partitioned = target.table.is_partitioned();
    let strength =
        if is_partitioned { LockStrength::AccessShare } else { LockStrength::ShareUpdateExclusive };
    let key = object_lock(target.table.id);
    if opts.skips_locked && !is_partitioned {
        return Ok(txn.try_lock(&key, strength).await?);
    }
    txn.lock(&key, strength).await?;
    Ok(true)
}
