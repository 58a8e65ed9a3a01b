//! Rules: what is done besides a change to a relation, or instead of that.
//!
//! As in PostgreSQL, they are followed before anything runs: the statement becomes several, which run in turn and see what those
//! before them have done. The rows that it is about, OLD and NEW, are an item of FROM of every command.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use super::coerce::NOWHERE;
use super::notes::Notes;
use super::scope::{Clause, Level, Relation, Scope, ScopeColumn};
use super::select::project_items;
use super::sql_body::check_round_trip;
use super::{Binder, view};
use crate::ast::{
    Alias, CreateRule, Delete, Distinct, Expr, ExprKind, Ident, Insert, ObjectName, Query, QueryBody,
    RuleEvent, Select, SelectItem, Statement, TableRef, Update,
};
use crate::catalog::{RuleDesc, TableDesc, ViewDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::parse::{parse_expression, parse_one};
use crate::plan::logical::{CommonTable, Op, Plan};
use crate::plan::physical::Turn;
use crate::plan::print::{self, Layout, RuleClause};
use crate::plan::{NewRule, OutputColumn, PlanSettings, with_stack};
use crate::types::Oid;

/// What a rule's commands call the rows of OLD and NEW in FROM.
pub(super) const CHANGED: &str = "*changed*";

/// OLD and NEW, with the pseudo-positions under which [`Notes`] records them.
pub const RULE_ROWS: [(&str, usize); 2] = [("old", NOWHERE - 1), ("new", NOWHERE - 2)];

/// The rules that are being followed.
#[derive(Default)]
pub(super) struct Following {
    /// Outermost first.
    events: Vec<(Oid, RuleEvent)>,
    /// The rows that each of them is for.
    rows: Vec<(Plan, Scope)>,
    /// A relation that need not be one that can be changed: rules do it.
    replaced: Option<Oid>,
    /// The statement at hand stands in WITH, where it has to stay one.
    pub is_in_with: bool,
}

/// What there is to know of a change's rows: what they come from, and OLD and NEW over that.
struct Changed {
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

/// A statement's RETURNING, which it is left without.
fn take_returning(statement: &mut Statement) -> Vec<SelectItem> {
    match statement {
        Statement::Insert(insert) => std::mem::take(&mut insert.returning),
        Statement::Update(update) => std::mem::take(&mut update.returning),
        Statement::Delete(delete) => std::mem::take(&mut delete.returning),
        _ => Vec::new(),
    }
}

fn command(text: &str) -> Result<Statement> {
    let parsed = parse_one(text)?;
    parsed.map(|parsed| parsed.statement).ok_or_else(|| SqlError::new(SqlState::SYNTAX_ERROR, "no command"))
}

/// What a statement with rules must not have.
fn check(statement: &Statement) -> Result<()> {
    let (with, rest) = match statement {
        Statement::Insert(insert) => (&insert.with, insert.on_conflict.is_some()),
        Statement::Update(update) => (&update.with, update.current_of.is_some()),
        Statement::Delete(delete) => (&delete.with, delete.current_of.is_some()),
        _ => return Ok(()),
    };
    let refused = |message: &'static str| Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    if !with.is_empty() {
        return refused("WITH cannot be used in a query that is rewritten by rules into multiple queries");
    }
    match statement {
        _ if !rest => Ok(()),
        Statement::Insert(_) => refused(
            "INSERT with ON CONFLICT clause cannot be used with table that has INSERT or UPDATE rules",
        ),
        _ => refused("WHERE CURRENT OF on a relation with rules is not supported"),
    }
}

/// Fails where a relation's rules make none or several of a statement.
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

/// A command that has OLD and NEW in FROM.
fn joined(mut statement: Statement) -> Result<Statement> {
    let rows = TableRef::Table {
        name: ObjectName { name: CHANGED.to_owned(), position: NOWHERE, ..ObjectName::default() },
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
                    let alias = Some(Alias { name, columns: Vec::new() });
                    let inner = TableRef::Subquery { query: source, alias, lateral: true, position };
                    source = Box::new(Query {
                        with: Vec::new(),
                        body: select(vec![SelectItem::Star(position)], vec![rows, inner]),
                        order_by: Vec::new(),
                        limit: None,
                        with_ties: false,
                        offset: None,
                        is_cursor: false,
                        locking: Vec::new(),
                        as_of: None,
                        position,
                    });
                }
            }
            insert.source = Some(source);
        }
        _ => {}
    }
    Ok(statement)
}

