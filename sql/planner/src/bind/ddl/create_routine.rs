//! Binds CREATE FUNCTION and CREATE PROCEDURE: builds the routine's descriptor and validates its
//! arguments, result type and body.

use std::sync::Arc;

use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::descriptor::routine::{
    ArgDesc, CalledRoutine, Language, ResultDesc, is_polymorphic_arg,
};
use cairn_sql_catalog::system::SystemView;
use cairn_sql_catalog::{
    Catalog, CatalogReader, InheritanceCache, OperatorDesc, RoutineDefinition, RoutineDesc, TableDesc,
};
use cairn_sql_expr::ResolvedRoutine;
use cairn_sql_expr::func::{Volatility, cast};
use cairn_sql_parser::ast::{
    ArgMode, CastContext, CreateRoutine, ObjectName, ReturnType, RoutineArg, RoutineBody, RoutineKind,
    RoutineName, RoutineOptions, RoutineType, SettingValue,
};
use cairn_sql_parser::parse;
use cairn_sql_types::{Oid, Repr, Result, SqlError, SqlState, StoredDefinition, TextContext, Type, TypeKind};

use crate::bind::Binder;
use crate::bind::expr::polymorphic::{PolymorphicTypes, resolve_polymorphic};
use crate::plan::{NewRoutine, PlanSettings, PlannedStatement, plan};
use crate::plpgsql::{RoutineCode, compile_called, event_variables, trigger_variables};

/// `invalid_function_definition`
pub const INVALID_DEFINITION: SqlState = SqlState(*b"42P13");

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(INVALID_DEFINITION, message.into())
}

/// Fails if `kind` is polymorphic and no input type can determine it. `what` says whether it is the
/// result or the transition type.
pub(crate) fn check_polymorphic_result(
    shown: String,
    kind: TypeKind,
    inputs: &[Type],
    what: &str,
) -> Result<()> {
    use TypeKind as T;
    let (sources, named): (&[TypeKind], &str) = match kind {
        _ if !is_polymorphic_arg(kind) => return Ok(()),
        T::AnyRange | T::AnyMultirange => (&[T::AnyRange, T::AnyMultirange], "anyrange or anymultirange"),
        T::AnyCompatibleRange | T::AnyCompatibleMultirange => (
            &[T::AnyCompatibleRange, T::AnyCompatibleMultirange],
            "anycompatiblerange or anycompatiblemultirange",
        ),
        T::AnyCompatible | T::AnyCompatibleArray | T::AnyCompatibleNonArray => (
            &[
                T::AnyCompatible,
                T::AnyCompatibleArray,
                T::AnyCompatibleNonArray,
                T::AnyCompatibleRange,
                T::AnyCompatibleMultirange,
            ],
            "anycompatible, anycompatiblearray, anycompatiblenonarray, anycompatiblerange, or anycompatiblemultirange",
        ),
        _ => (
            &[T::AnyElement, T::AnyArray, T::AnyNonArray, T::AnyEnum, T::AnyRange, T::AnyMultirange],
            "anyelement, anyarray, anynonarray, anyenum, anyrange, or anymultirange",
        ),
    };
    if inputs.iter().any(|input| sources.contains(&input.kind)) {
        return Ok(());
    }
    Err(invalid(format!("cannot determine {what} data type"))
        .detail(format!("A result of type {shown} requires at least one input of type {named}.")))
}

/// A catalog view that includes the routine being created, so that its body can call it
/// recursively.
struct CatalogWithRoutine<'a> {
    catalog: &'a dyn CatalogReader,
    schema: Option<&'a str>,
    routine: &'a Arc<RoutineDesc>,
}

