//! The session in which a subscription applies changes.
//!
//! One transaction writes to the tables of several owners, who need not trust each other. Each
//! statement and each deferred trigger therefore runs as the owner of its table, in a
//! security-restricted operation, and its changes to settings are undone. The session is also
//! [unattended](super::unattended), which covers code that the table's owner has not written.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::role::{Role, permission_denied};
use cairn_sql_catalog::{Catalog, DatabaseDesc};
use cairn_sql_exec::dml::triggers::TriggerCall;
use cairn_sql_parser::ast::Statement;
use cairn_sql_parser::parse;
use cairn_sql_types::{Datum, Oid, StoredCode, TextContext, Type};
use cairn_txn::{LockStrength, Txn};

use super::commands::constraints::{ConstraintTiming, check_all_deferred};
use super::commands::run_utility;
use super::prepared::portal::Prepared;
use super::run::FetchOptions;
use super::unattended::check_authors;
use super::{ClientInfo, CollectingSink, Session, SqlNode, StatementToRun};
use crate::{Result, SqlState};

/// Settings that override the defaults of the role and the database.
const SETTINGS: [(&str, &str); 12] = [
    ("application_name", "cairn subscription"),
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("extra_float_digits", "1"),
    ("default_transaction_isolation", "read committed"),
    ("default_transaction_read_only", "off"),
    ("lock_timeout", "0"),
    ("search_path", "pg_catalog"),
    ("session_replication_role", "replica"),
    // A table that is empty when its statements are planned may soon be large.
    ("enable_seqscan", "off"),
    ("plan_cache_mode", "force_generic_plan"),
];

/// A session without a client. After an error, the caller must roll back.
pub(crate) struct ApplySession {
    session: Box<Session>,
    subscription: Oid,
}

impl ApplySession {
    /// Opens a session of `owner`, who must be a superuser.
    pub fn open(
        node: &Arc<SqlNode>,
        id: u32,
        owner: Arc<Role>,
        database: Arc<DatabaseDesc>,
        subscription: Oid,
    ) -> Result<Self> {
        let settings = SETTINGS.map(|(name, value)| (name.into(), value.into())).into();
        let client = ClientInfo { user: owner.name.clone(), settings, ..ClientInfo::default() };
        let mut session = Box::new(Session::with_login(node, id, client, owner, database)?);
        session.set_unattended();
        let cancel = session.cancel_token();
        session.on_terminate(Arc::new(move || cancel.cancel()));
        let mut effects = session.effects.lock();
        (effects.is_restricted, effects.isolates_triggers) = (true, true);
        drop(effects);
        Ok(ApplySession { session, subscription })
    }

    pub fn cancel_token(&self) -> cairn_txn::CancelToken {
        self.session.cancel_token()
    }

