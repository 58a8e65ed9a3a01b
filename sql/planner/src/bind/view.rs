//! Views: converts a definition to its stored form, and expands a reference to a view into its
//! query.
//!
//! The catalog stores a view's query as text in which objects are named by OID, together with the
//! column names that each relation had at that time. Renaming objects or adding columns therefore
//! does not change the view.

use std::cell::RefCell;
use std::sync::Arc;

use cairn_sql_catalog::descriptor::view::validate_option;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{ColumnDesc, DescriptorKind, ObjectHeader, TableDesc, ViewDesc, ViewRelation};
use cairn_sql_parser::ast::{self, Ident, LockingClause, StorageOptions};
use cairn_sql_parser::parse::parse_query;
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Category, Oid, Type, TypeKind};

use super::expr::coerce::NO_POSITION;
use super::query::from::ResolvedRelation;
use super::query::locking::{locking_applies_to, with_outer_locking};
use super::scope::Relation;
use super::{Annotations, Binder};
use crate::plan::logical::Plan;
use crate::plan::{NewView, PlanSettings, print};

/// Maximum total nesting depth of the view texts being expanded. It is half the limit for a
/// statement, because the depth of the referencing statement adds to it.
const MAX_VIEW_DEPTH: usize = cairn_sql_parser::parse::MAX_DEPTH / 2;

