//! Expressions as SQL text, as PostgreSQL's `pg_get_expr` and EXPLAIN print them.
//!
//! The text of an expression without columns reads back as the same expression.

use crate::expr::Scalar;
use crate::func::{
    BELONGS, Builtin, CastMethod, FIELD, NAMED_ROW, PLACE, ROW, ROW_IS_NOT_NULL, ROW_IS_NULL, cast,
    length_coercion,
};
use crate::types::keyword::quote_identifier;
use crate::types::name::{by_oid, routine_by_oid};
use crate::types::{Category, Datum, TextContext, Type, TypeKind, text_of};

/// The text of an expression; `column` names columns.
pub fn deparse(scalar: &Scalar, column: &dyn Fn(usize) -> String) -> String {
    deparse_typed(scalar, &|position, _| column(position))
}

/// The same; `column` is also told as what type the column is taken.
pub fn deparse_typed(scalar: &Scalar, column: &dyn Fn(usize, Type) -> String) -> String {
    Printer { column, locals: &[] }.text(scalar)
}

#[derive(Clone, Copy)]
struct Printer<'a> {
    column: &'a dyn Fn(usize, Type) -> String,
    /// Texts of the values of the innermost `Let`.
    locals: &'a [String],
}

impl Printer<'_> {
    fn text(self, scalar: &Scalar) -> String {
        let text = self.plain(scalar);
        // Another type of the same representation is given without a call, yet it may decide what the
        // functions above are.
        let natural = match scalar {
            Scalar::Call { function, ty, .. } if !is_cast(scalar) => Some((function.result, *ty)),
            Scalar::Case { whens, ty, .. } => whens.first().map(|(_, result)| (result.ty().kind, *ty)),
            Scalar::Coalesce { args, ty } | Scalar::Extreme { args, ty, .. } => {
                args.first().map(|arg| (arg.ty().kind, *ty))
            }
            _ => None,
        };
        match natural {
            Some((kind, ty)) if kind != ty.kind && kind.category() != Category::Pseudo => {
                format!("({text})::{ty}")
            }
            _ => text,
        }
    }

    fn list(self, items: &[Scalar]) -> String {
        items.iter().map(|i| self.text(i)).collect::<Vec<_>>().join(", ")
    }

    fn plain(self, scalar: &Scalar) -> String {
        match scalar {
            Scalar::Const { value, ty } => constant(value, *ty),
            Scalar::Column { index, ty } => (self.column)(*index, *ty),
            Scalar::Param { index, .. } => format!("${}", index + 1),
            Scalar::Outer { slot, .. } => format!("$outer{slot}"),
            Scalar::Local { index, .. } => {
                self.locals.get(*index).cloned().unwrap_or_else(|| format!("$local{index}"))
            }
            Scalar::Subquery { index, left: None, .. } => format!("(SubPlan {})", index + 1),
            Scalar::Subquery { index, left: Some(left), .. } => {
                format!("({} IN (SubPlan {}))", self.text(left), index + 1)
            }
            Scalar::Call { function, args, ty, .. } => self.call(function, args, *ty),
            Scalar::Routine { called, args, .. } => {
                let cast = |arg: &Scalar| {
                    let text = self.text(arg);
                    // So that it is this function that is found again.
                    match arg {
                        Scalar::Const { .. } | Scalar::Column { .. } => text,
                        _ => format!("({text})::{}", arg.ty()),
                    }
                };
                let args: Vec<String> = args.iter().map(cast).collect();
                format!("{}({})", routine_by_oid(called.desc.id()), args.join(", "))
            }
            Scalar::And(items) | Scalar::Or(items) => {
                let word = if matches!(scalar, Scalar::And(_)) { " AND " } else { " OR " };
                let parts: Vec<String> = items.iter().map(|i| self.text(i)).collect();
                format!("({})", parts.join(word))
            }
            Scalar::Not(inner) => match &**inner {
                Scalar::IsNull(operand) => format!("({} IS NOT NULL)", self.text(operand)),
                other => format!("(NOT {})", self.text(other)),
            },
            Scalar::IsNull(operand) => format!("({} IS NULL)", self.text(operand)),
            Scalar::Case { whens, otherwise, .. } => {
                let whens = whens.iter().map(|(condition, result)| (self.text(condition), result));
                self.case("CASE".into(), whens, otherwise.as_deref())
            }
            Scalar::Coalesce { args, .. } => format!("COALESCE({})", self.list(args)),
            Scalar::Extreme { greatest, args, .. } => {
                format!("{}({})", if *greatest { "GREATEST" } else { "LEAST" }, self.list(args))
            }
            Scalar::InList { left, items, .. } => {
                format!("({} = ANY ({}))", self.text(left), list_of(items, &|i| self.text(i)))
            }
            Scalar::AnyArray { left, operator, array, all } => format!(
                "({} {} {} ({}))",
                self.text(left),
                operator.symbol,
                if *all { "ALL" } else { "ANY" },
                self.text(array)
            ),
            Scalar::Array { items, ty } => {
                if items.is_empty() {
                    format!("ARRAY[]::{ty}")
                } else {
                    format!("ARRAY[{}]", self.list(items))
                }
            }
            Scalar::Let { values, body } => {
                let locals: Vec<String> = values.iter().map(|v| self.text(v)).collect();
                let inner = Printer { column: self.column, locals: &locals };
                // PostgreSQL repeats what a construct has once, where that makes no difference.
                inner.construct(body, values.iter().any(Scalar::is_volatile))
            }
        }
    }

    fn case<'s>(
        self,
        mut out: String,
        whens: impl Iterator<Item = (String, &'s Scalar)>,
        otherwise: Option<&Scalar>,
    ) -> String {
        for (condition, result) in whens {
            out += &format!(" WHEN {condition} THEN {}", self.text(result));
        }
        if let Some(otherwise) = otherwise {
            out += &format!(" ELSE {}", self.text(otherwise));
        }
        out + " END"
    }

    /// The body of a `Let` as the construct that it was made from.
    fn construct(self, body: &Scalar, volatile: bool) -> String {
        // The other side of a comparison with the value.
        let compared = |s: &Scalar, symbol: &str| match s {
            Scalar::Call { function, args, .. } if function.symbol == symbol => match args.as_slice() {
                [left, right] if is_local(left) => Some(self.text(right)),
                _ => None,
            },
            _ => None,
        };
        match body {
            Scalar::Case { whens, otherwise, .. } => {
                let items: Option<Vec<String>> = whens.iter().map(|(c, _)| compared(c, "=")).collect();
                match (items, whens.as_slice(), otherwise.as_deref()) {
                    (Some(items), [(_, Scalar::Const { value: Datum::Null, .. })], Some(other))
                        if is_local(other) =>
                    {
                        format!("NULLIF({}, {})", self.locals[0], items[0])
                    }
                    (Some(items), _, _) => {
                        let whens = items.into_iter().zip(whens.iter().map(|(_, result)| result));
                        self.case(format!("CASE {}", self.locals[0]), whens, otherwise.as_deref())
                    }
                    _ => self.text(body),
                }
            }
            Scalar::And(items) if volatile => match items.as_slice() {
                [low, high] => match (compared(low, ">="), compared(high, "<=")) {
                    (Some(low), Some(high)) => format!("({} BETWEEN {low} AND {high})", self.locals[0]),
                    _ => self.text(body),
                },
                _ => self.text(body),
            },
            _ => self.text(body),
        }
    }

    fn call(self, function: &'static Builtin, args: &[Scalar], ty: Type) -> String {
        match args {
            [array, index] if function.symbol == "[]" => {
                return format!("({})[{}]", self.text(array), self.text(index));
            }
            [left, right] if !function.symbol.is_empty() => {
                return format!("({} {} {})", self.text(left), function.symbol, self.text(right));
            }
            [operand] if !function.symbol.is_empty() => {
                return format!("({} {})", function.symbol, self.text(operand));
            }
            [operand, _, Scalar::Const { value: Datum::Text(name), .. }]
                if std::ptr::eq(function, &FIELD) =>
            {
                return format!("({}).{}", self.text(operand), quote_identifier(name));
            }
            [value, Scalar::Const { value: Datum::Oid(domain), .. }, ..]
                if std::ptr::eq(function, &BELONGS) =>
            {
                return format!("{}::{}", parenthesized(value, self.text(value)), by_oid(*domain));
            }
            _ if std::ptr::eq(function, &PLACE) => return PLACE.name.to_owned(),
            [value] if std::ptr::eq(function, &ROW_IS_NULL) => {
                return format!("({} IS NULL)", self.text(value));
            }
            [value] if std::ptr::eq(function, &ROW_IS_NOT_NULL) => {
                return format!("({} IS NOT NULL)", self.text(value));
            }
            _ if [&ROW, &NAMED_ROW].iter().any(|row| std::ptr::eq(function, *row)) => {
                let values = if std::ptr::eq(function, &ROW) { args } else { &args[1..] };
                let cast = if ty.kind == TypeKind::Record { String::new() } else { format!("::{ty}") };
                return format!("ROW({}){cast}", self.list(values));
            }
            [operand, ..] if casts(function, args, ty) => {
                return format!("{}::{ty}", parenthesized(operand, self.text(operand)));
            }
            [field, from] if function.name == "extract" => {
                let field = match field {
                    Scalar::Const { value: Datum::Text(name), .. }
                        if name.bytes().all(|b| b.is_ascii_lowercase()) && !name.is_empty() =>
                    {
                        name.to_string()
                    }
                    other => constant_text(other).unwrap_or_else(|| self.text(other)),
                };
                return format!("EXTRACT({field} FROM {})", self.text(from));
            }
            [] if VALUES.contains(&function.name) => return function.name.to_ascii_uppercase(),
            [precision] if VALUES.contains(&function.name) => {
                return format!("{}({})", function.name.to_ascii_uppercase(), self.text(precision));
            }
            _ => {}
        }
        format!("{}({})", quote_identifier(function.name), self.list(args))
    }
}

