//! Binds queries: SELECT, VALUES and set operations, with ORDER BY, LIMIT and locking clauses.

pub(crate) mod aggregate;
pub(crate) mod cte;
pub(crate) mod from;
pub(crate) mod set_function;
pub(crate) mod window;

use cairn_sql_catalog::tree::{
    Body, Column, Expr, Form, FromItem, Id, Locking, NO_POSITION, Query, Select, SetLink, Source, relations,
};
use cairn_sql_expr::func::Comparison;
use cairn_sql_parser::ast::{
    self, CastContext, Distinct, ExprKind, Literal, OrderItem, QueryBody, SelectItem, SetOperator,
};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Repr, Result, Type, TypeKind, interrupt};

use super::expr::{equality_operator, missing_from_entry};
use super::scope::{Clause, QueryLevel, Scope, ScopeItem};
use super::{AtPosition, Binder};

/// Target types that leave unknown literals unresolved. The length is the maximum size of a select
/// list.
static UNKNOWN_TARGETS: [Type; 1664] = [Type::new(TypeKind::Unknown); 1664];

impl Binder<'_> {
    pub(crate) fn bind_query(&mut self, query: &ast::Query) -> Result<Query> {
        self.bind_query_with_targets(query, None)
    }

    /// Binds a query. Unknown literals in its select list take the types in `targets`.
    pub(crate) fn bind_query_with_targets(
        &mut self,
        written: &ast::Query,
        targets: Option<&[Type]>,
    ) -> Result<Query> {
        interrupt::checkpoint();
        if let QueryBody::Nested(inner) = &written.body
            && !has_clauses(inner)
        {
            // The clauses after the parentheses apply to the query inside.
            return self.bind_query_with_targets(
                &ast::Query { body: inner.body.clone(), ..written.clone() },
                targets,
            );
        }
        if let QueryBody::Nested(inner) = &written.body
            && !has_clauses(written)
            && !written.is_cursor
        {
            return self.bind_query_with_targets(inner, targets);
        }
        self.with_ids(|binder| {
            let id = binder.new_id();
            let with = binder.bind_with_clause(&written.with)?;
            binder.bind_as_of_clause(written)?;
            let mut query = binder.bind_body(id, &written.body, Some(written), targets)?;
            if query.select().is_none() {
                binder.order_output(&mut query, written)?;
            }
            (query.with, query.is_cursor) = (with, written.is_cursor);
            binder.bind_limit(&mut query, written)?;
            Ok(query)
        })
    }

    /// Binds the expression of AS OF SYSTEM TIME.
    pub(crate) fn bind_as_of_expr(&mut self, as_of: &ast::Expr) -> Result<Expr> {
        let value = self.bind_standalone_expr(as_of, "AS OF SYSTEM TIME")?;
        self.unknown_to_text(value)
    }

    fn bind_as_of_clause(&mut self, query: &ast::Query) -> Result<()> {
        let Some(as_of) = &query.as_of else { return Ok(()) };
        if self.is_definition {
            return Err(SqlError::unsupported("AS OF SYSTEM TIME in a stored query").at(as_of.position));
        }
        if self.as_of.is_some() || !self.levels.is_empty() {
            return Err(SqlError::unsupported("AS OF SYSTEM TIME in a subquery").at(as_of.position));
        }
        self.as_of = Some(self.bind_as_of_expr(as_of)?);
        Ok(())
    }

    /// Binds the body of the query `id`. A SELECT also binds the ORDER BY and locking clauses of
    /// `written`, which can refer to its FROM clause.
    fn bind_body(
        &mut self,
        id: Id,
        body: &QueryBody,
        written: Option<&ast::Query>,
        targets: Option<&[Type]>,
    ) -> Result<Query> {
        match body {
            QueryBody::Select(select) => self.bind_select(id, select, written, targets),
            QueryBody::Nested(inner) => {
                let inner = self.bind_query_with_targets(inner, targets)?;
                let columns = inner.columns.clone();
                Ok(Query::new(id, Body::Nested(Box::new(inner)), columns))
            }
            QueryBody::Values(rows) => {
                let mut rows = self.bind_value_rows(rows, false, |binder, row| binder.bind_exprs(row))?;
                let columns = (0..rows[0].len()).map(|n| {
                    let ty = self.unify(rows.iter_mut().map(|row| &mut row[n]).collect(), "VALUES")?;
                    Ok(Column { name: format!("column{}", n + 1), ty })
                });
                let columns = columns.collect::<Result<_>>()?;
                Ok(Query::new(id, Body::Values(rows), columns))
            }
            QueryBody::Set { first, rest } => self.bind_set(id, first, rest),
        }
    }

    /// Binds each row of a VALUES list with `bind`.
    pub(crate) fn bind_value_rows<T>(
        &mut self,
        rows: &[Vec<ast::Expr>],
        allows_srfs: bool,
        mut bind: impl FnMut(&mut Self, &[ast::Expr]) -> Result<T>,
    ) -> Result<Vec<T>> {
        self.in_level(QueryLevel { allows_srfs, ..QueryLevel::of_clause("VALUES") }, |binder| {
            let (before, mut largest, mut bound) = (binder.operator_count, 0, Vec::with_capacity(rows.len()));
            for row in rows {
                if row.len() != rows[0].len() {
                    return Err(SqlError::new(
                        SqlState::SYNTAX_ERROR,
                        "VALUES lists must all be the same length",
                    )
                    .at(row[0].position));
                }
                bound.push(bind(binder, row)?);
                largest = largest.max(std::mem::replace(&mut binder.operator_count, before));
            }
            binder.operator_count = largest;
            Ok(bound)
        })
    }

    fn bind_limit(&mut self, query: &mut Query, written: &ast::Query) -> Result<()> {
        if written.with_ties {
            check_ties(written)?;
        }
        let mut count = |expr: &Option<ast::Expr>, clause| {
            let Some(expr) = expr else { return Ok(None) };
            let value = self.in_level(QueryLevel::of_clause(clause), |binder| binder.bind_expr(expr))?;
            self.coerce_clause_argument(value, TypeKind::Int8, clause).map(Some)
        };
        (query.limit, query.offset) = (count(&written.limit, "LIMIT")?, count(&written.offset, "OFFSET")?);
        query.with_ties = written.with_ties;
        Ok(())
    }

    /// Coerces a clause's argument to the type that the clause requires.
    pub(crate) fn coerce_clause_argument(
        &mut self,
        value: Expr,
        kind: TypeKind,
        clause: &str,
    ) -> Result<Expr> {
        let position = value.position;
        match self.try_coerce(value, Type::new(kind), CastContext::Assignment)? {
            Ok(value) => Ok(value),
            Err(from) => {
                let (expected, given) = (self.format_type(kind), self.format_type(from));
                let message = format!("argument of {clause} must be type {expected}, not type {given}");
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(position))
            }
        }
    }

    /// Binds a chain of set operations as the query `id`.
    fn bind_set(&mut self, id: Id, first: &QueryBody, rest: &[ast::SetLink]) -> Result<Query> {
        let mut first = self.bind_set_operand(first, true)?;
        let mut links: Vec<SetLink> = Vec::with_capacity(rest.len());
        for &ast::SetLink { operator, all, ref body, position } in rest {
            let mut query = self.bind_set_operand(body, true)?;
            let word = match operator {
                SetOperator::Union => "UNION",
                SetOperator::Intersect => "INTERSECT",
                SetOperator::Except => "EXCEPT",
            };
            // Errors point at the items of the right side.
            let item =
                |n: usize| Some(query.item_position(n)).filter(|at| *at != NO_POSITION).unwrap_or(position);
            let mut columns = links.last().map_or(&first.columns, |link| &link.columns).clone();
            if columns.len() != query.columns.len() {
                let message = format!("each {word} query must have the same number of columns");
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(item(0)));
            }
            for (n, (left, right)) in columns.iter_mut().zip(&query.columns).enumerate() {
                let ty = self.common_type(&[(left.ty, position), (right.ty, item(n))], word)?;
                if operator != SetOperator::Union || !all {
                    self.check_key_collation(ty, item(n))?;
                    if !Comparison::Eq.supports(ty.kind, &self.settings.text) {
                        let message = format!(
                            "could not identify an equality operator for type {}",
                            self.format_type(ty)
                        );
                        return Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message)
                            .at_position(first.item_position(n)));
                    }
                }
                left.ty = ty.referenced();
            }
            self.resolve_unknown(&mut first, &columns)?;
            self.resolve_unknown(&mut query, &columns)?;
            links.push(SetLink { operator, all, query, columns });
        }
        let columns = links.last().expect("a set operation has two operands").columns.clone();
        Ok(Query::new(id, Body::Set(Box::new(first), links), columns))
    }

    /// Binds one side of a set operation. With `leaves_unknown`, the literals of a SELECT stay
    /// unresolved, so that they can take the common type.
    fn bind_set_operand(&mut self, body: &QueryBody, leaves_unknown: bool) -> Result<Query> {
        let targets = match body {
            QueryBody::Nested(inner) if has_clauses(inner) => return self.bind_query(inner),
            QueryBody::Nested(inner) => return self.bind_set_operand(&inner.body, leaves_unknown),
            QueryBody::Select(select) if leaves_unknown && select.distinct == Distinct::All => {
                Some(&UNKNOWN_TARGETS[..])
            }
            _ => None,
        };
        self.with_ids(|binder| {
            let id = binder.new_id();
            binder.bind_body(id, body, None, targets)
        })
    }

    /// Coerces the literals that [`Binder::bind_set_operand`] left unresolved.
    fn resolve_unknown(&mut self, query: &mut Query, to: &[Column]) -> Result<()> {
        let Body::Select(select) = &mut query.body else { return Ok(()) };
        for ((item, column), to) in select.items.iter_mut().zip(&mut query.columns).zip(to) {
            if column.ty.kind == TypeKind::Unknown {
                (*item, column.ty) = (self.implicit(item.take(), to.ty)?, to.ty);
            }
        }
        Ok(())
    }

    /// Binds the ORDER BY and locking clauses of a set operation, VALUES or a nested query.
    fn order_output(&mut self, query: &mut Query, written: &ast::Query) -> Result<()> {
        for clause in &written.locking {
            lock_all(query, Locking { strength: clause.strength, wait: clause.wait, relations: Vec::new() })?;
        }
        let mut output = ScopeItem::new(query.id, "", &query.columns);
        output.columns.iter_mut().enumerate().for_each(|(n, column)| column.value.form = Form::Output(n));
        for item in &written.order_by {
            let key = match ordinal(&item.expr, query.columns.len(), "ORDER BY")? {
                Some(index) => output.columns[index].reference(item.expr.position),
                None if matches!(item.expr.kind, ExprKind::Column(_)) => {
                    let level = QueryLevel::new(Scope::of(output.clone()), Clause::Other("ORDER BY"));
                    self.in_level(level, |binder| binder.bind_expr(&item.expr))?
                }
                None => {
                    return Err(SqlError::new(
                        SqlState::FEATURE_NOT_SUPPORTED,
                        "invalid UNION/INTERSECT/EXCEPT ORDER BY clause",
                    )
                    .detail("Only result column names can be used, not expressions or functions.")
                    .hint(
                        "Add the expression/function to every SELECT, or move the UNION into a FROM clause.",
                    )
                    .at(item.expr.position));
                }
            };
            query.order.push(self.sort_key(key, item)?);
        }
        Ok(())
    }

    /// Builds the [`Form::SortKey`] for an item of ORDER BY whose expression is `key`.
    pub(crate) fn sort_key(&mut self, key: Expr, item: &OrderItem) -> Result<Expr> {
        let (key, position) = (self.unknown_to_text(key)?, item.expr.position);
        if !self.can_compare(Comparison::Lt, key.ty.kind) {
            let message =
                format!("could not identify an ordering operator for type {}", self.format_type(key.ty));
            return Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message)
                .hint("Use an explicit ordering operator or modify the query.")
                .at(position));
        }
        if item.by_bytes {
            self.find_operator(None, "~<~", &[key.ty.unmodified(); 2], position)?;
        }
        let OrderItem { descending, nulls_first, by_bytes, .. } = *item;
        Ok(key
            .wrap(Form::SortKey { descending, nulls_first: nulls_first.unwrap_or(descending), by_bytes })
            .at(position))
    }

    /// Binds a select list at the current level, expanding `*`. Returns its values and columns.
    pub(crate) fn bind_select_list(
        &mut self,
        items: &[SelectItem],
        targets: Option<&[Type]>,
    ) -> Result<(Vec<Expr>, Vec<Column>)> {
        let mut bound: Vec<(String, Expr)> = Vec::with_capacity(items.len());
        for item in items {
            match item {
                SelectItem::Star(position) => {
                    let scope = &self.level().scope;
                    if scope.relations.is_empty() {
                        return Err(SqlError::new(
                            SqlState::SYNTAX_ERROR,
                            "SELECT * with no tables specified is not valid",
                        )
                        .at(*position));
                    }
                    let visible = scope.columns.iter().filter(|column| !column.hidden);
                    bound.extend(visible.map(|column| (column.name.clone(), column.reference(*position))));
                }
                SelectItem::Expr { expr, alias } => {
                    if let Some(expanded) = self.expand_row_item(expr)? {
                        bound.extend(expanded);
                        continue;
                    }
                    if let ExprKind::Wildcard(parts) = &expr.kind {
                        return Err(missing_from_entry(parts, expr.position));
                    }
                    let mut value = self.bind_expr(expr)?;
                    if value.ty.kind == TypeKind::Unknown {
                        let ty = targets.and_then(|targets| targets.get(bound.len()).copied());
                        value =
                            self.coerce(value, ty.unwrap_or(TypeKind::Text.into()), CastContext::Assignment)?;
                    }
                    let name = alias.as_ref().map(|alias| alias.name.clone()).or_else(|| {
                        match (&expr.kind, &value.form) {
                            // The syntax does not show the name behind `*`.
                            (ExprKind::Subquery(_), Form::Subquery(subquery)) => {
                                Some(subquery.query.columns[0].name.clone())
                            }
                            _ => figure_name(expr),
                        }
                    });
                    bound.push((name.unwrap_or_else(|| "?column?".into()), value));
                }
            }
        }
        Ok(bound
            .into_iter()
            .map(|(name, value)| {
                let ty = value.ty;
                (value, Column { name, ty })
            })
            .unzip())
    }

    fn bind_select(
        &mut self,
        id: Id,
        select: &ast::Select,
        written: Option<&ast::Query>,
        targets: Option<&[Type]>,
    ) -> Result<Query> {
        let (chain, references) = (std::mem::take(&mut self.chain_depth), self.self_references());
        let (from, scope) = self.bind_from(&select.from)?;
        let has_self_reference = self.self_references() != references;
        let level =
            QueryLevel { query: id, has_self_reference, ..QueryLevel::new(scope, Clause::Other("WHERE")) };
        let query = self.in_level(level, |binder| binder.select_at_level(select, from, written, targets));
        self.chain_depth = chain;
        query
    }

    fn select_at_level(
        &mut self,
        written: &ast::Select,
        from: Vec<FromItem>,
        clauses: Option<&ast::Query>,
        targets: Option<&[Type]>,
    ) -> Result<Query> {
        let filter =
            written.filter.as_ref().map(|filter| self.bind_condition(filter, "WHERE")).transpose()?;
        (self.level().clause, self.level().allows_srfs) = (Clause::Grouped, true);
        self.bind_window_clause(&written.windows)?;
        let (items, mut columns) = self.bind_select_list(&written.items, targets)?;
        let (distinct, group_distinct) = (written.distinct == Distinct::Distinct, written.group_distinct);
        let mut select = Select { distinct, group_distinct, items, from, filter, ..Select::default() };
        self.level().clause = Clause::Other("GROUP BY");
        for item in &written.group_by {
            let item = self.bind_group_item(item, &mut select, &mut columns)?;
            select.group_by.push(item);
        }
        (self.level().clause, self.level().allows_srfs) = (Clause::Grouped, false);
        select.having =
            written.having.as_ref().map(|having| self.bind_condition(having, "HAVING")).transpose()?;
        self.level().allows_srfs = true;
        if let Distinct::On(exprs) = &written.distinct {
            for expr in exprs {
                let key = self.output_expr(expr, &select.items, &columns, "SELECT DISTINCT ON")?;
                select.distinct_on.push(self.check_groupable(key)?);
            }
        }
        let mut order = Vec::new();
        for item in clauses.iter().flat_map(|clauses| &clauses.order_by) {
            let key = self.output_expr(&item.expr, &select.items, &columns, "ORDER BY")?;
            order.push(self.sort_key(key, item)?);
        }
        self.check_distinct(&select, &order)?;
        select.windows = std::mem::take(&mut self.level().windows);
        select.is_grouped =
            self.level().is_aggregated || !select.group_by.is_empty() || select.having.is_some();
        let locking = clauses
            .iter()
            .flat_map(|clauses| &clauses.locking)
            .map(|clause| self.bind_locking(clause, &select.from));
        let locking = locking.collect::<Result<_>>()?;
        let mut query = Query {
            order,
            locking,
            ..Query::new(self.level().query, Body::Select(Box::new(select)), columns)
        };
        self.check_grouping(&mut query)?;
        Ok(query)
    }

    /// Checks that DISTINCT can compare the rows, and that it agrees with ORDER BY.
    fn check_distinct(&mut self, select: &Select, order: &[Expr]) -> Result<()> {
        let fail = |message: &'static str, position| {
            Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message).at(position))
        };
        if select.distinct {
            select.items.iter().try_for_each(|item| self.check_equality(item))?;
            if let Some(key) = order.iter().find(|key| !matches!(key.args[0].form, Form::Output(_))) {
                return fail(
                    "for SELECT DISTINCT, ORDER BY expressions must appear in select list",
                    key.position,
                );
            }
        }
        let on = &select.distinct_on;
        let leading = order.iter().take_while(|key| on.contains(&key.args[0])).count();
        let is_missing = |key: &Expr| order[..leading].iter().all(|sorted| sorted.args[0] != *key);
        match on.iter().find(|key| leading < order.len() && is_missing(key)) {
            Some(key) => {
                fail("SELECT DISTINCT ON expressions must match initial ORDER BY expressions", key.position)
            }
            None => Ok(()),
        }
    }

    /// Returns `value` as a key of a grouping. Fails if its values cannot be compared.
    pub(crate) fn check_groupable(&mut self, value: Expr) -> Result<Expr> {
        let value = self.unknown_to_text(value)?;
        self.check_equality(&value).map(|()| value)
    }

    fn check_equality(&self, value: &Expr) -> Result<()> {
        self.check_key_collation(value.ty, value.position)?;
        if !self.can_compare(Comparison::Eq, value.ty.kind) {
            let message =
                format!("could not identify an equality operator for type {}", self.format_type(value.ty));
            return Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message).at_position(value.position));
        }
        Ok(())
    }

    fn can_compare(&self, comparison: Comparison, kind: TypeKind) -> bool {
        match kind.element().unwrap_or(kind).repr() {
            Repr::Record => comparison.supports(kind, &self.settings.text),
            _ => equality_operator(kind).is_some(),
        }
    }

    /// Binds an expression of ORDER BY or DISTINCT ON: an ordinal, an output name, or an expression
    /// over the input.
    fn output_expr(
        &mut self,
        expr: &ast::Expr,
        items: &[Expr],
        columns: &[Column],
        clause: &'static str,
    ) -> Result<Expr> {
        let value = match find_output(expr, items, columns, clause)? {
            Some(index) => return Ok(Expr::leaf(Form::Output(index), items[index].ty).at(expr.position)),
            None => self.bind_expr(expr)?,
        };
        Ok(match items.iter().position(|item| *item == value) {
            Some(index) => Expr::leaf(Form::Output(index), value.ty).at(expr.position),
            None => value,
        })
    }

    /// Resolves a locking clause to the FROM items that it applies to.
    fn bind_locking(&mut self, clause: &ast::LockingClause, from: &[FromItem]) -> Result<Locking> {
        let all = relations(from);
        let mut locking = Locking { strength: clause.strength, wait: clause.wait, relations: Vec::new() };
        if clause.tables.is_empty() {
            locking
                .relations
                .extend(all.iter().filter(|relation| relation.is_lockable()).map(|relation| relation.id));
        }
        for name in &clause.tables {
            let Some(item) = self.level().scope.relations.iter().find(|item| item.alias == name.name) else {
                let message = format!(
                    "relation \"{}\" in {} clause not found in FROM clause",
                    name.name, clause.keywords
                );
                return Err(SqlError::new(SqlState::UNDEFINED_TABLE, message).at(name.position));
            };
            let what =
                match all.iter().find(|relation| relation.id == item.id).map(|relation| &relation.source) {
                    None => "a join",
                    Some(Source::Functions { .. } | Source::JsonTable(_)) => "a function",
                    Some(Source::Cte(_)) => "a WITH query",
                    Some(Source::Transition(_)) => "a named tuplestore",
                    Some(Source::Table { .. } | Source::Subquery { .. } | Source::View { .. }) => {
                        locking.relations.push(item.id);
                        continue;
                    }
                };
            return Err(not_lockable(&locking, what).at(name.position));
        }
        Ok(locking)
    }
}

