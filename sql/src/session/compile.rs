//! From a statement to its plan: what that depends on besides the text, and the cache.

use std::sync::Arc;

use super::plan_cache::{Compiled, PlanCache, PlanKey};
use super::role::acting;
use super::view::View;
use super::{Derived, Session};
use crate::Result;
use crate::ast::Statement;
use crate::catalog::TableDesc;
use crate::catalog::cache::CatalogView;
use crate::catalog::dependency::Part;
use crate::catalog::privilege::Rights;
use crate::ddl::SchemaChanges;
use crate::memory::thread_balance;
use crate::plan::needs::Needs;
use crate::plan::{self, PlanSettings, Planned, RowSecurity};
use crate::role::Role;
use crate::types::{Datum, Type};

impl Session {
    /// View, text context and cache key for the present settings and catalog.
    pub(super) fn derived(&mut self) -> &Derived {
        let base = self.node.catalog_version();
        let past = self.txn.as_ref().and_then(|t| t.past.clone());
        let version = past.as_ref().map_or_else(|| self.present_changes().version(base), |past| past.version);
        let generation = self.settings.generation();
        let current = self.derived.as_ref().is_some_and(|d| {
            let leaving = d.view.catalog.leaving();
            d.generation == generation
                && d.version == version
                && d.node_version == base
                && (leaving.is_empty() || d.detached == self.detached(leaving))
        });
        if !current {
            let node_version = base;
            let base = self.node.catalog_of(self.database.id);
            let catalog = past.unwrap_or_else(|| self.present_changes().apply(&base));
            let present = self.present();
            let mut acting = acting(&self.settings, &self.login, &present.roles);
            if let Some(definer) = self.definer {
                let gone = || Arc::new(Role::new(definer, ""));
                acting.current = present.roles.get(definer).cloned().unwrap_or_else(gone);
            }
            let mut search_path = self.settings.search_path(&acting.current.name);
            if !search_path.iter().any(|schema| schema == "pg_temp") {
                search_path.insert(0, "pg_temp".into());
            }
            search_path.retain(|name| {
                // It comes with the first temporary relation, which may be looked for while it is made.
                if name == "pg_temp" {
                    return true;
                }
                let schema = catalog.schema_named(name);
                let may = |schema: &Arc<TableDesc>| {
                    let schema = present.get(schema.id).unwrap_or(schema);
                    !present.rights(acting.current.id, schema, Part::Whole).within(Rights::USAGE).is_none()
                };
                schema.is_some_and(|schema| catalog.get(schema).is_none_or(may))
            });
            let search_path: Arc<[String]> = search_path.into();
            let mut text = self.settings.text_context();
            let flags =
                ["enable_seqscan", "enable_indexscan", "enable_hashjoin", "enable_nestloop", "row_security"];
            let flags = flags.iter().map(|flag| self.settings.flag(flag)).chain([self.settings.is_replica()]);
            let flags: String = flags.map(|is_on| if is_on { '1' } else { '0' }).collect();
            let detached = self.detached(catalog.leaving());
            // Constants are read by the planner: formats and time zone are part of the key. So are the roles themselves:
            // who is only called like one must not get its plans, whose rights are not looked at again.
            let environment = format!(
                "{}\0{}\0{flags}{detached:?}\0{} {}\0{} {}\0{text:?}",
                self.database.id,
                search_path.join("\0"),
                acting.current.id,
                acting.current.name,
                acting.session.id,
                acting.session.name
            );
            // The same text keeps its address, so that prepared statements compare by it; also behind a function that has had
            // settings of its own, or else all routines would be compiled anew.
            let last = self.derived.as_ref().map(|old| &old.environment);
            let mut known = last.into_iter().chain(self.routines.environment());
            let known = known.find(|known| ***known == *environment).cloned();
            let environment = known.unwrap_or_else(|| environment.into());
            let view = Arc::new(View {
                node: self.node.clone(),
                catalog: catalog.clone(),
                settings: self.settings.clone(),
                search_path: search_path.clone(),
                login: self.login.clone(),
                acting: acting.clone(),
                database: self.database.name.clone(),
                id: self.id,
                effects: self.effects.clone(),
                advisory: self.advisory.clone(),
                cursors: self.cursors.shown().clone(),
                statements: self.statements.clone(),
                environment: environment.clone(),
                listener: self.listener.clone(),
                cancel: self.cancel.clone(),
            });
            text.names = Some(view.names());
            self.derived = Some(Derived {
                generation,
                version: catalog.version,
                node_version,
                view,
                text: Arc::new(text),
                environment,
                detached,
            });
        }
        self.derived.as_ref().expect("just made")
    }

