//! Binds JSON_TABLE as a scan of [`JSON_TABLE`], and a projection that applies one query function
//! for each column.

use std::collections::BTreeSet;

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::sql_table::{JSON_TABLE, JSON_TABLE_ENTRY};
use cairn_sql_parser::ast::{
    Alias, CallSyntax, FunctionCall, Ident, JsonQueryKind, JsonTableColumn, JsonTablePath,
};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Repr, TypeKind};

use super::from::apply_alias;
use crate::bind::Binder;
use crate::bind::expr::call_syntax::flag;
use crate::bind::expr::coerce::NO_POSITION;
use crate::bind::expr::json_query::JsonTarget;
use crate::bind::scope::{Clause, QueryLevel, Scope, relation_of};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::RowSource;

/// Maximum number of columns, as in PostgreSQL.
const MAX_COLUMNS: usize = 1664;

/// The row paths in preorder, each with the number of its parent.
type RowPaths<'a> = Vec<(&'a JsonTablePath, i32)>;

impl Binder<'_> {
    pub(super) fn bind_json_table(
        &mut self,
        call: &FunctionCall,
        syntax: &CallSyntax,
        root: &JsonTablePath,
        raises_errors: bool,
        alias: Option<&Alias>,
    ) -> Result<(Plan, Scope)> {
        let mut paths = Vec::new();
        collect_paths(root, -1, &mut paths);
        check_names(&paths)?;
        let (input, args) = self.bind_over_plan(Plan::single_row(), |binder| {
            let items =
                paths.iter().map(|(path, _)| binder.bind_json_path(&path.path)).collect::<Result<_>>()?;
            let parents = paths.iter().map(|(_, parent)| Datum::Int4(*parent)).collect();
            Ok(vec![
                binder.bind_json_document(&call.args[0], TypeKind::Jsonb)?,
                binder.bind_json_passing(call, syntax)?.0,
                Scalar::Array { items, ty: TypeKind::JsonPathArray.into() },
                Scalar::constant(Datum::array(TypeKind::Int4, parents), TypeKind::Int4Array),
                flag(raises_errors),
            ])
        })?;
        let output = |name: &str, ty| OutputColumn { name: name.to_owned(), ty, source: (0, 0) };
        let scanned: Vec<_> =
            JSON_TABLE.columns.iter().map(|(name, kind)| output(name, (*kind).into())).collect();
        let row =
            std::array::from_fn(|n| Scalar::Column { index: input.schema.len() + n, ty: scanned[n].ty });
        let scan =
            self.join_sources(input, vec![RowSource::Call { function: &JSON_TABLE, args }], false, scanned);
        let columns = || {
            paths.iter().zip(0..).flat_map(|((path, _), number)| {
                path.columns.iter().map(move |(name, column)| (number, name, column.as_ref()))
            })
        };
        let (input, exprs) = self.bind_over_plan(scan, |binder| {
            columns().map(|(path, name, column)| binder.bind_json_column(&row, path, name, column)).collect()
        })?;
        let schema =
            columns().zip(&exprs).map(|((_, name, _), value)| output(&name.name, value.ty())).collect();
        let plan = Plan { op: Op::Project { input: Box::new(input), exprs }, schema };
        let mut relation = relation_of(&call.name.name, &plan.schema);
        if let Some(alias) = alias {
            apply_alias(&mut relation, alias, "table")?;
        }
        relation.position = call.name.position;
        self.annotate_relation(&relation, None);
        Ok((plan, Scope::of(relation)))
    }

    /// Binds expressions in a level of their own, and adds their pending columns to `plan`.
    fn bind_over_plan(
        &mut self,
        plan: Plan,
        bind: impl FnOnce(&mut Self) -> Result<Vec<Scalar>>,
    ) -> Result<(Plan, Vec<Scalar>)> {
        self.levels.push(QueryLevel::new(Scope::default(), Clause::Other("functions in FROM")));
        let bound = bind(self);
        let level = self.levels.pop().expect("the level was pushed above");
        let mut values = bound?;
        let (plan, attached) = self.attach_pending(plan, level.pending)?;
        values.iter_mut().for_each(|value| attached.resolve(value));
        Ok((plan, values))
    }

    fn bind_json_column(
        &mut self,
        [items, ordinals, variables]: &[Scalar; 3],
        path: i32,
        name: &Ident,
        column: Option<&JsonTableColumn>,
    ) -> Result<Scalar> {
        let (array, kind) =
            if column.is_some() { (items, TypeKind::Jsonb) } else { (ordinals, TypeKind::Int4) };
        let args = vec![array.clone(), Scalar::constant(Datum::Int4(path), TypeKind::Int4)];
        let entry = self.build_call(&JSON_TABLE_ENTRY, args, kind.into(), NO_POSITION)?;
        let Some(column) = column else { return Ok(entry) };
        let ty = self.resolve_output(Some(&column.output), TypeKind::Text)?;
        let kind = match (column.query.kind, ty.kind.repr()) {
            (JsonQueryKind::Value, Repr::Json | Repr::Jsonb | Repr::Array | Repr::Record) => {
                JsonQueryKind::Query
            }
            (kind, _) => kind,
        };
        let inputs = [entry, self.bind_json_path(&column.path)?, variables.clone()];
        self.build_json_query(
            inputs,
            &column.query,
            JsonTarget { kind, ty, column: Some(&name.name), position: name.position },
        )
    }
}

fn collect_paths<'a>(path: &'a JsonTablePath, parent: i32, paths: &mut RowPaths<'a>) {
    let number = paths.len() as i32;
    paths.push((path, parent));
    path.nested.iter().for_each(|nested| collect_paths(nested, number, paths));
}

/// Fails if there are too many columns, or if a name of a column or path is repeated.
fn check_names(paths: &RowPaths<'_>) -> Result<()> {
    if paths.iter().map(|(path, _)| path.columns.len()).sum::<usize>() > MAX_COLUMNS {
        let message = format!("functions in FROM can return at most {MAX_COLUMNS} columns");
        return Err(SqlError::new(SqlState(*b"54011"), message));
    }
    let mut seen = BTreeSet::new();
    let mut names =
        paths.iter().flat_map(|(path, _)| path.name.iter().chain(path.columns.iter().map(|(name, _)| name)));
    let Some(name) = names.find(|name| !seen.insert(name.name.as_str())) else { return Ok(()) };
    let message = format!("duplicate JSON_TABLE column or path name: {}", name.name);
    Err(SqlError::new(SqlState::DUPLICATE_ALIAS, message).at(name.position))
}
