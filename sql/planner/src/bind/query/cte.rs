//! Binds common table expressions (WITH), with their SEARCH and CYCLE clauses.

use cairn_sql_catalog::tree::{
    Body, Column, Cte, Cycle, Expr, Id, Query, ROW, Search, SetLink, Source, Statement, relations,
};
use cairn_sql_parser::ast::{self, Ident, QueryBody, SetOperator};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Datum, Result, Type, TypeKind};

use crate::bind::collation::COLLATION_MISMATCH;
use crate::bind::{AtPosition, Binder};

/// A CTE that is in scope.
pub(crate) struct CteEntry {
    pub name: String,
    pub id: Id,
    pub columns: Vec<Column>,
    /// Number of trailing columns that `*` excludes.
    pub hidden: usize,
    /// If set, any reference to the CTE fails with this error.
    reference_error: Option<SqlError>,
    /// True while its recursive term is being bound, which may reference it once.
    is_recursive: bool,
    references: usize,
    /// Depth of the level of the query whose WITH clause defines it.
    pub depth: usize,
}

impl CteEntry {
    fn new(name: &str, id: Id, columns: Vec<Column>) -> CteEntry {
        CteEntry {
            name: name.into(),
            id,
            columns,
            hidden: 0,
            reference_error: None,
            is_recursive: false,
            references: 0,
            depth: 0,
        }
    }

    /// Counts a reference at `position`. `within` names the enclosing construct if it does not
    /// allow recursive references.
    pub fn reference(&mut self, position: usize, within: Option<&str>) -> Result<()> {
        self.references += 1;
        if let Some(error) = &self.reference_error {
            return Err(error.clone().at(position));
        }
        let rest = match within {
            _ if !self.is_recursive => return Ok(()),
            Some(within) => format!("within {within}"),
            None if self.references > 1 => "more than once".to_owned(),
            None => return Ok(()),
        };
        let message = format!("recursive reference to query \"{}\" must not appear {rest}", self.name);
        Err(SqlError::new(SqlState::INVALID_RECURSION, message).at(position))
    }
}

/// Returns the columns that the SEARCH and CYCLE clauses add to a CTE.
pub(crate) fn added_columns(cte: &Cte) -> Vec<Column> {
    let column = |name: &String, ty: Type| Column { name: name.clone(), ty };
    let (row, path) = (Type::new(TypeKind::Record), Type::new(TypeKind::RecordArray));
    let sequence = cte
        .search
        .iter()
        .map(|search| column(&search.sequence, if search.breadth_first { row } else { path }));
    sequence
        .chain(
            cte.cycle
                .iter()
                .flat_map(|cycle| [column(&cycle.mark, cycle.values[0].ty), column(&cycle.path, path)]),
        )
        .collect()
}

