//! The grammar of `jsonpath`.

use super::lex::{Lexer, Token};
use super::{Expression, Head, JsonPath, Method, Operator, Regex, Step};
use crate::interrupt;
use crate::types::json::too_deep;
use crate::types::jsonb::{Builder, Jsonb};
use crate::types::numeric::Numeric;
use crate::{Result, SqlError, SqlState};

/// Greatest height of an expression.
const MAX_HEIGHT: usize = 400;
/// Brackets within each other.
const MAX_NESTING: usize = 64;

/// Reads a path.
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
    let root = parser.any()?;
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
    /// Filters and subscripts around the present token.
    filters: usize,
    subscripts: usize,
    /// The first `@` or `last` that has nothing to stand for.
    misplaced: Option<SqlError>,
}

fn expression(head: Head, steps: Vec<Step>) -> Result<Expression> {
    let below = match &head {
        Head::Binary(_, left, right) => left.height.max(right.height),
        Head::Signed(_, one)
        | Head::Not(one)
        | Head::IsUnknown(one)
        | Head::Exists(one)
        | Head::LikeRegex(one, _) => one.height,
        _ => 0,
    };
    let within = steps.iter().map(|step| match step {
        Step::Filter(condition) => condition.height,
        Step::Elements(elements) => {
            let ends = elements.iter().flat_map(|(from, to)| std::iter::once(from).chain(to));
            ends.map(|end| end.height).max().unwrap_or(0)
        }
        _ => 0,
    });
    let height = below.max(within.max().unwrap_or(0)) + 1 + steps.len();
    if height > MAX_HEIGHT { Err(too_deep()) } else { Ok(Expression { head, steps, height }) }
}

fn literal(put: impl FnOnce(&mut Builder)) -> Jsonb {
    let mut builder = Builder::default();
    put(&mut builder);
    builder.finish()
}

fn number(value: &Numeric) -> Head {
    Head::Literal(literal(|builder| builder.put_number(value)))
}

