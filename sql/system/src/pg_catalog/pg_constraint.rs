//! `pg_constraint`: keys, NOT NULL and CHECK constraints, and foreign keys.

use cairn_sql_catalog::{ForeignKeyDesc, ObjectHeader, ReferentialAction};
use cairn_sql_expr::func::operator_oid;
use cairn_sql_types::Category;

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_constraint" 2606 { "oid" Oid, "conname" Name, "connamespace" Oid, "contype" InternalChar, "condeferrable" Bool, "condeferred" Bool, "conenforced" Bool, "convalidated" Bool, "conrelid" Oid, "contypid" Oid, "conindid" Oid, "conparentid" Oid, "confrelid" Oid, "confupdtype" InternalChar, "confdeltype" InternalChar, "confmatchtype" InternalChar, "conislocal" Bool, "coninhcount" Int2, "connoinherit" Bool, "conperiod" Bool, "conkey" Int2Array, "confkey" Int2Array, "conpfeqop" OidArray, "conppeqop" OidArray, "conffeqop" OidArray, "confdelsetcols" Int2Array, "conexclop" OidArray, "conbin" PgNodeTree }
}

/// Returns the operators of an exclusion constraint, or NULL for another key.
fn exclusion_operators(table: &TableDesc, index: &IndexDesc) -> Datum {
    if !index.deferred_key.is_some_and(|key| key.exclusion) {
        return Datum::Null;
    }
    let operator = |part: &IndexColumn| {
        let kind = part.ty(table).kind;
        oid(operator_for(part.exclusion_op.symbol(), kind, kind).unwrap_or(0))
    };
    Datum::array(Oid, index.columns.iter().map(operator).collect())
}