impl CatalogReader for CatalogWithRoutine<'_> {
    fn full_catalog(&self) -> Option<&Catalog> {
        self.catalog.full_catalog()
    }

    fn is_in_path(&self, schema: Oid) -> bool {
        self.catalog.is_in_path(schema)
    }

    fn table(&self, schema: Option<&str>, name: &str) -> Option<Arc<TableDesc>> {
        self.catalog.table(schema, name)
    }

    fn children(&self, id: Oid) -> Vec<Arc<TableDesc>> {
        self.catalog.children(id)
    }

    fn inheritance_cache(&self) -> Option<&InheritanceCache> {
        self.catalog.inheritance_cache()
    }

    fn routines(&self, schema: Option<&str>, name: &str) -> Vec<Arc<RoutineDesc>> {
        let mut found = self.catalog.routines(schema, name);
        let in_schema = schema.zip(self.schema).is_none_or(|(schema, own)| schema == own);
        if self.routine.name == name && in_schema {
            let signature = |desc: &RoutineDesc| desc.definition.signature();
            found.retain(|other| signature(other) != signature(self.routine));
            found.push(Arc::clone(self.routine));
        }
        found
    }

    fn routine(&self, id: Oid) -> Option<Arc<RoutineDesc>> {
        if id == self.routine.id { Some(self.routine.clone()) } else { self.catalog.routine(id) }
    }

    fn operators(&self, schema: Option<&str>, symbol: &str) -> Vec<Arc<OperatorDesc>> {
        self.catalog.operators(schema, symbol)
    }

    fn collation(&self, schema: Option<&str>, name: &str) -> Option<Oid> {
        self.catalog.collation(schema, name)
    }

    fn system_view(&self, schema: Option<&str>, name: &str) -> Option<&'static SystemView> {
        self.catalog.system_view(schema, name)
    }

    fn schema_oid(&self, schema: &str) -> Option<Oid> {
        self.catalog.schema_oid(schema)
    }

    fn schema_name(&self, schema: Oid) -> String {
        self.catalog.schema_name(schema)
    }

    fn version(&self) -> u64 {
        self.catalog.version()
    }
}

