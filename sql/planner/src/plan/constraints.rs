//! The constraints, triggers and policies that a write must enforce on each table that it may
//! modify. Types, NOT NULL and unique keys are enforced elsewhere.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::change_log::{LogLevel, LogTopic};
use cairn_sql_catalog::descriptor::routine::RoutineDesc;
use cairn_sql_catalog::inheritance_tree::InheritanceTree;
use cairn_sql_catalog::tree::PolicyEvent;
use cairn_sql_catalog::{Catalog, ForeignKeyDesc, TableDesc, TriggerDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_types::Oid;

use super::physical::{AccessPath, Assignment, LazySubquery, Node};
use super::privileges::RequiredPrivileges;

/// The constraints of all tables that a statement may modify, directly or through referential
/// actions. Tables without any are omitted.
#[derive(Clone, Debug, Default)]
pub struct WriteConstraints {
    /// Keyed by table OID.
    pub tables: BTreeMap<Oid, TableConstraints>,
    /// The inheritance trees that are modified.
    pub inheritance_trees: Vec<Arc<InheritanceTree>>,
    /// Partitions of these trees that are being detached and accept no more rows.
    pub detached: Vec<Oid>,
    /// Partitions that the statement modifies directly, each with its root's tree and its member
    /// index. Used to check partition bounds.
    pub partition_roots: Vec<(Oid, Arc<InheritanceTree>, usize)>,
    /// The checks of policies and views on the rows that the statement itself writes.
    pub policies: Vec<PolicyCheck<Node>>,
    /// The user-defined functions of the row triggers in `tables`, by OID. The statement runs these
    /// definitions even if they are replaced meanwhile, because it loads only what they use.
    pub trigger_functions: BTreeMap<Oid, Arc<RoutineDesc>>,
    /// For every table that may be modified, the topic of the change log if its changes are logged.
    pub log_topics: BTreeMap<Oid, Option<LogTopic>>,
    /// The level of the database, which determines the size limit of a logged row.
    pub log_level: LogLevel,
}

/// A check of written rows: the condition of one restrictive policy, the OR of the permissive ones,
/// or the condition of a view WITH CHECK OPTION.
#[derive(Clone, Debug)]
pub struct PolicyCheck<P> {
    pub table: Oid,
    /// When the check runs.
    pub event: PolicyEvent,
    /// The name of the restrictive policy or of the view.
    pub policy: Option<String>,
    /// The condition, over the table's columns.
    pub condition: Scalar,
    /// The subqueries in `condition`.
    pub subqueries: Vec<LazySubquery<P>>,
}

impl<P> PolicyCheck<P> {
    /// Converts the plans of the subqueries with `map`.
    pub fn map_plans<Q>(self, mut map: impl FnMut(P) -> Q) -> PolicyCheck<Q> {
        let PolicyCheck { table, event, policy, condition, subqueries } = self;
        let branch =
            |LazySubquery { subplan, slots, kind }| LazySubquery { subplan: map(subplan), slots, kind };
        let subqueries = subqueries.into_iter().map(branch).collect();
        PolicyCheck { table, event, policy, condition, subqueries }
    }
}

/// The constraints and triggers of one table.
#[derive(Clone, Debug)]
pub struct TableConstraints {
    pub table: Arc<TableDesc>,
    /// CHECK constraints in evaluation order: the name, and the condition over the table's columns.
    pub checks: Vec<(String, Scalar)>,
    /// The table's foreign keys whose columns the statement may change.
    pub outgoing_keys: Vec<OutgoingForeignKey>,
    /// Foreign keys that reference this table, if the statement may change or delete the referenced
    /// values.
    pub incoming_keys: Vec<IncomingForeignKey>,
    /// The triggers that the statement may fire, in firing order, each with its WHEN condition over
    /// OLD and NEW.
    pub triggers: Vec<(TriggerDesc, Option<Scalar>)>,
}

/// A foreign key, seen from the referencing table.
#[derive(Clone, Debug)]
pub struct OutgoingForeignKey {
    pub key: ForeignKeyDesc,
    /// The referenced table.
    pub parent: Arc<TableDesc>,
    /// The lookup of the referenced row, over the referencing row.
    pub access: AccessPath,
    /// The partitions of the referenced table, if it is partitioned.
    pub tree: Option<Arc<InheritanceTree>>,
}

/// A foreign key, seen from the referenced table.
#[derive(Clone, Debug)]
pub struct IncomingForeignKey {
    pub key: ForeignKeyDesc,
    /// The referencing table.
    pub child: Arc<TableDesc>,
    /// Position of the unique index on the referenced columns.
    pub index: usize,
    /// Scan for the rows that reference the key `$1`, `$2` and so on. Returns all columns and the
    /// encoded key.
    pub rows: Node,
    /// The ON UPDATE assignments, over the new referenced row. Empty if the action changes no
    /// column.
    pub on_update: Vec<Assignment>,
    /// The ON DELETE assignments, which use no input row. Empty if the rows are deleted or left
    /// unchanged.
    pub on_delete: Vec<Assignment>,
}

impl WriteConstraints {
    /// Returns the topic under which the changes of `table` are logged, if they are.
    pub fn log_topic(&self, table: Oid) -> Option<LogTopic> {
        *self.log_topics.get(&table)?
    }

    /// Returns whether `catalog` asks for the same tables to be logged. Slots and publications
    /// change that without changing the tables.
    pub fn is_logging_current(&self, catalog: &Catalog) -> bool {
        let current = |id: Oid| catalog.log_topic(catalog.table(id)?);
        self.log_topics.iter().all(|(id, topic)| *topic == current(*id))
    }

    /// Returns true if row-level security applies to the rows that are written to `table`.
    pub fn has_policies_on(&self, table: Oid) -> bool {
        self.policies.iter().any(|check| check.table == table && check.event != PolicyEvent::ViewCheck)
    }

    /// Returns true if enforcing the constraints may run user-defined routines.
    pub fn calls_routines(&self) -> bool {
        let calls = |constraints: &TableConstraints| {
            !constraints.triggers.is_empty()
                || constraints.checks.iter().any(|(_, condition)| condition.calls_routines())
        };
        self.tables.values().any(calls) || self.policies.iter().any(|check| check.condition.calls_routines())
    }

    /// Requires EXECUTE on the user-defined functions that constraints, trigger conditions, indexes
    /// and generated columns call. For a table in `changed`, the statement's role needs it. For a
    /// table that only referential actions modify, its owner does.
    pub fn require_function_privileges(
        &self,
        changed: &[Arc<TableDesc>],
        privileges: &mut RequiredPrivileges,
    ) {
        let role =
            |table: &TableDesc| if changed.iter().any(|own| own.id == table.id) { 0 } else { table.owner };
        for TableConstraints { table, checks, triggers, .. } in self.tables.values() {
            let conditions = triggers.iter().filter_map(|(_, condition)| condition.as_ref());
            let conditions = checks.iter().map(|(_, condition)| condition).chain(conditions);
            conditions.for_each(|condition| privileges.add_functions(role(table), condition));
        }
        for table in self.tables.values().map(|constraints| &constraints.table).chain(changed) {
            let expressions = table.row_expressions().filter_map(|expression| expression.to_scalar(table));
            expressions.for_each(|value| privileges.add_functions(role(table), &value));
        }
    }

    /// Returns all tables that enforcing the constraints may read or modify.
    pub fn used_tables(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        let tables = self.tables.values().flat_map(|constraints| {
            let parents = constraints.outgoing_keys.iter().map(|reference| &reference.parent);
            let children = constraints.incoming_keys.iter().map(|referrer| &referrer.child);
            std::iter::once(&constraints.table).chain(parents).chain(children)
        });
        // Include the root, because sibling partitions affect which rows a partition accepts.
        tables.chain(self.partition_roots.iter().map(|(_, tree, _)| &tree.table))
    }
}
