//! Prints function calls, window specifications, and the SQL/JSON and SQL/XML constructs. The last
//! have the layout of PostgreSQL 18.

use cairn_sql_catalog::tree::{
    Behavior, Call, CallStyle, Constant, Expr, Form, Function, JsonOptions, JsonTable, Syntax, Window,
};
use cairn_sql_expr::deparse::SQL_VALUE_FUNCTIONS;
use cairn_sql_expr::func::{BuiltinRoutine, routine_by_oid};
use cairn_sql_parser::ast::{Frame, FrameBound, FrameExclusion, JsonContainer, JsonQueryKind, JsonWrapper};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Datum, TypeKind};

use super::Printer;
use super::expr::quoted;
use crate::bind::expr::extension_overload::extension_of_overload;

/// Returns the value of a string constant.
fn string_literal(expr: &Expr) -> Option<&str> {
    match &expr.form {
        Form::Const(Constant::Value(Datum::Text(text))) => Some(text),
        _ => None,
    }
}

fn unique_clause(unique_keys: bool) -> &'static str {
    if unique_keys { " WITH UNIQUE KEYS" } else { "" }
}

impl<'a> Printer<'a> {
    pub(super) fn call(&mut self, call: &Call, expr: &'a Expr) {
        let (args, keys, _) = expr.call_parts();
        let (name, takes_star) = match call.function {
            Function::Routine(oid) => {
                let name =
                    self.context.names.as_ref().and_then(|names| names.routine(oid)).map(|(name, _)| name);
                (
                    name.unwrap_or_else(|| oid.to_string()),
                    !matches!(expr.form, Form::Call(_) | Form::SetFunction(_)),
                )
            }
            Function::BuiltIn(oid) => {
                let Some(routine) = routine_by_oid(oid) else { return self.push("?") };
                let name = routine.name();
                if call.style == CallStyle::Keywords
                    && (SQL_VALUE_FUNCTIONS.contains(&name) || name == "current_schema")
                {
                    self.push(&name.to_ascii_uppercase());
                    return self.parenthesized(!args.is_empty(), |printer| printer.exprs(args));
                }
                if call.style == CallStyle::Keywords
                    && args.iter().all(|arg| arg.form != Form::Omitted)
                    && self.special_syntax(name, args)
                {
                    return;
                }
                (self.builtin_name(routine), matches!(routine, BuiltinRoutine::Aggregate(_)))
            }
        };
        let (distinct, within_group) = match expr.form {
            Form::Aggregate { distinct, within_group, .. } => (distinct, within_group),
            _ => (false, false),
        };
        self.out += &format!("{name}({}", if distinct { "DISTINCT " } else { "" });
        self.push(if takes_star && args.is_empty() && !within_group { "*" } else { "" });
        let mut written: Vec<_> =
            args.iter().enumerate().filter(|(_, arg)| arg.form != Form::Omitted).collect();
        written.sort_by_key(|(n, arg)| if let Form::Named(_, place) = arg.form { place } else { *n });
        self.list(written, ", ", |printer, (n, arg)| {
            printer.push(if call.variadic && n + 1 == args.len() { "VARIADIC " } else { "" });
            printer.expr(arg);
        });
        if !keys.is_empty() {
            self.push(if within_group { ") WITHIN GROUP (ORDER BY " } else { " ORDER BY " });
            self.exprs(keys);
        }
        self.push(")");
        self.filter_and_over(expr);
    }

