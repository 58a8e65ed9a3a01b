//! A session's catalog as system views and the text forms of names see it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use cairn_kv::seam::BoxFuture;
use cairn_txn::{Db, LockEntry};
use parking_lot::Mutex;

use super::figures::Figure;
use super::node::SqlNode;
use super::past::catalog_of_rights;
use super::statements::Statements;
use super::view::{Effects, View};
use crate::Result;
use crate::batch::Batch;
use crate::bind::check_domain;
use crate::catalog::activity::Activity;
use crate::catalog::cache::CatalogView;
use crate::catalog::dependency::Part;
use crate::catalog::namespace::is_built_in;
use crate::catalog::policy::Hold;
use crate::catalog::privilege::Rights;
use crate::catalog::system::figures::Taken;
use crate::catalog::system::{
    CatalogSource, CursorEntry, PreparedEntry, SequenceEntry, SessionEntry, SettingEntry, StatementEntry,
};
use crate::catalog::{Catalog, CatalogReader, RelationKind, TableDesc, TableStats, oids};
use crate::expr::EvalContext;
use crate::plan::needs::Needs;
use crate::role::{Acting, Roles};
use crate::settings::Settings;
use crate::storage::size;
use crate::system::STANDARD_DOMAINS;
use crate::types::context::ObjectNames;
use crate::types::datetime::EPOCH_UNIX_MICROS;
use crate::types::{Datum, Domain, Field, Labels, Oid, TextContext, TypeKind, domain};

/// A [`View`] as a source for system views; apart because both traits have a `search_path`.
pub struct Source(Arc<Inner>);

#[derive(Clone)]
struct Inner {
    node: Arc<SqlNode>,
    catalog: Arc<Catalog>,
    settings: Settings,
    search_path: Arc<[String]>,
    database: String,
    cursors: Arc<Mutex<Vec<CursorEntry>>>,
    statements: Statements,
    effects: Arc<Mutex<Effects>>,
    acting: Acting,
    environment: Arc<str>,
    /// The greatest [`Basis`] of what was asked so far.
    basis: Arc<AtomicU8>,
    /// Generation of the automatic statistics when this source was created.
    statistics_generation: u64,
}

/// What an answer follows from, each with those before it: so long is right what was made of it.
#[derive(Clone, Copy)]
enum Basis {
    Catalog,
    /// The session's role, search path and formats ([`View::environment`]).
    Environment,
    Moment,
}

impl Source {
    /// What a session sees.
    pub fn of(view: &View) -> Source {
        Source(Arc::new(Inner {
            node: view.node.clone(),
            catalog: view.catalog.clone(),
            settings: view.settings.clone(),
            search_path: view.search_path.clone(),
            database: view.database.clone(),
            cursors: view.cursors.clone(),
            statements: view.statements.clone(),
            effects: view.effects.clone(),
            acting: view.acting.clone(),
            environment: view.environment.clone(),
            basis: Arc::new(AtomicU8::new(Basis::Catalog as u8)),
            statistics_generation: view.node.statistics.generation(),
        }))
    }

    /// Notes what the answer to be given follows from.
    fn by(&self, basis: Basis) -> &Inner {
        self.0.basis.fetch_max(basis as u8, Ordering::Relaxed);
        &self.0
    }

    /// The catalog that says who may do what: of now, also where the past is read.
    fn of_rights(&self) -> Arc<Catalog> {
        let catalog = catalog_of_rights(&self.0.node, &self.0.catalog);
        let is_seen = Arc::ptr_eq(&catalog, &self.0.catalog);
        self.by(if is_seen { Basis::Environment } else { Basis::Moment });
        catalog
    }
}

