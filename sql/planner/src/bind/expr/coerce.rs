//! Type coercion and overload resolution for functions and operators. Follows chapter 10 ("Type
//! Conversion") of the PostgreSQL manual.

use std::convert::identity;

use cairn_sql_catalog::descriptor::extension::Extension;
use cairn_sql_catalog::tree::{Call, CallStyle, Cast, CastBy, Constant, Expr, Form, Function, NO_POSITION};
use cairn_sql_catalog::unsupported;
use cairn_sql_expr::func::{Builtin, BuiltinRoutine, cast, lookup_operator};
use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{
    Category, Datum, Field, Repr, Result, Type, TypeKind, bootstrap, modifier, parse_text,
};

use super::casts::UserCasts;
use super::polymorphic::{
    infer_polymorphic, is_polymorphic_match, is_polymorphic_range, is_wider, resolve_polymorphic, result_type,
};
use crate::bind::Binder;
use crate::bind::collation::collated;

pub(crate) fn with_position(error: SqlError, position: usize) -> SqlError {
    if position == NO_POSITION { error } else { error.at(position) }
}

/// Returns a signature's parameter types for a call with `count` arguments, repeating the last one
/// if it is variadic. Returns `None` if the count does not match.
pub fn expand_signature(args: &'static [TypeKind], variadic: bool, count: usize) -> Option<Vec<TypeKind>> {
    if variadic && count >= args.len() && !args.is_empty() {
        let last = args[args.len() - 1];
        let last = last.element().filter(|_| last != TypeKind::AnyArray).unwrap_or(last);
        let mut all = args[..args.len() - 1].to_vec();
        all.resize(count, last);
        return Some(all);
    }
    (args.len() == count).then(|| args.to_vec())
}

/// Converts the parameter types of a built-in, so that it can compete with user-defined overloads.
pub(crate) fn signature_of(params: &[TypeKind]) -> Vec<Type> {
    params.iter().copied().map(Type::new).collect()
}

/// Returns the types of a call's arguments, for overload resolution.
pub(crate) fn arg_types(args: &[Expr]) -> Vec<Type> {
    args.iter().map(|arg| arg.ty.unmodified()).collect()
}

/// Builds a built-in cast.
pub(crate) fn cast_node(value: Expr, to: Type, is_explicit: bool) -> Expr {
    Expr::new(Form::Cast(Cast { by: CastBy::BuiltIn, is_explicit }), vec![value], to)
}

/// Returns the call of a built-in routine in function notation.
pub(crate) fn builtin_call(routine: BuiltinRoutine) -> Call {
    Call::new(Function::BuiltIn(routine.oid()))
}

/// Returns true if `from` can be cast to `to` implicitly.
pub(crate) fn can_coerce_implicitly(from: TypeKind, to: TypeKind, casts: UserCasts<'_>) -> bool {
    match to {
        _ if from == to || from == TypeKind::Unknown => true,
        TypeKind::Any | TypeKind::AnyElement | TypeKind::AnyCompatible => true,
        TypeKind::AnyArray | TypeKind::AnyCompatibleArray => from.is_array(),
        TypeKind::AnyNonArray => !from.is_array(),
        TypeKind::AnyEnum => from.repr() == Repr::Enum,
        TypeKind::AnyCompatibleNonArray => !from.is_array(),
        TypeKind::AnyRange | TypeKind::AnyCompatibleRange => from.repr() == Repr::Range,
        TypeKind::AnyMultirange | TypeKind::AnyCompatibleMultirange => from.repr() == Repr::Multirange,
        // Whether the fields match is checked when the value is coerced.
        _ if from == TypeKind::Record && to.repr() == Repr::Record => true,
        _ => match casts.find(from, to) {
            Some(defined) => defined.context == CastContext::Implicit,
            None => cast(from, to).is_some_and(|cast| cast.context == CastContext::Implicit),
        },
    }
}

