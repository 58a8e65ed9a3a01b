//! Prints expressions. Without [`super::Layout::pretty`], every operation is parenthesized.

use cairn_sql_catalog::descriptor::collation::display_collation;
use cairn_sql_catalog::tree::{Bound, CallStyle, Expr, Form, Subquery, SubqueryKind, Syntax};
use cairn_sql_expr::func::{Builtin, function_by_oid};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Category, Datum, TypeKind, text_of};

use super::Printer;
use crate::bind::expr::coerce::extension_of;
use crate::bind::expr::composite::numbered_fields;
use crate::lower::scalar::builtin_of;

/// Classifies an expression for deciding whether it needs parentheses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeClass {
    /// A name, constant, call, or other construct with its own delimiters.
    Atom,
    Field,
    /// An operator, with its symbol if it is an arithmetic one.
    Operator(Option<char>),
    /// `IS NULL`, a subquery or a similar test.
    Test,
    And,
    Or,
    Not,
    Cast,
    /// Always parenthesized.
    Other,
}

impl NodeClass {
    /// Returns true if no parentheses are needed as an operand of `parent`. `first` is true for the
    /// left operand.
    fn is_simple_in(self, parent: NodeClass, first: bool) -> bool {
        let is_logic = matches!(parent, NodeClass::And | NodeClass::Or | NodeClass::Not);
        match self {
            NodeClass::Atom => true,
            NodeClass::Field => parent != NodeClass::Field,
            NodeClass::Operator(own) => match (own, parent) {
                (Some(own), NodeClass::Operator(Some(parent))) => {
                    let (is_additive, parent_is_additive) = ("+-".contains(own), "+-".contains(parent));
                    !is_additive && parent_is_additive || is_additive == parent_is_additive && first
                }
                _ => is_logic,
            },
            NodeClass::Test => is_logic,
            NodeClass::And | NodeClass::Not => matches!(parent, NodeClass::And | NodeClass::Or),
            NodeClass::Or => parent == NodeClass::Or,
            NodeClass::Cast | NodeClass::Other => false,
        }
    }
}

fn operator_class(symbol: &str) -> NodeClass {
    NodeClass::Operator(symbol.chars().next().filter(|c| symbol.len() == 1 && "+-*/%".contains(*c)))
}

/// Returns true if PostgreSQL would implement a cast with a function.
pub(super) fn is_function_cast(expr: &Expr) -> bool {
    expr.cast_operand().is_some_and(|operand| {
        expr.ty.kind.category() != Category::String
            && expr.ty.domain().is_none()
            && operand.ty.base() != expr.ty
    })
}

impl<'a> Printer<'a> {
    fn class(&self, expr: &Expr, first: bool) -> NodeClass {
        match &expr.form {
            Form::Field(..) => NodeClass::Field,
            Form::Call(_) => match self.operator_of(expr) {
                Some(symbol) if expr.args.len() == 2 => operator_class(&symbol),
                Some(_) => NodeClass::Operator(None),
                None => NodeClass::Atom,
            },
            Form::And | Form::InList { negated: true } => NodeClass::And,
            Form::Or | Form::InList { negated: false } => NodeClass::Or,
            Form::Not => NodeClass::Not,
            Form::Syntax { syntax, .. } if matches!(**syntax, Syntax::IsJson { .. } | Syntax::IsDocument) => {
                NodeClass::Test
            }
            Form::IsNull { .. } | Form::IsBool { .. } | Form::IsDistinct | Form::Subquery(_) => {
                NodeClass::Test
            }
            Form::AnyArray { .. } | Form::Collate(_) | Form::RowCompare => NodeClass::Other,
            // A cast that calls a function counts as a call. Any other is as simple as its operand.
            Form::Cast(_) if !is_function_cast(expr) => match expr.cast_operand() {
                Some(operand) if self.class(operand, first).is_simple_in(NodeClass::Cast, first) => {
                    NodeClass::Atom
                }
                _ => NodeClass::Cast,
            },
            _ => NodeClass::Atom,
        }
    }

