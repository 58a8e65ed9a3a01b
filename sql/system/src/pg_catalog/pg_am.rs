//! `pg_am`: access methods, under the names that clients expect.

use cairn_sql_expr::func::proc_oid;

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_am" 2601 { "oid" Oid, "amname" Name, "amhandler" Regproc, "amtype" InternalChar }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let index_methods = [
        (IndexMethod::BTree, "bthandler"),
        (IndexMethod::Hash, "hashhandler"),
        (IndexMethod::Gist, "gisthandler"),
        (IndexMethod::Gin, "ginhandler"),
        (IndexMethod::SpGist, "spghandler"),
        (IndexMethod::Brin, "brinhandler"),
        (IndexMethod::Hnsw, "hnswhandler"),
        (IndexMethod::IvfFlat, "ivfflathandler"),
    ];
    let index_methods = index_methods
        .into_iter()
        .filter(|(method, _)| crate::has_method(source, *method))
        .map(|(method, handler)| (access_method(method), method.name(), handler, b'i'));
    std::iter::once((HEAP, "heap", "heap_tableam_handler", b't'))
        .chain(index_methods)
        .map(|(id, am, handler, kind)| {
            VIEW.row(&[
                ("oid", oid(id)),
                ("amname", name(am)),
                ("amhandler", oid(proc_oid(handler).unwrap_or(0))),
                ("amtype", letter(kind)),
            ])
        })
        .collect()
}
