//! CREATE and DROP CAST.
//!
//! A cast lies in no schema, and belongs to who owns one of its types.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Ddl;
use crate::ast::{CastBy, CastContext, CreateCast, DropCast, TypeName};
use crate::bind::Binder;
use crate::catalog::cache::CatalogView;
use crate::catalog::dependency::ObjectRef;
use crate::catalog::{Catalog, RelationKind, TableDesc, cast, oids};
use crate::func::cast::all_casts;
use crate::plan::PlanSettings;
use crate::role::denied;
use crate::types::TypeKind;
use crate::{Result, SqlError, SqlState};

/// Returns true if an object has expressions or statements that were bound at creation.
fn has_stored_text(object: &TableDesc) -> bool {
    object.view.is_some()
        || object.domain().is_some()
        || !(object.rules.is_empty() && object.policies.is_empty() && object.checks.is_empty())
        || object.columns.iter().any(|column| column.default.is_some())
        || object.triggers.iter().any(|trigger| trigger.condition.is_some())
        || object
            .routine
            .iter()
            .any(|routine| routine.sql_body.is_some() || routine.args.iter().any(|arg| arg.default.is_some()))
}

impl Ddl<'_> {
    /// `type integer to type text`, of a cast.
    fn shown_types(&self, [from, to]: [TypeKind; 2]) -> String {
        format!("type {} to type {}", self.eval.text.type_name(from), self.eval.text.type_name(to))
    }

    /// Fails unless the current role may do what the owner of one of a cast's types may.
    pub(super) fn must_own_types(&self, types: [TypeKind; 2]) -> Result<()> {
        let catalog = self.catalog();
        let owns = |kind: TypeKind| {
            let oid = kind.element().unwrap_or(kind).oid();
            let found = catalog.user_type(oid).or_else(|| catalog.get(oid).map(|found| &**found));
            self.acting.current.is_superuser || found.is_some_and(|found| self.owns(found))
        };
        if types.into_iter().any(owns) {
            return Ok(());
        }
        let [from, to] = types.map(|kind| self.eval.text.type_name(kind));
        Err(denied(format!("must be owner of type {from} or type {to}")))
    }

    /// CREATE CAST.
    pub async fn create_cast(&mut self, create: &CreateCast) -> Result<()> {
        let types = self.bind(|binder| binder.types_of_cast(&create.from, &create.to))?;
        self.must_own_types(types)?;
        if create.by == CastBy::Nothing {
            self.acting.must_be_superuser("must be superuser to create a cast WITHOUT FUNCTION")?;
        }
        let cast = self.bind(|binder| binder.new_cast(create, types))?;
        let database = self.catalog().database;
        let [from, to] = types;
        self.lock_name(database, &format!("cast {} {}", from.oid(), to.oid())).await?;
        let is_builtin = all_casts().any(|(known, made, _)| [known, made] == types);
        if is_builtin || self.catalog().cast(from, to).is_some() {
            let message = format!("cast from {} already exists", self.shown_types(types));
            return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
        }
        if cast.context == CastContext::Implicit || crate::func::cast(from, to).is_some() {
            self.check_cast_capture(types)?;
        }
        let desc = TableDesc {
            id: self.node.new_oid().await?,
            schema: database,
            name: cast::NAME.to_owned(),
            kind: RelationKind::Cast,
            owner: oids::POSTGRES_ROLE,
            next_attnum: 1,
            cast: Some(cast),
            ..TableDesc::default()
        };
        self.may_use(&desc)?;
        let mut after = (*self.catalog()).clone();
        after.put(Arc::new(desc.clone()));
        self.check_kept_by_casts(after, &|_| true)?;
        self.put(desc).await?;
        Ok(())
    }

    /// Fails if a new cast could change a stored definition that belongs to another role.
    ///
    /// Stored text names types but not casts. A cast that is implicit, or that replaces an I/O
    /// conversion, could therefore insert the current role's function into that definition.
    fn check_cast_capture(&self, types: [TypeKind; 2]) -> Result<()> {
        let catalog = self.catalog();
        let mut pending = types.map(|kind| kind.element().unwrap_or(kind).oid()).to_vec();
        // The current role controls the cast through these types, so their users are at risk.
        pending.retain(|id| catalog.get(*id).is_some_and(|ty| self.owns(ty)));
        let mut visited = BTreeSet::new();
        while let Some(id) = pending.pop() {
            let Some(user) = catalog.get(id).filter(|_| visited.insert(id)) else { continue };
            if has_stored_text(user) && !self.owns(user) {
                let user = self.names().describe(&ObjectRef::whole(id));
                let message = format!("permission denied to create a cast from {}", self.shown_types(types));
                return Err(denied(message)
                    .detail(format!("The cast could change the meaning of {user}, which another role owns."))
                    .hint("Create the cast as a member of that role or as a superuser."));
            }
            pending.extend(catalog.users_of(id));
        }
        Ok(())
    }

    /// Fails where a table keeps what expressions come to that would be something else with the casts of another catalog: their
    /// texts name types, and no casts.
    pub(super) fn check_kept_by_casts(
        &self,
        after: Catalog,
        stays: &dyn Fn(&TableDesc) -> bool,
    ) -> Result<()> {
        let before = self.names();
        let after = CatalogView { catalog: Arc::new(after), search_path: before.search_path.clone() };
        let settings = PlanSettings { text: self.eval.text.clone(), ..PlanSettings::default() };
        let anew = |view: &CatalogView, table: &TableDesc| {
            Binder::new(view, &settings, &[]).expressions_anew(table).ok()
        };
        let changes = |table: &&Arc<TableDesc>| {
            table.row_expressions().next().is_some()
                && stays(table)
                && anew(&before, table) != anew(&after, table)
        };
        let Some(table) = before.catalog.tables().find(changes) else { return Ok(()) };
        let message = format!("changing a cast by which table \"{}\" keeps values", table.name);
        let hint = "Drop the indexes and generated columns that use it first.";
        Err(SqlError::unsupported(message).hint(hint))
    }

    /// The user's cast between two types.
    pub(super) fn named_cast(&self, from: &TypeName, to: &TypeName, drops: bool) -> Result<Arc<TableDesc>> {
        let types = self.bind(|binder| binder.types_of_cast(from, to))?;
        let [from, to] = types;
        if let Some(found) = self.catalog().cast(from, to) {
            return Ok(found.clone());
        }
        if !all_casts().any(|(known, made, _)| [known, made] == types) {
            let message = format!("cast from {} does not exist", self.shown_types(types));
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        }
        if !drops {
            return Err(SqlError::unsupported("COMMENT ON a built-in cast"));
        }
        let [from, to] = types.map(|kind| self.eval.text.type_name(kind));
        let message =
            format!("cannot drop cast from {from} to {to} because it is required by the database system");
        Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message))
    }

    /// DROP CAST.
    pub async fn drop_cast(&mut self, drop: &DropCast) -> Result<()> {
        let found = match self.named_cast(&drop.from, &drop.to, true) {
            Err(error) if drop.if_exists && error.state() == SqlState::UNDEFINED_OBJECT => {
                self.notice(SqlState::SUCCESS, format!("{}, skipping", error.message()));
                return Ok(());
            }
            found => found?,
        };
        let cast = found.cast.as_ref().expect("it is one");
        self.must_own_types([cast.from, cast.to])?;
        self.drop_objects(&[ObjectRef::whole(found.id)], drop.cascade).await
    }
}
