//! Prints the operators of extensions.
//!
//! The display form qualifies them if the extension is outside the search path; PostgreSQL would
//! otherwise compare `citext` as `text`. The stored form has no schema, because the extension can
//! move.

use cairn_sql_parser::ast::Expr;

use super::Printer;

fn qualified(schema: Option<String>, symbol: &str) -> String {
    schema.map_or_else(|| symbol.to_owned(), |schema| format!("OPERATOR({schema}.{symbol})"))
}

impl Printer<'_> {
    /// Returns the name of the built-in operator at `position`.
    ///
    /// A comparison of a row with a subquery has one name for all fields. It is qualified if any
    /// field needs that, so that PostgreSQL fails instead of choosing another operator.
    pub(super) fn builtin_operator(&self, symbol: &str, position: usize) -> String {
        let extension = self.annotations.builtin_operators.get(&position).copied().flatten();
        let schema = extension.and_then(|extension| self.operator_schema(extension));
        qualified(schema.or_else(|| self.field_operator_schema(position)), symbol)
    }

    /// Returns the name of the built-in operator that the construct at `position` applies to
    /// `right`.
    pub(super) fn operator_before(&self, symbol: &str, position: usize, right: &Expr) -> String {
        match self.annotations.uncast_operators.get(&(position, right.position)) {
            Some(extension) => qualified(self.operator_schema(extension), symbol),
            None => self.builtin_operator(symbol, position),
        }
    }

    /// Returns the first schema that an operator of the row comparison at `position` needs.
    pub(super) fn field_operator_schema(&self, position: usize) -> Option<String> {
        let mut fields = self.annotations.field_operators.range((position, 0)..=(position, usize::MAX));
        fields.find_map(|(_, extension)| self.operator_schema(extension))
    }

    /// Prints a comparison of two rows as comparisons of their fields, whose operators can then
    /// have different schemas. The result is always parenthesized.
    pub(super) fn compare_fields(&mut self, left: &[Expr], symbol: &str, right: &[Expr], position: usize) {
        let mut depth = 1;
        self.push("(");
        for (n, (l, r)) in left.iter().zip(right).enumerate() {
            if n + 1 == left.len() {
                self.compare_field(l, symbol, r, position);
            } else if matches!(symbol, "=" | "<>") {
                self.compare_field(l, symbol, r, position);
                self.push(if symbol == "=" { " AND " } else { " OR " });
            } else {
                // a < x OR a = x AND (b < y OR …)
                self.compare_field(l, &symbol[..1], r, position);
                self.push(" OR ");
                self.compare_field(l, "=", r, position);
                self.push(" AND (");
                depth += 1;
            }
        }
        self.push(&")".repeat(depth));
    }

    fn compare_field(&mut self, left: &Expr, symbol: &str, right: &Expr, position: usize) {
        let extension = self.annotations.field_operators.get(&(position, right.position));
        let shown = qualified(extension.and_then(|extension| self.operator_schema(extension)), symbol);
        self.infix(left, symbol, &shown, right, position);
    }

    fn operator_schema(&self, extension: &str) -> Option<String> {
        self.context.names.as_ref().filter(|_| !self.is_stored())?.extension_qualifier(extension)
    }
}
