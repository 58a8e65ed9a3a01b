//! Recursive-descent parser for `jsonpath`. Accepts the grammar of PostgreSQL's `jsonpath_gram.y`.

use super::lex::{Lexer, Token};
use super::{JsonPath, PathExpr, PathHead, PathMethod, PathOperator, PathRegex, PathStep};
use crate::json::too_deep;
use crate::jsonb::{Jsonb, JsonbBuilder};
use crate::numeric::Numeric;
use crate::{Result, SqlError, SqlState, interrupt};

/// Maximum height of an expression tree.
const MAX_HEIGHT: usize = 400;
/// Maximum nesting of parentheses, subscripts, filters and unary operators.
const MAX_NESTING: usize = 64;

pub fn parse(input: &str) -> Result<JsonPath> {
    let mut parser = Parser {
        lexer: Lexer::new(input),
        token: Token::End,
        nesting: 0,
        filters: 0,
        subscripts: 0,
        misplaced: None,
    };
    parser.advance()?;
    if parser.token == Token::End {
        let message = format!("invalid input syntax for type jsonpath: \"{input}\"");
        return Err(SqlError::new(SqlState::INVALID_TEXT, message));
    }
    let is_strict = parser.is_word("strict");
    if is_strict || parser.is_word("lax") {
        parser.advance()?;
    }
    let root = parser.expr_or_predicate()?;
    if parser.token != Token::End {
        return Err(parser.unexpected());
    }
    match parser.misplaced {
        Some(error) => Err(error),
        None => Ok(JsonPath { is_strict, root }),
    }
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    token: Token,
    nesting: usize,
    /// Number of filters and of subscripts that enclose the current token.
    filters: usize,
    subscripts: usize,
    /// Error for the first `@` outside a filter or `last` outside a subscript. It is reported only
    /// if there is no syntax error.
    misplaced: Option<SqlError>,
}

fn expression(head: PathHead, steps: Vec<PathStep>) -> Result<PathExpr> {
    let head_height = match &head {
        PathHead::Binary(_, left, right) => left.height.max(right.height),
        PathHead::Signed(_, operand)
        | PathHead::Not(operand)
        | PathHead::IsUnknown(operand)
        | PathHead::Exists(operand)
        | PathHead::LikeRegex(operand, _) => operand.height,
        _ => 0,
    };
    let step_heights = steps.iter().map(|step| match step {
        PathStep::Filter(condition) => condition.height,
        PathStep::Elements(elements) => {
            let ends = elements.iter().flat_map(|(from, to)| std::iter::once(from).chain(to));
            ends.map(|end| end.height).max().unwrap_or(0)
        }
        _ => 0,
    });
    let height = head_height.max(step_heights.max().unwrap_or(0)) + 1 + steps.len();
    if height > MAX_HEIGHT { Err(too_deep()) } else { Ok(PathExpr { head, steps, height }) }
}

fn literal(put: impl FnOnce(&mut JsonbBuilder)) -> Jsonb {
    let mut builder = JsonbBuilder::default();
    put(&mut builder);
    builder.finish()
}

fn number(value: &Numeric) -> PathHead {
    PathHead::Literal(literal(|builder| builder.put_number(value)))
}

