//! The rewriter: replaces what a query tree names by what it stands for, like PostgreSQL's rule
//! system.
//!
//! It expands views, adds the conditions of row-level security, applies rules, inlines
//! set-returning SQL functions, and prepares the target of each data-modifying statement. It also
//! records the privileges that the statement needs on relations, because only this pass knows whose
//! definition each part of the tree comes from.
//!
//! A tree that is loaded from the catalog gets ids that the statement does not use, so that
//! expressions can move between the two.

mod assignments;
mod inline;
mod policy;
mod rule;
mod target;

use std::sync::Arc;

use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::tree::{
    Body, Expr, Form, FromItem, Id, Locking, NEW_ROW, NO_POSITION, Node, NodeMut, Query, ROW, Relation,
    Source, Statement, TableHandle, relations,
};
use cairn_sql_catalog::{TableDesc, system};
use cairn_sql_parser::ast::{PolicyCommand, RuleEvent};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::json::too_deep;
use cairn_sql_types::{Oid, Result, interrupt};

use crate::bind::Binder;
use crate::bind::query::lock_all;
use crate::plan::with_stack;

pub use target::Updatability;

/// Maximum total depth of the definitions being expanded. Later passes recurse over it.
const MAX_DEPTH: usize = 1000;

/// What a rewritten statement depends on.
#[derive(Default)]
pub(crate) struct Uses {
    /// Views that it uses, and tables whose policies or rules apply to it.
    pub views: Vec<Arc<TableDesc>>,
    /// True if it depends on row-level security policies, and therefore on the current role.
    pub depends_on_role: bool,
    /// Name of an unpopulated materialized view that it reads.
    pub unpopulated: Option<String>,
}

/// A row whose columns expressions can read.
struct Readable {
    id: Id,
    /// The role that needs SELECT on the columns, and their relation. `None` if they need none.
    checked: Option<(Oid, Oid)>,
    is_read: bool,
    /// The locking clauses that apply to it.
    locks: Vec<Locking>,
}

/// The state of rewriting one statement.
pub(crate) struct Rewriter<'b, 'a> {
    /// The statement's binder, which collects its privileges.
    binder: &'b mut Binder<'a>,
    pub uses: Uses,
    /// The role whose privileges apply: the owner inside a view or rule, or 0 for the role that
    /// runs the statement.
    role: Oid,
    scope: Vec<Readable>,
    /// The views, functions and tables with policies that are being expanded, outermost first.
    expanding: Vec<Oid>,
    /// The relations and events whose rules are being applied.
    events: Vec<(Oid, RuleEvent)>,
    /// True inside a WITH clause, where rules must produce exactly one statement.
    is_in_with: bool,
    depth: usize,
}

impl<'b, 'a> Rewriter<'b, 'a> {
    pub fn new(binder: &'b mut Binder<'a>) -> Rewriter<'b, 'a> {
        Rewriter {
            binder,
            uses: Uses::default(),
            role: 0,
            scope: Vec::new(),
            expanding: Vec::new(),
            events: Vec::new(),
            is_in_with: false,
            depth: 0,
        }
    }

    /// Rewrites a statement in place.
    pub fn statement(&mut self, statement: &mut Statement) -> Result<()> {
        match std::mem::replace(statement, Statement::Sequence { steps: Vec::new(), result: None }) {
            Statement::Modify(modify) => {
                let (modify, reads) = self.modify_expressions(modify)?;
                *statement = self.prepare_target(modify, reads)?;
                Ok(())
            }
            other => {
                *statement = other;
                self.children(NodeMut::Statement(statement))
            }
        }
    }

    fn node(&mut self, node: NodeMut<'_>) -> Result<()> {
        match node {
            NodeMut::Statement(statement) => {
                let outer = std::mem::replace(&mut self.is_in_with, true);
                let rewritten = self.statement(statement);
                self.is_in_with = outer;
                rewritten
            }
            NodeMut::Query(query) => with_stack(|| self.query(query)),
            NodeMut::Relation(relation) => self.relation(relation),
            NodeMut::Expr(expr) => {
                self.require_columns(expr);
                self.children(NodeMut::Expr(expr))
            }
            from @ NodeMut::From(_) => self.children(from),
        }
    }

    fn children(&mut self, node: NodeMut<'_>) -> Result<()> {
        let mut outcome = Ok(());
        node.for_each_child(&mut |child| {
            if outcome.is_ok() {
                outcome = self.node(child);
            }
        });
        outcome
    }

