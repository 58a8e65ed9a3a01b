//! Assigns an extension's overloads of built-in functions to the extension's schema.
//!
//! `max(citext)` is built in here, like `max(text)`, but a dump names it `public.max`. Only the
//! parameter types show that such a function belongs to an extension.

use cairn_sql_catalog::descriptor::extension::has_function;
use cairn_sql_catalog::tree::Expr;
use cairn_sql_expr::func::{Aggregate, Builtin, lookup_aggregate, lookup_function, lookup_table_function};
use cairn_sql_parser::ast::FunctionCall;
use cairn_sql_types::{Result, Type, TypeKind};

use super::coerce::{arg_types, select_candidate};
use crate::bind::Binder;

impl Binder<'_> {
    /// Returns true if the extension is installed in `schema`.
    pub(crate) fn is_extension_in(&self, extension: &str, schema: &str) -> bool {
        self.catalog.full_catalog().is_some_and(|catalog| {
            catalog
                .extensions()
                .any(|found| found.name == extension && catalog.schema_name(found.schema) == schema)
        })
    }

    /// Returns false for a function or operator of an extension that a name with this schema does
    /// not find. Like the types of an extension, a function that takes one needs no search path.
    pub(crate) fn is_visible(&self, function: &Builtin, schema: Option<&str>) -> bool {
        let Some(extension) = function.extension else { return true };
        if let Some(schema) = schema {
            return self.is_extension_in(extension, schema);
        }
        let catalog = self.catalog.full_catalog();
        let installed =
            catalog.and_then(|catalog| catalog.extensions().find(|found| found.name == extension));
        installed.is_some_and(|found| {
            function.args.iter().any(|kind| kind.is_extension()) || self.catalog.is_in_path(found.schema)
        })
    }

    /// Returns the extension's domain if it is the type of an argument or of the result. See
    /// [`Builtin::domain_positions`].
    pub(crate) fn domain_at(&self, function: &Builtin, position: usize) -> Option<Type> {
        let extension = function.extension.filter(|_| function.domain_positions.contains(&position))?;
        Some(self.catalog.full_catalog()?.extension_domain(extension)?.ty())
    }

    /// Returns true if the call names the schema of the extension that has the overload with these
    /// parameter types.
    pub(crate) fn names_overload(&self, call: &FunctionCall, params: &[TypeKind]) -> bool {
        let Some(schema) = call.name.schema.as_deref() else { return false };
        extension_of_overload(&call.name.name, params)
            .is_some_and(|extension| self.is_extension_in(extension, schema))
    }

    /// Returns the built-in aggregates called `name` that are in the schema of the call.
    pub(crate) fn builtin_aggregates(&self, call: &FunctionCall, name: &str) -> Vec<&'static Aggregate> {
        let sees_all = call.name.schema.as_deref().is_none_or(|schema| schema == "pg_catalog");
        let all = lookup_aggregate(name).iter().copied();
        let all = all.filter(|function| !function.result.is_spatial() || self.has_extension("postgis"));
        all.filter(|function| sees_all || self.names_overload(call, function.args)).collect()
    }

    /// Returns the bound arguments of a call such as `ST_Union(a, b)` or `ST_Union(array)`, which
    /// means a scalar function although one of `aggregates` has its name.
    pub(crate) fn bind_scalar_overload_args(
        &mut self,
        call: &FunctionCall,
        aggregates: &[&Aggregate],
    ) -> Result<Option<Vec<Expr>>> {
        if !aggregates.iter().any(|function| function.result == TypeKind::Geometry) {
            return Ok(None);
        }
        cairn_sql_types::interrupt::check()?;
        let args = self.bind_call_arguments(call)?;
        Ok((args.len() != 1 || args[0].ty.kind.is_array()).then_some(args))
    }

    /// Returns true if a qualified call matches a scalar or set-returning overload in its schema.
    /// Unknown arguments then get the extension's types, so that the name alone selects it.
    pub(crate) fn select_overload(&mut self, call: &FunctionCall, args: &mut [Expr]) -> Result<bool> {
        let given = arg_types(args);
        let scalars = lookup_function(&call.name.name).iter().map(|function| function.args.to_vec());
        let sets = lookup_table_function(&call.name.name).iter().map(|function| function.args.to_vec());
        let signatures: Vec<Vec<TypeKind>> = scalars
            .chain(sets)
            .filter(|params| params.len() == given.len() && self.names_overload(call, params))
            .collect();
        let Ok(Some(chosen)) = select_candidate(&signatures, &given, self.user_casts()) else {
            return Ok(false);
        };
        for (arg, to) in args.iter_mut().zip(&signatures[chosen]) {
            if arg.ty.kind == TypeKind::Unknown && to.is_extension() {
                *arg = self.implicit(arg.take(), *to)?;
            }
        }
        Ok(true)
    }
}

/// Returns the extension that has an overload, unless the name alone identifies the extension.
pub(crate) fn extension_of_overload(name: &str, params: &[TypeKind]) -> Option<&'static str> {
    let declared = lookup_function(name).iter().find(|function| function.args == params);
    let by_type = || params.iter().find_map(|kind| kind.extension()).filter(|_| !has_function(name));
    declared.and_then(|function| function.extension).or_else(by_type)
}
