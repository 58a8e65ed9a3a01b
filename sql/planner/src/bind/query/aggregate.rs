//! Binds GROUP BY, and checks that a grouped query uses no other columns outside of aggregates.

use cairn_sql_catalog::tree::{
    Body, Column, Expr, Form, GroupItem, NEW_ROW, NO_POSITION, Node, Query, ROW, Select,
};
use cairn_sql_parser::ast::{self, ExprKind};
use cairn_sql_types::Result;
use cairn_sql_types::error::{SqlError, SqlState};

use super::find_output;
use crate::bind::dml::rule::RULE_ACTION;
use crate::bind::expr::aggregate::find_aggregate;
use crate::bind::{AtPosition, Binder};

const MAX_GROUPING_SETS: usize = 4096;

/// Fails if `count` exceeds the limit on grouping sets. Call this before building the sets, because
/// each one can be as large as the statement.
fn check_set_count(count: usize) -> Result<()> {
    if count > MAX_GROUPING_SETS {
        let message = format!("too many grouping sets present (maximum {MAX_GROUPING_SETS})");
        return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, message));
    }
    Ok(())
}

/// Expands one GROUP BY item into grouping sets.
fn expand_group_item(item: &GroupItem) -> Result<Vec<Vec<usize>>> {
    Ok(match item {
        GroupItem::Keys(keys) => vec![keys.clone()],
        GroupItem::Rollup(lists) => {
            check_set_count(lists.len() + 1)?;
            (0..=lists.len()).rev().map(|count| lists[..count].concat()).collect()
        }
        GroupItem::Cube(lists) => {
            if lists.len() > 12 {
                return Err(SqlError::new(SqlState(*b"54011"), "CUBE is limited to 12 elements"));
            }
            let chosen = |set: usize| (0..lists.len()).filter(move |i| set >> i & 1 == 1);
            (0..1 << lists.len())
                .rev()
                .map(|set| chosen(set).flat_map(|i| lists[i].iter().copied()).collect())
                .collect()
        }
        GroupItem::Sets(items) => {
            let mut sets = Vec::new();
            for item in items {
                sets.append(&mut expand_group_item(item)?);
                check_set_count(sets.len())?;
            }
            sets
        }
    })
}

/// Expands a GROUP BY clause into grouping sets: the cross product of the sets of its items.
pub fn grouping_sets(select: &Select) -> Result<Vec<Vec<usize>>> {
    let mut sets: Vec<Vec<usize>> = vec![Vec::new()];
    for item in &select.group_by {
        let more = expand_group_item(item)?;
        check_set_count(sets.len() * more.len())?;
        let both = |set: &Vec<usize>, other: &Vec<usize>| [&set[..], other].concat();
        sets = sets.iter().flat_map(|set| more.iter().map(move |other| both(set, other))).collect();
    }
    for set in &mut sets {
        set.sort_unstable();
        set.dedup();
    }
    if select.group_distinct {
        let mut known = std::collections::BTreeSet::new();
        sets.retain(|set| known.insert(set.clone()));
    }
    Ok(sets)
}

