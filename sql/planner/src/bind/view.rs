//! Views: from a definition to what the catalog keeps, and their queries in place of their names.

use std::cell::RefCell;
use std::sync::Arc;

use super::coerce::NOWHERE;
use super::from::Found;
use super::locking::{chooses, with_clauses_of};
use super::scope::Relation;
use super::{Binder, Notes};
use crate::ast::{self, Ident, Locking, StorageOptions};
use crate::catalog::privilege::Rights;
use crate::catalog::view::check_option;
use crate::catalog::{ColumnDesc, RelationKind, TableDesc, ViewDesc, ViewRelation};
use crate::error::{Result, SqlError, SqlState};
use crate::parse::parse_query;
use crate::plan::logical::Plan;
use crate::plan::{NewView, PlanSettings, print};
use crate::types::{Category, Oid, Type, TypeKind};

/// How deep the texts of views may be nested, one in another: half of what a statement may be by itself, which comes on top.
const MAX_VIEW_DEPTH: usize = crate::parse::MAX_DEPTH / 2;

impl Binder<'_> {
    /// What a view shows. `called`: its name in the query.
    pub(super) fn view(&mut self, view: &Arc<TableDesc>, called: &str, position: usize) -> Result<Plan> {
        let Some(described) = &view.view else {
            return Err(SqlError::new(SqlState::DATA_CORRUPTED, "a view has no query"));
        };
        if self.within.iter().any(|outer| outer.id == view.id) {
            let message = format!("infinite recursion detected in rules for relation \"{}\"", view.name);
            return Err(SqlError::new(SqlState(*b"42P17"), message));
        }
        let (mut query, depth) = parse_query(&described.query)?;
        self.check_depth_of_views(depth).map_err(|error| error.at(position))?;
        let locking: Vec<Locking> = self.locking.iter().filter(|c| chooses(c, called)).cloned().collect();
        if !locking.is_empty() {
            self.need(view.id, Rights::UPDATE);
            query = with_clauses_of(&query, locking.into_iter());
        }
        if !self.views.iter().any(|known| known.id == view.id) {
            self.views.push(view.clone());
        }
        let plan = self.apart(view.clone(), depth, |binder| binder.query(&query))?;
        // Materialized ones have a row id besides.
        let columns = || view.columns.iter().filter(|column| !column.hidden);
        let types: Vec<Type> = columns().map(|column| column.ty).collect();
        if plan.schema.len() != types.len() {
            let message = format!("the query of view \"{}\" has other columns than the view", view.name);
            return Err(SqlError::new(SqlState::DATA_CORRUPTED, message));
        }
        let mut plan = self.retype(plan, &types, NOWHERE).map_err(unplaced)?;
        for (column, described) in plan.schema.iter_mut().zip(columns()) {
            column.name.clone_from(&described.name);
            column.source = (view.id, described.attnum);
        }
        Ok(if described.is_barrier() { plan.behind_barrier() } else { plan })
    }

    /// Fails where a text that is nested so deep must not come on top of those at hand.
    pub(super) fn check_depth_of_views(&self, depth: usize) -> Result<()> {
        if self.view_depth + depth <= MAX_VIEW_DEPTH {
            return Ok(());
        }
        let error = SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded");
        Err(error.hint("Too many views refer to one another."))
    }

    /// Binds a text of the catalog, nested so deep, in the place of the name of what it belongs to.
    pub(super) fn apart<T>(
        &mut self,
        of: Arc<TableDesc>,
        depth: usize,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        // Of what is around the name, it sees nothing.
        let levels = std::mem::take(&mut self.levels);
        let ctes = std::mem::take(&mut self.ctes);
        let notes = self.notes.take();
        let (chain, sets) = (std::mem::take(&mut self.chain_depth), self.sets);
        self.within.push(of);
        self.view_depth += depth;
        // Nor does it see a routine's variables.
        let is_stored = std::mem::replace(&mut self.is_stored, true);
        let bound = bind(self);
        self.is_stored = is_stored;
        self.view_depth -= depth;
        self.within.pop();
        (self.chain_depth, self.sets) = (chain, sets);
        (self.levels, self.ctes, self.notes) = (levels, ctes, notes);
        bound.map_err(unplaced)
    }

    /// The query of a view by itself.
    pub fn view_alone(&mut self, view: &Arc<TableDesc>) -> Result<Plan> {
        self.view(view, "", NOWHERE)
    }

    /// In the query of a view, a relation has the columns and names that it had when the view was made.
    pub(super) fn name_as_stored(&self, relation: &mut Relation, id: Oid) {
        let Some(stored) = self.stored_relations().iter().find(|stored| stored.id == id) else { return };
        relation.alias.clone_from(&stored.name);
        for column in relation.columns.iter_mut().filter(|column| !column.hidden) {
            match stored.name_of(column.source.1) {
                Some(name) => name.clone_into(&mut column.name),
                None => column.hide_as_added(),
            }
        }
    }

    /// Returns the relations as the current view, policy, rule or routine body knows them.
    fn stored_relations(&self) -> &[ViewRelation] {
        let relations = match self.within.last() {
            Some(object) => object.view.as_ref().map(|view| view.relations.as_slice()),
            None => self.body_bindings().map(|bindings| bindings.relations.as_slice()),
        };
        relations.unwrap_or_default()
    }

    /// Applies stored names to a relation that is not an item of FROM, and records it at `position`.
    /// This covers the target of a data-modifying statement, EXCLUDED, OLD and NEW.
    pub(super) fn declare_row(
        &self,
        table: &Arc<TableDesc>,
        relation: &mut Relation,
        alias: Option<&str>,
        position: usize,
    ) {
        if self.notes.is_none() && self.stored_relations().is_empty() {
            return;
        }
        relation.alias.clone_from(&table.name);
        self.use_relation(&Found::Table(table.clone()), relation);
        self.name_as_stored(relation, table.id);
        if let Some(alias) = alias {
            alias.clone_into(&mut relation.alias);
        }
        relation.position = position;
        self.note_relation(relation, Some(table.id));
    }

    /// Notes that a relation of the catalog is used.
    pub(super) fn use_relation(&self, found: &Found, relation: &Relation) {
        self.note(|notes| {
            let id = match found {
                Found::System(view) => view.oid,
                Found::Table(table) => {
                    notes.versions.insert((table.id, table.version));
                    table.id
                }
            };
            if !notes.used.iter().any(|used| used.id == id) {
                let shown = relation.columns.iter().filter(|column| !column.hidden);
                let columns = shown.map(|column| (column.source.1, column.name.as_str()));
                notes.used.push(ViewRelation::new(id, &relation.alias, columns));
            }
        });
    }

    /// CREATE VIEW.
    pub(super) fn new_view(&mut self, new: &ast::CreateView) -> Result<NewView> {
        check_with(&new.query, "views must not contain data-modifying statements in WITH")?;
        let (plan, notes) = self.noted_query(&new.query)?;
        let options = with_options(Vec::new(), &new.options)?;
        let mut columns = self.view_columns(&plan, &new.names)?;
        for (column, domain) in columns.iter_mut().zip(self.output_domains(&new.query, &notes)) {
            column.domain = domain;
        }
        let query = print::stored(&new.query, &notes);
        let view = ViewDesc { query, relations: notes.used, options, is_empty: false };
        let described = TableDesc {
            name: new.name.name.clone(),
            kind: RelationKind::View,
            columns: columns.clone(),
            view: Some(view.clone()),
            ..TableDesc::default()
        };
        if view.check().is_some() {
            self.check_updatable(described.clone())?;
        }
        self.check_stored(described, new.name.position)?;
        Ok(NewView {
            name: new.name.clone(),
            or_replace: new.or_replace,
            temporary: new.temporary,
            columns,
            view,
            uses: notes.versions.into_iter().collect(),
        })
    }

    /// A query that is to be stored, with what there is to know of it.
    pub(super) fn noted_query(&mut self, query: &ast::Query) -> Result<(Plan, Notes)> {
        // It sees no variables of a routine.
        let settings = PlanSettings { variables: None, ..self.settings.without_policies() };
        let mut binder = Binder::new(self.catalog, &settings, &[]);
        binder.notes = Some(RefCell::default());
        let plan = binder.query(query)?;
        if let Some((index, position)) = binder.param_positions.first() {
            let message = format!("there is no parameter ${}", index + 1);
            return Err(SqlError::new(SqlState::UNDEFINED_PARAMETER, message).at(*position));
        }
        if let Some(as_of) = &query.as_of {
            return Err(SqlError::unsupported("AS OF SYSTEM TIME in a stored query").at(as_of.position));
        }
        let notes = binder.notes.take().expect("they were asked for").into_inner();
        Ok((plan, notes))
    }

    /// What makes a table a materialized view, and the versions of the relations in that.
    pub(super) fn materialized(
        &mut self,
        query: &ast::Query,
        table: &ast::CreateTable,
    ) -> Result<(ViewDesc, Vec<(Oid, u64)>)> {
        check_with(query, "materialized views must not use data-modifying statements in WITH")?;
        let (plan, notes) = self.noted_query(query)?;
        let is_temporary = |id: &Oid| self.catalog.relation(*id).is_some_and(|used| used.is_temporary());
        if notes.versions.iter().any(|(id, _)| is_temporary(id)) {
            let message = "materialized views must not use temporary tables or views";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let query = print::stored(query, &notes);
        let view = ViewDesc { query, relations: notes.used, is_empty: table.no_data, ..ViewDesc::default() };
        let columns = plan.schema.iter().zip(1..);
        let columns =
            columns.map(|(column, attnum)| ColumnDesc { ty: column.ty, attnum, ..ColumnDesc::default() });
        let described =
            TableDesc { columns: columns.collect(), view: Some(view.clone()), ..TableDesc::default() };
        self.check_stored(described, table.name.position)?;
        Ok((view, notes.versions.into_iter().collect()))
    }

    /// The query of a view as people read it.
    pub fn shown_view(&mut self, view: &Arc<TableDesc>, layout: print::Layout) -> Result<String> {
        let stored = view.view.as_ref().map_or("", |view| view.query.as_str());
        let (query, _) = parse_query(stored)?;
        self.within.push(view.clone());
        self.is_stored = true;
        self.notes = Some(RefCell::default());
        self.query(&query)?;
        let notes = self.notes.take().expect("they were asked for").into_inner();
        let columns = view.columns.iter().filter(|column| !column.hidden);
        let columns: Vec<String> = columns.map(|column| column.name.clone()).collect();
        Ok(print::shown(&query, &notes, &columns, self.catalog, &self.settings.text, layout))
    }

    /// Columns of a view with this query: they may have names of their own.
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
                let message = format!("column \"{name}\" has pseudo-type {}", self.shown(column.ty));
                return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
            }
            let attnum = n as i16 + 1;
            columns.push(ColumnDesc { name: name.clone(), ty: column.ty, attnum, ..ColumnDesc::default() });
        }
        Ok(columns)
    }

    /// The stored text of a view must read back as the same query.
    fn check_stored(&mut self, view: TableDesc, position: usize) -> Result<()> {
        let view = Arc::new(view);
        match Binder::new(self.catalog, &self.settings.without_policies(), &[]).view_alone(&view) {
            Ok(_) => Ok(()),
            Err(error) if error.state() == SqlState::STATEMENT_TOO_COMPLEX => Err(error),
            Err(error) => {
                tracing::debug!(%error, query = view.view.as_ref().map_or("", |view| &view.query), "a query is not stored");
                Err(SqlError::unsupported("this query in a view").at(position))
            }
        }
    }
}

/// A stored query changes nothing.
fn check_with(query: &ast::Query, message: &'static str) -> Result<()> {
    match query.with.iter().all(|table| matches!(*table.statement, ast::Statement::Query(_))) {
        true => Ok(()),
        false => Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)),
    }
}

/// The options of a view, some of which are said anew.
pub fn with_options(mut options: StorageOptions, said: &StorageOptions) -> Result<StorageOptions> {
    for (name, value) in said {
        check_option(name, value)?;
        options.retain(|(other, _)| other != name);
        options.push((name.clone(), value.clone()));
    }
    Ok(options)
}

/// An error without its position, which is one in another text.
pub(super) fn unplaced(mut error: SqlError) -> SqlError {
    error.fields_mut().position = None;
    error
}