impl Binder<'_> {
    /// Binds the CTEs of a WITH clause and brings them into scope.
    pub(crate) fn bind_with_clause(&mut self, ctes: &[ast::CommonTableExpr]) -> Result<Vec<Cte>> {
        let is_outermost = std::mem::take(&mut self.is_outermost);
        let mut defined = Vec::with_capacity(ctes.len());
        for (n, written) in ctes.iter().enumerate() {
            let (Ident { name, position }, aliases) = (&written.alias.name, &written.alias.columns);
            let fail = |state, message: String| SqlError::new(state, message).at(*position);
            if ctes[..n].iter().any(|earlier| earlier.alias.name.name == *name) {
                return Err(fail(
                    SqlState::DUPLICATE_ALIAS,
                    format!("WITH query name \"{name}\" specified more than once"),
                ));
            }
            match &*written.statement {
                ast::Statement::Query(_) => {}
                _ if is_outermost => {}
                _ => {
                    let message =
                        "WITH clause containing a data-modifying statement must be at the top level";
                    return Err(fail(SqlState::FEATURE_NOT_SUPPORTED, message.into()));
                }
            }
            let cte = self.bind_cte(written)?;
            let mut columns = cte.statement.columns().to_vec();
            if aliases.len() > columns.len() {
                let message = format!(
                    "WITH query \"{name}\" has {} columns available but {} columns specified",
                    columns.len(),
                    aliases.len()
                );
                return Err(fail(SqlState::INVALID_COLUMN_REFERENCE, message));
            }
            columns.iter_mut().zip(aliases).for_each(|(column, alias)| column.name.clone_from(&alias.name));
            columns.extend(added_columns(&cte));
            let mut entry = CteEntry { depth: self.levels.len(), ..CteEntry::new(name, cte.id, columns) };
            if matches!(&cte.statement, Statement::Modify(modify) if modify.returning.is_empty()) {
                let message = format!("WITH query \"{name}\" does not have a RETURNING clause");
                entry.reference_error = Some(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            self.ctes.push(entry);
            defined.push(cte);
        }
        Ok(defined)
    }

    fn bind_cte(&mut self, written: &ast::CommonTableExpr) -> Result<Cte> {
        let Ident { name, position } = &written.alias.name;
        let mut cte = Cte {
            id: self.new_id(),
            name: name.clone(),
            column_aliases: written.alias.columns.iter().map(|alias| alias.name.clone()).collect(),
            materialized: written.materialized,
            allows_recursion: written.recursive,
            is_recursive: false,
            statement: Statement::Sequence { steps: Vec::new(), result: None },
            search: None,
            cycle: None,
        };
        let problem = match &*written.statement {
            ast::Statement::Query(query) => {
                if written.recursive
                    && self.with_ids(|binder| binder.bind_recursive_union(&mut cte, written, query))?
                {
                    return Ok(cte);
                }
                "does not have the form non-recursive-term UNION [ALL] recursive-term"
            }
            _ => "must not contain data-modifying statements",
        };
        let bind = |binder: &mut Self| binder.bind_query_statement(&written.statement);
        let rejection = || {
            SqlError::new(SqlState::INVALID_RECURSION, format!("recursive query \"{name}\" {problem}"))
                .at(*position)
        };
        cte.statement =
            if written.recursive { self.with_forbidden_cte(name, rejection(), bind)? } else { bind(self)? };
        if written.search.is_some() || written.cycle.is_some() {
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, "WITH query is not recursive").at(*position));
        }
        Ok(Cte { search: None, cycle: None, ..cte })
    }

    /// Returns the number of recursive references so far to the CTEs being defined.
    pub(crate) fn self_references(&self) -> usize {
        self.ctes.iter().filter(|table| table.is_recursive).map(|table| table.references).sum()
    }

    /// Runs `bind` for a construct, described by `construct`, in which recursive references are not
    /// allowed.
    pub(crate) fn without_recursion<T>(
        &mut self,
        construct: &'static str,
        bind: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.recursion_forbidden_in.replace(construct);
        let bound = bind(self);
        self.recursion_forbidden_in = before;
        bound
    }

    /// Runs `bind` such that a reference to the CTE `name` fails with `error`.
    fn with_forbidden_cte<T>(
        &mut self,
        name: &str,
        error: SqlError,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let ctes = self.ctes.len();
        self.ctes.push(CteEntry { reference_error: Some(error), ..CteEntry::new(name, ROW, Vec::new()) });
        let bound = bind(self);
        self.ctes.truncate(ctes);
        bound
    }

    /// Binds `first UNION next` as the recursive query of `cte`. Returns false if the query has
    /// another form, or if `next` does not reference the CTE.
    fn bind_recursive_union(
        &mut self,
        cte: &mut Cte,
        written: &ast::CommonTableExpr,
        query: &ast::Query,
    ) -> Result<bool> {
        let QueryBody::Set { first, rest } = &query.body else { return Ok(false) };
        let Some((link, before)) = rest.split_last().filter(|(link, _)| link.operator == SetOperator::Union)
        else {
            return Ok(false);
        };
        let (id, name) = (self.new_id(), cte.name.clone());
        let with = self.bind_with_clause(&query.with)?;
        let message =
            format!("recursive reference to query \"{name}\" must not appear within its non-recursive term");
        let first =
            self.with_forbidden_cte(&name, SqlError::new(SqlState::INVALID_RECURSION, message), |binder| {
                match before {
                    [] => binder.bind_set_operand(first, false),
                    _ => binder.bind_set_operand(
                        &QueryBody::Set { first: first.clone(), rest: before.to_vec() },
                        false,
                    ),
                }
            })?;
        let mut columns = first.columns.clone();
        columns.iter_mut().zip(&cte.column_aliases).for_each(|(column, alias)| column.name.clone_from(alias));
        self.bind_search_cycle(cte, written, &columns)?;
        let added = added_columns(cte);
        let hidden = added.len();
        columns.extend(added);
        self.ctes.push(CteEntry { is_recursive: true, hidden, ..CteEntry::new(&name, cte.id, columns) });
        let within = self.recursion_forbidden_in.take();
        let next = self.bind_set_operand(&link.body, true);
        self.recursion_forbidden_in = within;
        let (entry, mut next) = (self.ctes.pop().expect("the CTE was pushed above"), next?);
        if entry.references == 0 {
            return Ok(false);
        }
        if hidden > 0 {
            check_search_terms(cte, &first, &next)?;
        }
        let clauses = [
            ("ORDER BY", !query.order_by.is_empty()),
            ("OFFSET", query.offset.is_some()),
            ("LIMIT", query.limit.is_some()),
            ("FOR UPDATE/SHARE", !query.locking.is_empty()),
        ];
        if let Some((clause, _)) = clauses.iter().find(|(_, given)| *given) {
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                format!("{clause} in a recursive query is not implemented"),
            ));
        }
        self.check_recursive_types(&first, &next, &name)?;
        let columns = first.columns.clone();
        self.resolve_unknown(&mut next, &columns)?;
        let link = SetLink { operator: link.operator, all: link.all, query: next, columns: columns.clone() };
        cte.statement = Statement::Query(Box::new(Query {
            with,
            ..Query::new(id, Body::Set(Box::new(first), vec![link]), columns)
        }));
        cte.is_recursive = true;
        Ok(true)
    }

    /// Fails if the recursive term would require wider column types than the non-recursive one has.
    fn check_recursive_types(&self, first: &Query, next: &Query, name: &str) -> Result<()> {
        if first.columns.len() != next.columns.len() {
            let message = "each UNION query must have the same number of columns";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at_position(next.item_position(0)));
        }
        for (n, (own, other)) in first.columns.iter().zip(&next.columns).enumerate() {
            let (own, position) = (own.ty, first.item_position(n));
            let overall = self.common_type(&[(own, position), (other.ty, next.item_position(n))], "UNION")?;
            let differs = |state, what: &str, [own, overall]: [String; 2]| {
                let column = format!("recursive query \"{name}\" column {}", n + 1);
                SqlError::new(
                    state,
                    format!("{column} has {what} {own} in non-recursive term but {what} {overall} overall"),
                )
                .at_position(position)
            };
            if overall != own {
                return Err(differs(
                    SqlState::DATATYPE_MISMATCH,
                    "type",
                    [own, overall].map(|ty| self.format_type(ty)),
                )
                .hint("Cast the output of the non-recursive term to the correct type."));
            }
            if self.collator(overall) != self.collator(own) {
                let names =
                    [own, overall].map(|ty| format!("\"{}\"", self.collation_name(ty.collation_oid())));
                return Err(differs(COLLATION_MISMATCH, "collation", names)
                    .hint("Use the COLLATE clause to set the collation of the non-recursive term."));
            }
        }
        Ok(())
    }

    /// Binds the SEARCH and CYCLE clauses of a CTE with these columns.
    fn bind_search_cycle(
        &mut self,
        cte: &mut Cte,
        written: &ast::CommonTableExpr,
        columns: &[Column],
    ) -> Result<()> {
        let mut added = Vec::new();
        if let Some(clause) = &written.search {
            let columns = resolve_columns(&clause.columns, columns, "search", clause.position)?;
            cte.search = Some(Search {
                breadth_first: clause.breadth_first,
                columns,
                sequence: clause.sequence.name.clone(),
            });
            added.push((&clause.sequence.name, "search sequence", clause.position));
        }
        if let Some(clause) = &written.cycle {
            let columns = resolve_columns(&clause.columns, columns, "cycle", clause.position)?;
            let mut values = match &clause.values {
                None => [true, false].map(|value| Expr::constant(Datum::Bool(value), TypeKind::Bool)),
                Some((mark, default)) => {
                    [self.bind_standalone_expr(mark, "CYCLE")?, self.bind_standalone_expr(default, "CYCLE")?]
                }
            };
            self.unify(values.iter_mut().collect(), "CYCLE")?;
            cte.cycle = Some(Cycle {
                columns,
                mark: clause.mark.name.clone(),
                path: clause.path.name.clone(),
                values,
            });
            added.extend([
                (&clause.mark.name, "cycle mark", clause.position),
                (&clause.path.name, "cycle path", clause.position),
            ]);
        }
        for (n, (name, what, position)) in added.iter().enumerate() {
            if columns.iter().any(|column| column.name == **name) {
                return Err(syntax_error(
                    format!("{what} column name \"{name}\" already used in WITH query column list"),
                    *position,
                ));
            }
            if let Some((_, other, _)) = added[..n].iter().find(|(other, ..)| other == name) {
                return Err(syntax_error(
                    format!("{other} column name and {what} column name are the same"),
                    *position,
                ));
            }
        }
        Ok(())
    }
}

