//! FROM: relations and joins.

use std::sync::Arc;

use super::coerce::NOWHERE;
use super::document::objects_of;
use super::locking::chooses;
use super::rule::CHANGED;
use super::scope::{APPLIED, Applied, Clause, Level, Relation, Scope, ScopeColumn, relation_of};
use super::system_column::{TABLE_OID, column_of_xmin, place, table_oid, xmin};
use super::{Binder, Placed};
use crate::ast::{
    Alias, CastContext, Expr, Ident, JoinClause, JoinCondition, JoinType, ObjectName, PolicyCommand, TableRef,
};
use crate::catalog::cache::RELATIONS_BY_OID;
use crate::catalog::privilege::Rights;
use crate::catalog::system::{SystemView, described};
use crate::catalog::{ColumnDesc, RelationKind, TableDesc, ViewDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::{SAMPLE, quote_literal};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan, ROW_MARKER};
use crate::plan::physical::JoinKind;
use crate::types::{Datum, Oid, Type, TypeKind};

impl Binder<'_> {
    /// A FROM list: its items joined without condition.
    pub(super) fn from(&mut self, items: &[TableRef]) -> Result<(Plan, Scope)> {
        let outer = std::mem::replace(&mut self.from_start, self.levels.len());
        let bound = self.cross_join(items);
        self.from_start = outer;
        bound
    }

    fn cross_join(&mut self, items: &[TableRef]) -> Result<(Plan, Scope)> {
        let mut items = items.iter();
        let Some(first) = items.next() else { return Ok((Plan::single_row(), Scope::default())) };
        let (mut plan, mut scope) = self.table_ref(first)?;
        for item in items {
            (plan, scope) = self.lateral(
                plan,
                scope,
                |binder| binder.table_ref(item),
                JoinKind::Inner,
                |_, _| Ok(Vec::new()),
            )?;
        }
        Ok((plan, scope))
    }

    /// Joins `left` with what `right` binds, which may refer to `left` if it is LATERAL.
    fn lateral(
        &mut self,
        mut left: Plan,
        left_scope: Scope,
        right: impl FnOnce(&mut Self) -> Result<(Plan, Scope)>,
        kind: JoinKind,
        on: impl FnOnce(&mut Self, &Scope) -> Result<Vec<Scalar>>,
    ) -> Result<(Plan, Scope)> {
        let mut level = Level::new(left_scope, Clause::Other("FROM"));
        level.visible = false;
        level.from_start = Some(self.from_start);
        self.levels.push(level);
        let bound = right(self);
        let level = self.levels.pop().expect("it was pushed");
        let (mut right, mut right_scope) = bound?;
        let mut scope = level.scope;
        if matches!(kind, JoinKind::Right | JoinKind::Full) {
            left = with_row_marker(left, &mut scope);
        }
        if matches!(kind, JoinKind::Left | JoinKind::Full) {
            right = with_row_marker(right, &mut right_scope);
        }
        let width = left.schema.len();
        scope.join(right_scope.shifted(width))?;
        let on = on(self, &scope)?;
        let mut schema = left.schema.clone();
        schema.extend(right.schema.iter().cloned());
        let (left, right) = (Box::new(left), Box::new(right));
        let op = if level.captures.is_empty() {
            Op::Join { kind, left, right, on }
        } else {
            Op::LateralJoin { kind, left, right, slots: level.captures, on }
        };
        Ok((Plan { op, schema }, scope))
    }

    fn table_ref(&mut self, item: &TableRef) -> Result<(Plan, Scope)> {
        let position = match item {
            TableRef::Table { name, .. } => name.position,
            TableRef::Subquery { position, .. } => *position,
            TableRef::Functions { calls, .. } => calls[0].name.position,
            TableRef::Sampled { .. } | TableRef::Renamed { .. } | TableRef::Joined { .. } => 0,
        };
        self.count_operator(position)?;
        if let TableRef::Table { name, .. } = item
            && name.name == CHANGED
            && let Some(rows) = self.changed()
        {
            return Ok(rows);
        }
        match item {
            TableRef::Table { name, alias } => {
                let called = alias.as_ref().map_or(&name.name, |alias| &alias.name.name);
                let (plan, mut relation, id) = self.named_table(name, called)?;
                if let Some(alias) = alias {
                    relation.schema = None;
                    rename(&mut relation, alias, "table")?;
                }
                relation.position = position;
                self.note_relation(&relation, id);
                Ok((plan, Scope::of(relation)))
            }
            TableRef::Subquery { query, alias, lateral, position } => {
                let Some(alias) = alias else {
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, "subquery in FROM must have an alias")
                        .hint("For example, FROM (SELECT ...) [AS] foo.")
                        .at(*position));
                };
                let plan = self.seeing(*lateral, |binder| binder.query(query))?;
                let mut relation = relation_of(&alias.name.name, &plan.schema);
                rename(&mut relation, alias, "table")?;
                relation.position = *position;
                self.note_relation(&relation, None);
                Ok((plan, Scope::of(relation)))
            }
            TableRef::Functions { calls, ordinality, alias, column_types } => {
                if let [call] = calls.as_slice()
                    && objects_of(&call.name.name).is_some()
                {
                    let alias = alias.as_ref();
                    return self.seeing(true, |binder| {
                        binder.documents_in_from(call, *ordinality, alias, column_types)
                    });
                }
                // Functions in FROM are LATERAL by nature.
                self.seeing(true, |binder| {
                    binder.functions_in_from(calls, *ordinality, alias.as_ref(), column_types)
                })
            }
            TableRef::Sampled { table, method, args, seed } => {
                self.sample(table, method, args, seed.as_ref())
            }
            TableRef::Renamed { table, alias } => {
                let (plan, mut scope) = self.table_ref(table)?;
                scope.columns.retain(|column| !column.hidden);
                let mut relation = unnamed(&alias.name, scope.columns);
                rename(&mut relation, alias, "join expression")?;
                self.note_relation(&relation, None);
                Ok((plan, Scope::of(relation)))
            }
            TableRef::Joined { first, joins } => {
                // What may be filled with NULL is no place for a recursive table.
                let fills = |join: &JoinClause| matches!(join.kind, JoinType::Right | JoinType::Full);
                let (mut plan, mut scope) = if joins.iter().any(fills) {
                    self.without_recursion("an outer join", |binder| binder.table_ref(first))?
                } else {
                    self.table_ref(first)?
                };
                for join in joins {
                    (plan, scope) = self.join(plan, scope, join)?;
                }
                Ok((plan, scope))
            }
        }
    }

    /// Runs `bind` with or without sight of the left neighbours in FROM.
    fn seeing<T>(&mut self, lateral: bool, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        // LATERAL applies to its own FROM clause only. Enclosing clauses keep their visibility.
        let depth = self.from_start;
        let saved: Vec<bool> = self.levels[depth..].iter().map(|l| l.visible).collect();
        for level in &mut self.levels[depth..] {
            level.visible = lateral;
        }
        let result = bind(self);
        for (level, visible) in self.levels[depth..].iter_mut().zip(saved) {
            level.visible = visible;
        }
        result
    }

    /// A part of a table's rows. PostgreSQL's method SYSTEM takes whole pages, for speed; here it does what BERNOULLI
    /// does.
    fn sample(
        &mut self,
        table: &TableRef,
        method: &ObjectName,
        args: &[Expr],
        seed: Option<&Expr>,
    ) -> Result<(Plan, Scope)> {
        let (plan, scope) = self.table_ref(table)?;
        let Some((_, key)) = scope.relations.first().and_then(|relation| relation.table.clone()) else {
            let message = "TABLESAMPLE clause can only be applied to tables and materialized views";
            let error = SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message);
            return Err(match table {
                TableRef::Table { name, .. } => error.at(name.position),
                _ => error,
            });
        };
        if !matches!(method.name.as_str(), "bernoulli" | "system") {
            let message = format!("tablesample method {method} does not exist");
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message).at(method.position));
        }
        let [percentage] = args else {
            let message = format!("tablesample method {method} requires 1 argument, not {}", args.len());
            return Err(SqlError::new(SqlState(*b"2202H"), message).at(method.position));
        };
        let value = self.lone_expr(percentage, "TABLESAMPLE")?;
        let value = self.argument(value, TypeKind::Float4, "TABLESAMPLE", percentage.position)?;
        let seed = match seed {
            Some(seed) => {
                let value = self.lone_expr(seed, "REPEATABLE")?;
                self.argument(value, TypeKind::Float8, "REPEATABLE", seed.position)?
            }
            None => self.function_by_name("random", Vec::new(), method.position)?,
        };
        let key = Scalar::Column { index: key, ty: Type::new(TypeKind::Bytea) };
        let is_chosen =
            self.call(&SAMPLE, vec![key, value, seed], Type::new(TypeKind::Bool), method.position)?;
        Ok((plan.filter(vec![is_chosen]), scope))
    }

    /// What a name in FROM stands for, with its OID where it is a relation of the catalog. `called`: what the query calls it.
    fn named_table(&mut self, name: &ObjectName, called: &str) -> Result<(Plan, Relation, Option<Oid>)> {
        if name.schema.is_none() {
            let place = self.no_recursion;
            if let Some(table) = self.ctes.iter_mut().rev().find(|table| *table.name == *name.name) {
                let plan = table.scan(name.position, place)?;
                let mut relation = relation_of(&name.name, &plan.schema);
                for column in relation.columns.iter_mut().rev().take(table.hidden) {
                    (column.hidden, column.is_system) = (true, true);
                }
                return Ok((plan, relation, None));
            }
            let tables = self.variables().map_or(&[][..], |variables| &variables.tables);
            if let Some(table) = tables.iter().find(|table| *table.name == *name.name) {
                let plan = table.scan();
                let relation = relation_of(&name.name, &plan.schema);
                return Ok((plan, relation, None));
            }
        }
        let sequence = self.catalog.table(name.schema.as_deref(), &name.name);
        let sequence = sequence.filter(|found| found.kind == RelationKind::Sequence);
        let found = match sequence {
            Some(sequence) => Found::Table(sequence),
            None => self.relation_named(name)?,
        };
        let (plan, mut relation) = match &found {
            Found::System(view) => match self.locking.iter().find(|clause| chooses(clause, called)) {
                // Its rows are made for who reads them, and a lock would keep nobody from changing what they show. Nor
                // does it in PostgreSQL's views of sessions and locks.
                Some(clause) if view.is_table() => {
                    let what = format!("{} of {}", clause.words, view.name);
                    return Err(SqlError::unsupported(what).at(clause.position));
                }
                _ => system_scan(view),
            },
            Found::Table(table) if table.kind == RelationKind::Sequence => {
                let plan = self.view(&self.as_view(table), called, name.position)?;
                let relation = relation_of(&table.name, &plan.schema);
                (plan, relation)
            }
            Found::Table(table) if table.is_view() => {
                let plan = self.view(table, called, name.position)?;
                let relation = relation_of(&table.name, &plan.schema);
                (plan, relation)
            }
            Found::Table(table) => {
                if table.view.as_ref().is_some_and(|view| view.is_empty) {
                    self.unpopulated.get_or_insert_with(|| table.name.clone());
                }
                self.bind_expressions(table)?;
                let family = if name.only { None } else { self.family(table)? };
                let (plan, relation) = family.map_or_else(|| scan(table), |family| self.family_scan(&family));
                // Whose rows are locked may be changed.
                let is_locked = self.locking.iter().any(|clause| chooses(clause, called));
                let commands = [PolicyCommand::Select, PolicyCommand::Update];
                let commands = if is_locked { &commands[..] } else { &commands[..1] };
                let by = self.on_behalf();
                (self.secured(plan, &relation, table, by, commands)?, relation)
            }
        };
        relation.schema = match &found {
            Found::System(view) => Some(view.schema.to_owned()),
            Found::Table(table) => Some(self.catalog.schema_name(table.schema)),
        };
        relation.row = match &found {
            Found::Table(table) if table.kind != RelationKind::Sequence => Some(table.row_type()),
            Found::Table(_) => None,
            Found::System(view) => described(view.oid).map(TableDesc::row_type),
        };
        let id = found.id();
        self.need(id, Rights::SELECT);
        if let Found::Table(table) = &found {
            self.use_schema(name, table.schema)?;
        }
        self.use_relation(&found, &relation);
        self.name_as_stored(&mut relation, id);
        Ok((plan, relation, Some(id)))
    }

    /// What a sequence shows when it is read like a table.
    fn as_view(&self, sequence: &TableDesc) -> Arc<TableDesc> {
        let (schema, name) = (self.catalog.schema_name(sequence.schema), &sequence.name);
        let query = format!(
            "SELECT pg_catalog.cairn_sequence_position('{0}'), 0::int8, pg_catalog.cairn_sequence_is_called('{0}') \
             FROM pg_catalog.pg_sequences WHERE schemaname = {1}::name AND sequencename = {2}::name",
            sequence.id,
            quote_literal(&schema),
            quote_literal(name)
        );
        let columns =
            [("last_value", TypeKind::Int8), ("log_cnt", TypeKind::Int8), ("is_called", TypeKind::Bool)];
        let column = |(attnum, (name, kind)): (i16, (&str, TypeKind))| ColumnDesc {
            name: name.to_owned(),
            ty: kind.into(),
            attnum,
            ..ColumnDesc::default()
        };
        Arc::new(TableDesc {
            columns: (1..).zip(columns).map(column).collect(),
            view: Some(ViewDesc { query, relations: Vec::new(), options: Vec::new(), is_empty: false }),
            ..sequence.clone()
        })
    }

    /// A relation of the catalog that can be read.
    pub(super) fn relation_named(&self, name: &ObjectName) -> Result<Found> {
        if name.schema.as_deref() == Some(RELATIONS_BY_OID)
            && let Ok(oid) = name.name.parse::<Oid>()
        {
            // Stored text.
            let view = crate::catalog::system::all_views().find(|view| view.oid == oid).map(Found::System);
            let relation = || self.catalog.relation(oid).filter(|found| found.has_rows() || found.is_view());
            let found = view.or_else(|| relation().map(Found::Table));
            return found.ok_or_else(|| self.no_relation(name));
        }
        if let Some(view) = self.catalog.system_view(name.schema.as_deref(), &name.name) {
            return Ok(Found::System(view));
        }
        let Some(table) = self.catalog.table(name.schema.as_deref(), &name.name) else {
            return Err(self.no_relation(name));
        };
        if !table.has_rows() && !table.is_view() {
            return Err(SqlError::unsupported("reading a sequence as a table").at(name.position));
        }
        Ok(Found::Table(table))
    }

    fn join(&mut self, left: Plan, left_scope: Scope, join: &JoinClause) -> Result<(Plan, Scope)> {
        let kind = match join.kind {
            JoinType::Inner | JoinType::Cross => JoinKind::Inner,
            JoinType::Left => JoinKind::Left,
            JoinType::Right => JoinKind::Right,
            JoinType::Full => JoinKind::Full,
        };
        let left_columns = left_scope.columns.len();
        let mut using: Option<Vec<Ident>> = None;
        let alias = match &join.condition {
            JoinCondition::Using(_, alias) => alias.as_ref(),
            _ => None,
        };
        let mut subqueries = Vec::new();
        let (mut plan, mut scope) = self.lateral(
            left,
            left_scope,
            |binder| match join.kind {
                JoinType::Left | JoinType::Full => {
                    binder.without_recursion("an outer join", |binder| binder.table_ref(&join.right))
                }
                _ => binder.table_ref(&join.right),
            },
            kind,
            |binder, scope| {
                let names = match &join.condition {
                    JoinCondition::None => return Ok(Vec::new()),
                    JoinCondition::On(condition) => {
                        binder.levels.push(Level::new(scope.clone(), Clause::Other("JOIN conditions")));
                        let bound = match kind {
                            JoinKind::Inner => binder.drawn_below(condition, "JOIN/ON"),
                            _ => binder.predicates(condition, "JOIN/ON"),
                        };
                        let level = binder.levels.pop().expect("it was pushed");
                        subqueries = level.applies;
                        return bound;
                    }
                    JoinCondition::Using(names, _) => names.clone(),
                    JoinCondition::Natural => {
                        let (l, r) = scope.columns.split_at(left_columns);
                        l.iter()
                            .filter(|c| !c.hidden && r.iter().any(|d| !d.hidden && d.name == c.name))
                            .map(|c| Ident { name: c.name.clone(), position: join.position })
                            .collect()
                    }
                };
                let mut on = Vec::new();
                binder.note(|notes| {
                    let names = names.iter().map(|name| name.name.clone()).collect();
                    notes.using.insert(join.position, names);
                });
                for name in &names {
                    let (l, r) = using_columns(scope, left_columns, name)?;
                    binder.note(|notes| [l, r].into_iter().for_each(|side| notes.use_column(side.source)));
                    for column in [l, r] {
                        binder.need_column(column.source, Rights::SELECT);
                    }
                    let (l, r) = (l.value.clone(), r.value.clone());
                    binder.common_type(&[(l.ty(), NOWHERE), (r.ty(), NOWHERE)], "JOIN/USING")?;
                    on.push(binder.operator(None, "=", vec![(l, NOWHERE), (r, NOWHERE)], name.position)?);
                }
                using = Some(names);
                Ok(on)
            },
        )?;
        if let Op::LateralJoin { kind: JoinKind::Right | JoinKind::Full, .. } = plan.op {
            return Err(SqlError::new(
                SqlState::INVALID_COLUMN_REFERENCE,
                "The combining JOIN type must be INNER or LEFT for a LATERAL reference.",
            )
            .at(join.position));
        }
        if !subqueries.is_empty() && kind != JoinKind::Inner {
            plan = self.attach_to_sides(plan, subqueries, join.position)?;
        } else if !subqueries.is_empty() {
            // The condition moves above the join, where subqueries can be attached.
            let (Op::Join { on, .. } | Op::LateralJoin { on, .. }) = &mut plan.op else {
                unreachable!("it is a join")
            };
            let mut predicates = std::mem::take(on);
            let schema = plan.schema.clone();
            let (attached, placed) = self.attach(plan, subqueries)?;
            predicates.iter_mut().for_each(|p| placed.place(p));
            let filtered = attached.filter(predicates);
            let exprs =
                schema.iter().enumerate().map(|(index, c)| Scalar::Column { index, ty: c.ty }).collect();
            plan = Plan { op: Op::Project { input: Box::new(filtered), exprs }, schema };
        }
        if let Some(names) = using {
            let merged = self.merge_columns(&mut scope, left_columns, &names, join.kind)?;
            if let Some(alias) = alias {
                let named = Scope { relations: vec![unnamed(alias, merged)], columns: Vec::new() };
                scope.join(named).map_err(|error| error.at(alias.position))?;
            }
        }
        Ok((plan, scope))
    }

    /// An outer join with the subqueries of its condition, each below the side that it reads.
    pub(super) fn attach_to_sides(
        &mut self,
        plan: Plan,
        subqueries: Vec<Applied>,
        position: usize,
    ) -> Result<Plan> {
        let Plan { mut op, schema } = plan;
        let (Op::Join { left, right, on, .. } | Op::LateralJoin { left, right, on, .. }) = &mut op else {
            unreachable!("it is a join")
        };
        let (width, other_width) = (left.schema.len(), right.schema.len());
        let (mut of_left, mut of_right) = (Vec::new(), Vec::new());
        for mut applied in subqueries {
            let (mut reads_left, mut reads_right) = (false, false);
            for scalar in applied.scalars_mut() {
                scalar.for_each_column(&mut |index| {
                    let is_known =
                        |side: &[Applied]| side.iter().any(|known| APPLIED + known.number == index);
                    reads_left |= index < width || is_known(&of_left);
                    reads_right |= (width..APPLIED).contains(&index) || is_known(&of_right);
                });
            }
            if reads_left && reads_right {
                let feature = "a subquery over both sides of an outer join";
                return Err(SqlError::unsupported(feature).at(position));
            }
            if reads_right {
                let shift = &mut |index: usize| if index < APPLIED { index - width } else { index };
                applied.scalars_mut().into_iter().for_each(|scalar| scalar.map_columns(shift));
                of_right.push(applied);
            } else {
                of_left.push(applied);
            }
        }
        let take = |side: &mut Plan| std::mem::replace(side, Plan::single_row());
        let (new_left, placed) = self.attach(take(left), of_left)?;
        let (new_right, other_placed) = self.attach(take(right), of_right)?;
        let begin = new_left.schema.len();
        let find = |placed: &Placed, index: usize| {
            placed.0.iter().find(|(number, _)| APPLIED + number == index).map(|(_, place)| *place)
        };
        let moved = |index: usize| match index {
            _ if index < width => index,
            _ if index < APPLIED => index - width + begin,
            _ => {
                let other = || find(&other_placed, index).map(|place| begin + place);
                find(&placed, index).or_else(other).expect("each is on one side")
            }
        };
        on.iter_mut().for_each(|predicate| predicate.map_columns(&mut |index| moved(index)));
        let both = new_left.schema.iter().chain(&new_right.schema).cloned().collect();
        (**left, **right) = (new_left, new_right);
        let places = (0..width).chain(begin..begin + other_width);
        let exprs = places.zip(&schema).map(|(index, c)| Scalar::Column { index, ty: c.ty }).collect();
        let input = Box::new(Plan { op, schema: both });
        Ok(Plan { op: Op::Project { input, exprs }, schema })
    }

    /// USING: each named pair becomes one column, which comes first. Returns those.
    fn merge_columns(
        &mut self,
        scope: &mut Scope,
        left: usize,
        names: &[Ident],
        kind: JoinType,
    ) -> Result<Vec<ScopeColumn>> {
        let mut merged = Vec::new();
        for name in names {
            let (l, r) = using_columns(scope, left, name)?;
            let (l, r) = (l.clone(), r.clone());
            let types = [(l.value.ty(), NOWHERE), (r.value.ty(), NOWHERE)];
            let ty = self.common_type(&types, "JOIN/USING")?;
            let l_value = self.coerce(l.value.clone(), ty, CastContext::Implicit, name.position)?;
            let r_value = self.coerce(r.value.clone(), ty, CastContext::Implicit, name.position)?;
            let (value, source) = match kind {
                JoinType::Right => (r_value, r.source),
                JoinType::Full => (Scalar::Coalesce { args: vec![l_value, r_value], ty }, (0, 0)),
                _ => (l_value, l.source),
            };
            merged.push(ScopeColumn {
                name: name.name.clone(),
                value,
                source,
                hidden: false,
                is_system: false,
            });
        }
        let named = |c: &ScopeColumn| names.iter().any(|n| n.name == c.name);
        let rest = scope.columns.drain(..).filter(|c| !named(c));
        let columns: Vec<ScopeColumn> = merged.iter().cloned().chain(rest).collect();
        scope.columns = columns;
        Ok(merged)
    }
}

