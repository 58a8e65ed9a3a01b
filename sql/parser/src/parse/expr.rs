//! Parses value expressions by precedence climbing. A run of operators with the same precedence
//! becomes one flat node, so long chains do not deepen the tree.

use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::keyword;

use super::lex::{self, TokenKind};
use super::{MAX_DEPTH, Parser, too_complex};
use crate::ast::{
    ChainLink, Expr, ExprKind, FunctionCall, Ident, LikeKind, Literal, ObjectName, OperatorName, TypeName,
};

/// Operator precedences, from lowest to highest (PostgreSQL manual, "Operator Precedence").
mod level {
    pub const OR: u8 = 1;
    pub const AND: u8 = 2;
    pub const NOT: u8 = 3;
    pub const IS: u8 = 4;
    pub const COMPARE: u8 = 5;
    pub const RANGE: u8 = 6;
    pub const OPERATOR: u8 = 7;
    pub const ADD: u8 = 8;
    pub const MULTIPLY: u8 = 9;
    pub const POWER: u8 = 10;
    pub const AT: u8 = 11;
    pub const COLLATE: u8 = 12;
    pub const SIGN: u8 = 13;
}

/// Lowest precedence allowed in a DEFAULT expression, so that parsing stops before NOT NULL.
pub(super) const DEFAULT_EXPR_PRECEDENCE: u8 = level::COMPARE;

/// The classes of operators that can follow an operand.
enum Infix {
    Or,
    And,
    Is,
    Binary(u8),
    Range,
    At,
    Collate,
    Overlaps,
}

impl Infix {
    fn level(&self) -> u8 {
        match self {
            Infix::Or => level::OR,
            Infix::And => level::AND,
            Infix::Is => level::IS,
            Infix::Binary(level) => *level,
            Infix::Range => level::RANGE,
            Infix::Overlaps => level::OPERATOR,
            Infix::At => level::AT,
            Infix::Collate => level::COLLATE,
        }
    }
}

