//! The part of a session that is available to handlers that run no other statements.

use std::sync::Arc;

use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::role::Role;
use cairn_sql_catalog::settings::Settings;
use cairn_sql_parser::ast::{Execute, TransactionModes};
use cairn_sql_types::{Datum, Oid, TextContext, Type};
use cairn_txn::CancelToken;
use parking_lot::MutexGuard;

use super::execute::evaluate_arguments;
use crate::session::context::{SessionContext, SessionEffects};
use crate::session::transaction::Transaction;
use crate::session::{ResultSink, Session, Severity, SqlNode};
use crate::{Result, SqlError, SqlState};

/// Gives a handler the node, the catalog, the settings and the transaction. It hides the session's
/// portals, cursors, prepared statements and retry journal, and offers no way to run a statement.
///
/// It borrows the session instead of copying from it, because the catalog view must follow the
/// refreshes, commits and setting changes that happen while the handler runs.
pub(crate) struct CommandContext<'a> {
    session: &'a mut Session,
}

impl<'a> CommandContext<'a> {
    pub fn new(session: &'a mut Session) -> CommandContext<'a> {
        CommandContext { session }
    }

    pub fn node(&self) -> &Arc<SqlNode> {
        &self.session.node
    }

    pub fn cancel(&self) -> &CancelToken {
        &self.session.cancel
    }

    pub fn effects(&self) -> MutexGuard<'_, SessionEffects> {
        self.session.effects.lock()
    }

    /// Returns whether the statement runs inside a routine.
    pub fn is_nested(&self) -> bool {
        self.session.routines.is_nested()
    }

    /// Sends a notice, unless `client_min_messages` filters it out.
    pub fn send_notice(&self, severity: Severity, notice: &SqlError, sink: &mut dyn ResultSink) {
        self.session.send_notice(severity, notice, sink);
    }

    /// Evaluates the arguments as constants of `types`, and applies their side effects.
    pub fn evaluate_arguments(
        &mut self,
        execute: &Execute,
        types: &[Type],
    ) -> impl Future<Output = Result<Arc<[Datum]>>> {
        evaluate_arguments(self.session, execute, types)
    }
}

/// The catalog and the session's roles.
impl CommandContext<'_> {
    /// Returns the catalog, search path and roles that the statement sees.
    pub fn view(&mut self) -> &Arc<SessionContext> {
        &self.session.derived().view
    }

    pub fn text(&mut self) -> &Arc<TextContext> {
        &self.session.derived().text
    }

    /// Returns the view's catalog and search path, for name resolution.
    pub fn catalog_view(&mut self) -> CatalogView {
        self.session.catalog_view()
    }

    /// Returns the latest cached catalog with the session's own changes, even in a historical read.
    pub fn current_catalog(&self) -> Arc<Catalog> {
        self.session.current_catalog()
    }

    /// Brings the node's cached catalog up to date.
    pub fn refresh_catalog(&self) -> impl Future<Output = Result<()>> {
        self.session.node.refresh_catalog(&self.session.cancel)
    }

    /// See [`cairn_sql_exec::ExecEnv::refresh_catalog_nearby`].
    pub fn refresh_catalog_nearby(&self) -> impl Future<Output = Result<()>> {
        self.session.node.refresh_catalog_nearby(&self.session.cancel)
    }

    /// Refreshes the catalog if the session's privileges may have changed on another node.
    pub fn refresh_privileges(&mut self) -> impl Future<Output = Result<()>> {
        self.session.refresh_privileges()
    }

    /// Returns the role whose privileges apply.
    pub fn current_role(&mut self) -> Oid {
        self.session.current_role()
    }

    /// Returns the authenticated role.
    pub fn login(&self) -> &Arc<Role> {
        &self.session.login
    }

    /// Returns whether the session acts as the owner of a routine or other object.
    pub fn has_definer(&self) -> bool {
        self.session.definer.is_some()
    }
}

/// The settings.
impl CommandContext<'_> {
    pub fn settings(&self) -> &Settings {
        &self.session.settings
    }

    /// A transaction must be open, so that a rollback undoes the change.
    pub fn settings_mut(&mut self) -> &mut Settings {
        &mut self.session.settings
    }

    /// Propagates changed settings to the open transaction.
    pub fn sync_txn_settings(&mut self) {
        self.session.sync_txn_settings();
    }
}

/// The transaction. The [`Session`] methods of the same names have the details.
impl CommandContext<'_> {
    pub fn ensure_transaction(&mut self) {
        self.session.ensure_transaction();
    }

    /// Returns the open transaction. Panics if there is none.
    pub fn txn(&mut self) -> &mut Transaction {
        self.session.txn.as_deref_mut().expect("the handler runs in a transaction")
    }

    pub fn in_block(&self) -> bool {
        self.session.in_block()
    }

    pub fn check_not_in_block(&self, what: &str) -> Result<()> {
        self.session.check_not_in_block(what)
    }

    /// Warns if a statement whose effect ends with the transaction runs outside a transaction
    /// block.
    pub fn warn_outside_block(&self, what: &str, sink: &mut dyn ResultSink) {
        if !self.in_block() {
            let message = format!("{what} can only be used in transaction blocks");
            self.send_notice(
                Severity::Warning,
                &SqlError::new(SqlState::NO_ACTIVE_TRANSACTION, message),
                sink,
            );
        }
    }

    pub fn set_modes(&mut self, modes: &TransactionModes) -> impl Future<Output = Result<()>> {
        self.session.set_modes(modes)
    }

    pub fn import_snapshot(&mut self, name: &str) -> impl Future<Output = Result<()>> {
        self.session.import_snapshot(name)
    }

    pub fn commit(&mut self) -> impl Future<Output = Result<()>> {
        self.session.commit()
    }

    pub fn rollback(&mut self) -> impl Future<Output = ()> {
        self.session.rollback()
    }

    pub fn backoff(&mut self, tries: u32) -> impl Future<Output = ()> {
        self.session.backoff(tries)
    }
}
