//! The rule system (CREATE RULE): actions that run in addition to, or instead of, an INSERT, UPDATE
//! or DELETE.
//!
//! As in PostgreSQL, rules are applied before execution. The statement is rewritten into several,
//! which run in order and see the effects of the earlier ones. The affected rows, OLD and NEW, are
//! added to the FROM clause of every action.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use cairn_sql_catalog::{Descriptor, ObjectHeader, RuleDesc, TableDesc, ViewDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{
    Alias, CreateRule, Delete, Distinct, Expr, ExprKind, Ident, Insert, ObjectName, Query, QueryBody,
    RuleEvent, Select, SelectItem, Statement, TableRef, Update,
};
use cairn_sql_parser::parse::{parse_expression, parse_one};
use cairn_sql_types::Oid;
use cairn_sql_types::error::{Result, SqlError, SqlState};

use crate::bind::annotations::Annotations;
use crate::bind::ddl::sql_body::check_round_trip;
use crate::bind::expr::coerce::NO_POSITION;
use crate::bind::query::project_items;
use crate::bind::scope::{Clause, QueryLevel, Relation, Scope, ScopeColumn};
use crate::bind::{Binder, view};
use crate::plan::logical::{LogicalCte, Op, Plan};
use crate::plan::physical::CteTiming;
use crate::plan::print::{self, Layout, RuleClause};
use crate::plan::{NewRule, OutputColumn, PlanSettings, with_stack};

/// Name of the FROM item that supplies OLD and NEW to a rule action.
pub(crate) const OLD_NEW_RELATION: &str = "*changed*";

/// OLD and NEW, with the pseudo-positions under which [`Annotations`] records them.
pub const RULE_ROWS: [(&str, usize); 2] = [("old", NO_POSITION - 1), ("new", NO_POSITION - 2)];

/// State of the rule expansions in progress.
#[derive(Default)]
pub(crate) struct RuleState {
    /// The relations and events being expanded, outermost first. Used to detect infinite recursion.
    events: Vec<(Oid, RuleEvent)>,
    /// The OLD and NEW rows for each expansion.
    pub(super) rows: Vec<(Plan, Scope)>,
    /// A relation that need not be updatable, because rules handle its modification.
    replaced: Option<Oid>,
    /// True if the current statement is in a WITH clause, where rules must produce exactly one
    /// statement.
    pub is_in_with: bool,
}

/// The rows that a statement affects: its input plan, and OLD and NEW as expressions over that
/// input.
struct AffectedRows {
    input: Plan,
    old: Option<Vec<Scalar>>,
    new: Option<Vec<Scalar>>,
}

fn event_of(statement: &Statement) -> Option<RuleEvent> {
    match statement {
        Statement::Insert(_) => Some(RuleEvent::Insert),
        Statement::Update(_) => Some(RuleEvent::Update),
        Statement::Delete(_) => Some(RuleEvent::Delete),
        _ => None,
    }
}

/// Removes and returns a statement's RETURNING list.
fn take_returning(statement: &mut Statement) -> Vec<SelectItem> {
    match statement {
        Statement::Insert(insert) => std::mem::take(&mut insert.returning),
        Statement::Update(update) => std::mem::take(&mut update.returning),
        Statement::Delete(delete) => std::mem::take(&mut delete.returning),
        _ => Vec::new(),
    }
}

fn parse_action(text: &str) -> Result<Statement> {
    let parsed = parse_one(text)?;
    parsed
        .map(|parsed| parsed.statement)
        .ok_or_else(|| SqlError::new(SqlState::SYNTAX_ERROR, "rule action is empty"))
}

/// Fails if a statement uses a feature that cannot be combined with rules.
fn check_rewritable(statement: &Statement) -> Result<()> {
    let (with, has_unsupported) = match statement {
        Statement::Insert(insert) => (&insert.with, insert.on_conflict.is_some()),
        Statement::Update(update) => (&update.with, update.current_of.is_some()),
        Statement::Delete(delete) => (&delete.with, delete.current_of.is_some()),
        _ => return Ok(()),
    };
    let reject = |message: &'static str| Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    if !with.is_empty() {
        return reject("WITH cannot be used in a query that is rewritten by rules into multiple queries");
    }
    match statement {
        _ if !has_unsupported => Ok(()),
        Statement::Insert(_) => {
            reject("INSERT with ON CONFLICT clause cannot be used with table that has INSERT or UPDATE rules")
        }
        _ => reject("WHERE CURRENT OF on a relation with rules is not supported"),
    }
}

