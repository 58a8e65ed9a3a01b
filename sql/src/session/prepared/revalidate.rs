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
//!
//! A statement that has not locked its tables instead sends the catalog version of its plan with
//! its requests. If a leaseholder has a newer one, the transaction asks the [`PlanValidator`].

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_raft::injected;
use cairn_sql_catalog::{Catalog, Descriptor, TableDesc, oids};
use cairn_sql_expr::SessionView;
use cairn_sql_planner::plan::catalog_independent::names_objects;
use cairn_sql_planner::plan::catalog_use::CatalogUse;
use cairn_sql_types::Oid;
use cairn_txn::cluster_version::SETVAL_MARKS_TABLES;
use cairn_txn::{CatalogVersion, Isolation, OpaquePlan, PlanValidator, TxnError};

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

    /// Returns whether a plan uses only temporary objects of the login role, so that no schema
    /// change by another session can affect it.
    pub(crate) fn is_session_local(&self, executable: &Executable) -> bool {
        let Some(view) = self.derived.as_ref().map(|derived| &derived.view) else { return false };
        let is_own = |id: Oid| {
            let is_builtin = id < cairn_sql_catalog::FIRST_USER_OID;
            view.catalog.get(id).map_or(is_builtin, |object| {
                is_builtin || object.is_temporary() && object.owner == self.login.id
            })
        };
        executable.reads_only_temporary_keys()
            && executable.reads.get().is_some()
            && executable.plan.roles.is_none()
            && executable.plan.catalog_use == CatalogUse::Nothing
            && view.acting.current.id == self.login.id
            && !executable.may_use_any_object(&view.catalog)
            && executable.tables.iter().all(|table| view.catalog.ancestors(table).into_iter().all(is_own))
            && executable.used_objects(&view.catalog).into_iter().all(is_own)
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
        if txn.txn.participants.has_fresh_catalog_version() {
            self.node.refresh_catalog_for(&txn.txn).await?;
        } else {
            self.node.refresh_catalog_nearby(&self.cancel).await?;
        }
        if self.is_plan_valid(executable, planned_with, sees_new_rows)? {
            return Ok(());
        }
        // A table may have changed because the transaction lost its lock. A new plan would hide
        // that.
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        txn.txn.check_locks(true).await?;
        Err(TxnError::StaleCatalog.into())
    }

    /// Fails with a stale-plan error if a statement that has started without table locks uses
    /// anything that has changed.
    #[boxed]
    pub(crate) async fn revalidate_unlocked(
        &mut self,
        executable: &Executable,
        planned_with: &SessionContext,
    ) -> Result<()> {
        self.node.refresh_catalog(&self.cancel).await?;
        // The next attempt reports a revoked privilege.
        let is_valid = if executable.writes {
            planned_with.is_plan_current(executable, false)
        } else {
            executable.has_current_tables(&self.node.catalog())
                && self.is_plan_valid(executable, planned_with, true).unwrap_or(false)
        };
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
            && (!sees_new_rows || has_same_roles() && components(old, executable.tables.iter().map(|table| table.id)).into_iter().all(is_unchanged)))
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

impl PlanValidator for SessionContext {
    fn revalidate(
        &self,
        plan: OpaquePlan,
        is_concurrent: bool,
    ) -> Pin<Box<dyn Future<Output = Option<CatalogVersion>> + Send + '_>> {
        Box::pin(async move {
            // The next attempt reports an error.
            self.node.refresh_catalog(&self.cancel).await.ok()?;
            // Read the watch first, so that the catalog is at least as new.
            let watch = self.node.watch();
            let executable = plan.downcast_ref::<Executable>().expect("sessions pass an executable");
            self.is_plan_current(executable, is_concurrent).then_some(watch)
        })
    }
}