/// Returns the operators that compare the referenced and the referencing columns of a foreign key.
fn key_operators(table: &TableDesc, key: &ForeignKeyDesc, parent: &TableDesc) -> [(&'static str, Datum); 3] {
    let kind = |table: &TableDesc, attnum: i16| {
        table.position_of(attnum).map_or(Unknown, |position| table.columns[position].ty.kind)
    };
    let mut operators = Vec::new();
    for (n, (own, referenced)) in key.columns.iter().zip(&key.referenced).enumerate() {
        let symbol = if key.is_temporal && n + 1 == key.columns.len() { "&&" } else { "=" };
        let (primary, own) = (kind(parent, *referenced), kind(table, *own));
        // Without an operator for both types, the referencing value is cast.
        let foreign = if operator_for(symbol, primary, own).is_some() { own } else { primary };
        let pairs = [(primary, foreign), (primary, primary), (foreign, foreign)];
        operators.push(pairs.map(|(left, right)| operator_for(symbol, left, right).unwrap_or(0)));
    }
    let array = |at: usize| Datum::array(Oid, operators.iter().map(|found| oid(found[at])).collect());
    [("conpfeqop", array(0)), ("conppeqop", array(1)), ("conffeqop", array(2))]
}

/// Looks up an operator. A type that has none of its own uses those of a more general type.
fn operator_for(symbol: &str, left: TypeKind, right: TypeKind) -> Option<u32> {
    let operand = |kind: TypeKind| match kind.category() {
        _ if operator_oid(symbol, &[kind, kind]).is_some() => kind,
        _ if kind.is_oid_alias() => Oid,
        Category::Range if kind.repr() == Repr::Multirange => AnyMultirange,
        Category::Range => AnyRange,
        Category::Array => AnyArray,
        Category::Enum => AnyEnum,
        Category::Network => Inet,
        Category::Composite => Record,
        _ => Text,
    };
    operator_oid(symbol, &[operand(left), operand(right)])
}

/// Builds a row with the columns common to all constraint types. `more` adds or overrides columns.
fn object_row(
    object: &ObjectHeader,
    id: u32,
    constraint_name: &str,
    kind: u8,
    key: Datum,
    more: &[(&'static str, Datum)],
) -> Row {
    let mut cells = vec![
        ("oid", oid(id)),
        ("conname", name(constraint_name)),
        ("connamespace", oid(object.schema)),
        ("contype", letter(kind)),
        ("condeferrable", flag(false)),
        ("condeferred", flag(false)),
        ("conenforced", flag(true)),
        ("convalidated", flag(true)),
        ("conrelid", oid(object.id)),
        ("contypid", oid(0)),
        ("conindid", oid(0)),
        ("conparentid", oid(0)),
        ("confrelid", oid(0)),
        ("confupdtype", letter(b' ')),
        ("confdeltype", letter(b' ')),
        ("confmatchtype", letter(b' ')),
        ("conislocal", flag(true)),
        ("coninhcount", int2(0)),
        ("connoinherit", flag(true)),
        ("conperiod", flag(false)),
        ("conkey", key),
    ];
    cells.extend_from_slice(more);
    VIEW.row(&cells)
}

/// Builds the row of a constraint on these columns of a table.
fn row(
    table: &TableDesc,
    id: u32,
    constraint_name: &str,
    kind: u8,
    columns: &[i16],
    more: &[(&'static str, Datum)],
) -> Row {
    object_row(table, id, constraint_name, kind, attnum_array(table, columns), more)
}

fn attnum_array(table: &TableDesc, columns: &[i16]) -> Datum {
    Datum::array(Int2, columns.iter().map(|attnum| Datum::Int2(table.client_attnum(*attnum))).collect())
}

fn action(action: ReferentialAction) -> Datum {
    letter(match action {
        ReferentialAction::NoAction => b'a',
        ReferentialAction::Restrict => b'r',
        ReferentialAction::Cascade => b'c',
        ReferentialAction::SetNull => b'n',
        ReferentialAction::SetDefault => b'd',
    })
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let filter = KeyFilter::of(source, &VIEW);
    let (catalog, mut rows) = (source.objects(), Vec::new());
    for table in filter.relations(source) {
        for index in table.indexes.iter().filter(|i| i.primary_key || i.constraint) {
            let keys: Vec<i16> = index.positions().map(|position| table.columns[position].attnum).collect();
            let kind = match index.deferred_key {
                Some(deferred_key) if deferred_key.exclusion && !deferred_key.is_temporal => b'x',
                _ if index.primary_key => b'p',
                _ => b'u',
            };
            let more = [
                ("conindid", oid(index.id)),
                ("conperiod", flag(index.period_column().is_some())),
                (
                    "condeferrable",
                    flag(index.deferred_key.is_some_and(|deferred_key| deferred_key.deferrable)),
                ),
                ("condeferred", flag(index.deferred_key.is_some_and(|deferred_key| deferred_key.deferred))),
                ("conparentid", oid(index.parent.map_or(0, constraint_oid))),
                ("conislocal", flag(index.parent.is_none())),
                ("coninhcount", int2(index.parent.is_some().into())),
                ("connoinherit", flag(index.parent.is_none())),
                ("conexclop", exclusion_operators(&table, index)),
            ];
            rows.push(row(&table, constraint_oid(index.id), &index.name, kind, &keys, &more));
        }
        for (column, constraint) in table.not_null_constraints() {
            let inherited = catalog.not_null_status(&table, column).unwrap_or_default();
            let more = [
                ("convalidated", flag(column.not_null)),
                ("conislocal", flag(!inherited.inherited_only)),
                ("coninhcount", int2(inherited.parents.into())),
                ("connoinherit", flag(constraint.no_inherit)),
            ];
            rows.push(row(&table, constraint.id, &constraint.name, b'n', &[column.attnum], &more));
        }
        for check in &table.checks {
            let more = [
                ("conenforced", flag(!check.not_enforced)),
                ("convalidated", flag(check.validated)),
                ("conislocal", flag(!check.inherited.inherited_only)),
                ("coninhcount", int2(check.inherited.parents.into())),
                ("connoinherit", flag(check.no_inherit)),
                ("conbin", text(&check.condition)),
            ];
            rows.push(row(&table, check.id, &check.name, b'c', &check.columns, &more));
        }
        for key in &table.foreign_keys {
            let index = source
                .relation(key.table)
                .and_then(|parent| key.referenced_index(&parent).map(|position| parent.indexes[position].id));
            let mut more = vec![
                ("condeferrable", flag(key.deferrable)),
                ("condeferred", flag(key.deferred)),
                ("conenforced", flag(!key.not_enforced)),
                ("convalidated", flag(key.validated)),
                ("conindid", oid(index.unwrap_or(0))),
                ("conparentid", oid(key.parent.unwrap_or(0))),
                ("conislocal", flag(key.parent.is_none())),
                ("coninhcount", int2(key.parent.is_some().into())),
                ("connoinherit", flag(!table.is_partitioned())),
                ("confrelid", oid(key.table)),
                ("conperiod", flag(key.is_temporal)),
                ("confupdtype", action(key.on_update)),
                ("confdeltype", action(key.on_delete)),
                ("confmatchtype", letter(if key.full { b'f' } else { b's' })),
                (
                    "confkey",
                    source
                        .relation(key.table)
                        .map_or(Datum::Null, |parent| attnum_array(&parent, &key.referenced)),
                ),
            ];
            if let Some(parent) = source.relation(key.table) {
                more.extend(key_operators(&table, key, &parent));
            }
            if !key.set_columns.is_empty() {
                more.push(("confdelsetcols", attnum_array(&table, &key.set_columns)));
            }
            rows.push(row(&table, key.id, &key.name, b'f', &key.columns, &more));
        }
    }
    // The constraints of domains belong to no relation.
    for ty in if filter.accepts_oid(0) { source.types() } else { Vec::new() } {
        let Some(domain) = ty.domain() else { continue };
        for (number, constraint) in domain.constraints() {
            let check = domain.checks.iter().find(|check| check.name == constraint);
            let more = [
                ("conrelid", oid(0)),
                ("convalidated", flag(check.is_none_or(|check| check.validated))),
                ("contypid", oid(ty.id)),
                ("connoinherit", flag(false)),
                ("conbin", check.map_or(Datum::Null, |check| text(&check.condition))),
            ];
            let (id, kind) =
                (domain_constraint_oid(ty.id, number), if check.is_some() { b'c' } else { b'n' });
            rows.push(object_row(&ty, id, constraint, kind, Datum::Null, &more));
        }
    }
    rows
}
