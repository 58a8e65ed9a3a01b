//! Resolves the target of an INSERT, UPDATE or DELETE: a table, possibly reached through
//! automatically updatable views.
//!
//! A simple view over one table, or over another such view, is updatable under PostgreSQL's rules
//! (see "Updatable Views" in CREATE VIEW). The statement then modifies the base table but sees its
//! rows as the view presents them: the view's columns are expressions over the table's row.

use std::sync::Arc;

use cairn_sql_catalog::{CheckOption, ColumnDesc, DescriptorKind, IndexDesc, TableDesc, TriggerDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{
    Distinct, Ident, ObjectName, PolicyCommand, Query, QueryBody, Select, TableRef, TriggerTiming,
};
use cairn_sql_parser::parse::parse_query;
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Oid, TypeKind};

use super::undefined_column;
use crate::bind::Binder;
use crate::bind::expr::coerce::NO_POSITION;
use crate::bind::expr::system_column::{TABLE_OID, ctid_column};
use crate::bind::query::from::{ResolvedRelation, apply_alias, table_scan};
use crate::bind::query::{TargetEntry, cte};
use crate::bind::scope::{Clause, PendingColumn, PendingSource, QueryLevel, Relation, Scope, ScopeColumn};
use crate::bind::view::without_position;
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};

/// Error details that explain why a view or view column is not updatable.
const NOT_SINGLE_TABLE: &str =
    "Views that do not select from a single table or view are not automatically updatable.";
const HAS_WINDOW_FUNCTIONS: &str = "Views that return window functions are not automatically updatable.";
const HAS_AGGREGATES: &str = "Views that return aggregate functions are not automatically updatable.";
const HAS_SET_FUNCTIONS: &str = "Views that return set-returning functions are not automatically updatable.";
const NO_UPDATABLE_COLUMNS: &str = "Views that have no updatable columns are not automatically updatable.";
const COMPUTED_COLUMN: &str = "View columns that are not columns of their base relation are not updatable.";
const SYSTEM_COLUMN: &str = "View columns that refer to system columns are not updatable.";

/// The kind of modification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DmlCommand {
    Insert,
    Update,
    Delete,
}

impl DmlCommand {
    /// Returns the phrase that precedes a view's name in error messages.
    fn phrase(self) -> &'static str {
        match self {
            DmlCommand::Insert => "insert into",
            DmlCommand::Update => "update",
            DmlCommand::Delete => "delete from",
        }
    }

    /// Returns the SQL keyword, which is also the name of the rule event.
    fn event(self) -> &'static str {
        match self {
            DmlCommand::Insert => "INSERT",
            DmlCommand::Update => "UPDATE",
            DmlCommand::Delete => "DELETE",
        }
    }

    /// Returns true if `trigger` is an enabled INSTEAD OF trigger for this command.
    fn is_handled_by(self, trigger: &TriggerDesc, is_replica: bool) -> bool {
        let is_for = match self {
            DmlCommand::Insert => trigger.on_insert,
            DmlCommand::Update => trigger.on_update,
            DmlCommand::Delete => trigger.on_delete,
        };
        is_for && trigger.timing == TriggerTiming::InsteadOf && trigger.enabled.fires(is_replica)
    }

    /// Builds the error for a view that is not updatable.
    fn not_updatable(self, view: &str, reason: &str) -> SqlError {
        let event = self.event();
        let doing = match self {
            DmlCommand::Insert => "inserting into",
            DmlCommand::Update => "updating",
            DmlCommand::Delete => "deleting from",
        };
        let message = format!("cannot {} view \"{view}\"", self.phrase());
        SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).detail(reason).hint(format!(
            "To enable {doing} the view, provide an INSTEAD OF {event} trigger or an unconditional ON {event} DO INSTEAD rule."
        ))
    }
}

/// The target of a data-modifying statement.
pub(crate) struct ModifyTarget {
    /// The base table, or a view whose triggers or rules handle the modification.
    pub table: Arc<TableDesc>,
    /// True if inheritance children are excluded (ONLY).
    only: bool,
    /// The views between the statement and the table, starting with the one nearest to the table.
    views: Vec<ViewLayer>,
    /// For each view, the table column behind each of its columns. `None` if the column is not
    /// updatable.
    column_maps: Vec<Vec<Option<usize>>>,
}