/// Adds a [`ROW_MARKER`] to the nullable side of an outer join, for the relations that lack one.
/// Tables use `tableoid` instead. The optimizer removes the column if no whole-row value reads it.
fn with_row_marker(plan: Plan, scope: &mut Scope) -> Plan {
    let marks = |c: &ScopeColumn| c.hidden && (c.name == ROW_MARKER || c.name == TABLE_OID);
    let unmarked: Vec<&mut Relation> =
        scope.relations.iter_mut().filter(|relation| !relation.columns.iter().any(marks)).collect();
    if unmarked.is_empty() {
        return plan;
    }
    let (name, ty, source) = (ROW_MARKER.to_owned(), Type::new(TypeKind::Bool), (0, 0));
    let value = Scalar::Column { index: plan.schema.len(), ty };
    let marker = ScopeColumn { name: name.clone(), value, source, hidden: true, is_system: false };
    for relation in unmarked {
        relation.columns.push(marker.clone());
    }
    let mut schema = plan.schema.clone();
    let columns = schema.iter().enumerate().map(|(index, c)| Scalar::Column { index, ty: c.ty });
    let exprs = columns.chain([Scalar::Const { value: Datum::Bool(true), ty }]).collect();
    schema.push(OutputColumn { name, ty, source });
    Plan { op: Op::Project { input: Box::new(plan), exprs }, schema }
}

