//! Cluster administration statements, which PostgreSQL does not have.
//!
//! ```text
//! ALTER { TABLE | INDEX | [ MATERIALIZED ] VIEW } name SPLIT AT VALUES row, ... [ WITH NEW SHARD ]
//! ALTER { TABLE | INDEX | [ MATERIALIZED ] VIEW } name MERGE AT VALUES row, ...
//! ALTER RANGE range RELOCATE LEASE TO node
//! SHOW RANGES FROM { TABLE | INDEX } name
//! ```
//!
//! The main parser recognizes the start of such a statement and calls [`Parser::admin_statement`].
//! [`AdminParser`] then parses all of it by extending the parser of the `sqlparser` crate, as
//! DataFusion's `DFParser` does. To add a statement, recognize its start in the main parser and add
//! its grammar to [`AdminParser::parse_statement`].
//!
//! Two things are shared with the main parser, so that they are the same in every statement:
//! - Tokens come from [`lex`], because `sqlparser` treats strings and operators differently.
//! - Names and value expressions are passed back to it. They are the only recursive part of the
//!   grammar, so [`MAX_DEPTH`](super::MAX_DEPTH) bounds the recursion here too.

mod job;

use cairn_sql_types::error::{Result, SqlError};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser as SqlParser, ParserError};
use sqlparser::tokenizer::Token;

use super::lex::{self, TokenKind};
use super::{MAX_NODES, Parser, too_complex};
use crate::ast::{Expr, RelocateLease, SplitAt, Statement, TableOrIndex};

impl Parser<'_> {
    /// Parses the administration statement that starts at `first`, which may have been consumed
    /// already. Stops at the first token that is not part of the statement.
    pub(super) fn admin_statement(&mut self, first: lex::Token) -> Result<Statement> {
        let mut admin = AdminParser::new(self, first)?;
        match admin.parse_statement() {
            Ok(statement) => admin.sync_main().map(|()| statement),
            Err(AdminError::UnexpectedToken) => admin.sync_main().and_then(|()| Err(admin.main.unexpected())),
            Err(AdminError::Sql(error)) => Err(error),
        }
    }
}

/// Extends `sqlparser`'s parser with the administration statements.
struct AdminParser<'p, 'a> {
    parser: SqlParser<'static>,
    /// The source position of each token of `parser`, by index.
    tokens: Vec<lex::Token>,
    main: &'p mut Parser<'a>,
}

enum AdminError {
    /// The grammar does not allow the next token. Grammar functions must not consume that token,
    /// because the error is reported at its position.
    UnexpectedToken,
    /// The main parser rejected a name or a value.
    Sql(SqlError),
}

type AdminResult<T> = std::result::Result<T, AdminError>;

impl From<ParserError> for AdminError {
    /// Drops `sqlparser`'s message, because clients expect PostgreSQL's.
    fn from(_: ParserError) -> AdminError {
        AdminError::UnexpectedToken
    }
}

impl<'p, 'a> AdminParser<'p, 'a> {
    /// Scans the tokens from `first` up to the next semicolon. Fails with 54001 if there are more
    /// than [`MAX_NODES`].
    fn new(main: &'p mut Parser<'a>, first: lex::Token) -> Result<Self> {
        main.rewind(first, first.start);
        let (mut tokens, mut converted) = (Vec::new(), Vec::new());
        while main.token.kind != TokenKind::End && !main.is(";") {
            if tokens.len() == MAX_NODES {
                return Err(too_complex("statement is too complex", main.token.start));
            }
            tokens.push(main.token);
            converted.push(convert_token(main.token.kind, main.text()));
            // An earlier syntax error takes precedence over a lexical error. If there is none,
            // `sync_main` runs into this error again.
            if main.advance().is_err() {
                break;
            }
        }
        let parser = SqlParser::new(&PostgreSqlDialect {}).with_tokens(converted);
        Ok(AdminParser { parser, tokens, main })
    }

    fn parse_statement(&mut self) -> AdminResult<Statement> {
        if let Some(statement) = self.parse_job_statement()? {
            return Ok(Statement::Job(Box::new(statement)));
        }
        match self.parser.expect_one_of_keywords(&[Keyword::ALTER, Keyword::SHOW])? {
            Keyword::SHOW => self.parse_show_ranges(),
            _ if self.parser.parse_keyword(Keyword::RANGE) => self.parse_relocate_lease(),
            _ => self.parse_split_or_merge(),
        }
    }

    fn parse_show_ranges(&mut self) -> AdminResult<Statement> {
        self.expect_word("RANGES")?;
        self.parser.expect_keyword_is(Keyword::FROM)?;
        let kind = self.parser.expect_one_of_keywords(&[Keyword::TABLE, Keyword::INDEX])?;
        let name = self.parse_with_main(Parser::object_name)?;
        Ok(Statement::ShowRanges(TableOrIndex { name, is_index: kind == Keyword::INDEX }))
    }