struct ViewLayer {
    view: Arc<TableDesc>,
    select: Select,
    /// The relation that the view selects from.
    base: Oid,
}

/// Returns the SELECT of a simple view and the name of its base relation, or the reason why the
/// view is not updatable.
fn as_simple_view(query: Query) -> std::result::Result<(Select, ObjectName), &'static str> {
    let containing = |what: &'static str, is_present: bool| if is_present { Err(what) } else { Ok(()) };
    let select = match query.body {
        QueryBody::Select(select) => *select,
        QueryBody::Nested(inner) => return as_simple_view(*inner),
        QueryBody::Values(_) => return Err(NOT_SINGLE_TABLE),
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
        _ => Err(NOT_SINGLE_TABLE),
    }
}

impl ModifyTarget {
    /// Returns true if the statement names an automatically updatable view.
    pub fn is_through_view(&self) -> bool {
        !self.views.is_empty()
    }

    /// Returns the table or view that the statement names.
    pub fn named(&self) -> &Arc<TableDesc> {
        self.views.last().map_or(&self.table, |layer| &layer.view)
    }

    /// Returns the name of the relation that the statement names.
    pub fn name(&self) -> &str {
        self.views.last().map_or(&self.table.name, |layer| &layer.view.name)
    }

    /// Returns the views, starting with the one nearest to the table, each with its mapping to
    /// table columns.
    pub fn views(&self) -> impl DoubleEndedIterator<Item = (&TableDesc, &[Option<usize>])> {
        self.views
            .iter()
            .zip(&self.column_maps)
            .map(|(layer, column_map)| (&*layer.view, column_map.as_slice()))
    }

    /// Returns the schema of the relation that the statement names.
    pub fn schema(&self) -> Oid {
        self.views.last().map_or(self.table.schema, |layer| layer.view.schema)
    }

    /// Resolves a target column name to its position in the base table.
    pub fn column(&self, visible: &Relation, name: &Ident, command: DmlCommand) -> Result<usize> {
        // Look in `visible`, because stored text uses the names that columns had at its creation.
        let Some(column) = visible.columns.iter().find(|column| column.name == name.name && !column.hidden)
        else {
            return Err(undefined_column(self.named(), name));
        };
        self.base_column(column).map_err(|reason| {
            let message =
                format!("cannot {} column \"{}\" of view \"{}\"", command.phrase(), name.name, self.name());
            SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).detail(reason)
        })
    }

    /// Returns the table column behind a view column, or the reason why it is not updatable.
    fn base_column(&self, column: &ScopeColumn) -> std::result::Result<usize, &'static str> {
        match column.value {
            _ if column.is_system => Err(SYSTEM_COLUMN),
            Scalar::Column { index, .. } if index < self.table.columns.len() => Ok(index),
            _ => Err(COMPUTED_COLUMN),
        }
    }

    /// Returns the table's columns under the names that the statement uses. Columns that it cannot
    /// reference have an empty name.
    pub fn visible_columns(&self, visible: &Relation) -> Vec<ColumnDesc> {
        let mut columns = self.table.columns.clone();
        columns.iter_mut().for_each(|column| column.name.clear());
        for column in &visible.columns {
            if let Ok(position) = self.base_column(column) {
                columns[position].name.clone_from(&column.name);
            }
        }
        columns
    }

    /// Returns the table columns that an INSERT without a column list assigns, in order. `given` is
    /// the number of values.
    pub fn all_columns(&self, visible: &Relation, given: usize) -> Result<Vec<usize>> {
        if self.views.is_empty() {
            return Ok((0..self.table.columns.len()).filter(|i| !self.table.columns[*i].hidden).collect());
        }
        // Only the columns that receive a value must be updatable.
        let mut columns = Vec::with_capacity(visible.columns.len());
        for (n, column) in visible.columns.iter().enumerate() {
            match self.base_column(column) {
                Ok(position) => columns.push(position),
                Err(_) if n >= given => break,
                Err(_) => {
                    let name = Ident { name: column.name.clone(), position: NO_POSITION };
                    return self.column(visible, &name, DmlCommand::Insert).map(|position| vec![position]);
                }
            }
        }
        Ok(columns)
    }
}

