//! Parses INSERT, UPDATE, DELETE and MERGE.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use crate::ast::{
    Alias, Assignment, CommonTableExpr, ConflictTarget, Delete, Expr, ExprKind, Ident, Insert, Merge,
    MergeAction, MergeClause, MergeMatch, OnConflict, Overriding, ReturningRows, SelectItem, Statement,
    Update,
};

impl Parser<'_> {
    /// Returns true if a query or a data-modifying statement starts here.
    pub(super) fn at_query_or_dml(&self) -> bool {
        self.is("(") || self.at_query() || self.is_any(&["insert", "update", "delete", "merge"])
    }

    /// Parses a statement that starts with WITH, INSERT, UPDATE, DELETE or MERGE.
    pub(super) fn dml_or_query(&mut self) -> Result<Statement> {
        if self.is_word("with") {
            let position = self.token.start;
            let with = self.with()?;
            if !self.is_any(&["insert", "update", "delete", "merge"]) {
                // Reuse the parsed WITH clause. Backtracking would double the time at each level of
                // nested CTEs.
                return Ok(Statement::Query(Box::new(self.query_after_with(with, position)?)));
            }
            return self.dml_statement(with);
        }
        self.dml_statement(Vec::new())
    }

    fn dml_statement(&mut self, with: Vec<CommonTableExpr>) -> Result<Statement> {
        if self.eat_word("insert")? {
            self.insert(with)
        } else if self.eat_word("update")? {
            self.update(with)
        } else if self.eat_word("merge")? {
            self.merge(with)
        } else {
            self.advance()?;
            self.delete(with)
        }
    }

    fn insert(&mut self, with: Vec<CommonTableExpr>) -> Result<Statement> {
        self.expect_word("into")?;
        let table = self.object_name()?;
        let alias = if self.eat_word("as")? { Some(self.ident()?) } else { None };
        let (mut columns, mut indirections) = (Vec::new(), Vec::new());
        if self.is("(") {
            // Either a column list or a parenthesized query.
            let begin = (self.token, self.previous_end);
            self.advance()?;
            if self.at_query() || self.is("(") {
                self.rewind(begin.0, begin.1);
            } else {
                let listed = self.comma_separated(|p| {
                    let column = p.ident()?;
                    let indirection = p.target_indirection(&column)?;
                    Ok((column, indirection))
                })?;
                (columns, indirections) = listed.into_iter().unzip();
                self.expect(")")?;
            }
        }
        let overriding = self.overriding()?;
        let source =
            if self.eat_words(&["default", "values"])? { None } else { Some(Box::new(self.query()?)) };
        let on_conflict = if self.is_word("on") { Some(self.on_conflict()?) } else { None };
        let (returning, returning_rows) = self.returning()?;
        let insert = Insert {
            with,
            table,
            alias,
            columns,
            indirections,
            overriding,
            source,
            on_conflict,
            returning,
            returning_rows,
        };
        Ok(Statement::Insert(Box::new(insert)))
    }

    fn overriding(&mut self) -> Result<Option<Overriding>> {
        if self.eat_words(&["overriding", "system", "value"])? {
            return Ok(Some(Overriding::System));
        }
        Ok(self.eat_words(&["overriding", "user", "value"])?.then_some(Overriding::User))
    }

    fn on_conflict(&mut self) -> Result<OnConflict> {
        let position = self.token.start;
        self.expect_words(&["on", "conflict"])?;
        let target = if self.eat_words(&["on", "constraint"])? {
            ConflictTarget::Constraint(self.ident()?)
        } else if self.is("(") {
            let items = self.parenthesized(Parser::index_item)?;
            let filter = if self.eat_word("where")? { Some(self.expr()?) } else { None };
            ConflictTarget::Key(items, filter)
        } else {
            ConflictTarget::Any
        };
        self.expect_word("do")?;
        if self.eat_word("nothing")? {
            return Ok(OnConflict { target, update: None, filter: None, position });
        }
        self.expect_words(&["update", "set"])?;
        if target == ConflictTarget::Any {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "ON CONFLICT DO UPDATE requires inference specification or constraint name",
            )
            .hint("For example, ON CONFLICT (column_name).")
            .at(position));
        }
        let update = Some(self.assignments()?);
        let filter = if self.eat_word("where")? { Some(self.expr()?) } else { None };
        Ok(OnConflict { target, update, filter, position })
    }

    fn assignments(&mut self) -> Result<Vec<Assignment>> {
        self.comma_separated(|p| {
            let columns = if p.is("(") { p.parenthesized(Parser::ident)? } else { vec![p.ident()?] };
            let indirection =
                if let [column] = columns.as_slice() { p.target_indirection(column)? } else { None };
            p.expect("=")?;
            let value: Expr = p.expr()?;
            Ok(Assignment { columns, indirection, value })
        })
    }

    /// Parses the subscripts and field selections after an assignment's target column. Returns
    /// `None` if there are none.
    pub(super) fn target_indirection(&mut self, column: &Ident) -> Result<Option<Expr>> {
        if !self.is("[") && !self.is(".") {
            return Ok(None);
        }
        let mut indirection = self.node(column.position, ExprKind::Column(vec![column.clone()]))?;
        loop {
            let position = self.token.start;
            indirection = if self.eat("[")? {
                self.subscript(indirection, position)?
            } else if self.eat(".")? {
                let kind = ExprKind::Field { operand: Box::new(indirection), name: self.label()? };
                self.node(position, kind)?
            } else {
                return Ok(Some(indirection));
            };
            self.wrap(position)?;
        }
    }

    fn returning(&mut self) -> Result<(Vec<SelectItem>, Option<ReturningRows>)> {
        let mut rows = ReturningRows { aliases: [None, None], position: self.token.start };
        if !self.eat_word("returning")? {
            return Ok((Vec::new(), None));
        }
        if self.eat_word("with")? {
            self.parenthesized(|p| {
                let (position, is_new) = (p.token.start, p.is_word("new"));
                let row = if is_new { "NEW" } else { "OLD" };
                p.expect_words(&[row, "as"])?;
                if rows.aliases[usize::from(is_new)].replace(Ident { position, ..p.ident()? }).is_some() {
                    let message = format!("{row} cannot be specified multiple times");
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
                }
                Ok(())
            })?;
        }
        Ok((self.select_items()?, Some(rows)))
    }

    fn target_alias(&mut self) -> Result<Option<Alias>> {
        let has_as = self.eat_word("as")?;
        if !has_as && (!self.at_ident() || self.is_word("set")) {
            return Ok(None);
        }
        Ok(Some(Alias { name: self.ident()?, columns: Vec::new() }))
    }

    fn update(&mut self, with: Vec<CommonTableExpr>) -> Result<Statement> {
        let table = self.relation_name()?;
        let alias = self.target_alias()?;
        self.expect_word("set")?;
        let assignments = self.assignments()?;
        let from = if self.eat_word("from")? { self.table_list()? } else { Vec::new() };
        let (filter, current_of) = self.where_or_current_of()?;
        let (returning, returning_rows) = self.returning()?;
        let update =
            Update { with, table, alias, assignments, from, filter, current_of, returning, returning_rows };
        Ok(Statement::Update(Box::new(update)))
    }

    fn delete(&mut self, with: Vec<CommonTableExpr>) -> Result<Statement> {
        self.expect_word("from")?;
        let table = self.relation_name()?;
        let alias = self.target_alias()?;
        let using = if self.eat_word("using")? { self.table_list()? } else { Vec::new() };
        let (filter, current_of) = self.where_or_current_of()?;
        let (returning, returning_rows) = self.returning()?;
        Ok(Statement::Delete(Box::new(Delete {
            with,
            table,
            alias,
            using,
            filter,
            current_of,
            returning,
            returning_rows,
        })))
    }

    fn merge(&mut self, with: Vec<CommonTableExpr>) -> Result<Statement> {
        if with.iter().any(|cte| cte.recursive) {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "WITH RECURSIVE is not supported for MERGE statement",
            ));
        }
        self.expect_word("into")?;
        let table = self.relation_name()?;
        let alias = self.target_alias()?;
        self.expect_word("using")?;
        let source = self.joined_table()?;
        self.expect_word("on")?;
        let condition = self.expr()?;
        let mut clauses = Vec::new();
        while self.is_word("when") {
            clauses.push(self.merge_clause()?);
        }
        if clauses.is_empty() {
            return Err(self.unexpected());
        }
        let (returning, returning_rows) = self.returning()?;
        let merge = Merge { with, table, alias, source, condition, clauses, returning, returning_rows };
        Ok(Statement::Merge(Box::new(merge)))
    }

    fn merge_clause(&mut self) -> Result<MergeClause> {
        let position = self.advance()?.start;
        let mut rows =
            if self.eat_word("not")? { MergeMatch::NotMatchedByTarget } else { MergeMatch::Matched };
        self.expect_word("matched")?;
        if rows != MergeMatch::Matched && self.eat_word("by")? && !self.eat_word("target")? {
            self.expect_word("source")?;
            rows = MergeMatch::NotMatchedBySource;
        }
        let has_target = rows != MergeMatch::NotMatchedByTarget;
        let condition = if self.eat_word("and")? { Some(self.expr()?) } else { None };
        self.expect_word("then")?;
        let action = if self.eat_words(&["do", "nothing"])? {
            MergeAction::Nothing
        } else if has_target && self.eat_word("delete")? {
            MergeAction::Delete
        } else if has_target {
            self.expect_words(&["update", "set"])?;
            MergeAction::Update(self.assignments()?)
        } else {
            self.expect_word("insert")?;
            self.merge_insert()?
        };
        Ok(MergeClause { rows, condition, action, position })
    }

    fn merge_insert(&mut self) -> Result<MergeAction> {
        let columns = if self.is("(") { self.parenthesized(Parser::ident)? } else { Vec::new() };
        let overriding = self.overriding()?;
        if columns.is_empty() && self.eat_words(&["default", "values"])? {
            return Ok(MergeAction::Insert { columns, overriding, values: None });
        }
        self.expect_word("values")?;
        let values = Some(self.parenthesized(Parser::expr)?);
        Ok(MergeAction::Insert { columns, overriding, values })
    }

    fn where_or_current_of(&mut self) -> Result<(Option<Expr>, Option<Ident>)> {
        if !self.eat_word("where")? {
            return Ok((None, None));
        }
        if self.eat_words(&["current", "of"])? {
            return Ok((None, Some(self.ident()?)));
        }
        Ok((Some(self.expr()?), None))
    }
}
