//! Turns a statement into a compiled plan, using the plan cache.
//!
//! A plan depends on the statement text, the catalog version and the session's planning
//! environment: database, search path, roles and planner settings. This file computes that
//! environment, plans the statement and checks its privileges.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::read_set::CatalogReadSet;
use cairn_sql_catalog::role::{Role, SessionRoles};
use cairn_sql_catalog::{Catalog, Descriptor};
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_parser::ast::Statement;
use cairn_sql_planner::plan::assumptions::{AssumptionRecorder, Assumptions};
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_planner::plan::{self, PlanSettings, PlannedStatement, RowSecurity, Variables};
use cairn_sql_types::memory::thread_balance;
use cairn_sql_types::{Datum, Oid, TextContext, Type};

use super::plan_cache::{Compiled, PlanCache, PlanKey};
use crate::Result;
use crate::session::commands::historical_source::has_historical_source;
use crate::session::context::SessionContext;
use crate::session::identity::resolve_roles;
use crate::session::{DerivedState, Session};

/// What the settings mean under one version of the catalog. It refers to no session or node.
pub(crate) struct ResolvedSettings {
    version: u64,
    acting: SessionRoles,
    search_path: Arc<[String]>,
    text: TextContext,
    environment: Arc<str>,
}

impl Session {
    /// Returns the session view, text context and cache key for the current settings and catalog.
    /// Rebuilds them if either has changed.
    pub(crate) fn derived(&mut self) -> &DerivedState {
        let base = self.node.catalog_version();
        let historical = self.txn.as_ref().and_then(|t| t.historical_catalog.clone());
        let version = historical
            .as_ref()
            .map_or_else(|| self.local_changes().version(base), |historical| historical.version);
        let generation = self.settings.generation();
        let is_current = |session: &Session| {
            session.derived.as_ref().is_some_and(|d| {
                let leaving = d.view.catalog.detach_pending();
                d.generation == generation
                    && d.version == version
                    && d.node_version == base
                    && (leaving.is_empty() || d.detached == session.detached_partitions(leaving))
            })
        };
        let mut current = is_current(self);
        // Follower reads alternate between two catalogs. Another identity has state of its own.
        if !current
            && self.definer.is_none()
            && !self.is_isolated()
            && let Some(cache) = &mut self.follower_reads
        {
            std::mem::swap(&mut self.derived, &mut cache.other_derived);
            current = is_current(self);
        }
        if !current {
            let node_version = base;
            let base = self.node.catalog_of(self.database.id);
            let catalog = historical.unwrap_or_else(|| self.local_changes().apply(&base));
            let detached = self.detached_partitions(catalog.detach_pending());
            let known = self.shipping.resolved.take().filter(|known| known.version == catalog.version);
            let resolved = known.unwrap_or_else(|| self.resolve_settings(&catalog, &detached, node_version));
            let ResolvedSettings { acting, search_path, text, environment, .. } = &*resolved;
            let view = Arc::new(SessionContext {
                node: self.node.clone(),
                catalog: catalog.clone(),
                settings: self.settings.clone(),
                search_path: search_path.clone(),
                login: self.login.clone(),
                acting: acting.clone(),
                is_unattended: self.is_unattended,
                is_isolated: self.is_isolated(),
                attempt: self.shipping.attempt.clone(),
                database: self.database.name.clone(),
                id: self.id,
                effects: self.effects.clone(),
                advisory: self.advisory.clone(),
                cursors: self.cursors.entries().clone(),
                statements: self.statements.clone(),
                environment: environment.clone(),
                listener: self.notifications.listener().clone(),
                temp_space: self.temp_space.clone(),
                cancel: self.cancel.clone(),
            });
            let text = TextContext { names: Some(view.names()), ..text.clone() };
            self.derived = Some(DerivedState {
                generation,
                version: catalog.version,
                node_version,
                view,
                text: Arc::new(text),
                environment: environment.clone(),
                resolved,
                detached,
            });
        }
        self.derived.as_ref().expect("just made")
    }

