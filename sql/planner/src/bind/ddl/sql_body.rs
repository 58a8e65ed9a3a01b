//! SQL-standard routine bodies (`RETURN` and `BEGIN ATOMIC`).
//!
//! As in PostgreSQL, their names are resolved at creation. The caller's search path and temporary
//! objects therefore cannot change what a body does. See [`cairn_sql_catalog::Bindings`].

use std::cell::RefCell;
use std::sync::Arc;

use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::dependency::objects_in_text;
use cairn_sql_catalog::descriptor::routine::CalledRoutine;
use cairn_sql_catalog::{Bindings, Descriptor, RoutineDesc};
use cairn_sql_expr::ResolvedRoutine;
use cairn_sql_parser::ast::Statement;
use cairn_sql_parser::parse;
use cairn_sql_types::{Oid, Result, SqlError, SqlState, TextContext};

use crate::bind::{Annotations, Binder};
use crate::plan::{PlanSettings, Variables, print, with_stack};
use crate::plpgsql::argument_variables;
use crate::plpgsql::sql::{is_return, statement_list};

/// A body in the form that the catalog stores.
pub struct BoundBody {
    /// `RETURN …` or `BEGIN ATOMIC … END`, with objects named by OID and arguments by number.
    pub text: String,
    /// What the remaining names in `text` refer to.
    pub bindings: Arc<Bindings>,
    /// OIDs and descriptor versions of the relations that it was bound against.
    pub versions: Vec<(Oid, u64)>,
}

impl Binder<'_> {
    /// Returns the bindings of the body that is being bound. Returns `None` outside of a body, and
    /// within other catalog text that the body expands, such as a view.
    pub(crate) fn body_bindings(&self) -> Option<&Bindings> {
        self.variables()?.bindings.as_deref()
    }

    /// Returns true if the current text must not consult the search path: an unqualified routine
    /// or operator name then always means a built-in one.
    pub(crate) fn ignores_search_path(&self) -> bool {
        self.is_stored || self.is_persisted_body || self.body_bindings().is_some()
    }

    /// Resolves the names of a body as the user wrote it. Error positions are offsets in `source`.
    pub(crate) fn bind_body(&self, called: &ResolvedRoutine, source: &str) -> Result<BoundBody> {
        let (statements, notes) = self.analyze_body(called, source, None)?;
        let text = print::stored_body(&statements, is_return(source), &notes);
        let bindings = Arc::new(notes.bindings());
        let reread = self.analyze_body(called, &text, Some(bindings.clone()));
        check_round_trip(&notes, reread.map(|(_, notes)| notes), "an unquoted SQL function body")?;
        Ok(BoundBody { text, bindings, versions: notes.versions.into_iter().collect() })
    }

    /// Returns the bound body of a routine, or `None` if its body is a string.
    pub fn sql_body(&self, called: &ResolvedRoutine) -> Result<Option<BoundBody>> {
        let routine = called.routine();
        let Some(text) = &routine.sql_body else { return Ok(None) };
        if let Some(bindings) = routine.bindings.clone() {
            return Ok(Some(BoundBody { text: text.clone(), bindings, versions: Vec::new() }));
        }
        let object = Descriptor::from(called.shared_descriptor());
        let body = self.in_owner_namespace(&object, |binder| binder.bind_body(called, text))?;
        self.check_permanent(&object, &body.text)?;
        Ok(Some(body))
    }

    /// Returns a routine's descriptor with its SQL-standard body, if any, in stored form.
    pub fn with_bound_body(&self, desc: &Arc<RoutineDesc>) -> Result<RoutineDesc> {
        let mut bound = (**desc).clone();
        let routine = &mut bound.definition;
        if routine.sql_body.is_some() {
            let called =
                self.instantiate_routine(desc, routine.inputs().map(|arg| arg.ty).collect(), None, 0)?;
            (routine.sql_body, routine.bindings) =
                self.sql_body(&called)?.map(|body| (body.text, body.bindings)).unzip();
        }
        Ok(bound)
    }

    /// Deparses a routine's body with current object names, as `pg_get_function_sqlbody` does.
    pub fn deparse_body(&self, desc: &Arc<RoutineDesc>) -> Result<Option<String>> {
        let routine = &desc.definition;
        let called = self.instantiate_routine(desc, routine.inputs().map(|arg| arg.ty).collect(), None, 0)?;
        let Some(BoundBody { text, bindings, .. }) = self.sql_body(&called)? else { return Ok(None) };
        let (statements, notes) = self.analyze_body(&called, &text, Some(bindings))?;
        Ok(Some(print::display_body(
            desc,
            &statements,
            is_return(&text),
            &notes,
            self.catalog,
            &self.settings.text,
        )))
    }

    /// Parses and binds each statement. `bindings` is `Some` if `source` is in stored form.
    fn analyze_body(
        &self,
        called: &ResolvedRoutine,
        source: &str,
        bindings: Option<Arc<Bindings>>,
    ) -> Result<(Vec<Statement>, Annotations)> {
        let variables = Arc::new(Variables { bindings, ..argument_variables(self, called) });
        let settings = PlanSettings { values: None, ..self.settings.without_policies() };
        let settings = settings.with_variables(Some(variables.clone()));
        let text = statement_list(source);
        let (mut statements, mut notes) = (Vec::new(), Annotations::default());
        for parsed in parse::parse(&text)? {
            check_allowed(&parsed.statement, &text[parsed.text.clone()])?;
            let mut binder = Binder::new(self.catalog, &settings, &variables.types);
            binder.annotations = Some(RefCell::new(notes));
            // The plan is discarded, and inlining would not end for an unbound recursive routine.
            binder.is_inlined = true;
            with_stack(|| binder.bind_statement(&parsed.statement))?;
            binder.check_storable()?;
            notes = binder.annotations.take().unwrap_or_default().into_inner();
            statements.push(parsed.statement);
        }
        Ok((statements, notes))
    }

    /// Fails if the statement just bound has an undeclared parameter or is a historical read.
    pub(crate) fn check_storable(&self) -> Result<()> {
        if let Some((index, position)) = self.param_positions.first() {
            let message = format!("there is no parameter ${}", index + 1);
            return Err(SqlError::new(SqlState::UNDEFINED_PARAMETER, message).at(*position));
        }
        if self.as_of.is_some() {
            return Err(SqlError::unsupported("AS OF SYSTEM TIME in a stored query"));
        }
        Ok(())
    }

    /// Binds a body or rule of `object` that an earlier version stored without bindings.
    ///
    /// The creator's search path was not recorded, and the caller's must not matter, so `bind` runs
    /// with the owner's default path and the owner's schema privileges.
    pub(crate) fn in_owner_namespace<T>(
        &self,
        object: &Descriptor,
        bind: impl FnOnce(&Binder<'_>) -> Result<T>,
    ) -> Result<T> {
        let no_catalog =
            || SqlError::new(SqlState::INTERNAL, "no catalog to bind a stored statement against");
        let catalog = self.catalog.full_catalog().ok_or_else(no_catalog)?;
        let search_path = catalog.owner_search_path(object);
        let names = self
            .settings
            .text
            .names
            .as_ref()
            .and_then(|names| names.for_role(object.owner, search_path.clone()));
        let text = Arc::new(TextContext { names, is_stored: false, ..(*self.settings.text).clone() });
        let view = CatalogView { catalog: Arc::new(catalog.clone()), search_path };
        let settings = PlanSettings { text, variables: None, ..self.settings.without_policies() };
        bind(&Binder::new(&view, &settings, &[])).map_err(|error| {
            crate::bind::view::without_position(error).hint(format!(
                "A definition in {} \"{}\" was stored by an earlier version without resolving its names. \
                 Run CREATE OR REPLACE for it.",
                object.kind_noun(),
                object.name
            ))
        })
    }

    /// Fails if a text that [`Binder::in_owner_namespace`] bound names an object in `pg_temp`,
    /// which would be the caller's.
    pub(crate) fn check_permanent(&self, object: &Descriptor, text: &str) -> Result<()> {
        let mut used = objects_in_text(text).into_iter().filter_map(|used| self.catalog.object(used.object));
        let Some(used) = used.find(|used| used.is_temporary()) else { return Ok(()) };
        Err(SqlError::unsupported(format!(
            "a reference to temporary {} \"{}\" in {} \"{}\"",
            used.kind_noun(),
            used.name,
            object.kind_noun(),
            object.name
        )))
    }
}