/// Functions that are written without parentheses.
pub const VALUES: &[&str] = &[
    "current_catalog",
    "current_date",
    "current_role",
    "current_time",
    "current_timestamp",
    "current_user",
    "localtime",
    "localtimestamp",
    "session_user",
    "user",
];

/// Whether a call is what `::type` means.
fn casts(function: &'static Builtin, args: &[Scalar], ty: Type) -> bool {
    match args {
        [operand] => {
            let method = cast(operand.ty().kind, ty.kind).map(|c| c.method);
            matches!(method, Some(CastMethod::Call(b)) if std::ptr::eq(b, function))
        }
        [_, Scalar::Const { value: Datum::Int4(_), .. }, _] => {
            length_coercion(ty.kind).is_some_and(|b| std::ptr::eq(b, function))
        }
        _ => false,
    }
}

fn is_cast(scalar: &Scalar) -> bool {
    matches!(scalar, Scalar::Call { function, args, ty, .. } if casts(function, args, *ty))
}

/// The first value of the `Let` around, perhaps converted.
fn is_local(scalar: &Scalar) -> bool {
    match scalar {
        Scalar::Local { index, .. } => *index == 0,
        Scalar::Call { args, .. } if is_cast(scalar) => is_local(&args[0]),
        _ => false,
    }
}

