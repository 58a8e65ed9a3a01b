//! Prints expressions.
//!
//! The display form shows what PostgreSQL turns them into: BETWEEN as two comparisons, LIKE as an
//! operator, and implicit casts. The stored form keeps the original constructs, which lead to
//! better plans. Without [`super::Layout::pretty`], every operation is parenthesized.

use cairn_sql_catalog::descriptor::collation::display_collation;
use cairn_sql_expr::func::quote_literal;
use cairn_sql_parser::ast::{
    ChainLink, Expr, ExprKind, FunctionCall, LikeKind, Literal, OperatorName, TypeName,
};
use cairn_sql_types::collation::{COLLATIONS_BY_OID, stored_name};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::name::operator_by_oid;
use cairn_sql_types::{Category, Datum, Type, TypeKind, text_of};

use super::Printer;

/// Longer operator chains are stored without nested parentheses, which would be too deep to parse
/// again.
const MAX_NESTED: usize = 16;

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

/// Strips the cast that the stored form adds to a literal.
fn strip_literal_cast(expr: &Expr) -> &Expr {
    match &expr.kind {
        ExprKind::Cast { operand, .. } if matches!(operand.kind, ExprKind::Literal(_)) => operand,
        _ => expr,
    }
}

/// Returns the binary digits of a bit string literal such as `b101` or `x5`.
fn binary_digits(bits: &str) -> String {
    match bits.strip_prefix(['x', 'X']) {
        Some(digits) => digits
            .chars()
            .filter_map(|digit| digit.to_digit(16))
            .map(|digit| format!("{digit:04b}"))
            .collect(),
        None => bits[1..].to_owned(),
    }
}

pub(super) fn string_literal(expr: &Expr) -> Option<&str> {
    match &strip_literal_cast(expr).kind {
        ExprKind::Literal(Literal::String(text)) => Some(text),
        _ => None,
    }
}

/// Returns true if an expression references a column outside its subqueries.
pub(crate) fn is_variable(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Column(_) => true,
        ExprKind::Cast { operand, .. } | ExprKind::Unary { operand, .. } => is_variable(operand),
        ExprKind::Chain { first, rest } => {
            is_variable(first) || rest.iter().any(|link| is_variable(&link.operand))
        }
        ExprKind::Function(call) => call.args.iter().any(is_variable),
        _ => false,
    }
}

