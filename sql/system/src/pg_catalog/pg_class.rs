//! `pg_class`: tables, indexes, sequences and the system views.

use std::sync::Arc;

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::oids::TEMPORARY;
use cairn_sql_catalog::role::Roles;

use crate::cell::*;
use crate::deparse::partition::format_bound;
use crate::key_filter::KeyFilter;
use crate::relation::{Relation, relations};
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_class" 1259 { "oid" Oid, "relname" Name, "relnamespace" Oid, "reltype" Oid, "reloftype" Oid, "relowner" Oid, "relam" Oid, "relfilenode" Oid, "reltablespace" Oid, "relpages" Int4, "reltuples" Float4, "relallvisible" Int4, "relallfrozen" Int4, "reltoastrelid" Oid, "relhasindex" Bool, "relisshared" Bool, "relpersistence" InternalChar, "relkind" InternalChar, "relnatts" Int2, "relchecks" Int2, "relhasrules" Bool, "relhastriggers" Bool, "relhassubclass" Bool, "relrowsecurity" Bool, "relforcerowsecurity" Bool, "relispopulated" Bool, "relreplident" InternalChar, "relispartition" Bool, "relrewrite" Oid, "relfrozenxid" Xid, "relminmxid" Xid, "relacl" AclitemArray, "reloptions" TextArray, "relpartbound" PgNodeTree }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (roles, catalog) = (source.roles(), source.objects());
    let row = |relation: &Relation| {
        let has_children = match relation {
            Relation::Index(table, position) => {
                let parent = Some(table.indexes[*position].id);
                catalog
                    .children(table.id)
                    .any(|child| child.indexes.iter().any(|index| index.parent == parent))
            }
            _ => catalog.children(relation.oid()).next().is_some(),
        };
        let mut row = row(source, relation, &roles, has_children);
        if let Relation::Table(table) = relation
            && !table.rules.is_empty()
        {
            VIEW.set(&mut row, &[("relhasrules", flag(true))]);
        }
        if let Relation::Table(table) = relation
            && let Some(bound) = &table.bound
        {
            VIEW.set(&mut row, &[("relpartbound", text(&format_bound(bound, &source.text())))]);
        }
        row
    };
    relations(source, &KeyFilter::of(source, &VIEW)).iter().map(row).collect()
}

/// Returns a table's `relhastriggers`. PostgreSQL enforces foreign keys with triggers, so clients
/// look for foreign keys only if it is set.
pub(super) fn has_triggers(source: &dyn CatalogSource, table: &Arc<TableDesc>) -> bool {
    // A foreign key that references a partitioned table also references its partitions.
    let parent_of = |table: &Arc<TableDesc>| source.relation(table.partition_of()?);
    !table.triggers.is_empty()
        || !table.foreign_keys.is_empty()
        || std::iter::successors(Some(Arc::clone(table)), parent_of)
            .any(|table| !table.referenced_by.is_empty())
}

/// Estimates `relpages`: the number of 8 kB pages that `tuples` rows would fill in PostgreSQL.
/// Clients read `pg_class` often, so it does not look up the actual size. `pg_relation_size` does.
fn pages(tuples: f32, columns: impl Iterator<Item = TypeKind>) -> u64 {
    /// Bytes for a row's header and line pointer.
    const ROW_OVERHEAD: f64 = 28.0;
    /// Assumed average size of a variable-length value, in bytes.
    const VARLENA_WIDTH: f64 = 32.0;
    let lengths = columns.map(|kind| f64::from(kind.info().length));
    let width: f64 = lengths.map(|length| if length < 0.0 { VARLENA_WIDTH } else { length }).sum();
    (f64::from(tuples.max(0.0)) * (ROW_OVERHEAD + width) / 8192.0).ceil() as u64
}