    fn query(&mut self, query: &mut Query) -> Result<()> {
        interrupt::checkpoint();
        let outer = self.scope.len();
        self.declare(query.select().map_or(&[], |select| &select.from), &query.locking);
        self.children(NodeMut::Query(query))?;
        self.scope.truncate(outer);
        Ok(())
    }

    /// Brings the relations of a FROM list into scope.
    fn declare(&mut self, from: &[FromItem], locking: &[Locking]) {
        for relation in relations(from) {
            let locks =
                locking.iter().filter(|clause| clause.relations.contains(&relation.id)).cloned().collect();
            let checked = relation.oid().map(|oid| (self.role, oid));
            self.scope.push(Readable { id: relation.id, checked, is_read: false, locks });
        }
    }

    fn declare_row(&mut self, id: Id, table: Option<Oid>) {
        self.scope.push(Readable {
            id,
            checked: table.map(|oid| (self.role, oid)),
            is_read: false,
            locks: Vec::new(),
        });
    }

    /// Requires SELECT on what a column or whole-row reference reads.
    fn require_columns(&mut self, expr: &Expr) {
        let Some(row) =
            expr.form.relation().and_then(|id| self.scope.iter_mut().rev().find(|row| row.id == id))
        else {
            return;
        };
        row.is_read = true;
        let Some((role, oid)) = row.checked else { return };
        let privileges = &mut self.binder.required_privileges;
        if let Form::Column(_, attnum) = expr.form {
            privileges.add_column(role, (oid, attnum), Privileges::SELECT);
        } else if let Some(table) = self.binder.catalog.relation(oid) {
            let visible = table.columns.iter().filter(|column| !column.hidden);
            visible.for_each(|column| privileges.add_column(role, (oid, column.attnum), Privileges::SELECT));
        }
    }

    /// Rewrites an item of FROM.
    fn relation(&mut self, relation: &mut Relation) -> Result<()> {
        let locks = self
            .scope
            .iter()
            .rev()
            .find(|row| row.id == relation.id)
            .map_or_else(Vec::new, |row| row.locks.clone());
        if let Source::Subquery { query, .. } = &mut relation.source {
            push_locks(query, &locks)?;
        }
        self.children(NodeMut::Relation(relation))?;
        let Source::Table { oid, .. } = relation.source else { return self.inline_function(relation) };
        self.binder.required_privileges.add_any_column(self.role, oid, Privileges::SELECT);
        if let Some(view) = system::by_oid(oid) {
            // System tables are generated for each reader, so a row lock would not prevent changes
            // to the underlying state. The same is true of PostgreSQL's session and lock views.
            return match locks.first().filter(|_| view.is_table()) {
                Some(clause) => Err(SqlError::unsupported(format!("{} of {}", clause.keywords(), view.name))),
                None => Ok(()),
            };
        }
        if locks.is_empty() {
            return self.expand(relation, &[PolicyCommand::Select], &locks);
        }
        // Locking rows also requires them to pass the UPDATE policies.
        self.binder.required_privileges.add_any_column(self.role, oid, Privileges::UPDATE);
        self.expand(relation, &[PolicyCommand::Select, PolicyCommand::Update], &locks)
    }

    /// Replaces a view by its query, or restricts a table to the rows that the policies for all of
    /// `commands` allow.
    fn expand(
        &mut self,
        relation: &mut Relation,
        commands: &[PolicyCommand],
        locks: &[Locking],
    ) -> Result<()> {
        let table = self.table(relation.oid().expect("the relation is in the catalog"))?;
        if table.has_rows() {
            if table.view.as_ref().is_some_and(|view| view.is_unpopulated) {
                self.uses.unpopulated.get_or_insert_with(|| table.name.clone());
            }
            relation.policies = self.policy_filters(&table, relation.id, commands)?;
            return Ok(());
        }
        relation.source =
            Source::View { query: Box::new(self.view_query(&table, locks)?), view: TableHandle(table) };
        Ok(())
    }

    /// Returns the rewritten query of a view, materialized view or sequence.
    pub fn view_query(&mut self, view: &Arc<TableDesc>, locks: &[Locking]) -> Result<Query> {
        let (mut query, depth) = self.load_view(view)?;
        push_locks(&mut query, locks)?;
        self.in_definition(view.id, view_role(view), depth, |rewriter| {
            rewriter.node(NodeMut::Query(&mut query))
        })?;
        Ok(query)
    }