impl Parser<'_> {
    fn advance(&mut self) -> Result<()> {
        self.token = self.lexer.next()?;
        Ok(())
    }

    fn unexpected(&self) -> SqlError {
        self.lexer.error("syntax error")
    }

    fn is(&self, sign: &str) -> bool {
        matches!(&self.token, Token::Sign(found) if *found == sign)
    }

    fn is_word(&self, word: &str) -> bool {
        matches!(&self.token, Token::Word(found) if found.eq_ignore_ascii_case(word))
    }

    fn eat(&mut self, sign: &str) -> Result<bool> {
        let found = self.is(sign);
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

    fn expect(&mut self, sign: &str) -> Result<()> {
        if self.eat(sign)? { Ok(()) } else { Err(self.unexpected()) }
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

    /// A condition or a value.
    fn any(&mut self) -> Result<Expression> {
        self.joined(Operator::Or)
    }

    fn condition(&mut self) -> Result<Expression> {
        let found = self.any()?;
        if found.is_condition() { Ok(found) } else { Err(self.unexpected()) }
    }

    fn value(&mut self) -> Result<Expression> {
        let found = self.sum()?;
        if found.is_condition() { Err(self.unexpected()) } else { Ok(found) }
    }

    /// Conditions with `||` or `&&` between them.
    fn joined(&mut self, operator: Operator) -> Result<Expression> {
        let operand = |parser: &mut Self| match operator {
            Operator::Or => parser.joined(Operator::And),
            _ => parser.comparison(),
        };
        let mut left = operand(self)?;
        while self.is(operator.symbol()) {
            interrupt::checkpoint();
            if !left.is_condition() {
                return Err(self.unexpected());
            }
            self.advance()?;
            let right = operand(self)?;
            if !right.is_condition() {
                return Err(self.unexpected());
            }
            left = expression(Head::Binary(operator, Box::new(left), Box::new(right)), Vec::new())?;
        }
        Ok(left)
    }

    fn comparison(&mut self) -> Result<Expression> {
        if self.eat("!")? {
            // What is denied stands in brackets, or is `exists`.
            let is_exists = self.is_word("exists");
            if !is_exists && !self.is("(") {
                return Err(self.unexpected());
            }
            let operand = self.primary()?;
            if !operand.is_condition() {
                return Err(self.unexpected());
            }
            return expression(Head::Not(Box::new(operand)), Vec::new());
        }
        let left = self.sum()?;
        let operator = match &self.token {
            Token::Sign("==") => Operator::Equal,
            Token::Sign("!=" | "<>") => Operator::NotEqual,
            Token::Sign("<") => Operator::Less,
            Token::Sign(">") => Operator::Greater,
            Token::Sign("<=") => Operator::LessOrEqual,
            Token::Sign(">=") => Operator::GreaterOrEqual,
            Token::Word(word) if word.eq_ignore_ascii_case("starts") => Operator::StartsWith,
            Token::Word(word) if word.eq_ignore_ascii_case("like_regex") => {
                return self.like_regex(left);
            }
            _ => return Ok(left),
        };
        if left.is_condition() {
            return Err(self.unexpected());
        }
        self.advance()?;
        let right = if operator == Operator::StartsWith {
            if !self.eat_word("with")? {
                return Err(self.unexpected());
            }
            let head = match std::mem::replace(&mut self.token, Token::End) {
                Token::String(text) => Head::Literal(literal(|builder| builder.put_string(&text))),
                Token::Variable(name) => Head::Variable(name),
                _ => return Err(self.unexpected()),
            };
            self.advance()?;
            expression(head, Vec::new())?
        } else {
            self.value()?
        };
        expression(Head::Binary(operator, Box::new(left), Box::new(right)), Vec::new())
    }

    fn like_regex(&mut self, left: Expression) -> Result<Expression> {
        if left.is_condition() {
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
        let regex = Regex { pattern, flags: "ismxq".chars().filter(|flag| given.contains(*flag)).collect() };
        crate::types::regexp::check_regex(&regex.pattern, &regex.options())?;
        expression(Head::LikeRegex(Box::new(left), regex), Vec::new())
    }

    fn sum(&mut self) -> Result<Expression> {
        self.arithmetic(&[("+", Operator::Add), ("-", Operator::Subtract)], |parser| {
            let signs = [("*", Operator::Multiply), ("/", Operator::Divide), ("%", Operator::Modulo)];
            parser.arithmetic(&signs, Parser::signed)
        })
    }

    fn arithmetic(
        &mut self,
        signs: &[(&str, Operator)],
        operand: impl Fn(&mut Self) -> Result<Expression>,
    ) -> Result<Expression> {
        let mut left = operand(self)?;
        while let Some((_, operator)) = signs.iter().find(|(sign, _)| self.is(sign)) {
            interrupt::checkpoint();
            if left.is_condition() {
                return Err(self.unexpected());
            }
            self.advance()?;
            let right = operand(self)?;
            if right.is_condition() {
                return Err(self.unexpected());
            }
            left = expression(Head::Binary(*operator, Box::new(left), Box::new(right)), Vec::new())?;
        }
        Ok(left)
    }

    fn signed(&mut self) -> Result<Expression> {
        let is_negative = self.is("-");
        if !is_negative && !self.is("+") {
            return self.primary();
        }
        self.advance()?;
        let operand = self.nested(Parser::signed)?;
        if operand.is_condition() {
            return Err(self.unexpected());
        }
        if operand.steps.is_empty()
            && let Head::Literal(value) = &operand.head
            && let crate::types::jsonb::Value::Number(value) = value.root().value()
        {
            let value = value.to_numeric();
            return expression(number(&if is_negative { value.neg() } else { value }), Vec::new());
        }
        expression(Head::Signed(is_negative, Box::new(operand)), Vec::new())
    }

    /// A value with its steps, or a condition in brackets.
    fn primary(&mut self) -> Result<Expression> {
        let token = self.token.clone();
        let head = match &token {
            Token::Sign("(") => return self.nested(Parser::bracketed),
            Token::Sign("$") => Head::Root,
            Token::Sign("@") => {
                if self.filters == 0 {
                    self.misplace("@ is not allowed in root expressions");
                }
                Head::Current
            }
            Token::Variable(name) => Head::Variable(name.clone()),
            Token::String(text) => Head::Literal(literal(|builder| builder.put_string(text))),
            Token::Integer(_) | Token::Number(_) => {
                number(&token.number()?.expect("its characters were looked at"))
            }
            Token::Word(word) => match word.as_str() {
                "null" => Head::Literal(literal(Builder::put_null)),
                "true" | "false" => Head::Literal(literal(|builder| builder.put_bool(word == "true"))),
                word if word.eq_ignore_ascii_case("last") => {
                    if self.subscripts == 0 {
                        self.misplace("LAST is allowed only in array subscripts");
                    }
                    Head::Last
                }
                word if word.eq_ignore_ascii_case("exists") => {
                    self.advance()?;
                    self.expect("(")?;
                    let operand = self.nested(Parser::value)?;
                    self.expect(")")?;
                    return expression(Head::Exists(Box::new(operand)), Vec::new());
                }
                _ => return Err(self.unexpected()),
            },
            _ => return Err(self.unexpected()),
        };
        self.advance()?;
        let steps = self.steps()?;
        expression(head, steps)
    }

    fn misplace(&mut self, message: &'static str) {
        self.misplaced.get_or_insert_with(|| SqlError::new(SqlState::SYNTAX_ERROR, message));
    }

    fn bracketed(&mut self) -> Result<Expression> {
        self.advance()?;
        let inner = self.any()?;
        self.expect(")")?;
        if inner.is_condition() && self.eat_word("is")? {
            if !self.eat_word("unknown")? {
                return Err(self.unexpected());
            }
            return expression(Head::IsUnknown(Box::new(inner)), Vec::new());
        }
        let mut steps = inner.steps;
        steps.extend(self.steps()?);
        expression(inner.head, steps)
    }

    fn steps(&mut self) -> Result<Vec<Step>> {
        let mut steps = Vec::new();
        loop {
            interrupt::checkpoint();
            steps.push(if self.eat(".")? {
                self.member()?
            } else if self.eat("[")? {
                let step = if self.eat("*")? { Step::AnyElement } else { self.elements()? };
                self.expect("]")?;
                step
            } else if self.eat("?")? {
                self.expect("(")?;
                self.filters += 1;
                let condition = self.nested(Parser::condition)?;
                self.filters -= 1;
                self.expect(")")?;
                Step::Filter(condition)
            } else {
                return Ok(steps);
            });
            if steps.len() > MAX_HEIGHT {
                return Err(too_deep());
            }
        }
    }

    fn elements(&mut self) -> Result<Step> {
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
        Ok(Step::Elements(elements))
    }

    /// What follows a point.
    fn member(&mut self) -> Result<Step> {
        if self.eat("*")? {
            return Ok(Step::AnyKey);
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
        let method = Method::ALL.into_iter().find(|method| method.name().eq_ignore_ascii_case(&name));
        let is_dated = name.eq_ignore_ascii_case("datetime");
        if is_quoted || !self.is("(") || method.is_none() && !is_dated {
            return Ok(Step::Key(name));
        }
        self.advance()?;
        let mut template = None;
        if is_dated && let Token::String(text) = &self.token {
            template = Some(text.clone());
            self.advance()?;
        }
        self.expect(")")?;
        Ok(method.map_or(Step::DateTime(template), Step::Method))
    }

    fn levels(&mut self) -> Result<Step> {
        if !self.eat("{")? {
            return Ok(Step::Any { first: 0, last: u32::MAX });
        }
        let first = self.level()?;
        let last = if self.eat_word("to")? { self.level()? } else { first };
        self.expect("}")?;
        Ok(Step::Any { first, last })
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
