//! `pg_depend`: the dependencies that pg_dump and other tools need in order to restore objects in a
//! valid order. Cairn's own DROP does not read this view. It uses the descriptors
//! (`sql/catalog/src/dependency.rs`).
//!
//! Each row belongs to the descriptor that holds its dependent object. A lookup by `objid` or
//! `refobjid` builds the rows of only those descriptors that can have a match.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_sql_catalog::dependency::{Dependency, DependencyType, Part};
use cairn_sql_catalog::descriptor::extension::Extension;
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::tree::objects_in;
use cairn_sql_catalog::{Catalog, Descriptor, DescriptorKind, TypeForm};
use cairn_sql_types::builtin::TYPES;
use cairn_sql_types::domain::array_oid;
use cairn_sql_types::{StoredDefinition, Type};

use super::pg_attrdef::{defaults, possible_owners};
use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_depend" 2608 { "classid" Oid, "objid" Oid, "objsubid" Int4, "refclassid" Oid, "refobjid" Oid, "refobjsubid" Int4, "deptype" InternalChar }
}

/// OIDs of the system catalogs, as used in `classid` and `refclassid`.
const SCHEMAS: u32 = 2615;
const FUNCTIONS: u32 = 1255;
const RELATIONS: u32 = 1259;
const DEFAULTS: u32 = 2604;
const RULES: u32 = 2618;
const CONSTRAINTS: u32 = 2606;
const TYPE_CATALOG: u32 = 1247;
const EXTENSIONS: u32 = 3079;
const COLLATIONS: u32 = 3456;
const OPERATORS: u32 = 2617;
const CASTS: u32 = 2605;
const TRIGGERS: u32 = 2620;
const EVENT_TRIGGERS: u32 = 3466;
const POLICIES: u32 = 3256;
const STATISTICS: u32 = 3381;

/// Builds a row for a dependency on a relation or, if `column` is not 0, on one of its columns.
fn relation_dep_row(object: (u32, u32), relation: u32, column: i16, kind: u8) -> Row {
    dep_row(object, (RELATIONS, relation), column, kind)
}

fn dep_row((class, id): (u32, u32), (other_class, other): (u32, u32), column: i16, kind: u8) -> Row {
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

/// Builds the row for a column's dependency on its type.
fn column_type_row(relation: u32, column: i16, ty: (u32, u32)) -> Row {
    let mut row = dep_row((RELATIONS, relation), ty, 0, b'n');
    VIEW.set(&mut row, &[("objsubid", int4(column.into()))]);
    row
}

/// Returns the address of a user-defined type, or `None` for a built-in type.
fn user_type_address(ty: Type) -> Option<(u32, u32)> {
    TypeKind::from_oid(ty.named_oid().0).is_none().then(|| (TYPE_CATALOG, ty.oid()))
}

/// Returns the OID of the system catalog that lists a user-defined object.
fn class_of(catalog: &Catalog, id: u32) -> Option<u32> {
    Some(match catalog.get(id)? {
        Descriptor::Relation(_) => RELATIONS,
        Descriptor::Type(_) => TYPE_CATALOG,
        Descriptor::Routine(_) => FUNCTIONS,
        Descriptor::Operator(_) => OPERATORS,
        Descriptor::Collation(_) => COLLATIONS,
        other => other.search_kind()?.catalog_oid(),
    })
}

/// Returns, in OID order, a superset of the descriptors that have rows which the scan needs.
fn candidates<'a>(source: &dyn CatalogSource, catalog: &'a Catalog) -> Vec<&'a Descriptor> {
    let ids: BTreeSet<u32> = if let Some(Datum::Oid(id)) = source.required_value("objid") {
        holders(catalog, id)
    } else if let Some(Datum::Oid(id)) = source.required_value("refobjid") {
        let mut ids = holders(catalog, id);
        for holder in ids.clone() {
            ids.extend(catalog.possible_dependents(holder));
            for key in
                [ObjectKey::Container(holder), ObjectKey::IndirectUser(holder), ObjectKey::MemberOf(holder)]
            {
                ids.extend(catalog.objects_with(key).map(|object| object.id));
            }
        }
        ids
    } else {
        return catalog.all().collect();
    };
    ids.into_iter().filter_map(|id| catalog.get(id)).collect()
}