    /// What the catalog has of the open transaction, and of the session's temporary relations.
    pub(super) fn present_changes(&self) -> &SchemaChanges {
        self.txn.as_ref().map_or(&self.resting, |txn| &txn.changes)
    }

    pub(super) fn plan_settings(&mut self) -> PlanSettings {
        PlanSettings {
            text: self.present_text(),
            enable_seqscan: self.settings.flag("enable_seqscan"),
            enable_indexscan: self.settings.flag("enable_indexscan"),
            enable_hashjoin: self.settings.flag("enable_hashjoin"),
            enable_nestloop: self.settings.flag("enable_nestloop"),
            values: None,
            variables: None,
            role: self.derived().view.acting.current.id,
            row_security: match self.settings.flag("row_security") {
                true => RowSecurity::Hides,
                false => RowSecurity::Refuses,
            },
            is_replica: self.settings.is_replica(),
            detached: self.derived().detached.clone(),
        }
    }

    /// Plans and compiles a statement, through the cache where `key` is given.
    pub(super) async fn compile_statement(
        &mut self,
        statement: &Statement,
        types: &[Option<Type>],
        key: Option<PlanKey>,
    ) -> Result<Arc<Compiled>> {
        let version = self.node.catalog_version();
        let compiled = self.compile_by_cache(statement, types, key.as_ref());
        // What is not there may have been made by another node just now.
        if compiled.is_err() {
            // By this session, or by another one meanwhile.
            Box::pin(self.node.catch_up(&self.cancel)).await?;
            if self.node.catalog_version() != version {
                return self.compile_by_cache(statement, types, key.as_ref());
            }
        }
        compiled
    }

    /// The same by the catalog as it is in the cache.
    fn compile_by_cache(
        &mut self,
        statement: &Statement,
        types: &[Option<Type>],
        key: Option<&PlanKey>,
    ) -> Result<Arc<Compiled>> {
        let version = self.derived().version;
        if let Some(key) = key
            && let Some(compiled) = self.cached(key, version)
        {
            return Ok(compiled);
        }
        let none: Arc<[Datum]> = Arc::new([]);
        let before = thread_balance();
        let planned = self.plan_with(statement, types, &none)?;
        if let Some(query) = planned.query() {
            self.check_rights(&query.needs)?;
        }
        let cacheable = matches!(planned, Planned::Query(_));
        let compiled = Arc::new(Compiled::new(planned, version)?);
        compiled.sizes.confirm(self.nanos());
        if let Some(key) = key
            && let Some(plans) = self.plans_at(version).filter(|_| cacheable)
        {
            plans.put(key.clone(), compiled.clone(), (thread_balance() - before).max(0).cast_unsigned());
        }
        Ok(compiled)
    }

    /// Where plans by a version of the catalog are kept: one that has what this session has changed, or its temporary relations,
    /// is nobody else's business. `None`: nowhere, as it is the past.
    pub(super) fn plans_at(&self, version: u64) -> Option<&PlanCache> {
        match version >> 62 {
            0 => Some(&self.node.plans),
            2 => Some(&self.own_plans),
            _ => None,
        }
    }

    /// Plans a prepared statement whose parameters would be of other types by now. They stay what the client was told: it may
    /// have bound values already, and what is written of a text is no value of another type.
    pub(super) async fn compile_as_told(
        &mut self,
        statement: &Statement,
        types: &[Type],
    ) -> Result<Arc<Compiled>> {
        let given: Vec<Option<Type>> = types.iter().copied().map(Some).collect();
        let compiled = self.compile_statement(statement, &given, None).await?;
        // Plans for certain values are made from the statement alone.
        compiled.trials.trust();
        Ok(compiled)
    }

    /// Fails where the current role lacks a right, by the catalog of now.
    pub(super) fn check_rights(&mut self, needs: &Needs) -> Result<()> {
        let (view, present) = (self.derived().view.clone(), self.present());
        let role = view.acting.current.id;
        if let Some(txn) = self.txn.as_ref().filter(|txn| txn.past.is_some()) {
            return self.check_historical_read(needs, &view.catalog, role, txn.is_past_recent);
        }
        needs.check_bound(&present, &view.catalog, role)
    }

    /// Plans a statement by the catalog as it is in the cache, with estimates for the values of parameters, as far as they are
    /// given.
    pub(super) fn plan_with(
        &mut self,
        statement: &Statement,
        types: &[Option<Type>],
        params: &Arc<[Datum]>,
    ) -> Result<Planned> {
        let values = self.eval_context(params.clone(), 0);
        let settings = PlanSettings { values: Some(Arc::new(values)), ..self.plan_settings() };
        let view = &self.derived().view;
        let view = CatalogView { catalog: view.catalog.clone(), search_path: view.search_path.clone() };
        plan::plan(statement, &view, types, &settings)
    }
}
