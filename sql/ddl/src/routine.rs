//! CREATE, ALTER and DROP for functions, procedures and aggregates.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::descriptor::routine::find_by_signature;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::settings::Settings;
use cairn_sql_catalog::tree::objects_in;
use cairn_sql_catalog::{Descriptor, DescriptorKind, ObjectHeader, RoutineDefinition, RoutineDesc, oids};
use cairn_sql_expr::func::Volatility;
use cairn_sql_parser::ast::{
    AlterRoutine, CreateAggregate, DropRoutine, GrantObjects, ObjectName, RoutineChange, RoutineKind,
    RoutineName, RoutineOptions, SettingValue,
};
use cairn_sql_planner::bind::{INVALID_DEFINITION, aggregate_warnings};
use cairn_sql_planner::plan::NewRoutine;
use cairn_sql_types::{Oid, Result, SqlError, SqlState, Type};

use crate::Ddl;

/// SQLSTATE `duplicate_function`, which also applies to operators.
pub(crate) const DUPLICATE_FUNCTION: SqlState = SqlState(*b"42723");

impl Ddl<'_> {
    /// Executes CREATE FUNCTION or CREATE PROCEDURE.
    #[boxed]
    pub async fn create_routine(&mut self, new: &NewRoutine) -> Result<()> {
        let mut routine = new.routine.clone();
        self.apply_routine_options(&mut routine, &new.options)?;
        self.lock_bound_objects(&new.uses).await?;
        self.put_routine(&new.name, new.replace, routine).await
    }

    /// Executes CREATE AGGREGATE.
    #[boxed]
    pub async fn create_aggregate(&mut self, create: &CreateAggregate) -> Result<()> {
        self.notices.extend(aggregate_warnings(create));
        let routine = self.bind(|binder| binder.bind_create_aggregate(create))?;
        self.check_dependency_privileges(&RoutineDesc::unstored(&create.name.name, routine.clone()).into())?;
        self.put_routine(&create.name, create.replace, routine).await
    }

    /// Checks that the current role has USAGE on the types, and EXECUTE on the functions, that an
    /// object depends on.
    pub(crate) fn check_dependency_privileges(&self, object: &Descriptor) -> Result<()> {
        let catalog = self.catalog();
        for needed in object.dependencies() {
            match catalog.get(needed.referenced.object).map(|found| found.kind) {
                Some(DescriptorKind::Routine) => {
                    self.check_privilege(needed.referenced.object, Privileges::EXECUTE)?
                }
                Some(DescriptorKind::Type) => {
                    self.check_privilege(needed.referenced.object, Privileges::USAGE)?
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Stores a new routine. With `replace`, it may replace a routine with the same signature.
    async fn put_routine(
        &mut self,
        name: &ObjectName,
        replace: bool,
        routine: RoutineDefinition,
    ) -> Result<()> {
        let (schema, name) = (self.schema_for_new_object(name, false)?, &name.name);
        loop {
            self.lock_name(schema, name).await?;
            let catalog = self.catalog();
            let same = find_by_signature(catalog.find_routines(schema, name), &routine.signature());
            let Some(old) = same.cloned() else {
                let id = self.node.new_oid().await?;
                let mut header = ObjectHeader::new(DescriptorKind::Routine, id, schema, name);
                let is_temporary = |of: Oid| catalog.get(of).is_some_and(|found| found.is_temporary());
                let in_body = routine.sql_body.as_ref().map(objects_in).unwrap_or_default();
                header.uses_temp_objects = routine.inputs().any(|arg| is_temporary(arg.ty.oid()))
                    || in_body.iter().any(|used| is_temporary(used.object));
                return self.put_object(RoutineDesc { header, definition: routine }).await;
            };
            if !replace {
                let message = format!("function \"{name}\" already exists with same argument types");
                return Err(SqlError::new(DUPLICATE_FUNCTION, message));
            }
            let Some(old) = self.lock_owned_as(old.id, Descriptor::as_routine).await? else { continue };
            self.check_may_replace(&old)?;
            self.check_replacement(&old, &routine)?;
            self.check_stored_results(&old, &routine)?;
            return self.put_object(RoutineDesc { header: old.header.clone(), definition: routine }).await;
        }
    }

    /// Fails if the change could alter the results of a function that an index or a
    /// partition key uses. Their stored values would no longer match.
    fn check_stored_results(&self, old: &RoutineDesc, new: &RoutineDefinition) -> Result<()> {
        let before = &old.definition;
        let behavior = |routine: &RoutineDefinition| {
            let is_immutable = routine.volatility == Volatility::Immutable;
            let attributes = (routine.language, routine.strict, is_immutable, routine.is_definer);
            (attributes, routine.source.clone(), routine.sql_body.clone(), routine.settings.clone())
        };
        if behavior(before) == behavior(new) {
            return Ok(());
        }
        self.check_not_indexed(old, &[old.id])
    }

    /// Checks that CREATE OR REPLACE keeps the routine compatible with its existing callers.
    fn check_replacement(&self, old: &RoutineDesc, new: &RoutineDefinition) -> Result<()> {
        let before = &old.definition;
        let formatted = self.format_signature_compact(&old.name, &before.signature());
        let keyword = old.kind_noun().to_uppercase();
        let rejection = |message: String| {
            let hint = format!("Use DROP {keyword} {formatted} first.");
            Err(SqlError::new(INVALID_DEFINITION, message).hint(hint))
        };
        let other_kind = |kind: &str| {
            let detail = format!("\"{}\" is {kind}.", old.name);
            Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, "cannot change routine kind").detail(detail))
        };
        if before.kind() != new.kind() {
            return other_kind(match before.kind() {
                b'a' => "an aggregate function",
                b'p' => "a procedure",
                _ => "a function",
            });
        }
        if before.result != new.result {
            return rejection("cannot change return type of existing function".into());
        }
        if let (Some(before), Some(new)) = (&before.aggregate, &new.aggregate) {
            if before.kind() != new.kind() {
                return other_kind(match before.kind() {
                    b'h' => "a hypothetical-set aggregate",
                    b'o' => "an ordered-set aggregate",
                    _ => "an ordinary aggregate function",
                });
            }
            if before.direct_arg_count != new.direct_arg_count {
                let message = "cannot change number of direct arguments of an aggregate function";
                return Err(SqlError::new(INVALID_DEFINITION, message));
            }
        }
        let outputs = |routine: &RoutineDefinition| -> Vec<(String, Type)> {
            routine.outputs().map(|arg| (arg.name.clone(), arg.ty)).collect()
        };
        if outputs(before).len() > 1 && outputs(before) != outputs(new) {
            let rejection = rejection("cannot change return type of existing function".into());
            return rejection
                .map_err(|error| error.detail("Row type defined by OUT parameters is different."));
        }
        for (old, new) in before.inputs().zip(new.inputs()) {
            if !old.name.is_empty() && old.name != new.name {
                return rejection(format!("cannot change name of input parameter \"{}\"", old.name));
            }
            if old.default.is_some() && new.default.is_none() {
                return rejection("cannot remove parameter defaults from existing function".into());
            }
        }
        Ok(())
    }

    /// Validates the options of CREATE or ALTER and applies them to a routine.
    fn apply_routine_options(&self, routine: &mut RoutineDefinition, options: &RoutineOptions) -> Result<()> {
        let has_function_options = options.volatility.is_some()
            || options.strict.is_some()
            || options.leakproof.is_some()
            || options.parallel.is_some()
            || options.cost.is_some()
            || options.rows.is_some()
            || options.is_window;
        if routine.is_procedure && has_function_options {
            return Err(SqlError::new(INVALID_DEFINITION, "invalid attribute in procedure definition"));
        }
        if options.is_window {
            return Err(SqlError::unsupported("a user-defined window function"));
        }
        routine.volatility = match options.volatility {
            None => routine.volatility,
            Some("immutable") => Volatility::Immutable,
            Some("stable") => Volatility::Stable,
            Some(_) => Volatility::Volatile,
        };
        routine.strict = options.strict.unwrap_or(routine.strict);
        if options.leakproof == Some(true) && !self.acting.current.is_superuser {
            return Err(cairn_sql_catalog::role::permission_denied(
                "only superuser can define a leakproof function",
            ));
        }
        routine.leakproof = options.leakproof.unwrap_or(routine.leakproof);
        routine.is_definer = options.is_definer.unwrap_or(routine.is_definer);
        if let Some(parallel) = &options.parallel {
            routine.parallel = match parallel.name.as_str() {
                "safe" => b's',
                "restricted" => b'r',
                "unsafe" => b'u',
                _ => {
                    let message = "parameter \"parallel\" must be SAFE, RESTRICTED, or UNSAFE";
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
                }
            };
        }
        for (name, given, value) in
            [("COST", options.cost, &mut routine.cost), ("ROWS", options.rows, &mut routine.rows)]
        {
            let Some(given) = given else { continue };
            let problem = match name {
                _ if given <= 0.0 => "must be positive",
                "ROWS" if !routine.result.is_set => "is not applicable when function does not return a set",
                _ => "",
            };
            if !problem.is_empty() {
                return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("{name} {problem}")));
            }
            *value = given as f32;
        }
        for (name, value) in &options.settings {
            if name.is_empty() {
                routine.settings.clear();
                continue;
            }
            Settings::check_privilege(name, || self.acting.current.is_superuser)?;
            routine.settings.retain(|(other, _)| other != name);
            let value = match value {
                None => continue,
                Some(SettingValue::Given(values)) => cairn_sql_catalog::settings::flatten(name, values),
                Some(SettingValue::Current) => self
                    .eval
                    .session
                    .setting(name)
                    .ok_or_else(|| cairn_sql_catalog::settings::unknown_setting(name))?,
            };
            Settings::check_for_routine(name, &value)?;
            // Other errors, such as a missing object, are reported when the routine is called.
            if let Err(error) = Settings::new("").preview(name, Some(&value))
                && error.state() == SqlState::INVALID_PARAMETER_VALUE
            {
                return Err(error);
            }
            routine.settings.push((name.clone(), value));
        }
        Ok(())
    }

    /// Executes ALTER FUNCTION, PROCEDURE, ROUTINE or AGGREGATE.
    #[boxed]
    pub async fn alter_routine(&mut self, alter: &AlterRoutine, signature: Option<&[Type]>) -> Result<()> {
        let found = self.find_routine(alter.kind, &alter.routine, signature)?;
        let found = found.ok_or_else(|| self.undefined_routine(alter.kind, &alter.routine, signature))?;
        let Some(found) = self.lock_owned_as(found.id, Descriptor::as_routine).await? else {
            return Err(self.undefined_routine(alter.kind, &alter.routine, signature));
        };
        let mut changed = (*found).clone();
        let routine = &mut changed.definition;
        match &alter.change {
            RoutineChange::OwnerTo(role) => return self.set_owner(&found, role).await,
            RoutineChange::RenameTo(to) => {
                let signature = routine.signature();
                self.claim_routine_name(found.schema, &to.name, &signature).await?;
                changed.name = to.name.clone();
            }
            RoutineChange::SetSchema(to) => {
                let schema = self.resolve_new_schema(found.schema, to)?;
                if schema == found.schema {
                    return Ok(());
                }
                let signature = routine.signature();
                self.claim_routine_name(schema, &found.name, &signature).await?;
                changed.schema = schema;
            }
            RoutineChange::Options(_) if routine.aggregate.is_some() => {
                let message = format!("\"{}\" is an aggregate function", found.name);
                return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
            }
            RoutineChange::Options(options) => {
                self.apply_routine_options(routine, options)?;
                self.check_stored_results(&found, routine)?;
            }
            RoutineChange::Comment(text) => match text {
                Some(text) => drop(changed.comments.insert(Part::Whole, text.clone())),
                None => drop(changed.comments.remove(&Part::Whole)),
            },
        }
        self.put_object(changed).await
    }

    /// Locks a routine name in a schema. Fails if a routine with this signature already has it.
    pub(crate) async fn claim_routine_name(
        &mut self,
        schema: Oid,
        name: &str,
        signature: &[Type],
    ) -> Result<()> {
        self.lock_name(schema, name).await?;
        let catalog = self.catalog();
        if find_by_signature(catalog.find_routines(schema, name), signature).is_none() {
            return Ok(());
        }
        let (formatted, schema) = (self.format_signature(name, signature), catalog.schema_name(schema));
        let message = format!("function {formatted} already exists in schema \"{schema}\"");
        Err(SqlError::new(DUPLICATE_FUNCTION, message))
    }

    /// Executes DROP FUNCTION, PROCEDURE, ROUTINE or AGGREGATE.
    #[boxed]
    pub async fn drop_routines(
        &mut self,
        drop: &DropRoutine,
        signatures: &[Option<Vec<Type>>],
    ) -> Result<()> {
        let mut found = Vec::new();
        for (routine, signature) in drop.routines.iter().zip(signatures) {
            let signature = signature.as_deref();
            match self.find_routine(drop.kind, routine, signature)? {
                Some(routine) => {
                    self.check_drop_privilege(&routine)?;
                    if drop.kind == RoutineKind::Function && routine.kind_noun() == "aggregate" {
                        let message = format!("\"{}\" is an aggregate function", routine.name);
                        return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                            .hint("Use DROP AGGREGATE to drop aggregate functions."));
                    }
                    found.push(ObjectRef::whole(routine.id));
                }
                None if drop.if_exists => {
                    let formatted =
                        self.format_signature_compact(&routine.name.name, signature.unwrap_or_default());
                    let message = format!("{} {formatted} does not exist, skipping", kind_noun(drop.kind));
                    self.notice(SqlState::SUCCESS, message);
                }
                None => return Err(self.undefined_routine(drop.kind, routine, signature)),
            }
        }
        self.drop_objects(&found, drop.cascade).await
    }

    /// Resolves the routines that GRANT or REVOKE names.
    pub(crate) fn granted_routines(&self, objects: &GrantObjects) -> Result<Vec<Oid>> {
        let kind = objects.routine_kind;
        let found = objects.routines.iter().map(|routine| {
            let signature = self.bind(|binder| binder.resolve_signature(routine, false))?;
            let found = self.find_routine(kind, routine, signature.as_deref())?;
            let found = found.ok_or_else(|| self.undefined_routine(kind, routine, signature.as_deref()))?;
            Ok(found.id)
        });
        found.collect()
    }

    /// Like [`Ddl::in_path`], for routines. A temporary routine is found only by its qualified
    /// name.
    pub(crate) fn in_path_of_routines<T>(
        &self,
        name: &ObjectName,
        mut find: impl FnMut(Oid) -> Option<T>,
    ) -> Option<T> {
        let is_searched = |schema: Oid| schema != oids::TEMPORARY || name.schema.is_some();
        self.in_path(name, |schema| if is_searched(schema) { find(schema) } else { None })
    }

    /// Finds the routine that a statement names.
    fn find_routine(
        &self,
        kind: RoutineKind,
        routine: &RoutineName,
        signature: Option<&[Type]>,
    ) -> Result<Option<Arc<RoutineDesc>>> {
        let catalog = self.catalog();
        let name = &routine.name;
        self.check_schema_usage(name.schema.as_deref())?;
        let has_kind = |desc: &RoutineDesc| match kind {
            RoutineKind::Routine => true,
            // The keyword FUNCTION also covers aggregates.
            RoutineKind::Function => desc.kind_noun() != "procedure",
            RoutineKind::Procedure | RoutineKind::Aggregate => desc.kind_noun() == kind_noun(kind),
        };
        if let Some(signature) = signature {
            let in_schema =
                |schema| find_by_signature(catalog.find_routines(schema, &name.name), signature).cloned();
            let found = self.in_path_of_routines(name, in_schema);
            return match found.filter(|found| !has_kind(found)) {
                Some(other) => {
                    let formatted = self.format_signature(&other.name, signature);
                    let message = match kind {
                        RoutineKind::Aggregate => format!("function {formatted} is not an aggregate"),
                        _ => format!("{formatted} is not a {}", kind_noun(kind)),
                    };
                    Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message))
                }
                None => Ok(self.in_path_of_routines(name, in_schema)),
            };
        }
        let all = self.in_path_of_routines(name, |schema| {
            let found: Vec<_> =
                catalog.find_routines(schema, &name.name).filter(|desc| has_kind(desc)).cloned().collect();
            (!found.is_empty()).then_some(found)
        });
        match all.unwrap_or_default().as_slice() {
            [] => Ok(None),
            [one] => Ok(Some(one.clone())),
            _ => {
                let noun = kind_noun(kind);
                let message = format!("{noun} name \"{name}\" is not unique");
                let hint = format!("Specify the argument list to select the {noun} unambiguously.");
                Err(SqlError::new(SqlState::AMBIGUOUS_FUNCTION, message).hint(hint))
            }
        }
    }

    fn undefined_routine(
        &self,
        kind: RoutineKind,
        routine: &RoutineName,
        signature: Option<&[Type]>,
    ) -> SqlError {
        let noun = kind_noun(kind);
        let name = &routine.name.to_string();
        let message = match signature {
            Some([]) if kind == RoutineKind::Aggregate => format!("aggregate {name}(*) does not exist"),
            Some(signature) => format!("{noun} {} does not exist", self.format_signature(name, signature)),
            None => format!("could not find a {noun} named \"{name}\""),
        };
        SqlError::new(SqlState::UNDEFINED_FUNCTION, message)
    }

    /// Formats a signature without spaces: `f(integer,text)`.
    fn format_signature_compact(&self, name: &str, signature: &[Type]) -> String {
        self.format_signature(name, signature).replace(", ", ",")
    }

    /// Formats a signature: `f(integer, text)`.
    fn format_signature(&self, name: &str, signature: &[Type]) -> String {
        let types: Vec<String> = signature.iter().map(|ty| self.eval.text.type_name(*ty)).collect();
        format!("{name}({})", types.join(", "))
    }
}

fn kind_noun(kind: RoutineKind) -> &'static str {
    match kind {
        RoutineKind::Function => "function",
        RoutineKind::Procedure => "procedure",
        RoutineKind::Routine => "routine",
        RoutineKind::Aggregate => "aggregate",
    }
}
