//! Policies on rows: what a statement sees and writes of tables with row security, and the way of their conditions to the
//! catalog and back.
//!
//! Rows that policies hide are left out right above the scan of their table, below a [`Op::Barrier`]: nothing else that the
//! statement asks of rows may tell of them. Rows that it writes are held against policies when that happens ([`PolicyCheck`]).

use std::cell::RefCell;
use std::sync::Arc;

use super::coerce::NOWHERE;
use super::from::{Found, scan};
use super::scope::{Applied, Clause, Level, Relation, Scope};
use super::subquery::run_within;
use super::target::Target;
use super::view::unplaced;
use super::{Binder, NotedColumn, Notes};
use crate::ast::{Expr, ExprKind, PolicyCommand, QueryBody, SelectItem, TableRef};
use crate::catalog::cache::RELATIONS_BY_OID;
use crate::catalog::policy::Hold;
use crate::catalog::{Catalog, PolicyDesc, TableDesc, ViewDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::parse::parse_query;
use crate::plan::logical::{Op, Plan};
use crate::plan::print::{self, Layout};
use crate::plan::{Moment, OutputColumn, PlanSettings, PolicyCheck, RowSecurity};
use crate::role::Roles;
use crate::types::keyword::quote_identifier;
use crate::types::{Datum, Oid, TypeKind};

/// What errors call the place of a policy's condition.
const CLAUSE: Clause = Clause::Other("policy expressions");

/// Conditions of policies one of which must hold: those of all permissive ones, or that of one restrictive one, with its name.
struct Group<'p> {
    policy: Option<&'p str>,
    conditions: Vec<&'p ViewDesc>,
}

/// What the policies of a table ask of a role that does something to a row: that all groups hold. `is_written`: to one that
/// comes.
fn groups<'p>(
    catalog: &'p Catalog,
    role: Oid,
    table: &'p TableDesc,
    command: PolicyCommand,
    is_written: bool,
) -> Vec<Group<'p>> {
    let asked = |policy: &'p PolicyDesc| {
        let check = policy.check.as_ref().filter(|_| is_written);
        check.or(policy.using.as_ref())
    };
    let (permissive, restrictive): (Vec<_>, Vec<_>) =
        catalog.policies_for(role, table, command).partition(|policy| policy.is_permissive);
    let permissive = Group { policy: None, conditions: permissive.into_iter().filter_map(asked).collect() };
    let restrictive = restrictive
        .into_iter()
        .filter_map(|policy| Some(Group { policy: Some(&policy.name), conditions: vec![asked(policy)?] }));
    std::iter::once(permissive).chain(restrictive).collect()
}

fn corrupt() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "a policy has no condition")
}

/// One expression for conditions that must all hold.
fn all(mut conditions: Vec<Scalar>) -> Scalar {
    if conditions.len() == 1 { conditions.remove(0) } else { Scalar::And(conditions) }
}

/// The condition in the query of a policy, and how deep the query's text is nested.
fn condition_of(stored: &ViewDesc) -> Result<(Expr, usize)> {
    let (query, depth) = parse_query(&stored.query)?;
    let QueryBody::Select(select) = query.body else { return Err(corrupt()) };
    Ok((select.filter.ok_or_else(corrupt)?, depth))
}

/// Whether expressions may read columns.
pub(super) fn reads_columns<'e>(exprs: impl IntoIterator<Item = &'e Expr>) -> bool {
    let mut open: Vec<&Expr> = exprs.into_iter().collect();
    while let Some(expr) = open.pop() {
        match &expr.kind {
            ExprKind::Column(_)
            | ExprKind::Wildcard(_)
            | ExprKind::Subquery(_)
            | ExprKind::Exists(_)
            | ExprKind::ArraySubquery(_)
            | ExprKind::InSubquery { .. }
            | ExprKind::QuantifiedSubquery { .. } => return true,
            _ => open.extend(expr.children()),
        }
    }
    false
}

/// The same of a select list.
pub(super) fn returns_columns(items: &[SelectItem]) -> bool {
    items.iter().any(|item| match item {
        SelectItem::Expr { expr, .. } => reads_columns([expr]),
        _ => true,
    })
}

impl<'a> Binder<'a> {
    /// The roles as which the statement was bound, where it depends on policies.
    pub fn heeded_roles(&self) -> Option<Roles> {
        self.catalog.whole().filter(|_| self.heeds_roles).map(|catalog| catalog.roles.clone())
    }

