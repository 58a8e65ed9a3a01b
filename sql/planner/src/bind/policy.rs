//! Row-level security: applies policies to the rows that a statement reads and writes, and converts
//! policy conditions to and from their stored text.
//!
//! Rows that policies hide are filtered out directly above the table scan, below an
//! [`Op::Barrier`], so that no other expression in the statement can leak them. Written rows are
//! checked at execution time ([`PolicyCheck`]).

use std::cell::RefCell;
use std::sync::Arc;

use cairn_sql_catalog::cache::RELATIONS_BY_OID;
use cairn_sql_catalog::descriptor::policy::RlsStatus;
use cairn_sql_catalog::role::Roles;
use cairn_sql_catalog::{Catalog, ObjectHeader, PolicyDesc, TableDesc, ViewDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{Expr, ExprKind, PolicyCommand, QueryBody, SelectItem, TableRef};
use cairn_sql_parser::parse::parse_query;
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Datum, Oid, TypeKind};

use super::dml::target::ModifyTarget;
use super::expr::coerce::NO_POSITION;
use super::expr::subquery::inline_pending;
use super::query::from::{ResolvedRelation, table_scan};
use super::scope::{Clause, PendingColumn, QueryLevel, Relation, Scope};
use super::view::without_position;
use super::{Annotations, Binder, ColumnAnnotation};
use crate::plan::logical::{Op, Plan};
use crate::plan::print::{self, Layout};
use crate::plan::{OutputColumn, PlanSettings, PolicyCheck, PolicyEvent, RowSecurity};

/// The clause name for policy conditions in error messages.
const CLAUSE: Clause = Clause::Other("policy expressions");

/// Policy conditions of which at least one must hold: those of all permissive policies, or that of
/// one restrictive policy together with its name.
struct PolicyGroup<'p> {
    policy: Option<&'p str>,
    conditions: Vec<&'p ViewDesc>,
}

/// Returns the groups that must all hold for `role` to run `command` on a row. `is_new_row` selects
/// the WITH CHECK conditions, which apply to new rows; USING is the fallback.
fn policy_groups<'p>(
    catalog: &'p Catalog,
    role: Oid,
    table: &'p TableDesc,
    command: PolicyCommand,
    is_new_row: bool,
) -> Vec<PolicyGroup<'p>> {
    let requested = |policy: &'p PolicyDesc| {
        let check = policy.check.as_ref().filter(|_| is_new_row);
        check.or(policy.using.as_ref())
    };
    let (permissive, restrictive): (Vec<_>, Vec<_>) =
        catalog.policies_for(role, table, command).partition(|policy| policy.is_permissive);
    let permissive =
        PolicyGroup { policy: None, conditions: permissive.into_iter().filter_map(requested).collect() };
    let restrictive = restrictive.into_iter().filter_map(|policy| {
        Some(PolicyGroup { policy: Some(&policy.name), conditions: vec![requested(policy)?] })
    });
    std::iter::once(permissive).chain(restrictive).collect()
}

fn corrupt_policy() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "stored policy has no condition")
}

/// Combines conditions with AND.
fn and_all(mut conditions: Vec<Scalar>) -> Scalar {
    if conditions.len() == 1 { conditions.remove(0) } else { Scalar::And(conditions) }
}

/// Parses a policy's stored query. Returns its WHERE condition and the nesting depth of the text.
fn parse_policy_condition(stored: &ViewDesc) -> Result<(Expr, usize)> {
    let (query, depth) = parse_query(&stored.query)?;
    let QueryBody::Select(select) = query.body else { return Err(corrupt_policy()) };
    Ok((select.filter.ok_or_else(corrupt_policy)?, depth))
}

/// Returns true if the expressions may read columns. Subqueries are assumed to.
pub(super) fn reads_columns<'e>(exprs: impl IntoIterator<Item = &'e Expr>) -> bool {
    let mut stack: Vec<&Expr> = exprs.into_iter().collect();
    while let Some(expr) = stack.pop() {
        match &expr.kind {
            ExprKind::Column(_)
            | ExprKind::Wildcard(_)
            | ExprKind::Subquery(_)
            | ExprKind::Exists(_)
            | ExprKind::ArraySubquery(_)
            | ExprKind::InSubquery { .. }
            | ExprKind::QuantifiedSubquery { .. } => return true,
            _ => stack.extend(expr.children()),
        }
    }
    false
}

