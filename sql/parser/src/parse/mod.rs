//! The SQL parser, which turns text into [`crate::ast`].
//!
//! This is a recursive-descent parser over PostgreSQL's tokens (see [`lex`]) for the statements
//! that Cairn executes. If a statement fails to parse because it uses a PostgreSQL feature that
//! Cairn lacks, the error is `0A000` with the feature's name instead of a syntax error (see
//! [`unsupported`]).
//!
//! The `sqlparser` crate parses the cluster administration statements (see [`admin`]). It is not
//! suitable as the main parser:
//! - Its tree has no positions for operators, and incomplete positions elsewhere.
//! - Its operator chains are left-deep, so parsing, walking or dropping 100,000 additions overflows
//!   the stack.
//! - Its errors are not PostgreSQL's, and it tokenizes operators and COPY differently.
//! - It accepts the grammar of a dozen other databases, which Cairn would have to detect and
//!   reject.
//!
//! [`MAX_DEPTH`] bounds the recursion, and operator chains are parsed iteratively into flat nodes.
//! [`MAX_NODES`] bounds the number of expressions. Exceeding either limit gives error 54001.

mod admin;
mod call_syntax;
mod collation;
mod constraint;
mod copy;
mod ddl;
mod define;
mod dml;
mod event_trigger;
mod expr;
mod extension;
mod fingerprint;
mod grant;
mod json_query;
pub mod lex;
mod namespace;
mod normalize;
mod partition;
mod policy;
mod publication;
mod query;
pub mod redact;
mod role;
mod routine;
mod rule;
mod session;
mod special;
mod statistics;
mod subscription;
mod text_search;
mod types;
mod unsupported;
mod user_type;
mod view;
mod window;

use std::collections::BTreeSet;
use std::ops::Range;

use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{interrupt, keyword};
use smallvec::SmallVec;

use crate::ast::{Expr, ExprKind, Ident, ObjectName, Query, Statement, TypeName};
use lex::{Token, TokenKind};
use view::IntoClause;

pub use extension::defines_c_routine;
pub use fingerprint::{Fingerprint, fingerprint, strip_explain, strip_type_suffix};
pub use normalize::normalize_query;

/// Maximum nesting of parentheses, subqueries and prefix operators. In an unoptimized build, each
/// level takes up to 4 KiB of stack in the parser and in the binder. Sessions run on 2 MiB stacks.
pub const MAX_DEPTH: usize = 256;

/// Maximum number of operators that wrap each other without textual nesting, as in `1::int::int`.
const MAX_HEIGHT: usize = 400;

/// Maximum number of expression nodes in a statement. Each takes about 100 bytes.
pub const MAX_NODES: usize = 4_000_000;

/// One statement of a query string.
#[derive(Clone, Debug)]
pub struct ParsedStatement {
    pub statement: Statement,
    /// Byte range of the statement in the query string, without the semicolon.
    pub text: Range<usize>,
}

/// Parses a query string with any number of statements. Positions are relative to the start of the
/// string.
pub fn parse(sql: &str) -> Result<Vec<ParsedStatement>> {
    interrupt::catch(|| parse_statements(Parser::new(sql)?)).map_err(|error| redact::syntax_error(sql, error))
}

/// Like [`parse`], but rejects names that are qualified with a database other than `database`.
pub fn parse_in(database: &str, sql: &str) -> Result<Vec<ParsedStatement>> {
    interrupt::catch(|| parse_statements(Parser { database: Some(database), ..Parser::new(sql)? }))
        .map_err(|error| redact::syntax_error(sql, error))
}

fn parse_statements(mut parser: Parser<'_>) -> Result<Vec<ParsedStatement>> {
    let sql = parser.sql;
    let mut statements = Vec::new();
    loop {
        while parser.eat(";")? {}
        if parser.token.kind == TokenKind::End {
            return Ok(statements);
        }
        let start = parser.token.start;
        let statement = match parser.statement().and_then(|s| parser.expect_statement_end().map(|()| s)) {
            Ok(statement) => statement,
            Err(error) => return Err(unsupported::classify_error(sql, start, error)),
        };
        if statements.len() == MAX_STATEMENTS {
            return Err(too_complex("too many statements in one message", start));
        }
        statements.push(ParsedStatement { statement, text: start..parser.previous_end });
    }
}

/// Maximum number of statements in one message. All of them are parsed before the first one runs,
/// and each takes about 800 bytes.
const MAX_STATEMENTS: usize = 200_000;

/// Parses at most one statement, as the extended query protocol requires. Returns `None` for an
/// empty string.
pub fn parse_one(sql: &str) -> Result<Option<ParsedStatement>> {
    single(parse(sql)?)
}

/// Like [`parse_one`], but rejects names that are qualified with a database other than `database`.
pub fn parse_one_in(database: &str, sql: &str) -> Result<Option<ParsedStatement>> {
    single(parse_in(database, sql)?)
}

fn single(mut statements: Vec<ParsedStatement>) -> Result<Option<ParsedStatement>> {
    if statements.len() > 1 {
        return Err(SqlError::new(
            SqlState::SYNTAX_ERROR,
            "cannot insert multiple commands into a prepared statement",
        ));
    }
    Ok(statements.pop())
}

