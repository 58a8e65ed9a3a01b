//! `pg_depend`: what pg_dump and others need to bring objects into an order that can be restored. What goes with what in
//! Cairn is told by the descriptors (`catalog/dependency.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::cell::*;
use super::pg_attrdef::defaults;
use super::{CatalogSource, Row};
use crate::catalog::dependency::{Dependency, Part, Strength, referenced};
use crate::catalog::{FIRST_USER_OID, RelationKind, TypeForm};
use crate::types::builtin::TYPES;
use crate::types::domain::array_over;

view! {
    PG_CATALOG "pg_depend" 2608 { "classid" Oid, "objid" Oid, "objsubid" Int4, "refclassid" Oid, "refobjid" Oid, "refobjsubid" Int4, "deptype" InternalChar }
}

/// OIDs of the catalogs that have schemas, functions, relations, defaults, rules, constraints, types and so on.
const SCHEMAS: u32 = 2615;
const FUNCTIONS: u32 = 1255;
const RELATIONS: u32 = 1259;
const DEFAULTS: u32 = 2604;
const RULES: u32 = 2618;
const CONSTRAINTS: u32 = 2606;
const TYPE_CATALOG: u32 = 1247;
const EXTENSIONS: u32 = 3079;
const OPERATORS: u32 = 2617;
const CASTS: u32 = 2605;
const TRIGGERS: u32 = 2620;
const POLICIES: u32 = 3256;

/// Something needs a relation, or a column of it.
fn needs(object: (u32, u32), relation: u32, column: i16, kind: u8) -> Row {
    depends(object, (RELATIONS, relation), column, kind)
}

fn depends((class, id): (u32, u32), (other_class, other): (u32, u32), column: i16, kind: u8) -> Row {
    VIEW.row(&[
        ("classid", oid(class)),
        ("objid", oid(id)),
        ("objsubid", int4(0)),
        ("refclassid", oid(other_class)),
        ("refobjid", oid(other)),
        ("refobjsubid", int4(column.into())),
        ("deptype", letter(kind)),
    ])
}

/// A column needs its type.
fn of_column(relation: u32, column: i16, ty: (u32, u32)) -> Row {
    let mut row = depends((RELATIONS, relation), ty, 0, b'n');
    VIEW.set(&mut row, &[("objsubid", int4(column.into()))]);
    row
}

/// A user's type, or the domain that stands for it; `None`: the type is built in.
fn users_type(kind: TypeKind, domain: Option<u32>) -> Option<(u32, u32)> {
    let is_built_in = TypeKind::from_oid(kind.element().unwrap_or(kind).oid()).is_some();
    let id = domain.or_else(|| (!is_built_in).then(|| kind.oid()));
    id.map(|id| (TYPE_CATALOG, id))
}

/// The users' objects by OID, with the catalogs that have them.
type Users = BTreeMap<u32, u32>;

/// Something needs what a stored text names.
fn named<'a>(object: (u32, u32), text: &str, users: &'a Users) -> impl Iterator<Item = Row> + use<'a> {
    let used: BTreeSet<u32> = referenced(text).into_iter().map(|used| used.object).collect();
    used.into_iter().filter_map(move |id| Some(depends(object, (*users.get(&id)?, id), 0, b'n')))
}

/// What types and routines need, and what their schemas have.
fn types_and_routines(source: &dyn CatalogSource, users: &Users, rows: &mut Vec<Row>) {
    for ty in source.types() {
        let object = (TYPE_CATALOG, ty.id);
        rows.push(depends(object, (SCHEMAS, ty.schema), 0, b'n'));
        match ty.definition.as_ref().map(|definition| &definition.form) {
            Some(TypeForm::Composite(fields)) => {
                // Its fields are those of a relation, which is a part of it.
                rows.push(depends((RELATIONS, ty.id), object, 0, b'i'));
                for (place, field) in (1..).zip(fields) {
                    let needed = users_type(field.ty.kind, field.domain);
                    rows.extend(needed.map(|needed| of_column(ty.id, place, needed)));
                }
            }
            Some(TypeForm::Domain(domain)) => {
                let array = domain.base.kind.array().map(|_| (TYPE_CATALOG, array_over(ty.id)));
                rows.extend(array.map(|array| depends(array, object, 0, b'i')));
                let below = users_type(domain.base.kind, domain.over);
                rows.extend(below.map(|below| depends(object, below, 0, b'n')));
                rows.extend(domain.default.iter().flat_map(|text| named(object, text, users)));
                rows.extend(domain.checks.iter().flat_map(|check| named(object, &check.condition, users)));
            }
            Some(TypeForm::Range { of, .. }) => {
                rows.extend(users_type(*of, None).map(|of| depends(object, of, 0, b'n')));
            }
            Some(TypeForm::Multirange(range)) => {
                rows.push(depends(object, (TYPE_CATALOG, range.oid()), 0, b'i'))
            }
            Some(TypeForm::Enum(_)) | None => {}
        }
    }
    for found in source.routines() {
        let (object, Some(routine)) = ((FUNCTIONS, found.id), &found.routine) else { continue };
        rows.push(depends(object, (SCHEMAS, found.schema), 0, b'n'));
        if routine.sql_body.is_some()
            && let Some(all) = routine_with_body(source, &found, users)
        {
            rows.extend(all);
            continue;
        }
        let given = routine.args.iter().map(|arg| (arg.ty.kind, arg.domain));
        let types = given.chain([(routine.result.ty.kind, routine.result.domain)]);
        let needed: BTreeSet<_> = types.filter_map(|(kind, domain)| users_type(kind, domain)).collect();
        rows.extend(needed.into_iter().map(|needed| depends(object, needed, 0, b'n')));
        let texts = routine.args.iter().filter_map(|arg| arg.default.as_ref());
        rows.extend(texts.flat_map(|text| named(object, text, users)));
    }
}

