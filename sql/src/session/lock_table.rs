//! LOCK TABLE, in PostgreSQL's modes: all that statements do with a table locks it in one of them, too.

use std::time::Duration;

use cairn_txn::LockStrength;

use super::Session;
use super::view::View;
use crate::ast::LockTable;
use crate::catalog::cache::CatalogView;
use crate::catalog::dependency::Part;
use crate::catalog::privilege::Rights;
use crate::catalog::{CatalogReader, RelationKind, TableDesc};
use crate::plan::needs::no_right;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// Rights of which one is enough to keep others from a table.
const CHANGES: Rights = Rights::UPDATE.and(Rights::DELETE).and(Rights::TRUNCATE);

/// How a relation is to be locked.
#[derive(Clone, Copy)]
struct Mode {
    strength: LockStrength,
    /// Rights of which one is needed.
    enough: Rights,
    /// Not NOWAIT.
    waits: bool,
    /// ONLY: not those that inherit from it.
    only: bool,
}

/// Whether LOCK TABLE takes a relation.
fn is_lockable(relation: &TableDesc) -> bool {
    matches!(relation.kind, RelationKind::Table | RelationKind::View)
}

impl Session {
    /// Locks tables until the transaction ends; of a view, it and what its query reads.
    pub(super) async fn lock_named(&mut self, lock: &LockTable) -> Result<()> {
        let enough = match lock.strength {
            LockStrength::AccessShare => Rights::SELECT,
            LockStrength::RowExclusive => CHANGES.and(Rights::INSERT),
            _ => CHANGES,
        };
        // No plan was made that would have missed what another node has just created or granted.
        self.node.catch_up(&self.cancel).await?;
        for name in &lock.tables {
            let mode = Mode { strength: lock.strength, enough, waits: !lock.nowait, only: name.only };
            self.derived().text.check_schema(name.schema.as_deref())?;
            let mut locked = None;
            loop {
                let View { catalog, search_path, .. } = &*self.derived().view;
                let view = CatalogView { catalog: catalog.clone(), search_path: search_path.clone() };
                if view.system_view(name.schema.as_deref(), &name.name).is_some() {
                    return Err(SqlError::unsupported(format!("LOCK of \"{name}\"")));
                }
                let found = view.table(name.schema.as_deref(), &name.name).ok_or_else(|| {
                    SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist"))
                })?;
                // While this one was waited for another may have got its name.
                if locked == Some(found.id) {
                    break;
                }
                let current = self.derived().view.acting.current.id;
                self.lock_relation(&found, mode, current, 0, &mut Vec::new()).await?;
                locked = Some(found.id);
            }
        }
        Ok(())
    }

    /// Locks a relation for a role, and then what the query of a view reads, for whoever that is read as. `done`: those that are
    /// locked, with the roles, as views may read one another.
    async fn lock_relation(
        &mut self,
        relation: &TableDesc,
        mode: Mode,
        role: Oid,
        depth: usize,
        done: &mut Vec<(Oid, Oid)>,
    ) -> Result<()> {
        if done.contains(&(relation.id, role)) {
            return Ok(());
        }
        done.push((relation.id, role));
        // CREATE OR REPLACE can grow a chain of views from the bottom, beyond what a query may read.
        if depth > crate::parse::MAX_DEPTH {
            return Err(crate::types::json::too_deep());
        }
        if !is_lockable(relation) {
            let message = format!("cannot lock relation \"{}\"", relation.name);
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                .detail(format!("This operation is not supported for {}s.", relation.kind.word())));
        }
        if self.present().rights(role, relation, Part::Whole).within(mode.enough).is_none() {
            return Err(no_right(relation.word(), &relation.name));
        }
        // Statements that name a table have its lock, not those of what inherits from it. Weaker modes keep none of them out.
        let catalog = self.derived().view.catalog.clone();
        let mut all =
            if mode.strength >= LockStrength::Share { catalog.ancestors(relation) } else { Vec::new() };
        all.push(relation.id);
        if !mode.only {
            all.extend(catalog.descendants(relation.id));
        }
        let txn = self.txn.as_deref_mut().expect("it stands in a block");
        if txn.past.is_some() && mode.strength == LockStrength::AccessShare {
            // What is past stays as it is.
            all.clear();
        }
        let patience = match mode.waits {
            true => txn.options.lock_timeout,
            false => Some(Duration::ZERO),
        };
        txn.txn.set_lock_timeout(patience);
        txn.has_asked_for_locks = true;
        let mut locked = Ok(());
        for id in all {
            if locked.is_ok() {
                locked = txn.lock_relation(id, mode.strength).await;
            }
        }
        txn.txn.set_lock_timeout(txn.options.lock_timeout);
        if !mode.waits && matches!(&locked, Err(error) if error.state() == SqlState::LOCK_NOT_AVAILABLE) {
            let message = format!("could not obtain lock on relation \"{}\"", relation.name);
            return Err(SqlError::new(SqlState::LOCK_NOT_AVAILABLE, message));
        }
        locked?;
        self.node.catch_up_with(&txn.txn).await?;
        let Some(view) = relation.view.as_ref().filter(|_| relation.is_view()) else { return Ok(()) };
        let role = if view.runs_as_invoker() { role } else { relation.owner };
        for below in &view.relations {
            let found = self.derived().view.catalog.get(below.id).cloned();
            if let Some(found) = found.filter(|found| is_lockable(found)) {
                Box::pin(self.lock_relation(&found, mode, role, depth + 1, done)).await?;
            }
        }
        Ok(())
    }
}