    /// Loads the query of a view. Also returns its depth.
    fn load_view(&mut self, view: &Arc<TableDesc>) -> Result<(Query, usize)> {
        if self.expanding.contains(&view.id) {
            return Err(infinite_recursion("rules", view));
        }
        self.depend_on(view);
        let mut query = match &view.view {
            Some(desc) => self.binder.load_view(desc)?,
            None => self.binder.sequence_query(view)?,
        };
        let depth = self.adopt(NodeMut::Query(&mut query), ROW)?;
        Ok((query, depth))
    }

    /// Gives a loaded tree ids of its own, and counts it against the limits. Its references to
    /// [`ROW`] become references to `row`. Returns its depth.
    fn adopt(&mut self, mut node: NodeMut<'_>, row: Id) -> Result<usize> {
        let (operators, depth) = measure(node.as_node());
        self.binder.operator_count += operators;
        self.binder.count_operator(NO_POSITION)?;
        let (first, limit) = (self.binder.id_limit, &mut self.binder.id_limit);
        node.reborrow().map_ids(&mut |id| match id {
            ROW => row,
            NEW_ROW => NEW_ROW,
            _ => {
                *limit = (*limit).max(first + id + 1);
                first + id
            }
        });
        Ok(depth)
    }

    /// Runs `rewrite` for the definition of `object`, with the privileges of `role`.
    fn in_definition<T>(
        &mut self,
        object: Oid,
        role: Oid,
        depth: usize,
        rewrite: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        if self.depth + depth > MAX_DEPTH {
            return Err(too_deep().hint("Too many views refer to one another."));
        }
        let (outer, scope) = (std::mem::replace(&mut self.role, role), self.scope.len());
        self.expanding.push(object);
        self.depth += depth;
        let rewritten = rewrite(self);
        self.depth -= depth;
        self.expanding.pop();
        self.scope.truncate(scope);
        self.role = outer;
        rewritten
    }

    fn table(&self, oid: Oid) -> Result<Arc<TableDesc>> {
        let missing =
            || SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation with OID {oid} does not exist"));
        self.binder.catalog.relation(oid).ok_or_else(missing)
    }

    /// Records that the plan depends on a relation that it may not mention.
    fn depend_on(&mut self, relation: &Arc<TableDesc>) {
        if self.uses.views.iter().all(|known| known.id != relation.id) {
            self.uses.views.push(relation.clone());
        }
    }
}

/// Applies the locking clauses of an enclosing query to a subquery in its FROM clause. All rows
/// that the subquery returns are then locked, before the outer query joins them.
fn push_locks(query: &mut Query, locks: &[Locking]) -> Result<()> {
    if matches!(query.body, Body::Values(_)) {
        return Ok(());
    }
    locks.iter().try_for_each(|clause| lock_all(query, clause.clone()))
}

/// Returns the number of relations and subqueries in a tree, counted as the binder does, and its
/// depth.
fn measure(node: Node<'_>) -> (usize, usize) {
    let (mut total, mut largest, mut depth) = (0, 0, 0);
    node.for_each_child(&mut |child| {
        let (count, height) = measure(child);
        (total, largest, depth) = (total + count, largest.max(count), depth.max(height));
    });
    let count = match node {
        Node::Query(Query { body: Body::Values(_), .. }) => largest,
        Node::Relation(_) | Node::Expr(Expr { form: Form::Subquery(_), .. }) => total + 1,
        _ => total,
    };
    (count, depth + 1)
}

/// Returns the role whose privileges apply inside a view. With `security_invoker` it is the role
/// that runs the statement (0), regardless of enclosing views.
fn view_role(view: &TableDesc) -> Oid {
    if view.view.as_ref().is_some_and(|desc| desc.runs_as_invoker()) { 0 } else { view.owner }
}

fn infinite_recursion(place: &str, relation: &TableDesc) -> SqlError {
    let message = format!("infinite recursion detected in {place} for relation \"{}\"", relation.name);
    SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message)
}

/// Replaces each expression for which `value_of` returns another. The copies count against the
/// limit of `binder`, because views that repeat columns grow exponentially.
fn substitute(
    binder: &mut Binder<'_>,
    node: NodeMut<'_>,
    value_of: &dyn Fn(&Expr) -> Option<Expr>,
) -> Result<()> {
    let mut outcome = Ok(());
    node.for_each_expr(&mut |expr| {
        if outcome.is_ok()
            && let Some(value) = value_of(expr)
        {
            outcome = binder.copy(&value).map(|value| *expr = value);
        }
    });
    outcome
}