impl Binder<'_> {
    /// Binds an item of GROUP BY, and adds its expressions to the keys of `select`.
    pub(crate) fn bind_group_item(
        &mut self,
        item: &ast::GroupItem,
        select: &mut Select,
        columns: &mut [Column],
    ) -> Result<GroupItem> {
        let mut keys = |exprs: &Vec<ast::Expr>| {
            exprs.iter().map(|expr| self.group_key(expr, select, columns)).collect::<Result<Vec<_>>>()
        };
        Ok(match item {
            ast::GroupItem::Exprs(exprs) => GroupItem::Keys(keys(exprs)?),
            ast::GroupItem::Rollup(lists) => {
                GroupItem::Rollup(lists.iter().map(keys).collect::<Result<_>>()?)
            }
            ast::GroupItem::Cube(lists) => GroupItem::Cube(lists.iter().map(keys).collect::<Result<_>>()?),
            ast::GroupItem::Sets(items) => GroupItem::Sets(
                items
                    .iter()
                    .map(|item| self.bind_group_item(item, select, columns))
                    .collect::<Result<_>>()?,
            ),
        })
    }

    /// Binds one expression of GROUP BY, and returns its index among the keys.
    fn group_key(&mut self, expr: &ast::Expr, select: &mut Select, columns: &mut [Column]) -> Result<usize> {
        // An input column takes precedence over an output name.
        let is_input = matches!(&expr.kind, ExprKind::Column(parts) if self.level().scope.columns.iter().any(|column| column.name == parts[0].name));
        let key = match if is_input { None } else { find_output(expr, &select.items, columns, "GROUP BY")? } {
            None => self.bind_expr(expr)?,
            Some(index) => {
                let item = &mut select.items[index];
                *item = self.unknown_to_text(item.take())?;
                columns[index].ty = item.ty;
                if let Some(found) = find_aggregate(item, self.level().query) {
                    return Err(SqlError::new(
                        SqlState::GROUPING_ERROR,
                        "aggregate functions are not allowed in GROUP BY",
                    )
                    .at(found.position));
                }
                if let Some(found) = item.find(&|part| matches!(part.form, Form::Window { .. })) {
                    return Err(SqlError::new(
                        SqlState::WINDOWING_ERROR,
                        "window functions are not allowed in GROUP BY",
                    )
                    .at(found.position));
                }
                item.clone().at(expr.position)
            }
        };
        let key = self.check_groupable(key)?;
        Ok(select.keys.iter().position(|known| *known == key).unwrap_or_else(|| {
            select.keys.push(key);
            select.keys.len() - 1
        }))
    }

    /// Fails with 42803 if a grouped query uses a column that is neither grouped nor determined by
    /// a grouped primary key.
    pub(crate) fn check_grouping(&mut self, query: &mut Query) -> Result<()> {
        let Some(select) = query.select().filter(|select| select.is_grouped) else { return Ok(()) };
        let sets = grouping_sets(select)?;
        let mut is_stray = |part: &Expr| {
            part.form == Form::Grouping(query.id) && part.args.iter().any(|arg| !select.keys.contains(arg))
        };
        if let Some(call) = query.outputs().find_map(|output| Node::Expr(output).find(&mut is_stray)) {
            let position = call
                .args
                .iter()
                .find(|arg| !select.keys.contains(arg))
                .map_or(NO_POSITION, |arg| arg.position);
            let message = "arguments to GROUPING must be grouping expressions of the associated query level";
            return Err(SqlError::new(SqlState::GROUPING_ERROR, message).at_position(position));
        }
        let mut tables = Vec::new();
        let in_action = self.levels.iter().nth_back(1).is_some_and(|level| level.clause == RULE_ACTION);
        for (value, is_nested) in query.ungrouped(if in_action { &[ROW, NEW_ROW] } else { &[] }) {
            let relation = value
                .form
                .relation()
                .and_then(|id| Some(self.relation_by_id(id)?.1))
                .expect("the query declares the relation");
            let is_always_grouped = |attnum: i16| {
                let key =
                    select.keys.iter().position(|key| key.plain().form == Form::Column(relation.id, attnum));
                key.is_some_and(|key| sets.iter().all(|set| set.contains(&key)))
            };
            if let Some(table) = &relation.table
                && let Some(primary) = table.immediate_primary_key()
                && primary.positions().all(|position| is_always_grouped(table.columns[position].attnum))
            {
                tables.push(table.id);
                continue;
            }
            let column = relation.columns.iter().find(|column| column.value.form == value.form);
            let name = format!("{}.{}", relation.alias, column.map_or("*", |column| &column.name));
            let message = match is_nested {
                true => format!("subquery uses ungrouped column \"{name}\" from outer query"),
                false => format!(
                    "column \"{name}\" must appear in the GROUP BY clause or be used in an aggregate function"
                ),
            };
            let error = SqlError::new(SqlState::GROUPING_ERROR, message).at_position(value.position);
            let is_direct = |call: &Expr| {
                matches!(call.form, Form::Aggregate { within_group: true, .. })
                    && call.find(&|part| std::ptr::eq(part, value)).is_some()
            };
            return Err(match query.outputs().any(|output| output.find(&is_direct).is_some()) {
                true => error
                    .detail("Direct arguments of an ordered-set aggregate must use only grouped columns."),
                false => error,
            });
        }
        tables.sort_unstable();
        tables.dedup();
        if let Body::Select(select) = &mut query.body {
            select.grouped_tables = tables;
        }
        Ok(())
    }
}