/// Selects the best signature for arguments of the `given` types and returns its index, like
/// PostgreSQL's `func_select_candidate`. Returns `Ok(None)` if no candidate matches and `Err(())`
/// if the call is ambiguous.
///
/// All types must be unmodified. A domain matters only if all arguments match a signature exactly.
/// Otherwise an argument counts as its base type, and a parameter of a domain type is never an
/// exact or preferred match.
pub fn select_candidate<T: Copy + Into<Type>>(
    candidates: &[Vec<T>],
    given: &[Type],
    casts: UserCasts<'_>,
) -> std::result::Result<Option<usize>, ()> {
    let params = |i: usize| candidates[i].iter().map(|ty| -> Type { (*ty).into() });
    let param = |i: usize, n: usize| -> Type { candidates[i][n].into() };
    let exact = |view: fn(Type) -> Type| {
        (0..candidates.len()).find(|i| params(*i).eq(given.iter().copied().map(view)))
    };
    if let Some(i) = exact(identity).or_else(|| exact(Type::base)) {
        return Ok(Some(i));
    }
    let accepts = |i: usize, given: &[Type]| {
        params(i).zip(given).all(|(to, from)| can_coerce_implicitly(from.kind, to.kind, casts))
            && is_polymorphic_match(&candidates[i], given, casts)
    };
    let mut left: Vec<usize> = (0..candidates.len()).filter(|i| accepts(*i, given)).collect();
    if left.len() <= 1 {
        return Ok(left.pop());
    }
    // Extension types are built in here. Unless an argument has such a type, prefer the candidates
    // that PostgreSQL has without the extension.
    if !given.iter().any(|ty| ty.kind.is_extension()) {
        let is_core = |i: &usize| !params(*i).any(|ty| ty.kind.is_extension());
        if left.iter().any(is_core) {
            left.retain(is_core);
        }
    }
    let keep_best = |left: &mut Vec<usize>, counts: &dyn Fn(Type, Type) -> bool| {
        let score = |i: usize| params(i).zip(given).filter(|(to, from)| counts(*to, from.base())).count();
        let best = left.iter().map(|&i| score(i)).max().unwrap_or(0);
        left.retain(|&i| score(i) == best);
    };
    // PostGIS gives literals to `geometry` instead of `geography` through overloads on `text`.
    let is_preferred =
        |ty: Type| ty.domain().is_none() && (ty.kind.is_preferred() || ty.kind == TypeKind::Geometry);
    keep_best(&mut left, &|to, from| to == from);
    keep_best(&mut left, &|to, from| {
        to == from || is_preferred(to) && from.kind.category() == to.kind.category()
    });
    if left.len() == 1 {
        return Ok(left.pop());
    }
    // For each unknown literal, choose the string category if any candidate accepts it, or else the
    // category that all candidates share. If that fails for one literal, skip this step for all.
    let category = |n: usize| {
        let categories: Vec<Category> = left.iter().map(|&i| param(i, n).kind.category()).collect();
        let is_one = categories.iter().all(|category| *category == categories[0]);
        let is_string = categories.contains(&Category::String);
        let category = if is_string { Category::String } else { categories[0] };
        let fits = |i: &usize| param(*i, n).kind.category() == category;
        let has_preferred = left.iter().any(|i| fits(i) && is_preferred(param(*i, n)));
        (is_one || is_string).then_some((n, category, has_preferred))
    };
    let unknown = (0..given.len()).filter(|n| given[*n].kind == TypeKind::Unknown);
    if let Some(categories) = unknown.map(category).collect::<Option<Vec<_>>>() {
        let fits = |i: &usize| {
            categories.iter().all(|(n, category, has_preferred)| {
                let ty = param(*i, *n);
                ty.kind.category() == *category && (!has_preferred || is_preferred(ty))
            })
        };
        if left.iter().any(fits) {
            left.retain(fits);
        }
    }
    if left.len() == 1 {
        return Ok(left.pop());
    }
    // If all known arguments have the same type, assume that the unknown ones have it too.
    let mut known = given.iter().map(|ty| ty.base()).filter(|ty| ty.kind != TypeKind::Unknown);
    if given.contains(&TypeKind::Unknown.into())
        && let Some(first) = known.next()
        && known.all(|k| k == first)
    {
        let assumed = vec![first; given.len()];
        let matching: Vec<usize> = left.iter().copied().filter(|i| accepts(*i, &assumed)).collect();
        if let [one] = matching[..] {
            return Ok(Some(one));
        }
        if let Some(&i) = left.iter().find(|&&i| params(i).all(|ty| ty == first)) {
            return Ok(Some(i));
        }
    }
    if left.is_empty() { Ok(None) } else { Err(()) }
}