impl CatalogSource for Source {
    fn fetch_remote_sessions(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.node.look_elsewhere())
    }

    fn kept(&self, view: Oid) -> Option<Batch> {
        self.0.catalog.views.advance(self.0.statistics_generation);
        self.0.catalog.views.get(view, &self.0.environment)
    }

    fn is_lasting(&self) -> bool {
        self.0.basis.load(Ordering::Relaxed) < Basis::Moment as u8
    }

    fn keep(&self, view: Oid, rows: Batch) {
        if self.0.statistics_generation != self.0.node.statistics.generation() {
            return;
        }
        let is_for_all = self.0.basis.load(Ordering::Relaxed) == Basis::Catalog as u8;
        self.0.catalog.views.put(view, (!is_for_all).then(|| self.0.environment.clone()), rows);
    }

    fn relations(&self) -> Vec<Arc<TableDesc>> {
        self.0.catalog.tables().cloned().collect()
    }

    fn relations_in(&self, database: Oid) -> Vec<Arc<TableDesc>> {
        if database == self.0.catalog.database {
            // With what only this session knows.
            return self.relations();
        }
        self.by(Basis::Moment).node.catalog_of(database).tables().cloned().collect()
    }

    fn relation(&self, oid: Oid) -> Option<Arc<TableDesc>> {
        self.0.catalog.get(oid).filter(|found| found.kind.is_relation()).cloned()
    }

    fn reader(&self) -> Option<CatalogView> {
        self.by(Basis::Environment);
        Some(self.names())
    }

    fn text(&self) -> TextContext {
        TextContext {
            names: Some(Arc::new(Source(self.0.clone()))),
            ..self.by(Basis::Environment).settings.text_context()
        }
    }

    fn types(&self) -> Vec<Arc<TableDesc>> {
        self.0.catalog.types().cloned().collect()
    }

    fn routines(&self) -> Vec<Arc<TableDesc>> {
        self.0.catalog.routines().cloned().collect()
    }

    fn operators(&self) -> Vec<Arc<TableDesc>> {
        self.0.catalog.operators().cloned().collect()
    }

    fn casts(&self) -> Vec<Arc<TableDesc>> {
        self.0.catalog.casts().cloned().collect()
    }

    fn extensions(&self) -> Vec<Arc<TableDesc>> {
        self.0.catalog.extensions().cloned().collect()
    }

    fn schemas(&self) -> Vec<Arc<TableDesc>> {
        self.0.catalog.schemas().cloned().collect()
    }

    fn schema_name(&self, oid: Oid) -> String {
        self.0.catalog.schema_name(oid).to_owned()
    }

    fn databases(&self) -> Vec<Arc<TableDesc>> {
        self.0.catalog.databases().cloned().collect()
    }

    fn search_path(&self) -> Vec<String> {
        self.by(Basis::Environment).search_path.to_vec()
    }

    fn database(&self) -> String {
        self.0.database.clone()
    }

    fn roles(&self) -> Roles {
        self.0.catalog.roles.clone()
    }

    fn current_roles(&self) -> Roles {
        self.of_rights().roles.clone()
    }

    fn rights(&self, role: Oid, object: Oid, part: Part) -> Option<(Rights, Rights)> {
        let catalog = self.of_rights();
        // What is built in everybody may use.
        if crate::catalog::system::all_views().any(|view| view.oid == object) {
            return Some((Rights::SELECT, Rights::NONE));
        }
        if crate::func::OF_FUNCTIONS.get(object).is_some() {
            return Some((Rights::EXECUTE.and(Rights::USAGE), Rights::NONE));
        }
        if is_built_in(object) || TypeKind::from_oid(object).is_some() {
            return Some((Rights::USAGE, Rights::NONE));
        }
        let object = catalog.get(object).or_else(|| self.0.catalog.get(object))?;
        let grantable = catalog.grantable(role, object, part);
        Some((catalog.rights(role, object, part), grantable))
    }

    fn may_read(&self, table: &TableDesc, attnum: i16) -> bool {
        let catalog = self.of_rights();
        let (role, parts) = (self.0.acting.current.id, [Part::Whole, Part::Column(attnum)]);
        let table = catalog.get(table.id).map_or(table, |now| &**now);
        // Old statistics contain values of old rows and dropped columns.
        if self.0.catalog.is_historical() && !catalog.acts_for(role, table.owner) {
            return false;
        }
        parts.into_iter().any(|part| !catalog.rights(role, table, part).within(Rights::SELECT).is_none())
    }

    fn may(&self, object: &TableDesc, part: Part, rights: Rights) -> bool {
        let Inner { catalog, acting, .. } = self.by(Basis::Environment);
        let role = acting.current.id;
        let has = |part| !catalog.rights(role, object, part).within(rights).is_none();
        // Schemas that are built in have no list, and everybody uses them.
        is_built_in(object.id)
            || catalog.acts_for(role, object.owner)
            || has(Part::Whole)
            || part != Part::Whole && has(part)
    }

    fn is_held(&self, table: &TableDesc) -> bool {
        let catalog = self.of_rights();
        let table = catalog.get(table.id).map_or(table, |now| &**now);
        catalog.hold_of_policies(self.0.acting.current.id, table) != Hold::Free
    }

    fn acts_for(&self, role: Oid) -> bool {
        self.of_rights().acts_for(self.0.acting.current.id, role)
    }

    fn is_superuser(&self) -> bool {
        let catalog = self.of_rights();
        self.0.acting.as_of(&catalog.roles).current.is_superuser
    }

    fn sessions(&self) -> Vec<SessionEntry> {
        self.by(Basis::Moment);
        let roles = &self.of_rights().roles;
        let current = self.0.acting.as_of(roles).current;
        let sees_all = current.is_superuser || roles.inherits(current.id, oids::READ_ALL_STATS);
        let is_own = |user: &str| roles.find(user).is_some_and(|role| roles.is_member(current.id, role.id));
        let time = |micros: u64| (micros > 0).then(|| micros as i64 - EPOCH_UNIX_MICROS);
        let elsewhere = self.0.node.seen_elsewhere();
        let elsewhere = elsewhere.iter().map(|(pid, session)| (*pid, session.clone()));
        let sessions = self.0.node.sessions().into_iter().chain(elsewhere);
        sessions
            .map(|(pid, s)| SessionEntry {
                pid: pid as i32,
                is_hidden: !sees_all && !is_own(&s.user),
                user: s.user,
                database: s.database,
                application: s.application,
                connection: s.connection,
                state: s.state,
                query: s.query[..s.query.floor_char_boundary(super::elsewhere::QUERY_BYTES)].to_owned(),
                backend_start: s.started as i64 - EPOCH_UNIX_MICROS,
                xact_start: time(s.xact_start),
                query_start: time(s.query_start),
                state_change: time(s.state_change),
                wait_event: s.outlasts.map(|whom| whom.event()),
            })
            .collect()
    }

    fn locks(&self) -> Arc<[LockEntry]> {
        self.by(Basis::Moment).node.seen_locks()
    }

    fn now(&self) -> i64 {
        self.by(Basis::Moment).node.db().store().env().clock.wall_micros() as i64 - EPOCH_UNIX_MICROS
    }

    fn started(&self) -> i64 {
        self.by(Basis::Moment).node.started as i64 - EPOCH_UNIX_MICROS
    }

    fn cursors(&self) -> Vec<CursorEntry> {
        self.by(Basis::Moment).cursors.lock().clone()
    }

    fn statements(&self) -> Vec<StatementEntry> {
        let catalog = self.of_rights();
        let (roles, figures) = (&catalog.roles, &self.by(Basis::Moment).node.figures);
        let current = self.0.acting.as_of(roles).current;
        let sees_all = current.is_superuser || roles.inherits(current.id, oids::READ_ALL_STATS);
        let entry = |(figure, taken): (Arc<Figure>, Taken)| {
            let is_shown = sees_all || figure.key.role == current.id;
            StatementEntry { key: figure.key, text: is_shown.then(|| figure.text.to_string()), taken }
        };
        figures.shown().into_iter().map(entry).collect()
    }

    fn statement_history(&self) -> (i64, i64) {
        let (evictions, since) = self.by(Basis::Moment).node.figures.history();
        (evictions, since.max(self.0.node.started) as i64 - EPOCH_UNIX_MICROS)
    }

    fn prepared(&self) -> Vec<PreparedEntry> {
        // Run again, it would see what has been prepared since.
        self.0.effects.lock().drawn.settle();
        self.by(Basis::Moment).statements.shown()
    }

    fn statistics(&self, table: &TableDesc) -> Option<Arc<TableStats>> {
        self.0.node.statistics.newest(table)
    }

    fn activity(&self, table: &TableDesc) -> Activity {
        let inner = self.by(Basis::Moment);
        match table.is_temporary() {
            true => inner.effects.lock().temporary_activity.added_to(Activity::default(), table),
            false => inner.node.statistics.activity(table),
        }
    }

    fn index_size(&self, index: Oid) -> Option<u64> {
        self.size(size::of_index, index)
    }

    fn size_in_files(&self, index: Oid) -> Option<u64> {
        self.size(size::in_files, index)
    }

    fn sequence(&self, id: Oid) -> Option<SequenceEntry> {
        let table = self.0.catalog.get(id)?;
        let sequence = table.sequence.clone()?;
        let position =
            self.by(Basis::Moment).effects.lock().sequences.positions.get(&sequence.state).copied();
        let (privileges, _) = self.rights(self.0.acting.current.id, id, Part::Whole)?;
        let is_visible = !privileges.within(Rights::SELECT.and(Rights::USAGE)).is_none();
        Some(SequenceEntry {
            last_value: position.filter(|at| at.called && is_visible).map(|at| at.value),
            sequence,
        })
    }

    fn settings(&self) -> Vec<SettingEntry> {
        let all = self.by(Basis::Moment).settings.described();
        all.map(|(described, value, reset)| SettingEntry { described, value, reset }).collect()
    }
}