/// Returns the OIDs of the descriptors that may hold the object with this OID, in any class.
fn holders(catalog: &Catalog, id: u32) -> BTreeSet<u32> {
    let bases = [id, index_of_constraint(id), TypeKind::row_type_table(id), id & !RULE_OIDS];
    let mut ids = BTreeSet::from(bases);
    for base in bases {
        ids.extend(catalog.objects_with(ObjectKey::Part(base)).map(|object| object.id));
    }
    ids.extend(catalog.user_type(id).map(|ty| ty.id));
    ids.extend(possible_owners(catalog, id).map(|table| table.id));
    if is_domain_constraint(id) {
        // Such an OID does not determine its domain.
        ids.extend(catalog.types().filter(|ty| ty.domain().is_some()).map(|ty| ty.id));
    }
    ids
}

/// Builds rows for the dependencies of `object` on the objects that a stored definition uses.
fn text_dep_rows<'a>(
    object: (u32, u32),
    text: &StoredDefinition,
    catalog: &'a Catalog,
) -> impl Iterator<Item = Row> + use<'a> {
    let used: BTreeSet<u32> = objects_in(text).into_iter().map(|used| used.object).collect();
    used.into_iter().filter_map(move |id| Some(dep_row(object, (class_of(catalog, id)?, id), 0, b'n')))
}

/// Adds the dependencies of text search objects.
fn add_text_search_rows(objects: &[&Descriptor], rows: &mut Vec<Row>) {
    let (dictionaries, templates) = (super::pg_ts::DICT.oid, super::pg_ts::TEMPLATE.oid);
    for found in objects {
        let Some(kind) = found.search_kind() else { continue };
        let (class, id) = (kind.catalog_oid(), found.id);
        rows.push(dep_row((class, id), (SCHEMAS, found.schema), 0, b'n'));
        let Some(desc) = found.as_text_search() else {
            rows.extend(
                [dictionaries, templates].map(|class| dep_row((class, id), (EXTENSIONS, id), 0, b'e')),
            );
            continue;
        };
        let used_class = if class == dictionaries { templates } else { dictionaries };
        let used = desc.definition.references().into_iter();
        rows.extend(used.map(|used| dep_row((class, id), (used_class, used), 0, b'n')));
    }
}

/// Adds the dependencies of types and routines, including those on their schemas.
fn add_type_and_routine_rows(objects: &[&Descriptor], catalog: &Catalog, rows: &mut Vec<Row>) {
    for ty in objects.iter().filter_map(|object| object.as_type()) {
        let object = (TYPE_CATALOG, ty.id);
        rows.push(dep_row(object, (SCHEMAS, ty.schema), 0, b'n'));
        match &ty.form {
            TypeForm::Composite(fields) => {
                // The fields belong to a relation that is an internal part of the type.
                rows.push(dep_row((RELATIONS, ty.id), object, 0, b'i'));
                for (position, field) in (1..).zip(fields) {
                    let needed = user_type_address(field.ty);
                    rows.extend(needed.map(|needed| column_type_row(ty.id, position, needed)));
                }
            }
            TypeForm::Domain(domain) => {
                let array = domain.base.kind.array().map(|_| (TYPE_CATALOG, array_oid(ty.id)));
                rows.extend(array.map(|array| dep_row(array, object, 0, b'i')));
                let checks = domain.constraints().map(|(number, _)| domain_constraint_oid(ty.id, number));
                rows.extend(checks.map(|check| dep_row((CONSTRAINTS, check), object, 0, b'a')));
                let base = user_type_address(domain.base);
                rows.extend(base.map(|base| dep_row(object, base, 0, b'n')));
                rows.extend(domain.default.iter().flat_map(|text| text_dep_rows(object, text, catalog)));
                rows.extend(
                    domain.checks.iter().flat_map(|check| text_dep_rows(object, &check.condition, catalog)),
                );
            }
            TypeForm::Range { subtype, .. } => {
                rows.extend(
                    user_type_address(Type::new(*subtype)).map(|subtype| dep_row(object, subtype, 0, b'n')),
                );
            }
            TypeForm::Multirange(range) => rows.push(dep_row(object, (TYPE_CATALOG, range.oid()), 0, b'i')),
            TypeForm::Enum(_) => {}
        }
    }
    for found in objects.iter().filter_map(|object| object.as_routine()) {
        let (object, routine) = ((FUNCTIONS, found.id), &found.definition);
        rows.push(dep_row(object, (SCHEMAS, found.schema), 0, b'n'));
        if routine.sql_body.is_some() {
            rows.extend(query_dep_rows(object, &Descriptor::from(found), catalog));
            continue;
        }
        let types = routine.args.iter().map(|arg| arg.ty).chain([routine.result.ty]);
        let needed: BTreeSet<_> = types.filter_map(user_type_address).collect();
        rows.extend(needed.into_iter().map(|needed| dep_row(object, needed, 0, b'n')));
        let texts = routine.args.iter().filter_map(|arg| arg.default.as_ref());
        rows.extend(texts.flat_map(|text| text_dep_rows(object, text, catalog)));
    }
}

