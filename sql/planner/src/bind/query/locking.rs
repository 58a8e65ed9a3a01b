//! Row-locking clauses (FOR UPDATE, FOR SHARE and their variants): decides which tables a clause
//! locks and adds the `LockRows` operators.
//!
//! A clause applies to the tables that it names, or else to all tables in the query's FROM clause.
//! For a subquery in FROM, the clause is pushed into the subquery and applies to all of its tables.
//! It therefore locks every row that the subquery returns, before the outer query joins them.
//! PostgreSQL locks only the rows that survive the join if it can flatten the subquery.
//!
//! Functions, VALUES lists and CTEs have no rows to lock and are skipped. Naming a function or CTE
//! in the clause is an error.

use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{LockingClause, Query, QueryBody, TableRef};
use cairn_sql_types::error::{Result, SqlError, SqlState};

use crate::bind::Binder;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::JoinKind;

/// Returns a copy of a nested query or FROM subquery with the enclosing locking clauses `outer`
/// added.
pub fn with_outer_locking(query: &Query, outer: impl Iterator<Item = LockingClause>) -> Query {
    let mut query = query.clone();
    query.locking.extend(outer.map(|clause| LockingClause { tables: Vec::new(), ..clause }));
    query
}

/// Returns a copy of a FROM clause with the applicable locking clauses pushed into its subqueries.
pub fn push_down_locking(from: &[TableRef], locking: &[LockingClause]) -> Vec<TableRef> {
    let push = |item: &TableRef| match item {
        TableRef::Subquery { query, alias, lateral, position } if is_lockable(query) => {
            let applies =
                locking.iter().filter(|clause| locking_applies_to(clause, &alias.name.name)).cloned();
            let query = Box::new(with_outer_locking(query, applies));
            TableRef::Subquery { query, alias: alias.clone(), lateral: *lateral, position: *position }
        }
        TableRef::Joined { first, joins } => {
            let mut joins = joins.clone();
            for join in &mut joins {
                join.right = push_down_locking(std::slice::from_ref(&join.right), locking).remove(0);
            }
            let first = push_down_locking(std::slice::from_ref(first), locking).remove(0);
            TableRef::Joined { first: Box::new(first), joins }
        }
        item => item.clone(),
    };
    from.iter().map(push).collect()
}

/// Returns true if a locking clause applies to the relation with this name.
pub fn locking_applies_to(clause: &LockingClause, relation: &str) -> bool {
    clause.tables.is_empty() || clause.tables.iter().any(|table| table.name == relation)
}

/// Returns false for a VALUES list, which has no table rows to lock.
fn is_lockable(query: &Query) -> bool {
    !matches!(query.body, QueryBody::Values(_))
}

/// Finds the FROM item with this name or alias.
pub fn find_from_item<'a>(from: &'a [TableRef], name: &str) -> Option<&'a TableRef> {
    from.iter().find_map(|item| {
        let item_name = match item {
            TableRef::Table { name, alias } => alias.as_ref().map_or(&name.name, |alias| &alias.name.name),
            TableRef::Subquery { alias, .. } => &alias.name.name,
            TableRef::Functions { calls, alias, .. } => {
                alias.as_ref().map_or(&calls[0].name.name, |alias| &alias.name.name)
            }
            TableRef::Sampled { table, .. } => return find_from_item(std::slice::from_ref(table), name),
            TableRef::AliasedJoin { alias, .. } => &alias.name.name,
            TableRef::Joined { first, joins } => {
                let right =
                    joins.iter().find_map(|join| find_from_item(std::slice::from_ref(&join.right), name));
                return find_from_item(std::slice::from_ref(first), name).or(right);
            }
        };
        (item_name == name).then_some(item)
    })
}

/// Builds the error for a locking clause that is combined with the feature `what`.
pub fn not_allowed(clause: &LockingClause, what: &str) -> SqlError {
    feature_not_supported(format!("{} is not allowed with {what}", clause.keywords))
}