impl Source {
    fn size(&self, of: fn(&Db, Oid) -> cairn_kv::Result<u64>, index: Oid) -> Option<u64> {
        let bytes = of(self.by(Basis::Moment).node.db(), index);
        bytes
            .inspect_err(|error| tracing::warn!(index, %error, "the size of an index could not be read"))
            .ok()
    }

    /// The catalog as names are looked for in it.
    fn names(&self) -> CatalogView {
        CatalogView { catalog: self.0.catalog.clone(), search_path: self.0.search_path.clone() }
    }

    /// A table or view, whose rows are a type, too.
    fn with_rows(&self, oid: Oid) -> Option<&TableDesc> {
        let found = self.0.catalog.get(oid).map(|found| &**found);
        found
            .filter(|found| found.has_rows() || found.is_view())
            .or_else(|| crate::catalog::system::described(oid))
    }

    /// Looks up a user-defined type or a domain of `information_schema`.
    fn defined_type(&self, oid: Oid) -> Option<&TableDesc> {
        self.0.catalog.user_type(oid).or_else(|| STANDARD_DOMAINS.iter().find(|ty| ty.id == oid))
    }

    fn find_type(&self, schema: Option<&str>, name: &str) -> Option<&TableDesc> {
        let catalog = &self.0.catalog;
        let of_rows = |schema| self.with_rows(catalog.find(schema, name)?.id);
        let standard =
            |schema: Oid| STANDARD_DOMAINS.iter().find(|ty| ty.schema == schema && ty.name == name);
        let of_type =
            |schema| catalog.find_type(schema, name).map(|found| &**found).or_else(|| standard(schema));
        let of_system = || {
            let view = crate::catalog::system::lookup(schema, name)?;
            crate::catalog::system::described(view.oid)
        };
        self.names().search(schema, |schema| of_type(schema).or_else(|| of_rows(schema))).or_else(of_system)
    }
}

