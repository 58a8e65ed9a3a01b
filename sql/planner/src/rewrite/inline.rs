//! Inlines set-returning SQL functions in FROM, so that the optimizer can push conditions into
//! them. The conditions are those of PostgreSQL's `inline_set_returning_function`.

use std::sync::Arc;

use cairn_sql_catalog::RoutineDesc;
use cairn_sql_catalog::descriptor::routine::Language;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::tree::{
    Call, Column, Expr, Form, Function, NO_POSITION, NodeMut, Query, ROW, Relation, Source, Statement,
    TableCall,
};
use cairn_sql_expr::func::{Volatility, function_by_oid};
use cairn_sql_types::Result;

use super::{Rewriter, substitute};
use crate::bind::Binder;
use crate::plan::PlanSettings;
use crate::plan::privileges::RequiredPrivileges;
use crate::plpgsql::single_statement;

impl Rewriter<'_, '_> {
    /// Replaces a call in FROM by the function's query, if that cannot change its meaning.
    pub(super) fn inline_function(&mut self, relation: &mut Relation) -> Result<()> {
        let Source::Functions { calls, ordinality: false } = &relation.source else { return Ok(()) };
        let [
            call @ TableCall {
                value:
                    Expr { form: Form::SetFunction(Call { function: Function::Routine(id), .. }), args, .. },
                ..
            },
        ] = &calls[..]
        else {
            return Ok(());
        };
        let desc = self.binder.routine(*id)?;
        let routine = &desc.definition;
        let is_plain = routine.language == Language::Sql
            && routine.volatility != Volatility::Volatile
            && !routine.strict
            && !routine.is_definer
            && routine.settings.is_empty();
        // The query evaluates an argument for each use.
        if !is_plain
            || self.expanding.contains(id)
            || args.iter().any(|arg| arg.find(&|part| !self.is_repeatable(part)).is_some())
        {
            return Ok(());
        }
        // The call reports errors in the body, if it is reached.
        let Some((mut query, privileges)) = self.function_query(&desc, call) else { return Ok(()) };
        self.binder.required_privileges.extend(privileges);
        self.binder.required_privileges.add(0, desc.id, Privileges::EXECUTE);
        let depth = self.adopt(NodeMut::Query(&mut query), ROW)?;
        self.in_definition(desc.id, 0, depth, |rewriter| rewriter.node(NodeMut::Query(&mut query)))?;
        let argument =
            |expr: &Expr| if let Form::Param(index) = expr.form { args.get(index).cloned() } else { None };
        substitute(self.binder, NodeMut::Query(&mut query), &argument)?;
        relation.source = Source::Subquery { query: Box::new(query), lateral: true };
        Ok(())
    }

    /// Returns true for a node that gives the same value whenever it is evaluated, and runs no
    /// subquery.
    fn is_repeatable(&self, part: &Expr) -> bool {
        let volatility = match &part.form {
            Form::Call(Call { function: Function::BuiltIn(oid), .. }) => {
                function_by_oid(*oid).map(|function| function.volatility)
            }
            Form::Call(Call { function: Function::Routine(id), .. }) => {
                self.binder.catalog.routine(*id).map(|desc| desc.definition.volatility)
            }
            Form::Cast(_) => return part.ty.domain().is_none(),
            Form::Omitted => return !part.args.is_empty(),
            form => {
                return !matches!(
                    form,
                    Form::Subquery(_) | Form::Aggregate { .. } | Form::Grouping(_) | Form::Operand(_)
                );
            }
        };
        volatility.is_some_and(|volatility| volatility != Volatility::Volatile)
    }

    /// Binds the body of a function, if it is one query that returns exactly the columns of `call`.
    fn function_query(
        &self,
        desc: &Arc<RoutineDesc>,
        call: &TableCall,
    ) -> Option<(Query, RequiredPrivileges)> {
        self.binder.check_code_of(desc.id).ok()?;
        let called = self.binder.resolve_routine(desc, &call.value.args, NO_POSITION).ok()?;
        let (statement, variables) = single_statement(self.binder, &called)?;
        let settings = PlanSettings { values: None, ..self.binder.settings.clone() }
            .with_variables(Some(variables.clone()));
        let mut binder = Binder::new(self.binder.catalog, &settings, &variables.types);
        let Statement::Query(mut query) = binder.bind_query_statement(&statement).ok()? else { return None };
        let fits = |(own, expected): (&Column, &Column)| {
            own.ty.unmodified() == expected.ty.unmodified()
                && own.ty.collation_oid() == expected.ty.collation_oid()
                && (expected.ty.modifier < 0 || own.ty == expected.ty)
        };
        // A row type that has changed since the call was bound has other columns.
        let fields = self.binder.named_fields(call.value.ty).unwrap_or_default();
        let mut is_read_only = binder.as_of.is_none()
            && binder.finish_parameters().is_ok_and(|types| types.len() == call.value.args.len());
        NodeMut::Query(&mut query).walk(&mut |node| match node {
            NodeMut::Expr(expr) => expr.position = NO_POSITION,
            NodeMut::Query(query) => is_read_only &= query.locking.is_empty(),
            NodeMut::Statement(statement) => is_read_only &= matches!(statement, Statement::Query(_)),
            _ => {}
        });
        let has_columns =
            query.columns.len() == call.columns.len() && query.columns.iter().zip(&call.columns).all(fits);
        (is_read_only && has_columns && fields.iter().map(|(number, _)| number).eq(&call.fields))
            .then_some((*query, binder.required_privileges))
    }
}