impl SessionContext {
    /// Returns whether a statement that was planned in this context would have the same plan and
    /// the same result under the node's catalog. Unless `is_concurrent` is set, the changes may
    /// precede the statement, which must then see them in its own catalog lookups as well.
    fn is_plan_current(&self, executable: &Executable, is_concurrent: bool) -> bool {
        let Some(reads) = executable.reads.get().filter(|_| !self.is_unattended) else { return false };
        let latest = self.node.catalog_of(self.catalog.database);
        let (plan, old, new) = (&executable.plan, &*self.catalog, &*latest);
        let version = |catalog: &Catalog, id: Oid| catalog.get(id).map(|object| object.version);
        let is_unchanged = |id: Oid| version(old, id) == version(new, id);
        let has_same_schema = |name: &String| {
            let schema = old.schema_named(name);
            schema == new.schema_named(name) && schema.is_none_or(is_unchanged)
        };
        let used = executable.used_objects(old);
        let search_objects = |catalog: &Catalog| -> Vec<_> {
            let objects = catalog.all().filter(|object| matches!(object, Descriptor::TextSearch(_)));
            objects.map(|object| (object.id, object.version)).collect()
        };
        // See `Transaction::restart_waiting_inserts`.
        let has_valid_sequence_values =
            plan.sequences.is_empty() || self.node.db().cluster_version() >= SETVAL_MARKS_TABLES;
        let has_same_lookups = || {
            !executable.may_use_any_object(old)
                && has_valid_sequence_values
                && (plan.catalog_use == CatalogUse::Nothing || search_objects(old) == search_objects(new))
        };
        let users = [self.acting.current.id, self.acting.session.id];
        (is_concurrent || has_same_lookups())
            && (reads.finds_same_objects_in(new) || injected!(self.node.db().faults(), keep_stale_plan))
            && executable.has_current_tables(new)
            && plan.constraints.is_logging_current(new)
            && used.into_iter().chain([old.database]).all(is_unchanged)
            && self.settings.search_path(&self.acting.current.name).iter().all(has_same_schema)
            && old.roles.cluster() == new.roles.cluster()
            && users
                .into_iter()
                .chain(plan.required_privileges.other_roles())
                .all(|user| old.roles.has_same_memberships(&new.roles, user))
            && plan.required_privileges.check(new, users[0]).is_ok()
            && plan.required_privileges.check_policies(new, old, users[0]).is_ok()
    }
}

impl Executable {
    /// Returns whether it uses tables only through routines, whose statements check their plans.
    pub(crate) fn only_calls_routines(&self) -> bool {
        self.calls_routines
            && self.tables.is_empty()
            && !self.reads_catalog
            && !self.plan.needs_fresh_privileges
    }

    /// Returns false if it means the same without the session's temporary objects.
    pub(crate) fn may_use_temporary(&self, catalog: &Catalog) -> bool {
        let is_temporary = |id| catalog.get(id).is_some_and(|object| object.is_temporary());
        self.calls_routines
            || self.reads.get().is_none()
            || self.plan.catalog_use != CatalogUse::Nothing
            || self.may_use_any_object(catalog)
            || self.used_objects(catalog).into_iter().any(is_temporary)
    }

    /// Returns whether it may look up objects or roles that its plan does not name. No later check
    /// could show that a change is unrelated, so it starts only with a current catalog.
    pub(crate) fn may_use_any_object(&self, catalog: &Catalog) -> bool {
        let stores_names = |object: &Descriptor| {
            let columns = object.as_table().into_iter().flat_map(|table| &table.columns);
            let fields = object.as_type().and_then(|ty| ty.fields()).unwrap_or_default();
            columns
                .map(|column| column.ty.kind)
                .chain(fields.iter().map(|field| field.ty.kind))
                .any(names_objects)
        };
        *self.uses_any_object.get_or_init(|| {
            self.plan.catalog_use == CatalogUse::Anything
                || self.used_objects(catalog).into_iter().filter_map(|id| catalog.get(id)).any(stores_names)
        })
    }

    /// Returns the objects that the plan is known to use, possibly with duplicates.
    fn used_objects(&self, catalog: &Catalog) -> Vec<Oid> {
        let mut used = self.plan.sequences.clone();
        used.extend(self.reads.get().into_iter().flat_map(|reads| reads.objects()));
        used.extend(self.tables.iter().map(|table| table.id));
        used.extend(self.plan.parameter_types.iter().map(|ty| ty.named_oid().0));
        if self.plan.changes_rows {
            let tables = used.iter().filter_map(|id| catalog.table(*id));
            let named: Vec<Oid> = tables
                .flat_map(|table| table.row_expressions())
                .flat_map(|stored| stored.objects())
                .collect();
            used.extend(named);
        }
        let contained = components(catalog, used.iter().copied());
        used.extend(contained);
        used
    }
}

/// Returns the user-defined types that the values of tables or types can contain, at any depth.
fn components(catalog: &Catalog, objects: impl Iterator<Item = Oid>) -> BTreeSet<Oid> {
    let (mut found, mut pending) = (BTreeSet::new(), Vec::from_iter(objects));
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