impl ObjectNames for Source {
    fn for_role(&self, role: u32, search_path: Arc<[String]>) -> Option<Arc<dyn ObjectNames>> {
        let current = self.0.catalog.roles.get(role)?.clone();
        let acting = Acting { current, session: self.0.acting.session.clone() };
        Some(Arc::new(Source(Arc::new(Inner { search_path, acting, ..(*self.0).clone() }))))
    }

    fn check_schema(&self, oid: u32) -> Result<()> {
        let mut needs = Needs::default();
        needs.add(0, oid, Rights::USAGE);
        needs.check(&self.of_rights(), self.0.acting.current.id)
    }

    fn may_see(&self, table: u32, attnum: i16) -> bool {
        self.0.catalog.get(table).is_none_or(|table| !self.is_held(table) && self.may_read(table, attnum))
    }

    fn relation_name(&self, oid: u32) -> Option<String> {
        if let Some(view) = crate::catalog::system::all_views().find(|v| v.oid == oid) {
            return Some(match view.schema {
                "pg_catalog" => view.name.to_owned(),
                schema => format!("{schema}.{}", view.name),
            });
        }
        let (catalog, names) = (&self.0.catalog, self.names());
        // A composite type is a relation, too.
        if let Some(found) = catalog.get(oid).filter(|t| t.kind.is_relation() || t.fields().is_some()) {
            return Some(names.shown(found));
        }
        catalog.tables().find_map(|t| {
            let index = t.indexes.iter().find(|i| i.id == oid && !i.name.is_empty())?;
            Some(names.shown_index(t.schema, &index.name))
        })
    }