/// Returns the dependencies of a routine with a SQL-standard body, other than on its schema.
///
/// A body without bindings is bound here, because pg_dump must restore it after what it uses.
fn routine_with_body(source: &dyn CatalogSource, desc: &Arc<TableDesc>, users: &Users) -> Option<Vec<Row>> {
    let bound = super::definition::bound(source, &source.text(), |binder| binder.with_bound_body(desc))?;
    let all = source.reader()?.catalog.dependencies_of(&bound);
    let all: BTreeSet<_> = all.into_iter().map(|(_, needed)| needed.on).collect();
    let uses_column = |id: u32| all.iter().any(|on| on.object == id && matches!(on.part, Part::Column(_)));
    let object = (FUNCTIONS, desc.id);
    let rows = all.iter().filter_map(|on| match (on.part, *users.get(&on.object)?) {
        (Part::Column(attnum), _) => Some(needs(object, on.object, attnum, b'n')),
        (Part::Constraint(index), _) => Some(depends(object, (CONSTRAINTS, constraint_oid(index)), 0, b'n')),
        (_, RELATIONS) if uses_column(on.object) => None,
        (_, class) => Some(depends(object, (class, on.object), 0, b'n')),
    });
    Some(rows.collect())
}

/// What constraints and indexes of a table need.
fn constraints(source: &dyn CatalogSource, table: &TableDesc, users: &Users, rows: &mut Vec<Row>) {
    for index in table.indexes.iter().filter(|index| visible(table, index)) {
        let plain = index.positions().map(|position| table.columns[position].attnum);
        let of_expressions = index.expressions().flat_map(|expression| expression.columns.iter().copied());
        let columns: BTreeSet<i16> = plain.chain(of_expressions).collect();
        let mut object = (RELATIONS, index.id);
        if index.primary_key || index.constraint {
            let constraint = (CONSTRAINTS, constraint_oid(index.id));
            rows.push(depends(object, constraint, 0, b'i'));
            object = constraint;
        }
        rows.extend(columns.iter().map(|column| needs(object, table.id, *column, b'a')));
    }
    for check in &table.checks {
        let columns = if check.columns.is_empty() { &[0][..] } else { &check.columns };
        rows.extend(columns.iter().map(|column| needs((CONSTRAINTS, check.id), table.id, *column, b'a')));
        rows.extend(named((CONSTRAINTS, check.id), &check.condition, users));
    }
    for key in &table.foreign_keys {
        let object = (CONSTRAINTS, key.id);
        rows.extend(key.columns.iter().map(|column| needs(object, table.id, *column, b'a')));
        rows.extend(key.referenced.iter().map(|column| needs(object, key.table, *column, b'n')));
        let parent = source.relation(key.table);
        let index = parent.and_then(|parent| Some(parent.indexes[key.index_of(&parent)?].id));
        rows.extend(index.map(|index| needs(object, index, 0, b'n')));
    }
}

/// What the triggers, policies and rules of a relation need.
fn members(relation: &TableDesc, users: &Users, rows: &mut Vec<Row>) {
    if relation.triggers.is_empty() && relation.policies.is_empty() && relation.rules.is_empty() {
        return;
    }
    let all = relation.dependencies();
    let mut found = BTreeSet::new();
    for Dependency { by, on, strength } in &all {
        let object = match *by {
            Part::Trigger(id) => (TRIGGERS, id),
            Part::Policy(id) => (POLICIES, id),
            Part::Rule(id) => (RULES, id),
            _ => continue,
        };
        let Some(class) = users.get(&on.object) else { continue };
        // What needs a column needs its relation, too.
        let is_column = |other: &Dependency| {
            (other.by, other.on.object) == (*by, on.object) && matches!(other.on.part, Part::Column(_))
        };
        found.insert(match (on.part, strength) {
            (Part::Column(attnum), _) => (object, (*class, on.object), attnum, b'n'),
            (Part::Trigger(whole), _) => (object, (TRIGGERS, whole), 0, b'P'),
            (_, Strength::Auto) => (object, (*class, on.object), 0, b'a'),
            _ if all.iter().any(is_column) => continue,
            _ => (object, (*class, on.object), 0, b'n'),
        });
    }
    rows.extend(found.into_iter().map(|(object, other, column, kind)| depends(object, other, column, kind)));
}

