//! Lowers MERGE as a join of the source with the target, followed by a `Merge` operator. Each row
//! of the join is handled by the first WHEN clause whose conditions it meets.

use std::collections::BTreeSet;
use std::ops::Range;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::inheritance_tree::TABLE_OID_ATTNUM;
use cairn_sql_catalog::tree::{
    Assignment, Id, MergeAction, MergeClause, Modify, NO_POSITION, PRESENT_ATTNUM, Target, XMIN_ATTNUM,
};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::CURRENT_XID;
use cairn_sql_parser::ast::MergeMatch;
use cairn_sql_types::{Result, TypeKind};

use super::hoist::{evaluate_once, has_subqueries};
use super::modify::assign;
use super::row::RowBinding;
use super::scalar::{int4, is_not_null, negated_if, only_if};
use super::{Level, Planner, columns_of, output_column, project};
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{self, JoinKind};

/// The id of a row that no tree mentions. In the WHEN clauses it exists where the source row does,
/// and in RETURNING its only column is `MERGE_ACTION()`.
pub(super) const MERGE_ROW: Id = Id::MAX;

impl Planner<'_> {
    pub(super) fn merge(
        &mut self,
        modify: &Modify,
        target: &Target,
        written: &[MergeClause],
        checks: Range<usize>,
    ) -> Result<Plan> {
        let table = target.table.0.clone();
        let acts_on = |rows: MergeMatch| {
            written.iter().any(|clause| clause.rows == rows && clause.action != MergeAction::Nothing)
        };
        let kind = match (acts_on(MergeMatch::NotMatchedByTarget), acts_on(MergeMatch::NotMatchedBySource)) {
            (false, false) => JoinKind::Inner,
            (true, false) => JoinKind::Left,
            (false, true) => JoinKind::Right,
            (true, true) => JoinKind::Full,
        };
        // The source is the left input, so that target rows can be found by index lookups.
        let mut source = self.from(&modify.from)?;
        source.1.push(RowBinding::new(MERGE_ROW, Vec::new()));
        // The join appends a marker to a source that it can fill with NULLs.
        let start = source.0.schema.len() + usize::from(matches!(kind, JoinKind::Right | JoinKind::Full));
        let (joined, mut rows) =
            self.join(kind, source, |planner| planner.target_rows(modify, target), modify.filter.as_ref())?;
        // A recheck cannot look into a `With`, so that of a full join goes above the operator.
        let (tables, joined) = match joined.op {
            Op::With { tables, input } => (tables, *input),
            op => (Vec::new(), Plan { op, schema: joined.schema }),
        };
        // The operator expects the target's columns first, and in RETURNING the target is the first
        // row.
        rows.rotate_right(1);
        let (mut columns, width) = (columns_of(&joined.schema, 0), joined.schema.len() - start);
        columns.rotate_left(start);
        for row in &mut rows {
            row.map_columns(|index| if index < start { index + width } else { index - start });
        }
        let mut input = project(joined, columns);
        let source_marker = rows.pop().and_then(|row| row.get(PRESENT_ATTNUM).cloned());
        let (clauses, Level { rows, .. }) = self.in_level(Level::of(rows), |planner| {
            let mut clauses = Vec::with_capacity(written.len());
            for clause in written {
                // Without an outer join, every row has a source row.
                if source_marker.is_some() || clause.rows != MergeMatch::NotMatchedBySource {
                    clauses.push(planner.merge_clause(&table, clause, source_marker.as_ref())?);
                }
            }
            if clauses.iter().flat_map(|clause| clause.scalars()).any(has_subqueries) {
                planner.hoist_merge_clauses(&mut input, &mut clauses, table.columns.len())?;
            }
            Ok(clauses)
        })?;
        // ONLY limits the rows that can match. New rows still go to their partitions.
        if table.is_partitioned() {
            self.use_inheritance_tree(&table)?;
        }
        let width = input.schema.len();
        let (rows, versions) = returned_rows(&table, rows, width);
        let plan = self.returning(modify, rows, versions, |returning| {
            let input = Box::new(input);
            let Some(mut exprs) = returning else {
                return Op::Merge { table, input, clauses, returning: None, checks };
            };
            // The operator returns only those input columns that RETURNING reads.
            let mut used = BTreeSet::new();
            for value in &exprs {
                value.for_each_column(&mut |index| used.extend(Some(index).filter(|index| *index < width)));
            }
            let mut schema: Vec<_> =
                table.columns.iter().map(|column| output_column(&column.name, column.ty)).collect();
            schema.push(output_column("tableoid", TypeKind::Oid));
            schema.push(output_column("merge_action", TypeKind::Text));
            let own = schema.len();
            for value in &mut exprs {
                value.map_columns(&mut |index| {
                    index.checked_sub(width).unwrap_or_else(|| own + used.range(..index).count())
                });
            }
            schema.extend(used.iter().map(|index| input.schema[*index].clone()));
            let read = |index: &usize| Scalar::Column { index: *index, ty: input.schema[*index].ty };
            let returning = Some(used.iter().map(read).collect());
            let op = Op::Merge { table, input, clauses, returning, checks };
            Op::Project { input: Box::new(Plan { op, schema }), exprs }
        })?;
        if tables.is_empty() {
            return Ok(plan);
        }
        Ok(Plan { schema: plan.schema.clone(), op: Op::With { tables, input: Box::new(plan) } })
    }

    /// Lowers a WHEN clause. `source_marker` is NULL in the rows that have no source row.
    fn merge_clause(
        &mut self,
        table: &TableDesc,
        clause: &MergeClause,
        source_marker: Option<&Scalar>,
    ) -> Result<physical::MergeClause> {
        let mut values = |list: &[Assignment]| self.scalars(list.iter().map(|one| &one.value));
        let action = match &clause.action {
            MergeAction::Nothing => physical::MergeAction::Nothing,
            MergeAction::Delete => physical::MergeAction::Delete,
            MergeAction::Update(list) => physical::MergeAction::Update(assign(table, list, values(list)?)),
            MergeAction::Insert(insert) => physical::MergeAction::Insert(values(&insert.assignments)?),
        };
        let has_target = clause.rows != MergeMatch::NotMatchedByTarget;
        let mut condition = self.scalars(&clause.condition)?.pop();
        if let Some(marker) = source_marker.filter(|_| has_target) {
            let applies = negated_if(clause.rows != MergeMatch::Matched, is_not_null(marker.clone()));
            condition = Some(guard(applies, condition));
        }
        Ok(physical::MergeClause { has_target, condition, action })
    }

    /// The `Merge` operator calls routines, but runs no subqueries. This chooses each row's clause
    /// below it, and evaluates the subqueries of that clause alone. `key` is the position of the
    /// target's key.
    fn hoist_merge_clauses(
        &mut self,
        input: &mut Plan,
        clauses: &mut [physical::MergeClause],
        key: usize,
    ) -> Result<()> {
        let has_target = is_not_null(Scalar::Column { index: key, ty: TypeKind::Bytea.into() });
        let whens = clauses.iter_mut().zip(0..).map(|(clause, number)| {
            (guard(negated_if(!clause.has_target, has_target.clone()), clause.condition.take()), int4(number))
        });
        let mut chosen = Scalar::Case { whens: whens.collect(), otherwise: None, ty: TypeKind::Int4.into() };
        self.hoist(input, [&mut chosen])?;
        evaluate_once(input, &mut chosen);
        for (clause, number) in clauses.iter_mut().zip(0..) {
            let is_chosen = self.operator(chosen.clone(), "=", int4(number))?;
            let mut values: Vec<_> =
                clause.scalars_mut().into_iter().filter(|value| has_subqueries(value)).collect();
            values.iter_mut().for_each(|value| **value = only_if(is_chosen.clone(), value.clone()));
            self.hoist(input, values)?;
            clause.condition = Some(is_chosen);
        }
        Ok(())
    }
}

