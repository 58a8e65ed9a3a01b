//! What rows must satisfy beyond types, NOT NULL and keys, for each table that a statement may change.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::needs::Needs;
use super::physical::{Access, Assignment, Branch, Node};
use crate::catalog::family::Family;
use crate::catalog::{ForeignKeyDesc, TableDesc, TriggerDesc};
use crate::expr::Scalar;
use crate::types::Oid;

/// Rules of the tables that a statement may change, also by what foreign keys do; one that has none is not there.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// By the table's OID.
    pub tables: BTreeMap<Oid, TableRules>,
    /// Tables that are changed with others as one.
    pub families: Vec<Arc<Family>>,
    /// Partitions of those that take no more rows, as they are leaving.
    pub detached: Vec<Oid>,
    /// Partitions that the statement names, with the partitioned table and their place there.
    pub homes: Vec<(Oid, Arc<Family>, usize)>,
    /// What policies ask of the rows that the statement itself writes.
    pub policies: Vec<PolicyCheck<Node>>,
}

/// What a policy, or several of which one must hold, ask of a row.
#[derive(Clone, Debug)]
pub struct PolicyCheck<P> {
    /// The table.
    pub table: Oid,
    /// When it is asked.
    pub moment: Moment,
    /// Of a restrictive policy its name.
    pub policy: Option<String>,
    /// The condition, over the table's columns.
    pub condition: Scalar,
    /// Its subqueries.
    pub subqueries: Vec<Branch<P>>,
}

/// When a row is held against policies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// It is about to come.
    Insert,
    /// It is what another becomes.
    Update,
    /// ON CONFLICT DO UPDATE is about to change it.
    Conflict,
    /// MERGE is about to update it.
    MergeUpdate,
    /// MERGE is about to delete it.
    MergeDelete,
}

impl<P> PolicyCheck<P> {
    /// The same with other plans.
    pub fn map_plans<Q>(self, mut map: impl FnMut(P) -> Q) -> PolicyCheck<Q> {
        let PolicyCheck { table, moment, policy, condition, subqueries } = self;
        let branch = |Branch { subplan, slots, kind }| Branch { subplan: map(subplan), slots, kind };
        let subqueries = subqueries.into_iter().map(branch).collect();
        PolicyCheck { table, moment, policy, condition, subqueries }
    }
}

/// Rules of a table.
#[derive(Clone, Debug)]
pub struct TableRules {
    /// The table.
    pub table: Arc<TableDesc>,
    /// CHECK constraints in the order in which they are looked at: name and condition over the table's columns.
    pub checks: Vec<(String, Scalar)>,
    /// Its foreign keys, as far as the statement may change their columns.
    pub references: Vec<Reference>,
    /// Foreign keys that refer to it, as far as the statement may change what they refer to.
    pub referrers: Vec<Referrer>,
    /// Triggers that the statement may run, in the order in which they do; with WHEN, over the columns of OLD and NEW.
    pub triggers: Vec<(TriggerDesc, Option<Scalar>)>,
}

/// A foreign key as the table sees it that has it.
#[derive(Clone, Debug)]
pub struct Reference {
    /// The foreign key.
    pub key: ForeignKeyDesc,
    /// The table that it refers to.
    pub parent: Arc<TableDesc>,
    /// The row there, over the referring row.
    pub access: Access,
    /// Where that table is partitioned: its partitions, one of which has the row.
    pub family: Option<Arc<Family>>,
}

/// A foreign key as the table sees it that it refers to.
#[derive(Clone, Debug)]
pub struct Referrer {
    /// The foreign key.
    pub key: ForeignKeyDesc,
    /// The table that has it.
    pub child: Arc<TableDesc>,
    /// The unique index over the referenced columns, by position.
    pub index: usize,
    /// The rows that refer to the one with the referenced columns `$1`, …: all columns and the encoded key.
    pub rows: Node,
    /// ON UPDATE: new values over the new row here. Empty: none are changed.
    pub on_update: Vec<Assignment>,
    /// ON DELETE: new values over no row. Empty: the rows go, or stay as they are.
    pub on_delete: Vec<Assignment>,
}

impl Rules {
    /// Whether users' routines may run because of them.
    pub fn call_routines(&self) -> bool {
        let calls = |rules: &TableRules| {
            !rules.triggers.is_empty() || rules.checks.iter().any(|(_, condition)| condition.calls_routines())
        };
        self.tables.values().any(calls) || self.policies.iter().any(|check| check.condition.calls_routines())
    }

    /// The users' functions that constraints, indexes and generated columns call: for who runs the statement on the tables that it
    /// changes itself, on others for their owners, as foreign keys do.
    pub fn need_functions(&self, changed: &[Arc<TableDesc>], needs: &mut Needs) {
        let by =
            |table: &TableDesc| if changed.iter().any(|own| own.id == table.id) { 0 } else { table.owner };
        for TableRules { table, checks, triggers, .. } in self.tables.values() {
            let conditions = triggers.iter().filter_map(|(_, condition)| condition.as_ref());
            let conditions = checks.iter().map(|(_, condition)| condition).chain(conditions);
            conditions.for_each(|condition| needs.add_functions(by(table), condition));
        }
        for table in self.tables.values().map(|rules| &rules.table).chain(changed) {
            let kept = table.row_expressions().filter_map(|expression| expression.over(table));
            kept.for_each(|value| needs.add_functions(by(table), &value));
        }
    }

    /// All tables that are read or changed because of them.
    pub fn used(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        let tables = self.tables.values().flat_map(|rules| {
            let parents = rules.references.iter().map(|reference| &reference.parent);
            let children = rules.referrers.iter().map(|referrer| &referrer.child);
            std::iter::once(&rules.table).chain(parents).chain(children)
        });
        // Others beside a partition may take rows from it.
        tables.chain(self.homes.iter().map(|(_, family, _)| &family.table))
    }
}
