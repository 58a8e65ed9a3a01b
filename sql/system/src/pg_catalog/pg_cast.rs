//! `pg_cast`: casts.

use cairn_sql_catalog::descriptor::cast::UserCastMethod;
use cairn_sql_expr::func::cast::{CastMethod, all_casts};
use cairn_sql_parser::ast::CastContext;

use crate::cell::*;
use crate::{CatalogSource, Row, bootstrap_filter};

view! {
    PG_CATALOG "pg_cast" 2605 { "oid" Oid, "castsource" Oid, "casttarget" Oid, "castfunc" Oid, "castcontext" InternalChar, "castmethod" InternalChar }
}

fn context(context: CastContext) -> u8 {
    match context {
        CastContext::Implicit => b'i',
        CastContext::Assignment => b'a',
        CastContext::Explicit => b'e',
    }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let casts = source.casts();
    let user_rows = casts.iter().map(|desc| {
        let cast = &desc.definition;
        let (function, method) = match &cast.method {
            UserCastMethod::Function(function) => (function.oid(), b'f'),
            UserCastMethod::Relabel => (0, b'b'),
            UserCastMethod::InOut => (0, b'i'),
        };
        VIEW.row(&[
            ("oid", oid(desc.id)),
            ("castsource", oid(cast.from.oid())),
            ("casttarget", oid(cast.to.oid())),
            ("castfunc", oid(function)),
            ("castcontext", letter(context(cast.context))),
            ("castmethod", letter(method)),
        ])
    });
    let bootstrap = bootstrap_filter::casts()
        .map(|bootstrap_row| with_bootstrap_row(&VIEW, VIEW.row(&[]), bootstrap_row));
    let extension_rows = all_casts()
        .filter(|(from, to, _)| from.is_extension() || to.is_extension())
        .enumerate()
        .filter(|(_, (from, to, _))| !from.is_spatial() && !to.is_spatial() || crate::has_postgis(source))
        .map(|(i, (from, to, cast))| {
            let method = if matches!(cast.method, CastMethod::Relabel) { b'b' } else { b'f' };
            VIEW.row(&[
                ("oid", oid(CAST_OIDS + i as u32)),
                ("castsource", oid(from.oid())),
                ("casttarget", oid(to.oid())),
                ("castfunc", oid(0)),
                ("castcontext", letter(context(cast.context))),
                ("castmethod", letter(method)),
            ])
        });
    bootstrap.chain(extension_rows).chain(user_rows).collect()
}
