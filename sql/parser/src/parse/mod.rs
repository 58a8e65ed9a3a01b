//! From text to [`crate::ast`].
//!
//! A recursive-descent parser over PostgreSQL's tokens ([`lex`]) for what Cairn executes. A statement that it refuses is
//! answered with `0A000` and the feature's name rather than with a syntax error where PostgreSQL has more ([`foreign`]).
//!
//! Why `sqlparser` does not parse everything: its tree keeps no positions of operators and incomplete
//! ones otherwise, its chains of operators are left-deep (parsing, walking and dropping 100,000 `+`
//! overflows a stack), its errors are not PostgreSQL's, its tokens follow other rules than
//! PostgreSQL's for operators and COPY, and it accepts the grammar of a dozen other databases, which
//! we would have to find and refuse.
//!
//! Depth: [`MAX_DEPTH`] bounds the recursion; chains are parsed by loops into flat nodes. Size:
//! [`MAX_NODES`] bounds the number of expressions. Both give 54001.

mod constraint;
mod copy;
mod ddl;
mod define;
mod dml;
mod event_trigger;
mod expr;
mod extension;
mod fingerprint;
mod foreign;
mod generic;
mod grant;
pub mod lex;
mod namespace;
mod partition;
mod policy;
mod query;
mod role;
mod routine;
mod rule;
mod session;
mod special;
mod types;
mod user_type;
mod view;
mod window;

use std::ops::Range;

pub use fingerprint::{Fingerprint, fingerprint, without_widths};
pub use generic::without_constants;
use smallvec::SmallVec;

use crate::ast::{Expr, ExprKind, Ident, ObjectName, Query, Statement, TypeName};
use crate::error::{Result, SqlError, SqlState};
use crate::interrupt;
use crate::types::keyword;
use lex::{Kind, Token};
use view::IntoClause;

/// How deep parentheses, subqueries and prefix operators may nest. A level takes up to 4 KiB of
/// stack in the parser and in the binder (unoptimized); sessions run on stacks of 2 MiB.
pub const MAX_DEPTH: usize = 256;

/// How many operators may stand around each other without being nested in the text: `1::int::int`.
const MAX_HEIGHT: usize = 400;

/// How many expressions a statement may hold; one takes about 100 bytes.
pub const MAX_NODES: usize = 4_000_000;

/// A statement of a query string.
#[derive(Clone, Debug)]
pub struct Parsed {
    /// The statement.
    pub statement: Statement,
    /// Its bytes in the string, without the semicolon.
    pub text: Range<usize>,
}

/// Parses a query string: any number of statements. Positions count from the string's beginning.
pub fn parse(sql: &str) -> Result<Vec<Parsed>> {
    interrupt::catch(|| parse_statements(Parser::new(sql)?))
}

/// The same in a database: names of what others hold are refused.
pub fn parse_in(database: &str, sql: &str) -> Result<Vec<Parsed>> {
    interrupt::catch(|| parse_statements(Parser { database: Some(database), ..Parser::new(sql)? }))
}

fn parse_statements(mut parser: Parser<'_>) -> Result<Vec<Parsed>> {
    let sql = parser.sql;
    let mut statements = Vec::new();
    loop {
        while parser.eat(";")? {}
        if parser.token.kind == Kind::End {
            return Ok(statements);
        }
        let start = parser.token.start;
        let statement = match parser.statement().and_then(|s| parser.expect_statement_end().map(|()| s)) {
            Ok(statement) => statement,
            Err(error) => return Err(foreign::explain(sql, start, error)),
        };
        if statements.len() == MAX_STATEMENTS {
            return Err(too_complex("too many statements in one message", start));
        }
        statements.push(Parsed { statement, text: start..parser.previous_end });
    }
}

/// Statements of one message: all are parsed before the first runs, at some 800 bytes each.
const MAX_STATEMENTS: usize = 200_000;

/// Parses one statement: the extended protocol's, which allows no second one. `None`: empty.
pub fn parse_one(sql: &str) -> Result<Option<Parsed>> {
    single(parse(sql)?)
}

/// The same in a database.
pub fn parse_one_in(database: &str, sql: &str) -> Result<Option<Parsed>> {
    single(parse_in(database, sql)?)
}

fn single(mut statements: Vec<Parsed>) -> Result<Option<Parsed>> {
    if statements.len() > 1 {
        return Err(SqlError::new(
            SqlState::SYNTAX_ERROR,
            "cannot insert multiple commands into a prepared statement",
        ));
    }
    Ok(statements.pop())
}