/// Parses a standalone expression, such as a stored column default.
pub fn parse_expression(sql: &str) -> Result<Expr> {
    let mut parser = Parser::new(sql)?;
    let expr = parser.expr()?;
    if parser.token.kind != TokenKind::End {
        return Err(parser.unexpected());
    }
    Ok(expr)
}

/// Parses an assignment target with subscripts or fields, such as `name[1].field`.
pub fn parse_assignment_target(sql: &str) -> Result<Expr> {
    let mut parser = Parser::new(sql)?;
    let name = parser.ident()?;
    match parser.target_indirection(&name)? {
        Some(part) if parser.token.kind == TokenKind::End => Ok(part),
        _ => Err(parser.unexpected()),
    }
}

/// A PL/pgSQL expression, which may be anything that can follow SELECT.
pub enum PlpgsqlExpr {
    /// A plain expression.
    Expr(Expr),
    /// Text that parses only as a query, with SELECT prepended.
    Query(Statement),
}

pub fn parse_plpgsql_expr(text: &str) -> Result<PlpgsqlExpr> {
    const SELECT: &str = "SELECT ";
    let error = match parse_expression(text) {
        Ok(expr) => return Ok(PlpgsqlExpr::Expr(expr)),
        Err(error) => error,
    };
    match parse_one(&format!("{SELECT}{text}")) {
        Ok(Some(ParsedStatement { statement, .. })) => Ok(PlpgsqlExpr::Query(statement)),
        _ => Err(error),
    }
}

pub fn parse_type_name(text: &str) -> Result<TypeName> {
    let mut parser = Parser::new(text)?;
    let name = parser.type_name()?;
    if parser.token.kind == TokenKind::End { Ok(name) } else { Err(parser.unexpected()) }
}

/// Parses a query that is stored in the catalog. Also returns its nesting depth, as counted against
/// [`MAX_DEPTH`].
pub fn parse_query(sql: &str) -> Result<(Query, usize)> {
    let mut parser = Parser::new(sql)?;
    let query = parser.query()?;
    if parser.token.kind != TokenKind::End {
        return Err(parser.unexpected());
    }
    Ok((query, parser.max_depth))
}