/// Fails unless the relation's rules rewrite the statement into exactly one statement.
fn check_in_with(table: &TableDesc, event: RuleEvent) -> Result<()> {
    let rules = || table.rules.iter().filter(|rule| rule.event == event);
    let what = match rules().map(|rule| rule.actions.len()).sum::<usize>() {
        _ if rules().any(|rule| !rule.is_instead) => "DO ALSO",
        _ if rules().any(|rule| rule.condition.is_some()) => "conditional DO INSTEAD",
        0 => "DO INSTEAD NOTHING",
        1 => return Ok(()),
        _ => "multi-statement DO INSTEAD",
    };
    let message = format!("{what} rules are not supported for data-modifying statements in WITH");
    Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message))
}

/// Adds the OLD and NEW rows to the FROM clause of a rule action.
fn join_old_new(mut statement: Statement) -> Result<Statement> {
    let rows = TableRef::Table {
        name: ObjectName {
            name: OLD_NEW_RELATION.to_owned(),
            position: NO_POSITION,
            ..ObjectName::default()
        },
        alias: None,
    };
    match &mut statement {
        Statement::Update(update) => update.from.insert(0, rows),
        Statement::Delete(delete) => delete.using.insert(0, rows),
        Statement::Insert(insert) => {
            let Some(mut source) = insert.source.take() else {
                return Err(SqlError::unsupported("DEFAULT VALUES in a rule"));
            };
            let position = source.position;
            let select = |items: Vec<SelectItem>, from: Vec<TableRef>| {
                QueryBody::Select(Box::new(Select {
                    distinct: Distinct::All,
                    items,
                    from,
                    filter: None,
                    group_by: Vec::new(),
                    group_distinct: false,
                    having: None,
                    windows: Vec::new(),
                    position,
                }))
            };
            match &mut source.body {
                QueryBody::Values(values) if values.len() == 1 => {
                    let row = values.pop().unwrap_or_default();
                    let row = without_defaults(insert, row)?;
                    let items = row.into_iter().map(|expr| SelectItem::Expr { expr, alias: None });
                    source.body = select(items.collect(), vec![rows]);
                }
                QueryBody::Select(select) => select.from.insert(0, rows),
                _ => {
                    let name = Ident { name: "*values*".to_owned(), position };
                    let alias = Alias { name, columns: Vec::new() };
                    let inner = TableRef::Subquery { query: source, alias, lateral: true, position };
                    source = Box::new(Query::new(
                        select(vec![SelectItem::Star(position)], vec![rows, inner]),
                        position,
                    ));
                }
            }
            insert.source = Some(source);
        }
        _ => {}
    }
    Ok(statement)
}

/// Removes the DEFAULT items from a VALUES row, and their columns from the INSERT's column list.
fn without_defaults(insert: &mut Insert, row: Vec<Expr>) -> Result<Vec<Expr>> {
    let is_default = |expr: &Expr| matches!(expr.kind, ExprKind::Default);
    if !row.iter().any(is_default) {
        return Ok(row);
    }
    if insert.columns.len() != row.len() || row.iter().all(is_default) {
        return Err(SqlError::unsupported("DEFAULT in a rule action without a column list"));
    }
    let mut keep = row.iter().map(|expr| !is_default(expr));
    insert.columns.retain(|_| keep.next().unwrap_or(true));
    let mut keep = row.iter().map(|expr| !is_default(expr));
    insert.indirections.retain(|_| keep.next().unwrap_or(true));
    Ok(row.into_iter().filter(|expr| !is_default(expr)).collect())
}

