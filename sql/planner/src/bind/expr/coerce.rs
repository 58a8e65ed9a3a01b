//! Type coercion and overload resolution for functions and operators. Follows chapter 10 ("Type
//! Conversion") of the PostgreSQL manual.

use std::convert::identity;

use cairn_sql_catalog::unsupported;
use cairn_sql_expr::func::{
    Body, Builtin, CastMethod, NAMED_ROW, ROW, Volatility, cast, depends_on_result_type, length_coercion,
};
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Category, Datum, Repr, Type, TypeKind, modifier, parse_text};

use super::casts::UserCasts;
use super::polymorphic::{
    infer_polymorphic, is_polymorphic_match, is_polymorphic_range, is_wider, resolve_polymorphic, result_type,
};
use crate::bind::Binder;
use crate::bind::collation::with_collation;

/// Text position of an expression that does not appear in the statement.
pub const NO_POSITION: usize = usize::MAX;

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
pub(crate) fn arg_types(args: &[(Scalar, usize)]) -> Vec<Type> {
    args.iter().map(|(arg, _)| arg.ty().unmodified()).collect()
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
    let is_preferred = |ty: Type| ty.domain().is_none() && ty.kind.is_preferred();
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

    /// Casts `scalar` to the type `to`, and checks the constraints if that is a domain. Fails if no
    /// cast is allowed in `context`.
    pub(crate) fn coerce(
        &mut self,
        scalar: Scalar,
        to: Type,
        context: CastContext,
        position: usize,
    ) -> Result<Scalar> {
        match self.try_coerce(scalar, to, context, position)? {
            Ok(scalar) => Ok(scalar),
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

    /// Like [`Binder::coerce`], for an operand in a query. If the constraints of a domain call
    /// user-defined functions, they get a plan step.
    pub(crate) fn coerce_in_query(
        &mut self,
        scalar: Scalar,
        to: Type,
        context: CastContext,
        position: usize,
    ) -> Result<Scalar> {
        let value = self.coerce(scalar, to, context, position)?;
        if to.domain().is_some() { self.hoist_routine_calls(value, String::new()) } else { Ok(value) }
    }

    /// Like [`Binder::coerce`], but if there is no cast, returns the source type as the inner
    /// error.
    pub(crate) fn try_coerce(
        &mut self,
        scalar: Scalar,
        to: Type,
        context: CastContext,
        position: usize,
    ) -> Result<std::result::Result<Scalar, Type>> {
        // A cast keeps the collation of its operand.
        let (from, collation) = (scalar.ty(), scalar.ty().derivation());
        let converted = if to.domain().is_some() {
            self.coerce_to_domain(scalar, to, context, position)?
        } else if from.domain().is_some() && to.kind.category() != Category::Pseudo {
            if context == CastContext::Implicit {
                self.annotate_cast(position, from, to);
            }
            self.convert_type(scalar.with_domain(None), to, context, position)?.map_err(|_| from)
        } else {
            self.convert_type(scalar, to, context, position)?
        };
        Ok(converted.map(|value| with_collation(value, collation)))
    }

    fn convert_type(
        &mut self,
        scalar: Scalar,
        to: Type,
        context: CastContext,
        position: usize,
    ) -> Result<std::result::Result<Scalar, Type>> {
        let from = scalar.ty();
        let explicit = context == CastContext::Explicit;
        match scalar {
            Scalar::Const { value: Datum::Null, ty }
                if ty.kind == TypeKind::Unknown
                    || ty.kind == to.kind
                    || cast(ty.kind, to.kind).is_some_and(|cast| cast.context <= context) =>
            {
                if ty.kind == TypeKind::Unknown {
                    self.annotate_constant(position, &Datum::Null, to);
                }
                return Ok(Ok(Scalar::Const { value: Datum::Null, ty: to }));
            }
            Scalar::Const { value: Datum::Text(text), ty } if ty.kind == TypeKind::Unknown => {
                if to.kind == TypeKind::Unknown {
                    return Ok(Ok(Scalar::Const { value: Datum::Text(text), ty: to }));
                }
                let fail = |error| with_position(error, position);
                if self.annotations.is_none() && is_relative_time(&text, to.kind) {
                    // The value depends on when the plan runs, so parse it at run time. An
                    // expression that is being stored in the catalog uses the time of its
                    // definition instead.
                    let text = Scalar::constant(Datum::Text(text), TypeKind::Text);
                    return self.try_coerce(text, to, CastContext::Explicit, position);
                }
                // The interval's field restriction determines the unit of a bare number.
                let read = if to.kind == TypeKind::Interval { to } else { Type::new(to.kind) };
                let value = parse_text(&text, read, &self.settings.text).map_err(fail)?;
                let value = if to.modifier >= 0 {
                    modifier::coerce(value, to, explicit).map_err(fail)?
                } else {
                    value
                };
                self.annotate_constant(position, &value, to);
                return Ok(Ok(Scalar::Const { value, ty: to }));
            }
            Scalar::Array { items, .. } if from.kind != to.kind && to.kind.element().is_some() => {
                let element = to.element().expect("the target is an array type");
                let mut converted = Vec::with_capacity(items.len());
                for item in items {
                    // Nested arrays are subarrays and take the array type.
                    let element = if item.ty().kind.is_array() { to } else { element };
                    match self.try_coerce(item, element, context, position)? {
                        Ok(item) => converted.push(item),
                        Err(_) => return Ok(Err(from)),
                    }
                }
                if !explicit {
                    // Record the cast of the whole array, not that of its elements.
                    self.annotate_cast(position, from, to);
                }
                return Ok(Ok(Scalar::Array { items: converted, ty: to }));
            }
            Scalar::Call { function, mut args, position: written_at, .. }
                if (std::ptr::eq(function, &ROW) || std::ptr::eq(function, &NAMED_ROW))
                    && from.kind == TypeKind::Record
                    && to.kind.repr() == Repr::Record
                    && to.kind != TypeKind::Record =>
            {
                if std::ptr::eq(function, &NAMED_ROW) {
                    // The first argument of a whole-row value lists the field names.
                    args.remove(0);
                }
                return self.coerce_row(args, written_at, to, context, position).map(Ok);
            }
            Scalar::Param { index, ty } if ty.kind == TypeKind::Unknown => {
                let ty = Type::new(to.kind);
                let ty = match self.params[index] {
                    // An earlier use in the same expression has already determined the type.
                    Some(known) if known.kind != TypeKind::Unknown => known.base(),
                    _ => {
                        self.params[index] = Some(ty);
                        ty
                    }
                };
                let param = Scalar::Param { index, ty };
                if ty.kind != to.kind {
                    return self.try_coerce(param, to, context, position);
                }
                return Ok(Ok(self.apply_modifier(param, to, explicit, position)?));
            }
            _ => {}
        }
        if to.kind.category() == Category::Pseudo {
            return Ok(Ok(scalar));
        }
        if from.kind == to.kind {
            return Ok(Ok(self.apply_modifier(scalar, to, explicit, position)?));
        }
        if let Some(defined) = self.user_casts().find(from.kind, to.kind) {
            return match defined.context <= context {
                true => self.apply_user_cast(defined, scalar, to, explicit, position).map(Ok),
                false => Ok(Err(from)),
            };
        }
        let Some(cast) = cast(from.kind, to.kind).filter(|cast| cast.context <= context) else {
            return Ok(Err(from));
        };
        if !explicit {
            self.annotate_cast(position, from, to);
        }
        let plain = Type::new(to.kind);
        let keeps_type = matches!(&scalar, Scalar::Call { function, .. } if depends_on_result_type(function));
        let scalar = match cast.method {
            CastMethod::Relabel if keeps_type => Scalar::Coalesce { args: vec![scalar], ty: plain },
            CastMethod::Relabel => scalar.retyped(plain),
            CastMethod::Call(function) if function.args.len() == 2 => {
                let modifier = Scalar::constant(Datum::Int4(to.modifier), TypeKind::Int4);
                return Ok(Ok(self.build_call(function, vec![scalar, modifier], to, position)?));
            }
            CastMethod::Call(function) => self.build_call(function, vec![scalar], plain, position)?,
        };
        Ok(Ok(self.apply_modifier(scalar, to, explicit, position)?))
    }

    /// Applies the type modifier (length or precision) of `to` to a value that already has that
    /// type.
    pub(crate) fn apply_modifier(
        &mut self,
        scalar: Scalar,
        to: Type,
        explicit: bool,
        position: usize,
    ) -> Result<Scalar> {
        if to.modifier < 0 || scalar.ty() == to {
            return Ok(scalar);
        }
        let Some(function) = length_coercion(to.kind) else { return Ok(scalar.retyped(to)) };
        let args = vec![
            scalar,
            Scalar::constant(Datum::Int4(to.modifier), TypeKind::Int4),
            Scalar::constant(Datum::Bool(explicit), TypeKind::Bool),
        ];
        self.build_call(function, args, to, position)
    }

    /// Builds a call of a built-in function. Folds it to a constant if the function is immutable
    /// and all arguments are constants.
    pub(crate) fn build_call(
        &mut self,
        function: &'static Builtin,
        args: Vec<Scalar>,
        ty: Type,
        position: usize,
    ) -> Result<Scalar> {
        if function.is_internal() && self.view_stack.last().is_none_or(|view| view.sequence.is_none()) {
            return Err(crate::plan::privileges::missing_privilege("function", function.name));
        }
        if let Body::Async(_) = function.body {
            return Ok(self.bind_blocking_call(function, args, ty));
        }
        let constant = function.volatility == Volatility::Immutable
            && args.iter().all(|arg| matches!(arg, Scalar::Const { .. }));
        if constant {
            let (mut types, values): (Vec<Type>, Vec<Datum>) = args
                .iter()
                .map(|arg| match arg {
                    Scalar::Const { value, ty } => (*ty, value.clone()),
                    _ => unreachable!("all arguments are constants"),
                })
                .unzip();
            types.push(ty);
            let mut context = EvalContext::planning();
            context.text = self.settings.text.clone();
            // Defer errors to execution, because the call may never be evaluated.
            if let Ok(value) = function.call(&context, &types, &values) {
                return Ok(Scalar::Const { value, ty });
            }
        }
        self.check_chain_depth(position)?;
        Ok(Scalar::Call { function, args, ty, position })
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
        if items.iter().any(|(ty, _)| ty.kind == TypeKind::Unknown) {
            // An unknown literal must not be truncated to the length of the other values.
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

    /// Resolves an operator and builds its call. `operands` has one element for a prefix operator.
    pub(crate) fn bind_operator(
        &mut self,
        schema: Option<&str>,
        symbol: &str,
        operands: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        let given = arg_types(&operands);
        if let Some(defined) = self.resolve_user_operator(schema, symbol, &given, position)? {
            return self.call_user_operator(&defined, operands, position);
        }
        let builtin = self.find_operator(schema, symbol, &given, position)?;
        if let [_, (_, right)] = operands.as_slice() {
            self.annotate_uncast_operator(builtin, given[0].kind, position, *right);
        }
        self.call_builtin(builtin, operands, position)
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
        let candidates = self.builtin_operators(schema, symbol, given.len());
        // An unknown operand is first assumed to have the other one's type.
        if let [left, right] = given
            && (left.kind == TypeKind::Unknown) != (right.kind == TypeKind::Unknown)
        {
            let known = if left.kind == TypeKind::Unknown { right.kind } else { left.kind };
            let arrays = [known, TypeKind::AnyArray, TypeKind::AnyCompatibleArray];
            let kinds = if known.is_array() { &arrays[..] } else { &[known][..] };
            for kind in kinds {
                if let Some(found) = candidates.iter().find(|b| b.args == [*kind, *kind]) {
                    return Ok(self.annotate_operator(found, position));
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
            Ok(Some(i)) => Ok(self.annotate_operator(candidates[i], position)),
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
        operands: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        let collation = self.input_collation(&operands)?;
        let (args, ty) = self.coerce_arguments(builtin, operands, position)?;
        if let ([TypeKind::Record, TypeKind::Record], [left, right]) = (builtin.args, args.as_slice()) {
            self.check_comparable_records(left, right)?;
        }
        self.build_collated_call(builtin, args, ty, collation, position)
    }

    /// Coerces the arguments to a built-in's parameter types. Returns them with the result type.
    pub(crate) fn coerce_arguments(
        &mut self,
        builtin: &'static Builtin,
        operands: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<(Vec<Scalar>, Type)> {
        let given = arg_types(&operands);
        let declared = expand_signature(builtin.args, builtin.variadic, operands.len())
            .expect("overload resolution checked the argument count");
        let element = infer_polymorphic(&declared, &given);
        if element.is_none() && declared.iter().any(|kind| is_polymorphic_range(*kind)) {
            let message = "could not determine polymorphic type because input has type unknown";
            return Err(with_position(SqlError::new(SqlState::DATATYPE_MISMATCH, message), position));
        }
        let mut args = Vec::with_capacity(operands.len());
        for ((operand, at), to) in operands.into_iter().zip(&declared) {
            let to = resolve_polymorphic(*to, element);
            // `"any"` accepts the argument's own type. An unknown literal still goes through
            // coercion.
            let is_unknown = operand.ty().kind == TypeKind::Unknown;
            let to = match to.kind {
                TypeKind::Any => operand.ty(),
                TypeKind::AnyElement | TypeKind::AnyArray if !is_unknown => operand.ty(),
                // A literal must satisfy a domain only if it can become part of the result.
                _ if is_unknown && !builtin.result.is_polymorphic() => to.base(),
                _ => to,
            };
            let any = [TypeKind::Any, TypeKind::AnyNonArray];
            let keep = param_is_one_of(builtin, args.len(), &any) && !is_unknown;
            // A function that accepts a NULL row can learn the fields only from its type.
            let keep = keep
                || !builtin.strict && to.kind == TypeKind::Record && operand.ty().kind.repr() == Repr::Record;
            let operand =
                if keep { operand } else { self.coerce_in_query(operand, to, CastContext::Implicit, at)? };
            if !keep && param_is_one_of(builtin, args.len(), &[TypeKind::Any]) {
                self.annotate_untyped(at);
            }
            args.push(operand);
        }
        let mut ty = result_type(builtin.result, element, position)?;
        if ty.kind == TypeKind::Numeric || !builtin.symbol.is_empty() {
            ty.modifier = -1;
        }
        Ok((args, ty))
    }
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

/// Returns true if parameter `n` is declared with one of `kinds`.
fn param_is_one_of(builtin: &Builtin, n: usize, kinds: &[TypeKind]) -> bool {
    let last = builtin.args.len().saturating_sub(1);
    builtin.args.get(n.min(last)).is_some_and(|kind| kinds.contains(kind))
}
