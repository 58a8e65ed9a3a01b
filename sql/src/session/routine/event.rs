//! Event triggers at work.

use std::sync::Arc;

use super::{Key, Routine};
use crate::ast::CommandEvent;
use crate::expr::Called;
use crate::func::Told;
use crate::plpgsql::event_variables;
use crate::session::Session;
use crate::types::{Datum, Oid, Type, TypeKind};
use crate::{Result, SqlError, SqlState};

impl Session {
    /// Runs the event triggers that a statement of this tag has for an event.
    pub(in crate::session) async fn fire_event(
        &mut self,
        event: CommandEvent,
        tag: &str,
        rows: Vec<Vec<Datum>>,
    ) -> Result<()> {
        let (catalog, is_replica) = (self.derived().view.catalog.clone(), self.settings.is_replica());
        let Some(database) = catalog.get(self.database.id) else { return Ok(()) };
        let told = Arc::new(Told { event, rows });
        for trigger in &database.event_triggers {
            let is_for_tag = trigger.tags.is_empty() || trigger.tags.iter().any(|wanted| wanted == tag);
            if trigger.event != event || !is_for_tag || !trigger.enabled.runs(is_replica) {
                continue;
            }
            let routine = self.event_routine(trigger.function)?;
            let txn = self.txn.as_deref_mut().expect("a schema change runs in a transaction");
            txn.txn.begin_part();
            let mut frame = self.frame(routine, Vec::new(), true);
            frame.put(0, Datum::text(event.name()));
            frame.put(1, Datum::text(tag));
            let around = self.effects.lock().told.replace(told.clone());
            let done = Box::pin(self.run_inside(&mut frame)).await;
            self.effects.lock().told = around;
            done?;
        }
        Ok(())
    }

    /// The function of an event trigger.
    fn event_routine(&mut self, function: Oid) -> Result<Arc<Routine>> {
        self.renew_routines();
        let key = Key { id: function, types: Vec::new(), trigger: 0 };
        if let Some(known) = self.routines.compiled.get(&key) {
            return Ok(known.clone());
        }
        let view = self.catalog_view();
        let desc = view.catalog.get(function).filter(|desc| desc.routine.is_some()).cloned();
        let desc = desc.ok_or_else(|| {
            let message = format!("function with OID {function} does not exist");
            SqlError::new(SqlState::UNDEFINED_FUNCTION, message)
        })?;
        let (args, columns, result) = (Vec::new(), Arc::new([]), Type::new(TypeKind::Void));
        let called = Called { desc, args, result, columns, body: None };
        let routine = self.compile_routine(&called, event_variables())?;
        self.routines.compiled.insert(key, routine.clone());
        Ok(routine)
    }
}