fn row(source: &dyn CatalogSource, relation: &Relation, roles: &Roles, has_children: bool) -> Row {
    let (kind, am, tuples, pages) = match relation {
        Relation::Table(t) => {
            let tuples = source.statistics(t).map_or(-1.0, |s| s.rows as f32);
            let kind = match t {
                _ if t.view.is_some() => b'm',
                _ if t.is_partitioned() => b'p',
                _ => b'r',
            };
            (
                kind,
                if t.is_partitioned() { 0 } else { HEAP },
                tuples,
                pages(tuples, t.columns.iter().map(|c| c.ty.kind)),
            )
        }
        Relation::Sequence(_) => (b'S', 0, 1.0, 1),
        Relation::Index(t, i) => {
            let tuples = source.statistics(t).map_or(0.0, |s| s.rows as f32);
            (
                if t.is_partitioned() { b'I' } else { b'i' },
                access_method(t.indexes[*i].method),
                tuples,
                pages(tuples, t.indexes[*i].columns.iter().map(|part| part.ty(t).kind)),
            )
        }
        Relation::SystemView(_) | Relation::UserView(_) => (b'v', 0, -1.0, 0),
        Relation::Composite(_) => (b'c', 0, 0.0, 0),
    };
    let (checks, has_triggers) = match relation {
        Relation::Table(t) => (t.checks.len(), has_triggers(source, t)),
        Relation::UserView(t) => (0, !t.triggers.is_empty()),
        _ => (0, false),
    };
    let (of_type, is_populated) = match relation {
        Relation::Table(t) => {
            (t.of_type.unwrap_or(0), !t.view.as_ref().is_some_and(|view| view.is_unpopulated))
        }
        _ => (0, true),
    };
    let (is_secured, is_forced) = match relation {
        Relation::Table(t) => (t.row_security, t.forces_row_security),
        _ => (false, false),
    };
    let grants = match relation {
        Relation::Table(t) | Relation::Sequence(t) | Relation::UserView(t) => {
            crate::acl_cell(roles, t, Part::Whole)
        }
        _ => Datum::Null,
    };
    let row_type = match relation {
        Relation::Composite(composite) => composite.id,
        Relation::Table(table) | Relation::UserView(table) => table.id,
        Relation::SystemView(view) => view.oid,
        _ => 0,
    };
    let has_index =
        matches!(relation, Relation::Table(t) if t.indexes.iter().any(|i| is_index_visible(t, i)));
    let options = match relation {
        Relation::Table(t) => t.options.clone(),
        Relation::Index(t, i) => t.indexes[*i].options.clone(),
        Relation::UserView(view) => {
            let options = view.view.iter().flat_map(|view| &view.options);
            options.map(|(name, value)| format!("{name}={value}")).collect()
        }
        _ => Vec::new(),
    };
    let is_partition = match relation {
        Relation::Table(t) => t.is_partition(),
        Relation::Index(t, i) => t.indexes[*i].parent.is_some(),
        _ => false,
    };
    let tablespace = match relation {
        Relation::Table(t) | Relation::Index(t, _) => super::pg_tablespace::tablespace_of(source, t),
        _ => None,
    };
    let replica_identity = match relation {
        Relation::Table(t) => t.replica_identity.letter(),
        _ => b'n',
    };
    VIEW.row(&[
        ("oid", oid(relation.oid())),
        ("relname", name(relation.name())),
        ("relnamespace", oid(relation.schema())),
        ("reltype", oid(row_type)),
        ("reloftype", oid(of_type)),
        ("relowner", oid(relation.owner())),
        ("relam", oid(am)),
        ("relfilenode", oid(if matches!(kind, b'v' | b'c' | b'p' | b'I') { 0 } else { relation.oid() })),
        ("reltablespace", oid(tablespace.map_or(0, |found| found.id))),
        ("relpages", int4(pages as i32)),
        ("reltuples", float4(tuples)),
        ("relallvisible", int4(0)),
        ("relallfrozen", int4(0)),
        ("reltoastrelid", oid(0)),
        ("relhasindex", flag(has_index)),
        ("relisshared", flag(false)),
        ("relpersistence", letter(persistence(relation))),
        ("relkind", letter(kind)),
        ("relnatts", Datum::Int2(relation.attribute_count())),
        ("relchecks", int2(checks)),
        ("relhasrules", flag(matches!(kind, b'v' | b'm'))),
        ("relhastriggers", flag(has_triggers)),
        ("relhassubclass", flag(has_children)),
        ("relrowsecurity", flag(is_secured)),
        ("relforcerowsecurity", flag(is_forced)),
        ("relispopulated", flag(is_populated)),
        ("relreplident", letter(replica_identity)),
        ("relispartition", flag(is_partition)),
        ("relrewrite", oid(0)),
        ("relfrozenxid", oid(0)),
        ("relminmxid", oid(0)),
        ("relacl", grants),
        ("reloptions", self::options(&options)),
    ])
}

fn persistence(relation: &Relation) -> u8 {
    match relation {
        _ if relation.schema() == TEMPORARY => b't',
        Relation::Table(t) | Relation::Sequence(t) | Relation::Index(t, _) if t.unlogged => b'u',
        _ => b'p',
    }
}
