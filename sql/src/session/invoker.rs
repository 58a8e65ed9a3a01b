//! The session as the executor and schema changes see it when they call user-defined routines.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_ddl::{DdlRoutineInvoker, SchemaChanges};
use cairn_sql_exec::RoutineInvoker;
use cairn_sql_exec::context::{RoleMark, RowsCall};
use cairn_sql_exec::dml::triggers::TriggerCall;
use cairn_sql_exec::spill::RowBuffer;
use cairn_sql_expr::ResolvedRoutine;
use cairn_sql_types::{Datum, Oid};
use cairn_txn::Txn;

use super::Session;
use crate::Result;

impl RoutineInvoker for Session {
    fn exchange(&mut self, txn: &mut Txn) {
        Session::swap_txn(self, txn);
    }

    fn current_role(&mut self) -> Oid {
        Session::current_role(self)
    }

    fn push_role(&mut self, role: Oid) -> RoleMark {
        let caller = self.switch_role(role);
        self.saved_roles.push(caller);
        RoleMark(self.saved_roles.len() - 1)
    }

    fn pop_role(&mut self, RoleMark(position): RoleMark) {
        // Later entries remain only if a future was dropped before it restored its role.
        self.saved_roles.truncate(position + 1);
        let caller = self.saved_roles.pop().expect("push_role saved it");
        self.restore_role(caller);
    }

    fn call_function(
        &mut self,
        called: Arc<ResolvedRoutine>,
        args: Vec<Datum>,
    ) -> BoxFuture<'_, Result<Datum>> {
        Session::call_function(self, called, args)
    }

    fn call_for_rows<'a>(&'a mut self, call: &'a mut RowsCall) -> BoxFuture<'a, Result<RowBuffer>> {
        Session::call_for_rows(self, call)
    }

    fn fire<'a>(&'a mut self, firing: TriggerCall<'a>) -> BoxFuture<'a, Result<Datum>> {
        Session::fire_trigger(self, firing)
    }
}

impl DdlRoutineInvoker for Session {
    fn exchange_with(&mut self, txn: &mut Txn, changes: &mut SchemaChanges) {
        Session::swap_txn_and_changes(self, txn, changes);
    }
}