impl Parser<'_> {
    fn advance(&mut self) -> Result<()> {
        self.token = self.lexer.next()?;
        Ok(())
    }

    fn unexpected(&self) -> SqlError {
        self.lexer.error("syntax error")
    }

    fn is_symbol(&self, symbol: &str) -> bool {
        matches!(&self.token, Token::Symbol(found) if *found == symbol)
    }

    fn is_word(&self, word: &str) -> bool {
        matches!(&self.token, Token::Word(found) if found.eq_ignore_ascii_case(word))
    }

    fn eat(&mut self, symbol: &str) -> Result<bool> {
        let found = self.is_symbol(symbol);
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    fn eat_word(&mut self, word: &str) -> Result<bool> {
        let found = self.is_word(word);
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    fn expect(&mut self, symbol: &str) -> Result<()> {
        if self.eat(symbol)? { Ok(()) } else { Err(self.unexpected()) }
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.nesting >= MAX_NESTING {
            return Err(too_deep());
        }
        self.nesting += 1;
        let parsed = parse(self);
        self.nesting -= 1;
        parsed
    }

    /// Parses a predicate or a value expression.
    fn expr_or_predicate(&mut self) -> Result<PathExpr> {
        self.logical(PathOperator::Or)
    }

    fn predicate(&mut self) -> Result<PathExpr> {
        let found = self.expr_or_predicate()?;
        if found.is_predicate() { Ok(found) } else { Err(self.unexpected()) }
    }

    fn value(&mut self) -> Result<PathExpr> {
        let found = self.sum()?;
        if found.is_predicate() { Err(self.unexpected()) } else { Ok(found) }
    }

    /// Parses predicates joined by `operator`, which is `||` or `&&`.
    fn logical(&mut self, operator: PathOperator) -> Result<PathExpr> {
        let operand = |parser: &mut Self| match operator {
            PathOperator::Or => parser.logical(PathOperator::And),
            _ => parser.comparison(),
        };
        let mut left = operand(self)?;
        while self.is_symbol(operator.symbol()) {
            interrupt::checkpoint();
            if !left.is_predicate() {
                return Err(self.unexpected());
            }
            self.advance()?;
            let right = operand(self)?;
            if !right.is_predicate() {
                return Err(self.unexpected());
            }
            left = expression(PathHead::Binary(operator, Box::new(left), Box::new(right)), Vec::new())?;
        }
        Ok(left)
    }

    fn comparison(&mut self) -> Result<PathExpr> {
        if self.eat("!")? {
            // The operand of `!` must be parenthesized or an `exists` predicate.
            let is_exists = self.is_word("exists");
            if !is_exists && !self.is_symbol("(") {
                return Err(self.unexpected());
            }
            let operand = self.primary()?;
            if !operand.is_predicate() {
                return Err(self.unexpected());
            }
            return expression(PathHead::Not(Box::new(operand)), Vec::new());
        }
        let left = self.sum()?;
        let operator = match &self.token {
            Token::Symbol("==") => PathOperator::Equal,
            Token::Symbol("!=" | "<>") => PathOperator::NotEqual,
            Token::Symbol("<") => PathOperator::Less,
            Token::Symbol(">") => PathOperator::Greater,
            Token::Symbol("<=") => PathOperator::LessOrEqual,
            Token::Symbol(">=") => PathOperator::GreaterOrEqual,
            Token::Word(word) if word.eq_ignore_ascii_case("starts") => PathOperator::StartsWith,
            Token::Word(word) if word.eq_ignore_ascii_case("like_regex") => {
                return self.like_regex(left);
            }
            _ => return Ok(left),
        };
        if left.is_predicate() {
            return Err(self.unexpected());
        }
        self.advance()?;
        let right = if operator == PathOperator::StartsWith {
            if !self.eat_word("with")? {
                return Err(self.unexpected());
            }
            let head = match std::mem::replace(&mut self.token, Token::End) {
                Token::String(text) => PathHead::Literal(literal(|builder| builder.put_string(&text))),
                Token::Variable(name) => PathHead::Variable(name),
                _ => return Err(self.unexpected()),
            };
            self.advance()?;
            expression(head, Vec::new())?
        } else {
            self.value()?
        };
        expression(PathHead::Binary(operator, Box::new(left), Box::new(right)), Vec::new())
    }

    fn like_regex(&mut self, left: PathExpr) -> Result<PathExpr> {
        if left.is_predicate() {
            return Err(self.unexpected());
        }
        self.advance()?;
        let Token::String(pattern) = self.token.clone() else { return Err(self.unexpected()) };
        self.advance()?;
        let mut given = String::new();
        if self.eat_word("flag")? {
            let Token::String(flags) = self.token.clone() else { return Err(self.unexpected()) };
            self.advance()?;
            given = flags;
        }
        if let Some(flag) = given.chars().find(|flag| !"ismxq".contains(*flag)) {
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, "invalid input syntax for type jsonpath")
                .detail(format!("Unrecognized flag character \"{flag}\" in LIKE_REGEX predicate.")));
        }
        if given.contains('x') && !given.contains('q') {
            let message = "XQuery \"x\" flag (expanded regular expressions) is not implemented";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let regex =
            PathRegex { pattern, flags: "ismxq".chars().filter(|flag| given.contains(*flag)).collect() };
        crate::regexp::check_regex(&regex.pattern, &regex.options())?;
        expression(PathHead::LikeRegex(Box::new(left), regex), Vec::new())
    }

    fn sum(&mut self) -> Result<PathExpr> {
        self.arithmetic(&[("+", PathOperator::Add), ("-", PathOperator::Subtract)], |parser| {
            let symbols =
                [("*", PathOperator::Multiply), ("/", PathOperator::Divide), ("%", PathOperator::Modulo)];
            parser.arithmetic(&symbols, Parser::signed)
        })
    }

    fn arithmetic(
        &mut self,
        symbols: &[(&str, PathOperator)],
        operand: impl Fn(&mut Self) -> Result<PathExpr>,
    ) -> Result<PathExpr> {
        let mut left = operand(self)?;
        while let Some((_, operator)) = symbols.iter().find(|(symbol, _)| self.is_symbol(symbol)) {
            interrupt::checkpoint();
            if left.is_predicate() {
                return Err(self.unexpected());
            }
            self.advance()?;
            let right = operand(self)?;
            if right.is_predicate() {
                return Err(self.unexpected());
            }
            left = expression(PathHead::Binary(*operator, Box::new(left), Box::new(right)), Vec::new())?;
        }
        Ok(left)
    }

    fn signed(&mut self) -> Result<PathExpr> {
        let is_negative = self.is_symbol("-");
        if !is_negative && !self.is_symbol("+") {
            return self.primary();
        }
        self.advance()?;
        let operand = self.nested(Parser::signed)?;
        if operand.is_predicate() {
            return Err(self.unexpected());
        }
        if operand.steps.is_empty()
            && let PathHead::Literal(value) = &operand.head
            && let crate::jsonb::JsonbValue::Number(value) = value.root().value()
        {
            let value = value.to_numeric();
            return expression(number(&if is_negative { value.neg() } else { value }), Vec::new());
        }
        expression(PathHead::Signed(is_negative, Box::new(operand)), Vec::new())
    }

    /// Parses a primary with its accessors, or a parenthesized expression.
    fn primary(&mut self) -> Result<PathExpr> {
        let token = self.token.clone();
        let head = match &token {
            Token::Symbol("(") => return self.nested(Parser::parenthesized),
            Token::Symbol("$") => PathHead::Root,
            Token::Symbol("@") => {
                if self.filters == 0 {
                    self.record_misplaced("@ is not allowed in root expressions");
                }
                PathHead::Current
            }
            Token::Variable(name) => PathHead::Variable(name.clone()),
            Token::String(text) => PathHead::Literal(literal(|builder| builder.put_string(text))),
            Token::Integer(_) | Token::Number(_) => {
                number(&token.number()?.expect("lexer validated the number"))
            }
            Token::Word(word) => match word.as_str() {
                "null" => PathHead::Literal(literal(JsonbBuilder::put_null)),
                "true" | "false" => PathHead::Literal(literal(|builder| builder.put_bool(word == "true"))),
                word if word.eq_ignore_ascii_case("last") => {
                    if self.subscripts == 0 {
                        self.record_misplaced("LAST is allowed only in array subscripts");
                    }
                    PathHead::Last
                }
                word if word.eq_ignore_ascii_case("exists") => {
                    self.advance()?;
                    self.expect("(")?;
                    let operand = self.nested(Parser::value)?;
                    self.expect(")")?;
                    return expression(PathHead::Exists(Box::new(operand)), Vec::new());
                }
                _ => return Err(self.unexpected()),
            },
            _ => return Err(self.unexpected()),
        };
        self.advance()?;
        let steps = self.steps()?;
        expression(head, steps)
    }

    fn record_misplaced(&mut self, message: &'static str) {
        self.misplaced.get_or_insert_with(|| SqlError::new(SqlState::SYNTAX_ERROR, message));
    }

    fn parenthesized(&mut self) -> Result<PathExpr> {
        self.advance()?;
        let inner = self.expr_or_predicate()?;
        self.expect(")")?;
        if inner.is_predicate() && self.eat_word("is")? {
            if !self.eat_word("unknown")? {
                return Err(self.unexpected());
            }
            return expression(PathHead::IsUnknown(Box::new(inner)), Vec::new());
        }
        let mut steps = inner.steps;
        steps.extend(self.steps()?);
        expression(inner.head, steps)
    }

    fn steps(&mut self) -> Result<Vec<PathStep>> {
        let mut steps = Vec::new();
        loop {
            interrupt::checkpoint();
            steps.push(if self.eat(".")? {
                self.member()?
            } else if self.eat("[")? {
                let step = if self.eat("*")? { PathStep::AnyElement } else { self.elements()? };
                self.expect("]")?;
                step
            } else if self.eat("?")? {
                self.expect("(")?;
                self.filters += 1;
                let condition = self.nested(Parser::predicate)?;
                self.filters -= 1;
                self.expect(")")?;
                PathStep::Filter(condition)
            } else {
                return Ok(steps);
            });
            if steps.len() > MAX_HEIGHT {
                return Err(too_deep());
            }
        }
    }

    fn elements(&mut self) -> Result<PathStep> {
        self.subscripts += 1;
        let mut elements = Vec::new();
        loop {
            interrupt::checkpoint();
            let from = self.nested(Parser::value)?;
            let to = if self.eat_word("to")? { Some(self.nested(Parser::value)?) } else { None };
            elements.push((from, to));
            if !self.eat(",")? {
                break;
            }
        }
        self.subscripts -= 1;
        Ok(PathStep::Elements(elements))
    }

    /// Parses the accessor after a dot.
    fn member(&mut self) -> Result<PathStep> {
        if self.eat("*")? {
            return Ok(PathStep::AnyKey);
        }
        if self.eat("**")? {
            return self.levels();
        }
        let (name, is_quoted) = match std::mem::replace(&mut self.token, Token::End) {
            Token::Word(name) => (name, false),
            Token::String(name) => (name, true),
            other => {
                self.token = other;
                return Err(self.unexpected());
            }
        };
        self.advance()?;
        let method = PathMethod::ALL.into_iter().find(|method| method.name().eq_ignore_ascii_case(&name));
        let is_datetime = name.eq_ignore_ascii_case("datetime");
        if is_quoted || !self.is_symbol("(") || method.is_none() && !is_datetime {
            return Ok(PathStep::Key(name));
        }
        self.advance()?;
        let mut template = None;
        if is_datetime && let Token::String(text) = &self.token {
            template = Some(text.clone());
            self.advance()?;
        }
        let step = match method {
            Some(method) => PathStep::Method(method, self.method_arguments(method)?),
            None => PathStep::DateTime(template),
        };
        self.expect(")")?;
        Ok(step)
    }

    /// Parses the optional precision of a method, and the scale of `.decimal()`.
    fn method_arguments(&mut self, method: PathMethod) -> Result<Vec<i64>> {
        let (is_decimal, mut args) = (method == PathMethod::Decimal, Vec::new());
        if self.is_symbol(")") || !is_decimal && (!method.is_datetime() || method == PathMethod::Date) {
            return Ok(args);
        }
        while args.is_empty() || is_decimal && self.eat(",")? {
            let is_negative = is_decimal && !self.eat("+")? && self.eat("-")?;
            let Token::Integer(digits) = &self.token else { return Err(self.unexpected()) };
            // The evaluator rejects a value that is out of range.
            let value = digits.parse().unwrap_or(i64::MAX);
            args.push(if is_negative { -value } else { value });
            self.advance()?;
        }
        if args.len() > 2 {
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, "invalid input syntax for type jsonpath")
                .detail(".decimal() can only have an optional precision[,scale]."));
        }
        Ok(args)
    }

    fn levels(&mut self) -> Result<PathStep> {
        if !self.eat("{")? {
            return Ok(PathStep::Any { first: 0, last: u32::MAX });
        }
        let first = self.level()?;
        let last = if self.eat_word("to")? { self.level()? } else { first };
        self.expect("}")?;
        Ok(PathStep::Any { first, last })
    }

    fn level(&mut self) -> Result<u32> {
        let level = match &self.token {
            Token::Integer(digits) => digits.parse::<i32>().map(|level| level as u32).map_err(|_| {
                let message = format!("value \"{digits}\" is out of range for type integer");
                SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message)
            })?,
            Token::Word(word) if word.eq_ignore_ascii_case("last") => u32::MAX,
            _ => return Err(self.unexpected()),
        };
        self.advance()?;
        Ok(level)
    }
}
