//! Parses CREATE VIEW, CREATE and REFRESH MATERIALIZED VIEW, and SELECT INTO.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use crate::ast::{
    Alias, CommonTableExpr, CreateTable, CreateView, Distinct, Expr, ExprKind, Ident, ObjectName, Query,
    QueryBody, RefreshView, Select, SelectItem, Statement, TableRef,
};

impl Parser<'_> {
    /// Parses CREATE VIEW, starting at RECURSIVE or VIEW.
    pub(super) fn create_view(&mut self, or_replace: bool, temporary: bool) -> Result<Statement> {
        let is_recursive = self.eat_word("recursive")?;
        self.expect_word("view")?;
        let name = self.object_name()?;
        let names = if self.is("(") { self.parenthesized(Parser::ident)? } else { Vec::new() };
        if is_recursive && names.is_empty() {
            return Err(self.unexpected());
        }
        let mut options = if self.eat_word("with")? { self.storage_parameters()? } else { Vec::new() };
        self.expect_word("as")?;
        let mut query = self.query()?;
        if self.is_word("with") {
            let position = self.advance()?.start;
            let is_local = self.eat_word("local")?;
            if !is_local {
                self.eat_word("cascaded")?;
            }
            self.expect_words(&["check", "option"])?;
            if is_recursive {
                let message = "WITH CHECK OPTION not supported on recursive views";
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(position));
            }
            let value = if is_local { "local" } else { "cascaded" };
            options.push(("check_option".into(), value.to_owned()));
        }
        if is_recursive {
            query = recursive_view_query(&name, names.clone(), query);
        }
        let query = Box::new(query);
        Ok(Statement::CreateView(Box::new(CreateView { name, or_replace, temporary, names, options, query })))
    }

    /// Parses the rest of CREATE MATERIALIZED VIEW.
    pub(super) fn create_materialized_view(&mut self) -> Result<Statement> {
        let if_not_exists = self.eat_words(&["if", "not", "exists"])?;
        let name = self.object_name()?;
        let names = if self.is("(") { self.parenthesized(Parser::ident)? } else { Vec::new() };
        let options = self.storage_options()?;
        let tablespace = self.tablespace()?;
        self.expect_word("as")?;
        let mut table = CreateTable {
            if_not_exists,
            names,
            options,
            tablespace,
            materialized: true,
            ..CreateTable::named(name)
        };
        self.create_as_query(&mut table)?;
        Ok(Statement::CreateTable(Box::new(table)))
    }

    /// Parses REFRESH MATERIALIZED VIEW.
    pub(super) fn refresh(&mut self) -> Result<Statement> {
        self.expect_words(&["refresh", "materialized", "view"])?;
        let concurrently = self.eat_word("concurrently")?;
        let name = self.object_name()?;
        let no_data = self.eat_words(&["with", "no", "data"])?;
        if !no_data {
            self.eat_words(&["with", "data"])?;
        }
        Ok(Statement::RefreshView(RefreshView { name, concurrently, no_data }))
    }

    /// Parses the INTO clause of the SELECT at byte offset `select`, and saves it for the enclosing
    /// statement.
    pub(super) fn select_into(&mut self, select: usize) -> Result<()> {
        self.advance()?;
        let temporary = self.temporary()?;
        let unlogged = !temporary && self.eat_word("unlogged")?;
        self.eat_word("table")?;
        let name = self.object_name()?;
        let into = IntoClause { name, temporary, unlogged };
        if self.pending_into.is_some() {
            return Err(into.misplaced());
        }
        self.pending_into = Some((into, select));
        Ok(())
    }

    /// Turns a parsed query into a statement: CREATE TABLE AS if it has an INTO clause, and a plain
    /// query otherwise.
    pub(super) fn query_or_select_into(&mut self, query: Query) -> Result<Statement> {
        let Some((into, select)) = self.pending_into.take() else {
            return Ok(Statement::Query(Box::new(query)));
        };
        if !matches!(&query.body, QueryBody::Select(body) if body.position == select) {
            return Err(into.misplaced());
        }
        let IntoClause { name, temporary, unlogged } = into;
        let query = Some(Box::new(query));
        let table = CreateTable { temporary, unlogged, query, ..CreateTable::named(name) };
        Ok(Statement::CreateTable(Box::new(table)))
    }
}

/// The INTO clause of a SELECT.
pub(super) struct IntoClause {
    name: ObjectName,
    temporary: bool,
    unlogged: bool,
}

impl IntoClause {
    /// Builds the error for an INTO clause outside the statement's top-level SELECT.
    pub(super) fn misplaced(&self) -> SqlError {
        SqlError::new(SqlState::SYNTAX_ERROR, "SELECT ... INTO is not allowed here").at(self.name.position)
    }
}

/// Rewrites the query of `CREATE RECURSIVE VIEW name (names) AS query` to
/// `WITH RECURSIVE name (names) AS (query) SELECT names FROM name`.
fn recursive_view_query(name: &ObjectName, names: Vec<Ident>, query: Query) -> Query {
    let position = query.position;
    let item = |column: &Ident| SelectItem::Expr {
        expr: Expr { kind: ExprKind::Column(vec![column.clone()]), position: column.position },
        alias: None,
    };
    let select = Select {
        distinct: Distinct::All,
        items: names.iter().map(item).collect(),
        from: vec![TableRef::Table { name: ObjectName { schema: None, ..name.clone() }, alias: None }],
        filter: None,
        group_by: Vec::new(),
        group_distinct: false,
        having: None,
        windows: Vec::new(),
        position,
    };
    let alias = Alias { name: Ident { name: name.name.clone(), position: name.position }, columns: names };
    let table = CommonTableExpr {
        alias,
        materialized: None,
        recursive: true,
        statement: Box::new(Statement::Query(Box::new(query))),
        search: None,
        cycle: None,
    };
    Query { with: vec![table], ..Query::new(QueryBody::Select(Box::new(select)), position) }
}