    pub(super) fn exprs(&mut self, items: impl IntoIterator<Item = &'a Expr>) {
        self.list(items, ", ", Printer::expr);
    }

    /// Prints an expression without its outer implicit casts.
    pub(super) fn expr_uncast(&mut self, expr: &'a Expr) {
        self.expr(expr.without_implicit_casts());
    }

    /// Prints an operand, in parentheses if `parent` requires them.
    fn operand(&mut self, expr: &'a Expr, parent: NodeClass, first: bool) {
        self.parenthesized(
            self.is_pretty() && !self.class(expr, first).is_simple_in(parent, first),
            |printer| printer.expr(expr),
        );
    }

    /// Prints an operand of special SQL syntax, where implicit casts are not shown.
    pub(super) fn syntax_operand(&mut self, expr: &'a Expr) {
        self.operand(expr.without_implicit_casts(), NodeClass::Cast, true);
    }

    /// Prints an operation, in parentheses unless the layout is pretty.
    fn operation(&mut self, print: impl FnOnce(&mut Self)) {
        self.parenthesized(!self.is_pretty(), print);
    }

    pub(super) fn expr(&mut self, expr: &'a Expr) {
        let args = &expr.args[..];
        match &expr.form {
            Form::Const(_) => self.constant(expr, false),
            Form::Param(index) => self.parameter(*index),
            Form::Column(..) if self.is_domain_check => self.push("VALUE"),
            Form::Column(id, _) | Form::JoinColumn(id, _) => {
                let (relation, name) = self.column_name(expr).unwrap_or(("", "?column?"));
                let is_qualified = !relation.is_empty() && self.unqualified != Some(*id);
                let qualifier = if is_qualified { quote_identifier(relation) + "." } else { String::new() };
                self.out += &(qualifier + &quote_identifier(name));
            }
            Form::WholeRow(id) | Form::JoinRow(id, _) => {
                let names = self.names_of(*id);
                let name = names.map(|names| names.join.and_then(|join| join.using_alias.as_ref().filter(|_| join.alias.is_none())).unwrap_or(&names.name));
                self.out += &format!("{}.*", quote_identifier(name.map_or("", String::as_str)));
            }
            Form::Default => self.push("DEFAULT"),
            Form::Call(_) if let Some(symbol) = self.operator_of(expr) => self.apply_operator(&symbol, args),
            Form::Call(call) | Form::SetFunction(call) | Form::Aggregate { call, .. } | Form::Window { call, .. } => self.call(call, expr),
            Form::Grouping(_) => self.form("GROUPING", args),
            Form::MergeAction => self.push("MERGE_ACTION()"),
            Form::Named(name, _) => {
                self.out += &format!("{} => ", quote_identifier(name));
                self.expr(&args[0]);
            }
            Form::SortKey { .. } => self.sort_key(expr, &[]),
            Form::Cast(_) => self.cast(expr),
            Form::Collate(oid) => self.operation(|printer| {
                printer.operand(&args[0], NodeClass::Other, false);
                printer.out += &format!(" COLLATE {}", display_collation(printer.catalog, *oid));
            }),
            Form::And | Form::Or | Form::InList { .. } => {
                let class = self.class(expr, true);
                let word = if class == NodeClass::And { " AND " } else { " OR " };
                self.operation(|printer| printer.list(args.iter().enumerate(), word, |printer, (n, arg)| printer.operand(arg.without_implicit_casts(), class, n == 0)));
            }
            Form::Not => self.operation(|printer| {
                printer.push("NOT ");
                printer.operand(args[0].without_implicit_casts(), NodeClass::Not, false);
            }),
            Form::IsNull { negated } => self.test(&args[0], if *negated { " IS NOT NULL" } else { " IS NULL" }),
            Form::IsBool { value, negated } => {
                let word = value.map_or("UNKNOWN", |value| if value { "TRUE" } else { "FALSE" });
                self.test(&args[0], &format!(" IS {}{word}", if *negated { "NOT " } else { "" }));
            }
            Form::IsDistinct => self.operation(|printer| {
                printer.operand(&args[0].args[0], NodeClass::Test, true);
                printer.push(" IS DISTINCT FROM ");
                printer.operand(&args[0].args[1], NodeClass::Test, false);
            }),
            Form::AnyArray { operator, all } => self.operation(|printer| {
                printer.operand(&args[0], NodeClass::Other, true);
                let symbol = function_by_oid(*operator).map(|operator| printer.builtin_operator(operator, operator.symbol));
                printer.out += &format!(" {} {} ", symbol.unwrap_or_default(), if *all { "ALL" } else { "ANY" });
                printer.parenthesized(true, |printer| {
                    printer.expr(&args[1]);
                    // Without a cast, a subquery here would be read as the rows to compare with.
                    if matches!(&args[1].form, Form::Subquery(subquery) if subquery.kind == SubqueryKind::Scalar) {
                        printer.out += &format!("::{}", printer.context.type_name(args[1].ty));
                    }
                });
            }),
            Form::RowCompare => self.parenthesized(true, |printer| printer.row_comparison(args)),
            Form::Case { has_operand } => self.case(args, *has_operand),
            Form::Coalesce => self.form("COALESCE", args),
            Form::NullIf => self.form("NULLIF", [&args[0], &args[1].args[1]]),
            Form::MinMax { greatest } => self.form(if *greatest { "GREATEST" } else { "LEAST" }, args),
            Form::Subquery(subquery) => self.subquery(subquery, args.first()),
            Form::Array if args.is_empty() => self.out += &format!("ARRAY[]::{}", self.context.type_name(expr.ty)),
            Form::Array => {
                self.push("ARRAY[");
                self.exprs(args);
                self.push("]");
            }
            Form::Row(numbers) => self.row(numbers, expr),
            Form::Field(..) | Form::Subscript(_) => {
                let is_field = matches!(expr.form, Form::Field(..));
                let is_plain = match args[0].form {
                    Form::Field(..) => true,
                    Form::Subscript(_) => is_field,
                    Form::Column(..) | Form::JoinColumn(..) => !is_field,
                    _ => false,
                };
                self.parenthesized(!is_plain, |printer| printer.expr(&args[0]));
                self.step(expr);
            }
            Form::MakeRange => self.form(&self.context.type_name(expr.ty), args),
            Form::JsonRecords(name) => self.form(name, args),
            Form::Syntax { syntax, .. } => self.syntax(syntax, expr),
            // The constructs that have these nodes print them, or only the rewriter builds them.
            Form::Output(_) | Form::Operand(_) | Form::Omitted | Form::Filter | Form::Assign(_) | Form::NextIdentity(_) => self.push("?"),
        }
    }