/// Fails with 0A000 unless the stored form of a statement binds like the original.
///
/// Constructs such as IN and BETWEEN have no place to name a user-defined operator by OID.
pub(crate) fn check_round_trip(
    original: &Annotations,
    reread: Result<Annotations>,
    place: &str,
) -> Result<()> {
    match reread {
        Ok(reread) if reread.operators.len() >= original.operators.len() => Ok(()),
        Ok(_) => Err(SqlError::unsupported(format!("implicit use of a user-defined operator in {place}"))
            .hint("Write the comparison with the operator itself.")),
        Err(error) if error.state() == SqlState::STATEMENT_TOO_COMPLEX => {
            Err(crate::bind::view::without_position(error))
        }
        Err(error) => Err(SqlError::unsupported(format!("this statement in {place}"))
            .detail(format!("Its stored form cannot be bound: {}.", error.message()))),
    }
}

/// Rejects utility statements, whose names cannot be resolved in advance.
fn check_allowed(statement: &Statement, text: &str) -> Result<()> {
    use Statement::{Delete, Insert, Merge, Query, Update};
    if matches!(statement, Query(_) | Insert(_) | Update(_) | Delete(_) | Merge(_)) {
        return Ok(());
    }
    let mut words: Vec<String> = text.split_whitespace().take(2).map(str::to_uppercase).collect();
    if !words.first().is_some_and(|word| ["CREATE", "ALTER", "DROP"].contains(&word.as_str())) {
        words.truncate(1);
    }
    let message = format!("{} is not yet supported in unquoted SQL function body", words.join(" "));
    Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message))
}
