//! Resolves and calls the support functions of user-defined aggregates, operators and casts. A
//! definition names such a function without arguments, so it is looked up by the types that it will
//! receive.

use cairn_sql_catalog::FunctionRef;
use cairn_sql_catalog::descriptor::routine::is_polymorphic_arg;
use cairn_sql_catalog::tree::Expr;
use cairn_sql_expr::func::{CastMethod, cast, lookup_function};
use cairn_sql_parser::ast::{CastContext, ObjectName};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Type, TypeKind};

use super::coerce::{select_candidate, signature_of};
use super::polymorphic::{infer_polymorphic, resolve_polymorphic};
use crate::bind::Binder;

/// A resolved support function.
pub(crate) struct SupportFunction {
    pub function: FunctionRef,
    pub arg_types: Vec<Type>,
    /// The result type. Polymorphic types are resolved if the argument types determine them.
    pub result: Type,
    /// True if the function returns NULL for any NULL argument.
    pub strict: bool,
    returns_set: bool,
}

impl SupportFunction {
    /// Fails if the function returns a set.
    fn reject_set(self, shown: impl FnOnce() -> String) -> Result<SupportFunction> {
        match self.returns_set {
            false => Ok(self),
            true => {
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, format!("function {} returns a set", shown())))
            }
        }
    }
}

/// Returns true if a value of type `given` can be passed as `expected` without conversion.
pub(crate) fn is_binary_coercible(given: Type, expected: Type) -> bool {
    let relabels = |found: cairn_sql_expr::func::Cast| {
        found.context == CastContext::Implicit && matches!(found.method, CastMethod::Relabel)
    };
    given == expected
        || expected.domain().is_none()
            && (expected.kind.is_polymorphic() || cast(given.kind, expected.kind).is_some_and(relabels))
}

impl Binder<'_> {
    /// Formats a function signature, such as `f(integer, text)`.
    pub(crate) fn format_signature(&self, name: &str, given: &[Type]) -> String {
        let types: Vec<String> = given.iter().map(|ty| self.format_type(*ty)).collect();
        format!("{name}({})", types.join(", "))
    }

    /// Returns the functions with this name, excluding aggregates and procedures.
    fn support_candidates(&self, name: &ObjectName) -> Vec<SupportFunction> {
        let is_builtin = name.schema.as_deref().is_none_or(|schema| schema == "pg_catalog");
        let builtins = lookup_function(&name.name).iter().filter(|function| match function.extension {
            Some(_) => self.is_visible(function, name.schema.as_deref().filter(|_| !is_builtin)),
            None => is_builtin,
        });
        let builtins = builtins.filter(|function| !function.is_internal()).map(|function| SupportFunction {
            function: FunctionRef::from(*function),
            arg_types: signature_of(function.args),
            result: function.result.into(),
            strict: function.strict,
            returns_set: false,
        });
        let mut user_defined = self.catalog.routines(name.schema.as_deref(), &name.name);
        user_defined.retain(|desc| {
            self.check_schema_usage(name.schema.as_deref(), desc.schema, name.position).is_ok()
        });
        let user_defined = user_defined.iter().filter(|desc| desc.definition.kind() == b'f').map(|desc| {
            let routine = &desc.definition;
            SupportFunction {
                function: FunctionRef::Defined(desc.id),
                arg_types: routine.signature(),
                result: routine.result.ty,
                strict: routine.strict,
                returns_set: routine.result.is_set,
            }
        });
        builtins.chain(user_defined).collect()
    }

    /// Returns the parameter types of each function with this name.
    pub(crate) fn signatures_of(&self, name: &ObjectName) -> Vec<Vec<Type>> {
        self.support_candidates(name).into_iter().map(|found| found.arg_types).collect()
    }

    fn undefined_support_function(&self, name: &ObjectName, given: &[Type]) -> SqlError {
        if let Err(denied) = self.settings.text.check_schema(name.schema.as_deref()) {
            return denied;
        }
        let message = format!("function {} does not exist", self.format_signature(&name.to_string(), given));
        SqlError::new(SqlState::UNDEFINED_FUNCTION, message)
    }

    /// Finds the function whose parameter types are exactly `given`.
    pub(crate) fn exact_support_function(
        &self,
        name: &ObjectName,
        given: &[Type],
    ) -> Result<SupportFunction> {
        let found = self.support_candidates(name).into_iter().find(|found| found.arg_types == given);
        found
            .ok_or_else(|| self.undefined_support_function(name, given))?
            .reject_set(|| self.format_signature(&name.to_string(), given))
    }

    /// Finds the best function for arguments of the `given` types, which may be polymorphic.
    pub(crate) fn resolve_support_function(
        &self,
        name: &ObjectName,
        given: &[Type],
    ) -> Result<SupportFunction> {
        let mut all = self.support_candidates(name);
        all.retain(|found| found.arg_types.len() == given.len());
        let candidates: Vec<Vec<Type>> = all.iter().map(|found| found.arg_types.clone()).collect();
        let Ok(Some(chosen)) = select_candidate(&candidates, given, self.user_casts()) else {
            return Err(self.undefined_support_function(name, given));
        };
        let mut found =
            all.swap_remove(chosen).reject_set(|| self.format_signature(&name.to_string(), given))?;
        // If the given types are polymorphic, the function's types stay polymorphic too.
        if !given.iter().any(|ty| is_polymorphic_arg(ty.kind)) {
            let element = infer_polymorphic(&found.arg_types, given);
            let resolve =
                |ty: Type| if ty.kind == TypeKind::Any { ty } else { resolve_polymorphic(ty, element) };
            found.arg_types.iter_mut().for_each(|ty| *ty = resolve(*ty));
            found.result = resolve(found.result);
        }
        Ok(found)
    }

    /// Builds a call of a support function. The arguments must have the types that it was resolved
    /// for.
    pub(crate) fn call_support_function(
        &mut self,
        function: &FunctionRef,
        args: Vec<Expr>,
        position: usize,
    ) -> Result<Expr> {
        let missing = || SqlError::new(SqlState::UNDEFINED_FUNCTION, "support function does not exist");
        match function {
            FunctionRef::Defined(oid) => {
                let call = self.routine_by_id(*oid, args, position)?.ok_or_else(missing)?;
                self.check_function(call)
            }
            FunctionRef::BuiltIn(..) => {
                let function = function.builtin().ok_or_else(missing)?;
                self.call_builtin(function, args, position)
            }
        }
    }

    /// Replaces a polymorphic type with the concrete type that a call resolved it to.
    pub(crate) fn concrete_type(ty: Type, element: Option<super::polymorphic::PolymorphicTypes>) -> Type {
        if is_polymorphic_arg(ty.kind) { resolve_polymorphic(ty, element) } else { ty }
    }
}