impl Binder<'_> {
    /// Formats a type name for messages.
    pub(crate) fn format_type(&self, ty: impl Into<Type>) -> String {
        self.settings.text.type_name(ty)
    }

    /// Casts `value` to the type `to`, and checks the constraints if that is a domain. Fails if no
    /// cast is allowed in `context`.
    pub(crate) fn coerce(&mut self, value: Expr, to: Type, context: CastContext) -> Result<Expr> {
        let position = value.position;
        match self.try_coerce(value, to, context)? {
            Ok(value) => Ok(value),
            Err(from) if unsupported::is_cast(from.kind, to.kind) => {
                let what =
                    format!("a cast from {} to {}", self.format_type(from.kind), self.format_type(to.kind));
                Err(with_position(SqlError::unsupported(what), position))
            }
            Err(from) => {
                let verb = if context == CastContext::Explicit || from.kind == TypeKind::Record {
                    "cast"
                } else {
                    "convert"
                };
                let message = format!(
                    "cannot {verb} type {} to {}",
                    self.format_type(from.unmodified()),
                    self.format_type(to)
                );
                Err(with_position(SqlError::new(SqlState::CANNOT_COERCE, message), position))
            }
        }
    }

    /// Like [`Binder::coerce`], but if there is no cast, returns the source type as the inner
    /// error.
    pub(crate) fn try_coerce(
        &mut self,
        value: Expr,
        to: Type,
        context: CastContext,
    ) -> Result<std::result::Result<Expr, Type>> {
        // A cast keeps the collation of its operand.
        let (from, collation, is_explicit) =
            (value.ty, value.ty.derivation(), context == CastContext::Explicit);
        let Some(oid) = to.domain().map(|_| to.named_oid().0) else {
            return Ok(self.convert_type(value, to, context)?.map(|value| collated(value, collation)));
        };
        // As in PostgreSQL, a value that already has the domain is not checked again.
        if from.domain() == to.domain() {
            return Ok(Ok(value));
        }
        if let Form::Param(index) = value.form
            && self.params[index].is_none_or(|known| known.kind == TypeKind::Unknown)
        {
            self.params[index] = Some(to.unmodified());
        }
        // The types in a signature lack the modifier.
        let modifier = self.domain(oid).map_or(to.modifier, |domain| domain.base.modifier);
        let base = Type::with_modifier(to.kind, modifier);
        let Ok(mut value) = self.convert_type(value, base, context)? else { return Ok(Err(from)) };
        // One node converts the value and checks it.
        if from.kind != TypeKind::Unknown
            && value.ty != from
            && value.form == Form::Cast(Cast { by: CastBy::BuiltIn, is_explicit })
        {
            value = value.args.remove(0);
        }
        Ok(Ok(collated(cast_node(value, base.with_domain(to.domain()), is_explicit), collation)))
    }

    /// Implements [`Binder::try_coerce`] for a type that is not a domain.
    fn convert_type(
        &mut self,
        mut value: Expr,
        to: Type,
        context: CastContext,
    ) -> Result<std::result::Result<Expr, Type>> {
        let (from, position, is_explicit) = (value.ty, value.position, context == CastContext::Explicit);
        if from.kind == TypeKind::Unknown {
            match &value.form {
                Form::Const(Constant::Null) => return Ok(Ok(Expr { ty: to, ..value })),
                Form::Const(Constant::Value(Datum::Text(text))) if to.kind != TypeKind::Unknown => {
                    return self.parse_literal(text, to, is_explicit, position).map(Ok);
                }
                Form::Collate(_) => {
                    let operand = self.convert_type(value.args.remove(0), to, context)?;
                    return Ok(operand.map(|operand| {
                        if to.kind.is_collatable() { operand.wrap(value.form) } else { operand }
                    }));
                }
                &Form::Param(index) if to.kind != TypeKind::Unknown => {
                    // An earlier use in the same expression may have determined the type.
                    let known = self.params[index].filter(|known| known.kind != TypeKind::Unknown);
                    value.ty = self.params[index].insert(known.unwrap_or(Type::new(to.kind))).base();
                    return self.convert_type(value, to, context);
                }
                _ => {}
            }
        }
        if to.kind.category() == Category::Pseudo && to.kind != TypeKind::Cstring {
            return Ok(Ok(value));
        }
        if from.kind == to.kind {
            let keeps_modifier =
                to.modifier == from.modifier || to.modifier < 0 && (!is_explicit || is_anonymous(to));
            // The modifier of a domain's base type is not part of the value's type.
            let is_unchanged = keeps_modifier && from.domain().is_none();
            return Ok(Ok(if is_unchanged { value } else { cast_node(value, to, is_explicit) }));
        }
        if from.kind == TypeKind::Record
            && to.kind.repr() == Repr::Record
            && let Some(fields) = self.row_values(&value)
        {
            return self.coerce_row(fields, to, context, position).map(Ok);
        }
        if let Some(defined) = self.user_casts().find(from.kind, to.kind) {
            return match defined.context <= context {
                true => self.apply_user_cast(defined, value, to, is_explicit).map(Ok),
                false => Ok(Err(from)),
            };
        }
        let has_cast = cast(from.kind, to.kind).is_some_and(|cast| cast.context <= context);
        let (Form::Array, Some(element)) = (&value.form, to.element()) else {
            return Ok(if has_cast { Ok(cast_node(value, to, is_explicit)) } else { Err(from) });
        };
        let is_builtin = |item: &Expr| {
            item.ty.kind.repr() != Repr::Record
                && self.user_casts().find(item.ty.kind, element.kind).is_none()
        };
        if has_cast && value.args.iter().all(is_builtin) {
            return Ok(Ok(cast_node(value, to, is_explicit)));
        }
        for item in &mut value.args {
            // Nested arrays are subarrays and take the array type.
            let element = if item.ty.kind.is_array() { to } else { element };
            match self.try_coerce(item.take(), element, context)? {
                Ok(converted) => *item = converted,
                Err(_) => return Ok(Err(from)),
            }
        }
        Ok(Ok(Expr { ty: to, ..value }))
    }

    /// Converts a string literal to a constant of the type `to`.
    fn parse_literal(&self, text: &str, to: Type, is_explicit: bool, position: usize) -> Result<Expr> {
        // These values are known only when the plan runs. A definition uses the time of its
        // creation instead.
        let lacks_names = is_explicit && to.kind.is_oid_alias() && self.settings.text.names.is_none();
        if lacks_names || !self.is_definition && is_relative_time(text, to.kind) {
            return Ok(cast_node(Expr::constant(Datum::text(text), TypeKind::Text).at(position), to, true));
        }
        let fail = |error| with_position(error, position);
        // The interval's field restriction determines the unit of a bare number.
        let read = if to.kind == TypeKind::Interval { to } else { Type::new(to.kind) };
        let value = parse_text(text, read, &self.settings.text).map_err(fail)?;
        let value =
            if to.modifier >= 0 { modifier::coerce(value, to, is_explicit).map_err(fail)? } else { value };
        Ok(Expr::constant(value, to).at(position))
    }

    /// Casts `value` implicitly.
    pub(crate) fn implicit(&mut self, value: Expr, to: impl Into<Type>) -> Result<Expr> {
        self.coerce(value, to.into(), CastContext::Implicit)
    }

    /// Selects the common type of several expressions, as for UNION, CASE or VALUES.
    pub(crate) fn common_type(&self, items: &[(Type, usize)], construct: &str) -> Result<Type> {
        let mut known = items.iter().filter(|(ty, _)| ty.kind != TypeKind::Unknown);
        let Some(&(first, _)) = known.next() else {
            return Ok(
                Type::new(TypeKind::Text).with_collation(self.common_collation(items.iter().copied())?)
            );
        };
        // A domain is kept only if all values have it.
        let is_uniform = items.iter().all(|(ty, _)| ty.domain() == first.domain());
        if is_uniform && first.domain().is_some() {
            return Ok(first.with_collation(self.common_collation(items.iter().copied())?));
        }
        let mut best = first.base();
        if items.iter().any(|(ty, _)| ty.kind == TypeKind::Unknown || ty.domain().is_some()) {
            // An unknown literal must not be truncated to the length of the other values, and a
            // domain has no modifier of its own.
            best.modifier = -1;
        }
        for &(ty, position) in known {
            if ty.kind == best.kind {
                if ty.modifier != best.modifier {
                    best.modifier = -1;
                }
                continue;
            }
            if ty.kind.category() != best.kind.category() {
                return Err(with_position(
                    SqlError::new(
                        SqlState::DATATYPE_MISMATCH,
                        format!(
                            "{construct} types {} and {} cannot be matched",
                            self.format_type(best.kind),
                            self.format_type(ty.kind)
                        ),
                    ),
                    position,
                ));
            }
            if is_wider(ty.kind, best.kind, self.user_casts()) {
                best = Type::new(ty.kind);
            } else {
                best.modifier = -1;
            }
        }
        Ok(best.with_collation(self.common_collation(items.iter().copied())?))
    }

    /// Casts values to their common type, and returns that.
    pub(crate) fn unify(&mut self, mut values: Vec<&mut Expr>, construct: &str) -> Result<Type> {
        let types: Vec<_> = values.iter().map(|value| (value.ty, value.position)).collect();
        let ty = self.common_type(&types, construct)?;
        for value in &mut values {
            **value = self.implicit(value.take(), ty)?;
        }
        Ok(ty)
    }

    /// Resolves an operator and builds its call. `operands` has one element for a prefix operator.
    pub(crate) fn bind_operator(
        &mut self,
        schema: Option<&str>,
        symbol: &str,
        operands: Vec<Expr>,
        position: usize,
    ) -> Result<Expr> {
        let given = arg_types(&operands);
        let (mut value, style) = match self.resolve_user_operator(schema, symbol, &given, position)? {
            Some(defined) => {
                let value = self.call_support_function(&defined.definition.function, operands, position)?;
                (value, CallStyle::UserOperator(defined.id))
            }
            None => {
                let builtin = self.find_operator(schema, symbol, &given, position)?;
                (self.call_builtin(builtin, operands, position)?, CallStyle::Operator)
            }
        };
        if let Form::Call(call) = &mut value.form {
            call.style = style;
        }
        Ok(value)
    }

    /// Returns the built-in operators that `schema.symbol` can refer to, with as many operands as
    /// are `given`.
    pub(crate) fn builtin_operators(
        &self,
        schema: Option<&str>,
        symbol: &str,
        given: &[Type],
    ) -> Vec<&'static Builtin> {
        // The types are tested first, so that ordinary expressions do not look for extensions.
        let is_candidate = |operator: &Builtin| {
            let mut operands = given.iter().zip(operator.args);
            operator.extension.is_none()
                || operands.all(|(from, to)| can_coerce_implicitly(from.kind, *to, self.user_casts()))
                    && (!operator.args[0].is_spatial() || given.iter().any(|ty| ty.kind.is_spatial()))
                    && self.is_visible(operator, schema)
        };
        let all = lookup_operator(symbol).iter().copied();
        let all = all.filter(|operator| operator.args.len() == given.len() && is_candidate(operator));
        let Some(schema) = schema.filter(|schema| *schema != "pg_catalog") else { return all.collect() };
        let is_in_schema = |extension: &str| self.is_extension_in(extension, schema);
        all.filter(|operator| extension_of(operator).is_some_and(is_in_schema)).collect()
    }

    /// Resolves a built-in operator. Fails with 0A000 if a user-defined one should be used.
    pub(crate) fn find_operator(
        &self,
        schema: Option<&str>,
        symbol: &str,
        given: &[Type],
        position: usize,
    ) -> Result<&'static Builtin> {
        let reject_user_operator = || match self.resolve_user_operator(schema, symbol, given, position)? {
            Some(_) => Err(with_position(
                SqlError::unsupported(format_args!("user-defined operator {symbol} here")),
                position,
            )),
            None => Ok(()),
        };
        // An operator on a domain hides that of its base type.
        if given.iter().any(|ty| ty.domain().is_some()) {
            reject_user_operator()?;
        }
        let candidates = self.builtin_operators(schema, symbol, given);
        // An unknown operand is first assumed to have the other one's type.
        if let [left, right] = given
            && (left.kind == TypeKind::Unknown) != (right.kind == TypeKind::Unknown)
        {
            let known = if left.kind == TypeKind::Unknown { right.kind } else { left.kind };
            let arrays = [known, TypeKind::AnyArray, TypeKind::AnyCompatibleArray];
            let kinds = if known.is_array() { &arrays[..] } else { &[known][..] };
            for kind in kinds {
                if let Some(found) = candidates.iter().find(|b| b.args == [*kind, *kind]) {
                    return Ok(found);
                }
            }
        }
        let signatures: Vec<Vec<TypeKind>> = candidates.iter().map(|b| b.args.to_vec()).collect();
        match select_candidate(&signatures, given, self.user_casts()) {
            // Compare `name` with other string types as `text`. A cast to `name` would truncate
            // them.
            Ok(Some(i))
                if candidates[i].args == [TypeKind::Name; 2]
                    && given.iter().any(|ty| matches!(ty.kind, TypeKind::Varchar | TypeKind::Bpchar)) =>
            {
                self.find_operator(schema, symbol, &[TypeKind::Text.into(); 2], position)
            }
            Ok(Some(i)) => Ok(candidates[i]),
            outcome => {
                if outcome.is_ok() {
                    reject_user_operator()?;
                }
                let types: Vec<String> = given.iter().map(|ty| self.format_type(*ty)).collect();
                let shown = match types.as_slice() {
                    [operand] => format!("{symbol} {operand}"),
                    [left, right] => format!("{left} {symbol} {right}"),
                    _ => unreachable!("operators have one or two operands"),
                };
                let kinds: Vec<TypeKind> = given.iter().map(|ty| ty.kind).collect();
                if outcome.is_ok() && unsupported::is_operator(symbol, &kinds) {
                    return Err(with_position(SqlError::unsupported(format!("operator {shown}")), position));
                }
                Err(with_position(
                    if outcome.is_err() {
                        SqlError::new(SqlState::AMBIGUOUS_FUNCTION, format!("operator is not unique: {shown}"))
                            .hint("Could not choose a best candidate operator. You might need to add explicit type casts.")
                    } else {
                        SqlError::new(SqlState::UNDEFINED_FUNCTION, format!("operator does not exist: {shown}"))
                            .hint(match types.len() {
                                1 => "No operator matches the given name and argument type. You might need to add an explicit type cast.",
                                _ => "No operator matches the given name and argument types. You might need to add explicit type casts.",
                            })
                    },
                    position,
                ))
            }
        }
    }

    /// Coerces the arguments and builds the call of a built-in function or operator.
    pub(crate) fn call_builtin(
        &mut self,
        builtin: &'static Builtin,
        operands: Vec<Expr>,
        position: usize,
    ) -> Result<Expr> {
        if builtin.is_internal() && !self.allows_internal {
            return Err(crate::plan::privileges::missing_privilege("function", builtin.name));
        }
        let (collation, given) = (self.input_collation(&operands)?, arg_types(&operands));
        let declared = expand_signature(builtin.args, builtin.variadic, operands.len())
            .expect("overload resolution checked the argument count");
        let element = infer_polymorphic(&declared, &given);
        if element.is_none() && declared.iter().any(|kind| is_polymorphic_range(*kind)) {
            let message = "could not determine polymorphic type because input has type unknown";
            return Err(with_position(SqlError::new(SqlState::DATATYPE_MISMATCH, message), position));
        }
        let mut args = Vec::with_capacity(operands.len());
        for (operand, declared) in operands.into_iter().zip(&declared) {
            if let Some(domain) = self.domain_at(builtin, args.len()) {
                args.push(self.implicit(operand, domain)?);
                continue;
            }
            let (to, is_unknown) =
                (resolve_polymorphic(*declared, element), operand.ty.kind == TypeKind::Unknown);
            let takes_any = matches!(to.kind, TypeKind::Any | TypeKind::AnyElement | TypeKind::AnyArray)
                || matches!(*declared, TypeKind::Any | TypeKind::AnyNonArray);
            // A function that accepts a NULL row can learn the fields only from its type.
            let takes_row =
                !builtin.strict && to.kind == TypeKind::Record && operand.ty.kind.repr() == Repr::Record;
            args.push(match is_unknown {
                false if takes_any || takes_row => operand,
                true if to.kind == TypeKind::Any
                    || *declared == TypeKind::Any && operand.value().is_some() =>
                {
                    operand
                }
                // A literal must satisfy a domain only if it can become part of the result.
                true if !builtin.result.is_polymorphic() => self.implicit(operand, to.base())?,
                _ => self.implicit(operand, to)?,
            });
        }
        if let ([TypeKind::Record, TypeKind::Record], [left, right]) = (builtin.args, args.as_slice()) {
            self.check_comparable_records(left, right)?;
        }
        let ty = result_type(builtin.result, element, position)?;
        let mut ty = self.domain_at(builtin, args.len()).unwrap_or(ty);
        if ty.kind == TypeKind::Numeric || !builtin.symbol.is_empty() {
            ty.modifier = -1;
        }
        let ty = self.out_parameter_record(builtin).unwrap_or(ty);
        let call = builtin_call(BuiltinRoutine::Scalar(builtin));
        Ok(Expr::new(Form::Call(call), args, ty.with_collation(collation)).at(position))
    }

    /// Returns the result type of a function that has several OUT parameters in PostgreSQL.
    fn out_parameter_record(&self, builtin: &Builtin) -> Option<Type> {
        if builtin.result != TypeKind::Record {
            return None;
        }
        let entry = bootstrap::FUNCTIONS.get(bootstrap::FUNCTIONS.find(builtin.name, builtin.args)?)?;
        let field = |(name, oid): (&str, _)| Some(Field::new(name, TypeKind::from_oid(oid)?.into()));
        let fields: Vec<Field> = entry.out_parameters().map(field).collect::<Option<_>>()?;
        (fields.len() > 1).then(|| self.settings.record_types.register(&fields))
    }
}

