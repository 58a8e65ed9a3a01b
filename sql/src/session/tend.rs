//! VACUUM, ANALYZE, and REINDEX of more than a table.
//!
//! Each table is locked as in PostgreSQL while it is looked after, so that whoever holds it against schema changes holds it
//! against these, too, and SKIP_LOCKED has something to pass over. A superuser's VACUUM of everything takes no locks.

use std::sync::Arc;

use bytes::Bytes;
use cairn_txn::{LockStrength, Txn, TxnError};

use super::{ResultSink, Session, Severity};
use crate::ast::{Analyze, Ident, ObjectName, Reindex, ReindexTarget, TendedTable, Vacuum};
use crate::catalog::activity::Activity;
use crate::catalog::cache::CatalogView;
use crate::catalog::{CatalogReader, IndexDesc, TableDesc};
use crate::ddl::garbage;
use crate::plan::Utility;
use crate::role::denied;
use crate::storage::key;
use crate::storage::object_lock;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// How often VACUUM and ANALYZE begin anew: a few times will do for leases that move, and each may read whole tables.
const TRIES: u32 = 5;

/// A table to look after.
struct Tended {
    table: Arc<TableDesc>,
    /// The columns to analyze; empty: all.
    columns: Vec<Ident>,
    /// Rather than found: there is something to say where it is passed over.
    is_named: bool,
}

/// What is done.
#[derive(Clone, Copy)]
struct Tending {
    what: &'static str,
    skips_locked: bool,
    verbose: bool,
}

