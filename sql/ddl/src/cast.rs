//! CREATE CAST and DROP CAST.
//!
//! A cast has no schema and no owner of its own. Managing it requires ownership of its source or
//! target type.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::dependency::ObjectRef;
use cairn_sql_catalog::descriptor::cast;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{CastDesc, Catalog, Descriptor, DescriptorKind, ObjectHeader, TableDesc, oids};
use cairn_sql_expr::func::cast::all_casts;
use cairn_sql_parser::ast::{CastContext, CastMethodSpec, CreateCast, DropCast, TypeName};
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::PlanSettings;
use cairn_sql_types::{Repr, Result, SqlError, SqlState, Type, TypeKind};

use crate::Ddl;

/// Returns true if an object has expressions or statements that were bound at creation.
fn has_stored_text(object: &Descriptor) -> bool {
    match object {
        Descriptor::Relation(table) => {
            table.view.is_some()
                || !(table.rules.is_empty() && table.policies.is_empty() && table.checks.is_empty())
                || table.columns.iter().any(|column| column.default.is_some())
                || table.triggers.iter().any(|trigger| trigger.condition.is_some())
        }
        Descriptor::Type(ty) => ty.domain().is_some(),
        Descriptor::Routine(routine) => {
            let routine = &routine.definition;
            routine.sql_body.is_some() || routine.args.iter().any(|arg| arg.default.is_some())
        }
        _ => false,
    }
}

/// Returns true if PostgreSQL's `to_json` and related functions would apply such a cast: its source
/// is a scalar type that is not built in, and its target is `json`.
fn defines_json_form(from: Type, to: Type) -> bool {
    let is_builtin = TypeKind::from_oid(from.kind.oid()).is_some() && !from.kind.is_extension();
    let is_scalar = from.domain().is_none() && !matches!(from.kind.repr(), Repr::Array | Repr::Record);
    !is_builtin && is_scalar && to.kind == TypeKind::Json && to.domain().is_none()
}

