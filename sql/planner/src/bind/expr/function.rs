//! Binds function calls: named and variadic arguments, overload resolution and function-style
//! casts. Compare PostgreSQL's `parse_func.c`.

use cairn_sql_catalog::descriptor::extension::has_function;
use cairn_sql_catalog::tree::{Call, CallStyle, Expr, Form};
use cairn_sql_catalog::unsupported;
use cairn_sql_expr::func::contrib::postgis::is_postgis_name;
use cairn_sql_expr::func::{
    Builtin, BuiltinRoutine, JSON_RECORD_FUNCTIONS, TableFunction, lookup_function, lookup_table_function,
    lookup_window_function, parameters,
};
use cairn_sql_parser::ast::{CastContext, FunctionCall};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Category, Datum, Repr, Result, Type, TypeKind};

use super::coerce::{arg_types, builtin_call, expand_signature, select_candidate};
use crate::bind::Binder;
use crate::plan::stored_call::names_dictionary_by_text;

/// Returns true if calling the type `kind` with `args` constructs a range or multirange.
fn is_range_constructor(kind: TypeKind, args: &[Expr]) -> bool {
    match kind.repr() {
        Repr::Range => matches!(args.len(), 2 | 3),
        Repr::Multirange => !matches!(args, [only] if only.ty.kind == TypeKind::Unknown),
        _ => false,
    }
}

/// If `ty` is an anonymous `record` or `record[]`, copies the type modifier, which identifies the
/// fields, from the first argument that has one.
pub(crate) fn with_record_typmod(ty: Type, args: &[Expr]) -> Type {
    if !matches!(ty.kind, TypeKind::Record | TypeKind::RecordArray) || ty.modifier >= 0 {
        return ty;
    }
    let types = args.iter().map(|arg| arg.ty);
    let mut known =
        types.filter(|ty| matches!(ty.kind, TypeKind::Record | TypeKind::RecordArray) && ty.modifier >= 0);
    known.next().map_or(ty, |known| Type::with_modifier(ty.kind, known.modifier))
}

/// Looks up a JSON-to-record function by name. Returns the table function that yields the JSON
/// objects, and whether the first argument supplies the row type.
pub(crate) fn json_record_function(name: &str) -> Option<(&'static TableFunction, bool)> {
    let (_, function, is_typed) = JSON_RECORD_FUNCTIONS.iter().find(|(known, ..)| *known == name)?;
    Some((function, *is_typed))
}