impl Printer<'_> {
    /// Returns the implicit cast on an expression, if it must be displayed.
    fn implicit_cast(&self, expr: &Expr) -> Option<(Type, Type)> {
        // A chain has the text position of its first operator.
        let is_long = matches!(&expr.kind, ExprKind::Chain { rest, .. } if rest.len() > 1);
        // Without its domain, a stored literal would resolve a polymorphic call to the base type.
        let is_needed = |(from, to): &(Type, Type)| from.kind == TypeKind::Unknown && to.domain().is_some();
        self.annotations
            .casts
            .get(&expr.position)
            .copied()
            .filter(|cast| (!self.is_stored() || is_needed(cast)) && !is_long)
    }

    pub(super) fn has_implicit_cast(&self, expr: &Expr) -> bool {
        self.implicit_cast(expr).is_some()
    }

    /// Returns true for a column or constant without an implicit cast.
    pub(super) fn is_atom(&self, expr: &Expr) -> bool {
        let is_word = matches!(strip_literal_cast(expr).kind, ExprKind::Column(_) | ExprKind::Literal(_));
        is_word && !self.has_implicit_cast(expr)
    }

    /// Returns true for a function call, or for an expression whose implicit cast calls a function.
    pub(super) fn is_call(&self, expr: &Expr) -> bool {
        let is_function = |(_, to): (Type, Type)| to.kind.category() != Category::String;
        self.implicit_cast(expr).map_or(matches!(expr.kind, ExprKind::Function(_)), is_function)
    }

    fn kind(&self, expr: &Expr, first: bool) -> NodeClass {
        match self.implicit_cast(expr) {
            Some((_, to)) => self.kind_of_cast(expr, to, first),
            None => self.plain_kind(expr, first),
        }
    }

    /// A cast that calls a function counts as a call. Any other cast is as simple as its operand.
    fn kind_of_cast(&self, operand: &Expr, to: Type, first: bool) -> NodeClass {
        let is_call = to.kind.category() != Category::String;
        let is_simple = is_call || self.plain_kind(operand, first).is_simple_in(NodeClass::Cast, first);
        if is_simple { NodeClass::Atom } else { NodeClass::Cast }
    }

    fn plain_kind(&self, expr: &Expr, first: bool) -> NodeClass {
        match &expr.kind {
            ExprKind::Field { .. } => NodeClass::Field,
            ExprKind::Function(call) if call.is_predicate() => NodeClass::Test,
            ExprKind::Unary { .. } => NodeClass::Operator(None),
            ExprKind::Chain { rest, .. } => operator_class(&rest[rest.len() - 1].operator.symbol),
            ExprKind::Like { .. } => NodeClass::Operator(None),
            ExprKind::And(_) => NodeClass::And,
            ExprKind::Or(_) => NodeClass::Or,
            ExprKind::Not(_) => NodeClass::Not,
            ExprKind::IsDistinct { negated: true, .. } | ExprKind::InSubquery { negated: true, .. } => {
                NodeClass::Not
            }
            ExprKind::Between { negated, symmetric, .. } => {
                if negated == symmetric {
                    NodeClass::And
                } else {
                    NodeClass::Or
                }
            }
            ExprKind::InList { items, .. } if items.len() == 1 => NodeClass::Operator(None),
            ExprKind::InList { items, negated, .. } if items.iter().any(is_variable) => {
                if *negated {
                    NodeClass::And
                } else {
                    NodeClass::Or
                }
            }
            ExprKind::IsNull { .. }
            | ExprKind::IsBool { .. }
            | ExprKind::IsDistinct { .. }
            | ExprKind::InSubquery { .. }
            | ExprKind::QuantifiedSubquery { .. }
            | ExprKind::Subquery(_)
            | ExprKind::Exists(_)
            | ExprKind::ArraySubquery(_) => NodeClass::Test,
            ExprKind::InList { .. } | ExprKind::QuantifiedArray { .. } | ExprKind::Collate { .. } => {
                NodeClass::Other
            }
            ExprKind::Cast { operand, ty } => match self.annotations.types.get(&ty.position) {
                _ if self.annotations.redundant_casts.contains(&expr.position) => self.kind(operand, first),
                Some(to) if to.domain().is_none() => self.kind_of_cast(operand, *to, first),
                _ => NodeClass::Cast,
            },
            _ => NodeClass::Atom,
        }
    }

    /// Prints an expression with its implicit cast, if any.
    pub(super) fn expr(&mut self, expr: &Expr) {
        match self.implicit_cast(expr) {
            Some((_, to)) => self.with_cast(expr, &self.type_name(to), Printer::expr_uncast),
            None => self.expr_uncast(expr),
        }
    }

    /// Prints `(expression)::type`.
    fn with_cast(&mut self, operand: &Expr, ty: &str, print: impl FnOnce(&mut Self, &Expr)) {
        let is_simple = self.plain_kind(operand, false).is_simple_in(NodeClass::Cast, false);
        let needs_parens = !self.is_pretty() || !is_simple;
        self.push(if needs_parens { "(" } else { "" });
        print(self, operand);
        self.push(if needs_parens { ")" } else { "" });
        self.out += &format!("::{ty}");
    }

    /// Prints an operand, in parentheses if `parent` requires them.
    fn operand(&mut self, expr: &Expr, parent: NodeClass, first: bool) {
        let needs_parens = self.is_pretty() && !self.kind(expr, first).is_simple_in(parent, first);
        self.push(if needs_parens { "(" } else { "" });
        self.expr(expr);
        self.push(if needs_parens { ")" } else { "" });
    }

    /// Prints the operand that the construct at `position` compares with `right`, without a cast
    /// that only its other comparisons need.
    fn left_operand(&mut self, left: &Expr, parent: NodeClass, position: usize, right: &Expr) {
        if !self.has_implicit_cast(left)
            || !self.annotations.uncast_operators.contains_key(&(position, right.position))
        {
            return self.operand(left, parent, true);
        }
        let needs_parens = self.is_pretty() && !self.plain_kind(left, true).is_simple_in(parent, true);
        self.push(if needs_parens { "(" } else { "" });
        self.expr_uncast(left);
        self.push(if needs_parens { ")" } else { "" });
    }

    /// Prints an operation, in parentheses unless the layout is pretty.
    fn operation(&mut self, print: impl FnOnce(&mut Self)) {
        self.push(if self.is_pretty() { "" } else { "(" });
        print(self);
        self.push(if self.is_pretty() { "" } else { ")" });
    }

    fn binary(&mut self, left: &Expr, symbol: &str, right: &Expr, position: usize) {
        if let (ExprKind::Row(left), ExprKind::Row(right)) = (&left.kind, &right.kind)
            && self.field_operator_schema(position).is_some()
            && !left
                .iter()
                .chain(right)
                .any(|field| matches!(field.kind, ExprKind::Wildcard(_) | ExprKind::Fields(_)))
        {
            return self.compare_fields(left, symbol, right, position);
        }
        let shown = self.operator_before(symbol, position, right);
        self.infix(left, symbol, &shown, right, position);
    }

    /// Prints a binary operation whose operator `symbol` is written as `shown`.
    pub(super) fn infix(&mut self, left: &Expr, symbol: &str, shown: &str, right: &Expr, position: usize) {
        self.operation(|printer| {
            printer.left_operand(left, operator_class(symbol), position, right);
            printer.out += &format!(" {shown} ");
            printer.operand(right, operator_class(symbol), false);
        });
    }

    /// Prints `parts` conditions joined by AND (if `all`) or OR.
    fn logic(&mut self, parts: usize, all: bool, mut part: impl FnMut(&mut Self, usize)) {
        self.operation(|printer| {
            for n in 0..parts {
                printer.push(if n == 0 {
                    ""
                } else if all {
                    " AND "
                } else {
                    " OR "
                });
                part(printer, n);
            }
        });
    }

    pub(super) fn exprs(&mut self, items: &[Expr]) {
        self.list(items, ", ", |printer, item| printer.expr(item));
    }

    /// Returns the displayed relation name if `expr` is a whole-row reference.
    fn whole_row(&self, expr: &Expr) -> Option<String> {
        let (relation, _) = self.annotations.rows.get(&expr.position).filter(|_| !self.is_stored())?;
        Some(self.relation_names.get(relation)?.name.clone())
    }

    /// Returns true if a field selection is printed as a plain column.
    fn names_column(&self, field: &Expr) -> bool {
        self.annotations.columns.contains_key(&field.position)
            && (self.column_namer.is_some() || !self.is_stored())
    }

    /// Returns true if a function argument references another item of the same FROM clause.
    pub(super) fn references_sibling(&self, expr: &Expr) -> bool {
        let any = |items: &[Expr]| items.iter().any(|item| self.references_sibling(item));
        match &expr.kind {
            ExprKind::Column(_) => {
                let column = self.annotations.columns.get(&expr.position);
                column.and_then(|c| c.relation).is_some_and(|relation| self.siblings.contains(&relation))
            }
            ExprKind::Cast { operand, .. }
            | ExprKind::Unary { operand, .. }
            | ExprKind::Grouped(operand)
            | ExprKind::Field { operand, .. } => self.references_sibling(operand),
            ExprKind::Subscript { array, index } => {
                self.references_sibling(array) || self.references_sibling(index)
            }
            ExprKind::Chain { first, rest } => {
                self.references_sibling(first)
                    || rest.iter().any(|link| self.references_sibling(&link.operand))
            }
            ExprKind::Function(call) => any(&call.args),
            ExprKind::Array(items) | ExprKind::Row(items) | ExprKind::Coalesce(items) => any(items),
            _ => false,
        }
    }

    /// Prints an expression without its implicit cast.
    pub(super) fn expr_uncast(&mut self, expr: &Expr) {
        let annotations = self.annotations;
        match &expr.kind {
            ExprKind::Column(_) if annotations.parameters.contains_key(&expr.position) => {
                let (slot, field) = &annotations.parameters[&expr.position];
                self.parameter_field(*slot, field.as_deref());
            }
            ExprKind::Column(_) | ExprKind::Wildcard(_) if self.whole_row(expr).is_some() => {
                self.out += &format!("{}.*", quote_identifier(&self.whole_row(expr).unwrap_or_default()));
            }
            ExprKind::Column(parts) if self.annotations.routines.contains_key(&expr.position) => {
                self.call(&FunctionCall::from_attribute_notation(parts, expr.position));
            }
            // `t.*` in a row constructor stands for the columns that it expanded to.
            ExprKind::Wildcard(_) | ExprKind::Fields(_)
                if self.names_column(expr) && annotations.stars.contains_key(&expr.position) =>
            {
                self.list(&annotations.stars[&expr.position], ", ", |printer, column| {
                    match printer.column_namer {
                        Some(name) => printer.push(&name(column)),
                        None => printer.column(column),
                    }
                });
            }
            // A field of a whole row is a column.
            ExprKind::Field { .. } if self.names_column(expr) => {
                let column = &self.annotations.columns[&expr.position];
                match self.column_namer {
                    Some(name) => self.push(&name(column)),
                    None => self.column(column),
                }
            }
            ExprKind::Column(parts) => {
                if let Some((target, name)) = self.conflict_target.zip(parts.last()) {
                    return self.target_column(target, &name.name);
                }
                let column = self.annotations.columns.get(&expr.position);
                let is_row = self.annotations.rows.contains_key(&expr.position);
                if let (Some(name), Some(column), false) = (self.column_namer, column, is_row) {
                    return self.push(&name(column));
                }
                match column.filter(|_| !self.is_stored()) {
                    Some(column) => self.column(column),
                    // Print it as written, but without the schema, which may be renamed.
                    None => {
                        self.list(&parts[parts.len().saturating_sub(2)..], ".", |p, part| p.name(&part.name))
                    }
                }
            }
            ExprKind::Wildcard(parts) => {
                // The schema or routine that qualifies the name may be renamed.
                let parts = &parts[parts.len().saturating_sub(1)..];
                self.list(parts, ".", |printer, part| printer.name(&part.name));
                self.push(".*");
            }
            ExprKind::Literal(literal) => self.literal(literal, expr.position),
            ExprKind::Param(index) => self.parameter(*index),
            ExprKind::Unary { operator: symbol, operand } => self.operation(|printer| {
                printer.operator(symbol, expr.position);
                printer.push(" ");
                printer.operand(operand, NodeClass::Operator(None), false);
            }),
            ExprKind::Chain { first, rest } => self.chain(first, rest),
            ExprKind::And(items) => {
                self.logic(items.len(), true, |p, n| p.operand(&items[n], NodeClass::And, n == 0))
            }
            ExprKind::Or(items) => {
                self.logic(items.len(), false, |p, n| p.operand(&items[n], NodeClass::Or, n == 0))
            }
            ExprKind::Not(operand) => {
                self.negation(|printer| printer.operand(operand, NodeClass::Not, false))
            }
            ExprKind::IsNull { operand, negated } => {
                self.test(operand, if *negated { " IS NOT NULL" } else { " IS NULL" });
            }
            ExprKind::IsBool { operand, value, negated } => {
                let word = value.map_or("UNKNOWN", |value| if value { "TRUE" } else { "FALSE" });
                self.test(operand, &format!(" IS {}{word}", if *negated { "NOT " } else { "" }));
            }
            ExprKind::IsDistinct { left, right, negated } => {
                let distinct = |printer: &mut Self| {
                    printer.operation(|printer| {
                        printer.operand(left, NodeClass::Test, true);
                        printer.push(" IS DISTINCT FROM ");
                        printer.operand(right, NodeClass::Test, false);
                    });
                };
                if *negated { self.negation(distinct) } else { distinct(self) }
            }
            ExprKind::Between { .. } => self.between(expr),
            ExprKind::InList { left, items, negated } => self.in_list(left, items, *negated, expr.position),
            ExprKind::InSubquery { left, query, negated } => {
                let within = |printer: &mut Self| {
                    printer.push("(");
                    printer.compared(left);
                    printer.open_in_subquery(expr.position);
                    printer.query(query, None, false);
                    printer.push("))");
                };
                if *negated { self.negation(within) } else { within(self) }
            }
            ExprKind::Like { .. } => self.like(expr),
            ExprKind::QuantifiedArray { left, operator: symbol, all, array } => self.operation(|printer| {
                printer.operand(left, NodeClass::Other, true);
                printer.push(" ");
                printer.operator(symbol, expr.position);
                printer.push(if *all { " ALL (" } else { " ANY (" });
                printer.expr(array);
                printer.push(")");
            }),
            ExprKind::QuantifiedSubquery { left, operator: symbol, all, query } => {
                self.push("(");
                self.compared(left);
                if symbol.symbol == "=" && !all {
                    self.open_in_subquery(expr.position);
                } else {
                    self.push(" ");
                    self.operator(symbol, expr.position);
                    self.push(if *all { " ALL (" } else { " ANY (" });
                }
                self.query(query, None, false);
                self.push("))");
            }
            ExprKind::Function(call) => self.call(call),
            ExprKind::Cast { operand, ty } => self.cast(expr, operand, ty),
            ExprKind::Collate { operand, .. } if self.is_uncollatable_constant(operand) => self.expr(operand),
            ExprKind::Collate { operand, collation } => self.operation(|printer| {
                printer.operand(operand, NodeClass::Other, false);
                let name = match (printer.annotations.collations.get(&collation.position), printer.display) {
                    (Some(oid), Some((catalog, _))) => display_collation(catalog, *oid),
                    (Some(oid), None) => stored_name(*oid)
                        .map_or_else(|| format!("{COLLATIONS_BY_OID}.\"{oid}\""), quote_identifier),
                    (None, _) => quote_identifier(&collation.name),
                };
                printer.out += &format!(" COLLATE {name}");
            }),
            ExprKind::Case { operand, whens, otherwise } => {
                self.case(operand.as_deref(), whens, otherwise.as_deref(), expr.position);
            }
            ExprKind::Coalesce(args) => self.form("COALESCE", args),
            ExprKind::NullIf(left, right) => {
                self.push("NULLIF(");
                self.expr(left);
                self.push(", ");
                self.expr(right);
                self.push(")");
            }
            ExprKind::MinMax { greatest, args } => {
                self.form(if *greatest { "GREATEST" } else { "LEAST" }, args)
            }
            ExprKind::Subquery(query) => {
                self.push("(");
                self.query(query, None, false);
                self.push(")");
            }
            ExprKind::Exists(query) => {
                self.push("(EXISTS (");
                self.query(query, None, false);
                self.push("))");
            }
            ExprKind::ArraySubquery(query) => {
                self.push("ARRAY(");
                self.query(query, None, false);
                self.push(")");
            }
            ExprKind::Array(items) => {
                self.push("ARRAY[");
                self.exprs(items);
                self.push("]");
            }
            ExprKind::Row(items) => self.form("ROW", items),
            ExprKind::Grouping(items) => self.form("GROUPING", items),
            ExprKind::Field { operand, name } => {
                self.push("(");
                self.expr(operand);
                self.out += &format!(").{}", quote_identifier(&name.name));
            }
            ExprKind::Fields(operand) => {
                self.push("(");
                self.expr(operand);
                self.push(").*");
            }
            ExprKind::Grouped(operand) => {
                self.push("(");
                self.expr(operand);
                self.push(")");
            }
            ExprKind::Subscript { array, index } => {
                self.subscripted(array);
                self.push("[");
                self.expr(index);
                self.push("]");
            }
            ExprKind::Slice { array, low, high } => {
                self.subscripted(array);
                self.push("[");
                low.iter().for_each(|low| self.expr(low));
                self.push(":");
                high.iter().for_each(|high| self.expr(high));
                self.push("]");
            }
            ExprKind::Default => self.push("DEFAULT"),
        }
    }

    /// Prints the operator at text position `position`.
    fn operator(&mut self, name: &OperatorName, position: usize) {
        let symbol = &name.symbol;
        let user_operator = self.annotations.operators.get(&position).copied();
        let shown = user_operator.and_then(|oid| match self.is_stored() {
            true => Some(operator_by_oid(oid, symbol)),
            false => self.context.operator_name(oid),
        });
        match (shown, name.schema.as_deref().filter(|schema| *schema != "pg_catalog")) {
            (Some(shown), _) => self.push(&shown),
            (None, Some(schema)) if !self.annotations.builtin_operators.contains_key(&position) => {
                self.out += &format!("OPERATOR({}.{symbol})", quote_identifier(schema));
            }
            (None, _) => {
                let shown = self.builtin_operator(symbol, position);
                self.push(&shown);
            }
        }
    }

    /// Prints ` IN (`, or its equivalent if the equality operator needs a schema.
    fn open_in_subquery(&mut self, position: usize) {
        let equals = self.builtin_operator("=", position);
        match equals.as_str() {
            "=" => self.push(" IN ("),
            _ => self.out += &format!(" {equals} ANY ("),
        }
    }

    /// Prints the left operand of a comparison with a subquery.
    fn compared(&mut self, expr: &Expr) {
        match &expr.kind {
            ExprKind::Row(items) if items.len() > 1 => self.form("", items),
            _ => self.expr(expr),
        }
    }

    fn form(&mut self, name: &str, args: &[Expr]) {
        self.out += &format!("{name}(");
        self.exprs(args);
        self.push(")");
    }

    pub(super) fn test(&mut self, operand: &Expr, test: &str) {
        self.operation(|printer| {
            printer.operand(operand, NodeClass::Test, false);
            printer.push(test);
        });
    }

    fn negation(&mut self, print: impl FnOnce(&mut Self)) {
        self.operation(|printer| {
            printer.push("NOT ");
            print(printer);
        });
    }

    fn subscripted(&mut self, array: &Expr) {
        let needs_parens = !matches!(
            array.kind,
            ExprKind::Column(_)
                | ExprKind::Field { .. }
                | ExprKind::Grouped(_)
                | ExprKind::Subscript { .. }
                | ExprKind::Slice { .. }
        );
        self.push(if needs_parens { "(" } else { "" });
        self.expr(array);
        self.push(if needs_parens { ")" } else { "" });
    }

    /// Prints a left-associative chain of operators with the same precedence.
    fn chain(&mut self, first: &Expr, rest: &[ChainLink]) {
        if let (ExprKind::Row(_), [link]) = (&first.kind, rest)
            && matches!(link.operand.kind, ExprKind::Subquery(_))
        {
            self.push("(");
            self.compared(first);
            self.push(" ");
            self.operator(&link.operator, link.position);
            self.push(" ");
            self.expr_uncast(&link.operand);
            return self.push(")");
        }
        if let [link] = rest
            && self.field_operator_schema(link.position).is_some()
        {
            return self.binary(first, &link.operator.symbol, &link.operand, link.position);
        }
        let symbol = |n: usize| operator_class(&rest[n].operator.symbol);
        // The result of each operator is the left operand of the next.
        let has_user_operator =
            rest.iter().any(|link| self.annotations.operators.contains_key(&link.position));
        // An extension's operator is stored without its schema, which changes its precedence.
        let has_schema =
            rest.iter().any(|link| link.operator.schema.as_deref().is_some_and(|s| s != "pg_catalog"));
        let is_flat = self.is_stored() && rest.len() > MAX_NESTED && !has_user_operator && !has_schema;
        let needs_parens = |n: usize, pretty: bool| match pretty {
            true => n + 1 < rest.len() && !symbol(n).is_simple_in(symbol(n + 1), true),
            false => !is_flat || n + 1 == rest.len(),
        };
        let pretty = self.is_pretty();
        (0..rest.len()).filter(|n| needs_parens(*n, pretty)).for_each(|_| self.push("("));
        self.operand(first, symbol(0), true);
        for (n, link) in rest.iter().enumerate() {
            self.push(" ");
            self.operator(&link.operator, link.position);
            self.push(" ");
            self.operand(&link.operand, symbol(n), false);
            self.push(if needs_parens(n, pretty) { ")" } else { "" });
        }
    }

    /// Returns true if the BETWEEN or IN at `position` is displayed as written, because separate
    /// comparisons would repeat a volatile operand. An extension's operators still need those, for
    /// their schemas and casts.
    fn keeps_construct(&self, position: usize) -> bool {
        self.annotations.volatile_operands.contains(&position)
            && self.builtin_operator("=", position) == "="
            && !self.annotations.uncast_operators.keys().any(|(at, _)| *at == position)
    }

    fn between(&mut self, expr: &Expr) {
        let ExprKind::Between { operand, low, high, negated, symmetric } = &expr.kind else { return };
        if self.is_stored() || self.keeps_construct(expr.position) {
            // Keep BETWEEN, so that the operand is evaluated once.
            return self.operation(|printer| {
                printer.operand(operand, NodeClass::Other, true);
                printer.push(if *negated { " NOT BETWEEN " } else { " BETWEEN " });
                printer.push(if *symmetric { "SYMMETRIC " } else { "" });
                printer.operand(low, NodeClass::Other, false);
                printer.push(" AND ");
                printer.operand(high, NodeClass::Other, false);
            });
        }
        let (above, below) = if *negated { ("<", ">") } else { (">=", "<=") };
        let within = |printer: &mut Self, low: &Expr, high: &Expr| {
            let pairs = [(above, low), (below, high)];
            printer.logic(2, !negated, |p, n| p.binary(operand, pairs[n].0, pairs[n].1, expr.position));
        };
        if !symmetric {
            return within(self, low, high);
        }
        self.logic(2, *negated, |printer, n| {
            // Only an OR inside an AND needs parentheses.
            let needs_parens = printer.is_pretty() && *negated;
            printer.push(if needs_parens { "(" } else { "" });
            if n == 0 {
                within(printer, low, high)
            } else {
                within(printer, high, low)
            }
            printer.push(if needs_parens { ")" } else { "" });
        });
    }

    fn in_list(&mut self, left: &Expr, items: &[Expr], negated: bool, position: usize) {
        let symbol = if negated { "<>" } else { "=" };
        let (variable, constant): (Vec<&Expr>, Vec<&Expr>) = items.iter().partition(|item| is_variable(item));
        // Rows in an array would be compared as records, not field by field.
        let is_array = constant.len() > 1 && !matches!(left.kind, ExprKind::Row(_));
        let single: Vec<&Expr> = if is_array { variable } else { items.iter().collect() };
        let parts = single.len() + usize::from(is_array);
        if self.is_stored() || parts > 1 && self.keeps_construct(position) {
            return self.operation(|printer| {
                printer.operand(left, NodeClass::Other, true);
                printer.push(if negated { " NOT IN (" } else { " IN (" });
                printer.exprs(items);
                printer.push(")");
            });
        }
        let part = |printer: &mut Self, n: usize| match n.checked_sub(usize::from(is_array)) {
            Some(n) => printer.binary(left, symbol, single[n], position),
            None => printer.any_of(left, symbol, &constant, position),
        };
        match parts {
            1 => part(self, 0),
            _ => self.logic(parts, negated, |printer, n| {
                let needs_parens = printer.is_pretty() && is_array && n == 0;
                printer.push(if needs_parens { "(" } else { "" });
                part(printer, n);
                printer.push(if needs_parens { ")" } else { "" });
            }),
        }
    }

    /// Prints `left = ANY (ARRAY[...])` or `left <> ALL (ARRAY[...])`.
    fn any_of(&mut self, left: &Expr, symbol: &str, items: &[&Expr], position: usize) {
        let shown = self.operator_before(symbol, position, items[0]);
        // PostgreSQL chooses the array's type before it resolves the comparison to `text`.
        let is_varchar = self
            .implicit_cast(left)
            .is_some_and(|(from, to)| (from.kind, to.kind) == (TypeKind::Varchar, TypeKind::Text));
        self.operation(|printer| {
            printer.left_operand(left, NodeClass::Other, position, items[0]);
            printer.out += &format!(" {shown} {} (", if symbol == "=" { "ANY" } else { "ALL" });
            let nested = is_varchar && !printer.is_pretty();
            printer.push(if nested { "(ARRAY[" } else { "ARRAY[" });
            for (n, item) in items.iter().enumerate() {
                printer.push(if n == 0 { "" } else { ", " });
                match (printer.annotations.constants.get(&strip_literal_cast(item).position), is_varchar) {
                    (Some((value, _)), true) => {
                        let text = printer.constant(value, Type::new(TypeKind::Varchar));
                        printer.push(&text);
                    }
                    _ => printer.expr(item),
                }
            }
            printer.push(if nested { "])" } else { "]" });
            printer.push(if is_varchar { "::text[])" } else { ")" });
        });
    }

    fn like(&mut self, expr: &Expr) {
        let ExprKind::Like { left, pattern, escape, kind, negated } = &expr.kind else { return };
        if self.is_stored() {
            return self.operation(|printer| {
                printer.expr(left);
                printer.push(if *negated { " NOT" } else { "" });
                printer.push(match kind {
                    LikeKind::Like => " LIKE ",
                    LikeKind::ILike => " ILIKE ",
                    LikeKind::SimilarTo => " SIMILAR TO ",
                });
                printer.expr(pattern);
                if let Some(escape) = escape {
                    printer.push(" ESCAPE ");
                    printer.expr(escape);
                }
            });
        }
        let symbol = match kind {
            LikeKind::Like => "~~",
            LikeKind::ILike => "~~*",
            LikeKind::SimilarTo => "~",
        };
        let shown =
            self.builtin_operator(&format!("{}{symbol}", if *negated { "!" } else { "" }), expr.position);
        let helper = match (kind, escape) {
            (LikeKind::SimilarTo, _) => Some("similar_to_escape("),
            (_, Some(_)) => Some("like_escape("),
            _ => None,
        };
        self.operation(|printer| {
            printer.operand(left, NodeClass::Operator(None), true);
            printer.out += &format!(" {shown} ");
            let Some(helper) = helper else {
                return printer.operand(pattern, NodeClass::Operator(None), false);
            };
            printer.push(helper);
            printer.expr(pattern);
            if let Some(escape) = escape {
                printer.push(", ");
                printer.expr(escape);
            }
            printer.push(")");
        });
    }

    fn cast(&mut self, expr: &Expr, operand: &Expr, ty: &TypeName) {
        let Some(to) = self.annotations.types.get(&ty.position).copied() else {
            return self.expr(operand);
        };
        let is_constant = matches!(operand.kind, ExprKind::Literal(Literal::String(_) | Literal::Null));
        let is_typed = self.annotations.constants.contains_key(&operand.position);
        if is_constant && is_typed && to.domain().is_none() {
            return self.expr(operand);
        }
        if self.annotations.redundant_casts.contains(&expr.position) && !self.is_stored() {
            return self.expr(operand);
        }
        let name = self.type_name(to);
        if matches!(&operand.kind, ExprKind::Array(items) if items.is_empty()) {
            self.out += &format!("ARRAY[]::{name}");
            return;
        }
        if is_constant && !is_typed {
            self.expr(operand);
            self.out += &format!("::{name}");
            return;
        }
        self.with_cast(operand, &name, Printer::expr);
    }

    fn case(
        &mut self,
        operand: Option<&Expr>,
        whens: &[(Expr, Expr)],
        otherwise: Option<&Expr>,
        position: usize,
    ) {
        self.line("CASE", 0, 4, 0);
        if let Some(operand) = operand {
            self.push(" ");
            self.expr(operand);
        }
        let space = if self.is_one_line { " " } else { "" };
        for (condition, result) in whens {
            self.push(space);
            self.line("WHEN ", 0, 0, 0);
            self.expr(condition);
            self.push(" THEN ");
            self.expr(result);
        }
        self.push(space);
        self.line("ELSE ", 0, 0, 0);
        match (otherwise, self.annotations.cases.get(&position)) {
            (Some(otherwise), _) => self.expr(otherwise),
            (None, Some(ty)) => self.out += &format!("NULL::{}", self.type_name(*ty)),
            (None, None) => self.push("NULL"),
        }
        self.push(space);
        self.line("END", -4, 0, 0);
    }

    /// Returns true if a literal was resolved to a type that would reject a COLLATE clause.
    fn is_uncollatable_constant(&self, expr: &Expr) -> bool {
        matches!(expr.kind, ExprKind::Literal(_))
            && self.annotations.constants.get(&expr.position).is_some_and(|(_, ty)| !ty.kind.is_collatable())
    }

    fn literal(&mut self, literal: &Literal, position: usize) {
        if let Some((value, ty)) = self.annotations.constants.get(&position) {
            let text = self.constant(value, *ty);
            return self.push(&text);
        }
        let text = match literal {
            Literal::Null => "NULL".to_owned(),
            Literal::Bool(value) => value.to_string(),
            Literal::String(text) => self.quoted(text),
            Literal::Bits(text) if self.is_stored() => format!("{}'{}'", &text[..1], &text[1..]),
            Literal::Bits(text) => format!("'{}'::\"bit\"", binary_digits(text)),
            Literal::Integer(digits) | Literal::Numeric(digits) => {
                let ty = match (literal, digits.parse::<i64>().map(i32::try_from)) {
                    (Literal::Integer(_), Ok(Ok(_))) if !digits.starts_with('-') => None,
                    (Literal::Integer(_), Ok(Ok(_))) => Some("integer"),
                    (Literal::Integer(_), Ok(Err(_))) => Some("bigint"),
                    _ if digits.starts_with('-') || !digits.contains('.') => Some("numeric"),
                    _ => None,
                };
                ty.map_or_else(|| digits.clone(), |ty| format!("'{digits}'::{ty}"))
            }
        };
        self.push(&text);
    }

    pub(super) fn quoted(&self, text: &str) -> String {
        if self.is_stored() { quote_literal(text) } else { format!("'{}'", text.replace('\'', "''")) }
    }

    fn constant(&self, value: &Datum, ty: Type) -> String {
        let Some(text) = text_of(value, ty, self.context) else {
            let is_typed = !self.is_stored() || ty.kind != TypeKind::Unknown;
            return if is_typed { format!("NULL::{}", self.type_name(ty)) } else { "NULL".to_owned() };
        };
        // These numbers parse back to the same type without a cast.
        let is_plain = match ty.kind {
            TypeKind::Int4 => !text.starts_with('-'),
            TypeKind::Numeric => !text.starts_with('-') && text.contains('.') && ty.modifier < 0,
            _ => false,
        };
        match ty.kind {
            TypeKind::Bool => matches!(value, Datum::Bool(true)).to_string(),
            TypeKind::Unknown => self.quoted(&text),
            _ if is_plain && !self.is_stored() => text.to_string(),
            _ => format!("{}::{}", self.quoted(&text), self.type_name(ty)),
        }
    }

    /// Prints an operand of special SQL syntax, where implicit casts are not shown.
    pub(super) fn syntax_operand(&mut self, expr: &Expr) {
        let needs_parens =
            self.is_pretty() && !self.plain_kind(expr, true).is_simple_in(NodeClass::Cast, true);
        self.push(if needs_parens { "(" } else { "" });
        self.expr_uncast(expr);
        self.push(if needs_parens { ")" } else { "" });
    }
}