impl Ddl<'_> {
    /// Formats a cast's types for messages: `type integer to type text`.
    fn format_cast_types(&self, [from, to]: [Type; 2]) -> String {
        format!("type {} to type {}", self.eval.text.type_name(from), self.eval.text.type_name(to))
    }

    /// Checks that the current role has the owner's privileges on the source or target type.
    pub(crate) fn must_own_types(&self, types: [Type; 2]) -> Result<()> {
        let catalog = self.catalog();
        let owns = |ty: Type| {
            let found = catalog.type_header(ty.named_oid().0);
            self.acting.current.is_superuser || found.is_some_and(|found| self.owns(found))
        };
        if types.into_iter().any(owns) {
            return Ok(());
        }
        let [from, to] = types.map(|ty| self.eval.text.type_name(ty));
        Err(permission_denied(format!("must be owner of type {from} or type {to}")))
    }

    /// Executes CREATE CAST.
    #[boxed]
    pub async fn create_cast(&mut self, create: &CreateCast) -> Result<()> {
        let types = self.bind(|binder| binder.cast_types(&create.from, &create.to))?;
        self.must_own_types(types)?;
        if create.method == CastMethodSpec::Binary {
            self.acting.require_superuser("must be superuser to create a cast WITHOUT FUNCTION")?;
        }
        let cast = self.bind(|binder| binder.bind_create_cast(create, types))?;
        let database = self.catalog().database;
        let [from, to] = types;
        self.lock_name(database, &format!("cast {} {}", from.oid(), to.oid())).await?;
        let is_builtin = all_casts().any(|(source, target, _)| [source, target].map(Type::new) == types);
        if is_builtin || self.catalog().cast(from, to).is_some() {
            let message = format!("cast from {} already exists", self.format_cast_types(types));
            return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
        }
        if matches!(cast.method, cast::UserCastMethod::Function(_)) && defines_json_form(from, to) {
            let what = format!("a cast function from {}", self.format_cast_types(types));
            return Err(SqlError::unsupported(what)
                .detail("Functions such as to_json would not apply the cast.")
                .hint("Call the function directly."));
        }
        if let Some(which) = from.domain().map(|_| "source").or(to.domain().map(|_| "target")) {
            let message = format!("cast will be ignored because the {which} data type is a domain");
            self.notice(SqlState::WRONG_OBJECT_TYPE, message);
        } else if cast.context == CastContext::Implicit
            || cairn_sql_expr::func::cast(from.kind, to.kind).is_some()
        {
            self.check_cast_capture(types)?;
        }
        let header =
            ObjectHeader::new(DescriptorKind::Cast, self.node.new_oid().await?, database, cast::NAME);
        let desc =
            Descriptor::from(CastDesc { header: header.owned_by(oids::POSTGRES_ROLE), definition: cast });
        self.check_dependency_privileges(&desc)?;
        let mut after = (*self.catalog()).clone();
        after.put(&desc);
        self.check_cast_change(after, &|_| true)?;
        self.put_object(desc).await
    }

    /// Fails if a new cast could change a stored definition that belongs to another role.
    ///
    /// Stored text names types but not casts. A cast that is implicit, or that replaces an I/O
    /// conversion, could therefore insert the current role's function into that definition.
    fn check_cast_capture(&self, types: [Type; 2]) -> Result<()> {
        let catalog = self.catalog();
        let mut pending = types.map(|ty| ty.named_oid().0).to_vec();
        // The current role controls the cast through these types, so their users are at risk.
        pending.retain(|id| catalog.get(*id).is_some_and(|ty| self.owns(ty)));
        let mut visited = BTreeSet::new();
        while let Some(id) = pending.pop() {
            let Some(dependent) = catalog.get(id).filter(|_| visited.insert(id)) else { continue };
            if has_stored_text(dependent) && !self.owns(dependent) {
                let dependent = self.catalog_view().describe(&ObjectRef::whole(id));
                let message =
                    format!("permission denied to create a cast from {}", self.format_cast_types(types));
                return Err(permission_denied(message)
                    .detail(format!(
                        "The cast could change the meaning of {dependent}, which another role owns."
                    ))
                    .hint("Create the cast as a member of that role or as a superuser."));
            }
            pending.extend(catalog.dependents_of(id));
        }
        Ok(())
    }

    /// Fails if a table's stored expressions would bind differently with the casts of the catalog
    /// `after`. Their text names types but not casts, so index entries and generated values would
    /// become inconsistent. Only tables for which `is_kept` is true are checked.
    pub(crate) fn check_cast_change(
        &self,
        after: Catalog,
        is_kept: &dyn Fn(&TableDesc) -> bool,
    ) -> Result<()> {
        let before = self.catalog_view();
        let after = CatalogView { catalog: Arc::new(after), search_path: before.search_path.clone() };
        let settings = PlanSettings { text: self.eval.text.clone(), ..PlanSettings::default() };
        let rebind = |view: &CatalogView, table: &TableDesc| {
            let expressions = Binder::new(view, &settings, &[]).rebind_table_expressions(table).ok()?;
            Some(expressions.into_iter().map(|bound| (bound.body_objects.clone(), bound)).collect::<Vec<_>>())
        };
        let changes = |table: &&Arc<TableDesc>| {
            table.row_expressions().next().is_some()
                && is_kept(table)
                && rebind(&before, table) != rebind(&after, table)
        };
        let Some(table) = before.catalog.tables().find(changes) else { return Ok(()) };
        let message =
            format!("changing a cast that is used to compute stored values of table \"{}\"", table.name);
        let hint = "Drop the indexes and generated columns that use it first.";
        Err(SqlError::unsupported(message).hint(hint))
    }

    /// Finds the user-defined cast between two types. `drops` selects the error for a built-in
    /// cast.
    pub(crate) fn find_cast(&self, from: &TypeName, to: &TypeName, drops: bool) -> Result<Arc<CastDesc>> {
        let types = self.bind(|binder| binder.cast_types(from, to))?;
        let [from, to] = types;
        if let Some(found) = self.catalog().cast(from, to) {
            return Ok(found.clone());
        }
        if !all_casts().any(|(source, target, _)| [source, target].map(Type::new) == types) {
            let message = format!("cast from {} does not exist", self.format_cast_types(types));
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        }
        if !drops {
            return Err(SqlError::unsupported("COMMENT ON a built-in cast"));
        }
        let [from, to] = types.map(|ty| self.eval.text.type_name(ty));
        let message =
            format!("cannot drop cast from {from} to {to} because it is required by the database system");
        Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message))
    }

    /// Executes DROP CAST.
    #[boxed]
    pub async fn drop_cast(&mut self, drop: &DropCast) -> Result<()> {
        let found = match self.find_cast(&drop.from, &drop.to, true) {
            Err(error) if drop.if_exists && error.state() == SqlState::UNDEFINED_OBJECT => {
                self.notice(SqlState::SUCCESS, format!("{}, skipping", error.message()));
                return Ok(());
            }
            found => found?,
        };
        let cast = &found.definition;
        self.must_own_types([cast.from, cast.to])?;
        self.drop_objects(&[ObjectRef::whole(found.id)], drop.cascade).await
    }
}
