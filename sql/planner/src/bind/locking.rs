//! FOR UPDATE and its like: whose rows a locking clause locks.
//!
//! Those of the tables in the query's own FROM clause, or of the ones that it names. To a subquery there it applies as if
//! it were written in it, too, for all of its tables; so it locks what the subquery finds, before the query around it
//! joins that with more (PostgreSQL, where it can merge the two, locks only what is left then). What has no rows to lock,
//! a function, VALUES or a common table, is passed over, and refused where it is named.

use super::Binder;
use crate::ast::{Locking, Query, QueryBody, TableRef};
use crate::catalog::privilege::Rights;
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::JoinKind;

/// The clauses of a query that is itself the body of one, or a subquery in its FROM clause: `outer` apply, too.
pub fn with_clauses_of(query: &Query, outer: impl Iterator<Item = Locking>) -> Query {
    let mut query = query.clone();
    query.locking.extend(outer.map(|clause| Locking { tables: Vec::new(), ..clause }));
    query
}

/// A FROM clause whose subqueries have the locking clauses around them that apply.
pub fn pushed_into(from: &[TableRef], locking: &[Locking]) -> Vec<TableRef> {
    let push = |item: &TableRef| match item {
        TableRef::Subquery { query, alias: Some(alias), lateral, position } if has_rows(query) => {
            let applies = locking.iter().filter(|clause| chooses(clause, &alias.name.name)).cloned();
            let query = Box::new(with_clauses_of(query, applies));
            TableRef::Subquery { query, alias: Some(alias.clone()), lateral: *lateral, position: *position }
        }
        TableRef::Joined { first, joins } => {
            let mut joins = joins.clone();
            for join in &mut joins {
                join.right = pushed_into(std::slice::from_ref(&join.right), locking).remove(0);
            }
            let first = pushed_into(std::slice::from_ref(first), locking).remove(0);
            TableRef::Joined { first: Box::new(first), joins }
        }
        item => item.clone(),
    };
    from.iter().map(push).collect()
}

/// Whether a clause applies to a relation of this name.
pub fn chooses(clause: &Locking, relation: &str) -> bool {
    clause.tables.is_empty() || clause.tables.iter().any(|table| table.name == relation)
}

/// Whether a subquery has rows of tables, if they can be locked.
fn has_rows(query: &Query) -> bool {
    !matches!(query.body, QueryBody::Values(_))
}

/// The item of a FROM clause with this name.
pub fn find<'a>(from: &'a [TableRef], name: &str) -> Option<&'a TableRef> {
    from.iter().find_map(|item| {
        let own = match item {
            TableRef::Table { name, alias } => alias.as_ref().map_or(&name.name, |alias| &alias.name.name),
            TableRef::Subquery { alias, .. } => &alias.as_ref()?.name.name,
            TableRef::Functions { calls, alias, .. } => {
                alias.as_ref().map_or(&calls[0].name.name, |alias| &alias.name.name)
            }
            TableRef::Sampled { table, .. } => return find(std::slice::from_ref(table), name),
            TableRef::Renamed { alias, .. } => &alias.name.name,
            TableRef::Joined { first, joins } => {
                let right = joins.iter().find_map(|join| find(std::slice::from_ref(&join.right), name));
                return find(std::slice::from_ref(first), name).or(right);
            }
        };
        (own == name).then_some(item)
    })
}

/// The error of a clause that does not go with `what`.
pub fn not_allowed(clause: &Locking, what: &str) -> SqlError {
    refused(format!("{} is not allowed with {what}", clause.words))
}

/// The error of a clause for what has no rows to lock.
pub fn not_applicable(clause: &Locking, what: &str) -> SqlError {
    refused(format!("{} cannot be applied to {what}", clause.words))
}

fn refused(message: String) -> SqlError {
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
}

impl Binder<'_> {
    /// Locks the rows of a plan over the FROM clause `from`, which is that of the present level.
    pub(super) fn lock(&mut self, mut plan: Plan, from: &[TableRef], locking: &[Locking]) -> Result<Plan> {
        for clause in locking {
            self.locks_rows = true;
            let relations = &self.levels.last().expect("a level").scope.relations;
            for name in &clause.tables {
                if !relations.iter().any(|r| r.alias == name.name) {
                    return Err(SqlError::new(
                        SqlState::UNDEFINED_TABLE,
                        format!(
                            "relation \"{}\" in {} clause not found in FROM clause",
                            name.name, clause.words
                        ),
                    )
                    .at(name.position));
                }
                let is_common = |table: &str| self.ctes.iter().any(|common| *common.name == *table);
                match find(from, &name.name) {
                    Some(TableRef::Functions { .. }) => {
                        return Err(not_applicable(clause, "a function").at(name.position));
                    }
                    Some(TableRef::Renamed { .. }) => {
                        return Err(not_applicable(clause, "a join").at(name.position));
                    }
                    Some(TableRef::Table { name: table, .. })
                        if table.schema.is_none() && is_common(&table.name) =>
                    {
                        return Err(not_applicable(clause, "a WITH query").at(name.position));
                    }
                    _ => {}
                }
            }
            let mut tables = Vec::new();
            for relation in relations.iter().filter(|r| chooses(clause, &r.alias)) {
                let item = find(from, &relation.alias);
                if let Some(TableRef::Renamed { .. }) = item {
                    let message = format!("{} of a join with an alias", clause.words);
                    return Err(SqlError::unsupported(message).at(clause.position));
                }
                let is_subquery = matches!(item, Some(TableRef::Subquery { query, .. }) if has_rows(query));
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
                self.need(table.id, Rights::UPDATE);
                let schema = plan.schema.clone();
                let (strength, wait) = (clause.strength, clause.wait);
                let op = Op::LockRows { input: Box::new(plan), table, key_column, strength, wait };
                plan = Plan { op, schema };
            }
        }
        Ok(plan)
    }
}

/// Whether a column comes from a side of an outer join that may have no row.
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