/// Returns the dependencies of the body of a routine or the query of a view, whose address is
/// `object`. Those on the schema are omitted.
fn query_dep_rows(object: (u32, u32), desc: &Descriptor, catalog: &Catalog) -> Vec<Row> {
    let mut all = catalog.dependencies_of(desc);
    all.retain(|(dependent, _)| dependent.part == Part::Whole);
    let all: BTreeSet<_> = all.into_iter().map(|(_, needed)| needed.referenced).collect();
    let uses_column = |id: u32| all.iter().any(|on| on.object == id && matches!(on.part, Part::Column(_)));

    let rows = all.iter().filter_map(|on| match (on.part, class_of(catalog, on.object)?) {
        (Part::Column(attnum), _) => Some(relation_dep_row(object, on.object, attnum, b'n')),
        (Part::Constraint(index), _) => Some(dep_row(object, (CONSTRAINTS, constraint_oid(index)), 0, b'n')),
        (_, RELATIONS) if uses_column(on.object) => None,
        (_, class) => Some(dep_row(object, (class, on.object), 0, b'n')),
    });
    rows.collect()
}

/// Adds the dependencies of a table's constraints and indexes.
fn add_constraint_rows(table: &TableDesc, catalog: &Catalog, rows: &mut Vec<Row>) {
    for index in table.indexes.iter().filter(|index| is_index_visible(table, index)) {
        let plain = index.positions().chain(index.included.iter().copied());
        let plain = plain.map(|position| table.columns[position].attnum);
        let expr_columns = index.expressions().flat_map(|expression| expression.columns.iter().copied());
        let columns: BTreeSet<i16> = plain.chain(expr_columns).collect();
        let mut object = (RELATIONS, index.id);
        if index.primary_key || index.constraint {
            let constraint = (CONSTRAINTS, constraint_oid(index.id));
            rows.push(dep_row(object, constraint, 0, b'i'));
            object = constraint;
        } else if index.positions().next().is_none() && index.included.is_empty() {
            rows.push(relation_dep_row(object, table.id, 0, b'a'));
        }
        rows.extend(columns.iter().map(|column| relation_dep_row(object, table.id, *column, b'a')));
    }
    for check in &table.checks {
        let columns = if check.columns.is_empty() { &[0][..] } else { &check.columns };
        rows.extend(
            columns.iter().map(|column| relation_dep_row((CONSTRAINTS, check.id), table.id, *column, b'a')),
        );
        rows.extend(text_dep_rows((CONSTRAINTS, check.id), &check.condition, catalog));
    }
    for (column, constraint) in table.not_null_constraints() {
        rows.push(relation_dep_row((CONSTRAINTS, constraint.id), table.id, column.attnum, b'a'));
    }
    for key in &table.foreign_keys {
        let object = (CONSTRAINTS, key.id);
        rows.extend(key.columns.iter().map(|column| relation_dep_row(object, table.id, *column, b'a')));
        rows.extend(key.referenced.iter().map(|column| relation_dep_row(object, key.table, *column, b'n')));
        let parent = catalog.table(key.table);
        let index = parent.and_then(|parent| Some(parent.indexes[key.referenced_index(parent)?].id));
        rows.extend(index.map(|index| relation_dep_row(object, index, 0, b'n')));
    }
}

