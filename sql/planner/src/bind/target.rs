//! What INSERT, UPDATE and DELETE change: a table, perhaps through views.
//!
//! A view that shows rows of one table, or of such a view, as they are can be changed, by PostgreSQL's rules. The statement then
//! changes the table, and sees its rows as the view shows them: the view's columns are expressions over the row.

use std::sync::Arc;

use super::change::no_column;
use super::coerce::NOWHERE;
use super::from::{Found, rename, scan};
use super::scope::{Applied, AppliedBy, Clause, Level, Relation, Scope, ScopeColumn};
use super::select::Item;
use super::system_column::TABLE_OID;
use super::view::unplaced;
use super::{Binder, with};
use crate::ast::{
    Distinct, Ident, ObjectName, PolicyCommand, Query, QueryBody, Select, TableRef, TriggerTiming,
};
use crate::catalog::{CheckOption, ColumnDesc, IndexDesc, RelationKind, TableDesc, TriggerDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::parse::parse_query;
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};
use crate::types::{Datum, Oid, TypeKind};

/// Why a view cannot be changed, by what its query is like.
const SEVERAL: &str = "Views that do not select from a single table or view are not automatically updatable.";
const WINDOWS: &str = "Views that return window functions are not automatically updatable.";
const AGGREGATES: &str = "Views that return aggregate functions are not automatically updatable.";
const SETS: &str = "Views that return set-returning functions are not automatically updatable.";
const NO_COLUMNS: &str = "Views that have no updatable columns are not automatically updatable.";
const COMPUTED: &str = "View columns that are not columns of their base relation are not updatable.";
const SYSTEM: &str = "View columns that refer to system columns are not updatable.";

/// What is done to a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Insert,
    Update,
    Delete,
}

impl Verb {
    /// As it stands before a view's name.
    fn words(self) -> &'static str {
        match self {
            Verb::Insert => "insert into",
            Verb::Update => "update",
            Verb::Delete => "delete from",
        }
    }

    /// What rules are for that are followed.
    fn event(self) -> &'static str {
        match self {
            Verb::Insert => "INSERT",
            Verb::Update => "UPDATE",
            Verb::Delete => "DELETE",
        }
    }

    /// Whether a trigger of a view does it.
    fn is_done_by(self, trigger: &TriggerDesc, is_replica: bool) -> bool {
        let is_for = match self {
            Verb::Insert => trigger.on_insert,
            Verb::Update => trigger.on_update,
            Verb::Delete => trigger.on_delete,
        };
        is_for && trigger.timing == TriggerTiming::InsteadOf && trigger.enabled.runs(is_replica)
    }

    /// The error for a view that cannot be changed.
    fn refused(self, view: &str, why: &str) -> SqlError {
        let event = self.event();
        let doing = match self {
            Verb::Insert => "inserting into",
            Verb::Update => "updating",
            Verb::Delete => "deleting from",
        };
        let message = format!("cannot {} view \"{view}\"", self.words());
        SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).detail(why).hint(format!(
            "To enable {doing} the view, provide an INSTEAD OF {event} trigger or an unconditional ON {event} DO INSTEAD rule."
        ))
    }
}

/// See the module.
pub(super) struct Target {
    /// The table.
    pub table: Arc<TableDesc>,
    /// Without those that inherit from it.
    only: bool,
    /// The views above it, the lowest first.
    views: Vec<Step>,
    /// Of each of those, the table's columns that its columns are, where they can be changed.
    shown: Vec<Vec<Option<usize>>>,
}

struct Step {
    view: Arc<TableDesc>,
    select: Select,
    /// The relation that it selects from.
    below: Oid,
}

