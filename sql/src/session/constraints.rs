//! SET CONSTRAINTS, and the constraints that are looked at when the transaction ends.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Session;
use crate::ast::SetConstraints;
use crate::bind::{Binder, Changes};
use crate::catalog::cache::CatalogView;
use crate::catalog::{Catalog, TableDesc, TriggerDesc};
use crate::exec::references::{Deferred, Events, Links};
use crate::exec::triggers::Firing;
use crate::exec::triggers::Waiting;
use crate::plan::Rules;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// When the DEFERRABLE constraints of a transaction are looked at.
#[derive(Clone, Debug, Default)]
pub struct Timing {
    /// SET CONSTRAINTS ALL: whether they are deferred.
    all: Option<bool>,
    /// Those named after that.
    named: BTreeMap<Oid, bool>,
}

impl Timing {
    /// Whether a constraint waits for the transaction's end; `initially`: where nothing was said.
    pub fn defers(&self, constraint: Oid, initially: bool) -> bool {
        self.named.get(&constraint).copied().or(self.all).unwrap_or(initially)
    }
}

/// The DEFERRABLE constraints of a table: OID, name, and whether they are INITIALLY DEFERRED.
fn deferrable(table: &TableDesc) -> impl Iterator<Item = (Oid, &str, bool)> {
    let keys = table.foreign_keys.iter().filter(|key| key.deferrable);
    let keys = keys.map(|key| (key.id, key.name.as_str(), key.deferred));
    let late = table.late_keys().filter(|(_, late)| late.deferrable);
    let late = late.map(move |(position, late)| (&table.indexes[position], late.deferred));
    let late = late.map(|(index, deferred)| (index.id, index.name.as_str(), deferred));
    let triggers = table.triggers.iter().filter(|trigger| trigger.is_constraint && trigger.deferrable);
    keys.chain(late).chain(triggers.map(|trigger| (trigger.id, trigger.name.as_str(), trigger.deferred)))
}

/// A constraint trigger with its table.
fn find_trigger<'c>(
    catalog: &'c Catalog,
    waiting: &Waiting,
) -> Option<(&'c Arc<TableDesc>, &'c TriggerDesc)> {
    let table = catalog.get(waiting.table)?;
    Some((table, table.triggers.iter().find(|trigger| trigger.id == waiting.trigger)?))
}

impl Session {
    /// SET CONSTRAINTS.
    pub(super) async fn set_constraints(&mut self, set: &SetConstraints) -> Result<()> {
        if !set.names.is_empty() {
            // Another node may have made them just now.
            Box::pin(self.node.catch_up(&self.cancel)).await?;
        }
        let named = self.named_constraints(set)?;
        {
            let timing = &mut self.effects.lock().timing;
            if set.names.is_empty() {
                *timing = Timing { all: Some(set.deferred), named: BTreeMap::new() };
            }
            timing.named.extend(named.into_iter().map(|constraint| (constraint, set.deferred)));
        }
        if set.deferred { Ok(()) } else { self.settle_deferred().await }
    }

    fn named_constraints(&mut self, set: &SetConstraints) -> Result<Vec<Oid>> {
        let (catalog, path) = (self.derived().view.catalog.clone(), self.derived().view.search_path.clone());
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
                let named = deferrable(table).filter(|(_, other, _)| *other == name.name);
                found.extend(named.map(|(id, ..)| id));
            }
            // The others are looked at immediately in any case.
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

    /// Nothing is deferred any more.
    pub(super) async fn settle_all(&mut self) -> Result<()> {
        self.effects.lock().timing = Timing { all: Some(false), named: BTreeMap::new() };
        self.settle_deferred().await
    }

    /// Looks at what was deferred and is not any more, also at what triggers do meanwhile.
    async fn settle_deferred(&mut self) -> Result<()> {
        while self.settle_due().await? {}
        Box::pin(self.apply_effects()).await
    }

    /// The same with what is there now; false: that was nothing.
    async fn settle_due(&mut self) -> Result<bool> {
        let catalog = self.derived().view.catalog.clone();
        let timing = self.effects.lock().timing.clone();
        let is_due = |event: &Deferred| {
            let mut all =
                catalog.get(event.table()).into_iter().chain(catalog.tables()).flat_map(|t| deferrable(t));
            let found = all.find(|(id, ..)| *id == event.constraint());
            !found.is_some_and(|(id, _, deferred)| timing.defers(id, deferred))
        };
        let Some(txn) = self.txn.as_deref_mut() else { return Ok(false) };
        let noted = txn.txn.notes().filter_map(|note| note.downcast_ref::<Deferred>());
        let due: Vec<Deferred> = noted.filter(|event| is_due(event)).cloned().collect();
        if due.is_empty() {
            return Ok(false);
        }
        txn.txn.see_to(|note| note.downcast_ref::<Deferred>().is_some_and(is_due));
        let links = self.links_of(&catalog, due.iter().map(Deferred::table))?;
        let (mut eval, memory) = (self.eval_context(Arc::new([]), 0), self.memory());
        // In their order, as far as they are of one kind.
        for events in due.chunk_by(|a, b| std::mem::discriminant(a) == std::mem::discriminant(b)) {
            let txn = self.txn.as_deref_mut().expect("it has noted something");
            txn.txn.begin_statement().await?;
            if let Deferred::Trigger(_) = events[0] {
                self.fire_deferred(&catalog, events).await?;
            } else if let Some(links) = &links {
                let mut cx = txn.context(&self.node, &mut eval, &memory, &self.cancel);
                links.settle(&mut cx, &mut Events::deferred(events.iter().cloned())).await?;
            }
        }
        Ok(true)
    }

    /// Runs constraint triggers.
    async fn fire_deferred(&mut self, catalog: &Catalog, events: &[Deferred]) -> Result<()> {
        for event in events {
            let Deferred::Trigger(waiting) = event else { unreachable!("they are of one kind") };
            if let Some((table, trigger)) = find_trigger(catalog, waiting) {
                let (old, new) = (waiting.old.clone(), waiting.new.clone());
                let firing = Firing { table, trigger, event: waiting.event, old, new, tables: Vec::new() };
                let caller = (self.current_role() != waiting.role).then(|| self.act_as(waiting.role));
                let fired = self.fire(firing).await;
                if let Some(caller) = caller {
                    self.act_again(caller);
                }
                fired?;
            }
        }
        Ok(())
    }

    /// The foreign keys of some tables, and to them.
    fn links_of(
        &mut self,
        catalog: &Arc<Catalog>,
        tables: impl Iterator<Item = Oid>,
    ) -> Result<Option<Arc<Links>>> {
        let settings = self.plan_settings();
        let search_path = self.derived().view.search_path.clone();
        let view = CatalogView { catalog: catalog.clone(), search_path };
        let mut rules = Rules::default();
        for id in tables {
            if let Some(table) = catalog.get(id).filter(|_| !rules.tables.contains_key(&id)) {
                let own = Binder::new(&view, &settings, &[]).rules([(table.clone(), Changes::all(table))])?;
                rules.tables.extend(own.tables);
                rules.families.extend(own.families);
            }
        }
        Links::new(&Arc::new(rules))
    }
}