/// Adds the dependencies of a relation's triggers, policies, rules and statistics objects.
fn add_member_rows(relation: &Arc<TableDesc>, catalog: &Catalog, rows: &mut Vec<Row>) {
    for object in &relation.statistics_objects {
        let on_column =
            |attnum: &i16| dep_row((STATISTICS, object.id), (RELATIONS, relation.id), *attnum, b'a');
        rows.extend(object.columns.iter().map(on_column));
        rows.push(dep_row((STATISTICS, object.id), (SCHEMAS, object.schema), 0, b'n'));
    }
    if relation.triggers.is_empty() && relation.policies.is_empty() && relation.rules.is_empty() {
        return;
    }
    let all = Descriptor::from(relation).dependencies();
    let mut found = BTreeSet::new();
    for Dependency { dependent, referenced, kind: strength } in &all {
        let object = match *dependent {
            Part::Trigger(id) => (TRIGGERS, id),
            Part::Policy(id) => (POLICIES, id),
            Part::Rule(id) => (RULES, id),
            _ => continue,
        };
        let Some(class) = class_of(catalog, referenced.object) else { continue };
        // A dependency on a column implies one on its relation, so that row is omitted.
        let is_column = |other: &Dependency| {
            (other.dependent, other.referenced.object) == (*dependent, referenced.object)
                && matches!(other.referenced.part, Part::Column(_))
        };
        found.insert(match (referenced.part, strength) {
            (Part::Column(attnum), _) => (object, (class, referenced.object), attnum, b'n'),
            (Part::Trigger(whole), _) => (object, (TRIGGERS, whole), 0, b'P'),
            (_, DependencyType::Auto) => (object, (class, referenced.object), 0, b'a'),
            _ if all.iter().any(is_column) => continue,
            _ => (object, (class, referenced.object), 0, b'n'),
        });
    }
    rows.extend(found.into_iter().map(|(object, other, column, kind)| dep_row(object, other, column, kind)));
}

/// Adds the dependencies of and on user-defined collations.
fn add_collation_rows(objects: &[&Descriptor], rows: &mut Vec<Row>) {
    for collation in objects.iter().filter_map(|object| object.as_collation()) {
        rows.push(dep_row((COLLATIONS, collation.id), (SCHEMAS, collation.schema), 0, b'n'));
    }
    for object in objects {
        let class = match object {
            Descriptor::Relation(_) => RELATIONS,
            Descriptor::Type(_) => TYPE_CATALOG,
            _ => continue,
        };
        for (part, id) in object.declared_collations() {
            let collation = (COLLATIONS, id);
            rows.push(match part {
                Part::Column(attnum) => column_type_row(object.id, attnum, collation),
                Part::Index(index) | Part::Constraint(index) => {
                    dep_row((RELATIONS, index), collation, 0, b'n')
                }
                _ => dep_row((class, object.id), collation, 0, b'n'),
            });
        }
    }
}