/// Like [`reads_columns`], for a RETURNING list.
pub(super) fn returns_columns(items: &[SelectItem]) -> bool {
    items.iter().any(|item| match item {
        SelectItem::Expr { expr, .. } => reads_columns([expr]),
        _ => true,
    })
}

impl<'a> Binder<'a> {
    /// Returns the roles that the statement was bound for, if the plan depends on policies.
    pub fn policy_roles(&self) -> Option<Roles> {
        self.catalog.full_catalog().filter(|_| self.depends_on_role).map(|catalog| catalog.roles.clone())
    }

    /// Returns true if row-level security applies to the role `role_id` for this table. Fails if it
    /// would but `row_security` is off. For `role_id`, see [`crate::plan::privileges`].
    pub(super) fn is_row_security_active(&mut self, role_id: Oid, table: &Arc<TableDesc>) -> Result<bool> {
        if !table.row_security || self.settings.row_security == RowSecurity::Ignored {
            return Ok(false);
        }
        // Record the dependency here: if the policies hide all rows, the plan does not mention the
        // table.
        if !self.views.iter().any(|known| known.id == table.id) {
            self.views.push(table.clone());
        }
        self.depends_on_role = true;
        let hold = self.full_catalog()?.rls_status(self.effective_role(role_id), table);
        if hold == RlsStatus::ForcedOnOwner && self.settings.is_applying && role_id == 0 {
            return Ok(false);
        }
        if hold == RlsStatus::Bypassed || self.settings.row_security == RowSecurity::Enforced {
            return Ok(hold != RlsStatus::Bypassed);
        }
        let message =
            format!("query would be affected by row-level security policy for table \"{}\"", table.name);
        let error = SqlError::new(SqlState::INSUFFICIENT_PRIVILEGE, message);
        Err(match hold {
            RlsStatus::ForcedOnOwner => error.hint(
                "To disable the policy for the table's owner, use ALTER TABLE NO FORCE ROW LEVEL SECURITY.",
            ),
            _ => error,
        })
    }

    fn effective_role(&self, role_id: Oid) -> Oid {
        if role_id == 0 { self.settings.role } else { role_id }
    }

    /// Filters the rows of a table by the policies for all of `commands`, behind a security
    /// barrier.
    pub(super) fn apply_row_security(
        &mut self,
        rows: Plan,
        relation: &Relation,
        table: &Arc<TableDesc>,
        role_id: Oid,
        commands: &[PolicyCommand],
    ) -> Result<Plan> {
        if !self.is_row_security_active(role_id, table)? {
            return Ok(rows);
        }
        let catalog = self.full_catalog()?;
        let mut predicates = Vec::new();
        let ((), pending) = self.in_policy_level(|binder| {
            for command in commands {
                for group in policy_groups(catalog, binder.effective_role(role_id), table, *command, false) {
                    predicates.extend(binder.bind_policy_group(&group, table, role_id, relation)?);
                }
            }
            Ok(())
        })?;
        let schema = rows.schema.clone();
        let (rows, attached) = self.attach_pending(rows, pending)?;
        predicates.iter_mut().for_each(|predicate| attached.resolve(predicate));
        let mut input = rows.filter(predicates);
        if input.schema.len() > schema.len() {
            let column = |(index, column): (usize, &OutputColumn)| Scalar::Column { index, ty: column.ty };
            let exprs = schema.iter().enumerate().map(column).collect();
            input = Plan { op: Op::Project { input: Box::new(input), exprs }, schema };
        }
        Ok(input.behind_barrier())
    }

