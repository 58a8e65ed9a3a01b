//! Prepares the target of an INSERT, UPDATE, DELETE or MERGE.
//!
//! Each statement takes the same steps. It descends from the relation that it names through
//! automatically updatable views (see "Updatable Views" in CREATE VIEW). At each relation it needs
//! privileges, takes defaults and meets rules. At the table it gets the conditions of row-level
//! security.

use std::sync::Arc;

use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::tree::{
    Action, Body, ConflictTarget, Expr, Form, FromItem, Id, MergeAction, Modify, NodeMut, PRESENT_ATTNUM,
    PolicyEvent, Query, Relation, RowCheck, Select, Source, Statement, TableHandle, Target, TargetFilter,
};
use cairn_sql_catalog::{CatalogReader, CheckOption, DescriptorKind, IndexDesc, TableDesc, ViewDesc};
use cairn_sql_parser::ast::{PolicyCommand, RuleEvent, TriggerTiming};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Datum, Result, TypeKind};

use super::assignments::assignment_lists;
use super::{Rewriter, substitute, view_role};
use crate::bind::dml::{cannot_merge, constraint_index};
use crate::bind::query::set_function::returns_set;
use crate::bind::{Binder, MAX_OPERATORS};

/// Error details that explain why a view or view column is not updatable.
const NOT_SINGLE_TABLE: &str =
    "Views that do not select from a single table or view are not automatically updatable.";

const NO_UPDATABLE_COLUMNS: &str = "Views that have no updatable columns are not automatically updatable.";

/// Returns the command that a statement's rules and triggers belong to. MERGE has none.
pub(super) fn event_of(action: &Action) -> Option<RuleEvent> {
    match action {
        Action::Insert(..) => Some(RuleEvent::Insert),
        Action::Update(_) => Some(RuleEvent::Update),
        Action::Delete => Some(RuleEvent::Delete),
        Action::Merge(_) => None,
    }
}

/// Returns the commands that an action executes, apart from ON CONFLICT.
fn commands_of(action: &Action) -> Vec<RuleEvent> {
    let Action::Merge(clauses) = action else { return event_of(action).into_iter().collect() };
    let commands = clauses.iter().filter_map(|clause| match clause.action {
        MergeAction::Insert(_) => Some(RuleEvent::Insert),
        MergeAction::Update(_) => Some(RuleEvent::Update),
        MergeAction::Delete => Some(RuleEvent::Delete),
        MergeAction::Nothing => None,
    });
    commands.collect()
}

/// Returns true for a MERGE with DO NOTHING. That counts as a read, because it reveals whether rows
/// match without any other privilege.
fn skips_rows(action: &Action) -> bool {
    matches!(action, Action::Merge(clauses) if clauses.iter().any(|clause| clause.action == MergeAction::Nothing))
}

/// Returns the words for a command in messages about views, as in "insert into" and "inserting
/// into".
fn phrases(event: RuleEvent) -> (&'static str, &'static str) {
    match event {
        RuleEvent::Insert => ("insert into", "inserting into"),
        RuleEvent::Update => ("update", "updating"),
        _ => ("delete from", "deleting from"),
    }
}

/// Builds the error for a view on which `action` cannot execute the command `event`.
fn not_updatable(action: &Action, event: RuleEvent, view: &TableDesc, reason: &str) -> SqlError {
    let ((verb, doing), event) = (phrases(event), event.keyword());
    let hint = match action {
        Action::Merge(_) => {
            format!("To enable {doing} the view using MERGE, provide an INSTEAD OF {event} trigger.")
        }
        _ => format!(
            "To enable {doing} the view, provide an INSTEAD OF {event} trigger or an unconditional ON {event} DO INSTEAD rule."
        ),
    };
    SqlError::new(SqlState::OBJECT_NOT_IN_STATE, format!("cannot {verb} view \"{}\"", view.name))
        .detail(reason)
        .hint(hint)
}