impl Binder<'_> {
    pub(crate) fn bind_create_routine(&mut self, create: &CreateRoutine) -> Result<NewRoutine> {
        let kind = if create.is_procedure { RoutineKind::Procedure } else { RoutineKind::Function };
        let args = self.bind_routine_args(&create.args, kind)?;
        let result = self.bind_routine_result(create, &args)?;
        let inputs: Vec<Type> = args.iter().filter(|arg| arg.mode.is_input()).map(|arg| arg.ty).collect();
        let outputs = args.iter().filter(|arg| !arg.mode.is_input()).map(|arg| arg.ty.kind);
        for kind in outputs.chain([result.ty.kind]) {
            check_polymorphic_result(self.format_type(kind), kind, &inputs, "result")?;
        }
        let options = &create.options;
        let is_sql_body = matches!(create.body, Some(RoutineBody::Sql(..)));
        let language = match options.language.as_ref().map(|language| language.name.as_str()) {
            Some("sql") => Language::Sql,
            Some("plpgsql") => Language::PlPgSql,
            Some(name @ ("c" | "internal")) => return Err(SqlError::unsupported(format!("language {name}"))),
            Some(name) => {
                let message = format!("language \"{name}\" does not exist");
                return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
            }
            None if is_sql_body => Language::Sql,
            None => return Err(invalid("no language specified")),
        };
        if args.iter().any(|arg| arg.ty.kind == TypeKind::Any) {
            return Err(match language {
                Language::Sql => invalid("SQL functions cannot have arguments of type \"any\""),
                Language::PlPgSql => SqlError::new(
                    SqlState::FEATURE_NOT_SUPPORTED,
                    "PL/pgSQL functions cannot accept type \"any\"",
                ),
            });
        }
        let (source, sql_body, position) = match &create.body {
            None => return Err(invalid("no function body specified")),
            Some(RoutineBody::Source(text, position)) => (text.clone(), None, *position),
            Some(RoutineBody::Sql(..)) if language != Language::Sql => {
                return Err(invalid("inline SQL function body only valid for language SQL"));
            }
            Some(RoutineBody::Sql(..)) if inputs.iter().any(|ty| is_polymorphic_arg(ty.kind)) => {
                return Err(invalid(
                    "SQL function with unquoted function body cannot have polymorphic arguments",
                ));
            }
            Some(RoutineBody::Sql(text, position)) => (String::new(), Some(text.as_str()), Some(*position)),
        };
        if language == Language::Sql && matches!(result.ty.kind, TypeKind::Trigger | TypeKind::EventTrigger) {
            return Err(invalid(format!("SQL functions cannot return type {}", self.format_type(result.ty))));
        }
        let mut routine = RoutineDefinition {
            is_procedure: create.is_procedure,
            args,
            rows: if result.is_set { 1000.0 } else { 0.0 },
            result,
            language,
            volatility: Volatility::Volatile,
            strict: false,
            leakproof: false,
            is_definer: false,
            parallel: b'u',
            cost: 100.0,
            settings: Vec::new(),
            source,
            sql_body: None,
            aggregate: None,
        };
        let uses = self.bind_new_body(&create.name.name, &mut routine, sql_body, position)?;
        let session = self.settings.values.as_ref().map(|values| values.session.clone());
        let unchecked = session.and_then(|session| session.setting("check_function_bodies"));
        if unchecked.as_deref() != Some("off") {
            self.in_own_search_path(options, |binder| {
                binder.check_body(&create.name, &routine, position.filter(|_| !is_sql_body))
            })?;
        }
        Ok(NewRoutine {
            name: create.name.clone(),
            replace: create.replace,
            routine,
            options: options.clone(),
            uses,
        })
    }

    pub(crate) fn bind_routine_args(
        &mut self,
        written: &[RoutineArg],
        kind: RoutineKind,
    ) -> Result<Vec<ArgDesc>> {
        let mut args: Vec<ArgDesc> = Vec::with_capacity(written.len());
        for arg in written {
            let ty = self.routine_type(&arg.ty)?;
            if matches!(ty.kind, TypeKind::Void | TypeKind::Trigger | TypeKind::EventTrigger) {
                let what = match kind {
                    RoutineKind::Procedure => "procedures",
                    RoutineKind::Aggregate => "aggregates",
                    RoutineKind::Function | RoutineKind::Routine => "functions",
                };
                return Err(invalid(format!("{what} cannot accept type {}", self.format_type(ty))));
            }
            let is_polymorphic_array = matches!(ty.kind, TypeKind::AnyArray | TypeKind::AnyCompatibleArray);
            let is_any = ty.kind == TypeKind::Any && kind == RoutineKind::Aggregate;
            let is_array = ty.kind.is_array() && (ty.domain().is_none() || ty.named_oid().1)
                || is_polymorphic_array
                || is_any;
            if arg.mode == ArgMode::Variadic && !is_array {
                return Err(invalid("VARIADIC parameter must be an array"));
            }
            let name = arg.name.as_ref().map_or(String::new(), |name| name.name.clone());
            let clashes = |other: &ArgDesc| {
                let both_in = other.mode.is_input() && arg.mode.is_input();
                other.name == name && (both_in || other.mode.is_output() && arg.mode.is_output())
            };
            if !name.is_empty() && args.iter().any(clashes) {
                let position = arg.name.as_ref().map_or(0, |name| name.position);
                return Err(invalid(format!("parameter name \"{name}\" used more than once")).at(position));
            }
            let default = self.argument_default(arg, ty)?;
            let has_earlier = args.iter().any(|arg| arg.default.is_some());
            if kind == RoutineKind::Procedure && has_earlier && arg.mode == ArgMode::Out {
                return Err(invalid("procedure OUT parameters cannot appear after one with a default value"));
            }
            if default.is_none() && has_earlier && arg.mode.is_input() {
                let message = "input parameters after one with a default value must also have defaults";
                return Err(invalid(message));
            }
            args.push(ArgDesc { name, mode: arg.mode, ty, default });
        }
        Ok(args)
    }

    fn argument_default(&mut self, arg: &RoutineArg, ty: Type) -> Result<Option<StoredDefinition>> {
        let Some(expr) = &arg.default else { return Ok(None) };
        if !arg.mode.is_input() {
            return Err(invalid("only input parameters can have default values"));
        }
        let (value, text) = self.bind_default(expr, ty)?;
        let to = if is_polymorphic_arg(ty.kind) { value.ty } else { ty.base() };
        match self.try_coerce(value, to, CastContext::Assignment)? {
            Ok(_) => Ok(Some(text)),
            Err(from) => {
                let (to, from) = (self.format_type(to), self.format_type(from));
                let message = format!("argument of DEFAULT must be type {to}, not type {from}");
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(expr.position))
            }
        }
    }

    fn bind_routine_result(&mut self, create: &CreateRoutine, args: &[ArgDesc]) -> Result<ResultDesc> {
        let outputs: Vec<&ArgDesc> = args.iter().filter(|arg| arg.mode.is_output()).collect();
        let record = ResultDesc { ty: Type::new(TypeKind::Record), is_set: false };
        let of_outputs = match outputs.as_slice() {
            [] => None,
            [one] if !create.is_procedure => Some(ResultDesc { ty: one.ty, ..record }),
            _ => Some(record),
        };
        match &create.returns {
            Some(ReturnType::Table) => {
                let found = of_outputs.expect("TABLE has columns");
                Ok(ResultDesc { is_set: true, ..found })
            }
            Some(ReturnType::Type(ty, is_set)) => {
                let ty = self.routine_type(ty)?;
                if let Some(expected) = of_outputs.filter(|expected| expected.ty != ty) {
                    let expected = self.format_type(expected.ty);
                    let message =
                        format!("function result type must be {expected} because of OUT parameters");
                    return Err(invalid(message));
                }
                Ok(ResultDesc { ty, is_set: *is_set })
            }
            None => match of_outputs {
                Some(found) => Ok(found),
                None if create.is_procedure => {
                    Ok(ResultDesc { ty: Type::new(TypeKind::Void), is_set: false })
                }
                None => Err(invalid("function result type must be specified")),
            },
        }
    }

    /// Resolves the type of an argument or result, discarding its type modifier.
    fn routine_type(&self, ty: &RoutineType) -> Result<Type> {
        let declared = match ty {
            RoutineType::Named(name) => self.resolve_type(name)?,
            RoutineType::OfColumn(table, column) => self.column_type(table, &column.name)?,
        };
        Ok(declared.unmodified())
    }

    /// Resolves the input types that identify a routine among its overloads. Returns `None` if no
    /// argument list was given. With `missing_ok`, a type that does not exist becomes `unknown`,
    /// which matches no routine.
    pub fn resolve_signature(&self, routine: &RoutineName, missing_ok: bool) -> Result<Option<Vec<Type>>> {
        let Some(args) = &routine.args else { return Ok(None) };
        let given = args.iter().filter(|(mode, _)| mode.is_input());
        let types = given.map(|(_, ty)| match self.resolve_type(ty) {
            Err(error) if missing_ok && error.state() == SqlState::UNDEFINED_OBJECT => {
                Ok(TypeKind::Unknown.into())
            }
            found => Ok(found?.unmodified()),
        });
        types.collect::<Result<_>>().map(Some)
    }

    /// Describes a call of a routine that is not in the catalog yet.
    pub(crate) fn sample_call(&self, name: &str, routine: &RoutineDefinition) -> Result<ResolvedRoutine> {
        let desc = Arc::new(RoutineDesc::unstored(name, routine.clone()));
        // Substitute `int4` for polymorphic types.
        let element = routine
            .args
            .iter()
            .any(|arg| is_polymorphic_arg(arg.ty.kind))
            .then(|| PolymorphicTypes::from(TypeKind::Int4));
        let args = routine.inputs().map(|arg| match is_polymorphic_arg(arg.ty.kind) {
            true => resolve_polymorphic(arg.ty, element),
            false => arg.ty,
        });
        self.instantiate_routine(&desc, args.collect(), element, 0)
    }

    /// Binds the SQL-standard body `source`, which starts at byte `start` of the statement, into
    /// `routine`. Returns the versions of the relations that it uses.
    fn bind_new_body(
        &self,
        name: &str,
        routine: &mut RoutineDefinition,
        source: Option<&str>,
        start: Option<usize>,
    ) -> Result<Vec<(Oid, u64)>> {
        let Some(source) = source else { return Ok(Vec::new()) };
        let body =
            self.bind_routine_body(&self.sample_call(name, routine)?, source).map_err(|mut error| {
                let position = &mut error.fields_mut().position;
                *position = position.zip(start).and_then(|(position, start)| position.checked_add(start));
                error
            })?;
        let uses = self.versions_used([&body], None);
        routine.sql_body = Some(body);
        Ok(uses)
    }

    /// Runs `check` with the search path of a routine's SET clause, if it has one.
    fn in_own_search_path(
        &self,
        options: &RoutineOptions,
        check: impl FnOnce(&Binder<'_>) -> Result<()>,
    ) -> Result<()> {
        let setting = options.settings.iter().rfind(|(name, _)| name == "search_path");
        let Some((_, Some(SettingValue::Given(schemas)))) = setting else { return check(self) };
        self.in_search_path(Some(&schemas[..]), check)
    }

    /// Runs `check` with `schemas` as the search path, if they are given.
    pub(crate) fn in_search_path<T>(
        &self,
        schemas: Option<&[String]>,
        check: impl FnOnce(&Binder<'_>) -> Result<T>,
    ) -> Result<T> {
        let (Some(schemas), Some(catalog)) = (schemas, self.catalog.full_catalog()) else {
            return check(self);
        };
        let role = self.settings.role;
        let user = catalog.roles.get(role).map_or("", |role| role.name.as_str());
        let mut listed =
            schemas.iter().map(|name| if name == "$user" { user } else { name }.to_owned()).collect();
        catalog.retain_usable_schemas(&mut listed, role);
        let search_path: Arc<[String]> = ["pg_temp".to_owned()].into_iter().chain(listed).collect();
        let names = self.settings.text.names.as_ref();
        let names = names.and_then(|names| names.for_role(role, search_path.clone()));
        let text = Arc::new(TextContext { names, ..(*self.settings.text).clone() });
        let view = CatalogView { catalog: Arc::new(catalog.clone()), search_path };
        check(&Binder::new(&view, &PlanSettings { text, ..self.settings.clone() }, &[]))
    }

    /// Validates a routine's body. `body_offset` is the body's offset in the statement, if it
    /// appears there verbatim.
    fn check_body(
        &self,
        routine_name: &ObjectName,
        routine: &RoutineDefinition,
        body_offset: Option<usize>,
    ) -> Result<()> {
        let (schema, name) = (routine_name.schema.as_deref(), routine_name.name.as_str());
        let called = self.sample_call(name, routine)?;
        let special_variables = match routine.result.ty.kind {
            TypeKind::Trigger => trigger_variables(None),
            TypeKind::EventTrigger => event_variables(),
            _ => Vec::new(),
        };
        let checked = match routine.language {
            // Argument types are unknown until the call, so PostgreSQL checks only the syntax.
            Language::Sql if routine.inputs().any(|arg| is_polymorphic_arg(arg.ty.kind)) => {
                parse::parse(&routine.source).map(drop)
            }
            Language::Sql => compile_called(self, &called, special_variables)
                .and_then(|code| self.check_statements(&code, &called, schema)),
            Language::PlPgSql => compile_called(self, &called, special_variables).map(drop),
        };
        checked.map_err(|mut error| {
            let position = error.fields().position.zip(body_offset).map(|(position, start)| position + start);
            error.fields_mut().position = position;
            let is_sql = routine.language == Language::Sql;
            if position.is_none() && is_sql {
                error.context(format!("SQL function \"{name}\""))
            } else {
                error
            }
        })
    }

    /// Plans the statements of a SQL function and checks that the last one returns the declared
    /// type.
    fn check_statements(
        &self,
        code: &RoutineCode,
        called: &ResolvedRoutine,
        schema: Option<&str>,
    ) -> Result<()> {
        let desc = called.shared_descriptor();
        let catalog = CatalogWithRoutine { catalog: self.catalog, schema, routine: &desc };
        let variables =
            Arc::new(code.variables(0, |slot| (code.slots[slot].ty, code.slots[slot].fields.clone())));
        let settings = PlanSettings {
            variables: Some(variables.clone()),
            values: None,
            ..self.settings.without_policies()
        };
        let routine = called.routine();
        let mut last = None;
        for fragment in &code.fragments {
            let planned = plan(&fragment.statement()?, &catalog, &variables.types, &settings).map_err(
                |mut error| {
                    let start = routine.source.find(&*fragment.text);
                    let position =
                        error.fields().position.zip(start).map(|(position, start)| position + start);
                    error.fields_mut().position = position;
                    error
                },
            )?;
            last = Some(planned);
        }
        let (Some(PlannedStatement::Query(plan)), false) = (last, called.result.kind == TypeKind::Void)
        else {
            return Ok(());
        };
        let mismatch = |detail: String| {
            let result = if called.returns_row() && called.columns.is_empty() {
                "record".into()
            } else {
                self.format_type(called.result)
            };
            Err(invalid(format!("return type mismatch in function declared to return {result}"))
                .detail(detail))
        };
        let is_assignable = |from: Type, to: Type| {
            let is_row = from.kind.repr() == Repr::Record && to.kind.repr() == Repr::Record;
            let by_cast =
                || cast(from.kind, to.kind).is_some_and(|cast| cast.context <= CastContext::Assignment);
            from.kind == to.kind || is_row || by_cast()
        };
        let given = plan.columns.as_slice();
        if !called.returns_row() {
            return match given {
                [only] if is_assignable(only.ty, called.result) => Ok(()),
                [only] => mismatch(format!("Actual return type is {}.", self.format_type(only.ty))),
                _ => mismatch("Final statement must return exactly one column.".into()),
            };
        }
        let is_whole = matches!(given, [only] if only.ty.kind.repr() == Repr::Record);
        if called.columns.is_empty() || is_whole {
            return Ok(());
        }
        for (n, expected) in called.columns.iter().enumerate() {
            let Some(found) = given.get(n) else {
                return mismatch("Final statement returns too few columns.".into());
            };
            if !is_assignable(found.ty, expected.ty) {
                let (found, expected) = (self.format_type(found.ty), self.format_type(expected.ty));
                return mismatch(format!(
                    "Final statement returns {found} instead of {expected} at column {}.",
                    n + 1
                ));
            }
        }
        if given.len() > called.columns.len() {
            return mismatch("Final statement returns too many columns.".into());
        }
        Ok(())
    }
}
