//! `pg_aggregate`: what aggregates are made of. Built-in ones are not made of functions here, and show PostgreSQL's.

use super::cell::*;
use super::{CatalogSource, Row};
use crate::catalog::aggregate::Transition;
use crate::catalog::{AggregateDesc, FunctionRef};
use crate::func::aggregate::all_aggregates;
use crate::func::operator_oid;
use crate::system::listed;

view! {
    PG_CATALOG "pg_aggregate" 2600 { "aggfnoid" Regproc, "aggkind" InternalChar, "aggnumdirectargs" Int2, "aggtransfn" Regproc, "aggfinalfn" Regproc, "aggcombinefn" Regproc, "aggserialfn" Regproc, "aggdeserialfn" Regproc, "aggmtransfn" Regproc, "aggminvtransfn" Regproc, "aggmfinalfn" Regproc, "aggfinalextra" Bool, "aggmfinalextra" Bool, "aggfinalmodify" InternalChar, "aggmfinalmodify" InternalChar, "aggsortop" Oid, "aggtranstype" Oid, "aggtransspace" Int4, "aggmtranstype" Oid, "aggmtransspace" Int4, "agginitval" Text, "aggminitval" Text }
}

fn function(found: Option<&FunctionRef>) -> Datum {
    oid(found.map_or(0, FunctionRef::oid))
}

/// An aggregate as if it were made of nothing.
fn plain(id: u32, kind: u8, direct: usize) -> Row {
    let mut row =
        VIEW.row(&[("aggfnoid", oid(id)), ("aggkind", letter(kind)), ("aggnumdirectargs", int2(direct))]);
    let functions = ["aggtransfn", "aggfinalfn", "aggcombinefn", "aggserialfn", "aggdeserialfn"];
    let of_moving = ["aggmtransfn", "aggminvtransfn", "aggmfinalfn"];
    let others = ["aggsortop", "aggtranstype", "aggmtranstype"];
    for name in functions.into_iter().chain(of_moving).chain(others) {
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

fn defined(id: u32, aggregate: &AggregateDesc) -> Row {
    let mut row = plain(id, aggregate.kind(), aggregate.direct.unwrap_or(0));
    let first = |course: &Transition| course.first.as_deref().map_or(Datum::Null, text);
    let course = &aggregate.course;
    let sorts = aggregate.sort_operator.as_ref().and_then(|operator| match operator {
        FunctionRef::Defined(id) => Some(*id),
        FunctionRef::BuiltIn(..) => operator.builtin().and_then(|own| operator_oid(own.symbol, own.args)),
    });
    VIEW.set(
        &mut row,
        &[
            ("aggtransfn", function(Some(&course.function))),
            ("aggfinalfn", function(course.last.as_ref())),
            ("aggcombinefn", function(aggregate.combine.as_ref())),
            ("aggfinalextra", flag(course.is_extra)),
            ("aggfinalmodify", letter(course.modify)),
            ("aggsortop", oid(sorts.unwrap_or(0))),
            ("aggtranstype", oid(course.state.kind.oid())),
            ("aggtransspace", int4(course.space)),
            ("agginitval", first(course)),
        ],
    );
    if let Some((course, back)) = &aggregate.moving {
        VIEW.set(
            &mut row,
            &[
                ("aggmtransfn", function(Some(&course.function))),
                ("aggminvtransfn", function(Some(back))),
                ("aggmfinalfn", function(course.last.as_ref())),
                ("aggmfinalextra", flag(course.is_extra)),
                ("aggmfinalmodify", letter(course.modify)),
                ("aggmtranstype", oid(course.state.kind.oid())),
                ("aggmtransspace", int4(course.space)),
                ("aggminitval", first(course)),
            ],
        );
    }
    row
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let theirs = listed::aggregates().map(|fact| with_fact(&VIEW, VIEW.row(&[]), fact));
    let own = all_aggregates().filter(|function| listed::is_own(function.name, function.args));
    let built_in = theirs.chain(own.map(|f| plain(crate::func::own_oid(f.name, f.args), b'n', 0)));
    let routines = source.routines();
    let users =
        routines.iter().filter_map(|desc| Some(defined(desc.id, desc.routine.as_ref()?.aggregate.as_ref()?)));
    built_in.chain(users).collect()
}
