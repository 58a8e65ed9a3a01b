//! Parses queries: SELECT, VALUES, set operations, WITH and the FROM clause.

use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::keyword;

use super::Parser;
use super::lex::{self, Token, TokenKind};
use crate::ast::{
    Alias, CommonTableExpr, CycleClause, Distinct, Expr, ExprKind, FunctionCall, GroupItem, Ident,
    JoinClause, JoinCondition, JoinType, LockWait, LockingClause, OrderItem, Query, QueryBody, RowLock,
    SearchClause, Select, SelectItem, SetLink, SetOperator, Statement, TableRef, TypeName,
};

/// Keywords that start a query.
const QUERY_START: &[&str] = &["select", "values", "with", "table"];
/// Keywords that can follow a parenthesized query but no other parenthesized construct.
const QUERY_TAIL: &[&str] = &["union", "intersect", "except", "order", "limit", "offset", "fetch", "for"];

impl Parser<'_> {
    /// Returns true if the current token is a keyword that starts a query.
    pub(super) fn at_query(&self) -> bool {
        self.is_any(QUERY_START)
    }

    /// Returns true if the current token can only continue a query.
    pub(super) fn at_query_tail(&self) -> bool {
        self.is_any(QUERY_TAIL)
    }

    /// Returns true if the parentheses that open here contain only a query, as opposed to a join.
    /// Decides by scanning ahead to the token after each matching closing parenthesis. Trial
    /// parsing with backtracking would double the time at each level of nested subqueries.
    fn at_nested_query(&self) -> bool {
        let next =
            |token: Token| lex::scan(self.sql, token.end).ok().filter(|token| token.kind != TokenKind::End);
        let is =
            |token: Token, sign: &str| token.kind == TokenKind::Punctuation && self.text_of(token) == sign;
        let is_any_word = |token: Token, words: &[&str]| {
            let text = self.text_of(token);
            token.kind == TokenKind::Word && words.iter().any(|word| text.eq_ignore_ascii_case(word))
        };
        // `open` counts all unclosed parentheses, and `first` counts those of the leading run.
        let (mut open, mut first) = (0_usize, 0_usize);
        let mut token = self.token;
        while is(token, "(") {
            (open, first) = (open + 1, first + 1);
            let Some(inner) = next(token) else { return true };
            token = inner;
        }
        if !is_any_word(token, QUERY_START) {
            return false;
        }
        while first > 0 {
            let Some(found) = next(token) else { return true };
            token = found;
            if is(token, "(") {
                open += 1;
            } else if is(token, ")") {
                if open == first {
                    first -= 1;
                    let Some(following) = next(token) else { return true };
                    let is_as_of = is_any_word(following, &["as"])
                        && next(following).is_some_and(|of| is_any_word(of, &["of"]));
                    if !is(following, ")") && !is_any_word(following, QUERY_TAIL) && !is_as_of {
                        return false;
                    }
                }
                open -= 1;
            }
        }
        true
    }

    /// Parses a complete query, including its WITH, ORDER BY, LIMIT and locking clauses.
    pub(super) fn query(&mut self) -> Result<Query> {
        self.nested(|p| {
            let position = p.token.start;
            let with = p.with()?;
            let body = p.set_operations(None)?;
            p.query_tail(with, body, position)
        })
    }

    /// Parses the rest of a query whose WITH clause, starting at `position`, has been parsed.
    pub(super) fn query_after_with(&mut self, with: Vec<CommonTableExpr>, position: usize) -> Result<Query> {
        self.nested(|p| {
            let body = p.set_operations(None)?;
            p.query_tail(with, body, position)
        })
    }

    /// Parses the rest of a query whose parenthesized first operand has been parsed.
    pub(super) fn query_after_nested(&mut self, first: Query) -> Result<Query> {
        let position = first.position;
        let body = self.set_operations(Some(QueryBody::Nested(Box::new(first))))?;
        self.query_tail(Vec::new(), body, position)
    }

    fn query_tail(&mut self, with: Vec<CommonTableExpr>, body: QueryBody, position: usize) -> Result<Query> {
        let mut query = Query { with, ..Query::new(body, position) };
        if self.is_word("order") {
            query.order_by = self.order_by()?;
        }
        let mut ties_position = 0;
        loop {
            let at = self.token.start;
            if self.eat_word("limit")? {
                if query.limit.is_some() {
                    return Err(
                        SqlError::new(SqlState::SYNTAX_ERROR, "multiple LIMIT clauses not allowed").at(at)
                    );
                }
                if !self.eat_word("all")? {
                    query.limit = Some(self.expr()?);
                }
                if self.is(",") {
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, "LIMIT #,# syntax is not supported")
                        .hint("Use separate LIMIT and OFFSET clauses.")
                        .at(at));
                }
            } else if self.is_word("offset") {
                if query.offset.is_some() {
                    return Err(self.unexpected());
                }
                self.advance()?;
                query.offset = Some(self.expr()?);
                if !self.eat_word("rows")? {
                    self.eat_word("row")?;
                }
            } else if self.is_word("fetch") {
                if query.limit.is_some() {
                    return Err(self.unexpected());
                }
                self.advance()?;
                if !self.eat_word("first")? {
                    self.expect_word("next")?;
                }
                query.limit = Some(if self.is_any(&["row", "rows"]) {
                    let literal = crate::ast::Literal::Integer("1".into());
                    self.node(at, ExprKind::Literal(literal))?
                } else {
                    self.fetch_count()?
                });
                if !self.eat_word("rows")? {
                    self.expect_word("row")?;
                }
                ties_position = self.token.start;
                query.with_ties = self.eat_words(&["with", "ties"])?;
                if !query.with_ties {
                    self.expect_word("only")?;
                } else if query.order_by.is_empty() {
                    let message = "WITH TIES cannot be specified without ORDER BY clause";
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(ties_position));
                }
            } else if self.is_word("for") {
                if self.peek_is_word(1, "read")? {
                    self.advance()?;
                    self.expect_words(&["read", "only"])?;
                } else {
                    query.locking.push(self.locking()?);
                }
            } else if self.is_word("as") && self.peek_is_word(1, "of")? {
                query.as_of = Some(self.as_of()?);
            } else {
                break;
            }
        }
        if query.with_ties && query.locking.iter().any(|clause| clause.wait == LockWait::SkipLocked) {
            let message = "SKIP LOCKED and WITH TIES options cannot be used together";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(ties_position));
        }
        // AS OF SYSTEM TIME can follow FROM or end the query. Either way it applies to the whole
        // query.
        if query.as_of.is_none() {
            query.as_of = self.pending_as_of.take();
        }
        Ok(query)
    }

    /// Parses the count of FETCH FIRST: a constant, a parameter or a parenthesized expression.
    fn fetch_count(&mut self) -> Result<Expr> {
        self.nested(|p| {
            let position = p.token.start;
            let negative = p.is("-");
            if negative || p.is("+") {
                let value = p.signed_integer()?;
                return p.node(position, ExprKind::Literal(crate::ast::Literal::Integer(value.to_string())));
            }
            p.primary()
        })
    }

    /// Parses `AS OF SYSTEM TIME expression`.
    pub(super) fn as_of(&mut self) -> Result<Expr> {
        self.expect_words(&["as", "of", "system", "time"])?;
        self.expr()
    }

    fn locking(&mut self) -> Result<LockingClause> {
        let position = self.token.start;
        self.expect_word("for")?;
        let (keywords, strength) = if self.eat_words(&["key", "share"])? {
            ("FOR KEY SHARE", RowLock::KeyShare)
        } else if self.eat_word("share")? {
            ("FOR SHARE", RowLock::Share)
        } else if self.eat_words(&["no", "key"])? {
            self.expect_word("update")?;
            ("FOR NO KEY UPDATE", RowLock::NoKeyUpdate)
        } else {
            self.expect_word("update")?;
            ("FOR UPDATE", RowLock::Update)
        };
        let tables = if self.eat_word("of")? { self.comma_separated(Parser::ident)? } else { Vec::new() };
        let wait = if self.eat_word("nowait")? {
            LockWait::NoWait
        } else if self.eat_words(&["skip", "locked"])? {
            LockWait::SkipLocked
        } else {
            LockWait::Block
        };
        Ok(LockingClause { keywords, strength, tables, wait, position })
    }

    /// Parses an optional WITH clause.
    pub(super) fn with(&mut self) -> Result<Vec<CommonTableExpr>> {
        if !self.eat_word("with")? {
            return Ok(Vec::new());
        }
        let recursive = self.eat_word("recursive")?;
        self.comma_separated(|p| {
            let name = p.ident()?;
            let columns = if p.is("(") { p.parenthesized(Parser::ident)? } else { Vec::new() };
            p.expect_word("as")?;
            let materialized = if p.eat_word("materialized")? {
                Some(true)
            } else {
                p.eat_words(&["not", "materialized"])?.then_some(false)
            };
            p.expect("(")?;
            let statement = Box::new(if p.is_any(&["insert", "update", "delete", "merge", "with"]) {
                p.nested(Parser::dml_or_query)?
            } else {
                Statement::Query(Box::new(p.query()?))
            });
            p.expect(")")?;
            let search = if p.is_word("search") { Some(p.search()?) } else { None };
            let cycle = if p.is_word("cycle") { Some(p.cycle()?) } else { None };
            let alias = Alias { name, columns };
            Ok(CommonTableExpr { alias, materialized, recursive, statement, search, cycle })
        })
    }

    fn search(&mut self) -> Result<SearchClause> {
        let position = self.advance()?.start;
        let breadth_first = self.eat_word("breadth")?;
        if !breadth_first {
            self.expect_word("depth")?;
        }
        self.expect_words(&["first", "by"])?;
        let columns = self.comma_separated(Parser::ident)?;
        self.expect_word("set")?;
        Ok(SearchClause { breadth_first, columns, sequence: self.ident()?, position })
    }

    fn cycle(&mut self) -> Result<CycleClause> {
        let position = self.advance()?.start;
        let columns = self.comma_separated(Parser::ident)?;
        self.expect_word("set")?;
        let mark = self.ident()?;
        let values = if self.eat_word("to")? {
            let cycle = self.expr()?;
            self.expect_word("default")?;
            Some((cycle, self.expr()?))
        } else {
            None
        };
        self.expect_word("using")?;
        Ok(CycleClause { columns, mark, values, path: self.ident()?, position })
    }

    pub(super) fn order_by(&mut self) -> Result<Vec<OrderItem>> {
        self.expect_words(&["order", "by"])?;
        self.comma_separated(Parser::order_item)
    }

    pub(super) fn order_item(&mut self) -> Result<OrderItem> {
        let expr = self.expr()?;
        let mut by_bytes = false;
        let descending = if self.eat_word("desc")? {
            true
        } else if self.eat_word("using")? {
            let position = self.token.start;
            let operator = self.operator()?;
            by_bytes = matches!(operator.symbol.as_str(), "~<~" | "~>~");
            match operator.symbol.as_str() {
                "<" | "~<~" => false,
                ">" | "~>~" => true,
                symbol => {
                    let message = format!("operator {symbol} is not a valid ordering operator");
                    return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                        .hint("Ordering operators must be \"<\" or \">\" members of btree operator families.")
                        .at(position));
                }
            }
        } else {
            self.eat_word("asc")?;
            false
        };
        let nulls_first = if self.eat_words(&["nulls", "first"])? {
            Some(true)
        } else if self.eat_words(&["nulls", "last"])? {
            Some(false)
        } else {
            None
        };
        Ok(OrderItem { expr, descending, nulls_first, by_bytes })
    }

    /// Parses UNION and EXCEPT, which have lower precedence than INTERSECT.
    fn set_operations(&mut self, first: Option<QueryBody>) -> Result<QueryBody> {
        let first = self.intersections(first)?;
        self.set_chain(first, &["union", "except"], |p| p.intersections(None))
    }

    fn intersections(&mut self, first: Option<QueryBody>) -> Result<QueryBody> {
        let first = match first {
            Some(first) => first,
            None => self.simple_query()?,
        };
        self.set_chain(first, &["intersect"], Parser::simple_query)
    }

    fn set_chain(
        &mut self,
        first: QueryBody,
        words: &[&str],
        mut operand: impl FnMut(&mut Self) -> Result<QueryBody>,
    ) -> Result<QueryBody> {
        let mut rest = Vec::new();
        while self.is_any(words) {
            let operator = match self.text().as_bytes()[0].to_ascii_lowercase() {
                b'u' => SetOperator::Union,
                b'i' => SetOperator::Intersect,
                _ => SetOperator::Except,
            };
            let position = self.advance()?.start;
            let all = self.eat_word("all")?;
            if !all {
                self.eat_word("distinct")?;
            }
            let body = operand(self)?;
            rest.push(SetLink { operator, all, body, position });
        }
        Ok(if rest.is_empty() { first } else { QueryBody::Set { first: Box::new(first), rest } })
    }

    fn simple_query(&mut self) -> Result<QueryBody> {
        if self.eat("(")? {
            let query = self.query()?;
            self.expect(")")?;
            return Ok(QueryBody::Nested(Box::new(query)));
        }
        if self.eat_word("values")? {
            let rows = self.comma_separated(|p| p.parenthesized(Parser::expr))?;
            return Ok(QueryBody::Values(rows));
        }
        if self.is_word("table") {
            let position = self.advance()?.start;
            let name = self.relation_name()?;
            return Ok(QueryBody::Select(Box::new(Select {
                distinct: Distinct::All,
                items: vec![SelectItem::Star(position)],
                from: vec![TableRef::Table { name, alias: None }],
                filter: None,
                group_by: Vec::new(),
                group_distinct: false,
                having: None,
                windows: Vec::new(),
                position,
            })));
        }
        if !self.is_word("select") {
            return Err(self.unexpected());
        }
        Ok(QueryBody::Select(Box::new(self.select()?)))
    }

    fn select(&mut self) -> Result<Select> {
        let position = self.advance()?.start;
        let mut distinct = Distinct::All;
        if self.eat_word("distinct")? {
            distinct = if self.eat_word("on")? {
                Distinct::On(self.parenthesized(Parser::expr)?)
            } else {
                Distinct::Distinct
            };
        } else {
            self.eat_word("all")?;
        }
        // The select list may be empty, except with DISTINCT.
        let empty = matches!(distinct, Distinct::All)
            && (self.is_any(&["from", "into", "where", "group", "having", "window"])
                || self.at_query_tail()
                || self.is(";")
                || self.is(")")
                || self.token.kind == super::TokenKind::End);
        let items = if empty { Vec::new() } else { self.select_items()? };
        if self.is_word("into") {
            self.select_into(position)?;
        }
        let from = if self.eat_word("from")? { self.table_list()? } else { Vec::new() };
        if self.is_word("as") && self.peek_is_word(1, "of")? {
            let position = self.token.start;
            let as_of = self.as_of()?;
            if self.pending_as_of.replace(as_of).is_some() {
                return Err(
                    SqlError::new(SqlState::SYNTAX_ERROR, "multiple AS OF SYSTEM TIME clauses").at(position)
                );
            }
        }
        let filter = if self.eat_word("where")? { Some(self.expr()?) } else { None };
        let (mut group_by, mut group_distinct) = (Vec::new(), false);
        if self.eat_words(&["group", "by"])? {
            group_distinct = self.eat_word("distinct")?;
            if !group_distinct {
                self.eat_word("all")?;
            }
            group_by = self.comma_separated(Parser::group_item)?;
        }
        let having = if self.eat_word("having")? { Some(self.expr()?) } else { None };
        let windows = if self.eat_word("window")? {
            self.comma_separated(|p| {
                let name = p.ident()?;
                p.expect_word("as")?;
                Ok((name, p.window()?))
            })?
        } else {
            Vec::new()
        };
        Ok(Select { distinct, items, from, filter, group_by, group_distinct, having, windows, position })
    }

    fn group_item(&mut self) -> Result<GroupItem> {
        if self.is("(") && self.peek_is(1, ")")? {
            self.advance()?;
            self.advance()?;
            return Ok(GroupItem::Exprs(Vec::new()));
        }
        if self.is_any(&["rollup", "cube"]) && self.peek_is(1, "(")? {
            let is_cube = self.is_word("cube");
            self.advance()?;
            let list = self.parenthesized(Parser::grouping_element)?;
            return Ok(if is_cube { GroupItem::Cube(list) } else { GroupItem::Rollup(list) });
        }
        if self.eat_words(&["grouping", "sets"])? {
            return self.nested(|p| Ok(GroupItem::Sets(p.parenthesized(Parser::group_item)?)));
        }
        Ok(GroupItem::Exprs(self.grouping_element()?))
    }

    /// Parses a grouping element: one expression or a parenthesized list.
    fn grouping_element(&mut self) -> Result<Vec<Expr>> {
        let is_list = self.is("(");
        let expr = self.expr()?;
        Ok(match expr.kind {
            ExprKind::Row(items) if is_list => items,
            _ => vec![expr],
        })
    }

    /// Parses a select list or RETURNING list.
    pub(super) fn select_items(&mut self) -> Result<Vec<SelectItem>> {
        self.comma_separated(|p| {
            if p.is("*") {
                let position = p.advance()?.start;
                return Ok(SelectItem::Star(position));
            }
            let expr = p.expr()?;
            let alias = if p.is_word("as") && !p.peek_is_word(1, "of")? {
                p.advance()?;
                Some(p.label()?)
            } else {
                match p.token.kind {
                    super::TokenKind::Word if keyword::is_bare_label(p.text()) => Some(p.label()?),
                    super::TokenKind::Quoted | super::TokenKind::UnicodeIdent => Some(p.label()?),
                    _ => None,
                }
            };
            Ok(SelectItem::Expr { expr, alias })
        })
    }

    pub(super) fn table_list(&mut self) -> Result<Vec<TableRef>> {
        self.comma_separated(Parser::joined_table)
    }

    pub(super) fn joined_table(&mut self) -> Result<TableRef> {
        self.nested(|p| {
            let first = p.table_primary()?;
            let mut joins = Vec::new();
            while let Some(join) = p.join()? {
                joins.push(join);
            }
            Ok(if joins.is_empty() { first } else { TableRef::Joined { first: Box::new(first), joins } })
        })
    }

    fn join(&mut self) -> Result<Option<JoinClause>> {
        let position = self.token.start;
        let natural = self.eat_word("natural")?;
        let kind = if self.eat_words(&["cross", "join"])? {
            JoinType::Cross
        } else if self.eat_words(&["inner", "join"])? || self.eat_word("join")? {
            JoinType::Inner
        } else if self.is_any(&["left", "right", "full"]) {
            let kind = match self.text().as_bytes()[0].to_ascii_lowercase() {
                b'l' => JoinType::Left,
                b'r' => JoinType::Right,
                _ => JoinType::Full,
            };
            self.advance()?;
            self.eat_word("outer")?;
            self.expect_word("join")?;
            kind
        } else if natural {
            return Err(self.unexpected());
        } else {
            return Ok(None);
        };
        let right =
            if kind == JoinType::Cross || natural { self.table_primary()? } else { self.join_operand()? };
        let condition = if kind == JoinType::Cross {
            JoinCondition::None
        } else if natural {
            JoinCondition::Natural
        } else if self.eat_word("on")? {
            JoinCondition::On(self.expr()?)
        } else if self.eat_word("using")? {
            let columns = self.parenthesized(Parser::ident)?;
            let has_alias = self.is_word("as") && !self.peek_is_word(1, "of")?;
            let alias = if has_alias {
                self.advance()?;
                Some(self.ident()?)
            } else {
                None
            };
            JoinCondition::Using(columns, alias)
        } else {
            return Err(self.unexpected());
        };
        Ok(Some(JoinClause { kind, right, condition, position }))
    }

    /// Parses the right operand of a join with a condition. It may itself be a join, as in
    /// `a JOIN b JOIN c ON ... ON ...`.
    fn join_operand(&mut self) -> Result<TableRef> {
        self.nested(|p| {
            let first = p.table_primary()?;
            let mut joins = Vec::new();
            while p.is_any(&["join", "inner", "left", "right", "full", "cross", "natural"]) {
                joins.extend(p.join()?);
            }
            Ok(if joins.is_empty() { first } else { TableRef::Joined { first: Box::new(first), joins } })
        })
    }

    fn table_primary(&mut self) -> Result<TableRef> {
        let position = self.token.start;
        let lateral = self.eat_word("lateral")?;
        if self.is("(") {
            return self.nested(|p| p.parenthesized_table(lateral, position));
        }
        if self.is_word("rows") && self.peek_is_word(1, "from")? {
            self.expect_words(&["rows", "from"])?;
            let items = self.parenthesized(|p| {
                let call = match p.special_table_function()? {
                    Some(call) => call,
                    None => {
                        let first = p.function_name()?;
                        let name = p.object_name_after(first)?;
                        p.call_arguments(name)?
                    }
                };
                let columns = match p.eat_word("as")? {
                    true => p.parenthesized(|p| Ok((p.ident()?, p.type_name()?)))?,
                    false => Vec::new(),
                };
                Ok((call, columns))
            })?;
            let (calls, definitions) = items.into_iter().unzip();
            return self.table_functions(calls, definitions);
        }
        if let Some(call) = self.special_table_function()? {
            return self.table_functions(vec![call], Vec::new());
        }
        let name = if self.is_word("only") {
            self.relation_name()?
        } else {
            let is_name = self.token.kind != TokenKind::Word || keyword::is_column_name(self.text());
            let first = self.function_name()?;
            let name = self.object_name_after(first)?;
            if self.is("(") {
                let call = self.call_arguments(name)?;
                return self.table_functions(vec![call], Vec::new());
            }
            if !is_name {
                return Err(self.unexpected());
            }
            self.eat("*")?;
            name
        };
        if lateral {
            return Err(self.unexpected());
        }
        let alias = self.table_alias()?;
        let table = TableRef::Table { name, alias };
        if !self.eat_word("tablesample")? {
            return Ok(table);
        }
        let first = self.function_name()?;
        let method = self.object_name_after(first)?;
        let args = self.parenthesized(Parser::expr)?;
        let seed = if self.eat_word("repeatable")? {
            self.expect("(")?;
            let seed = self.expr()?;
            self.expect(")")?;
            Some(seed)
        } else {
            None
        };
        Ok(TableRef::Sampled { table: Box::new(table), method, args, seed })
    }

    /// Names a subquery that has no alias. The name occurs nowhere in the text, so it neither
    /// conflicts with another relation nor hides one.
    fn generate_alias(&mut self, position: usize) -> Alias {
        let sql = self.sql;
        let taken = self.identifiers.get_or_insert_with(|| {
            let mut tokens = lex::tokens(sql).unwrap_or_default();
            tokens.retain(|token| {
                matches!(token.kind, TokenKind::Word | TokenKind::Quoted | TokenKind::UnicodeIdent)
            });
            tokens.into_iter().filter_map(|token| lex::identifier(sql, token).ok()).collect()
        });
        loop {
            let name = match self.next_alias {
                0 => "unnamed_subquery".to_owned(),
                suffix => format!("unnamed_subquery_{suffix}"),
            };
            self.next_alias += 1;
            if !taken.contains(&name) {
                return Alias { name: Ident { name, position }, columns: Vec::new() };
            }
        }
    }

    fn parenthesized_table(&mut self, lateral: bool, position: usize) -> Result<TableRef> {
        self.advance()?;
        // Telling a query in several parentheses from a join needs unbounded lookahead, as
        // PostgreSQL's grammar effectively has.
        if self.at_query() || self.is("(") && self.at_nested_query() {
            let query = Box::new(self.query()?);
            self.expect(")")?;
            let alias = self.table_alias()?.unwrap_or_else(|| self.generate_alias(position));
            return Ok(TableRef::Subquery { query, alias, lateral, position });
        }
        let inner = self.joined_table()?;
        self.expect(")")?;
        if lateral || !matches!(inner, TableRef::Joined { .. }) {
            return Err(self.unexpected());
        }
        Ok(match self.table_alias()? {
            Some(alias) => TableRef::AliasedJoin { table: Box::new(inner), alias },
            None => inner,
        })
    }

    /// Parses the first part of a table or function name. Also accepts keywords such as
    /// `current_schema` that can name only a function.
    pub(super) fn function_name(&mut self) -> Result<Ident> {
        self.ident_if(|word| keyword::is_column_name(word) || keyword::is_function_name(word))
    }

    fn table_functions(
        &mut self,
        calls: Vec<FunctionCall>,
        definitions: Vec<Vec<(Ident, TypeName)>>,
    ) -> Result<TableRef> {
        let ordinality = self.eat_words(&["with", "ordinality"])?;
        let mut column_types = Vec::<TypeName>::new();
        let mut column = |p: &mut Self, columns: &mut Vec<Ident>| {
            columns.push(p.ident()?);
            if !p.is(",") && !p.is(")") {
                column_types.push(p.type_name()?);
            }
            Ok(())
        };
        let alias = if self.is_word("as") && self.peek_is(1, "(")? {
            // Without an alias name, the function's name is the relation name.
            let position = self.advance()?.start;
            let mut columns = Vec::new();
            self.parenthesized(|p| column(p, &mut columns))?;
            Some(Alias { name: Ident { name: calls[0].name.name.clone(), position }, columns })
        } else {
            self.table_alias_with(column)?
        };
        Ok(TableRef::Functions { calls, ordinality, alias, column_types, definitions })
    }

    fn table_alias(&mut self) -> Result<Option<Alias>> {
        self.table_alias_with(|p, columns| {
            columns.push(p.ident()?);
            Ok(())
        })
    }

    fn table_alias_with(
        &mut self,
        mut column: impl FnMut(&mut Self, &mut Vec<Ident>) -> Result<()>,
    ) -> Result<Option<Alias>> {
        let has_as = self.is_word("as") && !self.peek_is_word(1, "of")?;
        if has_as {
            self.advance()?;
        } else if !self.at_ident() {
            return Ok(None);
        }
        let name = self.ident()?;
        let mut columns = Vec::new();
        if self.eat("(")? {
            self.comma_separated(|p| column(p, &mut columns))?;
            self.expect(")")?;
        }
        Ok(Some(Alias { name, columns }))
    }
}