/// A relation that is no table, of columns that others have.
fn unnamed(alias: &Ident, mut columns: Vec<ScopeColumn>) -> Relation {
    // In PostgreSQL 15, an outer join makes a join alias a row of NULLs, never NULL itself.
    let (name, value) = (ROW_MARKER.to_owned(), Scalar::constant(Datum::Bool(true), TypeKind::Bool));
    columns.push(ScopeColumn { name, value, source: (0, 0), hidden: true, is_system: false });
    let Ident { name, position } = alias.clone();
    Relation { alias: name, schema: None, columns, table: None, row: None, position }
}

fn using_columns<'s>(
    scope: &'s Scope,
    left: usize,
    name: &Ident,
) -> Result<(&'s ScopeColumn, &'s ScopeColumn)> {
    let (l, r) = scope.columns.split_at(left);
    let find = |columns: &'s [ScopeColumn], side: &str| {
        let mut found = columns.iter().filter(|c| !c.hidden && c.name == name.name);
        let first = found.next().ok_or_else(|| {
            SqlError::new(
                SqlState::UNDEFINED_COLUMN,
                format!("column \"{}\" specified in USING clause does not exist in {side} table", name.name),
            )
        })?;
        if found.next().is_some() {
            return Err(SqlError::new(
                SqlState::AMBIGUOUS_COLUMN,
                format!("common column name \"{}\" appears more than once in {side} table", name.name),
            ));
        }
        Ok(first)
    };
    Ok((find(l, "left")?, find(r, "right")?))
}