/// Builds the scope for OLD and NEW with the given column values. The columns are visible only when
/// qualified.
fn old_new_scope(table: &TableDesc, old: Option<&[Scalar]>, new: Option<&[Scalar]>) -> Scope {
    let relation = |(alias, values): (&str, &[Scalar])| {
        let column = |(column, value): (&cairn_sql_catalog::ColumnDesc, &Scalar)| ScopeColumn {
            name: column.name.clone(),
            value: value.clone(),
            source: (table.id, column.attnum),
            hidden: column.hidden,
            is_system: false,
        };
        let columns = table.columns.iter().zip(values).map(column).collect();
        let row = Some(table.row_type());
        Relation { alias: alias.to_owned(), schema: None, columns, table: None, row, position: NO_POSITION }
    };
    let both = [old.map(|old| ("old", old)), new.map(|new| ("new", new))];
    Scope { relations: both.into_iter().flatten().map(relation).collect(), columns: Vec::new() }
}

/// Returns references to a table's columns in a row where they start at `offset`.
fn columns_at(table: &TableDesc, offset: usize) -> Vec<Scalar> {
    let columns = table.columns.iter().enumerate();
    columns.map(|(index, column)| Scalar::Column { index: index + offset, ty: column.ty }).collect()
}

/// Returns the descriptor within which a rule's text is bound. It supplies the stored column names,
/// and makes privilege checks apply to the table's owner.
fn rule_context(table: &TableDesc, rule: &RuleDesc) -> Arc<TableDesc> {
    let view = rule
        .bindings
        .as_ref()
        .map(|bindings| ViewDesc { relations: bindings.relations.clone(), ..ViewDesc::default() });
    Arc::new(TableDesc {
        header: ObjectHeader { id: rule.id, owner: table.owner, ..ObjectHeader::default() },
        view,
        ..TableDesc::default()
    })
}

/// Parses a rule's texts, in the order of [`RuleDesc::texts`].
fn parse_clauses(rule: &RuleDesc) -> Result<Vec<RuleClause>> {
    let condition =
        rule.condition.iter().map(|text| parse_expression(text).map(Box::new).map(RuleClause::Condition));
    condition
        .chain(rule.actions.iter().map(|text| parse_action(text).map(Box::new).map(RuleClause::Action)))
        .collect()
}

/// Returns a copy of `rule` with other texts, given in the order of [`RuleDesc::texts`].
fn with_texts(rule: &RuleDesc, mut texts: impl Iterator<Item = String>) -> RuleDesc {
    let condition = rule.condition.as_ref().and_then(|_| texts.next());
    RuleDesc { condition, actions: texts.collect(), ..rule.clone() }
}

impl AffectedRows {
    /// Takes the input of a modifying operator. Also returns the slot that held the input, so that
    /// the caller can refill it. Returns `None` for other operators.
    fn take_from(op: &mut Op) -> Option<(AffectedRows, &mut Plan)> {
        let (input, old, new) = match op {
            Op::Insert { input, values, .. } => (input, None, Some(values.clone())),
            Op::Update { table, input, assignments, .. } => {
                let old = columns_at(table, 0);
                let mut new = old.clone();
                for assignment in assignments {
                    new[assignment.column] = assignment.value.clone();
                }
                (input, Some(old), Some(new))
            }
            Op::Delete { table, input, .. } => (input, Some(columns_at(table, 0)), None),
            _ => return None,
        };
        let taken = std::mem::replace(&mut **input, Plan::single_row());
        Some((AffectedRows { input: taken, old, new }, &mut **input))
    }

    /// Builds the plan and scope that supply OLD and NEW to rule actions.
    fn into_rows(self, table: &TableDesc) -> (Plan, Scope) {
        let width = table.columns.len();
        let sides = usize::from(self.old.is_some()) + usize::from(self.new.is_some());
        let column = |column: &cairn_sql_catalog::ColumnDesc| OutputColumn {
            name: column.name.clone(),
            ty: column.ty,
            source: (0, 0),
        };
        let schema = (0..sides).flat_map(|_| table.columns.iter().map(column)).collect();
        let scope = old_new_scope(
            table,
            self.old.as_ref().map(|_| columns_at(table, 0)).as_deref(),
            self.new.as_ref().map(|_| columns_at(table, (sides - 1) * width)).as_deref(),
        );
        let exprs = self.old.into_iter().chain(self.new).flatten().collect();
        (Plan { op: Op::Project { input: Box::new(self.input), exprs }, schema }, scope)
    }
}