    fn resolve_settings(
        &self,
        catalog: &Arc<Catalog>,
        detached: &[Oid],
        node_version: u64,
    ) -> Arc<ResolvedSettings> {
        let present = self.current_catalog();
        let mut acting = resolve_roles(&self.settings, &self.login, &present.roles);
        if let Some(definer) = self.definer {
            let dropped_role = || Arc::new(Role::new(definer, ""));
            acting.current = present.roles.get(definer).cloned().unwrap_or_else(dropped_role);
        }
        let mut search_path = self.settings.search_path(&acting.current.name);
        if !search_path.iter().any(|schema| schema == "pg_temp") {
            search_path.insert(0, "pg_temp".into());
        }
        search_path.retain(|name| {
            // Keep `pg_temp` even if it does not exist yet. It is created with the first
            // temporary relation, which may be looked up during its own creation.
            if name == "pg_temp" {
                return true;
            }
            let schema = catalog.schema_named(name);
            let has_usage = |schema: &Descriptor| {
                let schema = present.get(schema.id).unwrap_or(schema);
                !present
                    .privileges(acting.current.id, schema, Part::Whole)
                    .intersection(Privileges::USAGE)
                    .is_empty()
            };
            schema.is_some_and(|schema| catalog.get(schema).is_none_or(has_usage))
        });
        let search_path: Arc<[String]> = match self.stored_call_owner {
            Some(owner) => catalog.stored_search_path(self.settings.search_path(""), owner),
            None => search_path.into(),
        };
        let text = self.settings.text_context();
        let flags =
            ["enable_seqscan", "enable_indexscan", "enable_hashjoin", "enable_nestloop", "row_security"];
        let flags = flags
            .iter()
            .map(|flag| self.settings.flag(flag))
            .chain([self.settings.is_replica(), self.settings.changes_search_configuration()]);
        let flags: String = flags.map(|is_on| if is_on { '1' } else { '0' }).collect();
        let rules = self.settings.disabled_optimizer_rules();
        // The planner parses constants, so the formats and the time zone are part of the key.
        // So are the role ids: privileges are not checked again on a cache hit, so a new role
        // that reuses a name must not get the old role's plans.
        let mut environment = format!(
            "{}\0{}\0{flags}{rules:?}{detached:?}\0{} {}\0{} {}\0{text:?}",
            self.database.id,
            search_path.join("\0"),
            acting.current.id,
            acting.current.name,
            acting.session.id,
            acting.session.name
        );
        if self.is_unattended {
            // Only the binder checks the authors of stored code, and any change may add one.
            environment += &format!("\0unattended {node_version} {}", self.apply_settings.is_some());
        }
        // Reuse the existing `Arc` for an equal string, because prepared statements compare
        // environments by address. This must also work after a call to a function with its own
        // SET clause, or every routine would be recompiled.
        let other = self.follower_reads.iter().flat_map(|cache| &cache.other_derived);
        let last = self.derived.iter().chain(other).map(|old| &old.environment);
        let mut existing = last.chain(self.routines.environment());
        let existing = existing.find(|existing| ***existing == *environment).cloned();
        let environment = existing.unwrap_or_else(|| environment.into());
        Arc::new(ResolvedSettings { version: catalog.version, acting, search_path, text, environment })
    }

    /// Returns the session-local catalog changes: those of the open transaction, and temporary
    /// relations.
    pub(crate) fn local_changes(&self) -> &SchemaChanges {
        self.txn.as_ref().map_or(&self.session_changes, |txn| &txn.changes)
    }

    pub(crate) fn plan_settings(&mut self) -> PlanSettings {
        PlanSettings {
            text: self.current_text_context(),
            enable_seqscan: self.settings.flag("enable_seqscan"),
            enable_indexscan: self.settings.flag("enable_indexscan"),
            enable_hashjoin: self.settings.flag("enable_hashjoin"),
            enable_nestloop: self.settings.flag("enable_nestloop"),
            disabled_rules: self.settings.disabled_optimizer_rules(),
            values: None,
            assumptions: None,
            variables: self.historical_variables(),
            record_types: self.routines.record_types(),
            role: self.derived().view.acting.current.id,
            row_security: match self.settings.flag("row_security") {
                true => RowSecurity::Enforced,
                false => RowSecurity::ErrorIfApplicable,
            },
            is_replica: self.settings.is_replica(),
            changes_search_configuration: self.settings.changes_search_configuration(),
            is_applying: self.apply_settings.is_some() && !self.routines.is_nested(),
            is_refreshing: false,
            detached: self.derived().detached.clone(),
            is_examining_body: false,
            is_cursor: false,
            cursor_slots: Vec::new(),
        }
    }

    /// Plans and compiles a statement. Uses the plan cache if `key` is given.
    #[boxed]
    pub(crate) async fn compile_statement(
        &mut self,
        statement: &Statement,
        types: &[Option<Type>],
        key: Option<PlanKey>,
    ) -> Result<Arc<Compiled>> {
        let version = self.node.catalog_version();
        let compiled = self.compile_with_cached_catalog(statement, types, key.as_ref());
        // A missing object may just have been created on another node.
        if compiled.is_err() {
            // Compare versions afterwards, because another session may have refreshed the catalog
            // first.
            self.node.refresh_catalog(&self.cancel).await?;
            if self.node.catalog_version() != version {
                return self.compile_with_cached_catalog(statement, types, key.as_ref());
            }
        }
        compiled
    }