/// Applies a locking clause to all relations of a query.
pub(crate) fn lock_all(query: &mut Query, mut clause: Locking) -> Result<()> {
    match &mut query.body {
        Body::Select(select) => {
            let lockable = relations(&select.from).into_iter().filter(|relation| relation.is_lockable());
            clause.relations = lockable.map(|relation| relation.id).collect();
            query.locking.push(clause);
            Ok(())
        }
        Body::Nested(inner) => lock_all(inner, clause),
        Body::Values(_) => Err(not_lockable(&clause, "VALUES")),
        Body::Set(..) => {
            let message = format!("{} is not allowed with UNION/INTERSECT/EXCEPT", clause.keywords());
            Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message))
        }
    }
}

/// Builds the error for a locking clause that is applied to something that cannot be locked.
pub(crate) fn not_lockable(clause: &Locking, what: &str) -> SqlError {
    SqlError::new(
        SqlState::FEATURE_NOT_SUPPORTED,
        format!("{} cannot be applied to {what}", clause.keywords()),
    )
}

/// Returns true if a query has a clause besides its body.
pub(crate) fn has_clauses(query: &ast::Query) -> bool {
    !(query.with.is_empty() && query.order_by.is_empty() && query.locking.is_empty())
        || query.limit.is_some()
        || query.offset.is_some()
        || query.as_of.is_some()
        || query.with_ties
}