/// Parses an expression that stands alone: a column's stored default.
pub fn parse_expression(sql: &str) -> Result<Expr> {
    let mut parser = Parser::new(sql)?;
    let expr = parser.expr()?;
    if parser.token.kind != Kind::End {
        return Err(parser.unexpected());
    }
    Ok(expr)
}

/// Parses a part of a variable that is set: `name[1].field`.
pub fn parse_part(sql: &str) -> Result<Expr> {
    let mut parser = Parser::new(sql)?;
    let name = parser.ident()?;
    match parser.part(&name)? {
        Some(part) if parser.token.kind == Kind::End => Ok(part),
        _ => Err(parser.unexpected()),
    }
}

/// What PL/pgSQL calls an expression: one, or all that may follow SELECT.
pub enum BodyExpression {
    /// An expression.
    Expr(Expr),
    /// A query.
    Query(Statement),
}

/// Parses an expression of PL/pgSQL.
pub fn parse_body_expression(text: &str) -> Result<BodyExpression> {
    const SELECT: &str = "SELECT ";
    let error = match parse_expression(text) {
        Ok(expr) => return Ok(BodyExpression::Expr(expr)),
        Err(error) => error,
    };
    match parse_one(&format!("{SELECT}{text}")) {
        Ok(Some(Parsed { statement, .. })) => Ok(BodyExpression::Query(statement)),
        _ => Err(error),
    }
}

/// Parses the name of a type.
pub fn parse_type_name(text: &str) -> Result<TypeName> {
    let mut parser = Parser::new(text)?;
    let name = parser.type_name()?;
    if parser.token.kind == Kind::End { Ok(name) } else { Err(parser.unexpected()) }
}

/// Parses a query that the catalog holds, and says how deep it is nested, as [`MAX_DEPTH`] counts.
pub fn parse_query(sql: &str) -> Result<(Query, usize)> {
    let mut parser = Parser::new(sql)?;
    let query = parser.query()?;
    if parser.token.kind != Kind::End {
        return Err(parser.unexpected());
    }
    Ok((query, parser.deepest))
}

/// The parser's state: one token of look-ahead, more on demand.
struct Parser<'a> {
    sql: &'a str,
    /// The only one that names may have in front; `None`: any.
    database: Option<&'a str>,
    token: Token,
    /// Scanned tokens after `token`.
    ahead: SmallVec<[Token; 4]>,
    /// Where the token before `token` ended.
    previous_end: usize,
    depth: usize,
    /// The greatest `depth` so far.
    deepest: usize,
    /// The most of such operators around each other, within the expression at hand.
    height: usize,
    nodes: usize,
    /// AS OF SYSTEM TIME of the select just parsed, until its query takes it.
    as_of_seen: Option<Expr>,
    /// INTO of the select just parsed, with the select's position, until its statement takes it.
    into_seen: Option<(IntoClause, usize)>,
}

impl<'a> Parser<'a> {
    fn new(sql: &'a str) -> Result<Parser<'a>> {
        let token = lex::scan(sql, 0)?;
        Ok(Parser {
            sql,
            database: None,
            token,
            ahead: SmallVec::new(),
            previous_end: 0,
            depth: 0,
            deepest: 0,
            height: 0,
            nodes: 0,
            as_of_seen: None,
            into_seen: None,
        })
    }

    /// The text of the token.
    fn text(&self) -> &'a str {
        self.text_of(self.token)
    }