/// A row of VALUES without DEFAULT, whose columns the INSERT does not name then.
fn without_defaults(insert: &mut Insert, row: Vec<Expr>) -> Result<Vec<Expr>> {
    let is_default = |expr: &Expr| matches!(expr.kind, ExprKind::Default);
    if !row.iter().any(is_default) {
        return Ok(row);
    }
    if insert.columns.len() != row.len() || row.iter().all(is_default) {
        return Err(SqlError::unsupported("DEFAULT in a rule's command without a list of columns"));
    }
    let mut kept = row.iter().map(|expr| !is_default(expr));
    insert.columns.retain(|_| kept.next().unwrap_or(true));
    let mut kept = row.iter().map(|expr| !is_default(expr));
    insert.parts.retain(|_| kept.next().unwrap_or(true));
    Ok(row.into_iter().filter(|expr| !is_default(expr)).collect())
}

/// OLD and NEW, whose columns have these values. Only their names lead there.
fn scope_of(table: &TableDesc, old: Option<&[Scalar]>, new: Option<&[Scalar]>) -> Scope {
    let relation = |(alias, values): (&str, &[Scalar])| {
        let column = |(column, value): (&crate::catalog::ColumnDesc, &Scalar)| ScopeColumn {
            name: column.name.clone(),
            value: value.clone(),
            source: (table.id, column.attnum),
            hidden: column.hidden,
            is_system: false,
        };
        let columns = table.columns.iter().zip(values).map(column).collect();
        let row = Some(table.row_type());
        Relation { alias: alias.to_owned(), schema: None, columns, table: None, row, position: NOWHERE }
    };
    let both = [old.map(|old| ("old", old)), new.map(|new| ("new", new))];
    Scope { relations: both.into_iter().flatten().map(relation).collect(), columns: Vec::new() }
}

/// The columns of a table from position `offset` on.
fn columns_at(table: &TableDesc, offset: usize) -> Vec<Scalar> {
    let columns = table.columns.iter().enumerate();
    columns.map(|(index, column)| Scalar::Column { index: index + offset, ty: column.ty }).collect()
}

/// Returns the descriptor within which a rule's text is bound. It supplies the stored column names,
/// and makes privilege checks apply to the table's owner.
fn context_of(table: &TableDesc, rule: &RuleDesc) -> Arc<TableDesc> {
    let view = rule
        .bindings
        .as_ref()
        .map(|bindings| ViewDesc { relations: bindings.relations.clone(), ..ViewDesc::default() });
    Arc::new(TableDesc { id: rule.id, owner: table.owner, view, ..TableDesc::default() })
}

/// Parses a rule's texts, in the order of [`RuleDesc::texts`].
fn clauses_of(rule: &RuleDesc) -> Result<Vec<RuleClause>> {
    let condition =
        rule.condition.iter().map(|text| parse_expression(text).map(Box::new).map(RuleClause::Condition));
    condition
        .chain(rule.actions.iter().map(|text| command(text).map(Box::new).map(RuleClause::Action)))
        .collect()
}

/// Returns a copy of `rule` with other texts, given in the order of [`RuleDesc::texts`].
fn with_texts(rule: &RuleDesc, mut texts: impl Iterator<Item = String>) -> RuleDesc {
    let condition = rule.condition.as_ref().and_then(|_| texts.next());
    RuleDesc { condition, actions: texts.collect(), ..rule.clone() }
}

impl Changed {
    /// Of a change, which is left without its input.
    fn of(op: &mut Op) -> Option<(Changed, &mut Plan)> {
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
        Some((Changed { input: taken, old, new }, &mut **input))
    }

    /// The rows for a rule's commands.
    fn rows(self, table: &TableDesc) -> (Plan, Scope) {
        let width = table.columns.len();
        let sides = usize::from(self.old.is_some()) + usize::from(self.new.is_some());
        let column = |column: &crate::catalog::ColumnDesc| OutputColumn {
            name: column.name.clone(),
            ty: column.ty,
            source: (0, 0),
        };
        let schema = (0..sides).flat_map(|_| table.columns.iter().map(column)).collect();
        let scope = scope_of(
            table,
            self.old.as_ref().map(|_| columns_at(table, 0)).as_deref(),
            self.new.as_ref().map(|_| columns_at(table, (sides - 1) * width)).as_deref(),
        );
        let exprs = self.old.into_iter().chain(self.new).flatten().collect();
        (Plan { op: Op::Project { input: Box::new(self.input), exprs }, schema }, scope)
    }
}