/// Returns true for `record` and `record[]`, whose modifier identifies the fields.
pub(crate) fn is_anonymous(ty: Type) -> bool {
    matches!(ty.kind, TypeKind::Record | TypeKind::RecordArray)
}

/// Returns the name of the extension that provides an operator in PostgreSQL.
pub(crate) fn extension_of(operator: &Builtin) -> Option<&'static str> {
    // These take `text`, and their functions are not among those that the extension lists.
    if operator.name.contains("similarity_") {
        return Some("pg_trgm");
    }
    let by_type = operator.args.iter().find_map(|kind| kind.extension());
    by_type.or_else(|| Extension::of_function(operator.name).map(|extension| extension.name))
}

/// Returns true if `text` is a date or time literal relative to the current time, such as `now` or
/// `today`.
fn is_relative_time(text: &str, kind: TypeKind) -> bool {
    let is_datetime = matches!(
        kind,
        TypeKind::Date | TypeKind::Timestamp | TypeKind::TimestampTz | TypeKind::Time | TypeKind::TimeTz
    );
    let words = ["now", "today", "tomorrow", "yesterday"];
    is_datetime
        && text
            .split(|c: char| !c.is_ascii_alphabetic())
            .any(|w| words.iter().any(|n| w.eq_ignore_ascii_case(n)))
}
