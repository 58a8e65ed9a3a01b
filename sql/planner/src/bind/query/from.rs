//! Binds the FROM clause: tables, views, CTE references, subqueries, table functions and joins.
//!
//! Each item yields a plan and a [`Scope`] that maps names to the columns of the plan's row. The
//! right side of a join is bound while the left side is an enclosing query level. If it references
//! that level (LATERAL), the join becomes a `LateralJoin`.

use std::sync::Arc;

use cairn_sql_catalog::cache::RELATIONS_BY_OID;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::system::{SystemView, descriptor};
use cairn_sql_catalog::{ColumnDesc, DescriptorKind, TableDesc, ViewDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{TABLESAMPLE, quote_literal};
use cairn_sql_parser::ast::{
    Alias, CallForm, CastContext, Expr, Ident, JoinClause, JoinCondition, JoinType, ObjectName,
    PolicyCommand, TableRef,
};
use cairn_sql_types::collation::{self, Derivation};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Oid, Type, TypeKind};

use super::locking::locking_applies_to;
use crate::bind::dml::rule::OLD_NEW_RELATION;
use crate::bind::expr::coerce::NO_POSITION;
use crate::bind::expr::system_column::{TABLE_OID, ctid_column, table_oid, xmin, xmin_output_column};
use crate::bind::expr::whole_row::json_record_function;
use crate::bind::scope::{
    Clause, PENDING_BASE, PendingColumn, QueryLevel, Relation, Scope, ScopeColumn, relation_of,
};
use crate::bind::{AttachedColumns, Binder};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan, ROW_MARKER};
use crate::plan::physical::JoinKind;