/// Returns the SELECT of an automatically updatable view and its base relation, or the reason why
/// the view is not updatable.
pub(crate) fn as_simple_view<'q>(
    catalog: &dyn CatalogReader,
    query: &'q Query,
) -> std::result::Result<(&'q Select, &'q Relation), &'static str> {
    let reject = |is_present: bool, reason: &'static str| if is_present { Err(reason) } else { Ok(()) };
    let select = match &query.body {
        Body::Select(select) => select,
        Body::Nested(inner) if !query.has_clauses() => return as_simple_view(catalog, inner),
        Body::Values(_) | Body::Nested(_) => return Err(NOT_SINGLE_TABLE),
        Body::Set(..) => {
            return Err("Views containing UNION, INTERSECT, or EXCEPT are not automatically updatable.");
        }
    };
    reject(
        select.distinct || !select.distinct_on.is_empty(),
        "Views containing DISTINCT are not automatically updatable.",
    )?;
    reject(!select.group_by.is_empty(), "Views containing GROUP BY are not automatically updatable.")?;
    reject(select.having.is_some(), "Views containing HAVING are not automatically updatable.")?;
    reject(!query.with.is_empty(), "Views containing WITH are not automatically updatable.")?;
    reject(
        query.limit.is_some() || query.offset.is_some(),
        "Views containing LIMIT or OFFSET are not automatically updatable.",
    )?;
    reject(select.is_grouped, "Views that return aggregate functions are not automatically updatable.")?;
    let has = |test: &dyn Fn(&Expr) -> bool| query.outputs().any(|output| output.find(&test).is_some());
    reject(
        has(&|part| matches!(part.form, Form::Window { .. })),
        "Views that return window functions are not automatically updatable.",
    )?;
    reject(has(&returns_set), "Views that return set-returning functions are not automatically updatable.")?;
    let [FromItem::Relation(base)] = select.from.as_slice() else { return Err(NOT_SINGLE_TABLE) };
    let kind = base.oid().and_then(|oid| catalog.relation(oid)).map(|table| table.kind);
    reject(!matches!(kind, Some(DescriptorKind::Table | DescriptorKind::View)), NOT_SINGLE_TABLE)?;
    reject(
        matches!(base.source, Source::Table { sample: Some(_), .. }),
        "Views containing TABLESAMPLE are not automatically updatable.",
    )?;
    Ok((select, base))
}

/// Returns the column of the base relation behind a view's column, or the reason why it is not
/// updatable.
fn base_column(item: &Expr) -> std::result::Result<i16, &'static str> {
    match item.form {
        Form::Column(_, attnum @ 1..) => Ok(attnum),
        Form::Column(..) => Err("View columns that refer to system columns are not updatable."),
        Form::WholeRow(_) => Err("View columns that return whole-row references are not updatable."),
        _ => Err("View columns that are not columns of their base relation are not updatable."),
    }
}