impl Binder<'_> {
    /// Binds an INSERT and applies the target's rules.
    pub(crate) fn bind_insert(&mut self, insert: &Insert) -> Result<Plan> {
        match self.relation_with_rules(&insert.table, RuleEvent::Insert) {
            Some(table) => self.apply_rules(&table, &Statement::Insert(Box::new(insert.clone()))),
            None => self.plain_insert(insert),
        }
    }

    /// Binds an UPDATE and applies the target's rules.
    pub(crate) fn bind_update(&mut self, update: &Update) -> Result<Plan> {
        match self.relation_with_rules(&update.table, RuleEvent::Update) {
            Some(table) => self.apply_rules(&table, &Statement::Update(Box::new(update.clone()))),
            None => self.plain_update(update),
        }
    }

    /// Binds a DELETE and applies the target's rules.
    pub(crate) fn bind_delete(&mut self, delete: &Delete) -> Result<Plan> {
        match self.relation_with_rules(&delete.table, RuleEvent::Delete) {
            Some(table) => self.apply_rules(&table, &Statement::Delete(Box::new(delete.clone()))),
            None => self.plain_delete(delete),
        }
    }

    /// Returns the named relation if it has active rules for `event`.
    fn relation_with_rules(&self, name: &ObjectName, event: RuleEvent) -> Option<Arc<TableDesc>> {
        let table = self.catalog.table(name.schema.as_deref(), &name.name)?;
        let has_rules = !self.settings.is_replica && table.rules.iter().any(|rule| rule.event == event);
        has_rules.then_some(table)
    }

    /// Binds an INSERT, UPDATE or DELETE without applying rules.
    fn bind_without_rules(&mut self, statement: &Statement) -> Result<Plan> {
        match statement {
            Statement::Insert(insert) => self.plain_insert(insert),
            Statement::Update(update) => self.plain_update(update),
            Statement::Delete(delete) => self.plain_delete(delete),
            _ => Err(SqlError::unsupported("this command in a rule")),
        }
    }

    /// Binds a rule action, applying the rules of its own target.
    fn bind_rule_action(&mut self, statement: &Statement) -> Result<Plan> {
        match statement {
            Statement::Insert(insert) => self.bind_insert(insert),
            Statement::Update(update) => self.bind_update(update),
            Statement::Delete(delete) => self.bind_delete(delete),
            _ => Err(SqlError::unsupported("this command in a rule")),
        }
    }

    /// Returns the OLD and NEW rows of the innermost rule, for a reference to [`OLD_NEW_RELATION`].
    pub(crate) fn old_new_rows(&self) -> Option<(Plan, Scope)> {
        self.rule_state.rows.last().cloned()
    }

    /// Returns true if rules handle the modification of this view, so that it need not be
    /// updatable.
    pub(crate) fn is_handled_by_rules(&self, id: Oid) -> bool {
        self.rule_state.replaced == Some(id)
    }

    /// Rewrites a statement with the rules of its target, after checking for recursion and
    /// unsupported features.
    fn apply_rules(&mut self, table: &Arc<TableDesc>, statement: &Statement) -> Result<Plan> {
        let Some(event) = event_of(statement) else { return self.bind_without_rules(statement) };
        if self.annotations.is_some() {
            // A statement that is being stored or deparsed is rewritten only when it runs.
            let outer = self.rule_state.replaced.replace(table.id);
            let plan = self.bind_without_rules(statement);
            self.rule_state.replaced = outer;
            return plan;
        }
        if self.rule_state.events.contains(&(table.id, event)) {
            let message = format!("infinite recursion detected in rules for relation \"{}\"", table.name);
            return Err(SqlError::new(SqlState(*b"42P17"), message));
        }
        check_rewritable(statement)?;
        if self.rule_state.is_in_with {
            check_in_with(table, event)?;
        }
        if !self.views.iter().any(|known| known.id == table.id) {
            self.views.push(table.clone());
        }
        self.rule_state.events.push((table.id, event));
        let followed = self.expand_rules(table, event, statement);
        self.rule_state.events.pop();
        followed
    }

    fn expand_rules(
        &mut self,
        table: &Arc<TableDesc>,
        event: RuleEvent,
        statement: &Statement,
    ) -> Result<Plan> {
        let rules: Vec<&RuleDesc> = table.rules.iter().filter(|rule| rule.event == event).collect();
        let is_unconditional_instead = |rule: &RuleDesc| rule.is_instead && rule.condition.is_none();
        let is_replaced = rules.iter().any(|rule| is_unconditional_instead(rule));
        let mut without_returning = statement.clone();
        let returning = take_returning(&mut without_returning);
        let outer = self.rule_state.replaced.replace(table.id);
        let original = self.bind_without_rules(&without_returning);
        self.rule_state.replaced = outer;
        let mut original = original?;
        let Some((changed, _)) = AffectedRows::take_from(&mut original.op) else {
            return Err(SqlError::unsupported("this statement on a relation with rules"));
        };
        let (rows, scope) = changed.into_rows(table);
        let (mut steps, mut result_step, mut returned) = (Vec::new(), None, None);
        for rule in rules {
            let rule = &*self.bound_rule(table, rule)?;
            let context = rule_context(table, rule);
            let scope = self.in_object_context(context.clone(), 1, |binder| {
                Ok(binder.rule_scope(table, scope.clone()))
            })?;
            let rows = match &rule.condition {
                Some(text) => self.in_object_context(context.clone(), 1, |b| {
                    b.filter_by_rule_condition(rows.clone(), &scope, &parse_expression(text)?)
                })?,
                None => rows.clone(),
            };
            for text in &rule.actions {
                let mut action = parse_action(text)?;
                let sets_result = rule.is_instead && event_of(&action) == Some(event);
                if returning.is_empty() || !is_unconditional_instead(rule) || !sets_result {
                    take_returning(&mut action);
                }
                let action = join_old_new(action)?;
                self.rule_state.rows.push((rows.clone(), scope.clone()));
                let step =
                    self.in_object_context(context.clone(), 1, |binder| binder.bind_rule_action(&action));
                self.rule_state.rows.pop();
                let step = step?;
                if sets_result {
                    result_step = Some(steps.len());
                    if !step.schema.is_empty() {
                        returned = result_step;
                    }
                }
                steps.push(step);
            }
        }
        if !is_replaced {
            let remaining = self.bind_original_statement(table, event, statement)?;
            let at = if event == RuleEvent::Insert { 0 } else { steps.len() };
            steps.insert(at, remaining);
            return Ok(self.sequence_plans(steps, Some(at)));
        }
        if !returning.is_empty() {
            let Some(at) = returned else {
                let word = event.keyword();
                let message = format!("cannot perform {word} RETURNING on relation \"{}\"", table.name);
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).hint(format!(
                    "You need an unconditional ON {word} DO INSTEAD rule with a RETURNING clause."
                )));
            };
            let step = std::mem::replace(&mut steps[at], Plan::single_row());
            steps[at] = self.bind_rule_returning(table, &returning, step)?;
            result_step = Some(at);
        }
        Ok(self.sequence_plans(steps, result_step))
    }

    /// Filters `plan` by a rule's condition.
    fn filter_by_rule_condition(&mut self, plan: Plan, scope: &Scope, condition: &Expr) -> Result<Plan> {
        // Unlike an action, a condition may reference columns without OLD or NEW.
        let columns = scope.relations.iter().flat_map(|relation| relation.columns.iter().cloned());
        let scope = Scope { relations: scope.relations.clone(), columns: columns.collect() };
        self.levels.push(QueryLevel::new(scope, Clause::Other("WHERE")));
        let filtered = self.bind_where(plan, condition);
        self.levels.pop();
        filtered
    }

    /// Binds the original statement, restricted to the rows that no conditional INSTEAD rule
    /// matches.
    fn bind_original_statement(
        &mut self,
        table: &Arc<TableDesc>,
        event: RuleEvent,
        statement: &Statement,
    ) -> Result<Plan> {
        let mut plan = self.bind_without_rules(statement)?;
        for rule in table.rules.iter().filter(|rule| rule.event == event && rule.is_instead) {
            let rule = &*self.bound_rule(table, rule)?;
            let Some(condition) = &rule.condition else { continue };
            let Some((changed, input)) = AffectedRows::take_from(&mut plan.op).filter(|_| !table.is_view())
            else {
                return Err(SqlError::unsupported("this statement with a conditional rule"));
            };
            let scope = old_new_scope(table, changed.old.as_deref(), changed.new.as_deref());
            let condition = parse_expression(&format!("({condition}) IS NOT TRUE"))?;
            *input = self.in_object_context(rule_context(table, rule), 1, |binder| {
                let scope = binder.rule_scope(table, scope);
                binder.filter_by_rule_condition(changed.input, &scope, &condition)
            })?;
        }
        Ok(plan)
    }

    /// Evaluates the statement's RETURNING list over the rows that an INSTEAD action returns.
    fn bind_rule_returning(
        &mut self,
        table: &Arc<TableDesc>,
        items: &[SelectItem],
        plan: Plan,
    ) -> Result<Plan> {
        let visible = table.columns.iter().filter(|column| !column.hidden);
        let columns: Vec<ScopeColumn> = visible
            .zip(plan.schema.iter().enumerate())
            .map(|(column, (index, output))| ScopeColumn {
                name: column.name.clone(),
                value: Scalar::Column { index, ty: output.ty },
                source: (table.id, column.attnum),
                hidden: false,
                is_system: false,
            })
            .collect();
        let alias = table.name.clone();
        let row = Some(table.row_type());
        let mut relation = Relation { alias, schema: None, columns, table: None, row, position: NO_POSITION };
        self.declare_row(table, &mut relation, None, NO_POSITION);
        self.levels.push(QueryLevel::new(Scope::of(relation), Clause::Other("RETURNING")));
        let bound = self.bind_select_list(items, None);
        let level = self.levels.pop().expect("the level was pushed above");
        if !level.pending.is_empty() {
            return Err(SqlError::unsupported("a subquery in RETURNING of a rule"));
        }
        Ok(project_items(plan, bound?))
    }

    /// Combines plans so that they run in order. The plan at index `result_step` provides the
    /// statement's result.
    fn sequence_plans(&mut self, steps: Vec<Plan>, result_step: Option<usize>) -> Plan {
        let mut input = Plan { op: Op::Values { rows: Vec::new() }, schema: Vec::new() };
        let mut tables = Vec::with_capacity(steps.len());
        for (n, plan) in steps.into_iter().enumerate() {
            if result_step == Some(n) {
                input = plan;
                continue;
            }
            let timing = if result_step.is_some_and(|result_step| result_step < n) {
                CteTiming::After
            } else {
                CteTiming::Before
            };
            tables.push(LogicalCte { number: self.cte_count, name: "rule".into(), plan, timing });
            self.cte_count += 1;
        }
        if tables.is_empty() {
            return input;
        }
        let schema = input.schema.clone();
        Plan { op: Op::With { tables, input: Box::new(input) }, schema }
    }

    /// Gives the columns of OLD and NEW the names that the current rule's text uses.
    fn rule_scope(&self, table: &Arc<TableDesc>, mut scope: Scope) -> Scope {
        for (alias, position) in RULE_ROWS {
            for relation in scope.relations.iter_mut().filter(|relation| relation.alias == alias) {
                self.declare_row(table, relation, Some(alias), position);
            }
        }
        scope
    }

    /// Binds CREATE RULE.
    pub(crate) fn bind_create_rule(&self, create: &CreateRule) -> Result<NewRule> {
        let table = self.lookup_target_relation(&create.table)?;
        let written = RuleDesc {
            id: 0,
            name: create.name.name.clone(),
            event: create.event,
            is_instead: create.is_instead,
            condition: create.condition.clone(),
            actions: create.actions.clone(),
            bindings: None,
            uses: Vec::new(),
        };
        let (rule, uses) = self.bind_rule(&table, &written)?;
        Ok(NewRule { table: create.table.clone(), replace: create.replace, rule, uses })
    }

    /// Converts a rule as written to its stored form. Also returns the versions of its relations.
    fn bind_rule(&self, table: &Arc<TableDesc>, written: &RuleDesc) -> Result<(RuleDesc, Vec<(Oid, u64)>)> {
        let mut clauses: Vec<(RuleClause, Annotations)> = Vec::new();
        for clause in parse_clauses(written)? {
            // Positions belong to one clause, while dependencies accumulate over all of them.
            let notes = clauses.last().map_or_else(Annotations::default, |(_, last)| Annotations {
                used: last.used.clone(),
                versions: last.versions.clone(),
                members: last.members.clone(),
                ..Annotations::default()
            });
            let notes = self.analyze_clause(table, written, &clause, notes)?;
            clauses.push((clause, notes));
        }
        let all = clauses.last().map(|(_, notes)| notes);
        let mut rule = with_texts(
            written,
            clauses.iter().map(|(clause, notes)| print::stored_rule_clause(clause, notes)),
        );
        rule.bindings = Some(Arc::new(all.map(Annotations::bindings).unwrap_or_default()));
        for (stored, (_, notes)) in parse_clauses(&rule).map_err(view::without_position)?.iter().zip(&clauses)
        {
            check_round_trip(
                notes,
                self.analyze_clause(table, &rule, stored, Annotations::default()),
                "a rule",
            )?;
        }
        Ok((rule, all.into_iter().flat_map(|notes| &notes.versions).copied().collect()))
    }

    /// Returns a rule of the catalog in stored form, binding it first if it has no bindings.
    fn bound_rule<'r>(&self, table: &Arc<TableDesc>, rule: &'r RuleDesc) -> Result<Cow<'r, RuleDesc>> {
        if rule.bindings.is_some() {
            return Ok(Cow::Borrowed(rule));
        }
        let object = Descriptor::from(table);
        let (rule, _) = self.in_owner_namespace(&object, |binder| binder.bind_rule(table, rule))?;
        rule.texts().try_for_each(|text| self.check_permanent(&object, text))?;
        Ok(Cow::Owned(rule))
    }

    /// Returns a copy of `rule` whose texts use current object names, for `pg_get_ruledef`.
    pub fn deparse_rule(&self, table: &Arc<TableDesc>, rule: &RuleDesc, pretty: bool) -> Result<RuleDesc> {
        let (rule, layout) = (self.bound_rule(table, rule)?, Layout { pretty, wrap: 0 });
        let mut texts = Vec::new();
        for clause in parse_clauses(&rule)? {
            let notes = self.analyze_clause(table, &rule, &clause, Annotations::default())?;
            texts.push(print::display_rule_clause(
                &clause,
                &notes,
                self.catalog,
                &self.settings.text,
                layout,
            ));
        }
        Ok(with_texts(&rule, texts.into_iter()))
    }

    /// Binds one clause of `rule` and adds the findings to `notes`.
    fn analyze_clause(
        &self,
        table: &Arc<TableDesc>,
        rule: &RuleDesc,
        clause: &RuleClause,
        notes: Annotations,
    ) -> Result<Annotations> {
        let old = (rule.event != RuleEvent::Insert).then(|| columns_at(table, 0));
        let new = (rule.event != RuleEvent::Delete).then(|| columns_at(table, 0));
        let column = |c: &cairn_sql_catalog::ColumnDesc| OutputColumn {
            name: c.name.clone(),
            ty: c.ty,
            source: (0, 0),
        };
        let schema = table.columns.iter().map(column).collect();
        let input = Plan { op: Op::Values { rows: Vec::new() }, schema };
        let (rows, scope) = AffectedRows { input, old, new }.into_rows(table);
        let settings =
            PlanSettings { variables: None, is_replica: false, ..self.settings.without_policies() };
        let mut binder = Binder::new(self.catalog, &settings, &[]);
        binder.annotations = Some(RefCell::new(notes));
        if rule.bindings.is_some() {
            binder.view_stack.push(rule_context(table, rule));
            binder.is_stored = true;
        }
        let scope = binder.rule_scope(table, scope);
        let bound = with_stack(|| match clause {
            RuleClause::Condition(condition) => binder.filter_by_rule_condition(rows, &scope, condition),
            RuleClause::Action(action) => {
                binder.rule_state.rows.push((rows, scope));
                binder.bind_rule_action(&join_old_new((**action).clone())?)
            }
        });
        bound.and_then(|_| binder.check_storable()).map_err(view::without_position)?;
        Ok(binder.annotations.take().unwrap_or_default().into_inner())
    }
}