    /// Prints the field or the subscripts that follow a container.
    pub(super) fn step(&mut self, expr: &'a Expr) {
        match &expr.form {
            Form::Field(number, name) => {
                let fields = || {
                    numbered_fields(self.catalog, self.context, expr.args[0].ty)
                        .unwrap_or_default()
                        .into_iter()
                };
                let name = name
                    .clone()
                    .or_else(|| fields().find(|(other, _)| other == number).map(|(_, field)| field.name));
                self.out += &format!(".{}", quote_identifier(name.as_deref().unwrap_or("?column?")));
            }
            Form::Subscript(bounds) => {
                let mut indexes = expr.args[1..].iter();
                for bound in bounds {
                    let (before, given) = match *bound {
                        Bound::Index => (&["["][..], [true, false]),
                        Bound::Slice { has_lower, has_upper } => (&["[", ":"][..], [has_lower, has_upper]),
                    };
                    for (before, is_given) in before.iter().zip(given) {
                        self.push(before);
                        indexes
                            .by_ref()
                            .take(usize::from(is_given))
                            .for_each(|index| self.expr_uncast(index));
                    }
                    self.push("]");
                }
            }
            _ => {}
        }
    }

    /// Returns the name of the operator, if an expression is the call of one.
    fn operator_of(&self, expr: &Expr) -> Option<String> {
        match expr.form.call()?.style {
            CallStyle::Operator => {
                builtin_of(expr).map(|operator| self.builtin_operator(operator, operator.symbol))
            }
            CallStyle::UserOperator(oid) => self.context.operator_name(oid),
            CallStyle::Function | CallStyle::Keywords => None,
        }
    }