/// Builds the error for a locking clause that is applied to a relation that cannot be locked.
pub fn not_applicable(clause: &LockingClause, what: &str) -> SqlError {
    feature_not_supported(format!("{} cannot be applied to {what}", clause.keywords))
}

fn feature_not_supported(message: String) -> SqlError {
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
}

impl Binder<'_> {
    /// Adds `LockRows` operators on top of `plan`. `from` is the FROM clause of the current level.
    pub(crate) fn add_row_locks(
        &mut self,
        mut plan: Plan,
        from: &[TableRef],
        locking: &[LockingClause],
    ) -> Result<Plan> {
        for clause in locking {
            self.locks_rows = true;
            let relations = &self.levels.last().expect("a query level is open").scope.relations;
            for name in &clause.tables {
                if !relations.iter().any(|r| r.alias == name.name) {
                    return Err(SqlError::new(
                        SqlState::UNDEFINED_TABLE,
                        format!(
                            "relation \"{}\" in {} clause not found in FROM clause",
                            name.name, clause.keywords
                        ),
                    )
                    .at(name.position));
                }
                let is_cte = |table: &str| self.ctes.iter().any(|cte| *cte.name == *table);
                match find_from_item(from, &name.name) {
                    Some(TableRef::Functions { .. }) => {
                        return Err(not_applicable(clause, "a function").at(name.position));
                    }
                    Some(TableRef::AliasedJoin { .. }) => {
                        return Err(not_applicable(clause, "a join").at(name.position));
                    }
                    Some(TableRef::Table { name: table, .. })
                        if table.schema.is_none() && is_cte(&table.name) =>
                    {
                        return Err(not_applicable(clause, "a WITH query").at(name.position));
                    }
                    _ => {}
                }
            }
            let mut tables = Vec::new();
            for relation in relations.iter().filter(|r| locking_applies_to(clause, &r.alias)) {
                let item = find_from_item(from, &relation.alias);
                if let Some(TableRef::AliasedJoin { .. }) = item {
                    let message = format!("{} of a join with an alias", clause.keywords);
                    return Err(SqlError::unsupported(message).at(clause.position));
                }
                let is_subquery =
                    matches!(item, Some(TableRef::Subquery { query, .. }) if is_lockable(query));
                let first = relation.columns.iter().find_map(|column| match column.value {
                    Scalar::Column { index, .. } => Some(index),
                    _ => None,
                });
                let column = relation.table.as_ref().map(|(_, key)| *key).or(first.filter(|_| is_subquery));
                if column.is_some_and(|column| is_nullable(&plan, column)) {
                    return Err(not_applicable(clause, "the nullable side of an outer join"));
                }
                tables.extend(relation.table.clone());
            }
            for (table, key_column) in tables {
                self.require_privileges(table.id, Privileges::UPDATE);
                let schema = plan.schema.clone();
                let (strength, wait) = (clause.strength, clause.wait);
                let op = Op::LockRows { input: Box::new(plan), table, key_column, strength, wait };
                plan = Plan { op, schema };
            }
        }
        Ok(plan)
    }
}

/// Returns true if a column comes from the nullable side of an outer join.
fn is_nullable(plan: &Plan, column: usize) -> bool {
    match &plan.op {
        Op::Join { kind, left, right, .. } | Op::LateralJoin { kind, left, right, .. } => {
            match column.checked_sub(left.schema.len()) {
                None => matches!(kind, JoinKind::Right | JoinKind::Full) || is_nullable(left, column),
                Some(column) => matches!(kind, JoinKind::Left | JoinKind::Full) || is_nullable(right, column),
            }
        }
        Op::Project { input, exprs } => match exprs.get(column) {
            Some(Scalar::Column { index, .. }) => is_nullable(input, *index),
            _ => false,
        },
        Op::Apply { input, .. } => column < input.schema.len() && is_nullable(input, column),
        Op::Filter { input, .. }
        | Op::Sort { input, .. }
        | Op::Distinct { input, .. }
        | Op::LockRows { input, .. } => is_nullable(input, column),
        _ => false,
    }
}
