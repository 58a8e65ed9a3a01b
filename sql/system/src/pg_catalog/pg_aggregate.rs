//! `pg_aggregate`: the support functions of aggregates. Cairn's built-in aggregates have no support
//! functions, so their rows show PostgreSQL's.

use cairn_sql_catalog::descriptor::aggregate::Transition;
use cairn_sql_catalog::{AggregateDesc, FunctionRef};
use cairn_sql_expr::func::{BuiltinRoutine, all_aggregates, operator_oid};

use crate::cell::*;
use crate::{CatalogSource, Row, bootstrap_filter};

view! {
    PG_CATALOG "pg_aggregate" 2600 { "aggfnoid" Regproc, "aggkind" InternalChar, "aggnumdirectargs" Int2, "aggtransfn" Regproc, "aggfinalfn" Regproc, "aggcombinefn" Regproc, "aggserialfn" Regproc, "aggdeserialfn" Regproc, "aggmtransfn" Regproc, "aggminvtransfn" Regproc, "aggmfinalfn" Regproc, "aggfinalextra" Bool, "aggmfinalextra" Bool, "aggfinalmodify" InternalChar, "aggmfinalmodify" InternalChar, "aggsortop" Oid, "aggtranstype" Oid, "aggtransspace" Int4, "aggmtranstype" Oid, "aggmtransspace" Int4, "agginitval" Text, "aggminitval" Text }
}

fn function(found: Option<&FunctionRef>) -> Datum {
    oid(found.map_or(0, FunctionRef::oid))
}

/// Builds a row for an aggregate without support functions.
fn base_row(id: u32, kind: u8, direct: usize) -> Row {
    let mut row =
        VIEW.row(&[("aggfnoid", oid(id)), ("aggkind", letter(kind)), ("aggnumdirectargs", int2(direct))]);
    let functions = ["aggtransfn", "aggfinalfn", "aggcombinefn", "aggserialfn", "aggdeserialfn"];
    let moving_functions = ["aggmtransfn", "aggminvtransfn", "aggmfinalfn"];
    let others = ["aggsortop", "aggtranstype", "aggmtranstype"];
    for name in functions.into_iter().chain(moving_functions).chain(others) {
        VIEW.set(&mut row, &[(name, oid(0))]);
    }
    VIEW.set(
        &mut row,
        &[
            ("aggfinalextra", flag(false)),
            ("aggmfinalextra", flag(false)),
            ("aggfinalmodify", letter(b'r')),
            ("aggmfinalmodify", letter(b'r')),
            ("aggtransspace", int4(0)),
            ("aggmtransspace", int4(0)),
        ],
    );
    row
}

fn user_aggregate_row(id: u32, aggregate: &AggregateDesc) -> Row {
    let mut row = base_row(id, aggregate.kind(), aggregate.direct_arg_count.unwrap_or(0));
    let initial_value =
        |transition: &Transition| transition.initial_value.as_deref().map_or(Datum::Null, text);
    let transition = &aggregate.transition;
    let sort_op = aggregate.sort_operator.as_ref().and_then(|operator| match operator {
        FunctionRef::Defined(id) => Some(*id),
        FunctionRef::BuiltIn(..) => {
            operator.builtin().and_then(|builtin| operator_oid(builtin.symbol, builtin.args))
        }
    });
    VIEW.set(
        &mut row,
        &[
            ("aggtransfn", function(Some(&transition.function))),
            ("aggfinalfn", function(transition.final_function.as_ref())),
            ("aggcombinefn", function(aggregate.combine.as_ref())),
            ("aggfinalextra", flag(transition.final_extra)),
            ("aggfinalmodify", letter(transition.final_modify)),
            ("aggsortop", oid(sort_op.unwrap_or(0))),
            ("aggtranstype", oid(transition.state.oid())),
            ("aggtransspace", int4(transition.space)),
            ("agginitval", initial_value(transition)),
        ],
    );
    if let Some((transition, inverse)) = &aggregate.moving {
        VIEW.set(
            &mut row,
            &[
                ("aggmtransfn", function(Some(&transition.function))),
                ("aggminvtransfn", function(Some(inverse))),
                ("aggmfinalfn", function(transition.final_function.as_ref())),
                ("aggmfinalextra", flag(transition.final_extra)),
                ("aggmfinalmodify", letter(transition.final_modify)),
                ("aggmtranstype", oid(transition.state.oid())),
                ("aggmtransspace", int4(transition.space)),
                ("aggminitval", initial_value(transition)),
            ],
        );
    }
    row
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    crate::without_absent_routines(source, all_rows(source))
}

fn all_rows(source: &dyn CatalogSource) -> Vec<Row> {
    let bootstrap = bootstrap_filter::aggregates()
        .map(|bootstrap_row| with_bootstrap_row(&VIEW, VIEW.row(&[]), bootstrap_row));
    let builtin = all_aggregates()
        .filter(|(_, function)| bootstrap_filter::needs_own_row(BuiltinRoutine::Aggregate(function)));
    let built_in = bootstrap.chain(builtin.map(|(id, _)| base_row(id, b'n', 0)));
    let routines = source.routines();
    let user_rows = routines
        .iter()
        .filter_map(|desc| Some(user_aggregate_row(desc.id, desc.definition.aggregate.as_ref()?)));
    built_in.chain(user_rows).collect()
}