/// Passes a statement to `change` as a node.
pub(super) fn as_node(
    modify: Box<Modify>,
    change: impl FnOnce(NodeMut<'_>) -> Result<()>,
) -> Result<Box<Modify>> {
    let mut statement = Statement::Modify(modify);
    change(NodeMut::Statement(&mut statement))?;
    let Statement::Modify(modify) = statement else { unreachable!("the statement keeps its kind") };
    Ok(modify)
}

impl Rewriter<'_, '_> {
    /// Rewrites everything in a statement but its target. Also returns whether it reads columns of
    /// that.
    pub(super) fn modify_expressions(&mut self, mut modify: Box<Modify>) -> Result<(Box<Modify>, bool)> {
        let (outer, rows, oid, id) = (self.scope.len(), modify.row_ids(), modify.oid(), modify.relation.id);
        rows.iter().for_each(|row| self.declare_row(*row, Some(oid)));
        self.declare(&modify.from, &[]);
        // An assigned column is not read, so it is set aside meanwhile.
        let for_each_root = |modify: &mut Modify, visit: &mut dyn FnMut(&mut Expr)| {
            let lists = assignment_lists(&mut modify.action).into_iter();
            lists.flat_map(|list| list.assignments).for_each(|one| visit(one.target.path_root().0));
        };
        let mut roots = Vec::new();
        for_each_root(&mut modify, &mut |root| roots.push(root.take()));
        let mut modify = as_node(modify, |node| {
            let mut children = Vec::new();
            node.for_each_child(&mut |child| children.push(child));
            children.retain(|child| !matches!(child, NodeMut::Relation(relation) if relation.id == id));
            children.into_iter().try_for_each(|child| self.node(child))
        })?;
        let mut roots = roots.into_iter();
        for_each_root(&mut modify, &mut |root| *root = roots.next().expect("each root was set aside"));
        let names_constraint = matches!(&modify.action, Action::Insert(_, Some(conflict)) if matches!(conflict.target, ConflictTarget::Constraint(_)));
        let reads = names_constraint
            || skips_rows(&modify.action)
            || self.scope[outer..outer + rows.len()].iter().any(|row| row.is_read);
        self.scope.truncate(outer);
        Ok((modify, reads))
    }

    /// Follows a statement from its relation to the table that it modifies. `reads` is true if it
    /// reads columns of the rows.
    pub(super) fn prepare_target(&mut self, mut modify: Box<Modify>, reads: bool) -> Result<Statement> {
        let table = self.table(modify.oid())?;
        modify.target.get_or_insert_with(|| Target {
            table: TableHandle(table.clone()),
            filters: Vec::new(),
            checks: Vec::new(),
        });
        self.require_write_privileges(&mut modify, &table);
        let is_replica = self.binder.settings.is_replica;
        let has_trigger = |event: &RuleEvent| {
            table.triggers.iter().any(|trigger| {
                let is_for = match event {
                    RuleEvent::Insert => trigger.on_insert,
                    RuleEvent::Update => trigger.on_update,
                    _ => trigger.on_delete,
                };
                is_for && trigger.timing == TriggerTiming::InsteadOf && trigger.enabled.fires(is_replica)
            })
        };
        let (triggered, others): (Vec<_>, Vec<_>) =
            commands_of(&modify.action).into_iter().partition(has_trigger);
        // The first command that needs the view to be automatically updatable.
        let automatic = others.first().copied().filter(|_| table.is_view());
        let own_event = event_of(&modify.action);
        if own_event.is_none() && !table.rules.is_empty() {
            return Err(cannot_merge(&table, "MERGE is not supported for relations with rules."));
        }
        self.apply_defaults(&mut modify, &table, automatic.is_none())?;
        let rules: Vec<_> =
            table.rules.iter().filter(|rule| Some(rule.event) == own_event && !is_replica).collect();
        self.apply_rules(modify, &table, &rules, reads, |rewriter, modify| {
            let Some(event) = automatic else { return rewriter.finish_target(modify, table.clone(), reads) };
            if rules.iter().any(|rule| rule.is_instead) {
                let reason = "Views with conditional DO INSTEAD rules are not automatically updatable.";
                return Err(not_updatable(&modify.action, event, &table, reason));
            }
            let rewritten = rewriter.descend(modify, &table, event, reads)?;
            if !triggered.is_empty() {
                let message = format!("cannot merge into view \"{}\"", table.name);
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                    .detail("MERGE is not supported for views with INSTEAD OF triggers for some actions but not all.")
                    .hint("To enable merging into the view, either provide a full set of INSTEAD OF triggers or drop the existing INSTEAD OF triggers."));
            }
            Ok(rewritten)
        })
    }

    /// Requires the privileges to modify `table`.
    fn require_write_privileges(&mut self, modify: &mut Modify, table: &TableDesc) {
        let (role, privileges) = (self.role, &mut self.binder.required_privileges);
        let deletes = match &modify.action {
            Action::Delete => true,
            Action::Merge(clauses) => clauses.iter().any(|clause| clause.action == MergeAction::Delete),
            // A conflict reveals the values of the constraint's columns.
            Action::Insert(_, Some(conflict)) => {
                if let ConflictTarget::Constraint(name) = &conflict.target
                    && let Ok(index) = constraint_index(table, name)
                {
                    let index = &table.indexes[index];
                    let within =
                        index.expressions().flat_map(|expression| expression.columns.iter().copied());
                    let attnums =
                        index.positions().map(|position| table.columns[position].attnum).chain(within);
                    attnums.for_each(|attnum| {
                        privileges.add_column(role, (table.id, attnum), Privileges::SELECT)
                    });
                }
                false
            }
            _ => false,
        };
        if skips_rows(&modify.action) {
            privileges.add_any_column(role, table.id, Privileges::SELECT);
        }
        if deletes {
            privileges.add(role, table.id, Privileges::DELETE);
        }
        for list in assignment_lists(&mut modify.action) {
            let needed = if list.insert.is_some() { Privileges::INSERT } else { Privileges::UPDATE };
            privileges.add_any_column(role, table.id, needed);
            list.assignments
                .iter()
                .for_each(|one| privileges.add_column(role, (table.id, one.attnum()), needed));
        }
    }

    /// Turns a statement on an automatically updatable view into one on its base relation.
    fn descend(
        &mut self,
        mut modify: Box<Modify>,
        view: &Arc<TableDesc>,
        event: RuleEvent,
        reads: bool,
    ) -> Result<Statement> {
        if modify.current_of.is_some() {
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "WHERE CURRENT OF on a view is not implemented",
            ));
        }
        let (query, depth) = self.load_view(view)?;
        let (select, base) = as_simple_view(self.binder.catalog, &query)
            .map_err(|reason| not_updatable(&modify.action, event, view, reason))?;
        let (mut items, mut filter) = (select.items.clone(), select.filter.clone());
        let writes_rows = commands_of(&modify.action).iter().any(|command| *command != RuleEvent::Delete);
        if writes_rows && items.iter().all(|item| base_column(item).is_err()) {
            return Err(not_updatable(&modify.action, event, view, NO_UPDATABLE_COLUMNS));
        }
        let verb = if matches!(modify.action, Action::Merge(_)) { "merge into" } else { phrases(event).0 };
        for one in assignment_lists(&mut modify.action).into_iter().flat_map(|list| list.assignments) {
            let index = one.attnum() as usize - 1;
            base_column(&items[index]).map_err(|reason| {
                let message = format!(
                    "cannot {verb} column \"{}\" of view \"{}\"",
                    view.columns[index].name, view.name
                );
                SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).detail(reason)
            })?;
            one.is_default = false;
        }
        self.in_definition(view.id, view_role(view), depth, |rewriter| {
            // As in PostgreSQL, the owner needs SELECT on the view's columns only if the statement
            // reads any. The condition always needs it, because it can reveal the values it tests.
            rewriter.declare_row(base.id, base.oid().filter(|_| reads));
            items.iter_mut().try_for_each(|value| rewriter.node(NodeMut::Expr(value)))?;
            rewriter.declare_row(base.id, base.oid());
            filter.iter_mut().try_for_each(|value| rewriter.node(NodeMut::Expr(value)))
        })?;
        let over = |value: &Expr, row: Id| {
            let mut value = value.clone();
            NodeMut::Expr(&mut value).map_ids(&mut |id| if id == base.id { row } else { id });
            value
        };
        let (id, rows, versions) = (modify.relation.id, modify.row_ids(), modify.versions.clone());
        let value_of = |reference: &Expr| {
            let row = reference.form.relation().filter(|row| rows.contains(row))?;
            let value = match reference.form {
                Form::Column(_, attnum) => over(items.get(usize::try_from(attnum - 1).ok()?)?, row),
                _ => {
                    let numbers = view.columns.iter().map(|column| column.attnum).collect();
                    Expr::new(
                        Form::Row(numbers),
                        items.iter().map(|item| over(item, row)).collect(),
                        reference.ty,
                    )
                }
            };
            if versions.iter().flatten().all(|version| version.id != row) {
                return Some(value);
            }
            // An expression over a row that does not exist is NULL too.
            let (ty, marker) = (value.ty, Expr::leaf(Form::Column(row, PRESENT_ATTNUM), TypeKind::Bool));
            let exists = Expr::test(Form::IsNull { negated: true }, vec![marker]);
            Some(Expr::new(
                Form::Case { has_operand: false },
                vec![exists, value, Expr::constant(Datum::Null, ty)],
                ty,
            ))
        };
        let mut modify = as_node(modify, |node| substitute(self.binder, node, &value_of))?;
        modify.relation.source = base.source.clone();
        let desc = view.view.as_ref().expect("a view has a query");
        let target = modify.target.as_mut().expect("the target is being prepared");
        let (condition, inherits_check) = (
            filter.map(|filter| over(&filter, id)),
            target.filters.first().is_some_and(|outer| outer.cascades),
        );
        if let Some(condition) =
            condition.clone().filter(|_| writes_rows && (inherits_check || desc.check().is_some()))
        {
            target.checks.insert(
                0,
                RowCheck { event: PolicyEvent::ViewCheck, name: Some(view.name.clone()), condition },
            );
        }
        let cascades = inherits_check || desc.check() == Some(CheckOption::Cascaded);
        target.filters.insert(0, TargetFilter { condition, is_barrier: desc.is_barrier(), cascades });
        self.in_definition(view.id, view_role(view), depth, |rewriter| rewriter.prepare_target(modify, reads))
    }

    /// Completes a statement on a table, or on a view with INSTEAD OF triggers.
    fn finish_target(
        &mut self,
        mut modify: Box<Modify>,
        mut table: Arc<TableDesc>,
        reads: bool,
    ) -> Result<Statement> {
        use PolicyCommand::{Delete, Insert, Select, Update};
        for list in assignment_lists(&mut modify.action) {
            self.merge_assignments(list, &table)?;
        }
        // The rows that a statement reads must also pass the SELECT policies.
        let with_select =
            |event, command| [(event, command)].into_iter().chain(reads.then_some((event, Select)));
        let requested: Vec<_> = match &modify.action {
            Action::Insert(_, Some(conflict)) if !conflict.assignments.is_empty() => {
                let updates = with_select(PolicyEvent::Conflict, Update)
                    .chain(with_select(PolicyEvent::Update, Update));
                with_select(PolicyEvent::Insert, Insert).chain(updates).collect()
            }
            Action::Insert(..) => with_select(PolicyEvent::Insert, Insert).collect(),
            Action::Update(_) => with_select(PolicyEvent::Update, Update).collect(),
            Action::Delete => Vec::new(),
            Action::Merge(_) => [
                (PolicyEvent::MergeUpdate, Update),
                (PolicyEvent::Update, Update),
                (PolicyEvent::MergeDelete, Delete),
                (PolicyEvent::Insert, Insert),
            ]
            .into_iter()
            .chain(reads.then_some((PolicyEvent::Update, Select)))
            .chain((reads && !modify.returning.is_empty()).then_some((PolicyEvent::Insert, Select)))
            .collect(),
        };
        if !matches!(modify.action, Action::Insert(..)) {
            self.expand(&mut modify.relation, &scan_commands(&modify.action, reads), &[])?;
        }
        let checks = self.policy_checks(&table, modify.relation.id, &requested)?;
        if table.is_view() {
            // The view stands in for a table, and every table has a primary index.
            let indexes = vec![IndexDesc { unique: true, ..IndexDesc::default() }];
            table = Arc::new(TableDesc { indexes, ..(*table).clone() });
        }
        let target = modify.target.as_mut().expect("the target is being prepared");
        target.table = TableHandle(table);
        target.checks.splice(0..0, checks);
        Ok(Statement::Modify(modify))
    }
}

