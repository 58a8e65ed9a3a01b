//! SET CONSTRAINTS, and the execution of deferred constraint checks and constraint triggers.
//!
//! Statements queue deferred events in the transaction. The events run at commit, or when SET
//! CONSTRAINTS makes their constraint immediate.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::{Catalog, TableDesc, TriggerDesc};
use cairn_sql_exec::dml::foreign_key::{DeferredEvent, ForeignKeyChecks, StatementEvents};
use cairn_sql_exec::dml::triggers::{DeferredTrigger, TriggerCall};
use cairn_sql_parser::ast::SetConstraints;
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::lower::TableChanges;
use cairn_sql_planner::plan::WriteConstraints;
use cairn_sql_types::Oid;

use super::context::CommandContext;
use crate::session::context::SessionContext;
use crate::session::{ResultSink, Session};
use crate::{Result, SqlError, SqlState};

/// The SET CONSTRAINTS state of a transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConstraintTiming {
    /// Set by SET CONSTRAINTS ALL; true means deferred.
    all: Option<bool>,
    /// Overrides for constraints named since then.
    named: BTreeMap<Oid, bool>,
}

impl ConstraintTiming {
    /// Returns the state after SET CONSTRAINTS ALL DEFERRED.
    pub fn all_deferred() -> ConstraintTiming {
        ConstraintTiming { all: Some(true), named: BTreeMap::new() }
    }

    /// Returns whether a constraint is deferred. `initially` applies if no SET CONSTRAINTS covers
    /// it.
    pub fn is_deferred(&self, constraint: Oid, initially: bool) -> bool {
        self.named.get(&constraint).copied().or(self.all).unwrap_or(initially)
    }
}

/// Returns the DEFERRABLE constraints of a table: OID, name and whether each is INITIALLY DEFERRED.
fn deferrable_constraints(table: &TableDesc) -> impl Iterator<Item = (Oid, &str, bool)> {
    let keys = table.foreign_keys.iter().filter(|key| key.deferrable);
    let keys = keys.map(|key| (key.id, key.name.as_str(), key.deferred));
    let late = table.deferred_keys().filter(|(_, late)| late.deferrable);
    let late = late.map(move |(position, late)| (&table.indexes[position], late.deferred));
    let late = late.map(|(index, deferred)| (index.id, index.name.as_str(), deferred));
    let triggers = table.triggers.iter().filter(|trigger| trigger.is_constraint && trigger.deferrable);
    keys.chain(late).chain(triggers.map(|trigger| (trigger.id, trigger.name.as_str(), trigger.deferred)))
}

/// Looks up the constraint trigger of a deferred event, and its table.
fn find_trigger<'c>(
    catalog: &'c Catalog,
    pending: &DeferredTrigger,
) -> Option<(&'c Arc<TableDesc>, &'c TriggerDesc)> {
    let table = catalog.table(pending.table)?;
    Some((table, table.triggers.iter().find(|trigger| trigger.id == pending.trigger)?))
}

/// Executes SET CONSTRAINTS.
pub(crate) async fn set_constraints(
    session: &mut Session,
    set: &SetConstraints,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    CommandContext::new(session).warn_outside_block("SET CONSTRAINTS", sink);
    session.ensure_transaction();
    if !set.names.is_empty() {
        // Another node may just have created the constraints.
        session.node.refresh_catalog(&session.cancel).await?;
    }
    let named = resolve_constraints(&session.derived().view, set)?;
    {
        let timing = &mut session.effects.lock().timing;
        if set.names.is_empty() {
            *timing = ConstraintTiming { all: Some(set.deferred), named: BTreeMap::new() };
        }
        timing.named.extend(named.into_iter().map(|constraint| (constraint, set.deferred)));
    }
    if !set.deferred {
        run_due_events(session).await?;
    }
    Ok("SET CONSTRAINTS".into())
}

fn resolve_constraints(view: &SessionContext, set: &SetConstraints) -> Result<Vec<Oid>> {
    let (catalog, path) = (&view.catalog, &view.search_path);
    let mut found = Vec::new();
    for name in &set.names {
        let schemas: Vec<Oid> = match &name.schema {
            Some(schema) => catalog.schema_named(schema).into_iter().collect(),
            None => path.iter().filter_map(|schema| catalog.schema_named(schema)).collect(),
        };
        let tables = catalog.tables().filter(|table| schemas.contains(&table.schema));
        let (mut exists, before) = (false, found.len());
        for table in tables {
            let is_named = |trigger: &TriggerDesc| trigger.is_constraint && trigger.name == name.name;
            exists |= table.has_constraint(&name.name) || table.triggers.iter().any(is_named);
            let named = deferrable_constraints(table).filter(|(_, other, _)| *other == name.name);
            found.extend(named.map(|(id, ..)| id));
        }
        // A non-deferrable constraint is always immediate, so setting it to IMMEDIATE is
        // allowed.
        if found.len() == before && (set.deferred || !exists) {
            let (state, is) = match exists {
                true => (SqlState::WRONG_OBJECT_TYPE, "is not deferrable"),
                false => (SqlState::UNDEFINED_OBJECT, "does not exist"),
            };
            return Err(SqlError::new(state, format!("constraint \"{name}\" {is}")));
        }
    }
    Ok(found)
}