    /// Returns the name of the operator `symbol` for the operands of `operator`. That of an
    /// extension outside the search path is qualified; PostgreSQL would otherwise compare `citext`
    /// as `text`.
    fn builtin_operator(&self, operator: &Builtin, symbol: &str) -> String {
        let schema = extension_of(operator)
            .and_then(|extension| self.context.names.as_ref()?.extension_qualifier(extension));
        schema.map_or_else(|| symbol.to_owned(), |schema| format!("OPERATOR({schema}.{symbol})"))
    }

    fn apply_operator(&mut self, symbol: &str, operands: &'a [Expr]) {
        self.operation(|printer| {
            let class = if let [left, _] = operands {
                printer.operand(left, operator_class(symbol), true);
                printer.push(" ");
                operator_class(symbol)
            } else {
                NodeClass::Operator(None)
            };
            printer.out += &format!("{symbol} ");
            operands.last().into_iter().for_each(|right| printer.operand(right, class, false));
        });
    }

    /// Prints an ordering of rows. If the operators of the fields need different names, it becomes
    /// `a < x OR a = x AND (b < y OR ...)`.
    fn row_comparison(&mut self, fields: &'a [Expr]) {
        let symbol = self.operator_of(&fields[0]);
        if fields.iter().all(|field| self.operator_of(field) == symbol) {
            self.form("ROW", fields.iter().map(|field| &field.args[0]));
            self.out += &format!(" {} ", symbol.unwrap_or_default());
            return self.form("ROW", fields.iter().map(|field| &field.args[1]));
        }
        let (last, leading) = fields.split_last().expect("the rows are not empty");
        for (field, operator) in leading.iter().filter_map(|field| Some((field, builtin_of(field)?))) {
            for (symbol, after) in [(&operator.symbol[..1], " OR "), ("=", " AND (")] {
                self.apply_operator(&self.builtin_operator(operator, symbol), &field.args);
                self.push(after);
            }
        }
        self.expr(last);
        self.push(&")".repeat(leading.len()));
    }

    fn subquery(&mut self, subquery: &'a Subquery, test: Option<&'a Expr>) {
        let (before, after) = match subquery.kind {
            SubqueryKind::Scalar | SubqueryKind::Assigned(_) => ("(", ")"),
            SubqueryKind::Exists => ("(EXISTS (", "))"),
            SubqueryKind::Array => ("ARRAY(", ")"),
            SubqueryKind::Any | SubqueryKind::All | SubqueryKind::Compare => ("(", "))"),
        };
        self.push(before);
        if let Some(test) = test {
            let fields = if test.form.call().is_some() { std::slice::from_ref(test) } else { &test.args[..] };
            let name = if fields.len() == 1 && subquery.kind == SubqueryKind::Compare { "ROW" } else { "" };
            self.push(name);
            self.parenthesized(fields.len() > 1 || !name.is_empty(), |printer| {
                printer.exprs(fields.iter().map(|field| &field.args[0]))
            });
            // One name stands for the operators of all fields. It is qualified if any needs that,
            // so that PostgreSQL fails instead of choosing another operator.
            let symbol = fields
                .iter()
                .filter_map(|field| self.operator_of(field))
                .max_by_key(String::len)
                .unwrap_or_default();
            self.out += &match subquery.kind {
                SubqueryKind::Any if symbol == "=" => " IN (".to_owned(),
                SubqueryKind::Any => format!(" {symbol} ANY ("),
                SubqueryKind::All => format!(" {symbol} ALL ("),
                _ => format!(" {symbol} ("),
            };
        }
        self.query(&subquery.query, None, false);
        self.push(after);
    }