impl Binder<'_> {
    /// Binds a call of a function, aggregate or window function.
    pub(crate) fn bind_function_call(&mut self, call: &FunctionCall, position: usize) -> Result<Expr> {
        if let Some(syntax) = &call.syntax {
            return self.bind_call_syntax(call, syntax);
        }
        if let Some(window) = &call.over {
            return self.bind_window_call(call, window, position);
        }
        let name = call.name.name.as_str();
        if name == "merge_action" && call.name.schema.is_none() && call.args.is_empty() {
            return self.bind_merge_action(position);
        }
        let builtin_schema = match call.name.schema.as_deref() {
            None | Some("pg_catalog") => true,
            // Extension functions are visible in every schema.
            Some(_) if has_function(name) => true,
            Some(schema) => schema == "information_schema" && name.starts_with("_pg_"),
        };
        let aggregates = self.builtin_aggregates(call, name);
        let has_aggregate_name = !aggregates.is_empty() || !self.aggregates_named(call).is_empty();
        // An extension's aggregate must not hide a user's function in the same schema.
        let takes =
            |count: usize| builtin_schema && aggregates.iter().any(|function| function.args.len() == count);
        let bound = self.bind_scalar_overload_args(call, &aggregates)?;
        let is_aggregate = has_aggregate_name && bound.is_none() && !self.is_plain_call(call, takes);
        let is_aggregate_call = is_aggregate && (call.within_group || !call.args.is_empty());
        if builtin_schema && !is_aggregate_call && !lookup_window_function(name).is_empty() {
            let message = format!("window function {name} requires an OVER clause");
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).at(position));
        }
        if is_aggregate {
            return self.bind_aggregate_call(call, position);
        }
        if call.star || call.distinct || !call.order_by.is_empty() || call.filter.is_some() {
            let feature = if call.star {
                format!("{name}(*) specified, but {name} is not an aggregate function")
            } else if call.distinct {
                format!("DISTINCT specified, but {name} is not an aggregate function")
            } else if call.filter.is_some() {
                format!("FILTER specified, but {name} is not an aggregate function")
            } else {
                format!("ORDER BY specified, but {name} is not an aggregate function")
            };
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, feature).at(position));
        }
        let mut args = bound.map_or_else(|| self.bind_call_arguments(call), Ok)?;
        if let Some(found) = self.find_routine(call, &mut args, position)? {
            return self.check_function(found);
        }
        if !builtin_schema && !self.select_overload(call, &mut args)? {
            if let Some(ty) = self.called_type(call.name.schema.as_deref(), name, &args) {
                self.settings.text.check_schema(call.name.schema.as_deref())?;
                return self.type_call(ty, name, args, position);
            }
            return Err(self.undefined_function(&call.name.to_string(), &args, position));
        }
        if let Some(function) = lookup_table_function(name).iter().copied().find(|function| function.variadic)
        {
            return self.bind_variadic_srf(call, function, args, position);
        }
        if call.variadic {
            return self.bind_variadic_call(name, args, position);
        }
        let (args, labels): (Vec<_>, _) = self.to_positional_args(call, args)?.into_iter().unzip();
        let schema = call.name.schema.as_deref().filter(|_| !builtin_schema);
        if let Some(value) = self.bind_polymorphic_input(name, &args)? {
            return Ok(value);
        }
        let as_field = self.as_field_selection(call, &args);
        let mut value = match (self.call_in_schema(schema, name, args, position), as_field) {
            (Err(error), Some(field)) if error.state() == SqlState::UNDEFINED_FUNCTION => {
                return Ok(field.at(position));
            }
            (value, _) => value?,
        };
        if let Form::Call(written) | Form::SetFunction(written) = &mut value.form {
            if call.name.schema.as_deref() == Some("pg_catalog") && call.names.is_empty() {
                written.style = CallStyle::Keywords;
            }
            label_arguments(&mut value.args, labels);
        }
        Ok(value)
    }

    /// Returns `row.field` for the call `field(row)`, which means that if no function matches.
    fn as_field_selection(&self, call: &FunctionCall, args: &[Expr]) -> Option<Expr> {
        let ([row], None) = (args, &call.name.schema) else { return None };
        let fields = self.named_fields(row.ty)?;
        let field = fields.iter().find(|(_, field)| field.name == call.name.name)?;
        Some(super::composite::select_field(row.clone(), field))
    }

    /// Builds the "function does not exist" error for a call, including its argument names.
    pub(crate) fn undefined_call(&self, call: &FunctionCall, args: &[Expr], position: usize) -> SqlError {
        let positional = args.len().saturating_sub(call.names.len());
        let names =
            std::iter::repeat_n("", positional).chain(call.names.iter().map(|name| name.name.as_str()));
        self.undefined_function_error(&call.name.to_string(), args, names, position)
    }

    pub(crate) fn undefined_function(&self, name: &str, args: &[Expr], position: usize) -> SqlError {
        self.undefined_function_error(name, args, std::iter::repeat(""), position)
    }

    fn undefined_function_error<'n>(
        &self,
        name: &str,
        args: &[Expr],
        names: impl Iterator<Item = &'n str>,
        position: usize,
    ) -> SqlError {
        let kinds: Vec<TypeKind> = args.iter().map(|arg| arg.ty.kind).collect();
        let is_spatial =
            name.rsplit('.').next().is_some_and(is_postgis_name) && self.has_extension("postgis");
        if (is_spatial || unsupported::is_function(name, &kinds))
            && self.catalog.routines(None, name).is_empty()
        {
            if is_spatial && !lookup_function(name).is_empty() {
                return SqlError::unsupported(format!("function {name} with these arguments"))
                    .hint("You might need to add explicit type casts.")
                    .at(position);
            }
            return super::system_column::unsupported_function(name).at(position);
        }
        let shown = |(arg, name): (&Expr, &str)| {
            let ty = self.format_type(arg.ty.unmodified());
            if name.is_empty() { ty } else { format!("{name} => {ty}") }
        };
        let types: Vec<String> = args.iter().zip(names).map(shown).collect();
        SqlError::new(
            SqlState::UNDEFINED_FUNCTION,
            format!("function {name}({}) does not exist", types.join(", ")),
        )
        .hint("No function matches the given name and argument types. You might need to add explicit type casts.")
        .at(position)
    }

    /// Returns the type that a call names, if it is a function-style cast or a range constructor.
    pub(crate) fn called_type(&self, schema: Option<&str>, name: &str, args: &[Expr]) -> Option<Type> {
        let ty = self.lookup_type(schema, name)?;
        if let Some(found) = self.catalog.object(ty.oid()).filter(|_| schema.is_none()) {
            // As with routines, an unqualified name never means a temporary type, and a user's type
            // does not hide a built-in function.
            if found.is_temporary()
                || !lookup_table_function(name).is_empty()
                || json_record_function(name).is_some()
            {
                return None;
            }
        }
        // `name(row)` selects a field or calls a function, as `row.name` does.
        if matches!(args, [row] if row.ty.kind.repr() == Repr::Record)
            && ty.kind.category() == Category::String
        {
            return None;
        }
        (args.len() == 1 || ty.domain().is_none() && is_range_constructor(ty.kind, args)).then_some(ty)
    }

    /// Binds the arguments of a call. Parameters of type `void` are skipped: clients use them as
    /// placeholders for OUT arguments.
    pub(crate) fn bind_call_arguments(&mut self, call: &FunctionCall) -> Result<Vec<Expr>> {
        if let Some(syntax) = &call.syntax {
            return (0..call.args.len()).map(|n| self.bind_json_argument(call, syntax, n)).collect();
        }
        for (n, name) in call.names.iter().enumerate() {
            if call.names[..n].iter().any(|other| other.name == name.name) {
                let message = format!("argument name \"{}\" used more than once", name.name);
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(name.position));
            }
        }
        let mut args = self.bind_exprs(&call.args)?;
        args.retain(|arg| !matches!(arg.form, Form::Param(_)) || arg.ty.kind != TypeKind::Void);
        Ok(args)
    }

    /// Puts the arguments of a built-in function in positional order: moves named arguments into
    /// place and fills in defaults. Each comes with the node that marks it as such.
    fn to_positional_args(&self, call: &FunctionCall, args: Vec<Expr>) -> Result<Vec<(Expr, Option<Form>)>> {
        let name = call.name.name.as_str();
        let missing = || self.undefined_call(call, &args, call.name.position);
        let is_complete = || {
            lookup_function(name).iter().any(|function| function.args.len() == args.len())
                || lookup_table_function(name).iter().any(|function| function.args.len() == args.len())
        };
        let named: Vec<&str> = call.names.iter().map(|given| given.name.as_str()).collect();
        let positional = args.len() - named.len();
        let Some(parameters) =
            parameters(name, positional, &named).filter(|_| !call.names.is_empty() || !is_complete())
        else {
            return if call.names.is_empty() {
                Ok(args.into_iter().map(|arg| (arg, None)).collect())
            } else {
                Err(missing())
            };
        };
        let mut slots = vec![None; parameters.len().max(args.len())];
        for (n, arg) in args.iter().enumerate() {
            let given = n.checked_sub(positional).map(|named| &call.names[named].name);
            let index = match given {
                None => n,
                Some(given) => parameters.iter().position(|(name, _)| name == given).ok_or_else(missing)?,
            };
            if slots[index].replace((arg.clone(), given.map(|name| Form::Named(name.clone(), n)))).is_some() {
                return Err(missing());
            }
        }
        // Drop missing trailing parameters that have no default. They may belong to another
        // overload.
        while slots.last().is_some_and(Option::is_none)
            && parameters.get(slots.len() - 1).is_some_and(|(_, default)| default.is_none())
        {
            slots.pop();
        }
        let filled = slots.into_iter().enumerate().map(|(n, slot)| {
            let default = parameters.get(n).and_then(|(_, default)| *default);
            let constant =
                |text: &str| (Expr::constant(Datum::text(text), TypeKind::Unknown), Some(Form::Omitted));
            slot.or_else(|| default.map(constant)).ok_or_else(missing)
        });
        filled.collect()
    }

    /// Binds a call of a variadic set-returning function, which has no other overloads. The last
    /// arguments become one array, unless the call has the keyword VARIADIC.
    fn bind_variadic_srf(
        &mut self,
        call: &FunctionCall,
        function: &'static TableFunction,
        args: Vec<Expr>,
        position: usize,
    ) -> Result<Expr> {
        let (fixed, undefined) = (function.args.len() - 1, self.undefined_call(call, &args, position));
        let mut args: Vec<Expr> =
            self.to_positional_args(call, args)?.into_iter().map(|(arg, _)| arg).collect();
        if !call.variadic && args.len() >= fixed {
            let array = function.args[fixed];
            let element = array.element().expect("a variadic parameter is an array");
            let items = args.split_off(fixed).into_iter().map(|item| self.implicit(item, element));
            let items = items.collect::<Result<Vec<_>>>().map_err(|_| undefined)?;
            args.push(Expr::new(Form::Array, items, array));
        }
        let mut value = self.bind_builtin_srf(function.name, args, position)?;
        if let Form::SetFunction(written) = &mut value.form {
            written.variadic = true;
        }
        Ok(value)
    }

    /// Binds `f(a, VARIADIC array)` for a built-in function.
    fn bind_variadic_call(&mut self, name: &str, mut args: Vec<Expr>, position: usize) -> Result<Expr> {
        let last = args.last().expect("VARIADIC is followed by an argument");
        if !last.ty.kind.is_array() && last.ty.kind != TypeKind::Unknown {
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, "VARIADIC argument must be an array")
                .at(last.position));
        }
        let fits = |function: &&Builtin| function.variadic && function.args.len() == args.len();
        let Some(function) = lookup_function(name).iter().copied().find(fits) else {
            return Err(self.undefined_function(name, &args, position));
        };
        let (last, ty) =
            (args.len() - 1, Type::new(function.result).with_collation(self.input_collation(&args)?));
        for (n, (arg, to)) in args.iter_mut().zip(function.args).enumerate() {
            let to = match *to {
                TypeKind::Any if arg.ty.kind == TypeKind::Unknown => TypeKind::TextArray,
                TypeKind::Any => arg.ty.kind,
                // Some functions declare the element type instead of the array type.
                to if n == last => to.array().unwrap_or(to),
                to => to,
            };
            *arg = self.implicit(arg.take(), to)?;
        }
        Ok(Expr::new(
            Form::Call(Call { variadic: true, ..builtin_call(BuiltinRoutine::Scalar(function)) }),
            args,
            ty,
        ))
    }

    /// Resolves a built-in function by name and argument types, and builds the call.
    pub(crate) fn call_by_name(&mut self, name: &str, args: Vec<Expr>, position: usize) -> Result<Expr> {
        self.call_in_schema(None, name, args, position)
    }

    /// Like [`Binder::call_by_name`], for a name that may be qualified by an extension's schema.
    fn call_in_schema(
        &mut self,
        schema: Option<&str>,
        name: &str,
        args: Vec<Expr>,
        position: usize,
    ) -> Result<Expr> {
        let given = arg_types(&args);
        // As in PostgreSQL, `pg_lsn('0/0')` is a cast even though a function has the type's name.
        if let [Expr { form: Form::Const(_), .. }] = args[..]
            && given == [TypeKind::Unknown.into()]
            && let Some(ty) = self.called_type(Some("pg_catalog"), name, &args)
        {
            return self.type_call(ty, name, args, position);
        }
        // A literal must become a `regdictionary`, on which a definition can depend.
        let is_literal = given.first().is_some_and(|ty| ty.kind == TypeKind::Unknown);
        let candidates: Vec<_> = lookup_function(name)
            .iter()
            .filter(|b| !(is_literal && names_dictionary_by_text(b)) && self.is_visible(b, schema))
            .filter_map(|b| Some((*b, expand_signature(b.args, b.variadic, given.len())?)))
            .collect();
        let signatures: Vec<Vec<TypeKind>> = candidates.iter().map(|(_, s)| s.clone()).collect();
        match select_candidate(&signatures, &given, self.user_casts()) {
            Ok(Some(i)) => self.call_builtin(candidates[i].0, args, position),
            outcome => {
                if let Some(ty) = self.called_type(None, name, &args) {
                    return self.type_call(ty, name, args, position);
                }
                if outcome.is_err() {
                    let types: Vec<String> = given.iter().map(|ty| self.format_type(*ty)).collect();
                    return Err(SqlError::new(
                        SqlState::AMBIGUOUS_FUNCTION,
                        format!("function {name}({}) is not unique", types.join(", ")),
                    )
                    .hint("Could not choose a best candidate function. You might need to add explicit type casts.")
                    .at(position));
                }
                if !lookup_table_function(name).is_empty() {
                    return self.bind_builtin_srf(name, args, position);
                }
                if let Some((_, true)) = json_record_function(name)
                    && let [base, _] = args.as_slice()
                    && self.named_fields(base.ty).is_some()
                {
                    return self.bind_json_records(name, args, position);
                }
                if json_record_function(name).is_some() {
                    let message = format!("could not determine row type for result of {name}");
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).hint(
                        "Provide a non-null record argument, or call the function in the FROM clause using a column definition list.",
                    ));
                }
                Err(self.undefined_function(name, &args, position))
            }
        }
    }

    /// Binds a call for which [`Binder::called_type`] returned `ty`.
    fn type_call(&mut self, ty: Type, name: &str, mut args: Vec<Expr>, position: usize) -> Result<Expr> {
        if ty.domain().is_none() && is_range_constructor(ty.kind, &args) {
            let missing = self.undefined_function(name, &args, position);
            return self.bind_range_constructor(ty.kind, args, missing);
        }
        self.coerce(args.pop().expect("a cast has one argument"), ty, CastContext::Explicit)
    }
}

/// Marks arguments as named or omitted.
pub(crate) fn label_arguments(args: &mut [Expr], labels: Vec<Option<Form>>) {
    for (arg, label) in args.iter_mut().zip(labels) {
        if let Some(label) = label {
            *arg = arg.take().wrap(label);
        }
    }
}
