//! Formats bound expressions as SQL text, in the style of PostgreSQL's `pg_get_expr` and EXPLAIN.
//!
//! The text of an expression without columns parses back to the same expression.

use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::name::{routine_by_oid, type_by_oid};
use cairn_sql_types::{Category, Datum, TextContext, Type, TypeKind, text_of};

use crate::Scalar;
use crate::func::collation::{COLLATE, COLLATE_FIELDS};
use crate::func::{
    Builtin, CastMethod, DOMAIN_CHECK, FIELD_SELECT, NAMED_ROW, ROW, ROW_IS_NOT_NULL, ROW_IS_NULL, cast,
    length_coercion,
};

/// Formats an expression. `column` returns the name of a column by position.
pub fn deparse(scalar: &Scalar, column: &dyn Fn(usize) -> String) -> String {
    deparse_typed(scalar, &|position, _| column(position))
}

/// Like [`deparse`], but `column` also receives the type with which the column is referenced.
pub fn deparse_typed(scalar: &Scalar, column: &dyn Fn(usize, Type) -> String) -> String {
    ScalarPrinter { column, locals: &[] }.text(scalar)
}

#[derive(Clone, Copy)]
struct ScalarPrinter<'a> {
    column: &'a dyn Fn(usize, Type) -> String,
    /// Texts of the values of the innermost `Let`.
    locals: &'a [String],
}

impl ScalarPrinter<'_> {
    fn text(self, scalar: &Scalar) -> String {
        let text = self.plain(scalar);
        // A binary-compatible cast leaves no call in the tree, but it must be printed, because it
        // can affect overload resolution above it.
        let natural = match scalar {
            Scalar::Call { function, ty, .. } if !is_cast(scalar) => Some((function.result, *ty)),
            Scalar::Case { whens, ty, .. } => whens.first().map(|(_, result)| (result.ty().kind, *ty)),
            Scalar::Coalesce { args, ty } | Scalar::MinMax { args, ty, .. } => {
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
            Scalar::Const { value, ty } => constant(value, ty.base()),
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
                    // Cast the arguments, so that the text resolves to the same function.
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
            Scalar::MinMax { greatest, args, .. } => {
                format!("{}({})", if *greatest { "GREATEST" } else { "LEAST" }, self.list(args))
            }
            Scalar::InList { left, items, .. } => {
                format!("({} = ANY ({}))", self.text(left), format_in_list(items, &|i| self.text(i)))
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
                let inner = ScalarPrinter { column: self.column, locals: &locals };
                // PostgreSQL prints a shared operand at each use. Do the same unless it is
                // volatile.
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

    /// Formats the body of a `Let` as the construct that produced it: NULLIF, simple CASE or
    /// BETWEEN.
    fn construct(self, body: &Scalar, volatile: bool) -> String {
        // Returns the right operand of a comparison with the shared value.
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
            [operand, ..] if [&COLLATE, &COLLATE_FIELDS].iter().any(|own| std::ptr::eq(function, *own)) => {
                return self.text(operand);
            }
            // The binder has added the second argument.
            [operand, _] if function.name == "pg_collation_for" => {
                return format!("pg_collation_for({})", self.text(operand));
            }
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
                if std::ptr::eq(function, &FIELD_SELECT) =>
            {
                return format!("({}).{}", self.text(operand), quote_identifier(name));
            }
            [value, Scalar::Const { value: Datum::Oid(domain), .. }, ..]
                if std::ptr::eq(function, &DOMAIN_CHECK) =>
            {
                return format!("{}::{}", parenthesized(value, self.text(value)), type_by_oid(*domain));
            }
            // These system columns are computed from the row.
            _ if matches!(function.name, "ctid" | "xmin" | "cairn_commit_timestamp") => {
                return function.name.to_owned();
            }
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
            [operand, ..] if is_cast_call(function, args, ty) => {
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
            [] if SQL_VALUE_FUNCTIONS.contains(&function.name) => return function.name.to_ascii_uppercase(),
            [precision] if SQL_VALUE_FUNCTIONS.contains(&function.name) => {
                return format!("{}({})", function.name.to_ascii_uppercase(), self.text(precision));
            }
            _ => {}
        }
        format!("{}({})", quote_identifier(function.name), self.list(args))
    }
}

/// SQL value functions, which are written without parentheses.
pub const SQL_VALUE_FUNCTIONS: &[&str] = &[
    "current_catalog",
    "current_date",
    "current_role",
    "current_time",
    "current_timestamp",
    "current_user",
    "localtime",
    "localtimestamp",
    "session_user",
    "system_user",
    "user",
];

/// Returns true if a call implements a cast to `ty`.
fn is_cast_call(function: &'static Builtin, args: &[Scalar], ty: Type) -> bool {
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
    matches!(scalar, Scalar::Call { function, args, ty, .. } if is_cast_call(function, args, *ty))
}

/// Returns true if `scalar` is the first value of the enclosing `Let`, possibly cast.
fn is_local(scalar: &Scalar) -> bool {
    match scalar {
        Scalar::Local { index, .. } => *index == 0,
        Scalar::Call { args, .. } if is_cast(scalar) => is_local(&args[0]),
        _ => false,
    }
}

/// Formats a text constant as a literal without a cast.
fn constant_text(scalar: &Scalar) -> Option<String> {
    match scalar {
        Scalar::Const { value: Datum::Text(text), .. } => Some(crate::func::quote_literal(text)),
        _ => None,
    }
}

/// Formats the items of an IN list as an array, which is a constant if all items are.
pub fn format_in_list(items: &[Scalar], text: &dyn Fn(&Scalar) -> String) -> String {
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