    /// Returns the name of a built-in routine, with its schema if that is not in the search path.
    fn builtin_name(&self, routine: BuiltinRoutine) -> String {
        let (name, names) = (routine.name(), self.context.names.as_ref());
        let params = match routine {
            BuiltinRoutine::Scalar(function) => function.args,
            BuiltinRoutine::Aggregate(function) => function.args,
            BuiltinRoutine::Table(function) => function.args,
            BuiltinRoutine::Window(_) | BuiltinRoutine::TypeIo(_) => &[],
        };
        let schema =
            extension_of_overload(name, params).and_then(|extension| names?.extension_qualifier(extension));
        let schema = schema.or_else(|| name.starts_with("_pg_").then(|| "information_schema".to_owned()));
        let qualified = || {
            schema.map_or_else(
                || quote_identifier(name),
                |schema| format!("{schema}.{}", quote_identifier(name)),
            )
        };
        names.and_then(|names| names.extension_function(name)).unwrap_or_else(qualified)
    }

    fn filter_and_over(&mut self, call: &'a Expr) {
        if let (_, _, Some(filter)) = call.call_parts() {
            self.push(" FILTER (WHERE ");
            self.expr_uncast(filter);
            self.push(")");
        }
        if let Form::Window { window, .. } = call.form {
            self.push(" OVER ");
            match &self.windows[window] {
                Window { name: Some(name), .. } => self.name(name),
                window => self.window(window),
            }
        }
    }

    pub(super) fn window(&mut self, window: &'a Window) {
        let (base, mut before) = (window.base.map(|base| &self.windows[base]), "(");
        if let Some(name) = base.and_then(|base| base.name.as_ref()) {
            self.push(std::mem::replace(&mut before, " "));
            self.name(name);
        }
        if base.is_none() && !window.partition.is_empty() {
            self.out += &format!("{}PARTITION BY ", std::mem::replace(&mut before, " "));
            self.list(&window.partition, ", ", |printer, key| printer.sort_expr(key, &[]));
        }
        if base.is_none_or(|base| base.order.is_empty()) && !window.order.is_empty() {
            self.out += &format!("{}ORDER BY ", std::mem::replace(&mut before, " "));
            self.exprs(&window.order);
        }
        if let Some(frame) = &window.frame {
            self.push(std::mem::replace(&mut before, " "));
            self.frame(frame);
        }
        self.push(if before == "(" { "()" } else { ")" });
    }