    /// Whether policies hold back rows of a table from who does something with them; `by`: see [`crate::plan::needs`].
    pub(super) fn is_held(&mut self, by: Oid, table: &Arc<TableDesc>) -> Result<bool> {
        if !table.row_security || self.settings.row_security == RowSecurity::Ignored {
            return Ok(false);
        }
        // Where they leave nothing to be read, the plan would not name the table.
        if !self.views.iter().any(|known| known.id == table.id) {
            self.views.push(table.clone());
        }
        self.heeds_roles = true;
        let hold = self.all_of_catalog()?.hold_of_policies(self.role(by), table);
        if hold == Hold::Free || self.settings.row_security == RowSecurity::Hides {
            return Ok(hold != Hold::Free);
        }
        let message =
            format!("query would be affected by row-level security policy for table \"{}\"", table.name);
        let error = SqlError::new(SqlState::INSUFFICIENT_PRIVILEGE, message);
        Err(match hold {
            Hold::HeldAsOwner => error.hint(
                "To disable the policy for the table's owner, use ALTER TABLE NO FORCE ROW LEVEL SECURITY.",
            ),
            _ => error,
        })
    }

    fn role(&self, by: Oid) -> Oid {
        if by == 0 { self.settings.role } else { by }
    }

    /// The rows of a table that policies for all of some commands let through.
    pub(super) fn secured(
        &mut self,
        rows: Plan,
        relation: &Relation,
        table: &Arc<TableDesc>,
        by: Oid,
        commands: &[PolicyCommand],
    ) -> Result<Plan> {
        if !self.is_held(by, table)? {
            return Ok(rows);
        }
        let catalog = self.all_of_catalog()?;
        let mut predicates = Vec::new();
        let ((), applies) = self.beside(|binder| {
            for command in commands {
                for group in groups(catalog, binder.role(by), table, *command, false) {
                    predicates.extend(binder.group(&group, table, by, relation)?);
                }
            }
            Ok(())
        })?;
        let schema = rows.schema.clone();
        let (rows, placed) = self.attach(rows, applies)?;
        predicates.iter_mut().for_each(|predicate| placed.place(predicate));
        let mut input = rows.filter(predicates);
        if input.schema.len() > schema.len() {
            let column = |(index, column): (usize, &OutputColumn)| Scalar::Column { index, ty: column.ty };
            let exprs = schema.iter().enumerate().map(column).collect();
            input = Plan { op: Op::Project { input: Box::new(input), exprs }, schema };
        }
        Ok(input.behind_barrier())
    }

    /// Has the rows of a target that the statement writes held against policies: when, against those for which command, and
    /// whether as a row that comes.
    pub(super) fn hold_written(
        &mut self,
        target: &Target,
        asked: &[(Moment, PolicyCommand, bool)],
    ) -> Result<()> {
        let (by, table) = (self.on_behalf_below(target), &target.table);
        if !self.is_held(by, table)? {
            return Ok(());
        }
        let catalog = self.all_of_catalog()?;
        let relation = self.target_relation(table, &table.name, 0);
        for (moment, command, is_written) in asked {
            for group in groups(catalog, self.role(by), table, *command, *is_written) {
                let (conditions, applies) =
                    self.beside(|binder| binder.group(&group, table, by, &relation))?;
                let mut condition = all(conditions);
                let subqueries = run_within(applies, [&mut condition]);
                let policy = group.policy.map(str::to_owned);
                let (table, moment) = (table.id, *moment);
                self.policy_checks.push(PolicyCheck { table, moment, policy, condition, subqueries });
            }
        }
        Ok(())
    }

