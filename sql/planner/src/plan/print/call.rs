//! Prints function calls and window specifications.

use cairn_sql_expr::deparse::SQL_VALUE_FUNCTIONS;
use cairn_sql_parser::ast::{Expr, Frame, FrameBound, FrameExclusion, FunctionCall, Window};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::name::routine_by_oid;

use super::Printer;
use super::expr::string_literal;

impl Printer<'_> {
    pub(super) fn call(&mut self, call: &FunctionCall) {
        if let Some(syntax) = &call.syntax {
            self.call_syntax(call, syntax);
            return self.filter_and_over(call);
        }
        let name = call.name.name.as_str();
        if call.name.schema.as_deref() == Some("pg_catalog") {
            if SQL_VALUE_FUNCTIONS.contains(&name) || name == "current_schema" {
                // These are keywords in the stored form too.
                self.push(&name.to_ascii_uppercase());
                if !call.args.is_empty() {
                    self.push("(");
                    self.exprs(&call.args);
                    self.push(")");
                }
                return;
            }
            let is_positional = call.names.is_empty() && !call.variadic;
            if !self.is_stored() && is_positional && self.special_syntax(name, &call.args) {
                return;
            }
        }
        let routine = self.annotations.routines.get(&call.name.position).copied();
        let shown = routine.and_then(|oid| match self.is_stored() {
            true => Some(routine_by_oid(oid)),
            false => self.context.names.as_ref()?.routine(oid).map(|(name, _)| name),
        });
        let shown =
            shown.or_else(|| self.annotations.types.get(&call.name.position).map(|ty| self.type_name(*ty)));
        let shown = shown.or_else(|| match self.is_stored() {
            true => None,
            false => self.context.names.as_ref()?.extension_function(name),
        });
        let shown = shown.or_else(|| self.overload_name(name, call.name.position));
        match (shown, call.name.schema.as_deref().filter(|s| self.is_stored() || *s != "pg_catalog")) {
            (Some(shown), _) => self.push(&shown),
            (None, Some(schema)) => {
                self.out += &format!("{}.{}", quote_identifier(schema), quote_identifier(name));
            }
            (None, None) => self.name(name),
        }
        self.push(if call.distinct { "(DISTINCT " } else { "(" });
        self.push(if call.star { "*" } else { "" });
        for (n, arg) in call.args.iter().enumerate() {
            self.push(if n == 0 { "" } else { ", " });
            self.push(if call.variadic && n + 1 == call.args.len() { "VARIADIC " } else { "" });
            if let Some(named) = (n + call.names.len()).checked_sub(call.args.len()) {
                self.out += &format!("{} => ", quote_identifier(&call.names[named].name));
            }
            self.expr(arg);
        }
        if !call.order_by.is_empty() {
            self.push(if call.within_group { ") WITHIN GROUP (ORDER BY " } else { " ORDER BY " });
            self.order(&call.order_by, &[]);
        }
        self.push(")");
        self.filter_and_over(call);
    }

    /// Returns the name to print if the call at `position` uses an extension's overload. The stored
    /// form has no schema, because the extension can move.
    fn overload_name(&self, name: &str, position: usize) -> Option<String> {
        let extension = *self.annotations.overloads.get(&position)?;
        let names = self.context.names.as_ref().filter(|_| !self.is_stored());
        Some(match names.and_then(|names| names.extension_qualifier(extension)) {
            Some(schema) => format!("{schema}.{}", quote_identifier(name)),
            None => quote_identifier(name),
        })
    }

    fn filter_and_over(&mut self, call: &FunctionCall) {
        if let Some(filter) = &call.filter {
            self.push(" FILTER (WHERE ");
            self.expr(filter);
            self.push(")");
        }
        if let Some(window) = &call.over {
            self.push(" OVER ");
            match &window.base {
                Some(base) if window.is_base => self.name(&base.name),
                _ => self.window(window),
            }
        }
    }

    pub(super) fn window(&mut self, window: &Window) {
        let mut before = "(";
        if let Some(base) = &window.base {
            self.push(before);
            self.name(&base.name);
            before = " ";
        }
        if !window.partition_by.is_empty() {
            self.push(before);
            self.push("PARTITION BY ");
            self.list(&window.partition_by, ", ", |printer, expr| printer.sort_expr(expr, &[]));
            before = " ";
        }
        if !window.order_by.is_empty() {
            self.push(before);
            self.push("ORDER BY ");
            self.order(&window.order_by, &[]);
            before = " ";
        }
        if let Some(frame) = &window.frame {
            self.push(before);
            self.frame(frame);
            before = " ";
        }
        self.push(if before == "(" { "()" } else { ")" });
    }

    fn frame(&mut self, frame: &Frame) {
        self.out += &format!("{} {}", frame.unit.keyword(), if frame.is_between { "BETWEEN " } else { "" });
        self.frame_bound(&frame.start, "UNBOUNDED PRECEDING");
        if frame.is_between {
            self.push(" AND ");
            self.frame_bound(&frame.end, "UNBOUNDED FOLLOWING");
        }
        self.push(match frame.exclusion {
            FrameExclusion::NoOthers => "",
            FrameExclusion::CurrentRow => " EXCLUDE CURRENT ROW",
            FrameExclusion::Group => " EXCLUDE GROUP",
            FrameExclusion::Ties => " EXCLUDE TIES",
        });
    }

    fn frame_bound(&mut self, bound: &FrameBound, unbounded: &str) {
        let (distance, word) = match bound {
            FrameBound::Unbounded => return self.push(unbounded),
            FrameBound::CurrentRow => return self.push("CURRENT ROW"),
            FrameBound::Preceding(distance) => (distance, " PRECEDING"),
            FrameBound::Following(distance) => (distance, " FOLLOWING"),
        };
        self.expr_uncast(distance);
        self.push(word);
    }

    /// Prints a call that has special SQL syntax, such as EXTRACT or TRIM. Returns false if the
    /// function has none.
    fn special_syntax(&mut self, name: &str, args: &[Expr]) -> bool {
        // The arguments in order, each with the keywords that precede it.
        let parts: Vec<(&str, &Expr)> = match (name, args) {
            ("extract", [field, from]) if string_literal(field).is_some_and(is_identifier) => {
                self.out +=
                    &format!("EXTRACT({} FROM ", quote_identifier(string_literal(field).unwrap_or_default()));
                self.expr_uncast(from);
                self.push(")");
                return true;
            }
            ("timezone", [zone, time]) => {
                self.push("(");
                self.syntax_operand(time);
                self.push(" AT TIME ZONE ");
                self.syntax_operand(zone);
                self.push(")");
                return true;
            }
            ("overlaps", [start, end, other_start, other_end]) => {
                let parts = [("((", start), (", ", end), (") OVERLAPS (", other_start), (", ", other_end)];
                for (word, arg) in parts {
                    self.push(word);
                    self.expr_uncast(arg);
                }
                self.push("))");
                return true;
            }
            ("normalize", [text, form @ ..]) if form.iter().all(is_normal_form) => {
                self.push("NORMALIZE(");
                self.expr_uncast(text);
                for form in form.iter().filter_map(string_literal) {
                    self.out += &format!(", {form}");
                }
                self.push(")");
                return true;
            }
            ("is_normalized", [text, form @ ..]) if form.iter().all(is_normal_form) => {
                self.push("(");
                self.syntax_operand(text);
                self.push(" IS ");
                for form in form.iter().filter_map(string_literal) {
                    self.out += &format!("{form} ");
                }
                self.push("NORMALIZED)");
                return true;
            }
            ("position", [text, part]) => {
                self.push("POSITION((");
                self.expr_uncast(part);
                self.push(") IN (");
                self.expr_uncast(text);
                self.push("))");
                return true;
            }
            ("btrim" | "ltrim" | "rtrim", [text, rest @ ..]) => {
                let side = match name {
                    "btrim" => "BOTH",
                    "ltrim" => "LEADING",
                    _ => "TRAILING",
                };
                self.out += &format!("TRIM({side} ");
                for characters in rest {
                    self.expr_uncast(characters);
                    self.push(" ");
                }
                self.push("FROM ");
                self.expr_uncast(text);
                self.push(")");
                return true;
            }
            ("substring", [text, pattern, escape]) if string_literal(pattern).is_some() => {
                vec![("SUBSTRING(", text), (" SIMILAR ", pattern), (" ESCAPE ", escape)]
            }
            // With a regular expression, it is printed as an ordinary call.
            ("substring", [_, pattern]) if string_literal(pattern).is_some() => return false,
            ("substring", [text, from, count @ ..]) => {
                let mut parts = vec![("SUBSTRING(", text), (" FROM ", from)];
                parts.extend(count.iter().map(|count| (" FOR ", count)));
                parts
            }
            ("overlay", [text, new, from, count @ ..]) => {
                let mut parts = vec![("OVERLAY(", text), (" PLACING ", new), (" FROM ", from)];
                parts.extend(count.iter().map(|count| (" FOR ", count)));
                parts
            }
            _ => return false,
        };
        for (word, arg) in parts {
            self.push(word);
            self.expr_uncast(arg);
        }
        self.push(")");
        true
    }
}

/// Returns whether an argument is a string that can be printed as the keyword of a normal form.
fn is_normal_form(arg: &Expr) -> bool {
    matches!(string_literal(arg), Some("NFC" | "NFD" | "NFKC" | "NFKD"))
}

/// Returns whether a string is read back unchanged if it is printed as an identifier.
fn is_identifier(text: &str) -> bool {
    (1..=63).contains(&text.len())
}