/// The statement that asks for it.
#[derive(Clone, Copy)]
enum Chore<'a> {
    Vacuum(&'a Vacuum),
    Analyze(&'a Analyze),
}

impl Session {
    /// VACUUM: garbage collection, which is always as thorough as FULL and FREEZE ask for. It counts the rows of tables that have
    /// statistics; with ANALYZE it makes those anew.
    pub(super) async fn vacuum(&mut self, vacuum: &Vacuum, sink: &mut dyn ResultSink) -> Result<()> {
        self.check_alone("VACUUM")?;
        self.tend(Chore::Vacuum(vacuum), TRIES, sink).await
    }

    /// Does a chore, and begins anew up to `most` times.
    async fn tend(&mut self, chore: Chore<'_>, most: u32, sink: &mut dyn ResultSink) -> Result<()> {
        let mut tries = 0;
        loop {
            let outcome = match chore {
                Chore::Vacuum(vacuum) => self.try_vacuum(vacuum, sink).await,
                Chore::Analyze(analyze) => self.try_analyze(analyze, sink).await,
            };
            match outcome {
                Err(error) if error.fields().retryable && tries < most => tries += 1,
                outcome => return outcome,
            }
            self.rollback().await;
            self.pause(tries).await;
        }
    }

    /// One attempt. Nothing of it does harm when it is done twice, as where a lease has moved.
    async fn try_vacuum(&mut self, vacuum: &Vacuum, sink: &mut dyn ResultSink) -> Result<()> {
        let tending = Tending { what: "vacuum", skips_locked: vacuum.skip_locked, verbose: vacuum.verbose };
        self.node.catch_up(&self.cancel).await?;
        let mut tables = self.tended(&vacuum.tables, tending, sink)?;
        // What its own snapshot would hold back is to go.
        self.rollback().await;
        // Compacting the whole store includes other roles' tables and other databases.
        if vacuum.tables.is_empty() && self.derived().view.acting.current.is_superuser {
            tables
                .iter()
                .filter(|_| vacuum.verbose)
                .for_each(|tended| self.say("vacuuming", &tended.table, sink));
            self.node.db().vacuum(&[(Bytes::new(), Bytes::new())], &self.cancel).await?;
            // What it leaves when it is canceled, the node's own collector takes up.
            tokio::select! {
                biased;
                () = self.cancel.canceled() => return Err(TxnError::Canceled.into()),
                collected = garbage::collect(self.node.env()) => collected?,
            };
        } else {
            let mut done = Vec::with_capacity(tables.len());
            for tended in tables {
                let options = self.derived().view.beside();
                let mut txn = self.node.db().begin(options);
                let outcome = self.vacuum_table(&mut txn, &tended, tending, sink).await;
                txn.rollback().await;
                if outcome? {
                    done.push(tended);
                }
            }
            tables = done;
        }
        let last_vacuum = self.node.db().store().env().clock.wall_micros();
        for tended in &tables {
            self.report_activity(
                &tended.table,
                &Activity { vacuum_count: 1, last_vacuum, ..Activity::default() },
            );
        }
        if vacuum.analyze {
            return self.analyze_tables(tables, Tending { what: "analyze", ..tending }, sink).await;
        }
        for tended in tables {
            self.count_anew(tended.table.id).await?;
        }
        Ok(())
    }

    /// Collects the garbage of a table, locked by `txn`; false: it was passed over.
    async fn vacuum_table(
        &mut self,
        txn: &mut Txn,
        tended: &Tended,
        tending: Tending,
        sink: &mut dyn ResultSink,
    ) -> Result<bool> {
        if tended.table.is_partitioned() {
            // Its partitions have the rows.
            return Ok(true);
        }
        if !lock(txn, tended, tending).await? {
            self.skip(tended, tending, SqlState::LOCK_NOT_AVAILABLE, sink);
            return Ok(false);
        }
        self.node.catch_up_with(txn).await?;
        let Some(table) = self.present().get(tended.table.id).cloned() else {
            self.skip(tended, tending, SqlState::UNDEFINED_TABLE, sink);
            return Ok(false);
        };
        if tending.verbose {
            self.say("vacuuming", &table, sink);
        }
        let span = |index: &IndexDesc| {
            let (start, end) = (key::index_prefix(index.id), key::index_end(index.id));
            (Bytes::copy_from_slice(&start), Bytes::copy_from_slice(&end))
        };
        let spans: Vec<_> = table.indexes.iter().map(span).collect();
        self.node.db().vacuum(&spans, &self.cancel).await?;
        // What was dropped is no part of the table, but its time may have come.
        self.node.wake_collector();
        Ok(true)
    }

    /// ANALYZE: scans the tables and stores statistics.
    pub(super) async fn analyze(&mut self, analyze: &Analyze, sink: &mut dyn ResultSink) -> Result<()> {
        // Else it is not for it alone to begin anew.
        let is_alone = !self.in_block() && !self.routines.is_inside();
        self.tend(Chore::Analyze(analyze), if is_alone { TRIES } else { 0 }, sink).await
    }

    async fn try_analyze(&mut self, analyze: &Analyze, sink: &mut dyn ResultSink) -> Result<()> {
        let tending =
            Tending { what: "analyze", skips_locked: analyze.skip_locked, verbose: analyze.verbose };
        self.node.catch_up(&self.cancel).await?;
        let tables = self.tended(&analyze.tables, tending, sink)?;
        self.analyze_tables(tables, tending, sink).await
    }

    async fn analyze_tables(
        &mut self,
        tables: Vec<Tended>,
        tending: Tending,
        sink: &mut dyn ResultSink,
    ) -> Result<()> {
        for tended in tables {
            self.ensure_transaction();
            let node = self.node.clone();
            let txn = self.txn.as_deref_mut().expect("just opened");
            if !lock(&mut txn.txn, &tended, tending).await? {
                self.skip(&tended, tending, SqlState::LOCK_NOT_AVAILABLE, sink);
                continue;
            }
            node.catch_up_with(&txn.txn).await?;
            let Some(table) = self.present().get(tended.table.id).cloned() else {
                self.skip(&tended, tending, SqlState::UNDEFINED_TABLE, sink);
                continue;
            };
            if tending.verbose {
                self.say("analyzing", &table, sink);
            }
            self.analyze_table(&table, &tended.columns).await?;
        }
        Ok(())
    }

    /// REINDEX of a schema or the database: table by table, each in a transaction of its own.
    pub(super) async fn reindex_all(&mut self, reindex: &Reindex, sink: &mut dyn ResultSink) -> Result<()> {
        let named = &reindex.name.name;
        let refused = |message: &str| Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message.to_owned()));
        let (word, is_schema) = match reindex.what {
            ReindexTarget::Schema => ("SCHEMA", true),
            ReindexTarget::System => ("SYSTEM", false),
            _ => ("DATABASE", false),
        };
        self.check_alone(&format!("REINDEX {word}"))?;
        let is_system = reindex.what == ReindexTarget::System;
        if is_system && reindex.concurrently {
            return refused("cannot reindex system catalogs concurrently");
        }
        self.node.catch_up(&self.cancel).await?;
        let (role, catalog) = (self.derived().view.acting.current.id, self.present());
        let whole = match is_schema {
            true => catalog.schema_named(named).ok_or_else(|| {
                let message = format!("schema \"{named}\" does not exist");
                SqlError::new(SqlState::INVALID_SCHEMA_NAME, message)
            })?,
            false if *named != self.database.name => {
                return refused("can only reindex the currently open database");
            }
            false => catalog.database,
        };
        if catalog.get(whole).is_some_and(|whole| !catalog.acts_for(role, whole.owner)) {
            let kind = if is_schema { "schema" } else { "database" };
            return Err(denied(format!("must be owner of {kind} {named}")));
        }
        let is_meant = |table: &&Arc<TableDesc>| {
            // The system's own tables have no indexes.
            let is_within = if is_schema { table.schema == whole } else { !is_system };
            is_within && table.has_rows() && !table.is_partitioned() && !table.is_temporary()
        };
        let tables: Vec<Oid> = catalog.tables().filter(is_meant).map(|table| table.id).collect();
        for table in tables {
            let catalog = self.present();
            let Some(table) = catalog.get(table) else { continue };
            let schema = Some(catalog.schema_name(table.schema).to_owned());
            let name = ObjectName { schema, name: table.name.clone(), ..ObjectName::default() };
            let one = Reindex { what: ReindexTarget::Table, name, concurrently: reindex.concurrently };
            match self.schema_change(&Utility::Reindex(one), sink).await {
                Ok(_) => self.commit().await?,
                // It was dropped while it was waited for.
                Err(error) if error.state() == SqlState::UNDEFINED_TABLE => self.rollback().await,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The tables named, with their partitions, or all, as far as the current role may look after them.
    fn tended(
        &mut self,
        named: &[TendedTable],
        tending: Tending,
        sink: &mut dyn ResultSink,
    ) -> Result<Vec<Tended>> {
        let derived = self.derived();
        let view = CatalogView {
            catalog: derived.view.catalog.clone(),
            search_path: derived.view.search_path.clone(),
        };
        let mut found = Vec::with_capacity(named.len());
        if named.is_empty() {
            let tables = view.catalog.tables().filter(|table| table.has_rows()).cloned();
            found.extend(tables.map(|table| Tended { table, columns: Vec::new(), is_named: false }));
        }
        for TendedTable { name, columns } in named {
            // Their rows are made when they are read: there is no garbage, and nothing to estimate.
            if view.system_view(name.schema.as_deref(), &name.name).is_some() {
                continue;
            }
            let table = view.table(name.schema.as_deref(), &name.name).ok_or_else(|| {
                SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist"))
            })?;
            if !table.has_rows() {
                let (name, what) = (&table.name, tending.what);
                let message =
                    format!("skipping \"{name}\" --- cannot {what} non-tables or special system tables");
                self.tell(Severity::Warning, &SqlError::new(SqlState::WARNING, message), sink);
                continue;
            }
            let partitions =
                if table.is_partitioned() { view.catalog.descendants(table.id) } else { Vec::new() };
            found.push(Tended { table, columns: columns.clone(), is_named: true });
            let partitions = partitions.into_iter().filter_map(|id| view.catalog.get(id).cloned());
            found.extend(partitions.map(|table| Tended { table, columns: columns.clone(), is_named: false }));
        }
        found.retain(|tended| self.may_tend(&tended.table, tending, sink));
        Ok(found)
    }

    /// Whether the current role may look after a table; if not, it is warned.
    fn may_tend(&mut self, table: &TableDesc, tending: Tending, sink: &mut dyn ResultSink) -> bool {
        let (role, catalog) = (self.derived().view.acting.current.id, self.present());
        let may = [table.owner, catalog.get(catalog.database).map_or(0, |database| database.owner)]
            .into_iter()
            .any(|owner| catalog.acts_for(role, owner));
        if !may {
            let (name, what) = (&table.name, tending.what);
            let message = format!("skipping \"{name}\" --- only table or database owner can {what} it");
            self.tell(Severity::Warning, &SqlError::new(SqlState::WARNING, message), sink);
        }
        may
    }

    /// Warns that a table is passed over.
    fn skip(&self, tended: &Tended, tending: Tending, why: SqlState, sink: &mut dyn ResultSink) {
        if tended.is_named {
            let reason = match why {
                SqlState::LOCK_NOT_AVAILABLE => "lock not available",
                _ => "relation no longer exists",
            };
            let message = format!("skipping {} of \"{}\" --- {reason}", tending.what, tended.table.name);
            self.tell(Severity::Warning, &SqlError::new(why, message), sink);
        }
    }

    /// With VERBOSE, says what is done to a table.
    fn say(&self, what: &str, table: &TableDesc, sink: &mut dyn ResultSink) {
        let catalog = self.present();
        let message = format!("{what} \"{}.{}\"", catalog.schema_name(table.schema), table.name);
        self.tell(Severity::Info, &SqlError::new(SqlState::SUCCESS, message), sink);
    }
}

/// Locks a table for a transaction; false: others have it, who are not waited for.
async fn lock(txn: &mut Txn, tended: &Tended, tending: Tending) -> Result<bool> {
    // Who locks a partition locks what it belongs to ([`super::lock_table`]), which has no rows to look after.
    let is_whole = tended.table.is_partitioned();
    let strength = if is_whole { LockStrength::AccessShare } else { LockStrength::ShareUpdateExclusive };
    let key = object_lock(tended.table.id);
    if tending.skips_locked && !is_whole {
        return Ok(txn.try_lock(&key, strength).await?);
    }
    txn.lock(&key, strength).await?;
    Ok(true)
}
