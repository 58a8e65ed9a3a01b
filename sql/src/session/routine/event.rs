//! Execution of event triggers.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_expr::ResolvedRoutine;
use cairn_sql_expr::func::EventTriggerData;
use cairn_sql_parser::ast::CommandEvent;
use cairn_sql_planner::plpgsql::event_variables;
use cairn_sql_types::{Datum, Oid, Type, TypeKind};

use super::{CompiledRoutine, RoutineKey};
use crate::session::Session;
use crate::{Result, SqlError, SqlState};

impl Session {
    /// Fires the event triggers that match an event and a command tag. `rows` is the data that
    /// their functions can query.
    #[boxed]
    pub(in crate::session) async fn fire_event(
        &mut self,
        event: CommandEvent,
        tag: &str,
        rows: Vec<Vec<Datum>>,
    ) -> Result<()> {
        let (catalog, is_replica) = (self.derived().view.catalog.clone(), self.settings.is_replica());
        let Some(database) = catalog.database_by_id(self.database.id) else { return Ok(()) };
        let event_data = Arc::new(EventTriggerData { event, rows });
        for trigger in &database.event_triggers {
            let is_for_tag = trigger.tags.is_empty() || trigger.tags.iter().any(|wanted| wanted == tag);
            if trigger.event != event || !is_for_tag || !trigger.enabled.fires(is_replica) {
                continue;
            }
            let routine = self.event_routine(trigger.function)?;
            let txn = self.txn.as_deref_mut().expect("a schema change runs in a transaction");
            txn.txn.begin_substatement();
            let mut frame = self.new_frame(routine, Vec::new(), true);
            frame.put(0, Datum::text(event.name()));
            frame.put(1, Datum::text(tag));
            let outer_data = self.effects.lock().event_data.replace(event_data.clone());
            let done = Box::pin(self.run_nested(&mut frame)).await;
            self.effects.lock().event_data = outer_data;
            done?;
        }
        Ok(())
    }

    /// Returns the compiled function of an event trigger.
    fn event_routine(&mut self, function: Oid) -> Result<Arc<CompiledRoutine>> {
        self.invalidate_stale_routines();
        let key = RoutineKey {
            id: function,
            types: Vec::new(),
            typmods: Vec::new(),
            collation: None,
            trigger: None,
        };
        if let Some(cached) = self.routines.compiled.get(&key) {
            return Ok(cached.clone());
        }
        let view = self.catalog_view();
        let desc = view.catalog.routine(function).cloned();
        let desc = desc.ok_or_else(|| {
            let message = format!("function with OID {function} does not exist");
            SqlError::new(SqlState::UNDEFINED_FUNCTION, message)
        })?;
        let (args, columns, result) = (Vec::new(), Arc::new([]), Type::new(TypeKind::Void));
        let called = ResolvedRoutine {
            desc,
            args,
            record_types: None,
            result,
            columns,
            mode: cairn_sql_expr::CallMode::Session,
        };
        let routine = self.compile_routine(&called, event_variables())?;
        self.routines.compiled.insert(key, routine.clone());
        Ok(routine)
    }
}