/// Returns the conjunction of two conditions, of which the second is evaluated only if needed.
fn guard(applies: Scalar, condition: Option<Scalar>) -> Scalar {
    match condition {
        Some(condition) => only_if(applies, condition),
        None => applies,
    }
}

/// Returns the rows that RETURNING sees, and the old and the new row. `rows` starts with the
/// target. The values read the `width` input columns, followed by the columns that the operator
/// adds.
fn returned_rows(
    table: &TableDesc,
    mut rows: Vec<RowBinding>,
    width: usize,
) -> (Vec<RowBinding>, [Option<RowBinding>; 2]) {
    let added = |number: usize, kind: TypeKind| Scalar::Column {
        index: width + table.columns.len() + number,
        ty: kind.into(),
    };
    let (old, mut new) = (rows[0].clone(), RowBinding::of_table(rows[0].id, table, width));
    let table_oid = added(0, TypeKind::Oid);
    new.set(TABLE_OID_ATTNUM, table_oid.clone());
    new.remove_unknown_columns(&old);
    new.set(
        XMIN_ATTNUM,
        Scalar::Call {
            function: &CURRENT_XID,
            args: Vec::new(),
            ty: TypeKind::Xid.into(),
            position: NO_POSITION,
        },
    );
    // The target stands for the new row, or for the old one if that is deleted.
    rows[0] = new.clone();
    for column in &mut rows[0].columns {
        column.value = Scalar::Case {
            ty: column.value.ty(),
            whens: vec![(is_not_null(table_oid.clone()), column.value.clone())],
            otherwise: old.get(column.number).cloned().map(Box::new),
        };
    }
    new.make_nullable(table_oid);
    rows.push(RowBinding::new(MERGE_ROW, vec![added(1, TypeKind::Text)]));
    (rows, [Some(old), Some(new)])
}