    fn text_of(&self, token: Token) -> &'a str {
        &self.sql[token.start..token.end]
    }

    /// The `n`th token after the current one.
    fn peek(&mut self, n: usize) -> Result<Token> {
        while self.ahead.len() < n {
            let end = self.ahead.last().map_or(self.token.end, |t| t.end);
            self.ahead.push(lex::scan(self.sql, end)?);
        }
        Ok(self.ahead.get(n.wrapping_sub(1)).copied().unwrap_or(self.token))
    }

    fn peek_is(&mut self, n: usize, symbol: &str) -> Result<bool> {
        let token = self.peek(n)?;
        Ok(matches!(token.kind, Kind::Punctuation | Kind::Operator) && self.text_of(token) == symbol)
    }

    fn peek_is_word(&mut self, n: usize, word: &str) -> Result<bool> {
        let token = self.peek(n)?;
        Ok(token.kind == Kind::Word && self.text_of(token).eq_ignore_ascii_case(word))
    }

    fn advance(&mut self) -> Result<Token> {
        let token = self.token;
        // A session that is out of memory must still be able to parse ROLLBACK or DEALLOCATE.
        if token.end > 4096 {
            interrupt::checkpoint();
        }
        self.previous_end = token.end;
        self.token =
            if self.ahead.is_empty() { lex::scan(self.sql, token.end)? } else { self.ahead.remove(0) };
        Ok(token)
    }

    /// Goes back to a token seen before.
    fn rewind(&mut self, token: Token, previous_end: usize) {
        self.token = token;
        self.previous_end = previous_end;
        self.ahead.clear();
    }

    fn is(&self, symbol: &str) -> bool {
        matches!(self.token.kind, Kind::Punctuation | Kind::Operator) && self.text() == symbol
    }

    fn is_word(&self, word: &str) -> bool {
        self.token.kind == Kind::Word && self.text().eq_ignore_ascii_case(word)
    }

    fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is_word(word))
    }

    fn eat(&mut self, symbol: &str) -> Result<bool> {
        let found = self.is(symbol);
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

    /// Eats `words` if all of them follow.
    fn eat_words(&mut self, words: &[&str]) -> Result<bool> {
        for (i, word) in words.iter().enumerate() {
            if !self.peek_is_word(i, word)? {
                return Ok(false);
            }
        }
        for _ in words {
            self.advance()?;
        }
        Ok(true)
    }

    fn expect(&mut self, symbol: &str) -> Result<()> {
        if self.eat(symbol)? { Ok(()) } else { Err(self.unexpected()) }
    }

    fn expect_word(&mut self, word: &str) -> Result<()> {
        if self.eat_word(word)? { Ok(()) } else { Err(self.unexpected()) }
    }

    fn expect_words(&mut self, words: &[&str]) -> Result<()> {
        words.iter().try_for_each(|word| self.expect_word(word))
    }

    fn expect_statement_end(&mut self) -> Result<()> {
        if self.token.kind != Kind::End && !self.is(";") {
            return Err(self.unexpected());
        }
        self.into_seen.take().map_or(Ok(()), |(into, _)| Err(into.misplaced()))
    }

    /// The syntax error that the current token is.
    fn unexpected(&self) -> SqlError {
        if self.token.kind == Kind::End {
            return SqlError::new(SqlState::SYNTAX_ERROR, "syntax error at end of input")
                .at(self.token.start);
        }
        lex::error_at(self.sql, self.token.start, self.token.end, "syntax error")
    }

    /// Runs `parse` one level deeper.
    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth >= MAX_DEPTH {
            return Err(too_complex("stack depth limit exceeded", self.token.start));
        }
        self.depth += 1;
        self.deepest = self.deepest.max(self.depth);
        let result = parse(self);
        self.depth -= 1;
        result
    }

    /// Notes that something is put around what was parsed. Whatever is done with an expression recurses, dropping it too.
    fn wrap(&mut self, position: usize) -> Result<()> {
        self.height += 1;
        if self.height > MAX_HEIGHT {
            return Err(too_complex("stack depth limit exceeded", position));
        }
        Ok(())
    }

    fn node(&mut self, position: usize, kind: ExprKind) -> Result<Expr> {
        self.nodes += 1;
        if self.nodes > MAX_NODES {
            return Err(too_complex("statement is too complex", position));
        }
        Ok(Expr { kind, position })
    }

    /// One or more, separated by commas.
    fn comma_separated<T>(&mut self, mut parse: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![parse(self)?];
        while self.eat(",")? {
            items.push(parse(self)?);
        }
        Ok(items)
    }

    /// The same within parentheses.
    fn parenthesized<T>(&mut self, parse: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.expect("(")?;
        let items = self.comma_separated(parse)?;
        self.expect(")")?;
        Ok(items)
    }

    fn ident_if(&mut self, accept: impl Fn(&str) -> bool) -> Result<Ident> {
        let token = self.token;
        let fits = match token.kind {
            Kind::Word => accept(self.text()),
            Kind::Quoted | Kind::UnicodeIdent => true,
            _ => false,
        };
        if !fits {
            return Err(self.unexpected());
        }
        self.advance()?;
        Ok(Ident { name: lex::identifier(self.sql, token)?, position: token.start })
    }

    /// A name of a column, table, alias and so on.
    fn ident(&mut self) -> Result<Ident> {
        self.ident_if(keyword::is_column_name)
    }

    /// Any word: after a point or AS.
    fn label(&mut self) -> Result<Ident> {
        self.ident_if(|_| true)
    }

    /// Whether the current token could be an [`Parser::ident`].
    fn at_ident(&self) -> bool {
        match self.token.kind {
            Kind::Word => keyword::is_column_name(self.text()),
            Kind::Quoted | Kind::UnicodeIdent => true,
            _ => false,
        }
    }

    fn object_name(&mut self) -> Result<ObjectName> {
        let first = self.ident()?;
        self.object_name_after(first)
    }

    /// The rest of a qualified name.
    fn object_name_after(&mut self, first: Ident) -> Result<ObjectName> {
        let position = first.position;
        let mut parts = vec![first];
        while self.eat(".")? {
            parts.push(self.label()?);
        }
        let name = parts.pop().expect("a name has a part").name;
        let schema = parts.pop().map(|part| part.name);
        if parts.len() > 1 {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "improper qualified name (too many dotted names)",
            )
            .at(position));
        }
        if let (Some(given), Some(schema)) = (parts.pop(), &schema)
            && self.database.is_some_and(|database| database != given.name)
        {
            let message =
                format!("cross-database references are not implemented: \"{}.{schema}.{name}\"", given.name);
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(position));
        }
        Ok(ObjectName { schema, name, position, only: false })
    }

    /// A table, with all that inherits from it unless ONLY is said.
    fn relation_name(&mut self) -> Result<ObjectName> {
        if !self.eat_word("only")? {
            let name = self.object_name()?;
            self.eat("*")?;
            return Ok(name);
        }
        let parenthesized = self.eat("(")?;
        let name = ObjectName { only: true, ..self.object_name()? };
        if parenthesized {
            self.expect(")")?;
        }
        Ok(name)
    }

    /// A string constant.
    fn string(&mut self) -> Result<String> {
        match self.token.kind {
            Kind::String | Kind::EscapeString | Kind::UnicodeString | Kind::DollarString => {
                let token = self.advance()?;
                Ok(lex::string_value(self.sql, token)?.into_owned())
            }
            _ => Err(self.unexpected()),
        }
    }

    fn at_string(&self) -> bool {
        matches!(
            self.token.kind,
            Kind::String | Kind::EscapeString | Kind::UnicodeString | Kind::DollarString
        )
    }

    /// An integer with an optional sign.
    fn signed_integer(&mut self) -> Result<i64> {
        let negative = self.is("-");
        if negative || self.is("+") {
            self.advance()?;
        }
        if self.token.kind != Kind::Integer {
            return Err(self.unexpected());
        }
        let text = format!("{}{}", if negative { "-" } else { "" }, self.text());
        let value = text.parse().map_err(|_| self.unexpected())?;
        self.advance()?;
        Ok(value)
    }

    fn statement(&mut self) -> Result<Statement> {
        self.nested(Parser::statement_inner)
    }

    fn statement_inner(&mut self) -> Result<Statement> {
        if self.is("(") {
            return Ok(Statement::Query(Box::new(self.query()?)));
        }
        if self.token.kind != Kind::Word {
            return Err(self.unexpected());
        }
        let word = self.text().to_ascii_lowercase();
        match word.as_str() {
            "select" | "values" | "table" => {
                let query = self.query()?;
                self.query_or_table(query)
            }
            "with" | "insert" | "update" | "delete" | "merge" => match self.change_or_query()? {
                Statement::Query(query) => self.query_or_table(*query),
                change => Ok(change),
            },
            "create" => self.create(),
            "drop" => self.drop_objects(),
            "alter" => self.alter(),
            "truncate" => self.truncate(),
            "reindex" => self.reindex(),
            "cluster" => self.cluster(),
            "begin" | "start" | "commit" | "end" | "rollback" | "abort" | "savepoint" | "release" => {
                self.transaction()
            }
            "set" => self.set(),
            "show" => self.show(),
            "reset" => self.reset(),
            "explain" => self.explain(),
            "analyze" | "analyse" => self.analyze(),
            "vacuum" => self.vacuum(),
            "copy" => self.copy(),
            "prepare" => self.prepare(),
            "execute" => self.execute(),
            "deallocate" => self.deallocate(),
            "declare" => self.declare(),
            "fetch" | "move" => self.fetch(),
            "close" => self.close(),
            "comment" => self.comment(),
            "reassign" => self.reassign(),
            "discard" => self.discard(),
            "checkpoint" => {
                self.advance()?;
                Ok(Statement::Checkpoint)
            }
            "listen" => self.listen(),
            "unlisten" => self.unlisten(),
            "notify" => self.notify(),
            "lock" => self.lock_table(),
            "refresh" => self.refresh(),
            "grant" | "revoke" => self.grant(),
            "do" => self.do_block(),
            "call" => self.call_statement(),
            _ => Err(self.unexpected()),
        }
    }
}

fn too_complex(message: &'static str, position: usize) -> SqlError {
    SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, message)
        .hint("Simplify the statement, or use parameters or a temporary result instead.")
        .at(position)
}