    fn relation_oid(&self, schema: Option<&str>, name: &str) -> Option<u32> {
        let catalog = &self.0.catalog;
        let view = |schema: &str| crate::catalog::system::lookup(Some(schema), name).map(|view| view.oid);
        let in_schema = |id: Oid| {
            let composite = || catalog.find_type(id, name).filter(|t| t.fields().is_some());
            let table = catalog.find(id, name).or_else(composite).map(|t| t.id);
            let index = || catalog.find_index(id, name).map(|(t, i)| t.indexes[i].id);
            table.or_else(index).or_else(|| view(catalog.schema_name(id)))
        };
        match schema {
            Some(schema) => view(schema).or_else(|| in_schema(catalog.schema_named(schema)?)),
            None => view("pg_catalog").or_else(|| self.names().path().find_map(in_schema)),
        }
    }

    fn schema_name(&self, oid: u32) -> Option<String> {
        Some(self.0.catalog.schema_name(oid).to_owned()).filter(|name| !name.is_empty())
    }

    fn schema_oid(&self, name: &str) -> Option<u32> {
        self.0.catalog.schema_named(name)
    }

    fn role_name(&self, oid: u32) -> Option<String> {
        self.0.catalog.roles.get(oid).map(|role| role.name.clone())
    }

    fn role_oid(&self, name: &str) -> Option<u32> {
        self.0.catalog.roles.find(name).map(|role| role.id)
    }

    fn type_of(&self, oid: u32) -> Option<TypeKind> {
        let of_rows = || {
            let kind = self.with_rows(TypeKind::table_of_rows(oid))?.row_type();
            if kind.oid() == oid { Some(kind) } else { kind.array() }
        };
        let of_domain = || self.domain(domain::split(oid).0)?.base.kind.array();
        self.0.catalog.type_of(oid).or_else(of_rows).or_else(of_domain)
    }

    fn type_named(&self, schema: Option<&str>, name: &str) -> Option<TypeKind> {
        let found = self.find_type(schema, name).filter(|found| found.domain().is_none())?;
        if found.kind == RelationKind::Type { found.type_kind() } else { Some(found.row_type()) }
    }

    fn domain_named(&self, schema: Option<&str>, name: &str) -> Option<u32> {
        self.find_type(schema, name).filter(|found| found.domain().is_some()).map(|found| found.id)
    }

    fn domain(&self, oid: u32) -> Option<&Domain> {
        self.defined_type(oid)?.domain()
    }

    fn check_domain(&self, oid: u32, value: &Datum) -> Result<()> {
        let context = EvalContext { text: Arc::new(CatalogSource::text(self)), ..EvalContext::constant() };
        check_domain(&self.names(), &context, oid, std::slice::from_ref(value))
    }

    fn type_name(&self, oid: u32) -> Option<String> {
        if let Some(kind) = TypeKind::from_oid(oid).filter(|kind| kind.is_extension()) {
            return self.names().shown_extension_type(kind.name());
        }
        let found = self.defined_type(oid).filter(|ty| ty.id == oid).or_else(|| self.with_rows(oid))?;
        let is_visible = || self.find_type(None, &found.name).is_some_and(|first| first.id == oid);
        if crate::catalog::namespace::is_built_in(found.schema) && is_visible() {
            return Some(found.name.clone());
        }
        Some(self.names().shown(found))
    }

    fn routine(&self, oid: u32) -> Option<(String, Vec<TypeKind>)> {
        let found = self.0.catalog.get(oid)?;
        let signature = found.routine.as_ref()?.signature();
        Some((self.names().shown(found), signature))
    }

    fn routines_named(&self, schema: Option<&str>, name: &str) -> Vec<(u32, Vec<TypeKind>)> {
        let found = self.names().routines(schema, name);
        found.iter().filter_map(|found| Some((found.id, found.routine.as_ref()?.signature()))).collect()
    }

    fn operator(&self, oid: u32) -> Option<(String, Vec<TypeKind>)> {
        let found = self.0.catalog.get(oid)?;
        Some((self.names().shown(found), found.operator.as_ref()?.operands()))
    }

    fn operators_named(&self, schema: Option<&str>, symbol: &str) -> Vec<(u32, Vec<TypeKind>)> {
        let found = self.names().operators(schema, symbol);
        found.iter().filter_map(|found| Some((found.id, found.operator.as_ref()?.operands()))).collect()
    }

    fn labels(&self, oid: u32) -> Option<&Labels> {
        self.0.catalog.user_type(oid)?.labels()
    }

    fn fields(&self, oid: u32) -> Option<&[Field]> {
        let catalog = &self.0.catalog;
        catalog
            .user_type(oid)
            .and_then(|ty| ty.fields())
            .or_else(|| self.with_rows(oid).map(|t| t.row_fields()))
    }
}