impl Binder<'_> {
    /// Resolves the target of a data-modifying statement by name.
    pub(crate) fn resolve_target(&mut self, name: &ObjectName, command: DmlCommand) -> Result<ModifyTarget> {
        let found = self.lookup_target_relation(name)?;
        self.require_schema_usage(name, found.schema)?;
        self.target_of(found, name.only, command, true)
    }

    /// Resolves a target from its descriptor. With `honor_triggers`, the descent stops at a view
    /// whose INSTEAD OF triggers or rules handle the command.
    fn target_of(
        &mut self,
        mut found: Arc<TableDesc>,
        mut only: bool,
        command: DmlCommand,
        honor_triggers: bool,
    ) -> Result<ModifyTarget> {
        let mut views: Vec<ViewLayer> = Vec::new();
        while found.is_view() {
            let is_replica = self.settings.is_replica;
            let has_trigger = found.triggers.iter().any(|trigger| command.is_handled_by(trigger, is_replica));
            if honor_triggers && (has_trigger || self.is_handled_by_rules(found.id)) {
                // The view stands in for a table, and every table has a primary index.
                let indexes = vec![IndexDesc { unique: true, ..IndexDesc::default() }];
                found = Arc::new(TableDesc { indexes, ..(*found).clone() });
                break;
            }
            if views.iter().any(|layer| layer.view.id == found.id) {
                let message = format!("infinite recursion detected in rules for relation \"{}\"", found.name);
                return Err(SqlError::new(SqlState(*b"42P17"), message));
            }
            let rejection = |reason: &str| command.not_updatable(&found.name, reason);
            let query = found.view.as_ref().map_or("", |view| view.query.as_str());
            let (query, _) = parse_query(query)?;
            let (select, name) = as_simple_view(query).map_err(rejection)?;
            let base = match self.lookup_relation(&name)? {
                ResolvedRelation::Table(base)
                    if matches!(base.kind, DescriptorKind::Table | DescriptorKind::View) =>
                {
                    base
                }
                _ => return Err(rejection(NOT_SINGLE_TABLE)),
            };
            if honor_triggers && base.rules.iter().any(|rule| rule.event.keyword() == command.event()) {
                return Err(SqlError::unsupported("changing a relation that has rules through a view"));
            }
            if !self.views.iter().any(|known| known.id == found.id) {
                self.views.push(found.clone());
            }
            views.push(ViewLayer { view: found, select, base: base.id });
            (found, only) = (base, name.only);
        }
        views.reverse();
        let mut target = ModifyTarget { table: found, only, views, column_maps: Vec::new() };
        let mut visible = self.target_relation(&target.table, &target.table.name, 0);
        let (mut defaults, mut column_maps) = (Vec::new(), Vec::new());
        for layer in &target.views {
            visible = self.map_through_view(layer, visible, command, |_| Ok(()))?;
            for (column, desc) in visible.columns.iter().zip(&layer.view.columns) {
                if let (Some(default), Ok(position)) = (&desc.default, target.base_column(column)) {
                    defaults.push((position, default.clone()));
                }
            }
            column_maps.push(visible.columns.iter().map(|column| target.base_column(column).ok()).collect());
            if command != DmlCommand::Delete
                && !visible.columns.iter().any(|column| target.base_column(column).is_ok())
            {
                return Err(command.not_updatable(&layer.view.name, NO_UPDATABLE_COLUMNS));
            }
        }
        target.column_maps = column_maps;
        if !defaults.is_empty() {
            // A view's defaults take precedence over those of the relations below it.
            let mut table = (*target.table).clone();
            for (position, default) in defaults {
                table.columns[position].default = Some(default);
            }
            target.table = Arc::new(table);
        }
        self.bind_table_expressions(&target.table)?;
        Ok(target)
    }

    /// Returns the target's columns as the statement sees them, for a table row that starts at
    /// `offset`.
    pub(crate) fn visible_target_row(
        &mut self,
        target: &ModifyTarget,
        alias: &str,
        offset: usize,
        command: DmlCommand,
    ) -> Result<Relation> {
        let mut relation = self.target_relation(&target.table, &target.table.name, offset);
        for layer in &target.views {
            relation = self.map_through_view(layer, relation, command, |_| Ok(()))?;
        }
        relation.schema = (alias == target.name()).then(|| self.catalog.schema_name(target.schema()));
        alias.clone_into(&mut relation.alias);
        Ok(relation)
    }

    /// Builds the scan of the target rows that are visible through the views and pass the policies
    /// for `commands`.
    pub(crate) fn scan_target(
        &mut self,
        target: &ModifyTarget,
        command: DmlCommand,
        commands: &[PolicyCommand],
    ) -> Result<(Plan, Relation)> {
        let tree = if target.only { None } else { self.use_inheritance_tree(&target.table)? };
        let (mut plan, mut relation) = match &tree {
            Some(tree) => self.scan_inheritance_tree(tree),
            None if target.table.is_view() => self.scan_trigger_view(&target.table)?,
            None => table_scan(&target.table),
        };
        // The target is never on the nullable side of an outer join, so `tableoid` can be a
        // constant.
        let is_oid = |column: &&mut ScopeColumn| column.is_system && column.name == TABLE_OID;
        for column in relation.columns.iter_mut().filter(is_oid).filter(|_| tree.is_none()) {
            column.value = Scalar::constant(Datum::Oid(target.table.id), TypeKind::Oid);
        }
        // Likewise `ctid` need not test the row key, which the rows of RETURNING lack.
        if let Some(ctid) =
            ctid_column(&Scalar::constant(Datum::Bool(true), TypeKind::Bool), &target.table, 0)
            && let Some(column) = relation.columns.iter_mut().find(|column| column.source == ctid.source)
        {
            *column = ctid;
        }
        plan = self.apply_row_security(
            plan,
            &relation,
            &target.table,
            self.target_privilege_role(target),
            commands,
        )?;
        for layer in &target.views {
            let base = std::mem::replace(&mut plan, Plan::single_row());
            relation = self.map_through_view(layer, relation, command, |binder| {
                plan = match &layer.select.filter {
                    Some(filter) => binder.bind_where(base, filter)?,
                    None => base,
                };
                Ok(())
            })?;
            if layer.view.view.as_ref().is_some_and(|view| view.is_barrier()) {
                plan = plan.behind_barrier();
            }
        }
        Ok((plan, relation))
    }

    /// Scans a view that triggers modify. An empty key follows its columns.
    fn scan_trigger_view(&mut self, view: &Arc<TableDesc>) -> Result<(Plan, Relation)> {
        let input = self.expand_view(view, &view.name, NO_POSITION)?;
        let mut schema = input.schema.clone();
        let columns = schema.iter().enumerate().map(|(index, c)| Scalar::Column { index, ty: c.ty });
        let key = Scalar::constant(Datum::Bytea([].into()), TypeKind::Bytea);
        let exprs = columns.chain([key]).collect();
        schema.push(OutputColumn { name: String::new(), ty: TypeKind::Bytea.into(), source: (0, 0) });
        let relation = self.target_relation(view, &view.name, 0);
        Ok((Plan { op: Op::Project { input: Box::new(input), exprs }, schema }, relation))
    }

    /// Returns the WITH CHECK OPTION conditions that written rows must satisfy, each with its
    /// view's name.
    pub(crate) fn bind_view_checks(
        &mut self,
        target: &ModifyTarget,
        command: DmlCommand,
    ) -> Result<Vec<(String, Scalar)>> {
        let mut is_cascaded = false;
        let mut checked = Vec::with_capacity(target.views.len());
        for layer in target.views.iter().rev() {
            let check = layer.view.view.as_ref().and_then(|view| view.check());
            is_cascaded |= check == Some(CheckOption::Cascaded);
            checked.push(is_cascaded || check.is_some());
        }
        checked.reverse();
        let mut relation = self.target_relation(&target.table, &target.table.name, 0);
        let mut checks = Vec::new();
        for (layer, is_checked) in target.views.iter().zip(checked) {
            relation = self.map_through_view(layer, relation, command, |binder| {
                let Some(filter) = layer.select.filter.as_ref().filter(|_| is_checked) else { return Ok(()) };
                let condition = binder.bind_condition(filter, "WHERE")?;
                if !binder.level().pending.is_empty() {
                    return Err(SqlError::unsupported(
                        "a subquery in the condition of a view with a check option",
                    ));
                }
                checks.push((layer.view.name.clone(), condition));
                Ok(())
            })?;
        }
        Ok(checks)
    }

    /// Maps the columns of `relation` through the select list of one view. `filter` runs first,
    /// with `relation` in scope.
    fn map_through_view(
        &mut self,
        layer: &ViewLayer,
        mut relation: Relation,
        command: DmlCommand,
        filter: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<Relation> {
        let levels = std::mem::take(&mut self.levels);
        let ctes: Vec<cte::CteEntry> = std::mem::take(&mut self.ctes);
        self.view_stack.push(layer.view.clone());
        self.apply_stored_names(&mut relation, layer.base);
        let system = relation.columns.iter().filter(|column| column.is_system);
        let system: Vec<Scalar> = system.map(|column| column.value.clone()).collect();
        let bound = self.in_stored_text(|binder| {
            if let [TableRef::Table { alias: Some(alias), .. }] = layer.select.from.as_slice() {
                apply_alias(&mut relation, alias, "table")?;
            }
            binder.levels.push(QueryLevel::new(Scope::of(relation), Clause::Other("WHERE")));
            filter(binder)?;
            binder.level().clause = Clause::Grouped;
            binder.level().allows_srfs = true;
            binder.bind_select_list(&layer.select.items, None)
        });
        let level = self.levels.pop();
        self.view_stack.pop();
        (self.levels, self.ctes) = (levels, ctes);
        let items: Vec<TargetEntry> = bound.map_err(without_position)?;
        let level = level.expect("the level was pushed above");
        let reason = |applied: &PendingColumn| match applied.source {
            PendingSource::SetFunction(_) => Some(HAS_SET_FUNCTIONS),
            PendingSource::Window { .. } => Some(HAS_WINDOW_FUNCTIONS),
            _ => None,
        };
        if !level.aggregates.is_empty() {
            return Err(command.not_updatable(&layer.view.name, HAS_AGGREGATES));
        }
        if let Some(reason) = level.pending.iter().find_map(reason) {
            return Err(command.not_updatable(&layer.view.name, reason));
        }
        if !level.pending.is_empty() {
            return Err(SqlError::unsupported("changing a view that has a subquery in its select list"));
        }
        let columns = items.into_iter().zip(&layer.view.columns).map(|(item, desc)| ScopeColumn {
            name: desc.name.clone(),
            is_system: system.iter().any(|value| value.is_same(&item.value)),
            value: item.value,
            source: (layer.view.id, desc.attnum),
            hidden: false,
        });
        Ok(Relation {
            alias: layer.view.name.clone(),
            schema: None,
            columns: columns.collect(),
            table: None,
            row: Some(layer.view.row_type()),
            position: NO_POSITION,
        })
    }

    /// Returns, for each column of a view, whether it is updatable. Returns `None` if the view does
    /// not even support DELETE.
    pub fn updatable_columns(&mut self, view: &Arc<TableDesc>) -> Option<Vec<bool>> {
        let target = self.target_of(view.clone(), false, DmlCommand::Delete, false).ok()?;
        let visible = self.visible_target_row(&target, "", 0, DmlCommand::Delete).ok()?;
        Some(visible.columns.iter().map(|column| target.base_column(column).is_ok()).collect())
    }

    /// Fails unless the view is automatically updatable, which WITH CHECK OPTION requires.
    pub(crate) fn check_updatable(&mut self, view: TableDesc) -> Result<()> {
        let Err(rejection) = self.target_of(Arc::new(view), false, DmlCommand::Update, false) else {
            return Ok(());
        };
        let message = "WITH CHECK OPTION is supported only on automatically updatable views";
        let error = SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message);
        Err(match rejection.fields().detail.clone() {
            Some(reason) => error.hint(reason),
            None => rejection,
        })
    }

    /// Looks up the table or view that a statement modifies.
    pub(crate) fn lookup_target_relation(&self, name: &ObjectName) -> Result<Arc<TableDesc>> {
        // Try user relations first. System catalogs cannot be modified.
        if let Some(table) = self.catalog.table(name.schema.as_deref(), &name.name) {
            if !matches!(table.kind, DescriptorKind::Table | DescriptorKind::View) {
                let message = format!("cannot change {} \"{}\"", table.kind.noun(), table.name);
                return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
            }
            return Ok(table);
        }
        if let Some(view) = self.catalog.system_view(name.schema.as_deref(), &name.name) {
            let message = format!("permission denied: \"{}\" is a system catalog", view.name);
            return Err(SqlError::new(SqlState::INSUFFICIENT_PRIVILEGE, message).at(name.position));
        }
        Err(self.undefined_relation(name))
    }
}