    fn parse_relocate_lease(&mut self) -> AdminResult<Statement> {
        let range = self.parse_signed_integer()?;
        self.expect_word("RELOCATE")?;
        self.expect_word("LEASE")?;
        self.parser.expect_keyword_is(Keyword::TO)?;
        let node = self.parse_signed_integer()?;
        Ok(Statement::RelocateLease(RelocateLease { range, node }))
    }

    fn parse_split_or_merge(&mut self) -> AdminResult<Statement> {
        let kinds = [Keyword::TABLE, Keyword::INDEX, Keyword::VIEW, Keyword::MATERIALIZED];
        let kind = self.parser.expect_one_of_keywords(&kinds)?;
        if kind == Keyword::MATERIALIZED {
            self.parser.expect_keyword_is(Keyword::VIEW)?;
        }
        let name = self.parse_with_main(Parser::relation_name)?;
        let target = TableOrIndex { name, is_index: kind == Keyword::INDEX };
        let is_merge = self.parser.parse_keyword(Keyword::MERGE);
        if !is_merge {
            self.expect_word("SPLIT")?;
        }
        self.parser.expect_keywords(&[Keyword::AT, Keyword::VALUES])?;
        let rows = self.parse_comma_separated(Self::parse_row)?;
        let new_shard = !is_merge && self.parse_words(&["WITH", "NEW", "SHARD"]);
        Ok(Statement::SplitAt(SplitAt { target, rows, is_merge, new_shard }))
    }

    fn parse_row(&mut self) -> AdminResult<Vec<Expr>> {
        self.parser.expect_token(&Token::LParen)?;
        let values = self.parse_comma_separated(|admin| admin.parse_with_main(Parser::expr))?;
        self.parser.expect_token(&Token::RParen)?;
        Ok(values)
    }

    fn parse_signed_integer(&mut self) -> AdminResult<i64> {
        let is_negative = self.parser.consume_token(&Token::Minus);
        if !is_negative {
            let _ = self.parser.consume_token(&Token::Plus);
        }
        // On failure, `try_parse` returns to the offending token.
        Ok(self.parser.try_parse(|parser| {
            let magnitude = i128::from(parser.parse_literal_uint()?);
            i64::try_from(if is_negative { -magnitude } else { magnitude })
                .map_err(|error| ParserError::ParserError(error.to_string()))
        })?)
    }

    /// Like [`SqlParser::parse_comma_separated`], for items that need the extended parser.
    fn parse_comma_separated<T>(
        &mut self,
        mut parse: impl FnMut(&mut Self) -> AdminResult<T>,
    ) -> AdminResult<Vec<T>> {
        let mut items = vec![parse(self)?];
        while self.parser.consume_token(&Token::Comma) {
            items.push(parse(self)?);
        }
        Ok(items)
    }

    /// Like [`SqlParser::parse_keywords`], for words that `sqlparser` has no [`Keyword`] for.
    fn parse_words(&mut self, words: &[&str]) -> bool {
        let found = words.iter().enumerate().all(|(n, expected)| {
            let token = &self.parser.peek_nth_token_ref(n).token;
            matches!(token, Token::Word(word) if word.value.eq_ignore_ascii_case(expected))
        });
        if found {
            words.iter().for_each(|_| self.parser.advance_token());
        }
        found
    }

    fn expect_word(&mut self, word: &str) -> AdminResult<()> {
        if self.parse_words(&[word]) { Ok(()) } else { Err(AdminError::UnexpectedToken) }
    }

    /// Runs a rule of the main parser at the next token, and skips the tokens that it consumed.
    fn parse_with_main<T>(&mut self, parse: impl FnOnce(&mut Parser<'a>) -> Result<T>) -> AdminResult<T> {
        let parsed = self.sync_main().and_then(|()| parse(self.main)).map_err(AdminError::Sql)?;
        while self.tokens.get(self.parser.index()).is_some_and(|next| next.start < self.main.token.start) {
            self.parser.advance_token();
        }
        Ok(parsed)
    }

    /// Moves the main parser to the next token of `parser`. Fails if that token cannot be scanned.
    fn sync_main(&mut self) -> Result<()> {
        let consumed = self.tokens[self.parser.get_current_index()];
        self.main.rewind(consumed, consumed.start);
        self.main.advance().map(|_| ())
    }
}

/// Converts a token for `sqlparser`. A token that only the main parser consumes, such as a quoted
/// identifier or a string, becomes a [`Token::Char`], which matches nothing in the grammar.
fn convert_token(kind: TokenKind, text: &str) -> Token {
    match (kind, text) {
        (TokenKind::Word, _) => Token::make_word(text, None),
        (TokenKind::Integer, _) => {
            Token::Number(lex::decimal_text(text).as_deref().unwrap_or(text).to_owned(), false)
        }
        (TokenKind::Punctuation, "(") => Token::LParen,
        (TokenKind::Punctuation, ")") => Token::RParen,
        (TokenKind::Punctuation, ",") => Token::Comma,
        (TokenKind::Operator, "=") => Token::Eq,
        (TokenKind::Operator, "+") => Token::Plus,
        (TokenKind::Operator, "-") => Token::Minus,
        _ => Token::Char(char::REPLACEMENT_CHARACTER),
    }
}

#[cfg(test)]
mod tests {
    use cairn_sql_types::error::SqlState;