/// A constant text as a literal without a type.
fn constant_text(scalar: &Scalar) -> Option<String> {
    match scalar {
        Scalar::Const { value: Datum::Text(text), .. } => Some(crate::func::quote_literal(text)),
        _ => None,
    }
}

/// The items of an IN as an array: a constant where all are constants.
pub fn list_of(items: &[Scalar], text: &dyn Fn(&Scalar) -> String) -> String {
    let value = |item: &Scalar| match item {
        Scalar::Const { value, .. } => Some(value.clone()),
        _ => None,
    };
    let element = items.first().map_or(TypeKind::Text, |item| item.ty().kind);
    match (items.iter().map(value).collect::<Option<Vec<_>>>(), element.array()) {
        (Some(values), Some(array)) => constant(&Datum::array(element, values), Type::new(array)),
        _ => format!("ARRAY[{}]", items.iter().map(text).collect::<Vec<_>>().join(", ")),
    }
}

fn constant(value: &Datum, ty: Type) -> String {
    let text = text_of(value, ty, &TextContext::default());
    let Some(text) = text else { return format!("NULL::{ty}") };
    match (value, ty.kind) {
        (Datum::Bool(value), _) => value.to_string(),
        (Datum::Int4(v), TypeKind::Int4) if *v >= 0 => text.to_string(),
        (Datum::Numeric(_), TypeKind::Numeric)
            if ty.modifier < 0 && text.starts_with(|c: char| c.is_ascii_digit()) && text.contains('.') =>
        {
            text.to_string()
        }
        _ => format!("{}::{ty}", crate::func::quote_literal(&text)),
    }
}

fn parenthesized(operand: &Scalar, text: String) -> String {
    match operand {
        Scalar::Column { .. } | Scalar::Call { .. } if !text.starts_with('(') => format!("({text})"),
        Scalar::Case { .. } | Scalar::Let { .. } => format!("({text})"),
        _ => text,
    }
}