    fn frame(&mut self, frame: &'a Frame<Expr>) {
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

    fn frame_bound(&mut self, bound: &'a FrameBound<Expr>, unbounded: &str) {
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
    fn special_syntax(&mut self, name: &str, args: &'a [Expr]) -> bool {
        // The arguments in order, each with the keywords that precede it.
        let parts: Vec<(&str, &Expr)> = match (name, args) {
            ("extract", [field, from]) if string_literal(field).is_some_and(is_identifier) => {
                self.out +=
                    &format!("EXTRACT({} FROM ", quote_identifier(string_literal(field).unwrap_or_default()));
                self.expr_uncast(from);
                self.push(")");
                return true;
            }
            ("timezone", [time]) => {
                self.push("(");
                self.syntax_operand(time);
                self.push(" AT LOCAL)");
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
            ("substring", [text, pattern, escape]) if pattern.ty.kind == TypeKind::Text => {
                vec![("SUBSTRING(", text), (" SIMILAR ", pattern), (" ESCAPE ", escape)]
            }
            // With a regular expression, it is printed as an ordinary call.
            ("substring", [_, pattern]) if pattern.ty.kind == TypeKind::Text => return false,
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

    pub(super) fn syntax(&mut self, syntax: &Syntax, expr: &'a Expr) {
        let args = &expr.args[..];
        let returning = format!(" RETURNING {}", self.output_type(expr));
        match *syntax {
            Syntax::IsDocument => self.test(&args[0], " IS DOCUMENT"),
            Syntax::IsJson { ref item, unique_keys } => {
                let item =
                    if item == "value" { String::new() } else { format!(" {}", item.to_ascii_uppercase()) };
                self.test(&args[0], &format!(" IS JSON{item}{}", unique_clause(unique_keys)));
            }
            Syntax::Formatted => {
                self.expr(&args[0]);
                self.push(" FORMAT JSON");
            }
            Syntax::XmlParse { document } | Syntax::XmlSerialize { document } => {
                let parses = matches!(syntax, Syntax::XmlParse { .. });
                self.out += &format!(
                    "{}({} ",
                    if parses { "XMLPARSE" } else { "XMLSERIALIZE" },
                    if document { "DOCUMENT" } else { "CONTENT" }
                );
                self.expr(&args[0]);
                self.out += &if parses {
                    " STRIP WHITESPACE)".to_owned()
                } else {
                    format!(" AS {})", self.context.type_name(expr.ty))
                };
            }
            Syntax::JsonQuery(ref options) => {
                self.push(match options.kind {
                    JsonQueryKind::Exists => "JSON_EXISTS(",
                    JsonQueryKind::Value => "JSON_VALUE(",
                    JsonQueryKind::Query => "JSON_QUERY(",
                });
                self.expr(&args[0]);
                self.push(", ");
                self.untyped(&args[1]);
                self.push(if options.passing.is_empty() { "" } else { " PASSING " });
                self.json_variables(&options.passing, &args[2..], false);
                self.push(if options.kind == JsonQueryKind::Exists { "" } else { &returning });
                self.json_query_options(options, expr);
                self.push(")");
            }
            Syntax::JsonContainer(container) => {
                let call = if container.is_aggregate { &args[0] } else { expr };
                self.json_container(container, call);
                self.out += &format!("{returning})");
                self.filter_and_over(call);
            }
            Syntax::JsonArrayQuery { is_formatted } => {
                let Form::Subquery(subquery) = &args[0].form else { return };
                self.push("JSON_ARRAY(");
                let start = self.out.len();
                self.query(&subquery.query, None, true);
                // A leading parenthesis would start a subquery, and FORMAT be an alias.
                if self.out[start..].trim_start().starts_with('(') || is_formatted {
                    self.out.insert_str(start, "SELECT * FROM (");
                    self.push(if is_formatted { ") q FORMAT JSON" } else { ") q" });
                }
                self.out += &format!("{returning})");
            }
            Syntax::JsonScalar => self.form("JSON_SCALAR", args),
            Syntax::JsonParse { .. } | Syntax::JsonSerialize => {
                self.push(if *syntax == Syntax::JsonSerialize { "JSON_SERIALIZE(" } else { "JSON(" });
                self.expr(&args[0]);
                self.push(if let Syntax::JsonParse { unique_keys } = *syntax {
                    unique_clause(unique_keys)
                } else {
                    &returning
                });
                self.push(")");
            }
        }
    }

    /// Returns the type of RETURNING, or of a column of JSON_TABLE.
    fn output_type(&self, expr: &Expr) -> String {
        let has_format = matches!(expr.form, Form::Syntax { has_format: true, .. });
        format!("{}{}", self.context.type_name(expr.ty), if has_format { " FORMAT JSON" } else { "" })
    }

    /// Prints a constructor up to its RETURNING clause. `call` has its contents.
    fn json_container(&mut self, container: JsonContainer, call: &'a Expr) {
        let (args, keys, _) = call.call_parts();
        self.out += &format!(
            "JSON_{}{}(",
            if container.is_object { "OBJECT" } else { "ARRAY" },
            if container.is_aggregate { "AGG" } else { "" }
        );
        self.list(args.chunks(1 + usize::from(container.is_object)), ", ", |printer, entry| {
            if let [key, _] = entry {
                printer.untyped(key);
                printer.push(" : ");
            }
            printer.exprs(entry.last());
        });
        self.push(if keys.is_empty() { "" } else { " ORDER BY " });
        self.exprs(keys);
        self.push(match (container.is_object, container.absent_on_null) {
            (true, true) => " ABSENT ON NULL",
            (false, false) => " NULL ON NULL",
            _ => "",
        });
        self.push(unique_clause(container.unique_keys));
    }

    /// Prints a path or a key. A string literal there needs no cast.
    fn untyped(&mut self, expr: &'a Expr) {
        match string_literal(expr) {
            Some(text) => self.push(&quoted(text)),
            None => self.expr(expr),
        }
    }

    fn json_variables(&mut self, names: &[String], values: &'a [Expr], on_own_lines: bool) {
        self.list(names.iter().zip(values), ", ", |printer, (name, value)| {
            if on_own_lines {
                printer.line("", 0, 0, 4);
            }
            printer.expr(value);
            printer.out += &format!(" AS {}", quote_identifier(name));
        });
    }

    fn json_query_options(&mut self, options: &JsonOptions, expr: &'a Expr) {
        if options.kind == JsonQueryKind::Query {
            self.push(match options.wrapper {
                JsonWrapper::Without => " WITHOUT WRAPPER",
                JsonWrapper::Conditional => " WITH CONDITIONAL WRAPPER",
                JsonWrapper::Unconditional => " WITH UNCONDITIONAL WRAPPER",
            });
            self.push(if options.omit_quotes { " OMIT QUOTES" } else { " KEEP QUOTES" });
        }
        let mut defaults = expr.args[2 + options.passing.len()..].iter();
        for (behavior, event) in options.behaviors.iter().zip([" ON EMPTY", " ON ERROR"]) {
            self.push(match behavior {
                None | Some(Behavior::Null | Behavior::Truth(Some(false))) => continue,
                Some(Behavior::Error) => " ERROR",
                Some(Behavior::Truth(Some(true))) => " TRUE",
                Some(Behavior::Truth(None)) => " UNKNOWN",
                Some(Behavior::EmptyArray) => " EMPTY ARRAY",
                Some(Behavior::EmptyObject) => " EMPTY OBJECT",
                Some(Behavior::Default) => " DEFAULT ",
            });
            if *behavior == Some(Behavior::Default) {
                self.exprs(defaults.next());
            }
            self.push(event);
        }
    }

    pub(super) fn json_table(&mut self, table: &'a JsonTable) {
        self.push("JSON_TABLE(");
        self.line("", 4, 0, 0);
        self.expr(&table.args[0]);
        self.push(", ");
        self.json_row_path(table, 0);
        self.push(if table.raises_errors { " ERROR ON ERROR" } else { "" });
        self.line(")", -4, 0, 0);
    }

    /// Prints the row path with this index, with its columns and nested paths.
    fn json_row_path(&mut self, table: &'a JsonTable, index: usize) {
        let path = &table.paths[index];
        self.untyped(&path.path);
        self.out +=
            &path.name.as_ref().map_or(" ".to_owned(), |name| format!(" AS {} ", quote_identifier(name)));
        if index == 0 && !table.passing.is_empty() {
            self.line("PASSING ", 0, 0, 0);
            self.json_variables(&table.passing, &table.args[1..], true);
            self.push(" ");
        }
        self.line("COLUMNS (", 0, 4, 0);
        self.list(&path.columns, ", ", |printer, (name, query)| {
            printer.line(
                &if name == "nested" { "\"nested\"".to_owned() } else { quote_identifier(name) },
                0,
                0,
                0,
            );
            let Some(query @ Expr { form: Form::Syntax { syntax, .. }, .. }) = query else {
                return printer.push(" FOR ORDINALITY");
            };
            let Syntax::JsonQuery(options) = &**syntax else { return };
            printer.out += &format!(
                " {} {}PATH ",
                printer.output_type(query),
                if options.kind == JsonQueryKind::Exists { "EXISTS " } else { "" }
            );
            printer.untyped(&query.args[1]);
            printer.json_query_options(options, query);
        });
        for (n, nested) in
            (0..table.paths.len()).filter(|other| table.paths[*other].parent == Some(index)).enumerate()
        {
            self.push(if n == 0 && path.columns.is_empty() { "" } else { ", " });
            self.line("NESTED PATH ", 0, 0, 0);
            self.json_row_path(table, nested);
        }
        self.line(")", -4, 0, 0);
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