/// Parser state. Holds the current token and scans further lookahead on demand.
struct Parser<'a> {
    sql: &'a str,
    /// The only database name allowed as a qualifier. `None` allows any.
    database: Option<&'a str>,
    token: Token,
    /// Lookahead tokens after `token`.
    ahead: SmallVec<[Token; 4]>,
    /// End offset of the previous token.
    previous_end: usize,
    depth: usize,
    max_depth: usize,
    /// The longest run of wrapping operators in the current expression (see [`MAX_HEIGHT`]).
    height: usize,
    nodes: usize,
    /// The AS OF SYSTEM TIME clause of the last SELECT, held until the enclosing query takes it.
    pending_as_of: Option<Expr>,
    /// The INTO clause and position of the last SELECT, held until the enclosing statement takes
    /// it.
    pending_into: Option<(IntoClause, usize)>,
    /// All identifiers in `sql`. Collected when the first alias is generated.
    identifiers: Option<BTreeSet<String>>,
    /// The numeric suffix of the next generated alias.
    next_alias: usize,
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
            max_depth: 0,
            height: 0,
            nodes: 0,
            pending_as_of: None,
            pending_into: None,
            identifiers: None,
            next_alias: 0,
        })
    }

    /// Returns the source text of the current token.
    fn text(&self) -> &'a str {
        self.text_of(self.token)
    }

    /// Returns the current token, which must be a number, in plain decimal notation.
    fn decimal_text(&self) -> Result<String> {
        Ok(lex::decimal_text(self.text()).map_err(|error| error.at(self.token.start))?.into_owned())
    }

    fn text_of(&self, token: Token) -> &'a str {
        &self.sql[token.start..token.end]
    }

    /// Returns the `n`th token after the current one. `peek(0)` is the current token.
    fn peek(&mut self, n: usize) -> Result<Token> {
        while self.ahead.len() < n {
            let end = self.ahead.last().map_or(self.token.end, |t| t.end);
            self.ahead.push(lex::scan(self.sql, end)?);
        }
        Ok(self.ahead.get(n.wrapping_sub(1)).copied().unwrap_or(self.token))
    }

    fn peek_is(&mut self, n: usize, symbol: &str) -> Result<bool> {
        let token = self.peek(n)?;
        Ok(matches!(token.kind, TokenKind::Punctuation | TokenKind::Operator)
            && self.text_of(token) == symbol)
    }

    fn peek_is_word(&mut self, n: usize, word: &str) -> Result<bool> {
        let token = self.peek(n)?;
        Ok(token.kind == TokenKind::Word && self.text_of(token).eq_ignore_ascii_case(word))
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

    /// Backtracks to an earlier token.
    fn rewind(&mut self, token: Token, previous_end: usize) {
        self.token = token;
        self.previous_end = previous_end;
        self.ahead.clear();
    }

    fn is(&self, symbol: &str) -> bool {
        matches!(self.token.kind, TokenKind::Punctuation | TokenKind::Operator) && self.text() == symbol
    }

    fn is_word(&self, word: &str) -> bool {
        self.token.kind == TokenKind::Word && self.text().eq_ignore_ascii_case(word)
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

    /// Consumes `words` if all of them follow, and nothing otherwise.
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
        if self.token.kind != TokenKind::End && !self.is(";") {
            return Err(self.unexpected());
        }
        self.pending_into.take().map_or(Ok(()), |(into, _)| Err(into.misplaced()))
    }

    /// Builds a syntax error at the current token.
    fn unexpected(&self) -> SqlError {
        if self.token.kind == TokenKind::End {
            return SqlError::new(SqlState::SYNTAX_ERROR, "syntax error at end of input")
                .at(self.token.start);
        }
        lex::error_at(self.sql, self.token.start, self.token.end, "syntax error")
    }

    /// Runs `parse` one nesting level deeper. Fails beyond [`MAX_DEPTH`].
    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth >= MAX_DEPTH {
            return Err(too_complex("stack depth limit exceeded", self.token.start));
        }
        self.depth += 1;
        self.max_depth = self.max_depth.max(self.depth);
        let result = parse(self);
        self.depth -= 1;
        result
    }

    /// Records that a new node wraps the expression just parsed. The height must be bounded because
    /// every operation on an expression recurses, including `drop`.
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

    /// Parses one or more comma-separated items.
    fn comma_separated<T>(&mut self, mut parse: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![parse(self)?];
        while self.eat(",")? {
            items.push(parse(self)?);
        }
        Ok(items)
    }

    /// Parses one or more comma-separated items in parentheses.
    fn parenthesized<T>(&mut self, parse: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.expect("(")?;
        let items = self.comma_separated(parse)?;
        self.expect(")")?;
        Ok(items)
    }

    fn ident_if(&mut self, accept: impl Fn(&str) -> bool) -> Result<Ident> {
        let token = self.token;
        let is_ident = match token.kind {
            TokenKind::Word => accept(self.text()),
            TokenKind::Quoted | TokenKind::UnicodeIdent => true,
            _ => false,
        };
        if !is_ident {
            return Err(self.unexpected());
        }
        self.advance()?;
        Ok(Ident { name: lex::identifier(self.sql, token)?, position: token.start })
    }

    /// Parses the name of a column, table, alias or similar object (`ColId` in PostgreSQL's
    /// grammar).
    fn ident(&mut self) -> Result<Ident> {
        self.ident_if(keyword::is_column_name)
    }

    /// Parses an identifier that may be any keyword, as allowed after a dot or AS (`ColLabel`).
    fn label(&mut self) -> Result<Ident> {
        self.ident_if(|_| true)
    }

    /// Returns true if [`Parser::ident`] would accept the current token.
    fn at_ident(&self) -> bool {
        match self.token.kind {
            TokenKind::Word => keyword::is_column_name(self.text()),
            TokenKind::Quoted | TokenKind::UnicodeIdent => true,
            _ => false,
        }
    }

    fn object_name(&mut self) -> Result<ObjectName> {
        let first = self.ident()?;
        self.object_name_after(first)
    }

    /// Parses the rest of a qualified name whose first part has been consumed.
    fn object_name_after(&mut self, first: Ident) -> Result<ObjectName> {
        let position = first.position;
        let mut parts = vec![first];
        while self.eat(".")? {
            parts.push(self.label()?);
        }
        let name = parts.pop().expect("name has at least one part").name;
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

    /// Parses a table name with an optional ONLY prefix or `*` suffix.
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

    /// Parses a string constant.
    fn string(&mut self) -> Result<String> {
        match self.token.kind {
            TokenKind::String
            | TokenKind::EscapeString
            | TokenKind::UnicodeString
            | TokenKind::DollarString => {
                let token = self.advance()?;
                Ok(lex::string_value(self.sql, token)?.into_owned())
            }
            _ => Err(self.unexpected()),
        }
    }

    fn at_string(&self) -> bool {
        matches!(
            self.token.kind,
            TokenKind::String | TokenKind::EscapeString | TokenKind::UnicodeString | TokenKind::DollarString
        )
    }

    /// Parses an integer with an optional sign.
    fn signed_integer(&mut self) -> Result<i64> {
        let negative = self.is("-");
        if negative || self.is("+") {
            self.advance()?;
        }
        if self.token.kind != TokenKind::Integer {
            return Err(self.unexpected());
        }
        let text = format!("{}{}", if negative { "-" } else { "" }, self.decimal_text()?);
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
        if self.token.kind != TokenKind::Word {
            return Err(self.unexpected());
        }
        let word = self.text().to_ascii_lowercase();
        if self.at_job_statement(&word)? {
            return self.admin_statement(self.token);
        }
        match word.as_str() {
            "select" | "values" | "table" => {
                let query = self.query()?;
                self.query_or_select_into(query)
            }
            "with" | "insert" | "update" | "delete" | "merge" => match self.dml_or_query()? {
                Statement::Query(query) => self.query_or_select_into(*query),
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
            "security" => self.schema_label(),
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