impl Binder<'_> {
    /// INSERT.
    pub(super) fn insert(&mut self, insert: &Insert) -> Result<Plan> {
        match self.ruled(&insert.table, RuleEvent::Insert) {
            Some(table) => self.follow(&table, &Statement::Insert(Box::new(insert.clone()))),
            None => self.plain_insert(insert),
        }
    }

    /// UPDATE.
    pub(super) fn update(&mut self, update: &Update) -> Result<Plan> {
        match self.ruled(&update.table, RuleEvent::Update) {
            Some(table) => self.follow(&table, &Statement::Update(Box::new(update.clone()))),
            None => self.plain_update(update),
        }
    }

    /// DELETE.
    pub(super) fn delete(&mut self, delete: &Delete) -> Result<Plan> {
        match self.ruled(&delete.table, RuleEvent::Delete) {
            Some(table) => self.follow(&table, &Statement::Delete(Box::new(delete.clone()))),
            None => self.plain_delete(delete),
        }
    }

    /// The relation of a name, if it has rules for this.
    fn ruled(&self, name: &ObjectName, event: RuleEvent) -> Option<Arc<TableDesc>> {
        let table = self.catalog.table(name.schema.as_deref(), &name.name)?;
        let has_some = !self.settings.is_replica && table.rules.iter().any(|rule| rule.event == event);
        has_some.then_some(table)
    }

    /// A change, whatever rules there are.
    fn plain(&mut self, statement: &Statement) -> Result<Plan> {
        match statement {
            Statement::Insert(insert) => self.plain_insert(insert),
            Statement::Update(update) => self.plain_update(update),
            Statement::Delete(delete) => self.plain_delete(delete),
            _ => Err(SqlError::unsupported("this command in a rule")),
        }
    }

    /// A rule's command.
    fn commanded(&mut self, statement: &Statement) -> Result<Plan> {
        match statement {
            Statement::Insert(insert) => self.insert(insert),
            Statement::Update(update) => self.update(update),
            Statement::Delete(delete) => self.delete(delete),
            _ => Err(SqlError::unsupported("this command in a rule")),
        }
    }

    /// OLD and NEW, where [`CHANGED`] stands.
    pub(super) fn changed(&self) -> Option<(Plan, Scope)> {
        self.following.rows.last().cloned()
    }

    /// Whether rules change what a view shows, and so it need not be possible.
    pub(super) fn is_replaced(&self, id: Oid) -> bool {
        self.following.replaced == Some(id)
    }

    /// Makes of a change what a relation's rules say.
    fn follow(&mut self, table: &Arc<TableDesc>, statement: &Statement) -> Result<Plan> {
        let Some(event) = event_of(statement) else { return self.plain(statement) };
        if self.notes.is_some() {
            // A statement that is being stored or deparsed is rewritten only when it runs.
            let outer = self.following.replaced.replace(table.id);
            let plan = self.plain(statement);
            self.following.replaced = outer;
            return plan;
        }
        if self.following.events.contains(&(table.id, event)) {
            let message = format!("infinite recursion detected in rules for relation \"{}\"", table.name);
            return Err(SqlError::new(SqlState(*b"42P17"), message));
        }
        check(statement)?;
        if self.following.is_in_with {
            check_in_with(table, event)?;
        }
        if !self.views.iter().any(|known| known.id == table.id) {
            self.views.push(table.clone());
        }
        self.following.events.push((table.id, event));
        let followed = self.followed(table, event, statement);
        self.following.events.pop();
        followed
    }

    fn followed(&mut self, table: &Arc<TableDesc>, event: RuleEvent, statement: &Statement) -> Result<Plan> {
        let rules: Vec<&RuleDesc> = table.rules.iter().filter(|rule| rule.event == event).collect();
        let is_all = |rule: &RuleDesc| rule.is_instead && rule.condition.is_none();
        let is_replaced = rules.iter().any(|rule| is_all(rule));
        let mut silent = statement.clone();
        let returning = take_returning(&mut silent);
        let outer = self.following.replaced.replace(table.id);
        let about = self.plain(&silent);
        self.following.replaced = outer;
        let mut about = about?;
        let Some((changed, _)) = Changed::of(&mut about.op) else {
            return Err(SqlError::unsupported("this statement on a relation with rules"));
        };
        let (rows, scope) = changed.rows(table);
        let (mut steps, mut answer, mut returned) = (Vec::new(), None, None);
        for rule in rules {
            let rule = &*self.bound_rule(table, rule)?;
            let of = context_of(table, rule);
            let scope = self.apart(of.clone(), 1, |binder| Ok(binder.rule_scope(table, scope.clone())))?;
            let rows = match &rule.condition {
                Some(text) => {
                    self.apart(of.clone(), 1, |b| b.only(rows.clone(), &scope, &parse_expression(text)?))?
                }
                None => rows.clone(),
            };
            for text in &rule.actions {
                let mut action = command(text)?;
                let answers = rule.is_instead && event_of(&action) == Some(event);
                if returning.is_empty() || !is_all(rule) || !answers {
                    take_returning(&mut action);
                }
                let action = joined(action)?;
                self.following.rows.push((rows.clone(), scope.clone()));
                let step = self.apart(of.clone(), 1, |binder| binder.commanded(&action));
                self.following.rows.pop();
                let step = step?;
                if answers {
                    answer = Some(steps.len());
                    if !step.schema.is_empty() {
                        returned = answer;
                    }
                }
                steps.push(step);
            }
        }
        if !is_replaced {
            let own = self.not_replaced(table, event, statement)?;
            let at = if event == RuleEvent::Insert { 0 } else { steps.len() };
            steps.insert(at, own);
            return Ok(self.in_turn(steps, Some(at)));
        }
        if !returning.is_empty() {
            let Some(at) = returned else {
                let word = event.word();
                let message = format!("cannot perform {word} RETURNING on relation \"{}\"", table.name);
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).hint(format!(
                    "You need an unconditional ON {word} DO INSTEAD rule with a RETURNING clause."
                )));
            };
            let step = std::mem::replace(&mut steps[at], Plan::single_row());
            steps[at] = self.returned(table, &returning, step)?;
            answer = Some(at);
        }
        Ok(self.in_turn(steps, answer))
    }

    /// Those of a plan's rows that a rule's condition is true for.
    fn only(&mut self, plan: Plan, scope: &Scope, condition: &Expr) -> Result<Plan> {
        // Unlike commands, it may name columns without OLD or NEW in front.
        let columns = scope.relations.iter().flat_map(|relation| relation.columns.iter().cloned());
        let scope = Scope { relations: scope.relations.clone(), columns: columns.collect() };
        self.levels.push(Level::new(scope, Clause::Other("WHERE")));
        let filtered = self.filter(plan, condition);
        self.levels.pop();
        filtered
    }

    /// The statement itself, for the rows that no rule replaces.
    fn not_replaced(
        &mut self,
        table: &Arc<TableDesc>,
        event: RuleEvent,
        statement: &Statement,
    ) -> Result<Plan> {
        let mut plan = self.plain(statement)?;
        for rule in table.rules.iter().filter(|rule| rule.event == event && rule.is_instead) {
            let rule = &*self.bound_rule(table, rule)?;
            let Some(condition) = &rule.condition else { continue };
            let Some((changed, input)) = Changed::of(&mut plan.op).filter(|_| !table.is_view()) else {
                return Err(SqlError::unsupported("this statement with a conditional rule"));
            };
            let scope = scope_of(table, changed.old.as_deref(), changed.new.as_deref());
            let condition = parse_expression(&format!("({condition}) IS NOT TRUE"))?;
            *input = self.apart(context_of(table, rule), 1, |binder| {
                let scope = binder.rule_scope(table, scope);
                binder.only(changed.input, &scope, &condition)
            })?;
        }
        Ok(plan)
    }

    /// RETURNING over what a rule's command returns in place of the relation's rows.
    fn returned(&mut self, table: &Arc<TableDesc>, items: &[SelectItem], plan: Plan) -> Result<Plan> {
        let shown = table.columns.iter().filter(|column| !column.hidden);
        let columns: Vec<ScopeColumn> = shown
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
        let mut relation = Relation { alias, schema: None, columns, table: None, row, position: NOWHERE };
        self.declare_row(table, &mut relation, None, NOWHERE);
        self.levels.push(Level::new(Scope::of(relation), Clause::Other("RETURNING")));
        let bound = self.items(items, None);
        let level = self.levels.pop().expect("it was pushed");
        if !level.applies.is_empty() {
            return Err(SqlError::unsupported("a subquery in RETURNING of a rule"));
        }
        Ok(project_items(plan, bound?))
    }

    /// Plans that run one after the other, of which one's rows are the statement's.
    fn in_turn(&mut self, steps: Vec<Plan>, answer: Option<usize>) -> Plan {
        let mut input = Plan { op: Op::Values { rows: Vec::new() }, schema: Vec::new() };
        let mut tables = Vec::with_capacity(steps.len());
        for (n, plan) in steps.into_iter().enumerate() {
            if answer == Some(n) {
                input = plan;
                continue;
            }
            let turn = if answer.is_some_and(|answer| answer < n) { Turn::After } else { Turn::Before };
            tables.push(CommonTable { number: self.cte_count, name: "rule".into(), plan, turn });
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
    pub(super) fn new_rule(&self, create: &CreateRule) -> Result<NewRule> {
        let table = self.changed_relation(&create.table)?;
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
        let mut clauses: Vec<(RuleClause, Notes)> = Vec::new();
        for clause in clauses_of(written)? {
            // Positions belong to one clause, while dependencies accumulate over all of them.
            let notes = clauses.last().map_or_else(Notes::default, |(_, last)| Notes {
                used: last.used.clone(),
                versions: last.versions.clone(),
                members: last.members.clone(),
                ..Notes::default()
            });
            let notes = self.analyze_clause(table, written, &clause, notes)?;
            clauses.push((clause, notes));
        }
        let all = clauses.last().map(|(_, notes)| notes);
        let mut rule = with_texts(
            written,
            clauses.iter().map(|(clause, notes)| print::stored_rule_clause(clause, notes)),
        );
        rule.bindings = Some(Arc::new(all.map(Notes::bindings).unwrap_or_default()));
        for (stored, (_, notes)) in clauses_of(&rule).map_err(view::unplaced)?.iter().zip(&clauses) {
            check_round_trip(notes, self.analyze_clause(table, &rule, stored, Notes::default()), "a rule")?;
        }
        Ok((rule, all.into_iter().flat_map(|notes| &notes.versions).copied().collect()))
    }

    /// Returns a rule of the catalog in stored form, binding it first if it has no bindings.
    fn bound_rule<'r>(&self, table: &Arc<TableDesc>, rule: &'r RuleDesc) -> Result<Cow<'r, RuleDesc>> {
        if rule.bindings.is_some() {
            return Ok(Cow::Borrowed(rule));
        }
        let (rule, _) = self.in_owner_namespace(table, |binder| binder.bind_rule(table, rule))?;
        rule.texts().try_for_each(|text| self.check_permanent(table, text))?;
        Ok(Cow::Owned(rule))
    }

    /// Returns a copy of `rule` whose texts use current object names, for `pg_get_ruledef`.
    pub fn shown_rule(&self, table: &Arc<TableDesc>, rule: &RuleDesc, pretty: bool) -> Result<RuleDesc> {
        let (rule, layout) = (self.bound_rule(table, rule)?, Layout { pretty, wrap: 0 });
        let mut texts = Vec::new();
        for clause in clauses_of(&rule)? {
            let notes = self.analyze_clause(table, &rule, &clause, Notes::default())?;
            texts.push(print::shown_rule_clause(&clause, &notes, self.catalog, &self.settings.text, layout));
        }
        Ok(with_texts(&rule, texts.into_iter()))
    }

    /// Binds one clause of `rule` and adds the findings to `notes`.
    fn analyze_clause(
        &self,
        table: &Arc<TableDesc>,
        rule: &RuleDesc,
        clause: &RuleClause,
        notes: Notes,
    ) -> Result<Notes> {
        let old = (rule.event != RuleEvent::Insert).then(|| columns_at(table, 0));
        let new = (rule.event != RuleEvent::Delete).then(|| columns_at(table, 0));
        let column =
            |c: &crate::catalog::ColumnDesc| OutputColumn { name: c.name.clone(), ty: c.ty, source: (0, 0) };
        let schema = table.columns.iter().map(column).collect();
        let input = Plan { op: Op::Values { rows: Vec::new() }, schema };
        let (rows, scope) = Changed { input, old, new }.rows(table);
        let settings =
            PlanSettings { variables: None, is_replica: false, ..self.settings.without_policies() };
        let mut binder = Binder::new(self.catalog, &settings, &[]);
        binder.notes = Some(RefCell::new(notes));
        if rule.bindings.is_some() {
            binder.within.push(context_of(table, rule));
            binder.is_stored = true;
        }
        let scope = binder.rule_scope(table, scope);
        let bound = with_stack(|| match clause {
            RuleClause::Condition(condition) => binder.only(rows, &scope, condition),
            RuleClause::Action(action) => {
                binder.following.rows.push((rows, scope));
                binder.commanded(&joined((**action).clone())?)
            }
        });
        bound.and_then(|_| binder.check_storable()).map_err(view::unplaced)?;
        Ok(binder.notes.take().unwrap_or_default().into_inner())
    }
}
