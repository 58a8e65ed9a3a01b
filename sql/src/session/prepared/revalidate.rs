//! Checks a statement's plan against catalog changes that other nodes have committed.
//!
//! A statement normally learns the catalog version from the leaseholder when it locks its tables.
//! In a transaction that already holds those locks it sends no such request, and GRANT, REVOKE and
//! role changes do not conflict with the locks. Every leaseholder response carries the catalog
//! version, though. So the statement starts with its cached plan, and the session revalidates that
//! plan before the client sees the first row, the command tag or an error. This costs an extra
//! request only if the statement has not contacted a leaseholder by then.
//!
//! A plan that could reveal data through a side effect, calls `setval` or computes the argument of
//! `nextval` is not started this way: [`Session::lock_tables`] fetches the catalog version first.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::{Catalog, Descriptor, TableDesc, oids};
use cairn_sql_expr::SessionView;
use cairn_sql_types::Oid;
use cairn_txn::{Isolation, TxnError};

use super::plan_cache::Executable;
use crate::session::Session;
use crate::session::context::SessionContext;
use crate::{Result, SqlError, SqlState};

impl Session {
    /// Schedules [`Session::revalidate`] if locking the plan's tables did not yield the catalog
    /// version.
    pub(crate) fn schedule_revalidation(&mut self, executable: &Executable) {
        let is_checked = self.txn.as_ref().is_none_or(|txn| txn.is_plan_checked);
        if is_checked || executable.tables.is_empty() || self.routines.is_nested() {
            return;
        }
        // `derived()` would switch to a catalog that is newer than the plan.
        let planned_with = match &self.derived {
            Some(derived) => derived.view.clone(),
            None => self.derived().view.clone(),
        };
        self.txn.as_deref_mut().expect("checked above").unvalidated = Some(planned_with);
    }

    /// Takes the scheduled revalidation, if any. Returns `None` if the statement failed with an
    /// `error` that reveals nothing about the data, such as a cancellation.
    pub(crate) fn take_revalidation(&mut self, error: Option<&SqlError>) -> Option<Arc<SessionContext>> {
        let planned_with = self.txn.as_deref_mut()?.unvalidated.take()?;
        let is_opaque = |error: &SqlError| {
            [SqlState::QUERY_CANCELED, SqlState::CANNOT_CONNECT_NOW].contains(&error.state())
        };
        (!error.is_some_and(is_opaque)).then_some(planned_with)
    }

    /// Checks the running plan against the latest catalog. Fails with 42501 if a privilege was
    /// revoked, and with a retryable error if the statement must be planned again. Unrelated
    /// changes, such as new statistics, are ignored.
    #[boxed]
    pub(crate) async fn revalidate(
        &mut self,
        executable: &Executable,
        planned_with: &SessionContext,
    ) -> Result<()> {
        let txn = self.txn.as_deref().expect("statements run in transactions");
        let sees_new_rows = txn.options.isolation == Isolation::ReadCommitted;
        if txn.txn.has_fresh_catalog_version() {
            self.node.refresh_catalog_for(&txn.txn).await?;
        } else {
            self.node.refresh_catalog(&self.cancel).await?;
        }
        if self.is_plan_valid(executable, planned_with, sees_new_rows)? {
            return Ok(());
        }
        // A table may have changed because the transaction lost its lock. A new plan would hide
        // that.
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        txn.txn.verify_locks().await?;
        Err(TxnError::StaleCatalog.into())
    }

    /// Fails with a stale-plan error if a read without table locks uses anything that has changed.
    #[boxed]
    pub(crate) async fn revalidate_unlocked(
        &mut self,
        executable: &Executable,
        planned_with: &SessionContext,
    ) -> Result<()> {
        self.node.refresh_catalog(&self.cancel).await?;
        // The next attempt reports a revoked privilege.
        let is_valid = executable.has_current_tables(&self.node.catalog())
            && self.is_plan_valid(executable, planned_with, true).unwrap_or(false);
        if is_valid { Ok(()) } else { Err(TxnError::StaleCatalog.into()) }
    }