impl Binder<'_> {
    /// Binds a FROM list as the cross join of its items.
    pub(crate) fn bind_from(&mut self, items: &[TableRef]) -> Result<(Plan, Scope)> {
        let outer = std::mem::replace(&mut self.from_start, self.levels.len());
        let bound = self.cross_join(items);
        self.from_start = outer;
        bound
    }

    fn cross_join(&mut self, items: &[TableRef]) -> Result<(Plan, Scope)> {
        let mut items = items.iter();
        let Some(first) = items.next() else { return Ok((Plan::single_row(), Scope::default())) };
        let (mut plan, mut scope) = self.bind_table_ref(first)?;
        for item in items {
            (plan, scope) = self.join_with(
                plan,
                scope,
                |binder| binder.bind_table_ref(item),
                JoinKind::Inner,
                |_, _| Ok(Vec::new()),
            )?;
        }
        Ok((plan, scope))
    }

    /// Joins `left` with the item that `right` binds, which may reference `left` if it is LATERAL.
    /// `on` binds the join condition over the combined scope.
    fn join_with(
        &mut self,
        mut left: Plan,
        left_scope: Scope,
        right: impl FnOnce(&mut Self) -> Result<(Plan, Scope)>,
        kind: JoinKind,
        on: impl FnOnce(&mut Self, &Scope) -> Result<Vec<Scalar>>,
    ) -> Result<(Plan, Scope)> {
        let mut level = QueryLevel::new(left_scope, Clause::Other("FROM"));
        level.visible = false;
        level.from_start = Some(self.from_start);
        self.levels.push(level);
        let bound = right(self);
        let level = self.levels.pop().expect("the level was pushed above");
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

    fn bind_table_ref(&mut self, item: &TableRef) -> Result<(Plan, Scope)> {
        let position = match item {
            TableRef::Table { name, .. } => name.position,
            TableRef::Subquery { position, .. } => *position,
            TableRef::Functions { calls, .. } => calls[0].name.position,
            TableRef::Sampled { .. } | TableRef::AliasedJoin { .. } | TableRef::Joined { .. } => 0,
        };
        self.count_operator(position)?;
        if let TableRef::Table { name, .. } = item
            && name.name == OLD_NEW_RELATION
            && let Some(rows) = self.old_new_rows()
        {
            return Ok(rows);
        }
        match item {
            TableRef::Table { name, alias } => {
                let ref_name = alias.as_ref().map_or(&name.name, |alias| &alias.name.name);
                let (plan, mut relation, id) = self.bind_named_relation(name, ref_name)?;
                if let Some(alias) = alias {
                    relation.schema = None;
                    apply_alias(&mut relation, alias, "table")?;
                }
                relation.position = position;
                self.annotate_relation(&relation, id);
                Ok((plan, Scope::of(relation)))
            }
            TableRef::Subquery { query, alias, lateral, position } => {
                let plan = self.with_lateral(*lateral, |binder| binder.bind_query(query))?;
                let mut relation = relation_of(&alias.name.name, &plan.schema);
                apply_alias(&mut relation, alias, "table")?;
                relation.position = *position;
                self.annotate_relation(&relation, None);
                Ok((plan, Scope::of(relation)))
            }
            TableRef::Functions { calls, ordinality, alias, column_types } => {
                if let ([call], false, []) = (calls.as_slice(), *ordinality, column_types.as_slice())
                    && let Some(syntax) = &call.syntax
                    && let CallForm::JsonTable { root, raises_errors } = &syntax.form
                {
                    return self.with_lateral(true, |binder| {
                        binder.bind_json_table(call, syntax, root, *raises_errors, alias.as_ref())
                    });
                }
                if let [call] = calls.as_slice()
                    && json_record_function(&call.name.name).is_some()
                {
                    let alias = alias.as_ref();
                    return self.with_lateral(true, |binder| {
                        binder.bind_json_record_function(call, *ordinality, alias, column_types)
                    });
                }
                // Functions in FROM are implicitly LATERAL.
                self.with_lateral(true, |binder| {
                    binder.bind_from_functions(calls, *ordinality, alias.as_ref(), column_types)
                })
            }
            TableRef::Sampled { table, method, args, seed } => {
                self.bind_tablesample(table, method, args, seed.as_ref())
            }
            TableRef::AliasedJoin { table, alias } => {
                let (plan, mut scope) = self.bind_table_ref(table)?;
                scope.columns.retain(|column| !column.hidden);
                let mut relation = join_alias_relation(&alias.name, scope.columns);
                apply_alias(&mut relation, alias, "join expression")?;
                self.annotate_relation(&relation, None);
                Ok((plan, Scope::of(relation)))
            }
            TableRef::Joined { first, joins } => {
                // A recursive CTE must not reference itself on the nullable side of an outer join.
                let nulls_left_side =
                    |join: &JoinClause| matches!(join.kind, JoinType::Right | JoinType::Full);
                let (mut plan, mut scope) = if joins.iter().any(nulls_left_side) {
                    self.without_recursion("an outer join", |binder| binder.bind_table_ref(first))?
                } else {
                    self.bind_table_ref(first)?
                };
                for join in joins {
                    (plan, scope) = self.bind_join(plan, scope, join)?;
                }
                Ok((plan, scope))
            }
        }
    }

    /// Runs `bind` with the preceding FROM items visible if `lateral` is true, and hidden
    /// otherwise.
    fn with_lateral<T>(&mut self, lateral: bool, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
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

    /// Binds TABLESAMPLE. PostgreSQL's SYSTEM method samples whole pages for speed; here it behaves
    /// like BERNOULLI.
    fn bind_tablesample(
        &mut self,
        table: &TableRef,
        method: &ObjectName,
        args: &[Expr],
        seed: Option<&Expr>,
    ) -> Result<(Plan, Scope)> {
        let (plan, scope) = self.bind_table_ref(table)?;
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
        let value = self.bind_standalone_expr(percentage, "TABLESAMPLE")?;
        let value =
            self.coerce_clause_argument(value, TypeKind::Float4, "TABLESAMPLE", percentage.position)?;
        let seed = match seed {
            Some(seed) => {
                let value = self.bind_standalone_expr(seed, "REPEATABLE")?;
                self.coerce_clause_argument(value, TypeKind::Float8, "REPEATABLE", seed.position)?
            }
            None => self.call_by_name("random", Vec::new(), method.position)?,
        };
        let key = Scalar::Column { index: key, ty: Type::new(TypeKind::Bytea) };
        let is_chosen = self.build_call(
            &TABLESAMPLE,
            vec![key, value, seed],
            Type::new(TypeKind::Bool),
            method.position,
        )?;
        Ok((plan.filter(vec![is_chosen]), scope))
    }

    /// Binds a relation name in FROM: a CTE, transition table, view or table. Also returns the OID
    /// if it is a catalog relation. `ref_name` is the alias, or the name if there is none.
    fn bind_named_relation(
        &mut self,
        name: &ObjectName,
        ref_name: &str,
    ) -> Result<(Plan, Relation, Option<Oid>)> {
        if name.schema.is_none() {
            let place = self.recursion_forbidden_in;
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
        let sequence = sequence.filter(|found| found.kind == DescriptorKind::Sequence);
        let found = match sequence {
            Some(sequence) => ResolvedRelation::Table(sequence),
            None => self.lookup_relation(name)?,
        };
        let (plan, mut relation) = match &found {
            ResolvedRelation::System(view) => {
                match self.locking.iter().find(|clause| locking_applies_to(clause, ref_name)) {
                    // System tables are generated for each reader, so a row lock would not prevent
                    // changes to the underlying state. The same is true of PostgreSQL's session and
                    // lock views.
                    Some(clause) if view.is_table() => {
                        let what = format!("{} of {}", clause.keywords, view.name);
                        return Err(SqlError::unsupported(what).at(clause.position));
                    }
                    _ => system_scan(view),
                }
            }
            ResolvedRelation::Table(table) if table.kind == DescriptorKind::Sequence => {
                let plan = self.expand_view(&self.sequence_as_view(table), ref_name, name.position)?;
                let relation = relation_of(&table.name, &plan.schema);
                (plan, relation)
            }
            ResolvedRelation::Table(table) if table.is_view() => {
                let plan = self.expand_view(table, ref_name, name.position)?;
                let relation = relation_of(&table.name, &plan.schema);
                (plan, relation)
            }
            ResolvedRelation::Table(table) => {
                if table.view.as_ref().is_some_and(|view| view.is_unpopulated) {
                    self.unpopulated.get_or_insert_with(|| table.name.clone());
                }
                self.bind_table_expressions(table)?;
                let tree = if name.only { None } else { self.use_inheritance_tree(table)? };
                let (plan, relation) =
                    tree.map_or_else(|| table_scan(table), |tree| self.scan_inheritance_tree(&tree));
                // Locking rows also requires them to pass the UPDATE policies.
                let is_locked = self.locking.iter().any(|clause| locking_applies_to(clause, ref_name));
                let commands = [PolicyCommand::Select, PolicyCommand::Update];
                let commands = if is_locked { &commands[..] } else { &commands[..1] };
                let role = self.privilege_role();
                (self.apply_row_security(plan, &relation, table, role, commands)?, relation)
            }
        };
        relation.schema = match &found {
            ResolvedRelation::System(view) => Some(view.schema.to_owned()),
            ResolvedRelation::Table(table) => Some(self.catalog.schema_name(table.schema)),
        };
        relation.row = match &found {
            ResolvedRelation::Table(table) if table.kind != DescriptorKind::Sequence => {
                Some(table.row_type())
            }
            ResolvedRelation::Table(_) => None,
            ResolvedRelation::System(view) => descriptor(view.oid).map(TableDesc::row_type),
        };
        let id = found.id();
        self.require_privileges(id, Privileges::SELECT);
        if let ResolvedRelation::Table(table) = &found {
            self.require_schema_usage(name, table.schema)?;
        }
        self.record_dependency(&found, &relation);
        self.apply_stored_names(&mut relation, id);
        Ok((plan, relation, Some(id)))
    }

    /// Builds a view descriptor that returns a sequence's state, for `SELECT ... FROM sequence`.
    fn sequence_as_view(&self, sequence: &TableDesc) -> Arc<TableDesc> {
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
            view: Some(ViewDesc { query, relations: Vec::new(), options: Vec::new(), is_unpopulated: false }),
            ..sequence.clone()
        })
    }

    /// Looks up a table, view or system view that can be read.
    pub(crate) fn lookup_relation(&self, name: &ObjectName) -> Result<ResolvedRelation> {
        if name.schema.as_deref() == Some(RELATIONS_BY_OID)
            && let Ok(oid) = name.name.parse::<Oid>()
        {
            // Stored text refers to relations by OID.
            let view = cairn_sql_catalog::system::all_views()
                .find(|view| view.oid == oid)
                .map(ResolvedRelation::System);
            let relation = || self.catalog.relation(oid).filter(|found| found.has_rows() || found.is_view());
            let found = view.or_else(|| relation().map(ResolvedRelation::Table));
            return found.ok_or_else(|| self.undefined_relation(name));
        }
        if let Some(view) = self.catalog.system_view(name.schema.as_deref(), &name.name) {
            return Ok(ResolvedRelation::System(view));
        }
        let Some(table) = self.catalog.table(name.schema.as_deref(), &name.name) else {
            return Err(self.undefined_relation(name));
        };
        if !table.has_rows() && !table.is_view() {
            return Err(SqlError::unsupported("reading a sequence as a table").at(name.position));
        }
        Ok(ResolvedRelation::Table(table))
    }

    fn bind_join(&mut self, left: Plan, left_scope: Scope, join: &JoinClause) -> Result<(Plan, Scope)> {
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
        let (mut plan, mut scope) = self.join_with(
            left,
            left_scope,
            |binder| match join.kind {
                JoinType::Left | JoinType::Full => {
                    binder.without_recursion("an outer join", |binder| binder.bind_table_ref(&join.right))
                }
                _ => binder.bind_table_ref(&join.right),
            },
            kind,
            |binder, scope| {
                let names = match &join.condition {
                    JoinCondition::None => return Ok(Vec::new()),
                    JoinCondition::On(condition) => {
                        binder.levels.push(QueryLevel::new(scope.clone(), Clause::Other("JOIN conditions")));
                        let bound = match kind {
                            JoinKind::Inner => binder.bind_filter_conjuncts(condition, "JOIN/ON"),
                            _ => binder.bind_conjuncts(condition, "JOIN/ON"),
                        };
                        let level = binder.levels.pop().expect("the level was pushed above");
                        subqueries = level.pending;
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
                binder.annotate(|notes| {
                    let names = names.iter().map(|name| name.name.clone()).collect();
                    notes.using.insert(join.position, names);
                });
                for name in &names {
                    let (l, r) = using_columns(scope, left_columns, name)?;
                    binder
                        .annotate(|notes| [l, r].into_iter().for_each(|side| notes.use_column(side.source)));
                    for column in [l, r] {
                        binder.require_column_privileges(column.source, Privileges::SELECT);
                    }
                    let (l, r) = (l.value.clone(), r.value.clone());
                    binder.common_type(&[(l.ty(), NO_POSITION), (r.ty(), NO_POSITION)], "JOIN/USING")?;
                    on.push(binder.bind_operator(
                        None,
                        "=",
                        vec![(l, NO_POSITION), (r, NO_POSITION)],
                        name.position,
                    )?);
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
                unreachable!("expected a join")
            };
            let mut predicates = std::mem::take(on);
            let schema = plan.schema.clone();
            let (attached, placed) = self.attach_pending(plan, subqueries)?;
            predicates.iter_mut().for_each(|p| placed.resolve(p));
            let filtered = attached.filter(predicates);
            let exprs =
                schema.iter().enumerate().map(|(index, c)| Scalar::Column { index, ty: c.ty }).collect();
            plan = Plan { op: Op::Project { input: Box::new(filtered), exprs }, schema };
        }
        if let Some(names) = using {
            let merged = self.merge_using_columns(&mut scope, left_columns, &names, join.kind)?;
            if let Some(alias) = alias {
                let named =
                    Scope { relations: vec![join_alias_relation(alias, merged)], columns: Vec::new() };
                scope.join(named).map_err(|error| error.at(alias.position))?;
            }
        }
        Ok((plan, scope))
    }

    /// Attaches the subqueries of an outer join's condition, each to the input whose columns it
    /// reads. Fails if a subquery reads both inputs.
    pub(crate) fn attach_to_sides(
        &mut self,
        plan: Plan,
        subqueries: Vec<PendingColumn>,
        position: usize,
    ) -> Result<Plan> {
        let Plan { mut op, schema } = plan;
        let (Op::Join { left, right, on, .. } | Op::LateralJoin { left, right, on, .. }) = &mut op else {
            unreachable!("expected a join")
        };
        let (width, other_width) = (left.schema.len(), right.schema.len());
        let (mut left_subqueries, mut right_subqueries) = (Vec::new(), Vec::new());
        for mut applied in subqueries {
            let (mut reads_left, mut reads_right) = (false, false);
            for scalar in applied.scalars_mut() {
                scalar.for_each_column(&mut |index| {
                    let is_known = |side: &[PendingColumn]| {
                        side.iter().any(|known| PENDING_BASE + known.number == index)
                    };
                    reads_left |= index < width || is_known(&left_subqueries);
                    reads_right |= (width..PENDING_BASE).contains(&index) || is_known(&right_subqueries);
                });
            }
            if reads_left && reads_right {
                let feature = "a subquery that references both sides of an outer join";
                return Err(SqlError::unsupported(feature).at(position));
            }
            if reads_right {
                let shift = &mut |index: usize| if index < PENDING_BASE { index - width } else { index };
                applied.scalars_mut().into_iter().for_each(|scalar| scalar.map_columns(shift));
                right_subqueries.push(applied);
            } else {
                left_subqueries.push(applied);
            }
        }
        let take = |side: &mut Plan| std::mem::replace(side, Plan::single_row());
        let (new_left, placed) = self.attach_pending(take(left), left_subqueries)?;
        let (new_right, right_attached) = self.attach_pending(take(right), right_subqueries)?;
        let right_start = new_left.schema.len();
        let find = |placed: &AttachedColumns, index: usize| {
            placed.0.iter().find(|(number, _)| PENDING_BASE + number == index).map(|(_, place)| *place)
        };
        let moved = |index: usize| match index {
            _ if index < width => index,
            _ if index < PENDING_BASE => index - width + right_start,
            _ => {
                let other = || find(&right_attached, index).map(|place| right_start + place);
                find(&placed, index).or_else(other).expect("every subquery was attached to one input")
            }
        };
        on.iter_mut().for_each(|predicate| predicate.map_columns(&mut |index| moved(index)));
        let both = new_left.schema.iter().chain(&new_right.schema).cloned().collect();
        (**left, **right) = (new_left, new_right);
        let indexes = (0..width).chain(right_start..right_start + other_width);
        let exprs = indexes.zip(&schema).map(|(index, c)| Scalar::Column { index, ty: c.ty }).collect();
        let input = Box::new(Plan { op, schema: both });
        Ok(Plan { op: Op::Project { input, exprs }, schema })
    }

    /// Merges each pair of USING columns into one column at the front of the scope. Returns the
    /// merged columns.
    fn merge_using_columns(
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
            let types = [(l.value.ty(), NO_POSITION), (r.value.ty(), NO_POSITION)];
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

/// Builds the scope entry for a join alias, over columns that belong to the joined relations.
fn join_alias_relation(alias: &Ident, mut columns: Vec<ScopeColumn>) -> Relation {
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

/// Applies a table alias and its column aliases. `what` names the kind of relation in the error
/// message.
pub(crate) fn apply_alias(relation: &mut Relation, alias: &Alias, what: &str) -> Result<()> {
    let visible_count = relation.columns.iter().filter(|c| !c.hidden).count();
    if alias.columns.len() > visible_count {
        return Err(SqlError::new(
            SqlState::INVALID_COLUMN_REFERENCE,
            format!(
                "{what} \"{}\" has {visible_count} columns available but {} columns specified",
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

/// The catalog relation that a name resolved to.
pub(crate) enum ResolvedRelation {
    System(&'static SystemView),
    Table(Arc<TableDesc>),
}

impl ResolvedRelation {
    fn id(&self) -> Oid {
        match self {
            ResolvedRelation::System(view) => view.oid,
            ResolvedRelation::Table(table) => table.id,
        }
    }
}

fn system_scan(view: &'static SystemView) -> (Plan, Relation) {
    let column = |(i, column): (usize, &(&str, TypeKind))| OutputColumn {
        name: column.0.to_owned(),
        ty: system_column_type(view, column),
        source: (view.oid, i as i16 + 1),
    };
    let schema: Vec<OutputColumn> = view.columns.iter().enumerate().map(column).collect();
    let mut relation = relation_of(view.name, &schema);
    // The first column of a system view is never NULL, so it shows whether the row is
    // NULL-extended.
    relation.columns.push(table_oid(&relation.columns[0].value, view.oid));
    let columns = (0..view.columns.len()).collect();
    (Plan { op: Op::SystemScan { view, columns }, schema }, relation)
}

/// Returns the type of a system view's column. YES/NO columns of `information_schema` are
/// `varchar(3)`.
fn system_column_type(view: &SystemView, (name, kind): &(&str, TypeKind)) -> Type {
    const OTHER_YES_NO_COLUMNS: [&str; 4] =
        ["identity_cycle", "initially_deferred", "with_hierarchy", "cycle_option"];
    let is_yes_no = name.starts_with("is_") && *name != "is_generated" || OTHER_YES_NO_COLUMNS.contains(name);
    let modifier = if view.schema == "information_schema" && is_yes_no { 7 } else { -1 };
    // In PostgreSQL, catalogs have the collation "C", but most text in the views over them does
    // not.
    const FIRST_VIEW_OID: u32 = 12_000;
    let is_bytewise = view.oid < FIRST_VIEW_OID || view.schema == "information_schema";
    let derivation = if is_bytewise { Derivation::implicit(collation::C) } else { Derivation::OF_TYPE };
    Type::with_modifier(*kind, modifier).with_collation(derivation)
}

/// Builds a table scan that returns all columns, then the encoded key, then `xmin`.
pub fn table_scan(table: &Arc<TableDesc>) -> (Plan, Relation) {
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
    relation.columns.extend(ctid_column(&key, table, 0));
    relation.columns.push(xmin(table, table.columns.len() + 1));
    relation.table = Some((table.clone(), table.columns.len()));
    relation.row = Some(table.row_type());
    schema.push(OutputColumn { name: String::new(), ty: Type::new(TypeKind::Bytea), source: (0, 0) });
    schema.push(xmin_output_column(table));
    let columns = (0..schema.len()).collect();
    (Plan { op: Op::Scan { table: table.clone(), columns }, schema }, relation)
}
