//! CREATE, ALTER and DROP of functions, aggregates and procedures.

use std::sync::Arc;

use super::Ddl;
use crate::ast::{
    AlterRoutine, CreateAggregate, DropRoutine, GrantObjects, ObjectName, RoutineChange, RoutineKind,
    RoutineName, RoutineOptions, SettingValue,
};
use crate::bind::{INVALID_DEFINITION, warnings_of_aggregate};
use crate::catalog::dependency::{ObjectRef, Part, referenced};
use crate::catalog::privilege::Rights;
use crate::catalog::routine::with_signature;
use crate::catalog::{RelationKind, RoutineDesc, TableDesc, oids};
use crate::expr::Scalar;
use crate::func::Volatility;
use crate::plan::NewRoutine;
use crate::settings::Settings;
use crate::types::{Oid, Type, TypeKind};
use crate::{Result, SqlError, SqlState};

/// `duplicate_function`, for operators, too.
pub(super) const DUPLICATE_FUNCTION: SqlState = SqlState(*b"42723");

impl Ddl<'_> {
    /// CREATE FUNCTION and PROCEDURE.
    pub async fn create_routine(&mut self, new: &NewRoutine) -> Result<()> {
        let mut routine = new.routine.clone();
        self.give_options(&mut routine, &new.options)?;
        self.hold_as_bound(&new.uses).await?;
        self.put_routine(&new.name, new.replace, routine).await
    }

    /// CREATE AGGREGATE.
    pub async fn create_aggregate(&mut self, create: &CreateAggregate) -> Result<()> {
        self.notices.extend(warnings_of_aggregate(create));
        let routine = self.bind(|binder| binder.new_aggregate(create))?;
        self.may_use(&TableDesc {
            kind: RelationKind::Routine,
            routine: Some(routine.clone()),
            ..TableDesc::default()
        })?;
        self.put_routine(&create.name, create.replace, routine).await
    }

    /// Fails where the current role may not use the types and functions that an object is made of.
    pub(super) fn may_use(&self, object: &TableDesc) -> Result<()> {
        let catalog = self.catalog();
        for needed in object.dependencies() {
            match catalog.get(needed.on.object).map(|found| found.kind) {
                Some(RelationKind::Routine) => self.may(needed.on.object, Rights::EXECUTE)?,
                Some(RelationKind::Type) => self.may(needed.on.object, Rights::USAGE)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Makes a routine; `replace`: it may come in the place of another one.
    async fn put_routine(&mut self, name: &ObjectName, replace: bool, routine: RoutineDesc) -> Result<()> {
        let (schema, name) = (self.schema_of_new(name, false)?, &name.name);
        loop {
            self.lock_name(schema, name).await?;
            let catalog = self.catalog();
            let same = with_signature(catalog.find_routines(schema, name), &routine.signature());
            let Some(old) = same.cloned() else {
                let id = self.node.new_oid().await?;
                let (kind, name) = (RelationKind::Routine, name.clone());
                let desc = TableDesc { id, schema, name, kind, next_attnum: 1, ..TableDesc::default() };
                let is_temporary = |of: Oid| catalog.get(of).is_some_and(|found| found.is_temporary());
                let in_body = routine.sql_body.as_deref().map(referenced).unwrap_or_default();
                let takes_temporary = routine.inputs().any(|arg| is_temporary(arg.ty.oid()))
                    || in_body.iter().any(|used| is_temporary(used.object));
                self.put(TableDesc { routine: Some(routine), takes_temporary, ..desc }).await?;
                return Ok(());
            };
            if !replace {
                let message = format!("function \"{name}\" already exists with same argument types");
                return Err(SqlError::new(DUPLICATE_FUNCTION, message));
            }
            let Some(old) = self.lock_own(old.id).await? else { continue };
            self.check_replacement(&old, &routine)?;
            // Compare stored forms, so that a body without bindings can be replaced by itself.
            let bound = self.bind(|binder| binder.with_bound_body(&old));
            self.check_kept_values(bound.as_ref().unwrap_or(&*old), &routine)?;
            self.put(TableDesc { routine: Some(routine), ..(*old).clone() }).await?;
            return Ok(());
        }
    }

    /// Indexes and generated columns keep what a function came to, and find it again only while that is the same.
    fn check_kept_values(&self, old: &TableDesc, new: &RoutineDesc) -> Result<()> {
        let before = old.routine.as_ref().expect("it is one");
        let computes = |routine: &RoutineDesc| {
            let is_immutable = routine.volatility == Volatility::Immutable;
            let how = (routine.language, routine.strict, is_immutable, routine.is_definer);
            (how, routine.source.clone(), routine.sql_body.clone(), routine.settings.clone())
        };
        if computes(before) == computes(new) {
            return Ok(());
        }
        let catalog = self.catalog();
        // The texts do not name it where an operator or a cast stands for it.
        let keeps = |table: &&Arc<TableDesc>| {
            if table.row_expressions().next().is_none() {
                return false;
            }
            // Nobody may have asked for them since the node has started. Those that cannot be bound are not used.
            let _ = self.bind(|binder| binder.bind_expressions(table));
            let mut kept = table.row_expressions().filter_map(|expression| expression.over(table));
            kept.any(|value| {
                value.any(&mut |s| matches!(s, Scalar::Routine { called, .. } if called.desc.id() == old.id))
            })
        };
        let Some(table) = catalog.all().find(keeps) else { return Ok(()) };
        let message =
            format!("replacing function \"{}\", whose values table \"{}\" keeps,", old.name, table.name);
        let hint = "Drop the indexes and generated columns that call it first.";
        Err(SqlError::unsupported(message).hint(hint))
    }

    /// Whether callers of a routine can go on with another one in its place.
    fn check_replacement(&self, old: &TableDesc, new: &RoutineDesc) -> Result<()> {
        let before = old.routine.as_ref().expect("it is one");
        let shown = self.shown_routine(&old.name, &before.signature());
        let what = old.word().to_uppercase();
        let refused = |message: String| {
            let hint = format!("Use DROP {what} {shown} first.");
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
            return refused("cannot change return type of existing function".into());
        }
        if let (Some(before), Some(new)) = (&before.aggregate, &new.aggregate) {
            if before.kind() != new.kind() {
                return other_kind(match before.kind() {
                    b'h' => "a hypothetical-set aggregate",
                    b'o' => "an ordered-set aggregate",
                    _ => "an ordinary aggregate function",
                });
            }
            if before.direct != new.direct {
                let message = "cannot change number of direct arguments of an aggregate function";
                return Err(SqlError::new(INVALID_DEFINITION, message));
            }
        }
        let outputs = |routine: &RoutineDesc| -> Vec<(String, Type)> {
            routine.outputs().map(|arg| (arg.name.clone(), arg.ty)).collect()
        };
        if outputs(before).len() > 1 && outputs(before) != outputs(new) {
            let refused = refused("cannot change return type of existing function".into());
            return refused.map_err(|error| error.detail("Row type defined by OUT parameters is different."));
        }
        for (old, new) in before.inputs().zip(new.inputs()) {
            if !old.name.is_empty() && old.name != new.name {
                return refused(format!("cannot change name of input parameter \"{}\"", old.name));
            }
            if old.default.is_some() && new.default.is_none() {
                return refused("cannot remove parameter defaults from existing function".into());
            }
        }
        Ok(())
    }

    /// Gives a routine what its options say.
    fn give_options(&self, routine: &mut RoutineDesc, options: &RoutineOptions) -> Result<()> {
        let of_functions = options.volatility.is_some()
            || options.strict.is_some()
            || options.leakproof.is_some()
            || options.parallel.is_some()
            || options.cost.is_some()
            || options.rows.is_some()
            || options.is_window;
        if routine.is_procedure && of_functions {
            return Err(SqlError::new(INVALID_DEFINITION, "invalid attribute in procedure definition"));
        }
        if options.is_window {
            return Err(SqlError::unsupported("a window function of a user"));
        }
        routine.volatility = match options.volatility {
            None => routine.volatility,
            Some("immutable") => Volatility::Immutable,
            Some("stable") => Volatility::Stable,
            Some(_) => Volatility::Volatile,
        };
        routine.strict = options.strict.unwrap_or(routine.strict);
        if options.leakproof == Some(true) && !self.acting.current.is_superuser {
            return Err(crate::role::denied("only superuser can define a leakproof function"));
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
            Settings::check_right(name, || self.acting.current.is_superuser)?;
            routine.settings.retain(|(other, _)| other != name);
            let value = match value {
                None => continue,
                Some(SettingValue::Given(values)) => crate::settings::flatten(name, values),
                Some(SettingValue::Current) => {
                    self.eval.session.setting(name).ok_or_else(|| crate::settings::unknown(name))?
                }
            };
            routine.settings.push((name.clone(), value));
        }
        Ok(())
    }

    /// ALTER FUNCTION, PROCEDURE, ROUTINE and AGGREGATE.
    pub async fn alter_routine(
        &mut self,
        alter: &AlterRoutine,
        signature: Option<&[TypeKind]>,
    ) -> Result<()> {
        let found = self.find_routine(alter.kind, &alter.routine, signature)?;
        let found = found.ok_or_else(|| self.no_routine(alter.kind, &alter.routine, signature))?;
        let Some(found) = self.lock_own(found.id).await? else {
            return Err(self.no_routine(alter.kind, &alter.routine, signature));
        };
        let mut changed = (*found).clone();
        let routine = changed.routine.as_mut().expect("it is one");
        match &alter.change {
            RoutineChange::OwnerTo(role) => return self.set_owner(&found, role).await,
            RoutineChange::RenameTo(to) => {
                let signature = routine.signature();
                self.free_routine(found.schema, &to.name, &signature).await?;
                changed.name = to.name.clone();
            }
            RoutineChange::SetSchema(to) => {
                let schema = self.schema_to(found.schema, to)?;
                if schema == found.schema {
                    return Ok(());
                }
                let signature = routine.signature();
                self.free_routine(schema, &found.name, &signature).await?;
                changed.schema = schema;
            }
            RoutineChange::Options(_) if routine.aggregate.is_some() => {
                let message = format!("\"{}\" is an aggregate function", found.name);
                return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
            }
            RoutineChange::Options(options) => {
                self.give_options(routine, options)?;
                self.check_kept_values(&found, routine)?;
            }
            RoutineChange::Comment(text) => match text {
                Some(text) => drop(changed.comments.insert(Part::Whole, text.clone())),
                None => drop(changed.comments.remove(&Part::Whole)),
            },
        }
        self.put(changed).await?;
        Ok(())
    }

    /// Locks a name for a routine, which no other one of these arguments may have.
    async fn free_routine(&mut self, schema: Oid, name: &str, signature: &[TypeKind]) -> Result<()> {
        self.lock_name(schema, name).await?;
        let catalog = self.catalog();
        if with_signature(catalog.find_routines(schema, name), signature).is_none() {
            return Ok(());
        }
        let (shown, schema) = (self.listed(name, signature), catalog.schema_name(schema));
        let message = format!("function {shown} already exists in schema \"{schema}\"");
        Err(SqlError::new(DUPLICATE_FUNCTION, message))
    }

    /// DROP FUNCTION, PROCEDURE, ROUTINE and AGGREGATE.
    pub async fn drop_routines(
        &mut self,
        drop: &DropRoutine,
        signatures: &[Option<Vec<TypeKind>>],
    ) -> Result<()> {
        let mut found = Vec::new();
        for (routine, signature) in drop.routines.iter().zip(signatures) {
            let signature = signature.as_deref();
            match self.find_routine(drop.kind, routine, signature)? {
                Some(routine) => {
                    self.may_drop(&routine)?;
                    if drop.kind == RoutineKind::Function && routine.word() == "aggregate" {
                        let message = format!("\"{}\" is an aggregate function", routine.name);
                        return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                            .hint("Use DROP AGGREGATE to drop aggregate functions."));
                    }
                    found.push(ObjectRef::whole(routine.id));
                }
                None if drop.if_exists => {
                    let shown = self.shown_routine(&routine.name.name, signature.unwrap_or_default());
                    let message = format!("{} {shown} does not exist, skipping", word(drop.kind));
                    self.notice(SqlState::SUCCESS, message);
                }
                None => return Err(self.no_routine(drop.kind, routine, signature)),
            }
        }
        self.drop_objects(&found, drop.cascade).await
    }

    /// The routines that GRANT names.
    pub(super) fn granted_routines(&self, objects: &GrantObjects) -> Result<Vec<Oid>> {
        let kind = objects.routine_kind;
        let found = objects.routines.iter().map(|routine| {
            let signature = self.bind(|binder| binder.signature(routine, false))?;
            let found = self.find_routine(kind, routine, signature.as_deref())?;
            let found = found.ok_or_else(|| self.no_routine(kind, routine, signature.as_deref()))?;
            Ok(found.id)
        });
        found.collect()
    }

    /// [`Ddl::in_path`] for routines: temporary ones are found with their schema only.
    pub(super) fn in_path_of_routines<T>(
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
        signature: Option<&[TypeKind]>,
    ) -> Result<Option<Arc<TableDesc>>> {
        let catalog = self.catalog();
        let name = &routine.name;
        self.may_look_in(name.schema.as_deref())?;
        let of_kind = |desc: &TableDesc| match kind {
            RoutineKind::Routine => true,
            // Aggregates are functions.
            RoutineKind::Function => desc.word() != "procedure",
            RoutineKind::Procedure | RoutineKind::Aggregate => desc.word() == word(kind),
        };
        if let Some(signature) = signature {
            let in_schema =
                |schema| with_signature(catalog.find_routines(schema, &name.name), signature).cloned();
            let found = self.in_path_of_routines(name, in_schema);
            return match found.filter(|found| !of_kind(found)) {
                Some(other) => {
                    let shown = self.listed(&other.name, signature);
                    let message = match kind {
                        RoutineKind::Aggregate => format!("function {shown} is not an aggregate"),
                        _ => format!("{shown} is not a {}", word(kind)),
                    };
                    Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message))
                }
                None => Ok(self.in_path_of_routines(name, in_schema)),
            };
        }
        let all = self.in_path_of_routines(name, |schema| {
            let found: Vec<_> =
                catalog.find_routines(schema, &name.name).filter(|desc| of_kind(desc)).cloned().collect();
            (!found.is_empty()).then_some(found)
        });
        match all.unwrap_or_default().as_slice() {
            [] => Ok(None),
            [one] => Ok(Some(one.clone())),
            _ => {
                let word = word(kind);
                let message = format!("{word} name \"{name}\" is not unique");
                let hint = format!("Specify the argument list to select the {word} unambiguously.");
                Err(SqlError::new(SqlState::AMBIGUOUS_FUNCTION, message).hint(hint))
            }
        }
    }

    fn no_routine(
        &self,
        kind: RoutineKind,
        routine: &RoutineName,
        signature: Option<&[TypeKind]>,
    ) -> SqlError {
        let word = word(kind);
        let name = &routine.name.to_string();
        let message = match signature {
            Some([]) if kind == RoutineKind::Aggregate => format!("aggregate {name}(*) does not exist"),
            Some(signature) => format!("{word} {} does not exist", self.listed(name, signature)),
            None => format!("could not find a {word} named \"{name}\""),
        };
        SqlError::new(SqlState::UNDEFINED_FUNCTION, message)
    }

    /// `f(integer,text)`
    fn shown_routine(&self, name: &str, signature: &[TypeKind]) -> String {
        self.listed(name, signature).replace(", ", ",")
    }

    /// `f(integer, text)`
    fn listed(&self, name: &str, signature: &[TypeKind]) -> String {
        let types: Vec<String> = signature.iter().map(|kind| self.eval.text.type_name(*kind)).collect();
        format!("{name}({})", types.join(", "))
    }
}

fn word(kind: RoutineKind) -> &'static str {
    match kind {
        RoutineKind::Function => "function",
        RoutineKind::Procedure => "procedure",
        RoutineKind::Routine => "routine",
        RoutineKind::Aggregate => "aggregate",
    }
}