/// Returns the index of the output column to which an ordinal or a bare name refers.
fn find_output(expr: &ast::Expr, items: &[Expr], columns: &[Column], clause: &str) -> Result<Option<usize>> {
    let name = match &expr.kind {
        ExprKind::Column(parts) if parts.len() == 1 => &parts[0].name,
        _ => return ordinal(expr, items.len(), clause),
    };
    let mut found = (0..items.len()).filter(|n| columns[*n].name == *name);
    let first = found.next();
    if first.is_some_and(|first| found.any(|other| items[other] != items[first])) {
        return Err(SqlError::new(SqlState::AMBIGUOUS_COLUMN, format!("{clause} \"{name}\" is ambiguous"))
            .at(expr.position));
    }
    Ok(first)
}

/// Fails if WITH TIES is combined with a NULL count.
fn check_ties(query: &ast::Query) -> Result<()> {
    if let Some(ExprKind::Literal(Literal::Null)) = query.limit.as_ref().map(|limit| &limit.kind) {
        let message = "row count cannot be null in FETCH FIRST ... WITH TIES clause";
        return Err(SqlError::new(SqlState(*b"2201W"), message));
    }
    Ok(())
}

/// Returns the select-list index that an integer constant in ORDER BY or GROUP BY refers to, or
/// `None` for other expressions.
fn ordinal(expr: &ast::Expr, items: usize, clause: &str) -> Result<Option<usize>> {
    match &expr.kind {
        ExprKind::Literal(Literal::Integer(digits)) => {
            let n = digits.parse::<i64>().unwrap_or(0);
            match usize::try_from(n) {
                Ok(n) if (1..=items).contains(&n) => Ok(Some(n - 1)),
                _ => Err(SqlError::new(
                    SqlState::INVALID_COLUMN_REFERENCE,
                    format!("{clause} position {digits} is not in select list"),
                )
                .at(expr.position)),
            }
        }

        ExprKind::Literal(_) => {
            Err(SqlError::new(SqlState::SYNTAX_ERROR, format!("non-integer constant in {clause}"))
                .at(expr.position))
        }
        _ => Ok(None),
    }
}

