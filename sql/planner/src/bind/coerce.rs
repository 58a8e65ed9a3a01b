//! Type conversion and overload resolution, by the rules of PostgreSQL's chapter 10.

use super::Binder;
use super::casts::Casts;
use super::open::{concrete, element_of, is_over_ranges, is_wider, polymorphic_ok, result_type};
use crate::ast::CastContext;
use crate::catalog::absent;
use crate::error::{Result, SqlError, SqlState};
use crate::expr::{EvalContext, Scalar};
use crate::func::{
    Body, Builtin, CastMethod, NAMED_ROW, ROW, Volatility, cast, goes_by_result, length_coercion,
    lookup_operator,
};
use crate::types::{Category, Datum, Repr, Type, TypeKind, modifier, parse_text};

/// No position in the text.
pub const NOWHERE: usize = usize::MAX;

pub(super) fn at(error: SqlError, position: usize) -> SqlError {
    if position == NOWHERE { error } else { error.at(position) }
}

/// A signature's argument types for `count` arguments: a variadic last one repeats.
pub fn signature(args: &'static [TypeKind], variadic: bool, count: usize) -> Option<Vec<TypeKind>> {
    if variadic && count >= args.len() && !args.is_empty() {
        let last = args[args.len() - 1];
        let last = last.element().filter(|_| last != TypeKind::AnyArray).unwrap_or(last);
        let mut all = args[..args.len() - 1].to_vec();
        all.resize(count, last);
        return Some(all);
    }
    (args.len() == count).then(|| args.to_vec())
}