impl Parser<'_> {
    /// Parses a complete expression.
    pub(super) fn expr(&mut self) -> Result<Expr> {
        self.expr_above(level::OR)
    }

    /// Parses an operand of BETWEEN, LIKE or a similar construct. It excludes comparisons and
    /// operators of lower precedence.
    pub(super) fn range_operand(&mut self) -> Result<Expr> {
        self.expr_above(level::OPERATOR)
    }

    /// Parses an expression whose operators have precedence `min` or higher.
    pub(super) fn expr_above(&mut self, min: u8) -> Result<Expr> {
        self.nested(|p| {
            let sibling_height = std::mem::take(&mut p.height);
            let first = p.prefix()?;
            let result = p.infix(first, min)?;
            p.height = p.height.max(sibling_height);
            Ok(result)
        })
    }

    /// Parses the operators after `left` that have precedence `min` or higher.
    fn infix(&mut self, mut left: Expr, min: u8) -> Result<Expr> {
        // Comparisons, IS and BETWEEN are non-associative: two in a row are a syntax error.
        let mut ceiling = u8::MAX;
        let mut count = 0;
        while let Some(infix) = self.next_infix()? {
            count += 1;
            if count > MAX_DEPTH {
                return Err(too_complex("stack depth limit exceeded", self.token.start));
            }
            let level = infix.level();
            if level < min {
                break;
            }
            if level > ceiling || (level == ceiling && matches!(level, level::IS..=level::RANGE)) {
                return Err(self.unexpected());
            }
            ceiling = level;
            self.wrap(self.token.start)?;
            left = match infix {
                Infix::Or | Infix::And => self.and_or_chain(left, matches!(infix, Infix::Or))?,
                Infix::Is => self.is_test(left)?,
                Infix::Binary(_) => self.chain(left, level)?,
                Infix::Range => self.range_test(left)?,
                Infix::At => self.at_time_zone(left)?,
                Infix::Overlaps => self.overlaps(left)?,
                Infix::Collate => {
                    let position = self.advance()?.start;
                    let name = self.ident_if(|_| true)?;
                    let collation = self.object_name_after(name)?;
                    self.node(position, ExprKind::Collate { operand: Box::new(left), collation })?
                }
            };
        }
        Ok(left)
    }

    fn next_infix(&mut self) -> Result<Option<Infix>> {
        let text = self.text();
        Ok(match self.token.kind {
            TokenKind::Operator => Some(Infix::Binary(match text {
                "=" | "<" | ">" | "<=" | ">=" | "<>" | "!=" => level::COMPARE,
                "+" | "-" => level::ADD,
                "*" | "/" | "%" => level::MULTIPLY,
                "^" => level::POWER,
                _ => level::OPERATOR,
            })),
            TokenKind::Word => match text.len() {
                2..=8 => match text.to_ascii_lowercase().as_str() {
                    "or" => Some(Infix::Or),
                    "and" => Some(Infix::And),
                    "is" | "isnull" | "notnull" => Some(Infix::Is),
                    "between" | "in" | "like" | "ilike" => Some(Infix::Range),
                    "similar" if self.peek_is_word(1, "to")? => Some(Infix::Range),
                    "overlaps" => Some(Infix::Overlaps),
                    "not" => {
                        let next = self.peek(1)?;
                        let next = self.text_of(next).to_ascii_lowercase();
                        matches!(next.as_str(), "between" | "in" | "like" | "ilike" | "similar")
                            .then_some(Infix::Range)
                    }
                    "operator" if self.peek_is(1, "(")? => Some(Infix::Binary(level::OPERATOR)),
                    "at" if self.peek_is_word(1, "time")? || self.peek_is_word(1, "local")? => {
                        Some(Infix::At)
                    }
                    "collate" => Some(Infix::Collate),
                    _ => None,
                },
                _ => None,
            },
            _ => None,
        })
    }

    fn and_or_chain(&mut self, left: Expr, or: bool) -> Result<Expr> {
        let (word, level) = if or { ("or", level::OR) } else { ("and", level::AND) };
        let position = self.token.start;
        // As in PostgreSQL, flatten the left operand even if it is parenthesized, but not the right
        // ones.
        let mut items = match left.kind {
            ExprKind::Or(items) if or => items,
            ExprKind::And(items) if !or => items,
            _ => vec![left],
        };
        while self.eat_word(word)? {
            items.push(self.expr_above(level + 1)?);
        }
        self.node(position, if or { ExprKind::Or(items) } else { ExprKind::And(items) })
    }

    pub(super) fn operator(&mut self) -> Result<OperatorName> {
        if self.eat_word("operator")? {
            self.expect("(")?;
            let schema = if self.token.kind == TokenKind::Operator {
                None
            } else {
                let schema = self.label()?.name;
                self.expect(".")?;
                Some(schema)
            };
            if self.token.kind != TokenKind::Operator {
                return Err(self.unexpected());
            }
            let symbol = self.text().to_owned();
            self.advance()?;
            self.expect(")")?;
            return Ok(OperatorName { schema, symbol });
        }
        if self.token.kind != TokenKind::Operator {
            return Err(self.unexpected());
        }
        let symbol = if self.is("!=") { "<>" } else { self.text() }.to_owned();
        self.advance()?;
        Ok(OperatorName { schema: None, symbol })
    }

    /// Parses a run of binary operators of one precedence. A right operand may be `ANY (...)` or
    /// `ALL (...)`.
    fn chain(&mut self, left: Expr, level: u8) -> Result<Expr> {
        let first_position = self.token.start;
        let mut first = left;
        let mut rest = Vec::new();
        loop {
            let position = self.token.start;
            let operator = self.operator()?;
            if self.is_any(&["any", "some", "all"]) && self.peek_is(1, "(")? {
                if !rest.is_empty() {
                    first = self.node(
                        first_position,
                        ExprKind::Chain { first: Box::new(first), rest: std::mem::take(&mut rest) },
                    )?;
                }
                self.wrap(position)?;
                first = self.quantified(first, operator, position)?;
            } else {
                let operand = self.expr_above(level + 1)?;
                rest.push(ChainLink { operator, operand, position });
            }
            let more = matches!(self.next_infix()?, Some(Infix::Binary(next)) if next == level);
            if level == level::COMPARE || !more {
                break;
            }
        }
        if rest.is_empty() {
            return Ok(first);
        }
        self.node(first_position, ExprKind::Chain { first: Box::new(first), rest })
    }

    fn quantified(&mut self, left: Expr, operator: OperatorName, position: usize) -> Result<Expr> {
        let all = self.is_word("all");
        self.advance()?;
        self.expect("(")?;
        let left = Box::new(left);
        let kind = if self.at_query() {
            let query = Box::new(self.query()?);
            ExprKind::QuantifiedSubquery { left, operator, all, query }
        } else {
            let array = Box::new(self.expr()?);
            ExprKind::QuantifiedArray { left, operator, all, array }
        };
        self.expect(")")?;
        self.node(position, kind)
    }

    fn is_test(&mut self, left: Expr) -> Result<Expr> {
        let position = self.token.start;
        let operand = Box::new(left);
        if self.eat_word("isnull")? {
            return self.node(position, ExprKind::IsNull { operand, negated: false });
        }
        if self.eat_word("notnull")? {
            return self.node(position, ExprKind::IsNull { operand, negated: true });
        }
        self.expect_word("is")?;
        let negated = self.eat_word("not")?;
        let kind = if self.eat_word("null")? {
            ExprKind::IsNull { operand, negated }
        } else if self.eat_word("true")? {
            ExprKind::IsBool { operand, value: Some(true), negated }
        } else if self.eat_word("false")? {
            ExprKind::IsBool { operand, value: Some(false), negated }
        } else if self.eat_word("unknown")? {
            ExprKind::IsBool { operand, value: None, negated }
        } else if self.eat_words(&["distinct", "from"])? {
            let right = Box::new(self.expr_above(level::IS + 1)?);
            ExprKind::IsDistinct { left: operand, right, negated }
        } else if self.is_any(&["json", "document"]) {
            let test = self.format_predicate(*operand)?;
            if !negated {
                return Ok(test);
            }
            ExprKind::Not(Box::new(test))
        } else {
            return self.normalized(*operand, negated);
        };
        self.node(position, kind)
    }

    /// Parses `[NOT] BETWEEN`, `IN`, `LIKE`, `ILIKE` or `SIMILAR TO`.
    fn range_test(&mut self, left: Expr) -> Result<Expr> {
        let position = self.token.start;
        let negated = self.eat_word("not")?;
        let left = Box::new(left);
        if self.eat_word("between")? {
            let symmetric = self.eat_word("symmetric")?;
            if !symmetric {
                self.eat_word("asymmetric")?;
            }
            let low = Box::new(self.range_operand()?);
            self.expect_word("and")?;
            let high = Box::new(self.range_operand()?);
            return self.node(position, ExprKind::Between { operand: left, low, high, negated, symmetric });
        }
        if self.eat_word("in")? {
            self.expect("(")?;
            let kind = if self.at_query() {
                let query = Box::new(self.query()?);
                ExprKind::InSubquery { left, query, negated }
            } else {
                let mut items = self.comma_separated(Parser::expr)?;
                match items.as_mut_slice() {
                    [Expr { kind: ExprKind::Subquery(_), .. }] => {
                        let Some(Expr { kind: ExprKind::Subquery(query), .. }) = items.pop() else {
                            unreachable!("matched by the enclosing pattern")
                        };
                        ExprKind::InSubquery { left, query, negated }
                    }
                    _ => ExprKind::InList { left, items, negated },
                }
            };
            self.expect(")")?;
            return self.node(position, kind);
        }
        let kind = if self.eat_word("like")? {
            LikeKind::Like
        } else if self.eat_word("ilike")? {
            LikeKind::ILike
        } else {
            self.expect_words(&["similar", "to"])?;
            LikeKind::SimilarTo
        };
        if self.is_any(&["any", "some", "all"]) && self.peek_is(1, "(")? {
            let symbol = match (kind, negated) {
                (LikeKind::Like, false) => "~~",
                (LikeKind::Like, true) => "!~~",
                (LikeKind::ILike, false) => "~~*",
                (LikeKind::ILike, true) => "!~~*",
                (LikeKind::SimilarTo, _) => return Err(self.unexpected()),
            };
            let operator = OperatorName { schema: None, symbol: symbol.to_owned() };
            return self.quantified(*left, operator, position);
        }
        let pattern = Box::new(self.range_operand()?);
        let escape = if self.eat_word("escape")? { Some(Box::new(self.range_operand()?)) } else { None };
        self.node(position, ExprKind::Like { left, pattern, escape, kind, negated })
    }

    fn at_time_zone(&mut self, mut left: Expr) -> Result<Expr> {
        let mut count = 0;
        while self.is_word("at") && (self.peek_is_word(1, "time")? || self.peek_is_word(1, "local")?) {
            let position = self.token.start;
            let mut args = vec![left];
            if !self.eat_words(&["at", "local"])? {
                self.expect_words(&["at", "time", "zone"])?;
                args.insert(0, self.expr_above(level::AT + 1)?);
            }
            self.wrap(position)?;
            left = self.builtin_call(position, "timezone", args)?;
            count += 1;
            if count > MAX_DEPTH {
                return Err(too_complex("stack depth limit exceeded", position));
            }
        }
        Ok(left)
    }

    /// Builds a call to the `pg_catalog` function that implements a special syntax.
    pub(super) fn builtin_call(&mut self, position: usize, name: &str, args: Vec<Expr>) -> Result<Expr> {
        let name =
            ObjectName { schema: Some("pg_catalog".into()), name: name.to_owned(), position, only: false };
        self.node(position, ExprKind::Function(Box::new(FunctionCall::plain(name, args))))
    }

    /// Parses an operand: prefix operators, a primary, and postfix operators such as `::` and `[]`.
    fn prefix(&mut self) -> Result<Expr> {
        let position = self.token.start;
        if self.token.kind == TokenKind::Operator {
            let symbol = self.text().to_owned();
            let level = match symbol.as_str() {
                "+" | "-" => level::SIGN,
                "*" | "/" | "<" | ">" | "=" | "^" | "%" | "<=" | ">=" | "<>" | "!=" => {
                    return Err(self.unexpected());
                }
                _ => level::OPERATOR + 1,
            };
            self.advance()?;
            let operand = self.expr_above(level)?;
            // Like PostgreSQL, fold a minus sign into a numeric literal during parsing.
            if symbol == "-"
                && let ExprKind::Literal(Literal::Integer(text) | Literal::Numeric(text)) = &operand.kind
            {
                // This keeps `- -9223372036854775808` from overflowing: the literal becomes a
                // numeric.
                let text = text.strip_prefix('-').map_or_else(|| format!("-{text}"), str::to_owned);
                let literal = match operand.kind {
                    ExprKind::Literal(Literal::Integer(_)) => Literal::Integer(text),
                    _ => Literal::Numeric(text),
                };
                return Ok(Expr { kind: ExprKind::Literal(literal), position });
            }
            let operator = OperatorName { schema: None, symbol };
            return self.node(position, ExprKind::Unary { operator, operand: Box::new(operand) });
        }
        if self.is_word("operator") && self.peek_is(1, "(")? {
            let operator = self.operator()?;
            let operand = Box::new(self.expr_above(level::OPERATOR + 1)?);
            return self.node(position, ExprKind::Unary { operator, operand });
        }
        if self.eat_word("not")? {
            let operand = Box::new(self.expr_above(level::NOT)?);
            return self.node(position, ExprKind::Not(operand));
        }
        let primary = self.primary()?;
        self.postfix(primary)
    }

    fn postfix(&mut self, mut expr: Expr) -> Result<Expr> {
        let mut count = 0;
        loop {
            let position = self.token.start;
            if self.eat("::")? {
                let ty = self.type_name()?;
                expr = self.node(position, ExprKind::Cast { operand: Box::new(expr), ty })?;
            } else if self.eat("[")? {
                // If the primary is already a subscript, it must have been parenthesized.
                if count == 0 && matches!(expr.kind, ExprKind::Subscript { .. } | ExprKind::Slice { .. }) {
                    let position = expr.position;
                    expr = self.node(position, ExprKind::Grouped(Box::new(expr)))?;
                }
                expr = self.subscript(expr, position)?;
            } else if self.is(".")
                && (!matches!(expr.kind, ExprKind::Column(_)) || self.previous_ends_with(")"))
            {
                self.advance()?;
                let operand = Box::new(expr);
                let kind = if self.eat("*")? {
                    ExprKind::Fields(operand)
                } else {
                    ExprKind::Field { operand, name: self.label()? }
                };
                expr = self.node(position, kind)?;
            } else {
                return Ok(expr);
            }
            self.wrap(position)?;
            count += 1;
            if count > MAX_DEPTH {
                return Err(too_complex("stack depth limit exceeded", position));
            }
        }
    }

    /// Returns true if the previous token ends with `end`.
    fn previous_ends_with(&self, end: &str) -> bool {
        self.sql[..self.previous_end].ends_with(end)
    }

    pub(super) fn subscript(&mut self, array: Expr, position: usize) -> Result<Expr> {
        let array = Box::new(array);
        let low = if self.is(":") { None } else { Some(Box::new(self.expr()?)) };
        let kind = if self.eat(":")? {
            let high = if self.is("]") { None } else { Some(Box::new(self.expr()?)) };
            ExprKind::Slice { array, low, high }
        } else {
            let Some(index) = low else { return Err(self.unexpected()) };
            ExprKind::Subscript { array, index }
        };
        self.expect("]")?;
        self.node(position, kind)
    }

    fn literal(&mut self, literal: Literal) -> Result<Expr> {
        let token = self.advance()?;
        self.node(token.start, ExprKind::Literal(literal))
    }

    /// Parses a primary expression, without prefix or postfix operators.
    pub(super) fn primary(&mut self) -> Result<Expr> {
        let position = self.token.start;
        match self.token.kind {
            TokenKind::Integer => self.literal(Literal::Integer(self.decimal_text()?)),
            TokenKind::Numeric => self.literal(Literal::Numeric(self.decimal_text()?)),
            TokenKind::String if self.text().starts_with(['n', 'N']) => self.national_literal(),
            TokenKind::String
            | TokenKind::EscapeString
            | TokenKind::UnicodeString
            | TokenKind::DollarString => {
                let text = self.string()?;
                self.node(position, ExprKind::Literal(Literal::String(text)))
            }
            TokenKind::BitString => {
                let (base, digits) = self.text().split_at(1);
                let bits = format!("{base}{}", lex::unquote(digits, '\''));
                self.literal(Literal::Bits(bits))
            }
            TokenKind::Param => {
                let number = self.text()[1..].parse::<usize>().unwrap_or(usize::MAX);
                if number > 65_535 {
                    return Err(SqlError::new(
                        SqlState::UNDEFINED_PARAMETER,
                        format!("there is no parameter {}", self.text()),
                    )
                    .at(position));
                }
                self.advance()?;
                // `$0` is the name of a PL/pgSQL variable.
                let variable =
                    || ExprKind::Column(vec![crate::ast::Ident { name: "$0".to_owned(), position }]);
                self.node(position, number.checked_sub(1).map_or_else(variable, ExprKind::Param))
            }
            TokenKind::Punctuation if self.is("(") => self.parenthesized_primary(),
            TokenKind::Word => self.word_primary(),
            TokenKind::Quoted | TokenKind::UnicodeIdent => self.name_primary(),
            _ => Err(self.unexpected()),
        }
    }

    fn parenthesized_primary(&mut self) -> Result<Expr> {
        let position = self.token.start;
        self.advance()?;
        if self.at_query() {
            let query = self.query()?;
            self.expect(")")?;
            return self.node(position, ExprKind::Subquery(Box::new(query)));
        }
        let first = self.expr()?;
        if let ExprKind::Subquery(_) = first.kind
            && self.at_query_tail()
        {
            // `((SELECT ...) UNION ...)`: the inner parentheses enclose the first operand of a
            // query.
            let ExprKind::Subquery(query) = first.kind else { unreachable!("checked above") };
            let query = self.query_after_nested(*query)?;
            self.expect(")")?;
            return self.node(position, ExprKind::Subquery(Box::new(query)));
        }
        if self.eat(",")? {
            let mut items = vec![first];
            items.extend(self.comma_separated(Parser::expr)?);
            self.expect(")")?;
            return self.node(position, ExprKind::Row(items));
        }
        self.expect(")")?;
        Ok(first)
    }

    fn word_primary(&mut self) -> Result<Expr> {
        let position = self.token.start;
        let word = self.text().to_ascii_lowercase();
        let has_paren = self.peek_is(1, "(")?;
        match word.as_str() {
            "null" => return self.literal(Literal::Null),
            "true" => return self.literal(Literal::Bool(true)),
            "false" => return self.literal(Literal::Bool(false)),
            "default" => {
                self.advance()?;
                return self.node(position, ExprKind::Default);
            }
            "case" => return self.case(),
            "cast" if has_paren => {
                self.advance()?;
                self.expect("(")?;
                let operand = Box::new(self.expr()?);
                self.expect_word("as")?;
                let ty = self.type_name()?;
                self.expect(")")?;
                return self.node(position, ExprKind::Cast { operand, ty });
            }
            "exists" if has_paren => {
                self.advance()?;
                self.expect("(")?;
                let query = Box::new(self.query()?);
                self.expect(")")?;
                return self.node(position, ExprKind::Exists(query));
            }
            "array" => {
                self.advance()?;
                if self.eat("(")? {
                    let query = Box::new(self.query()?);
                    self.expect(")")?;
                    return self.node(position, ExprKind::ArraySubquery(query));
                }
                return self.array(position);
            }
            "row" if has_paren => {
                self.advance()?;
                self.expect("(")?;
                let items = if self.is(")") { Vec::new() } else { self.comma_separated(Parser::expr)? };
                self.expect(")")?;
                return self.node(position, ExprKind::Row(items));
            }
            "coalesce" | "nullif" | "greatest" | "least" if has_paren => {
                self.advance()?;
                let mut args = self.parenthesized(Parser::expr)?;
                let kind = match word.as_str() {
                    "coalesce" => ExprKind::Coalesce(args),
                    "nullif" => {
                        if args.len() != 2 {
                            return Err(lex::error_at(
                                self.sql,
                                self.previous_end - 1,
                                self.previous_end,
                                "syntax error",
                            ));
                        }
                        let second = args.pop().expect("two arguments");
                        ExprKind::NullIf(Box::new(args.pop().expect("two arguments")), Box::new(second))
                    }
                    word => ExprKind::MinMax { greatest: word == "greatest", args },
                };
                return self.node(position, kind);
            }
            "grouping" if has_paren => {
                self.advance()?;
                let args = self.parenthesized(Parser::expr)?;
                return self.node(position, ExprKind::Grouping(args));
            }
            _ => {}
        }
        if let Some(call) = self.special_function(&word, has_paren)? {
            return Ok(call);
        }
        if let Some(literal) = self.typed_literal(&word)? {
            return Ok(literal);
        }
        self.name_primary()
    }

    /// Parses `type 'literal'`. Backtracks and returns `None` if the input has another form.
    fn typed_literal(&mut self, word: &str) -> Result<Option<Expr>> {
        let position = self.token.start;
        let begin = (self.token, self.previous_end);
        let is_type_keyword = matches!(
            word,
            "int"
                | "integer"
                | "smallint"
                | "bigint"
                | "real"
                | "boolean"
                | "double"
                | "float"
                | "decimal"
                | "dec"
                | "numeric"
                | "character"
                | "bit"
                | "char"
                | "nchar"
                | "national"
                | "varchar"
                | "time"
                | "timestamp"
                | "interval"
        );
        let next = self.peek(1)?;
        let string_next = matches!(
            next.kind,
            TokenKind::String | TokenKind::EscapeString | TokenKind::UnicodeString | TokenKind::DollarString
        );
        if !(is_type_keyword || string_next && keyword::is_function_name(word)) {
            return Ok(None);
        }
        let Ok(mut ty) = self.simple_type_name() else {
            self.rewind(begin.0, begin.1);
            return Ok(None);
        };
        if !self.at_string() {
            self.rewind(begin.0, begin.1);
            return Ok(None);
        }
        let string = self.token.start;
        let text = self.string()?;
        if ty.name == "interval" && ty.modifiers.is_empty() {
            ty.modifiers = self.interval_fields()?;
        }
        ty.position = position;
        if matches!(ty.name.as_str(), "bit" | "bpchar") && !self.sql[..string].trim_end().ends_with(')') {
            // Without an explicit length, the literal keeps its own length instead of the default
            // of 1.
            ty.modifiers.clear();
        }
        let operand = Box::new(self.node(string, ExprKind::Literal(Literal::String(text)))?);
        Ok(Some(self.node(position, ExprKind::Cast { operand, ty })?))
    }

    /// Parses `N'text'`, a constant of type `character` without a length limit.
    fn national_literal(&mut self) -> Result<Expr> {
        let position = self.token.start;
        let text = self.string()?;
        let operand = Box::new(self.node(position + 1, ExprKind::Literal(Literal::String(text)))?);
        let ty = crate::ast::TypeName {
            schema: None,
            name: "bpchar".into(),
            modifiers: Vec::new(),
            array: false,
            position,
        };
        self.node(position, ExprKind::Cast { operand, ty })
    }

    fn array(&mut self, position: usize) -> Result<Expr> {
        self.nested(|p| {
            p.expect("[")?;
            let mut items = Vec::new();
            if !p.is("]") {
                items = p.comma_separated(|p| {
                    let position = p.token.start;
                    if p.is("[") { p.array(position) } else { p.expr() }
                })?;
            }
            p.expect("]")?;
            p.node(position, ExprKind::Array(items))
        })
    }

    fn case(&mut self) -> Result<Expr> {
        let position = self.advance()?.start;
        let operand = if self.is_word("when") { None } else { Some(Box::new(self.expr()?)) };
        let mut whens = Vec::new();
        while self.eat_word("when")? {
            let condition = self.expr()?;
            self.expect_word("then")?;
            whens.push((condition, self.expr()?));
        }
        if whens.is_empty() {
            return Err(self.unexpected());
        }
        let otherwise = if self.eat_word("else")? { Some(Box::new(self.expr()?)) } else { None };
        self.expect_word("end")?;
        self.node(position, ExprKind::Case { operand, whens, otherwise })
    }

    /// Parses a column reference or a function call.
    fn name_primary(&mut self) -> Result<Expr> {
        let position = self.token.start;
        let is_unquoted = self.token.kind == TokenKind::Word;
        let word = self.text().to_owned();
        let first = self.ident_if(|word| keyword::is_column_name(word) || keyword::is_function_name(word))?;
        let mut parts = vec![first];
        while self.is(".") {
            self.advance()?;
            if self.is("*") {
                self.advance()?;
                return self.node(position, ExprKind::Wildcard(parts));
            }
            parts.push(self.label()?);
        }
        if self.is("(") {
            if is_unquoted && parts.len() == 1 && !keyword::is_function_name(&word) {
                return Err(self.unexpected());
            }
            return self.function_call(parts);
        }
        if is_unquoted && parts.len() == 1 && !keyword::is_column_name(&word) {
            return Err(lex::error_at(self.sql, position, position + word.len(), "syntax error"));
        }
        if parts.len() > 1 && self.at_string() {
            // `pg_catalog.regclass 'x'`
            let operand_position = self.token.start;
            let text = self.string()?;
            let operand = Box::new(self.node(operand_position, ExprKind::Literal(Literal::String(text)))?);
            let name = parts.pop().expect("name has at least one part").name;
            let schema = parts.pop().map(|part| part.name);
            let ty = TypeName { schema, name, modifiers: Vec::new(), array: false, position };
            return self.node(position, ExprKind::Cast { operand, ty });
        }
        self.node(position, ExprKind::Column(parts))
    }

    fn function_call(&mut self, mut parts: Vec<Ident>) -> Result<Expr> {
        let position = parts[0].position;
        let name = parts.pop().expect("name has at least one part").name;
        let schema = parts.pop().map(|part| part.name);
        let call = self.call_arguments(ObjectName { schema, name, position, only: false })?;
        self.node(position, ExprKind::Function(Box::new(call)))
    }

    /// Parses the argument list of a call and its WITHIN GROUP, FILTER and OVER clauses.
    pub(super) fn call_arguments(&mut self, name: ObjectName) -> Result<FunctionCall> {
        let mut call = FunctionCall::plain(name, Vec::new());
        self.expect("(")?;
        if self.is("*") && self.peek_is(1, ")")? {
            self.advance()?;
            call.star = true;
        } else if !self.is(")") {
            call.distinct = self.eat_word("distinct")?;
            if !call.distinct {
                self.eat_word("all")?;
            }
            call.args = self.comma_separated(|p| {
                call.variadic = p.eat_word("variadic")?;
                if p.peek_is(1, "=>")? || p.peek_is(1, ":=")? {
                    call.names.push(p.ident_if(keyword::is_function_name)?);
                    p.advance()?;
                } else if !call.names.is_empty() {
                    let message = "positional argument cannot follow named argument";
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(p.token.start));
                }
                let arg = p.expr()?;
                // Only the last argument may be VARIADIC.
                if call.variadic && p.is(",") { Err(p.unexpected()) } else { Ok(arg) }
            })?;
            if self.is_word("order") {
                call.order_by = self.order_by()?;
            }
        }
        self.expect(")")?;
        let within = self.token.start;
        if self.eat_words(&["within", "group"])? {
            let conflicts = [
                (!call.order_by.is_empty(), "multiple ORDER BY clauses with WITHIN GROUP"),
                (call.distinct, "DISTINCT with WITHIN GROUP"),
                (call.variadic, "VARIADIC with WITHIN GROUP"),
            ];
            if let Some((_, what)) = conflicts.iter().find(|(given, _)| *given) {
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, format!("cannot use {what}")).at(within));
            }
            self.expect("(")?;
            call.order_by = self.order_by()?;
            call.within_group = true;
            self.expect(")")?;
        }
        self.filter_and_over(&mut call)?;
        Ok(call)
    }

    pub(super) fn filter_and_over(&mut self, call: &mut FunctionCall) -> Result<()> {
        if self.is_word("filter") && self.peek_is(1, "(")? {
            self.advance()?;
            self.advance()?;
            self.expect_word("where")?;
            call.filter = Some(self.expr()?);
            self.expect(")")?;
        }
        if self.eat_word("over")? {
            call.over = Some(Box::new(self.over()?));
        }
        Ok(())
    }
}