/// Returns the commands whose policies choose the rows that an action can modify.
pub(super) fn scan_commands(action: &Action, reads: bool) -> Vec<PolicyCommand> {
    let own = match action {
        Action::Update(_) => Some(PolicyCommand::Update),
        Action::Delete => Some(PolicyCommand::Delete),
        // MERGE checks the policies of each action when it takes that.
        Action::Merge(_) => None,
        Action::Insert(..) => return vec![PolicyCommand::Select],
    };
    own.into_iter().chain(reads.then_some(PolicyCommand::Select)).collect()
}

impl Binder<'_> {
    /// Returns the commands that a view supports automatically, through unconditional INSTEAD
    /// rules or, with `counts_triggers`, through INSTEAD OF triggers.
    pub fn updatability(&self, view: &TableDesc, counts_triggers: bool) -> Updatability {
        self.updatability_at(view, counts_triggers, 0)
    }

    /// Fails unless the view is automatically updatable, which WITH CHECK OPTION requires.
    pub(crate) fn check_updatable(&self, view: &ViewDesc) -> Result<()> {
        let query = self.load_view(view)?;
        let reason = match as_simple_view(self.catalog, &query) {
            Ok((select, _)) if select.items.iter().any(|item| base_column(item).is_ok()) => return Ok(()),
            Ok(_) => NO_UPDATABLE_COLUMNS,
            Err(reason) => reason,
        };
        let message = "WITH CHECK OPTION is supported only on automatically updatable views";
        Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).hint(reason))
    }

    fn updatability_at(&self, view: &TableDesc, counts_triggers: bool, depth: usize) -> Updatability {
        let bit = |event| match event {
            RuleEvent::Insert => Updatability::INSERT,
            RuleEvent::Update => Updatability::UPDATE,
            _ => Updatability::DELETE,
        };
        let rules = view.rules.iter().filter(|rule| rule.is_instead && rule.condition.is_none());
        let triggers =
            view.triggers.iter().filter(|one| counts_triggers && one.timing == TriggerTiming::InsteadOf);
        let of_triggers = triggers.flat_map(|one| {
            [
                (one.on_insert, RuleEvent::Insert),
                (one.on_update, RuleEvent::Update),
                (one.on_delete, RuleEvent::Delete),
            ]
        });
        let events = of_triggers.filter_map(|(is_set, event)| is_set.then_some(event));
        let own = events.chain(rules.map(|rule| rule.event)).fold(0, |all, event| all | bit(event));
        let mut found = Updatability { commands: own, columns: vec![own; view.columns.len()] };
        let query =
            view.view.as_ref().filter(|_| depth <= MAX_OPERATORS).and_then(|view| self.load_view(view).ok());
        let Some((select, base)) = query.as_ref().and_then(|query| as_simple_view(self.catalog, query).ok())
        else {
            return found;
        };
        let base = base.oid().and_then(|oid| self.catalog.relation(oid)).filter(|base| base.is_view());
        let below = base.map(|base| self.updatability_at(&base, counts_triggers, depth + 1));
        let deletes = Updatability::DELETE & below.as_ref().map_or(Updatability::ALL, |below| below.commands);
        found.commands |= deletes;
        for (commands, item) in found.columns.iter_mut().zip(&select.items) {
            *commands |= base_column(item).map_or(deletes, |attnum| {
                below.as_ref().map_or(Updatability::ALL, |below| below.columns[attnum as usize - 1])
            });
            found.commands |= *commands;
        }
        found
    }
}

/// The commands that a view supports, as the bit mask of `pg_relation_is_updatable`.
#[derive(Default)]
pub struct Updatability {
    pub commands: i32,
    /// The same for a statement that assigns only one column, for each column.
    columns: Vec<i32>,
}

impl Updatability {
    pub const UPDATE: i32 = 1 << 2;
    pub const INSERT: i32 = 1 << 3;
    pub const DELETE: i32 = 1 << 4;
    pub const ALL: i32 = Self::UPDATE | Self::INSERT | Self::DELETE;

    /// Returns whether the view, or its column at a position, is updatable as the SQL standard
    /// defines it, which includes DELETE.
    pub fn is_updatable(&self, column: Option<usize>) -> bool {
        let commands = column.map_or(Some(&self.commands), |position| self.columns.get(position));
        commands.is_some_and(|commands| commands | Self::INSERT == Self::ALL)
    }

    pub fn is_insertable(&self) -> bool {
        self.commands & Self::INSERT != 0
    }
}