/// Gives a relation's columns the names of an alias.
pub(super) fn rename(relation: &mut Relation, alias: &Alias, what: &str) -> Result<()> {
    let shown = relation.columns.iter().filter(|c| !c.hidden).count();
    if alias.columns.len() > shown {
        return Err(SqlError::new(
            SqlState::INVALID_COLUMN_REFERENCE,
            format!(
                "{what} \"{}\" has {shown} columns available but {} columns specified",
                alias.name.name,
                alias.columns.len()
            ),
        ));
    }
    relation.alias = alias.name.name.clone();
    let columns = relation.columns.iter_mut().filter(|c| !c.hidden);
    for (column, name) in columns.zip(&alias.columns) {
        column.name = name.name.clone();
    }
    Ok(())
}

/// A relation of the catalog that a name stands for.
pub(super) enum Found {
    System(&'static SystemView),
    Table(Arc<TableDesc>),
}

impl Found {
    fn id(&self) -> Oid {
        match self {
            Found::System(view) => view.oid,
            Found::Table(table) => table.id,
        }
    }
}

fn system_scan(view: &'static SystemView) -> (Plan, Relation) {
    let column = |(i, column): (usize, &(&str, TypeKind))| OutputColumn {
        name: column.0.to_owned(),
        ty: type_of_column(view, column),
        source: (view.oid, i as i16 + 1),
    };
    let schema: Vec<OutputColumn> = view.columns.iter().enumerate().map(column).collect();
    let mut relation = relation_of(view.name, &schema);
    // Their first columns are never NULL.
    relation.columns.push(table_oid(&relation.columns[0].value, view.oid));
    let columns = (0..view.columns.len()).collect();
    (Plan { op: Op::SystemScan { view, columns }, schema }, relation)
}

/// The type of a system view's column. In the standard's schema, what is YES or NO is a `varchar(3)`.
fn type_of_column(view: &SystemView, (name, kind): &(&str, TypeKind)) -> Type {
    const OTHERS: [&str; 4] = ["identity_cycle", "initially_deferred", "with_hierarchy", "cycle_option"];
    let is_short = name.starts_with("is_") && *name != "is_generated" || OTHERS.contains(name);
    let modifier = if view.schema == "information_schema" && is_short { 7 } else { -1 };
    Type { kind: *kind, modifier }
}

/// A scan of a table: all columns, then the encoded key, and `xmin`.
pub fn scan(table: &Arc<TableDesc>) -> (Plan, Relation) {
    let mut schema: Vec<OutputColumn> = table
        .columns
        .iter()
        .map(|c| OutputColumn { name: c.name.clone(), ty: c.ty, source: (table.id, c.attnum) })
        .collect();
    let mut relation = relation_of(&table.name, &schema);
    for (column, desc) in relation.columns.iter_mut().zip(&table.columns) {
        column.hidden = desc.hidden;
    }
    let key = Scalar::Column { index: table.columns.len(), ty: Type::new(TypeKind::Bytea) };
    relation.columns.push(table_oid(&key, table.id));
    relation.columns.extend(place(&key, table, 0));
    relation.columns.push(xmin(table.columns.len() + 1));
    relation.table = Some((table.clone(), table.columns.len()));
    relation.row = Some(table.row_type());
    schema.push(OutputColumn { name: String::new(), ty: Type::new(TypeKind::Bytea), source: (0, 0) });
    schema.push(column_of_xmin(table));
    let columns = (0..schema.len()).collect();
    (Plan { op: Op::Scan { table: table.clone(), columns }, schema }, relation)
}