/// Whether `from` converts to `to` without being told.
pub(super) fn converts(from: TypeKind, to: TypeKind, casts: Casts<'_>) -> bool {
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

/// The best of several signatures for arguments of the given types: its number, if there is one.
/// `Err(())`: several are equally good.
pub fn choose(
    candidates: &[Vec<TypeKind>],
    given: &[TypeKind],
    casts: Casts<'_>,
) -> std::result::Result<Option<usize>, ()> {
    let exact = |c: &[TypeKind]| c.iter().zip(given).filter(|(c, g)| c == g).count();
    if let Some(i) = candidates.iter().position(|c| exact(c) == given.len()) {
        return Ok(Some(i));
    }
    let mut left: Vec<usize> = (0..candidates.len())
        .filter(|&i| candidates[i].iter().zip(given).all(|(to, from)| converts(*from, *to, casts)))
        .filter(|&i| polymorphic_ok(&candidates[i], given, casts))
        .collect();
    if left.len() <= 1 {
        return Ok(left.pop());
    }
    // Without its extension PostgreSQL would not take an unknown literal for one of an extension's types.
    if !given.iter().any(|kind| kind.is_extension()) {
        let is_own = |i: &usize| !candidates[*i].iter().any(|kind| kind.is_extension());
        if left.iter().any(is_own) {
            left.retain(is_own);
        }
    }
    let keep_best = |left: &mut Vec<usize>, score: &dyn Fn(&[TypeKind]) -> usize| {
        let best = left.iter().map(|&i| score(&candidates[i])).max().unwrap_or(0);
        left.retain(|&i| score(&candidates[i]) == best);
    };
    keep_best(&mut left, &exact);
    keep_best(&mut left, &|c| {
        c.iter()
            .zip(given)
            .filter(|(c, g)| c == g || c.is_preferred() && g.category() == c.category())
            .count()
    });
    if left.len() == 1 {
        return Ok(left.pop());
    }
    // Unknown literals: strings where any candidate takes one, else the one category that all take; where there is none for
    // one of them, nothing is known of the others.
    let category = |n: usize| {
        let categories: Vec<Category> = left.iter().map(|&i| candidates[i][n].category()).collect();
        let is_one = categories.iter().all(|category| *category == categories[0]);
        let is_string = categories.contains(&Category::String);
        let category = if is_string { Category::String } else { categories[0] };
        let fits = |i: &usize| candidates[*i][n].category() == category;
        let is_preferred = left.iter().any(|i| fits(i) && candidates[*i][n].is_preferred());
        (is_one || is_string).then_some((n, category, is_preferred))
    };
    let unknown = (0..given.len()).filter(|n| given[*n] == TypeKind::Unknown);
    if let Some(categories) = unknown.map(category).collect::<Option<Vec<_>>>() {
        let fits = |i: &usize| {
            categories.iter().all(|(n, category, is_preferred)| {
                let kind = candidates[*i][*n];
                kind.category() == *category && (!is_preferred || kind.is_preferred())
            })
        };
        if left.iter().any(fits) {
            left.retain(fits);
        }
    }
    if left.len() == 1 {
        return Ok(left.pop());
    }
    // All known arguments of one type: the unknown ones are assumed to be of it.
    let mut known = given.iter().copied().filter(|k| *k != TypeKind::Unknown);
    if given.contains(&TypeKind::Unknown)
        && let Some(first) = known.next()
        && known.all(|k| k == first)
    {
        let alike = vec![first; given.len()];
        let fits = |i: &usize| {
            candidates[*i].iter().all(|c| converts(first, *c, casts))
                && polymorphic_ok(&candidates[*i], &alike, casts)
        };
        let fitting: Vec<usize> = left.iter().copied().filter(fits).collect();
        if let [one] = fitting[..] {
            return Ok(Some(one));
        }
        if let Some(&i) = left.iter().find(|&&i| candidates[i].iter().all(|c| *c == first)) {
            return Ok(Some(i));
        }
    }
    if left.is_empty() { Ok(None) } else { Err(()) }
}

impl Binder<'_> {
    /// A type's name for messages.
    pub(super) fn shown(&self, ty: impl Into<Type>) -> String {
        self.settings.text.type_name(ty)
    }

    /// Converts to a type where `context` allows it.
    pub(super) fn coerce(
        &mut self,
        scalar: Scalar,
        to: Type,
        context: CastContext,
        position: usize,
    ) -> Result<Scalar> {
        match self.try_coerce(scalar, to, context, position)? {
            Ok(scalar) => Ok(scalar),
            Err(from) if absent::is_cast(from.kind, to.kind) => {
                let what = format!("a cast from {} to {}", self.shown(from.kind), self.shown(to.kind));
                Err(at(SqlError::unsupported(what), position))
            }
            Err(from) => {
                let verb = if context == CastContext::Explicit || from.kind == TypeKind::Record {
                    "cast"
                } else {
                    "convert"
                };
                let message = format!("cannot {verb} type {} to {}", self.shown(from.kind), self.shown(to));
                Err(at(SqlError::new(SqlState::CANNOT_COERCE, message), position))
            }
        }
    }

    /// Likewise; the inner error is the type that does not convert.
    pub(super) fn try_coerce(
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
                    self.note_constant(position, &Datum::Null, to);
                }
                return Ok(Ok(Scalar::Const { value: Datum::Null, ty: to }));
            }
            Scalar::Const { value: Datum::Text(text), ty } if ty.kind == TypeKind::Unknown => {
                if to.kind == TypeKind::Unknown {
                    return Ok(Ok(Scalar::Const { value: Datum::Text(text), ty: to }));
                }
                let fail = |error| at(error, position);
                if self.notes.is_none() && is_moving(&text, to.kind) {
                    // Its meaning depends on when the plan runs. What the catalog keeps means the moment that it is made.
                    let text = Scalar::constant(Datum::Text(text), TypeKind::Text);
                    return self.try_coerce(text, to, CastContext::Explicit, position);
                }
                // What a bare number in an interval counts is up to the type's fields.
                let read = if to.kind == TypeKind::Interval { to } else { Type::new(to.kind) };
                let value = parse_text(&text, read, &self.settings.text).map_err(fail)?;
                let value = if to.modifier >= 0 {
                    modifier::coerce(value, to, explicit).map_err(fail)?
                } else {
                    value
                };
                self.note_constant(position, &value, to);
                return Ok(Ok(Scalar::Const { value, ty: to }));
            }
            Scalar::Array { items, .. } if from.kind != to.kind && to.kind.element().is_some() => {
                let element = Type { kind: to.kind.element().expect("it has one"), modifier: to.modifier };
                let mut converted = Vec::with_capacity(items.len());
                for item in items {
                    // Arrays in it are its parts.
                    let element = if item.ty().kind.is_array() { to } else { element };
                    match self.try_coerce(item, element, context, position)? {
                        Ok(item) => converted.push(item),
                        Err(_) => return Ok(Err(from)),
                    }
                }
                if !explicit {
                    // Not as what its elements are.
                    self.note_cast(position, from, to);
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
                return self.row_as(args, written_at, to, context, position).map(Ok);
            }
            Scalar::Param { index, ty } if ty.kind == TypeKind::Unknown => {
                let ty = Type::new(to.kind);
                let ty = match self.params[index] {
                    // A second use in the same expression: the first one decided.
                    Some(known) if known.kind != TypeKind::Unknown => known,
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
        if let Some(defined) = self.casts().find(from.kind, to.kind) {
            return match defined.context <= context {
                true => self.by_cast(defined, scalar, to, explicit, position).map(Ok),
                false => Ok(Err(from)),
            };
        }
        let Some(cast) = cast(from.kind, to.kind).filter(|cast| cast.context <= context) else {
            return Ok(Err(from));
        };
        if !explicit {
            self.note_cast(position, from, to);
        }
        let plain = Type::new(to.kind);
        let keeps_type = matches!(&scalar, Scalar::Call { function, .. } if goes_by_result(function));
        let scalar = match cast.method {
            CastMethod::Relabel if keeps_type => Scalar::Coalesce { args: vec![scalar], ty: plain },
            CastMethod::Relabel => scalar.retyped(plain),
            CastMethod::Call(function) if function.args.len() == 2 => {
                let modifier = Scalar::constant(Datum::Int4(to.modifier), TypeKind::Int4);
                return Ok(Ok(self.call(function, vec![scalar, modifier], to, position)?));
            }
            CastMethod::Call(function) => self.call(function, vec![scalar], plain, position)?,
        };
        Ok(Ok(self.apply_modifier(scalar, to, explicit, position)?))
    }

    /// Brings a value of the right type to its length or precision.
    pub(super) fn apply_modifier(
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
        self.call(function, args, to, position)
    }

    /// A call, folded when it is immutable and its arguments are constants.
    pub(super) fn call(
        &mut self,
        function: &'static Builtin,
        args: Vec<Scalar>,
        ty: Type,
        position: usize,
    ) -> Result<Scalar> {
        if function.is_internal() && self.within.last().is_none_or(|view| view.sequence.is_none()) {
            return Err(crate::plan::needs::no_right("function", function.name));
        }
        if let Body::Waits(_) = function.body {
            return Ok(self.waiting_call(function, args, ty));
        }
        let constant = function.volatility == Volatility::Immutable
            && args.iter().all(|arg| matches!(arg, Scalar::Const { .. }));
        if constant {
            let (mut types, values): (Vec<Type>, Vec<Datum>) = args
                .iter()
                .map(|arg| match arg {
                    Scalar::Const { value, ty } => (*ty, value.clone()),
                    _ => unreachable!("all are constants"),
                })
                .unzip();
            types.push(ty);
            let mut context = EvalContext::planning();
            context.text = self.settings.text.clone();
            // An error is left to the execution: the call may never be reached.
            if let Ok(value) = function.call(&context, &types, &values) {
                return Ok(Scalar::Const { value, ty });
            }
        }
        self.depth_of_call(position)?;
        Ok(Scalar::Call { function, args, ty, position })
    }

    /// The type that several expressions are brought to (UNION, CASE, VALUES and so on).
    pub(super) fn common_type(&self, items: &[(Type, usize)], construct: &str) -> Result<Type> {
        let mut known = items.iter().filter(|(ty, _)| ty.kind != TypeKind::Unknown);
        let Some(&(first, _)) = known.next() else { return Ok(Type::new(TypeKind::Text)) };
        let mut best = first;
        if items.iter().any(|(ty, _)| ty.kind == TypeKind::Unknown) {
            // A constant keeps its length.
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
                return Err(at(
                    SqlError::new(
                        SqlState::DATATYPE_MISMATCH,
                        format!(
                            "{construct} types {} and {} cannot be matched",
                            self.shown(best.kind),
                            self.shown(ty.kind)
                        ),
                    ),
                    position,
                ));
            }
            if is_wider(ty.kind, best.kind, self.casts()) {
                best = Type::new(ty.kind);
            } else {
                best.modifier = -1;
            }
        }
        Ok(best)
    }

    /// An operator's call: `operands` has one element for a prefix operator.
    pub(super) fn operator(
        &mut self,
        schema: Option<&str>,
        symbol: &str,
        operands: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        let given: Vec<TypeKind> = operands.iter().map(|(s, _)| s.ty().kind).collect();
        if let Some(defined) = self.defined_operator(schema, symbol, &given, position)? {
            return self.call_operator(&defined, operands, position);
        }
        let builtin = self.find_operator(schema, symbol, &given, position)?;
        self.apply(builtin, operands, position)
    }

    /// Resolves an operator.
    pub(super) fn find_operator(
        &self,
        schema: Option<&str>,
        symbol: &str,
        given: &[TypeKind],
        position: usize,
    ) -> Result<&'static Builtin> {
        let candidates: Vec<&'static Builtin> = if schema.is_none_or(|s| s == "pg_catalog") {
            lookup_operator(symbol).iter().copied().filter(|b| b.args.len() == given.len()).collect()
        } else {
            Vec::new()
        };
        // An unknown operand is first assumed to have the other one's type.
        if let [left, right] = given
            && (*left == TypeKind::Unknown) != (*right == TypeKind::Unknown)
        {
            let known = if *left == TypeKind::Unknown { *right } else { *left };
            let arrays = [known, TypeKind::AnyArray, TypeKind::AnyCompatibleArray];
            let kinds = if known.is_array() { &arrays[..] } else { &[known][..] };
            for kind in kinds {
                if let Some(found) = candidates.iter().find(|b| b.args == [*kind, *kind]) {
                    return Ok(found);
                }
            }
        }
        let signatures: Vec<Vec<TypeKind>> = candidates.iter().map(|b| b.args.to_vec()).collect();
        match choose(&signatures, given, self.casts()) {
            // Other strings are compared with a name as texts: as names they would be cut.
            Ok(Some(i))
                if candidates[i].args == [TypeKind::Name; 2]
                    && given.iter().any(|kind| matches!(*kind, TypeKind::Varchar | TypeKind::Bpchar)) =>
            {
                self.find_operator(schema, symbol, &[TypeKind::Text; 2], position)
            }
            Ok(Some(i)) => Ok(candidates[i]),
            Ok(None) if self.defined_operator(schema, symbol, given, position)?.is_some() => {
                Err(at(SqlError::unsupported(format_args!("the user's operator {symbol} here")), position))
            }
            outcome => {
                let types: Vec<String> = given.iter().map(|k| self.shown(*k)).collect();
                let shown = match types.as_slice() {
                    [operand] => format!("{symbol} {operand}"),
                    [left, right] => format!("{left} {symbol} {right}"),
                    _ => unreachable!("operators have one or two operands"),
                };
                if outcome.is_ok() && absent::is_operator(symbol, given) {
                    return Err(at(SqlError::unsupported(format!("operator {shown}")), position));
                }
                Err(at(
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

    /// Calls a builtin with its arguments converted.
    pub(super) fn apply(
        &mut self,
        builtin: &'static Builtin,
        operands: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        let (args, ty) = self.converted(builtin, operands, position)?;
        if let ([TypeKind::Record, TypeKind::Record], [left, right]) = (builtin.args, args.as_slice()) {
            self.check_alike(left, right)?;
        }
        self.call(builtin, args, ty, position)
    }

    /// Arguments converted to what a builtin takes, and the type of its result.
    pub(super) fn converted(
        &mut self,
        builtin: &'static Builtin,
        operands: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<(Vec<Scalar>, Type)> {
        let given: Vec<TypeKind> = operands.iter().map(|(s, _)| s.ty().kind).collect();
        let declared =
            signature(builtin.args, builtin.variadic, operands.len()).expect("the signature was chosen");
        let element = element_of(&declared, &given);
        if element.is_none() && declared.iter().any(|kind| is_over_ranges(*kind)) {
            let message = "could not determine polymorphic type because input has type unknown";
            return Err(at(SqlError::new(SqlState::DATATYPE_MISMATCH, message), position));
        }
        let mut args = Vec::with_capacity(operands.len());
        for ((operand, at), to) in operands.into_iter().zip(&declared) {
            let to = concrete(*to, element);
            // `"any"` takes what comes, but no unknown.
            let to = if matches!(to, TypeKind::Any)
                || operand.ty().kind != TypeKind::Unknown
                    && matches!(to, TypeKind::AnyElement | TypeKind::AnyArray)
            {
                operand.ty()
            } else {
                Type::new(to)
            };
            let any = [TypeKind::Any, TypeKind::AnyNonArray];
            let keep = takes(builtin, args.len(), &any) && operand.ty().kind != TypeKind::Unknown;
            // A function that accepts a NULL row can learn the fields only from its type.
            let keep = keep
                || !builtin.strict && to.kind == TypeKind::Record && operand.ty().kind.repr() == Repr::Record;
            let operand = if keep { operand } else { self.coerce(operand, to, CastContext::Implicit, at)? };
            if !keep && takes(builtin, args.len(), &[TypeKind::Any]) {
                self.note_without_type(at);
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

/// Whether a text stands for a moment relative to now.
fn is_moving(text: &str, kind: TypeKind) -> bool {
    let dated = matches!(
        kind,
        TypeKind::Date | TypeKind::Timestamp | TypeKind::TimestampTz | TypeKind::Time | TypeKind::TimeTz
    );
    let words = ["now", "today", "tomorrow", "yesterday"];
    dated
        && text
            .split(|c: char| !c.is_ascii_alphabetic())
            .any(|w| words.iter().any(|n| w.eq_ignore_ascii_case(n)))
}

/// Whether a function's argument is declared as one of these.
fn takes(builtin: &Builtin, n: usize, kinds: &[TypeKind]) -> bool {
    let last = builtin.args.len().saturating_sub(1);
    builtin.args.get(n.min(last)).is_some_and(|kind| kinds.contains(kind))
}