    /// Like [`Session::compile_statement`], but never refreshes the cached catalog.
    fn compile_with_cached_catalog(
        &mut self,
        statement: &Statement,
        types: &[Option<Type>],
        key: Option<&PlanKey>,
    ) -> Result<Arc<Compiled>> {
        if let Some(compiled) = key.and_then(|key| self.cached_plan(key)) {
            return Ok(compiled);
        }
        let view = self.derived().view.clone();
        let (version, before) = (view.catalog.version, thread_balance());
        let key = key.filter(|key| key.environment == view.environment);
        // Only the cache and top-level statements use a read set.
        let needs_reads = key.is_some() || !self.routines.is_nested() && !self.is_isolated();
        let mut compile = || -> Result<_> {
            let (planned, assumptions) = self.plan_with_params(statement, types, &Arc::default(), None)?;
            if let Some(query) = planned.query() {
                self.check_privileges(&query.required_privileges)?;
            }
            let compiled = Compiled::new(planned, version)?;
            compiled.size_check.confirm(self.monotonic_nanos());
            Ok((compiled, assumptions))
        };
        if !needs_reads {
            return Ok(Arc::new(compile()?.0));
        }
        let (outcome, reads) = CatalogReadSet::record(&view.catalog, compile);
        let (compiled, assumptions) = outcome?;
        // If the catalog has changed meanwhile, the read set may describe another version than
        // the planner saw.
        if self.derived().version == version {
            compiled.set_reads(Arc::new(reads));
        }
        let Some(key) = key else { return Ok(Arc::new(compiled)) };
        let compiled = Arc::new(compiled.with_custom_plans(assumptions, &key.environment));
        if compiled.reads().is_some()
            // A PREPARE inside a routine has no text.
            && !key.text.is_empty()
            && let Some(plans) = self.plan_cache_for(version)
        {
            plans.put(key.clone(), compiled.clone(), (thread_balance() - before).max(0).cast_unsigned());
        }
        Ok(compiled)
    }

    /// Returns the plan cache for a catalog version. A version that includes this session's
    /// uncommitted changes or temporary relations uses the session's private cache. Returns `None`
    /// for a historical catalog, whose plans are not cached.
    pub(crate) fn plan_cache_for(&self, version: u64) -> Option<&PlanCache> {
        match version >> 62 {
            0 => Some(&self.node.plans),
            2 => Some(&self.private_plans),
            _ => None,
        }
    }

    /// Plans a prepared statement with fixed parameter types, for use when inference would now give
    /// different ones. The types must stay as reported to the client, which may already have bound
    /// values of those types.
    #[boxed]
    pub(crate) async fn compile_with_types(
        &mut self,
        statement: &Statement,
        types: &[Type],
    ) -> Result<Arc<Compiled>> {
        let given: Vec<Option<Type>> = types.iter().copied().map(Some).collect();
        self.compile_statement(statement, &given, None).await
    }

    /// Fails if the current role lacks a required privilege in the current catalog.
    pub(crate) fn check_privileges(&mut self, required: &RequiredPrivileges) -> Result<()> {
        let (view, present) = (self.derived().view.clone(), self.current_catalog());
        let role = view.acting.current.id;
        if let Some(txn) =
            self.txn.as_ref().filter(|txn| txn.historical_catalog.is_some() && !self.is_isolated())
        {
            return self.check_historical_read(required, &view.catalog, role, txn.is_recent_history);
        }
        required.check_bound(&present, &view.catalog, role)
    }

    /// Plans a statement against the cached catalog. `params` is empty for a generic plan.
    /// `variables` is set for a statement in a routine.
    pub(crate) fn plan_with_params(
        &mut self,
        statement: &Statement,
        types: &[Option<Type>],
        params: &Arc<[Datum]>,
        variables: Option<Arc<Variables>>,
    ) -> Result<(PlannedStatement, Assumptions)> {
        if !self.routines.is_nested() && has_historical_source(statement) {
            let utility = Box::new(plan::Utility::HistoricalSource);
            return Ok((PlannedStatement::Utility(utility), Assumptions::default()));
        }
        let variables = variables.or_else(|| self.historical_variables());
        let recorder = Arc::new(AssumptionRecorder::default());
        let values = self.eval_context(params.clone(), 0);
        let settings = PlanSettings {
            values: Some(Arc::new(values)),
            assumptions: Some(recorder.clone()),
            variables,
            ..self.plan_settings()
        };
        let view = &self.derived().view;
        let view = CatalogView { catalog: view.catalog.clone(), search_path: view.search_path.clone() };
        let planned = plan::plan(statement, &view, types, &settings)?;
        if planned.query().is_some() {
            self.node.metrics().plans.inc();
        }
        Ok((planned, recorder.take()))
    }
}