    fn all_of_catalog(&self) -> Result<&'a Catalog> {
        let reader = self.catalog;
        reader
            .whole()
            .ok_or_else(|| SqlError::new(SqlState::INTERNAL, "policies are for roles, which are not known"))
    }

    /// Binds conditions at a level of their own; returns what has to be attached below them, too.
    fn beside<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<(T, Vec<Applied>)> {
        self.levels.push(Level::new(Scope::default(), CLAUSE));
        let bound = bind(self);
        let level = self.levels.pop().expect("it was pushed");
        Ok((bound?, level.applies))
    }

    /// What must all be true for a group to hold.
    fn group(
        &mut self,
        group: &Group<'_>,
        table: &Arc<TableDesc>,
        by: Oid,
        relation: &Relation,
    ) -> Result<Vec<Scalar>> {
        let (mut any, mut mark) = (Vec::with_capacity(group.conditions.len()), None);
        for condition in &group.conditions {
            any.push(self.stored_condition(condition, table, by, relation)?);
            mark.get_or_insert(self.mark());
        }
        Ok(match any.len() {
            0 => vec![Scalar::constant(Datum::Bool(false), TypeKind::Bool)],
            1 => any.remove(0),
            _ => {
                let any = Scalar::Or(any.into_iter().map(all).collect());
                vec![self.conditional(mark.unwrap_or_default(), any)]
            }
        })
    }

    /// Binds a policy's condition at the present level, over the rows of its table. Its subqueries are asked on behalf of who is
    /// held by it.
    fn stored_condition(
        &mut self,
        stored: &ViewDesc,
        table: &Arc<TableDesc>,
        by: Oid,
        relation: &Relation,
    ) -> Result<Vec<Scalar>> {
        // One that is asked of the table itself, on behalf of somebody else, may come to an end.
        if self.within.iter().filter(|outer| outer.id == table.id).count() > 1 {
            let message = format!("infinite recursion detected in policy for relation \"{}\"", table.name);
            return Err(SqlError::new(SqlState(*b"42P17"), message));
        }
        let (condition, depth) = condition_of(stored)?;
        self.check_depth_of_views(depth)?;
        let policy = TableDesc {
            id: table.id,
            name: table.name.clone(),
            owner: by,
            view: Some(stored.clone()),
            ..TableDesc::default()
        };
        let mut level = self.levels.pop();
        let bound = self.apart(Arc::new(policy), depth, |binder| {
            let mut relation = relation.clone();
            binder.name_as_stored(&mut relation, table.id);
            // Nobody needs rights for what policies look at.
            relation.columns.iter_mut().for_each(|column| column.source = (0, 0));
            let own = level.take().expect("the caller has one");
            binder.levels.push(Level { scope: Scope::of(relation), ..own });
            let bound = binder.predicates(&condition, "POLICY");
            level = binder.levels.pop();
            bound
        });
        self.levels.extend(level);
        bound
    }

    /// A condition of a policy as the catalog keeps it, and the versions of the relations in it.
    pub fn new_policy(
        &self,
        table: &Arc<TableDesc>,
        condition: &Expr,
    ) -> Result<(ViewDesc, Vec<(Oid, u64)>)> {
        self.bind_expressions(table)?;
        // PostgreSQL does not say where.
        let notes = self.noted_condition(table, condition, NOWHERE, None).map_err(unplaced)?;
        let text = print::stored_expression(condition, &notes, &|column| quote_identifier(&column.name));
        let query = format!("SELECT FROM {RELATIONS_BY_OID}.\"{}\" WHERE {text}", table.id);
        let stored = ViewDesc { query, relations: notes.used, ..ViewDesc::default() };
        // It must read back as the same.
        let (_, relation) = scan(table);
        let mut binder = Binder::new(self.catalog, self.settings, &[]);
        match binder.beside(|binder| binder.stored_condition(&stored, table, 0, &relation)) {
            Ok(_) => Ok((stored, notes.versions.into_iter().collect())),
            Err(error) if error.state() == SqlState::STATEMENT_TOO_COMPLEX => Err(error),
            Err(error) => {
                tracing::debug!(%error, query = stored.query, "a condition is not stored");
                Err(SqlError::unsupported("this expression in a policy"))
            }
        }
    }

    /// What there is to know of a condition over the rows of a table. `stored`: the text is what the catalog keeps.
    fn noted_condition(
        &self,
        table: &Arc<TableDesc>,
        condition: &Expr,
        position: usize,
        stored: Option<&ViewDesc>,
    ) -> Result<Notes> {
        let (_, mut relation) = scan(table);
        relation.position = position;
        // It sees no variables of a routine.
        let settings = PlanSettings { variables: None, ..self.settings.clone() };
        let mut binder = Binder::new(self.catalog, &settings, &[]);
        binder.is_stored = stored.is_some();
        binder.notes = Some(RefCell::default());
        binder.use_relation(&Found::Table(table.clone()), &relation);
        if let Some(stored) = stored {
            let view = Some(stored.clone());
            binder.within.push(Arc::new(TableDesc { id: table.id, view, ..TableDesc::default() }));
            binder.name_as_stored(&mut relation, table.id);
        }
        binder.note_relation(&relation, Some(table.id));
        binder.levels.push(Level::new(Scope::of(relation), CLAUSE));
        binder.condition(condition, "POLICY")?;
        if let Some((index, position)) = binder.param_positions.first() {
            let message = format!("there is no parameter ${}", index + 1);
            return Err(SqlError::new(SqlState::UNDEFINED_PARAMETER, message).at(*position));
        }
        Ok(binder.notes.take().expect("they were asked for").into_inner())
    }

    /// A policy's condition as people read it.
    pub fn shown_policy(&self, table: &Arc<TableDesc>, stored: &ViewDesc) -> Result<String> {
        let (query, _) = parse_query(&stored.query)?;
        let QueryBody::Select(select) = &query.body else { return Err(corrupt()) };
        let [TableRef::Table { name, .. }] = select.from.as_slice() else { return Err(corrupt()) };
        let condition = select.filter.as_ref().ok_or_else(corrupt)?;
        let notes = self.noted_condition(table, condition, name.position, Some(stored))?;
        let own_name = |known: &NotedColumn| {
            let mut columns = stored.relation(table.id).into_iter().flat_map(|relation| &relation.columns);
            let column = columns.find(|column| column.name == known.name);
            let place = column.and_then(|column| table.position_of(column.attnum));
            quote_identifier(place.map_or(&known.name, |place| &table.columns[place].name))
        };
        let layout = Layout::default();
        Ok(print::shown_condition(select, &notes, &own_name, self.catalog, &self.settings.text, layout))
    }
}