/// Adds the dependencies of aggregates, operators and casts.
fn add_define_rows(objects: &[&Descriptor], catalog: &Catalog, rows: &mut Vec<Row>) {
    for desc in objects {
        let class = match desc {
            Descriptor::Routine(routine) if routine.definition.aggregate.is_some() => FUNCTIONS,
            Descriptor::Operator(_) => OPERATORS,
            Descriptor::Cast(_) => CASTS,
            _ => continue,
        };
        if class == OPERATORS {
            rows.push(dep_row((class, desc.id), (SCHEMAS, desc.schema), 0, b'n'));
        }
        let used: BTreeSet<u32> = desc.dependencies().iter().map(|needed| needed.referenced.object).collect();
        let used = used.into_iter().filter_map(|id| Some((class_of(catalog, id)?, id)));
        rows.extend(used.map(|used| dep_row((class, desc.id), used, 0, b'n')));
    }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    let catalog = source.objects();
    let objects = candidates(source, &catalog);
    let relations: Vec<Arc<TableDesc>> =
        objects.iter().filter_map(|object| object.as_table()).cloned().collect();
    add_text_search_rows(&objects, &mut rows);
    add_collation_rows(&objects, &mut rows);
    add_type_and_routine_rows(&objects, &catalog, &mut rows);
    for relation in &relations {
        add_constraint_rows(relation, &catalog, &mut rows);
        add_member_rows(relation, &catalog, &mut rows);
        let object = (RELATIONS, relation.id);
        rows.push(dep_row(object, (SCHEMAS, relation.schema), 0, b'n'));
        if relation.kind != DescriptorKind::Sequence {
            // The row type, which has the relation's OID, and its array type.
            let row = (TYPE_CATALOG, relation.id);
            rows.push(dep_row(row, object, 0, b'i'));
            let array = relation.row_type().array();
            rows.extend(array.map(|array| dep_row((TYPE_CATALOG, array.oid()), row, 0, b'i')));
            for column in &relation.columns {
                let needed = user_type_address(column.ty);
                rows.extend(needed.map(|needed| column_type_row(relation.id, column.attnum, needed)));
            }
        }
        let kind = if relation.is_partition() { b'a' } else { b'n' };
        let parents = relation.parents.iter();
        rows.extend(parents.map(|parent| relation_dep_row((RELATIONS, relation.id), *parent, 0, kind)));
        if let Some((table, attnum)) = relation.sequence.as_ref().and_then(|sequence| sequence.owned_by) {
            let owner = catalog.table(table);
            let column = owner.and_then(|owner| owner.columns.iter().find(|column| column.attnum == attnum));
            let is_identity = column.is_some_and(|column| column.identity.is_some());
            let kind = if is_identity { b'i' } else { b'a' };
            rows.push(relation_dep_row((RELATIONS, relation.id), table, attnum, kind));
        }
        if relation.view.is_some() {
            let rule = (RULES, RULE_OIDS + relation.id);
            rows.push(relation_dep_row(rule, relation.id, 0, b'i'));
            rows.extend(query_dep_rows(rule, &Descriptor::from(relation), &catalog));
        }
    }
    for (id, table, attnum, default) in defaults(&catalog, &relations) {
        let generated = table.position_of(attnum).and_then(|at| table.columns[at].generated.as_ref());
        let kind = if generated.is_some() { b'i' } else { b'a' };
        rows.push(relation_dep_row((DEFAULTS, id), table.id, attnum, kind));
        let inputs = generated.iter().flat_map(|expression| &expression.columns);
        rows.extend(inputs.map(|input| relation_dep_row((DEFAULTS, id), table.id, *input, b'n')));
        rows.extend(text_dep_rows((DEFAULTS, id), &default, &catalog));
    }
    add_define_rows(&objects, &catalog, &mut rows);
    for database in source.databases().iter().filter(|database| database.name == source.database()) {
        let triggers = database.event_triggers.iter();
        rows.extend(
            triggers
                .map(|trigger| dep_row((EVENT_TRIGGERS, trigger.id), (FUNCTIONS, trigger.function), 0, b'n')),
        );
    }
    // Mark extension members, so that pg_dump does not dump them separately.
    for object in &objects {
        let address = (super::pg_description::class_of(object.kind), object.id);
        // The catalog may also have the schemas of other databases.
        let extension = object.member_of().filter(|id| catalog.get(*id).is_some());
        rows.extend(extension.map(|id| dep_row(address, (EXTENSIONS, id), 0, b'e')));
    }
    let types = TYPES.iter().filter(|info| !info.kind.is_array());
    rows.extend(types.filter_map(|info| {
        let extension = crate::extension_of(source, info.kind)?;
        Some(dep_row((TYPE_CATALOG, info.kind.oid()), (EXTENSIONS, extension.id), 0, b'e'))
    }));
    let (catalog, extensions) = (source.objects(), source.extensions());
    for extension in &extensions {
        let (address, domain) = ((EXTENSIONS, extension.id), catalog.extension_domain(&extension.name));
        rows.extend(domain.map(|domain| dep_row((TYPE_CATALOG, domain.id), address, 0, b'e')));
        if let Some(version) = &extension.installed {
            rows.extend(version.requires.iter().map(|id| dep_row(address, (EXTENSIONS, *id), 0, b'n')));
        }
        let required = Extension::named(&extension.name).and_then(Extension::requires);
        let required = extensions.iter().find(|other| Some(other.name.as_str()) == required);
        rows.extend(required.map(|other| dep_row(address, (EXTENSIONS, other.id), 0, b'n')));
    }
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
