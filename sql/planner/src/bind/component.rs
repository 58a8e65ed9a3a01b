//! The functions that aggregates, operators and casts are made of: found by the types that they will be given, and called.

use super::Binder;
use super::coerce::choose;
use super::open::{concrete, element_of};
use super::scope::{Clause, Level, Scope};
use crate::ast::{CastContext, ObjectName};
use crate::catalog::FunctionRef;
use crate::catalog::privilege::Rights;
use crate::catalog::routine::is_open;
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::{CastMethod, cast, lookup_function};
use crate::types::{Oid, Type, TypeKind};

/// Such a function.
pub(super) struct Component {
    /// Which.
    pub function: FunctionRef,
    /// Types that it takes.
    pub takes: Vec<TypeKind>,
    /// Type of its value, as far as the given types say it.
    pub result: TypeKind,
    /// It is NULL for any NULL.
    pub strict: bool,
    is_set: bool,
}

impl Component {
    /// Itself, unless it returns a set.
    fn single(self, shown: impl FnOnce() -> String) -> Result<Component> {
        match self.is_set {
            false => Ok(self),
            true => {
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, format!("function {} returns a set", shown())))
            }
        }
    }
}

/// Whether a function that takes values of a type can be given another one's as they are.
pub(super) fn is_same_binary(given: TypeKind, taken: TypeKind) -> bool {
    let relabels = |found: crate::func::Cast| {
        found.context == CastContext::Implicit && matches!(found.method, CastMethod::Relabel)
    };
    given == taken || taken.is_polymorphic() || cast(given, taken).is_some_and(relabels)
}

impl Binder<'_> {
    /// `f(integer, text)`
    pub(super) fn shown_call(&self, name: &str, given: &[TypeKind]) -> String {
        let types: Vec<String> = given.iter().map(|kind| self.shown(*kind)).collect();
        format!("{name}({})", types.join(", "))
    }

    /// The functions of a name, without aggregates and procedures.
    fn components_named(&self, name: &ObjectName) -> Vec<Component> {
        let is_builtin = name.schema.as_deref().is_none_or(|schema| schema == "pg_catalog");
        let builtins = if is_builtin { lookup_function(&name.name) } else { &[] };
        let builtins = builtins.iter().filter(|function| !function.is_internal()).map(|function| Component {
            function: FunctionRef::from(*function),
            takes: function.args.to_vec(),
            result: function.result,
            strict: function.strict,
            is_set: false,
        });
        let mut users = self.catalog.routines(name.schema.as_deref(), &name.name);
        users.retain(|desc| self.check_schema(name.schema.as_deref(), desc.schema, name.position).is_ok());
        let users = users.iter().filter_map(|desc| {
            let routine = desc.routine.as_ref().filter(|routine| routine.kind() == b'f')?;
            Some(Component {
                function: FunctionRef::Defined(desc.id),
                takes: routine.signature(),
                result: routine.result.ty.kind,
                strict: routine.strict,
                is_set: routine.result.is_set,
            })
        });
        builtins.chain(users).collect()
    }

    /// The types that the functions of a name take.
    pub(super) fn signatures_of(&self, name: &ObjectName) -> Vec<Vec<TypeKind>> {
        self.components_named(name).into_iter().map(|found| found.takes).collect()
    }

    fn no_component(&self, name: &ObjectName, given: &[TypeKind]) -> SqlError {
        if let Err(denied) = self.settings.text.check_schema(name.schema.as_deref()) {
            return denied;
        }
        let message = format!("function {} does not exist", self.shown_call(&name.to_string(), given));
        SqlError::new(SqlState::UNDEFINED_FUNCTION, message)
    }

    /// Finds the function that takes just these types.
    pub(super) fn exact_component(&self, name: &ObjectName, given: &[TypeKind]) -> Result<Component> {
        let found = self.components_named(name).into_iter().find(|found| found.takes == given);
        found
            .ok_or_else(|| self.no_component(name, given))?
            .single(|| self.shown_call(&name.to_string(), given))
    }

    /// Finds a function for values of certain types, which may be polymorphic ones.
    pub(super) fn component(&self, name: &ObjectName, given: &[TypeKind]) -> Result<Component> {
        let mut all = self.components_named(name);
        all.retain(|found| found.takes.len() == given.len());
        let candidates: Vec<Vec<TypeKind>> = all.iter().map(|found| found.takes.clone()).collect();
        let Ok(Some(chosen)) = choose(&candidates, given, self.casts()) else {
            return Err(self.no_component(name, given));
        };
        let mut found = all.swap_remove(chosen).single(|| self.shown_call(&name.to_string(), given))?;
        // Where the given types are open themselves, so are its own.
        if !given.iter().any(|kind| is_open(*kind)) {
            let element = element_of(&found.takes, given);
            let is_closed = |kind: TypeKind| !is_open(kind) || kind == TypeKind::Any;
            let closed = |kind: TypeKind| if is_closed(kind) { kind } else { concrete(kind, element) };
            found.takes.iter_mut().for_each(|kind| *kind = closed(*kind));
            found.result = closed(found.result);
        }
        Ok(found)
    }

    /// Calls such a function, or a cast's: its arguments have the types that it was found for.
    pub(super) fn call_component(
        &mut self,
        function: &FunctionRef,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        let gone = || SqlError::new(SqlState::UNDEFINED_FUNCTION, "a function that is called does not exist");
        match function {
            FunctionRef::Defined(oid) => {
                let call = self.routine_by_id(*oid, args, position)?.ok_or_else(gone)?;
                self.routine_in_expression(call, position)
            }
            FunctionRef::BuiltIn(..) => {
                let function = function.builtin().ok_or_else(gone)?;
                self.apply(function, args, position)
            }
        }
    }

    /// Binds what is a program by itself: users' functions are called in it, and it has no subqueries.
    pub(super) fn alone(&mut self, bind: impl FnOnce(&mut Self) -> Result<Scalar>) -> Result<Scalar> {
        self.levels.push(Level { is_lone: true, ..Level::new(Scope::default(), Clause::Other("functions")) });
        let value = bind(self);
        let level = self.levels.pop().expect("it was pushed");
        let value = value?;
        match level.applies.is_empty() {
            true => Ok(value),
            false => Err(SqlError::unsupported("a function that waits or returns a set here")),
        }
    }

    /// Whoever owns an object that calls a function needs the right to do so.
    pub(super) fn need_component(&mut self, owner: Oid, function: &FunctionRef) {
        if let FunctionRef::Defined(oid) = function {
            self.needs.add(owner, *oid, Rights::EXECUTE);
        }
    }

    /// A type as it is for the types that a call has for polymorphic ones.
    pub(super) fn closed(ty: Type, element: Option<super::open::Open>) -> Type {
        if is_open(ty.kind) { Type::new(concrete(ty.kind, element)) } else { ty }
    }
}