/// Fails unless the terms of a CTE with SEARCH or CYCLE have the form that these clauses need.
fn check_search_terms(cte: &Cte, first: &Query, next: &Query) -> Result<()> {
    let fail =
        |state, rest: &str| Err(SqlError::new(state, format!("with a SEARCH or CYCLE clause, the {rest}")));
    if matches!(first.body, Body::Set(..)) {
        return fail(SqlState::FEATURE_NOT_SUPPORTED, "left side of the UNION must be a SELECT");
    }
    let Some(select) = next.select() else {
        return fail(SqlState::SYNTAX_ERROR, "right side of the UNION must be a SELECT");
    };
    if relations(&select.from).iter().all(|relation| relation.source != Source::Cte(cte.id)) {
        let rest = format!(
            "recursive reference to WITH query \"{}\" must be at the top level of its right-hand SELECT",
            cte.name
        );
        return fail(SqlState::FEATURE_NOT_SUPPORTED, &rest);
    }
    Ok(())
}

fn syntax_error(message: String, position: usize) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, message).at(position)
}

/// Resolves the column names of a clause to positions.
fn resolve_columns(names: &[Ident], schema: &[Column], clause: &str, position: usize) -> Result<Vec<usize>> {
    let mut indexes = Vec::with_capacity(names.len());
    for Ident { name, .. } in names {
        let Some(index) = schema.iter().position(|column| column.name == *name) else {
            return Err(syntax_error(
                format!("{clause} column \"{name}\" not in WITH query column list"),
                position,
            ));
        };
        if indexes.contains(&index) {
            let message = format!("{clause} column \"{name}\" specified more than once");
            return Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message).at(position));
        }
        indexes.push(index);
    }
    Ok(indexes)
}
