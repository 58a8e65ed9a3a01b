//! `pg_attribute`: columns of tables, indexes and system views.

use cairn_sql_catalog::Identity;
use cairn_sql_catalog::dependency::Part;

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::relation::{Relation, RelationColumn, relations};
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_attribute" 1249 { "attrelid" Oid, "attname" Name, "atttypid" Oid, "attlen" Int2, "attnum" Int2, "atttypmod" Int4, "attndims" Int2, "attbyval" Bool, "attalign" InternalChar, "attstorage" InternalChar, "attcompression" InternalChar, "attnotnull" Bool, "atthasdef" Bool, "atthasmissing" Bool, "attidentity" InternalChar, "attgenerated" InternalChar, "attisdropped" Bool, "attislocal" Bool, "attinhcount" Int2, "attcollation" Oid, "attstattarget" Int2, "attacl" AclitemArray, "attoptions" TextArray, "attfdwoptions" TextArray, "attmissingval" TextArray }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (mut rows, roles) = (Vec::new(), source.roles());
    for relation in relations(source, &KeyFilter::of(source, &VIEW)) {
        let grants = |column: &RelationColumn| match &relation {
            Relation::Table(table) | Relation::UserView(table) => {
                crate::acl_cell(&roles, table, Part::Column(column.number))
            }
            _ => Datum::Null,
        };
        let mut next = 1;
        for column in relation.columns() {
            rows.extend((next..column.ordinal).map(|number| dropped(relation.oid(), number)));
            rows.push(row(relation.oid(), &column, grants(&column)));
            next = next.max(column.ordinal + 1);
        }
        rows.extend((next..=relation.attribute_count()).map(|number| dropped(relation.oid(), number)));
    }
    rows
}

/// Builds the row for a dropped column. Clients expect attribute numbers without gaps.
fn dropped(relation: u32, number: i16) -> Row {
    VIEW.row(&[
        ("attrelid", oid(relation)),
        ("attname", name(&format!("........pg.dropped.{number}........"))),
        ("atttypid", oid(0)),
        ("attlen", Datum::Int2(-1)),
        ("attnum", Datum::Int2(number)),
        ("attndims", int2(0)),
        ("atttypmod", int4(-1)),
        ("attbyval", flag(false)),
        ("attalign", letter(b'i')),
        ("attstorage", letter(b'x')),
        ("attcompression", letter(0)),
        ("attnotnull", flag(false)),
        ("atthasdef", flag(false)),
        ("atthasmissing", flag(false)),
        ("attidentity", letter(0)),
        ("attgenerated", letter(0)),
        ("attisdropped", flag(true)),
        ("attislocal", flag(true)),
        ("attinhcount", int2(0)),
        ("attcollation", oid(0)),
    ])
}

fn row(relation: u32, column: &RelationColumn, grants: Datum) -> Row {
    let info = column.ty.kind.info();
    VIEW.row(&[
        ("attrelid", oid(relation)),
        ("attname", name(&column.name)),
        ("atttypid", oid(column.ty.oid())),
        ("attlen", Datum::Int2(info.length)),
        ("attnum", Datum::Int2(column.ordinal)),
        ("attndims", int2(column.ty.kind.is_array().into())),
        ("atttypmod", int4(if column.ty.domain().is_some() { -1 } else { column.ty.modifier })),
        ("attbyval", flag(by_value(column.ty.kind))),
        ("attalign", letter(alignment(column.ty.kind))),
        ("attstorage", letter(column.storage.storage.unwrap_or_else(|| default_storage(column.ty.kind)))),
        ("attcompression", letter(column.storage.compression.unwrap_or(0))),
        ("attnotnull", flag(column.not_null)),
        ("atthasdef", flag(column.has_default)),
        ("atthasmissing", flag(false)),
        (
            "attidentity",
            letter(match column.identity {
                None => 0,
                Some(Identity::Always) => b'a',
                Some(Identity::ByDefault) => b'd',
            }),
        ),
        (
            "attgenerated",
            letter(if column.is_virtual {
                b'v'
            } else if column.is_generated {
                b's'
            } else {
                0
            }),
        ),
        ("attisdropped", flag(false)),
        ("attislocal", flag(!column.inherited.inherited_only)),
        ("attinhcount", int2(column.inherited.parents.into())),
        ("attcollation", oid(collation_of(column.ty))),
        ("attstattarget", column.storage.statistics.map_or(Datum::Null, |target| int2(target as usize))),
        ("attacl", grants),
        ("attoptions", options(&column.storage.options)),
    ])
}
