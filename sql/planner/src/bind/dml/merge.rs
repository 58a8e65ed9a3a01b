//! Binds MERGE as a join of the source with the target table, followed by a `Merge` operator that
//! applies the WHEN clauses.

use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{self, Merge, PolicyCommand};
use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::target::{DmlCommand, ModifyTarget};
use super::{InsertColumns, target_columns};
use crate::bind::Binder;
use crate::bind::query::cte::attach_ctes;
use crate::bind::query::from::apply_alias;
use crate::bind::query::locking::find_from_item;
use crate::bind::scope::{Clause, PENDING_BASE, QueryLevel, Relation, Scope};
use crate::plan::PolicyEvent;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{JoinKind, MergeAction, MergeClause};

impl Binder<'_> {
    /// Binds MERGE. Each source row is handled by the first WHEN clause whose conditions it meets.
    pub(crate) fn bind_merge(&mut self, merge: &Merge) -> Result<Plan> {
        check_clauses(&merge.clauses)?;
        let ctes = self.bind_with_clause(&merge.with)?;
        let named = self.lookup_target_relation(&merge.table)?;
        if named.is_view() || !named.rules.is_empty() {
            let message = format!("cannot execute MERGE on relation \"{}\"", named.name);
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).detail(
                match named.is_view() {
                    true => "This operation is not supported for views.",
                    false => "MERGE is not supported for relations with rules.",
                },
            ));
        }
        let merge_target = self.resolve_target(&merge.table, DmlCommand::Update)?;
        let (target, mut relation) =
            self.scan_target(&merge_target, DmlCommand::Update, &[PolicyCommand::Select])?;
        self.declare_row(merge_target.named(), &mut relation, None, merge.table.position);
        if let Some(alias) = &merge.alias {
            apply_alias(&mut relation, alias, "table")?;
        }
        if find_from_item(std::slice::from_ref(&merge.source), &relation.alias).is_some() {
            let message = format!("name \"{}\" specified more than once", relation.alias);
            return Err(SqlError::new(SqlState::DUPLICATE_ALIAS, message)
                .detail("The name is used both as MERGE target table and data source."));
        }
        let (source, from) = self.bind_from(std::slice::from_ref(&merge.source))?;
        let from = from.shifted(target.schema.len());
        let target_scope = Scope::of(relation.clone());
        let mut scope = target_scope.clone();
        scope.join(from.clone()).map_err(|error| error.at(merge.table.position))?;
        let mut input = self.join_merge_source(source, target, scope.clone(), merge)?;

        let mut clauses = Vec::with_capacity(merge.clauses.len());
        for clause in &merge.clauses {
            // WHEN NOT MATCHED has no target row. Keep the target in an invisible level, so that a
            // reference to it gets the proper error.
            let mut hidden_target =
                QueryLevel::new(target_scope.clone(), Clause::Other("MERGE WHEN conditions"));
            hidden_target.visible = false;
            self.levels.push(hidden_target);
            let names = if clause.matched { scope.clone() } else { from.clone() };
            // Keep calls of user-defined routines in the expressions, so that they run only for
            // this clause's rows.
            let level = QueryLevel::new(names, Clause::Other("MERGE WHEN conditions"));
            self.levels.push(QueryLevel { is_standalone: true, ..level });
            let bound = self.merge_clause(&merge_target, &relation, clause);
            let level = self.levels.pop().expect("the level was pushed above");
            self.levels.pop();
            let mut clause = bound?;
            let attached;
            (input, attached) = self.attach_pending(input, level.pending)?;
            clause.scalars_mut().into_iter().for_each(|scalar| attached.resolve(scalar));
            clauses.push(clause);
        }
        self.add_policy_checks(
            &merge_target,
            &[
                (PolicyEvent::MergeUpdate, PolicyCommand::Update, false),
                (PolicyEvent::Update, PolicyCommand::Update, true),
                (PolicyEvent::Update, PolicyCommand::Select, false),
                (PolicyEvent::MergeDelete, PolicyCommand::Delete, false),
                (PolicyEvent::Insert, PolicyCommand::Insert, true),
            ],
        )?;
        let table = merge_target.table;
        // ONLY limits the rows that can match. New rows still go to their partitions.
        if table.is_partitioned() {
            self.use_inheritance_tree(&table)?;
        }
        let plan = Plan { op: Op::Merge { table, input: Box::new(input), clauses }, schema: Vec::new() };
        Ok(attach_ctes(plan, ctes))
    }

    /// Joins the source with the target. The result has the target's columns first. The source is
    /// the left input of the join, so that target rows can be found by index lookups.
    fn join_merge_source(&mut self, source: Plan, target: Plan, scope: Scope, merge: &Merge) -> Result<Plan> {
        let condition = &merge.condition;
        self.levels.push(QueryLevel::new(scope, Clause::Other("JOIN conditions")));
        let on = self.bind_conjuncts(condition, "JOIN/ON");
        let mut subqueries = self.levels.pop().expect("the level was pushed above").pending;
        let mut on = on?;
        let (source_width, target_width) = (source.schema.len(), target.schema.len());
        let flipped = |i: usize| match i {
            _ if i < target_width => i + source_width,
            _ if i < PENDING_BASE => i - target_width,
            _ => i,
        };
        let scalars = subqueries.iter_mut().flat_map(|applied| applied.scalars_mut());
        scalars.chain(&mut on).for_each(|scalar| scalar.map_columns(&mut |i| flipped(i)));
        let acts_on_unmatched =
            |clause: &ast::MergeClause| !clause.matched && clause.action != ast::MergeAction::Nothing;
        let kind = if merge.clauses.iter().any(acts_on_unmatched) { JoinKind::Left } else { JoinKind::Inner };
        let schema = target.schema.iter().chain(&source.schema).cloned().collect::<Vec<_>>();
        let joined = source.schema.iter().chain(&target.schema).cloned().collect();
        let exprs =
            schema.iter().enumerate().map(|(i, c)| Scalar::Column { index: flipped(i), ty: c.ty }).collect();
        let op = Op::Join { kind, left: Box::new(source), right: Box::new(target), on };
        let mut join = Plan { op, schema: joined };
        if !subqueries.is_empty() {
            join = self.attach_to_sides(join, subqueries, condition.position)?;
        }
        Ok(Plan { op: Op::Project { input: Box::new(join), exprs }, schema })
    }

    fn merge_clause(
        &mut self,
        target: &ModifyTarget,
        visible: &Relation,
        clause: &ast::MergeClause,
    ) -> Result<MergeClause> {
        let table = &target.table;
        let condition = clause.condition.as_ref().map(|c| self.bind_condition(c, "WHEN")).transpose()?;
        let action = match &clause.action {
            ast::MergeAction::Nothing => MergeAction::Nothing,
            ast::MergeAction::Delete => {
                self.require_target_privileges(target, &[], Privileges::DELETE);
                MergeAction::Delete
            }
            ast::MergeAction::Update(list) => {
                self.level().clause = Clause::Other("UPDATE");
                MergeAction::Update(self.bind_assignments(target, visible, list)?)
            }
            ast::MergeAction::Insert { columns, overriding, values } => {
                self.level().clause = Clause::Other("VALUES");
                let targets = match columns.as_slice() {
                    [] => target.all_columns(visible, 0)?,
                    names => target_columns(target, visible, names, &[])?,
                };
                let insert_columns = InsertColumns { columns, indirections: &[], overriding: *overriding };
                let given = match values {
                    Some(row) => self.bind_insert_row(table, &targets, insert_columns, row)?,
                    None => Vec::new(),
                };
                self.require_target_privileges(target, &targets[..given.len()], Privileges::INSERT);
                MergeAction::Insert(self.fill_defaults(table, &targets, given)?)
            }
        };
        Ok(MergeClause { matched: clause.matched, condition, action })
    }
}

/// Fails if a WHEN clause is unreachable because an earlier one has no condition.
fn check_clauses(clauses: &[ast::MergeClause]) -> Result<()> {
    for (n, clause) in clauses.iter().enumerate() {
        if clauses[..n].iter().any(|c| c.matched == clause.matched && c.condition.is_none()) {
            let message = "unreachable WHEN clause specified after unconditional WHEN clause";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        }
    }
    Ok(())
}