    pub(super) fn form(&mut self, name: &str, args: impl IntoIterator<Item = &'a Expr>) {
        self.push(name);
        self.parenthesized(true, |printer| printer.exprs(args));
    }

    pub(super) fn test(&mut self, operand: &'a Expr, test: &str) {
        self.operation(|printer| {
            printer.operand(operand, NodeClass::Test, false);
            printer.push(test);
        });
    }

    fn row(&mut self, numbers: &[i16], expr: &'a Expr) {
        let Some(fields) = numbered_fields(self.catalog, self.context, expr.ty) else {
            return self.form("ROW", &expr.args);
        };
        self.push("ROW(");
        self.list(fields, ", ", |printer, (number, _)| {
            match numbers.iter().position(|given| *given == number) {
                Some(index) => printer.expr(&expr.args[index]),
                None => printer.push("NULL"),
            }
        });
        self.out += &format!(")::{}", self.context.type_name(expr.ty));
    }

    fn cast(&mut self, expr: &'a Expr) {
        let Some(operand) = expr.cast_operand() else { return };
        // An implicit cast below an explicit one must stay if it is the only way to the type.
        let operand = if expr.ty.domain().is_some() { operand.without_implicit_casts() } else { operand };
        let is_simple = self.class(operand, false).is_simple_in(NodeClass::Cast, false);
        self.parenthesized(!self.is_pretty() || !is_simple, |printer| printer.expr(operand));
        self.out += &format!("::{}", self.context.type_name(expr.ty));
    }

    fn case(&mut self, args: &'a [Expr], has_operand: bool) {
        let (operand, args) = args.split_at(usize::from(has_operand));
        self.line("CASE", 0, 4, 0);
        for operand in operand {
            self.push(" ");
            self.expr(operand);
        }
        let space = if self.is_one_line { " " } else { "" };
        for branch in args.chunks(2) {
            self.push(space);
            if let [condition, _] = branch {
                self.line("WHEN ", 0, 0, 0);
                self.expr_uncast(if has_operand { &condition.args[1] } else { condition });
                self.push(" THEN ");
            } else {
                self.line("ELSE ", 0, 0, 0);
            }
            self.exprs(branch.last());
        }
        self.push(space);
        self.line("END", -4, 0, 0);
    }

    /// Prints a constant. With `is_typed`, even a number that needs no cast gets one.
    pub(super) fn constant(&mut self, expr: &Expr, is_typed: bool) {
        let (ty, value) = (expr.ty, expr.value().unwrap_or(Datum::Null));
        let name = self.context.type_name(ty);
        let Some(text) = text_of(&value, ty, self.context) else {
            return self.out += &format!("NULL::{name}");
        };
        // These numbers parse back to the same type without a cast.
        let is_plain = match ty.kind {
            TypeKind::Int4 => !text.starts_with('-'),
            TypeKind::Numeric => !text.starts_with('-') && text.contains('.') && ty.modifier < 0,
            _ => false,
        };
        let plain = if ty.kind == TypeKind::Bool {
            Some(matches!(value, Datum::Bool(true)).to_string())
        } else {
            is_plain.then(|| text.to_string())
        };
        self.out += &match plain {
            Some(plain) if is_typed => format!("{plain}::{name}"),
            Some(plain) => plain,
            None if ty.kind == TypeKind::Unknown => quoted(&text),
            None => format!("{}::{name}", quoted(&text)),
        };
    }
}

/// Returns a string literal.
pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
