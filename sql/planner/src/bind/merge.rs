//! MERGE.

use super::Binder;
use super::change::{Listed, target_columns};
use super::from::rename;
use super::locking::find;
use super::scope::{APPLIED, Clause, Level, Relation, Scope};
use super::target::{Target, Verb};
use super::with::share;
use crate::ast::{self, Merge, PolicyCommand};
use crate::catalog::privilege::Rights;
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::plan::Moment;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{JoinKind, MergeAction, MergeClause};

impl Binder<'_> {
    /// MERGE: each row of the source goes to the first clause that it meets the conditions of.
    pub(super) fn merge(&mut self, merge: &Merge) -> Result<Plan> {
        check_clauses(&merge.clauses)?;
        let tables = self.with(&merge.with)?;
        let named = self.changed_relation(&merge.table)?;
        if named.is_view() || !named.rules.is_empty() {
            let message = format!("cannot execute MERGE on relation \"{}\"", named.name);
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).detail(
                match named.is_view() {
                    true => "This operation is not supported for views.",
                    false => "MERGE is not supported for relations with rules.",
                },
            ));
        }
        let changed = self.target(&merge.table, Verb::Update)?;
        let (target, mut relation) = self.rows_of(&changed, Verb::Update, &[PolicyCommand::Select])?;
        self.declare_row(changed.named(), &mut relation, None, merge.table.position);
        if let Some(alias) = &merge.alias {
            rename(&mut relation, alias, "table")?;
        }
        if find(std::slice::from_ref(&merge.source), &relation.alias).is_some() {
            let message = format!("name \"{}\" specified more than once", relation.alias);
            return Err(SqlError::new(SqlState::DUPLICATE_ALIAS, message)
                .detail("The name is used both as MERGE target table and data source."));
        }
        let (source, from) = self.from(std::slice::from_ref(&merge.source))?;
        let from = from.shifted(target.schema.len());
        let target_scope = Scope::of(relation.clone());
        let mut scope = target_scope.clone();
        scope.join(from.clone()).map_err(|error| error.at(merge.table.position))?;
        let mut input = self.matched(source, target, scope.clone(), merge)?;

        let mut clauses = Vec::with_capacity(merge.clauses.len());
        for clause in &merge.clauses {
            // Without a row of the table there is nothing that its names would mean.
            let mut beside = Level::new(target_scope.clone(), Clause::Other("MERGE WHEN conditions"));
            beside.visible = false;
            self.levels.push(beside);
            let names = if clause.matched { scope.clone() } else { from.clone() };
            // Calls of users' routines are for the rows of this clause only.
            let level = Level::new(names, Clause::Other("MERGE WHEN conditions"));
            self.levels.push(Level { is_lone: true, ..level });
            let bound = self.merge_clause(&changed, &relation, clause);
            let level = self.levels.pop().expect("it was pushed");
            self.levels.pop();
            let mut clause = bound?;
            let placed;
            (input, placed) = self.attach(input, level.applies)?;
            clause.scalars_mut().into_iter().for_each(|scalar| placed.place(scalar));
            clauses.push(clause);
        }
        self.hold_written(
            &changed,
            &[
                (Moment::MergeUpdate, PolicyCommand::Update, false),
                (Moment::Update, PolicyCommand::Update, true),
                (Moment::Update, PolicyCommand::Select, false),
                (Moment::MergeDelete, PolicyCommand::Delete, false),
                (Moment::Insert, PolicyCommand::Insert, true),
            ],
        )?;
        let table = changed.table;
        let plan = Plan { op: Op::Merge { table, input: Box::new(input), clauses }, schema: Vec::new() };
        Ok(share(plan, tables))
    }

    /// The source's rows behind those of the table that match them. The source comes first in the join, so that the
    /// table's rows can be looked up.
    fn matched(&mut self, source: Plan, target: Plan, scope: Scope, merge: &Merge) -> Result<Plan> {
        let condition = &merge.condition;
        self.levels.push(Level::new(scope, Clause::Other("JOIN conditions")));
        let on = self.predicates(condition, "JOIN/ON");
        let mut subqueries = self.levels.pop().expect("it was pushed").applies;
        let mut on = on?;
        let (before, behind) = (source.schema.len(), target.schema.len());
        let flipped = |i: usize| match i {
            _ if i < behind => i + before,
            _ if i < APPLIED => i - behind,
            _ => i,
        };
        let scalars = subqueries.iter_mut().flat_map(|applied| applied.scalars_mut());
        scalars.chain(&mut on).for_each(|scalar| scalar.map_columns(&mut |i| flipped(i)));
        let wants_others =
            |clause: &ast::MergeClause| !clause.matched && clause.action != ast::MergeAction::Nothing;
        let kind = if merge.clauses.iter().any(wants_others) { JoinKind::Left } else { JoinKind::Inner };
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
        target: &Target,
        seen: &Relation,
        clause: &ast::MergeClause,
    ) -> Result<MergeClause> {
        let table = &target.table;
        let condition = clause.condition.as_ref().map(|c| self.condition(c, "WHEN")).transpose()?;
        let action = match &clause.action {
            ast::MergeAction::Nothing => MergeAction::Nothing,
            ast::MergeAction::Delete => {
                self.need_target(target, &[], Rights::DELETE);
                MergeAction::Delete
            }
            ast::MergeAction::Update(list) => {
                self.level().clause = Clause::Other("UPDATE");
                MergeAction::Update(self.assignments(target, seen, list)?)
            }
            ast::MergeAction::Insert { columns, overriding, values } => {
                self.level().clause = Clause::Other("VALUES");
                let targets = match columns.as_slice() {
                    [] => target.all_columns(seen, 0)?,
                    names => target_columns(target, seen, names, &[])?,
                };
                let listed = Listed { columns, parts: &[], overriding: *overriding };
                let given = match values {
                    Some(row) => self.inserted_row(table, &targets, listed, row)?,
                    None => Vec::new(),
                };
                self.need_target(target, &targets[..given.len()], Rights::INSERT);
                MergeAction::Insert(self.inserted_values(table, &targets, given)?)
            }
        };
        Ok(MergeClause { matched: clause.matched, condition, action })
    }
}

/// Fails where a clause takes all rows before another.
fn check_clauses(clauses: &[ast::MergeClause]) -> Result<()> {
    for (n, clause) in clauses.iter().enumerate() {
        if clauses[..n].iter().any(|c| c.matched == clause.matched && c.condition.is_none()) {
            let message = "unreachable WHEN clause specified after unconditional WHEN clause";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        }
    }
    Ok(())
}