    /// Returns whether a plan means the same in the cached catalog as in that of `planned_with`.
    /// `sees_new_rows` indicates that its snapshot may follow the changes. Fails with 42501 if a
    /// privilege was revoked.
    fn is_plan_valid(
        &mut self,
        executable: &Executable,
        planned_with: &SessionContext,
        sees_new_rows: bool,
    ) -> Result<bool> {
        if self.derived().version == planned_with.catalog.version {
            return Ok(true);
        }
        let (plan, view) = (&executable.plan, self.derived().view.clone());
        self.check_privileges(&plan.required_privileges)?;
        for sequence in &plan.checked_sequences {
            // Without the privilege at the start, the call has either failed or not been evaluated.
            if planned_with.check_nextval_privilege(*sequence).is_ok() {
                view.check_nextval_privilege(*sequence)?;
            }
        }
        let (old, new) = (&*planned_with.catalog, &*view.catalog);
        let version = |catalog: &Catalog, id: Oid| catalog.get(id).map(|object| object.version);
        let is_unchanged = |id: Oid| version(old, id) == version(new, id);
        let is_usable = |id: Oid| match (old.get(id), new.get(id)) {
            (Some(old), Some(new)) => old.version == new.version || has_same_definition(old, new),
            (old, _) => old.is_none(),
        };
        let has_same_roles = || {
            let users = [view.acting.current.id, view.acting.session.id];
            users.into_iter().all(|user| old.roles.has_same_memberships(&new.roles, user))
        };
        Ok(view.environment == planned_with.environment
            && plan.required_privileges.check_policies(new, old, view.acting.current.id).is_ok()
            && plan.required_privileges.objects().all(is_usable)
            && plan.sequences.iter().copied().all(is_unchanged)
            // Policies and views may call pg_has_role; new rows may hold new enum labels.
            && (!sees_new_rows || has_same_roles() && column_types(old, &executable.tables).into_iter().all(is_unchanged)))
    }

    /// Fetches current privileges for a statement that this node could answer from local data
    /// alone. The bootstrap superuser cannot lose privileges, so its statements skip the request
    /// and keep working on a node that cannot reach the leaseholder.
    #[boxed]
    pub(crate) async fn refresh_privileges(&mut self) -> Result<()> {
        let current = self.derived().view.acting.current.clone();
        let is_bootstrap = self.login.id == oids::POSTGRES_ROLE && current.id == self.login.id;
        if is_bootstrap && current.is_superuser || self.routines.is_nested() {
            return Ok(());
        }
        self.node.refresh_catalog(&self.cancel).await
    }
}

/// Returns the user-defined types that the rows of `tables` can contain, at any depth.
fn column_types(catalog: &Catalog, tables: &[Arc<TableDesc>]) -> BTreeSet<Oid> {
    let (mut found, mut pending) = (BTreeSet::new(), Vec::from_iter(tables.iter().map(|table| table.id)));
    while let Some(id) = pending.pop() {
        let components = catalog.get(id).into_iter().flat_map(Descriptor::components);
        pending.extend(components.filter(|component| found.insert(*component)));
    }
    found
}

/// Returns whether a plan for `old` reads the same data from `new`. A locked table can differ here
/// only if the transaction lost its lock in a lease change.
fn has_same_definition(old: &Descriptor, new: &Descriptor) -> bool {
    let columns = |table: &TableDesc| -> Vec<_> {
        table.columns.iter().map(|column| (column.attnum, column.ty, column.name.clone())).collect()
    };
    if (old.schema, &old.name, old.owner) != (new.schema, &new.name, new.owner) {
        return false;
    }
    match (old, new) {
        (Descriptor::Relation(old), Descriptor::Relation(new)) => {
            old.view == new.view
                && columns(old) == columns(new)
                && old.indexes.iter().all(|index| new.indexes.iter().any(|kept| kept.id == index.id))
        }
        (Descriptor::Routine(old), Descriptor::Routine(new)) => old.definition == new.definition,
        _ => true,
    }
}