/// Derives the name of an expression's output column, like PostgreSQL's `FigureColname`.
pub fn figure_name(expr: &ast::Expr) -> Option<String> {
    name_of(expr).map(|(name, _)| name)
}

/// Returns the derived name and whether it is strong. An enclosing cast replaces a weak name.
fn name_of(expr: &ast::Expr) -> Option<(String, bool)> {
    Some(match &expr.kind {
        ExprKind::Column(parts) => (parts.last()?.name.clone(), true),
        ExprKind::Function(call) if call.is_predicate() => return None,
        ExprKind::Function(call) => (call.name.name.clone(), true),
        ExprKind::Cast { operand, ty } => match name_of(operand) {
            Some((name, true)) => (name, true),
            _ => (ty.name.clone(), false),
        },
        ExprKind::Collate { operand, .. } | ExprKind::Grouped(operand) => return name_of(operand),
        ExprKind::Subscript { array, .. } | ExprKind::Slice { array, .. } => return name_of(array),
        ExprKind::Case { otherwise, .. } => match otherwise.as_deref().and_then(name_of) {
            Some((name, true)) => (name, true),
            _ => ("case".into(), false),
        },
        ExprKind::Stored(stored) => (stored.name.clone(), true),
        ExprKind::Coalesce(_) => ("coalesce".into(), true),
        ExprKind::NullIf(..) => ("nullif".into(), true),
        ExprKind::MinMax { greatest, .. } => (if *greatest { "greatest" } else { "least" }.into(), true),
        ExprKind::Exists(_) => ("exists".into(), true),
        ExprKind::Array(_) | ExprKind::ArraySubquery(_) => ("array".into(), true),
        ExprKind::Row(_) => ("row".into(), true),
        ExprKind::Grouping(_) => ("grouping".into(), true),
        ExprKind::Field { name, .. } => (name.name.clone(), true),
        ExprKind::Subquery(query) => match &query.body {
            QueryBody::Select(select) => match select.items.first()? {
                SelectItem::Expr { alias: Some(alias), .. } => (alias.name.clone(), true),
                SelectItem::Expr { expr, alias: None } => {
                    (figure_name(expr).unwrap_or_else(|| "?column?".into()), true)
                }
                SelectItem::Star(_) => return None,
            },
            QueryBody::Values(_) => ("column1".into(), true),
            _ => return None,
        },
        _ => return None,
    })
}