/// The only SELECT of a query whose rows are those of a relation, and the relation's name; else why it is no such query.
fn simple(query: Query) -> std::result::Result<(Select, ObjectName), &'static str> {
    let containing = |what: &'static str, is_there: bool| if is_there { Err(what) } else { Ok(()) };
    let select = match query.body {
        QueryBody::Select(select) => *select,
        QueryBody::Nested(inner) => return simple(*inner),
        QueryBody::Values(_) => return Err(SEVERAL),
        QueryBody::Set { .. } => {
            return Err("Views containing UNION, INTERSECT, or EXCEPT are not automatically updatable.");
        }
    };
    let is_distinct = select.distinct != Distinct::All;
    containing("Views containing DISTINCT are not automatically updatable.", is_distinct)?;
    let is_grouped = !select.group_by.is_empty();
    containing("Views containing GROUP BY are not automatically updatable.", is_grouped)?;
    containing("Views containing HAVING are not automatically updatable.", select.having.is_some())?;
    containing("Views containing WITH are not automatically updatable.", !query.with.is_empty())?;
    let is_limited = query.limit.is_some() || query.offset.is_some();
    containing("Views containing LIMIT or OFFSET are not automatically updatable.", is_limited)?;
    match select.from.as_slice() {
        [TableRef::Table { name, .. }] => {
            let name = name.clone();
            Ok((select, name))
        }
        [TableRef::Sampled { .. }] => Err("Views containing TABLESAMPLE are not automatically updatable."),
        _ => Err(SEVERAL),
    }
}

impl Target {
    /// Whether it was named by a view.
    pub fn is_seen_through_views(&self) -> bool {
        !self.views.is_empty()
    }

    /// Returns the table or view that the statement names.
    pub fn named(&self) -> &Arc<TableDesc> {
        self.views.last().map_or(&self.table, |step| &step.view)
    }

    /// The statement's name for it without an alias.
    pub fn name(&self) -> &str {
        self.views.last().map_or(&self.table.name, |step| &step.view.name)
    }

    /// The views above the table, the lowest first, each with the table's columns that its columns are.
    pub fn views(&self) -> impl DoubleEndedIterator<Item = (&TableDesc, &[Option<usize>])> {
        self.views.iter().zip(&self.shown).map(|(step, shown)| (&*step.view, shown.as_slice()))
    }

    /// The schema of that.
    pub fn schema(&self) -> Oid {
        self.views.last().map_or(self.table.schema, |step| step.view.schema)
    }

    /// The table's column that the statement means, by position.
    pub fn column(&self, seen: &Relation, name: &Ident, verb: Verb) -> Result<usize> {
        // Look in `seen`, because stored text uses the names that columns had at its creation.
        let Some(column) = seen.columns.iter().find(|column| column.name == name.name && !column.hidden)
        else {
            return Err(no_column(self.named(), name));
        };
        self.updatable(column).map_err(|why| {
            let message =
                format!("cannot {} column \"{}\" of view \"{}\"", verb.words(), name.name, self.name());
            SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).detail(why)
        })
    }

    /// The table's column that a view's column is; else why it cannot be changed.
    fn updatable(&self, column: &ScopeColumn) -> std::result::Result<usize, &'static str> {
        match column.value {
            _ if column.is_system => Err(SYSTEM),
            Scalar::Column { index, .. } if index < self.table.columns.len() => Ok(index),
            _ => Err(COMPUTED),
        }
    }

    /// The table's columns by the names that a statement knows; those that it cannot name have none.
    pub fn columns_as_seen(&self, seen: &Relation) -> Vec<ColumnDesc> {
        let mut columns = self.table.columns.clone();
        columns.iter_mut().for_each(|column| column.name.clear());
        for column in &seen.columns {
            if let Ok(position) = self.updatable(column) {
                columns[position].name.clone_from(&column.name);
            }
        }
        columns
    }

    /// All columns of the table that an INSERT without a list gives values, in their order.
    pub fn all_columns(&self, seen: &Relation, given: usize) -> Result<Vec<usize>> {
        if self.views.is_empty() {
            return Ok((0..self.table.columns.len()).filter(|i| !self.table.columns[*i].hidden).collect());
        }
        // Only as many as there are values must be such that can be changed.
        let mut columns = Vec::with_capacity(seen.columns.len());
        for (n, column) in seen.columns.iter().enumerate() {
            match self.updatable(column) {
                Ok(position) => columns.push(position),
                Err(_) if n >= given => break,
                Err(_) => {
                    let name = Ident { name: column.name.clone(), position: NOWHERE };
                    return self.column(seen, &name, Verb::Insert).map(|position| vec![position]);
                }
            }
        }
        Ok(columns)
    }
}

