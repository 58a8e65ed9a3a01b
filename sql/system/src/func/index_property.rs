//! `pg_indexam_has_property`, `pg_index_has_property` and `pg_index_column_has_property`. An
//! unknown property name yields NULL, as in PostgreSQL.

use cairn_sql_catalog::session::CatalogSession;
use cairn_sql_catalog::{IndexDesc, IndexMethod};
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::{int4, oid, text};
use cairn_sql_expr::func::{Body, Builtin};
use cairn_sql_types::builtin::{Bool, Int4, Oid, Regclass, Text};
use cairn_sql_types::{Datum, Result, SqlError};

use crate::{Relation, find_relation};

fn method_property(method: IndexMethod, property: &str) -> Option<bool> {
    use IndexMethod::{BTree, Brin, Gin, Gist, Hash, SpGist};
    Some(match property {
        "can_order" | "can_unique" => method == BTree,
        "can_include" => matches!(method, BTree | Gist | SpGist),
        "can_multi_col" => !matches!(method, Hash | SpGist) && !method.is_vector(),
        "can_exclude" => !matches!(method, Gin | Brin) && !method.is_vector(),
        _ => return None,
    })
}

fn index_property(method: IndexMethod, property: &str) -> Option<bool> {
    Some(match property {
        "clusterable" => matches!(method, IndexMethod::BTree | IndexMethod::Gist),
        "backward_scan" => method == IndexMethod::BTree,
        "index_scan" => !matches!(method, IndexMethod::Gin | IndexMethod::Brin),
        "bitmap_scan" => !method.is_vector(),
        _ => return None,
    })
}

/// Returns a property of the index column with the 1-based position `number`.
fn column_property(index: &IndexDesc, number: usize, property: &str) -> Option<bool> {
    let is_ordered = index.method == IndexMethod::BTree;
    let Some(part) = index.columns.get(number.checked_sub(1)?) else {
        // An `INCLUDE` column is returnable but not orderable. Its other properties are NULL.
        let is_known = matches!(property, "returnable" | "orderable" | "distance_orderable");
        let exists = number <= index.columns.len() + index.included.len();
        return (exists && is_known).then_some(property == "returnable");
    };
    Some(match property {
        "asc" => is_ordered && !part.descending,
        "desc" => is_ordered && part.descending,
        "nulls_first" => is_ordered && part.nulls_first,
        "nulls_last" => is_ordered && !part.nulls_first,
        "orderable" | "returnable" | "search_array" => is_ordered,
        "search_nulls" => {
            !matches!(index.method, IndexMethod::Hash | IndexMethod::Gin) && !index.method.is_vector()
        }
        "distance_orderable" => false,
        _ => return None,
    })
}

fn bool_or_null(property: Option<bool>) -> Datum {
    property.map_or(Datum::Null, Datum::Bool)
}

/// Looks up an index by OID and applies `read` to it. Returns NULL if there is no such index.
fn with_index(
    c: &EvalContext,
    index: &Datum,
    read: impl FnOnce(&IndexDesc) -> Option<bool>,
) -> Result<Datum> {
    let source =
        c.session.catalog().ok_or_else(|| SqlError::unsupported("a catalog function in this context"))?;
    let Some(Relation::Index(table, at)) = find_relation(&*source, oid(index)) else {
        return Ok(Datum::Null);
    };
    Ok(bool_or_null(read(&table.indexes[at])))
}

static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "pg_indexam_has_property",
        &[Oid, Text],
        Bool,
        Body::Plain(|a| {
            let found = IndexMethod::ALL.into_iter().find(|method| method.oid() == oid(&a[0]));
            Ok(bool_or_null(
                found.and_then(|method| method_property(method, &text(&a[1]).to_ascii_lowercase())),
            ))
        }),
    )
    .stable(),
    Builtin::new(
        "pg_index_has_property",
        &[Regclass, Text],
        Bool,
        Body::Context(|c, a| {
            with_index(c, &a[0], |index| index_property(index.method, &text(&a[1]).to_ascii_lowercase()))
        }),
    )
    .stable(),
    Builtin::new(
        "pg_index_column_has_property",
        &[Regclass, Int4, Text],
        Bool,
        Body::Context(|c, a| {
            let number = usize::try_from(int4(&a[1])).unwrap_or(0);
            with_index(c, &a[0], |index| column_property(index, number, &text(&a[2]).to_ascii_lowercase()))
        }),
    )
    .stable(),
];

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];