    use super::*;
    use crate::parse::{parse, parse_expression, parse_one};

    fn statement(sql: &str) -> Statement {
        parse_one(sql).unwrap().unwrap().statement
    }

    fn split(sql: &str) -> SplitAt {
        let Statement::SplitAt(split) = statement(sql) else { panic!("{sql} is not a split or merge") };
        split
    }

    #[test]
    fn parses_every_statement() {
        let parsed = split("alter table App.\"Split\" split at values (1, 2), (3) with new shard");
        assert_eq!(parsed.target.name.to_string(), "app.Split");
        assert_eq!(parsed.rows.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1]);
        assert!(parsed.new_shard && !parsed.is_merge && !parsed.target.is_index);

        let parsed = split("ALTER INDEX split MERGE AT VALUES (1)");
        assert!(!parsed.new_shard && parsed.is_merge && parsed.target.is_index);
        assert!(!split("ALTER MATERIALIZED VIEW v SPLIT AT VALUES (1)").target.is_index);

        assert!(matches!(
            statement("ALTER RANGE +7 RELOCATE LEASE TO -2"),
            Statement::RelocateLease(RelocateLease { range: 7, node: -2 })
        ));
        assert!(matches!(
            statement("SHOW RANGES FROM INDEX I"),
            Statement::ShowRanges(TableOrIndex { name, is_index: true }) if name.name == "i"
        ));
    }

    #[test]
    fn values_are_ordinary_expressions() {
        let prefix = "ALTER TABLE t SPLIT AT VALUES (";
        for value in ["$1", "-(3 + 4)::int8", "ARRAY[1, 2]", "U&'!0041' UESCAPE '!'", "$x$;)$x$", "'a'\n'b'"]
        {
            // The padding gives both expressions the same positions.
            let expected = parse_expression(&format!("{}{value}", " ".repeat(prefix.len()))).unwrap();
            assert_eq!(split(&format!("{prefix}{value})")).rows, [[expected]], "{value}");
        }
    }

    #[test]
    fn main_parser_continues_after_the_statement() {
        let statements = ["SELECT 1", "SHOW RANGES FROM TABLE t", "ALTER RANGE 1 RELOCATE LEASE TO 2", "END"];
        let sql = statements.join(" /* ; */ ; ");
        let texts: Vec<&str> = parse(&sql).unwrap().into_iter().map(|parsed| &sql[parsed.text]).collect();
        assert_eq!(texts, statements);
    }

    #[test]
    fn syntax_errors_point_at_the_token() {
        // `^` marks the position of the error.
        for (marked, message) in [
            ("ALTER TABLE t SPLIT ^VALUES (1)", "syntax error at or near \"VALUES\""),
            ("ALTER TABLE t SPLIT AT VALUES (1^", "syntax error at end of input"),
            ("ALTER TABLE t SPLIT AT VALUES (1),^; END", "syntax error at or near \";\""),
            ("ALTER TABLE t SPLIT AT VALUES (1 +^)", "syntax error at or near \")\""),
            ("ALTER TABLE t MERGE AT VALUES (1) ^WITH NEW SHARD", "syntax error at or near \"WITH\""),
            ("ALTER TABLE t SPLIT AT ^x 'open", "syntax error at or near \"x\""),
            ("ALTER TABLE t SPLIT AT ^'open", "unterminated quoted string at or near \"'open\""),
            ("ALTER RANGE ^1.5 RELOCATE LEASE TO 1", "syntax error at or near \"1.5\""),
            ("ALTER RANGE ^9223372036854775808", "syntax error at or near \"9223372036854775808\""),
            ("ALTER RANGE 1 RELOCATE ^\"lease\" TO 1", "syntax error at or near \"\"lease\"\""),
            ("ALTER RANGE 1 RELOCATE LEASE TO^", "syntax error at end of input"),
            ("SHOW RANGES FROM TABLE ^select", "syntax error at or near \"select\""),
        ] {
            let error = parse(&marked.replace('^', "")).unwrap_err();
            let expected = SqlError::new(SqlState::SYNTAX_ERROR, message).at(marked.find('^').unwrap());
            assert_eq!(
                (error.state(), error.message(), error.fields().position),
                (expected.state(), expected.message(), expected.fields().position),
                "{marked}"
            );
        }
    }

    #[test]
    fn nesting_is_bounded() {
        let sql = format!("ALTER TABLE t SPLIT AT VALUES {}", "(".repeat(10_000));
        assert_eq!(parse(&sql).unwrap_err().state(), SqlState::STATEMENT_TOO_COMPLEX);
    }
}