/// Makes all constraints immediate and runs all pending checks.
#[boxed]
pub(crate) async fn check_all_deferred(session: &mut Session) -> Result<()> {
    session.effects.lock().timing = ConstraintTiming { all: Some(false), named: BTreeMap::new() };
    run_due_events(session).await
}

/// Fires the deferred triggers that would run as `role`, and those that they queue for it.
#[boxed]
pub(crate) async fn fire_deferred_of_role(session: &mut Session, role: Oid) -> Result<()> {
    while run_due_events_once(session, Some(role)).await? {}
    session.apply_effects().await
}

/// Runs the pending events whose constraints are no longer deferred, including events that
/// triggers queue meanwhile.
async fn run_due_events(session: &mut Session) -> Result<()> {
    while run_due_events_once(session, None).await? {}
    session.apply_effects().await
}

/// Runs the events that are due now, or else the triggers of `role`. Returns false if there were
/// none.
async fn run_due_events_once(session: &mut Session, role: Option<Oid>) -> Result<bool> {
    let catalog = session.derived().view.catalog.clone();
    let timing = session.effects.lock().timing.clone();
    let is_due = |event: &DeferredEvent| {
        if let Some(role) = role {
            return matches!(event, DeferredEvent::Trigger(pending) if pending.role == role);
        }
        let mut all = catalog
            .table(event.table())
            .into_iter()
            .chain(catalog.tables())
            .flat_map(|t| deferrable_constraints(t));
        let found = all.find(|(id, ..)| *id == event.constraint());
        !found.is_some_and(|(id, _, deferred)| timing.is_deferred(id, deferred))
    };
    let Some(txn) = session.txn.as_deref_mut() else { return Ok(false) };
    let queued = txn.txn.writes.deferred_items().filter_map(|note| note.downcast_ref::<DeferredEvent>());
    let due: Vec<DeferredEvent> = queued.filter(|event| is_due(event)).cloned().collect();
    if due.is_empty() {
        return Ok(false);
    }
    txn.txn.writes.mark_deferred_done(|note| note.downcast_ref::<DeferredEvent>().is_some_and(is_due));
    let fk_checks = build_foreign_key_checks(session, &catalog, due.iter().map(DeferredEvent::table))?;
    let (mut eval, memory) = (session.eval_context(Arc::new([]), 0), session.memory());
    // Keep the queue order, and process consecutive events of the same kind together.
    for events in due.chunk_by(|a, b| std::mem::discriminant(a) == std::mem::discriminant(b)) {
        let txn = session.txn.as_deref_mut().expect("deferred events imply an open transaction");
        txn.txn.begin_statement().await?;
        if let DeferredEvent::Trigger(_) = events[0] {
            fire_deferred(session, &catalog, events).await?;
        } else if let Some(fk_checks) = &fk_checks {
            let mut cx = txn.context(&session.node, &mut eval, &memory, &session.cancel);
            fk_checks
                .run_checks(&mut cx, &mut StatementEvents::from_deferred(events.iter().cloned()))
                .await?;
        }
    }
    Ok(true)
}

/// Fires deferred constraint triggers.
async fn fire_deferred(session: &mut Session, catalog: &Catalog, events: &[DeferredEvent]) -> Result<()> {
    for event in events {
        let DeferredEvent::Trigger(pending) = event else {
            unreachable!("all events in the chunk are triggers")
        };
        if let Some((table, trigger)) = find_trigger(catalog, pending) {
            let (old, new) = (pending.old.clone(), pending.new.clone());
            let (event, old_xmin, tables) = (pending.event, pending.old_xmin, Vec::new());
            let firing = TriggerCall { table, trigger, function: None, event, old, new, old_xmin, tables };
            let caller = (session.current_role() != pending.role).then(|| session.switch_role(pending.role));
            let fired = session.fire_isolated(firing, pending.role).await;
            if let Some(caller) = caller {
                session.restore_role(caller);
            }
            fired?;
        }
    }
    Ok(())
}

/// Builds the foreign key checks for keys from and to the given tables.
fn build_foreign_key_checks(
    session: &mut Session,
    catalog: &Arc<Catalog>,
    tables: impl Iterator<Item = Oid>,
) -> Result<Option<Arc<ForeignKeyChecks>>> {
    let settings = session.plan_settings();
    let search_path = session.derived().view.search_path.clone();
    let view = CatalogView { catalog: catalog.clone(), search_path };
    let mut rules = WriteConstraints::default();
    for id in tables {
        if let Some(table) = catalog.table(id).filter(|_| !rules.tables.contains_key(&id)) {
            let own = Binder::new(&view, &settings, &[])
                .planner()
                .write_constraints([(table.clone(), TableChanges::all(table))])?;
            rules.tables.extend(own.tables);
            rules.log_topics.extend(own.log_topics);
            rules.log_level = own.log_level;
            rules.inheritance_trees.extend(own.inheritance_trees);
        }
    }
    ForeignKeyChecks::new(&Arc::new(rules))
}