impl Binder<'_> {
    /// What a name stands for that is to be changed.
    pub(super) fn target(&mut self, name: &ObjectName, verb: Verb) -> Result<Target> {
        let found = self.changed_relation(name)?;
        self.use_schema(name, found.schema)?;
        self.target_of(found, name.only, verb, true)
    }

    /// The same for a relation. `fires`: a view with triggers that do what the statement wants is like a table.
    fn target_of(
        &mut self,
        mut found: Arc<TableDesc>,
        mut only: bool,
        verb: Verb,
        fires: bool,
    ) -> Result<Target> {
        let mut views: Vec<Step> = Vec::new();
        while found.is_view() {
            let is_replica = self.settings.is_replica;
            let is_done = found.triggers.iter().any(|trigger| verb.is_done_by(trigger, is_replica));
            if fires && (is_done || self.is_replaced(found.id)) {
                // A table has an index with its rows.
                let indexes = vec![IndexDesc { unique: true, ..IndexDesc::default() }];
                found = Arc::new(TableDesc { indexes, ..(*found).clone() });
                break;
            }
            if views.iter().any(|step| step.view.id == found.id) {
                let message = format!("infinite recursion detected in rules for relation \"{}\"", found.name);
                return Err(SqlError::new(SqlState(*b"42P17"), message));
            }
            let refused = |why: &str| verb.refused(&found.name, why);
            let query = found.view.as_ref().map_or("", |view| view.query.as_str());
            let (query, _) = parse_query(query)?;
            let (select, name) = simple(query).map_err(refused)?;
            let below = match self.relation_named(&name)? {
                Found::Table(below) if matches!(below.kind, RelationKind::Table | RelationKind::View) => {
                    below
                }
                _ => return Err(refused(SEVERAL)),
            };
            if fires && below.rules.iter().any(|rule| rule.event.word() == verb.event()) {
                return Err(SqlError::unsupported("changing a relation that has rules through a view"));
            }
            if !self.views.iter().any(|known| known.id == found.id) {
                self.views.push(found.clone());
            }
            views.push(Step { view: found, select, below: below.id });
            (found, only) = (below, name.only);
        }
        views.reverse();
        let mut target = Target { table: found, only, views, shown: Vec::new() };
        let mut seen = self.target_relation(&target.table, &target.table.name, 0);
        let (mut defaults, mut all_shown) = (Vec::new(), Vec::new());
        for step in &target.views {
            seen = self.above(step, seen, verb, |_| Ok(()))?;
            for (column, described) in seen.columns.iter().zip(&step.view.columns) {
                if let (Some(default), Ok(position)) = (&described.default, target.updatable(column)) {
                    defaults.push((position, default.clone()));
                }
            }
            all_shown.push(seen.columns.iter().map(|column| target.updatable(column).ok()).collect());
            if verb != Verb::Delete && !seen.columns.iter().any(|column| target.updatable(column).is_ok()) {
                return Err(verb.refused(&step.view.name, NO_COLUMNS));
            }
        }
        target.shown = all_shown;
        if !defaults.is_empty() {
            // Those of a view come before what is below it.
            let mut table = (*target.table).clone();
            for (position, default) in defaults {
                table.columns[position].default = Some(default);
            }
            target.table = Arc::new(table);
        }
        self.bind_expressions(&target.table)?;
        Ok(target)
    }

    /// How a statement sees a row of its target whose columns begin at `offset`.
    pub(super) fn seen(
        &mut self,
        target: &Target,
        alias: &str,
        offset: usize,
        verb: Verb,
    ) -> Result<Relation> {
        let mut relation = self.target_relation(&target.table, &target.table.name, offset);
        for step in &target.views {
            relation = self.above(step, relation, verb, |_| Ok(()))?;
        }
        relation.schema = (alias == target.name()).then(|| self.catalog.schema_name(target.schema()));
        alias.clone_into(&mut relation.alias);
        Ok(relation)
    }

    /// The rows of a target that the statement sees: those that policies for `commands` let through.
    pub(super) fn rows_of(
        &mut self,
        target: &Target,
        verb: Verb,
        commands: &[PolicyCommand],
    ) -> Result<(Plan, Relation)> {
        let family = if target.only { None } else { self.family(&target.table)? };
        let (mut plan, mut relation) = match &family {
            Some(family) => self.family_scan(family),
            None if target.table.is_view() => self.rows_of_view(&target.table)?,
            None => scan(&target.table),
        };
        // Unlike what else is scanned, it is on no side of an outer join: `tableoid` needs no key.
        let is_oid = |column: &&mut ScopeColumn| column.is_system && column.name == TABLE_OID;
        for column in relation.columns.iter_mut().filter(is_oid).filter(|_| family.is_none()) {
            column.value = Scalar::constant(Datum::Oid(target.table.id), TypeKind::Oid);
        }
        plan = self.secured(plan, &relation, &target.table, self.on_behalf_below(target), commands)?;
        for step in &target.views {
            let below = std::mem::replace(&mut plan, Plan::single_row());
            relation = self.above(step, relation, verb, |binder| {
                plan = match &step.select.filter {
                    Some(filter) => binder.filter(below, filter)?,
                    None => below,
                };
                Ok(())
            })?;
            if step.view.view.as_ref().is_some_and(|view| view.is_barrier()) {
                plan = plan.behind_barrier();
            }
        }
        Ok((plan, relation))
    }

    /// The rows of a view that triggers change, with an empty key behind the columns.
    fn rows_of_view(&mut self, view: &Arc<TableDesc>) -> Result<(Plan, Relation)> {
        let input = self.view(view, &view.name, NOWHERE)?;
        let mut schema = input.schema.clone();
        let columns = schema.iter().enumerate().map(|(index, c)| Scalar::Column { index, ty: c.ty });
        let key = Scalar::constant(Datum::Bytea([].into()), TypeKind::Bytea);
        let exprs = columns.chain([key]).collect();
        schema.push(OutputColumn { name: String::new(), ty: TypeKind::Bytea.into(), source: (0, 0) });
        let relation = self.target_relation(view, &view.name, 0);
        Ok((Plan { op: Op::Project { input: Box::new(input), exprs }, schema }, relation))
    }

    /// The conditions that rows must meet that come through views with a check option, with the views' names.
    pub(super) fn checks_through(&mut self, target: &Target, verb: Verb) -> Result<Vec<(String, Scalar)>> {
        let mut is_cascaded = false;
        let mut checked = Vec::with_capacity(target.views.len());
        for step in target.views.iter().rev() {
            let check = step.view.view.as_ref().and_then(|view| view.check());
            is_cascaded |= check == Some(CheckOption::Cascaded);
            checked.push(is_cascaded || check.is_some());
        }
        checked.reverse();
        let mut relation = self.target_relation(&target.table, &target.table.name, 0);
        let mut checks = Vec::new();
        for (step, is_checked) in target.views.iter().zip(checked) {
            relation = self.above(step, relation, verb, |binder| {
                let Some(filter) = step.select.filter.as_ref().filter(|_| is_checked) else { return Ok(()) };
                let condition = binder.condition(filter, "WHERE")?;
                if !binder.level().applies.is_empty() {
                    return Err(SqlError::unsupported(
                        "a subquery in the condition of a view with a check option",
                    ));
                }
                checks.push((step.view.name.clone(), condition));
                Ok(())
            })?;
        }
        Ok(checks)
    }

    /// What a view makes of the relation below it. `filter` binds something over that relation before.
    fn above(
        &mut self,
        step: &Step,
        mut relation: Relation,
        verb: Verb,
        filter: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<Relation> {
        let levels = std::mem::take(&mut self.levels);
        let ctes: Vec<with::Visible> = std::mem::take(&mut self.ctes);
        self.within.push(step.view.clone());
        self.name_as_stored(&mut relation, step.below);
        let system = relation.columns.iter().filter(|column| column.is_system);
        let system: Vec<Scalar> = system.map(|column| column.value.clone()).collect();
        let bound = self.stored(|binder| {
            if let [TableRef::Table { alias: Some(alias), .. }] = step.select.from.as_slice() {
                rename(&mut relation, alias, "table")?;
            }
            binder.levels.push(Level::new(Scope::of(relation), Clause::Other("WHERE")));
            filter(binder)?;
            binder.level().clause = Clause::Grouped;
            binder.level().takes_sets = true;
            binder.items(&step.select.items, None)
        });
        let level = self.levels.pop();
        self.within.pop();
        (self.levels, self.ctes) = (levels, ctes);
        let items: Vec<Item> = bound.map_err(unplaced)?;
        let level = level.expect("it was pushed");
        let why = |applied: &Applied| match applied.by {
            AppliedBy::Set(_) => Some(SETS),
            AppliedBy::Window { .. } => Some(WINDOWS),
            _ => None,
        };
        if !level.aggregates.is_empty() {
            return Err(verb.refused(&step.view.name, AGGREGATES));
        }
        if let Some(why) = level.applies.iter().find_map(why) {
            return Err(verb.refused(&step.view.name, why));
        }
        if !level.applies.is_empty() {
            return Err(SqlError::unsupported("changing a view that has a subquery in its select list"));
        }
        let columns = items.into_iter().zip(&step.view.columns).map(|(item, described)| ScopeColumn {
            name: described.name.clone(),
            is_system: system.iter().any(|value| value.same(&item.value)),
            value: item.value,
            source: (step.view.id, described.attnum),
            hidden: false,
        });
        Ok(Relation {
            alias: step.view.name.clone(),
            schema: None,
            columns: columns.collect(),
            table: None,
            row: Some(step.view.row_type()),
            position: NOWHERE,
        })
    }

    /// Which columns of a view can be changed; `None`: rows cannot even be deleted.
    pub fn updatable_columns(&mut self, view: &Arc<TableDesc>) -> Option<Vec<bool>> {
        let target = self.target_of(view.clone(), false, Verb::Delete, false).ok()?;
        let seen = self.seen(&target, "", 0, Verb::Delete).ok()?;
        Some(seen.columns.iter().map(|column| target.updatable(column).is_ok()).collect())
    }

    /// A check option is for views that can be changed.
    pub(super) fn check_updatable(&mut self, view: TableDesc) -> Result<()> {
        let Err(refused) = self.target_of(Arc::new(view), false, Verb::Update, false) else { return Ok(()) };
        let message = "WITH CHECK OPTION is supported only on automatically updatable views";
        let error = SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message);
        Err(match refused.fields().detail.clone() {
            Some(why) => error.hint(why),
            None => refused,
        })
    }

    /// What a name stands for, which may be a view.
    pub(super) fn changed_relation(&self, name: &ObjectName) -> Result<Arc<TableDesc>> {
        // User tables first: PostgreSQL refuses changes of its catalog.
        if let Some(table) = self.catalog.table(name.schema.as_deref(), &name.name) {
            if !matches!(table.kind, RelationKind::Table | RelationKind::View) {
                let message = format!("cannot change {} \"{}\"", table.kind.word(), table.name);
                return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
            }
            return Ok(table);
        }
        if let Some(view) = self.catalog.system_view(name.schema.as_deref(), &name.name) {
            let message = format!("permission denied: \"{}\" is a system catalog", view.name);
            return Err(SqlError::new(SqlState::INSUFFICIENT_PRIVILEGE, message).at(name.position));
        }
        Err(self.no_relation(name))
    }
}