impl Binder<'_> {
    /// Expands a view into its plan. `ref_name` is the view's name or alias in the query.
    pub(super) fn expand_view(
        &mut self,
        view: &Arc<TableDesc>,
        ref_name: &str,
        position: usize,
    ) -> Result<Plan> {
        let Some(desc) = &view.view else {
            return Err(SqlError::new(SqlState::DATA_CORRUPTED, "view descriptor has no query"));
        };
        if self.view_stack.iter().any(|outer| outer.id == view.id) {
            let message = format!("infinite recursion detected in rules for relation \"{}\"", view.name);
            return Err(SqlError::new(SqlState(*b"42P17"), message));
        }
        let (mut query, depth) = parse_query(&desc.query)?;
        self.check_view_depth(depth).map_err(|error| error.at(position))?;
        let locking: Vec<LockingClause> =
            self.locking.iter().filter(|c| locking_applies_to(c, ref_name)).cloned().collect();
        if !locking.is_empty() {
            self.require_privileges(view.id, Privileges::UPDATE);
            query = with_outer_locking(&query, locking.into_iter());
        }
        if !self.views.iter().any(|known| known.id == view.id) {
            self.views.push(view.clone());
        }
        let plan = self.in_object_context(view.clone(), depth, |binder| binder.bind_query(&query))?;
        // A materialized view also has a hidden row id.
        let columns = || view.columns.iter().filter(|column| !column.hidden);
        let types: Vec<Type> = columns().map(|column| column.ty.base()).collect();
        if plan.schema.len() != types.len() {
            let message = format!("the query of view \"{}\" does not return the view's columns", view.name);
            return Err(SqlError::new(SqlState::DATA_CORRUPTED, message));
        }
        let mut plan = self.coerce_plan_output(plan, &types, NO_POSITION).map_err(without_position)?;
        for (column, desc) in plan.schema.iter_mut().zip(columns()) {
            column.name.clone_from(&desc.name);
            column.source = (view.id, desc.attnum);
            // Earlier versions recorded the base type for some expressions of a domain type.
            column.ty = column.ty.with_domain(desc.ty.domain());
        }
        Ok(if desc.is_barrier() { plan.behind_barrier() } else { plan })
    }

    /// Fails if expanding a text with nesting depth `depth` would exceed [`MAX_VIEW_DEPTH`].
    pub(super) fn check_view_depth(&self, depth: usize) -> Result<()> {
        if self.view_depth + depth <= MAX_VIEW_DEPTH {
            return Ok(());
        }
        let error = SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded");
        Err(error.hint("Too many views refer to one another."))
    }

    /// Runs `bind` for the stored text of a view, policy or rule, isolated from the statement that
    /// references it. `depth` is the text's nesting depth.
    pub(super) fn in_object_context<T>(
        &mut self,
        object: Arc<TableDesc>,
        depth: usize,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        // The text cannot see the enclosing query's levels or CTEs.
        let levels = std::mem::take(&mut self.levels);
        let ctes = std::mem::take(&mut self.ctes);
        let notes = self.annotations.take();
        let (chain, sets) = (std::mem::take(&mut self.chain_depth), self.srf_count);
        self.view_stack.push(object);
        self.view_depth += depth;
        // It cannot see a routine's variables either.
        let is_stored = std::mem::replace(&mut self.is_stored, true);
        let bound = bind(self);
        self.is_stored = is_stored;
        self.view_depth -= depth;
        self.view_stack.pop();
        (self.chain_depth, self.srf_count) = (chain, sets);
        (self.levels, self.ctes, self.annotations) = (levels, ctes, notes);
        bound.map_err(without_position)
    }

    /// Binds a view's query on its own.
    pub fn bind_view_query(&mut self, view: &Arc<TableDesc>) -> Result<Plan> {
        self.expand_view(view, "", NO_POSITION)
    }

    /// Gives a relation the name and columns that it had when the current stored text was created.
    pub(super) fn apply_stored_names(&self, relation: &mut Relation, id: Oid) {
        let Some(stored) = self.stored_relations().iter().find(|stored| stored.id == id) else { return };
        relation.alias.clone_from(&stored.name);
        for column in relation.columns.iter_mut().filter(|column| !column.hidden) {
            match stored.name_of(column.source.1) {
                Some(name) => name.clone_into(&mut column.name),
                None => column.hide_as_added(),
            }
        }
    }

    /// Returns the relation and column names stored with the view, policy, rule or routine body
    /// that is being bound.
    fn stored_relations(&self) -> &[ViewRelation] {
        let relations = match self.view_stack.last() {
            Some(object) => object.view.as_ref().map(|view| view.relations.as_slice()),
            None => self.body_bindings().map(|bindings| bindings.relations.as_slice()),
        };
        relations.unwrap_or_default()
    }

    /// Applies stored names to a relation that is not an item of FROM, and records it at
    /// `position`. This covers the target of a data-modifying statement, EXCLUDED, OLD and NEW.
    pub(super) fn declare_row(
        &self,
        table: &Arc<TableDesc>,
        relation: &mut Relation,
        alias: Option<&str>,
        position: usize,
    ) {
        if self.annotations.is_none() && self.stored_relations().is_empty() {
            return;
        }
        relation.alias.clone_from(&table.name);
        self.record_dependency(&ResolvedRelation::Table(table.clone()), relation);
        self.apply_stored_names(relation, table.id);
        if let Some(alias) = alias {
            alias.clone_into(&mut relation.alias);
        }
        relation.position = position;
        self.annotate_relation(relation, Some(table.id));
    }

    /// Records a dependency on a catalog relation.
    pub(super) fn record_dependency(&self, found: &ResolvedRelation, relation: &Relation) {
        self.annotate(|notes| {
            let id = match found {
                ResolvedRelation::System(view) => view.oid,
                ResolvedRelation::Table(table) => {
                    notes.versions.insert((table.id, table.version));
                    table.id
                }
            };
            if !notes.used.iter().any(|used| used.id == id) {
                let visible = relation.columns.iter().filter(|column| !column.hidden);
                let columns = visible.map(|column| (column.source.1, column.name.as_str()));
                notes.used.push(ViewRelation::new(id, &relation.alias, columns));
            }
        });
    }

    /// Binds CREATE VIEW.
    pub(super) fn bind_create_view(&mut self, new: &ast::CreateView) -> Result<NewView> {
        check_no_modifying_cte(&new.query, "views must not contain data-modifying statements in WITH")?;
        let (plan, notes) = self.analyze_stored_query(&new.query)?;
        let options = merge_view_options(Vec::new(), &new.options)?;
        let columns = self.view_columns(&plan, &new.names)?;
        let query = print::stored_query(&new.query, &notes);
        let view = ViewDesc { query, relations: notes.used, options, is_unpopulated: false };
        let desc = TableDesc {
            header: ObjectHeader {
                name: new.name.name.clone(),
                kind: DescriptorKind::View,
                ..ObjectHeader::default()
            },
            columns: columns.clone(),
            view: Some(view.clone()),
            ..TableDesc::default()
        };
        if view.check().is_some() {
            self.check_updatable(desc.clone())?;
        }
        self.check_view_round_trip(desc, new.name.position)?;
        Ok(NewView {
            name: new.name.clone(),
            or_replace: new.or_replace,
            temporary: new.temporary,
            columns,
            view,
            uses: notes.versions.into_iter().collect(),
        })
    }

    /// Binds a query that will be stored, and returns its plan and annotations.
    pub(super) fn analyze_stored_query(&mut self, query: &ast::Query) -> Result<(Plan, Annotations)> {
        // The variables of an enclosing routine are not visible.
        let settings = PlanSettings { variables: None, ..self.settings.without_policies() };
        let mut binder = Binder::new(self.catalog, &settings, &[]);
        binder.annotations = Some(RefCell::default());
        let plan = binder.bind_query(query)?;
        if let Some((index, position)) = binder.param_positions.first() {
            let message = format!("there is no parameter ${}", index + 1);
            return Err(SqlError::new(SqlState::UNDEFINED_PARAMETER, message).at(*position));
        }
        if let Some(as_of) = &query.as_of {
            return Err(SqlError::unsupported("AS OF SYSTEM TIME in a stored query").at(as_of.position));
        }
        let notes = binder.annotations.take().expect("annotations were enabled above").into_inner();
        Ok((plan, notes))
    }

    /// Builds the view descriptor of a materialized view. Also returns the versions of the
    /// relations that it uses.
    pub(super) fn bind_materialized_view(
        &mut self,
        query: &ast::Query,
        table: &ast::CreateTable,
    ) -> Result<(ViewDesc, Vec<(Oid, u64)>)> {
        check_no_modifying_cte(query, "materialized views must not use data-modifying statements in WITH")?;
        let (plan, notes) = self.analyze_stored_query(query)?;
        let is_temporary = |id: &Oid| self.catalog.object(*id).is_some_and(|used| used.is_temporary());
        if notes.versions.iter().any(|(id, _)| is_temporary(id)) {
            let message = "materialized views must not use temporary tables or views";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let query = print::stored_query(query, &notes);
        let view =
            ViewDesc { query, relations: notes.used, is_unpopulated: table.no_data, ..ViewDesc::default() };
        let columns = plan.schema.iter().zip(1..);
        let columns =
            columns.map(|(column, attnum)| ColumnDesc { ty: column.ty, attnum, ..ColumnDesc::default() });
        let desc = TableDesc { columns: columns.collect(), view: Some(view.clone()), ..TableDesc::default() };
        self.check_view_round_trip(desc, table.name.position)?;
        Ok((view, notes.versions.into_iter().collect()))
    }

    /// Formats a view's query for display.
    pub fn deparse_view(&mut self, view: &Arc<TableDesc>, layout: print::Layout) -> Result<String> {
        let stored = view.view.as_ref().map_or("", |view| view.query.as_str());
        let (query, _) = parse_query(stored)?;
        self.view_stack.push(view.clone());
        self.is_stored = true;
        self.annotations = Some(RefCell::default());
        self.bind_query(&query)?;
        let notes = self.annotations.take().expect("annotations were enabled above").into_inner();
        let columns = view.columns.iter().filter(|column| !column.hidden);
        let columns: Vec<String> = columns.map(|column| column.name.clone()).collect();
        Ok(print::display_query(&query, &notes, &columns, self.catalog, &self.settings.text, layout))
    }

    /// Builds a view's columns from its plan. `names` override the leading column names.
    fn view_columns(&self, plan: &Plan, names: &[Ident]) -> Result<Vec<ColumnDesc>> {
        if names.len() > plan.schema.len() {
            let message = "CREATE VIEW specifies more column names than columns";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        }
        let mut columns: Vec<ColumnDesc> = Vec::with_capacity(plan.schema.len());
        for (n, column) in plan.schema.iter().enumerate() {
            let name = names.get(n).map_or(&column.name, |name| &name.name);
            if columns.iter().any(|other| other.name == *name) {
                let message = format!("column \"{name}\" specified more than once");
                return Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message));
            }
            if column.ty.kind.category() == Category::Pseudo || column.ty.kind == TypeKind::Record {
                let message = format!("column \"{name}\" has pseudo-type {}", self.format_type(column.ty));
                return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
            }
            let attnum = n as i16 + 1;
            let ty = self.derived_column_type(name, column.ty, true)?;
            columns.push(ColumnDesc { name: name.clone(), ty, attnum, ..ColumnDesc::default() });
        }
        Ok(columns)
    }

    /// Checks that the stored text of a view can be bound again.
    fn check_view_round_trip(&mut self, view: TableDesc, position: usize) -> Result<()> {
        let view = Arc::new(view);
        match Binder::new(self.catalog, &self.settings.without_policies(), &[]).bind_view_query(&view) {
            Ok(_) => Ok(()),
            Err(error) if error.state() == SqlState::STATEMENT_TOO_COMPLEX => Err(error),
            Err(error) => {
                tracing::debug!(%error, query = view.view.as_ref().map_or("", |view| &view.query), "rejected view definition: its stored text failed to bind");
                Err(SqlError::unsupported("this query in a view").at(position))
            }
        }
    }
}

/// Fails with `message` if the query has a data-modifying CTE.
fn check_no_modifying_cte(query: &ast::Query, message: &'static str) -> Result<()> {
    match query.with.iter().all(|table| matches!(*table.statement, ast::Statement::Query(_))) {
        true => Ok(()),
        false => Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)),
    }
}

/// Validates the view options in `specified` and merges them into `options`.
pub fn merge_view_options(mut options: StorageOptions, specified: &StorageOptions) -> Result<StorageOptions> {
    for (name, value) in specified {
        validate_option(name, value)?;
        options.retain(|(other, _)| other != name);
        options.push((name.clone(), value.clone()));
    }
    Ok(options)
}

/// Removes an error's position, for errors that refer to a text other than the client's statement.
pub(super) fn without_position(mut error: SqlError) -> SqlError {
    error.fields_mut().position = None;
    error
}
