//! Prints the SQL/JSON and SQL/XML constructs in the layout of PostgreSQL 18.

use cairn_sql_parser::ast::{
    CallForm, CallSyntax, Expr, ExprKind, FunctionCall, JsonBehavior, JsonContainer, JsonQuery,
    JsonQueryKind, JsonTablePath, JsonWrapper, OutputType,
};
use cairn_sql_types::Datum;

use super::Printer;

fn unique_clause(unique_keys: bool) -> &'static str {
    if unique_keys { " WITH UNIQUE KEYS" } else { "" }
}

impl Printer<'_> {
    /// Prints a call with its clauses, except for FILTER and OVER.
    pub(super) fn call_syntax(&mut self, call: &FunctionCall, syntax: &CallSyntax) {
        if !call.is_predicate() {
            self.out += &format!("{}(", call.name.name.to_ascii_uppercase());
        }
        match &syntax.form {
            CallForm::IsDocument => return self.test(&call.args[0], " IS DOCUMENT"),
            CallForm::IsJson { item, unique_keys } => {
                let item =
                    if *item == "value" { String::new() } else { format!(" {}", item.to_ascii_uppercase()) };
                return self.test(&call.args[0], &format!(" IS JSON{item}{}", unique_clause(*unique_keys)));
            }
            CallForm::XmlParse { document } | CallForm::XmlSerialize { document } => {
                self.push(if *document { "DOCUMENT " } else { "CONTENT " });
                self.expr(&call.args[0]);
                match &syntax.returning {
                    Some(output) => self.output_type(" AS ", output),
                    None => self.push(" STRIP WHITESPACE"),
                }
            }
            CallForm::JsonQuery(query) => {
                self.json_argument(call, syntax, 0);
                self.push(", ");
                self.untyped(&call.args[1]);
                self.push(if syntax.passing.is_empty() { "" } else { " PASSING " });
                self.json_variables(call, syntax, false);
                if query.kind != JsonQueryKind::Exists {
                    self.json_returning(call, syntax);
                }
                self.json_query_options(query);
            }
            CallForm::JsonTable { root, raises_errors } => {
                self.line("", 4, 0, 0);
                self.json_argument(call, syntax, 0);
                self.push(", ");
                self.json_row_path(root);
                if !syntax.passing.is_empty() {
                    self.line("PASSING ", 0, 0, 0);
                    self.json_variables(call, syntax, true);
                    self.push(" ");
                }
                self.json_columns(root);
                self.push(if *raises_errors { " ERROR ON ERROR" } else { "" });
                self.line("", -4, 0, 0);
            }
            CallForm::JsonContainer(container) => self.json_container(call, syntax, *container),
            CallForm::JsonArrayQuery => {
                if let ExprKind::Subquery(query) = &call.args[0].kind {
                    let start = self.out.len();
                    self.query(query, None, true);
                    // A leading parenthesis would start a subquery, and FORMAT be an alias.
                    if self.out[start..].trim_start().starts_with('(') || !syntax.formatted.is_empty() {
                        self.out.insert_str(start, "SELECT * FROM (");
                        self.push(if syntax.formatted.is_empty() { ") q" } else { ") q FORMAT JSON" });
                    }
                }
                self.json_returning(call, syntax);
            }
            CallForm::JsonScalar => self.expr(&call.args[0]),
            CallForm::JsonParse { unique_keys } => {
                self.json_argument(call, syntax, 0);
                self.push(unique_clause(*unique_keys));
            }
            CallForm::JsonSerialize => {
                self.json_argument(call, syntax, 0);
                self.json_returning(call, syntax);
            }
        }
        self.push(")");
    }

    fn json_container(&mut self, call: &FunctionCall, syntax: &CallSyntax, container: JsonContainer) {
        for (index, arg) in call.args.iter().enumerate() {
            let follows_key = container.is_object && index % 2 == 1;
            self.push(if index == 0 || follows_key { "" } else { ", " });
            if container.is_object && !follows_key {
                self.untyped(arg);
                self.push(" : ");
            } else {
                self.json_argument(call, syntax, index);
            }
        }
        if !call.order_by.is_empty() {
            self.push(" ORDER BY ");
            self.order(&call.order_by, &[]);
        }
        self.push(match (container.is_object, container.absent_on_null) {
            (true, true) => " ABSENT ON NULL",
            (false, false) => " NULL ON NULL",
            _ => "",
        });
        self.push(unique_clause(container.unique_keys));
        self.json_returning(call, syntax);
    }

    /// Prints a path or a key. A string literal there needs no cast.
    fn untyped(&mut self, expr: &Expr) {
        match (&expr.kind, self.annotations.constants.get(&expr.position)) {
            (ExprKind::Literal(_), Some((Datum::Text(text), _))) => self.push(&self.quoted(text)),
            _ => self.expr(expr),
        }
    }

    fn json_argument(&mut self, call: &FunctionCall, syntax: &CallSyntax, index: usize) {
        self.expr(&call.args[index]);
        self.push(if syntax.formatted.binary_search(&index).is_ok() { " FORMAT JSON" } else { "" });
    }

    fn json_variables(&mut self, call: &FunctionCall, syntax: &CallSyntax, on_own_lines: bool) {
        for (n, name) in syntax.passing.iter().enumerate() {
            self.push(if n == 0 { "" } else { ", " });
            if on_own_lines {
                self.line("", 0, 0, 4);
            }
            self.json_argument(call, syntax, call.args.len() - syntax.passing.len() + n);
            self.push(" AS ");
            self.name(&name.name);
        }
    }

    fn json_returning(&mut self, call: &FunctionCall, syntax: &CallSyntax) {
        if let Some(output) = &syntax.returning {
            self.output_type(" RETURNING ", output);
        } else if let Some(ty) = self.annotations.cases.get(&call.name.position) {
            self.out += &format!(" RETURNING {}", self.type_name(*ty));
        }
    }

    fn output_type(&mut self, before: &str, output: &OutputType) {
        self.push(before);
        self.push(&self.named_type(&output.ty).unwrap_or_default());
        self.push(if output.format.is_some() { " FORMAT JSON" } else { "" });
    }

    fn json_query_options(&mut self, query: &JsonQuery) {
        if query.kind == JsonQueryKind::Query {
            self.push(match query.wrapper {
                JsonWrapper::Without => " WITHOUT WRAPPER",
                JsonWrapper::Conditional => " WITH CONDITIONAL WRAPPER",
                JsonWrapper::Unconditional => " WITH UNCONDITIONAL WRAPPER",
            });
            self.push(if query.omit_quotes { " OMIT QUOTES" } else { " KEEP QUOTES" });
        }
        for (behavior, event) in query.behaviors.iter().zip([" ON EMPTY", " ON ERROR"]) {
            match behavior.as_ref().map(|(behavior, _)| behavior) {
                None | Some(JsonBehavior::Null | JsonBehavior::Truth(Some(false))) => continue,
                Some(JsonBehavior::Error) => self.push(" ERROR"),
                Some(JsonBehavior::Truth(Some(true))) => self.push(" TRUE"),
                Some(JsonBehavior::Truth(None)) => self.push(" UNKNOWN"),
                Some(JsonBehavior::EmptyArray) => self.push(" EMPTY ARRAY"),
                Some(JsonBehavior::EmptyObject) => self.push(" EMPTY OBJECT"),
                Some(JsonBehavior::Default(value)) => {
                    self.push(" DEFAULT ");
                    self.expr(value);
                }
            }
            self.push(event);
        }
    }

    fn json_row_path(&mut self, path: &JsonTablePath) {
        self.untyped(&path.path);
        if let Some(name) = &path.name {
            self.push(" AS ");
            self.name(&name.name);
        }
        self.push(" ");
    }

    fn json_columns(&mut self, path: &JsonTablePath) {
        self.line("COLUMNS (", 0, 4, 0);
        self.list(&path.columns, ", ", |printer, (name, column)| {
            printer.line("", 0, 0, 0);
            if name.name == "nested" {
                printer.push("\"nested\"")
            } else {
                printer.name(&name.name)
            }
            let Some(column) = column else { return printer.push(" FOR ORDINALITY") };
            printer.output_type(" ", &column.output);
            printer.push(if column.query.kind == JsonQueryKind::Exists { " EXISTS PATH " } else { " PATH " });
            printer.untyped(&column.path);
            printer.json_query_options(&column.query);
        });
        self.push(if path.columns.is_empty() || path.nested.is_empty() { "" } else { ", " });
        self.list(&path.nested, ", ", |printer, nested| {
            printer.line("NESTED PATH ", 0, 0, 0);
            printer.json_row_path(nested);
            printer.json_columns(nested);
        });
        self.line(")", -4, 0, 0);
    }
}