    /// Registers policy checks for the rows that the statement writes to `target`. Each entry gives
    /// the time of the check, the command whose policies apply, and whether WITH CHECK is used
    /// instead of USING.
    pub(super) fn add_policy_checks(
        &mut self,
        target: &ModifyTarget,
        requested: &[(PolicyEvent, PolicyCommand, bool)],
    ) -> Result<()> {
        let (role_id, table) = (self.target_privilege_role(target), &target.table);
        if !self.is_row_security_active(role_id, table)? {
            return Ok(());
        }
        let catalog = self.full_catalog()?;
        let relation = self.target_relation(table, &table.name, 0);
        for (event, command, is_new_row) in requested {
            for group in policy_groups(catalog, self.effective_role(role_id), table, *command, *is_new_row) {
                let (conditions, pending) = self
                    .in_policy_level(|binder| binder.bind_policy_group(&group, table, role_id, &relation))?;
                let mut condition = and_all(conditions);
                let subqueries = inline_pending(pending, [&mut condition]);
                let policy = group.policy.map(str::to_owned);
                let (table, event) = (table.id, *event);
                self.policy_checks.push(PolicyCheck { table, event, policy, condition, subqueries });
            }
        }
        Ok(())
    }

    fn full_catalog(&self) -> Result<&'a Catalog> {
        let reader = self.catalog;
        reader.full_catalog().ok_or_else(|| {
            SqlError::new(SqlState::INTERNAL, "cannot apply row-level security: roles are not available")
        })
    }

    /// Runs `bind` in a new query level. Also returns the pending columns, which must be attached
    /// below the conditions.
    fn in_policy_level<T>(
        &mut self,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(T, Vec<PendingColumn>)> {
        self.levels.push(QueryLevel::new(Scope::default(), CLAUSE));
        let bound = bind(self);
        let level = self.levels.pop().expect("the level was pushed above");
        Ok((bound?, level.pending))
    }

    /// Binds a policy group as a list of conjuncts.
    fn bind_policy_group(
        &mut self,
        group: &PolicyGroup<'_>,
        table: &Arc<TableDesc>,
        role_id: Oid,
        relation: &Relation,
    ) -> Result<Vec<Scalar>> {
        let (mut any, mut mark) = (Vec::with_capacity(group.conditions.len()), None);
        for condition in &group.conditions {
            any.push(self.bind_policy_condition(condition, table, role_id, relation)?);
            mark.get_or_insert(self.pending_mark());
        }
        Ok(match any.len() {
            0 => vec![Scalar::constant(Datum::Bool(false), TypeKind::Bool)],
            1 => any.remove(0),
            _ => {
                let any = Scalar::Or(any.into_iter().map(and_all).collect());
                vec![self.make_conditional(mark.unwrap_or_default(), any)]
            }
        })
    }

    /// Binds a policy's condition at the current level, over the rows of its table. Its subqueries
    /// run with the privileges of `role_id`, the role that the policy applies to.
    fn bind_policy_condition(
        &mut self,
        stored: &ViewDesc,
        table: &Arc<TableDesc>,
        role_id: Oid,
        relation: &Relation,
    ) -> Result<Vec<Scalar>> {
        // Allow one level of recursion: the table may be read again as another role, for which the
        // expansion ends.
        if self.view_stack.iter().filter(|outer| outer.id == table.id).count() > 1 {
            let message = format!("infinite recursion detected in policy for relation \"{}\"", table.name);
            return Err(SqlError::new(SqlState(*b"42P17"), message));
        }
        let (condition, depth) = parse_policy_condition(stored)?;
        self.check_view_depth(depth)?;
        let policy = TableDesc {
            header: ObjectHeader {
                id: table.id,
                name: table.name.clone(),
                owner: role_id,
                ..ObjectHeader::default()
            },
            view: Some(stored.clone()),
            ..TableDesc::default()
        };
        let mut level = self.levels.pop();
        let bound = self.in_object_context(Arc::new(policy), depth, |binder| {
            let mut relation = relation.clone();
            binder.apply_stored_names(&mut relation, table.id);
            // Columns that a policy reads need no privileges.
            relation.columns.iter_mut().for_each(|column| column.source = (0, 0));
            let own = level.take().expect("the caller pushed a level");
            binder.levels.push(QueryLevel { scope: Scope::of(relation), ..own });
            let bound = binder.bind_conjuncts(&condition, "POLICY");
            level = binder.levels.pop();
            bound
        });
        self.levels.extend(level);
        bound
    }

    /// Converts a policy condition to its stored form. Also returns the versions of the relations
    /// that it uses.
    pub fn bind_new_policy(
        &self,
        table: &Arc<TableDesc>,
        condition: &Expr,
    ) -> Result<(ViewDesc, Vec<(Oid, u64)>)> {
        self.bind_table_expressions(table)?;
        // PostgreSQL reports no position for these errors.
        let notes =
            self.analyze_policy_condition(table, condition, NO_POSITION, None).map_err(without_position)?;
        let text = print::stored_expression(condition, &notes, &|column| quote_identifier(&column.name));
        let query = format!("SELECT FROM {RELATIONS_BY_OID}.\"{}\" WHERE {text}", table.id);
        let stored = ViewDesc { query, relations: notes.used, ..ViewDesc::default() };
        // Check that the stored text can be bound again.
        let (_, relation) = table_scan(table);
        let mut binder = Binder::new(self.catalog, self.settings, &[]);
        match binder.in_policy_level(|binder| binder.bind_policy_condition(&stored, table, 0, &relation)) {
            Ok(_) => Ok((stored, notes.versions.into_iter().collect())),
            Err(error) if error.state() == SqlState::STATEMENT_TOO_COMPLEX => Err(error),
            Err(error) => {
                tracing::debug!(%error, query = stored.query, "rejected policy condition: its stored text failed to bind");
                Err(SqlError::unsupported("this expression in a policy"))
            }
        }
    }

    /// Binds a condition over a table's rows and returns its annotations. `stored` is set if the
    /// text comes from the catalog.
    fn analyze_policy_condition(
        &self,
        table: &Arc<TableDesc>,
        condition: &Expr,
        position: usize,
        stored: Option<&ViewDesc>,
    ) -> Result<Annotations> {
        let (_, mut relation) = table_scan(table);
        relation.position = position;
        // The variables of an enclosing routine are not visible.
        let settings = PlanSettings { variables: None, ..self.settings.clone() };
        let mut binder = Binder::new(self.catalog, &settings, &[]);
        binder.is_stored = stored.is_some();
        binder.annotations = Some(RefCell::default());
        binder.record_dependency(&ResolvedRelation::Table(table.clone()), &relation);
        if let Some(stored) = stored {
            let view = Some(stored.clone());
            binder.view_stack.push(Arc::new(TableDesc {
                header: ObjectHeader { id: table.id, ..ObjectHeader::default() },
                view,
                ..TableDesc::default()
            }));
            binder.apply_stored_names(&mut relation, table.id);
        }
        binder.annotate_relation(&relation, Some(table.id));
        binder.levels.push(QueryLevel::new(Scope::of(relation), CLAUSE));
        binder.bind_condition(condition, "POLICY")?;
        if let Some((index, position)) = binder.param_positions.first() {
            let message = format!("there is no parameter ${}", index + 1);
            return Err(SqlError::new(SqlState::UNDEFINED_PARAMETER, message).at(*position));
        }
        Ok(binder.annotations.take().expect("annotations were enabled above").into_inner())
    }

    /// Formats a policy's condition for display.
    pub fn deparse_policy(&self, table: &Arc<TableDesc>, stored: &ViewDesc) -> Result<String> {
        let (query, _) = parse_query(&stored.query)?;
        let QueryBody::Select(select) = &query.body else { return Err(corrupt_policy()) };
        let [TableRef::Table { name, .. }] = select.from.as_slice() else { return Err(corrupt_policy()) };
        let condition = select.filter.as_ref().ok_or_else(corrupt_policy)?;
        let notes = self.analyze_policy_condition(table, condition, name.position, Some(stored))?;
        let own_name = |known: &ColumnAnnotation| {
            let mut columns = stored.relation(table.id).into_iter().flat_map(|relation| &relation.columns);
            let column = columns.find(|column| column.name == known.name);
            let place = column.and_then(|column| table.position_of(column.attnum));
            quote_identifier(place.map_or(&known.name, |place| &table.columns[place].name))
        };
        let layout = Layout::default();
        Ok(print::display_condition(select, &notes, &own_name, self.catalog, &self.settings.text, layout))
    }
}