/// What aggregates, operators and casts are made of.
fn defined(source: &dyn CatalogSource, users: &Users, rows: &mut Vec<Row>) {
    let mut all = source.routines();
    all.retain(|desc| desc.routine.as_ref().is_some_and(|routine| routine.aggregate.is_some()));
    all.extend(source.operators().into_iter().chain(source.casts()));
    for desc in all {
        let class = match desc.kind {
            RelationKind::Operator => OPERATORS,
            RelationKind::Cast => CASTS,
            _ => FUNCTIONS,
        };
        if class == OPERATORS {
            rows.push(depends((class, desc.id), (SCHEMAS, desc.schema), 0, b'n'));
        }
        let used: BTreeSet<u32> = desc.dependencies().iter().map(|needed| needed.on.object).collect();
        let used = used.into_iter().filter_map(|id| Some((*users.get(&id)?, id)));
        rows.extend(used.map(|used| depends((class, desc.id), used, 0, b'n')));
    }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    let relations = source.relations();
    let mut users: Users = relations.iter().map(|found| (found.id, RELATIONS)).collect();
    users.extend(source.types().iter().map(|found| (found.id, TYPE_CATALOG)));
    users.extend(source.routines().iter().map(|found| (found.id, FUNCTIONS)));
    users.extend(source.operators().iter().map(|found| (found.id, OPERATORS)));
    types_and_routines(source, &users, &mut rows);
    for relation in &relations {
        constraints(source, relation, &users, &mut rows);
        members(relation, &users, &mut rows);
        let object = (RELATIONS, relation.id);
        rows.push(depends(object, (SCHEMAS, relation.schema), 0, b'n'));
        if relation.kind != RelationKind::Sequence {
            // The type of its rows, which has its OID, and that of arrays over them.
            let row = (TYPE_CATALOG, relation.id);
            rows.push(depends(row, object, 0, b'i'));
            let array = relation.row_type().array();
            rows.extend(array.map(|array| depends((TYPE_CATALOG, array.oid()), row, 0, b'i')));
            for column in &relation.columns {
                let needed = users_type(column.ty.kind, column.domain);
                rows.extend(needed.map(|needed| of_column(relation.id, column.attnum, needed)));
            }
        }
        let kind = if relation.is_partition() { b'a' } else { b'n' };
        let parents = relation.parents.iter();
        rows.extend(parents.map(|parent| needs((RELATIONS, relation.id), *parent, 0, kind)));
        if let Some((table, attnum)) = relation.sequence.as_ref().and_then(|sequence| sequence.owned_by) {
            let owner = relations.iter().find(|owner| owner.id == table);
            let column = owner.and_then(|owner| owner.columns.iter().find(|column| column.attnum == attnum));
            let is_identity = column.is_some_and(|column| column.identity.is_some());
            let kind = if is_identity { b'i' } else { b'a' };
            rows.push(needs((RELATIONS, relation.id), table, attnum, kind));
        }
        if let Some(view) = &relation.view {
            let rule = (RULES, RULE_OIDS + relation.id);
            rows.push(needs(rule, relation.id, 0, b'i'));
            for used in view.relations.iter().filter(|used| used.id >= FIRST_USER_OID) {
                // What needs a column needs its relation, too.
                let columns = used.columns.iter().filter(|column| column.is_used);
                let columns: Vec<i16> = columns.map(|column| column.attnum).collect();
                let columns = if columns.is_empty() { &[0][..] } else { &columns };
                rows.extend(columns.iter().map(|column| needs(rule, used.id, *column, b'n')));
            }
            let by_key = view.relations.iter().filter(|used| used.by_key);
            let keys = by_key.filter_map(|used| Some(source.relation(used.id)?.indexes.first()?.id));
            rows.extend(keys.map(|key| depends(rule, (CONSTRAINTS, constraint_oid(key)), 0, b'n')));
            let others = users.iter().filter(|(_, class)| **class != RELATIONS);
            let others = others.map(|(id, class)| (*id, *class)).collect();
            rows.extend(named(rule, &view.query, &others));
        }
    }
    for (id, table, attnum, default) in defaults(source) {
        rows.push(needs((DEFAULTS, id), table.id, attnum, b'a'));
        rows.extend(named((DEFAULTS, id), &default, &users));
    }
    defined(source, &users, &mut rows);
    // What came with an extension is not dumped by itself.
    let types = TYPES.iter().filter(|info| !info.kind.is_array());
    rows.extend(types.filter_map(|info| {
        let extension = super::extension_of(source, info.kind)?;
        Some(depends((TYPE_CATALOG, info.kind.oid()), (EXTENSIONS, extension.id), 0, b'e'))
    }));
    rows.iter_mut().for_each(|row| use_client_attnums(source, row));
    rows
}

/// Converts the stored attribute numbers in both (class, object, column) triples of a row.
fn use_client_attnums(source: &dyn CatalogSource, row: &mut Row) {
    for address in row.chunks_exact_mut(3) {
        if let [Datum::Oid(RELATIONS), Datum::Oid(id), Datum::Int4(attnum)] = address
            && *attnum > 0
            && let Some(table) = source.relation(*id)
        {
            *attnum = table.client_attnum(*attnum as i16).into();
        }
    }
}