    /// Returns the node's cached catalog of the session's database, with the session's changes.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.session.current_catalog()
    }

    /// Returns the context in which to parse values.
    pub fn text(&mut self) -> &TextContext {
        &self.session.derived().text
    }

    /// Returns the open transaction, after beginning one if necessary.
    pub fn txn(&mut self) -> &mut Txn {
        let session = &mut *self.session;
        if session.txn.is_none() {
            session.ensure_transaction();
            // After a conflict the publisher sends the changes again, so nothing is recorded here.
            session.journal.disable();
            session.statement_time = None;
            session.apply_settings = Some(session.settings.save());
            // One statement of the publisher arrives as many, so deferrable keys may collide
            // in between.
            session.effects.lock().timing = ConstraintTiming::all_deferred();
            session.report_active("applying changes".into());
        }
        let txn = session.txn.as_deref_mut().expect("just opened");
        (txn.explicit, txn.shared, txn.has_explicit_locks) = (true, true, true);
        &mut txn.txn
    }

    /// Locks a table for writing, so that its columns and owner in [`Self::catalog`] are current.
    /// Fails with 42501 if the subscription is paused, if code would run as a disabled role, or if
    /// the owner of a partition could run code as the owner of the table.
    pub async fn lock_table(&mut self, table: Oid) -> Result<()> {
        self.txn();
        let txn = self.session.txn.as_deref_mut().expect("just opened");
        txn.lock_relation(table, LockStrength::RowExclusive).await?;
        self.session.node.refresh_catalog_for(&txn.txn).await?;
        let catalog = self.catalog();
        let all = catalog.get(self.session.database.id).map_or(&[][..], |database| database.subscriptions());
        let own = all.iter().find(|desc| desc.id == self.subscription);
        own.and_then(|desc| desc.paused_error(SqlState::INSUFFICIENT_PRIVILEGE)).map_or(Ok(()), Err)?;
        if let Some(table) = catalog.table(table)
            && catalog.roles.get(table.owner).is_some_and(|owner| owner.is_disabled)
            && table.has_replica_code()
        {
            return Err(permission_denied(format!("the owner of table \"{}\" is disabled", table.name))
                .hint("Let the role log in again, or give the table to another role."));
        }
        let Some(root) = catalog.table(table).filter(|root| root.is_partitioned()) else { return Ok(()) };
        let partitions = catalog.descendants(table).into_iter().filter_map(|id| catalog.table(id));
        partitions
            .filter(|partition| partition.owner != root.owner && partition.has_code_as_partition())
            .try_for_each(|partition| {
                check_authors(&catalog, StoredCode::Definition(partition.id), root.owner)
            })
    }

    /// Makes the following statements run with the privileges of `role`.
    pub fn act_as(&mut self, role: Oid) {
        self.txn();
        if self.session.definer != Some(role) {
            self.session.switch_role(role);
        }
    }

    /// Prepares a query whose parameters have the given types.
    pub async fn prepare(&mut self, sql: &str, types: Vec<Option<Type>>) -> Result<Arc<Prepared>> {
        self.session.make_prepared(Some(parse_statement(sql)?), sql.into(), types, None).await
    }

    /// Runs a prepared query, and returns the number of rows that it found or changed.
    pub fn execute<'a>(
        &'a mut self,
        prepared: &'a Prepared,
        params: Arc<[Datum]>,
    ) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            let compiled =
                self.session.compile_prepared(prepared).await?.expect("the statement is not empty");
            let sink = &mut CollectingSink::default();
            let (tag, _) =
                self.session.run_query(&compiled, prepared, params, FetchOptions::PLAIN, sink).await?;
            self.session.restore_apply_settings();
            Ok(tag
                .and_then(|tag| tag.rsplit(' ').next()?.parse().ok())
                .expect("a query's tag ends with a count"))
        })
    }

    /// Runs TRUNCATE, or starts COPY FROM STDIN.
    pub async fn run_utility(&mut self, sql: &str) -> Result<()> {
        let work = StatementToRun {
            is_simple: false,
            statement: parse_statement(sql)?,
            text: sql.into(),
            compiled: None,
            params: Arc::default(),
            formats: Arc::default(),
            variables: None,
        };
        run_utility(&mut self.session, work, &mut CollectingSink::default(), false).await.map(drop)
    }

    pub async fn copy_data(&mut self, data: &[u8]) -> Result<()> {
        self.session.copy_data(data).await
    }

    /// Ends COPY FROM STDIN and returns the number of rows.
    pub async fn copy_done(&mut self) -> Result<u64> {
        let mut sink = CollectingSink::default();
        self.session.copy_done(&mut sink).await?;
        self.session.restore_apply_settings();
        Ok(sink.tag.strip_prefix("COPY ").and_then(|rows| rows.parse().ok()).unwrap_or(0))
    }

    /// Checks the deferred constraints and fires the deferred triggers.
    pub async fn run_deferred(&mut self) -> Result<()> {
        if self.session.txn.as_ref().is_some_and(|txn| txn.txn.writes.deferred_items().next().is_some()) {
            let checks: BoxFuture<'_, _> = check_all_deferred(&mut self.session);
            checks.await?;
            self.session.effects.lock().timing = ConstraintTiming::all_deferred();
        }
        Ok(())
    }

    pub fn commit(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let outcome = self.session.commit().await;
            self.session.report_idle();
            outcome
        })
    }

    pub async fn rollback(&mut self) {
        self.session.copy = None;
        self.session.discard_effects().await;
        Box::pin(self.session.rollback()).await;
        self.session.report_idle();
    }

    pub async fn close(&mut self) {
        self.session.close().await;
    }
}

impl Session {
    /// Fires a trigger that does not belong to the running query: a deferred or TRUNCATE trigger.
    /// While changes are applied, it runs as `role` and neither sees nor leaves changed settings.
    pub(super) fn fire_isolated<'a>(
        &'a mut self,
        call: TriggerCall<'a>,
        role: Oid,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if self.apply_settings.is_none() {
                return self.fire_trigger(call).await.map(drop);
            }
            self.apply_effects().await?;
            let (settings, caller) = (self.settings.save(), self.switch_role(role));
            self.restore_apply_settings();
            let fired = match self.fire_trigger(call).await {
                Ok(_) => self.apply_effects().await,
                Err(error) => Err(error),
            };
            self.restore_role(caller);
            self.settings.restore(&settings);
            self.sync_txn_settings();
            fired
        })
    }

    fn restore_apply_settings(&mut self) {
        let generation = self.settings.generation();
        self.settings.restore(self.apply_settings.as_ref().expect("the session applies changes"));
        if self.settings.generation() != generation {
            self.sync_txn_settings();
        }
    }
}

fn parse_statement(sql: &str) -> Result<Arc<Statement>> {
    Ok(Arc::new(parse::parse_one(sql)?.expect("the statement is not empty").statement))
}
