//! `pg_type`: types.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use cairn_sql_catalog::system::DESCRIPTORS;
use cairn_sql_catalog::{DescriptorKind, ObjectHeader, TypeForm};
use cairn_sql_expr::func::proc_oid;
use cairn_sql_expr::func::support::{EXTENSION_PREFIXES, IO_FUNCTIONS};
use cairn_sql_types::array::delimiter;
use cairn_sql_types::builtin::TYPES;
use cairn_sql_types::domain::array_oid;
use cairn_sql_types::{Category, Repr, bootstrap};

use crate::bootstrap_filter::SIGNATURE_TYPES;
use crate::cell::*;
use crate::deparse::expression;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_type" 1247 { "oid" Oid, "typname" Name, "typnamespace" Oid, "typowner" Oid, "typlen" Int2, "typbyval" Bool, "typtype" InternalChar, "typcategory" InternalChar, "typispreferred" Bool, "typisdefined" Bool, "typdelim" InternalChar, "typrelid" Oid, "typsubscript" Regproc, "typelem" Oid, "typarray" Oid, "typinput" Regproc, "typoutput" Regproc, "typreceive" Regproc, "typsend" Regproc, "typmodin" Regproc, "typmodout" Regproc, "typanalyze" Regproc, "typalign" InternalChar, "typstorage" InternalChar, "typnotnull" Bool, "typbasetype" Oid, "typtypmod" Int4, "typndims" Int4, "typcollation" Oid, "typdefaultbin" PgNodeTree, "typdefault" Text, "typacl" AclitemArray }
}

/// The columns of `pg_type` that cannot be derived from the type kind alone.
struct TypeRow<'a> {
    kind: TypeKind,
    name: &'a str,
    schema: u32,
    owner: u32,
    /// `typtype`
    class: u8,
    /// `typrelid`
    relation: u32,
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (filter, catalog) = (KeyFilter::of(source, &VIEW), source.objects());
    // An array type is described with its element type.
    let element = KeyFilter {
        oid: filter.oid.map(|oid| catalog.type_header(oid).map_or(oid, |element| element.id)),
        name: filter.name.as_ref().map(|name| name.strip_prefix('_').unwrap_or(name).to_owned()),
        schema: filter.schema,
    };
    let mut objects = filter.candidates(&catalog);
    if (element.oid, &element.name) != (filter.oid, &filter.name) {
        objects.extend(element.candidates(&catalog));
        objects.sort_unstable_by_key(|object| object.id);
        objects.dedup_by_key(|object| object.id);
    }
    let mut rows = Vec::new();
    let is_wanted = |kind: TypeKind, name: &str| filter.accepts_oid(kind.oid()) && filter.accepts_name(name);
    for info in TYPES.iter().filter(|info| is_wanted(info.kind, info.name)) {
        if info.kind.is_spatial() && !crate::has_postgis(source) {
            continue;
        }
        let pseudo = info.category == Category::Pseudo || info.name == "unknown";
        rows.push(row(&TypeRow {
            kind: info.kind,
            name: info.name,
            schema: crate::schema_of_builtin(source, info.kind),
            owner: OWNER,
            class: match info.kind.repr() {
                _ if pseudo => b'p',
                Repr::Range => b'r',
                Repr::Multirange => b'm',
                _ => b'b',
            },
            relation: 0,
        }));
    }
    for id in SIGNATURE_TYPES {
        if filter.accepts_oid(id) && filter.accepts_name(bootstrap::TYPES[&id].text("typname")) {
            rows.push(signature_type_row(id));
        }
    }
    let is_candidate = |built_in: &ObjectHeader| {
        filter.oid.is_none_or(|oid| TypeKind::row_type_table(oid) == built_in.id)
            && (filter.accepts_name(&built_in.name) || element.accepts_name(&built_in.name))
    };
    let types = objects.iter().filter_map(|object| object.as_type()).map(|ty| &**ty);
    for ty in types.chain(crate::STANDARD_DOMAINS.iter().filter(|domain| is_candidate(domain))) {
        let kind = ty.type_kind();
        let entry =
            TypeRow { kind, name: &ty.name, schema: ty.schema, owner: ty.owner, class: b'b', relation: 0 };
        match &ty.form {
            TypeForm::Enum(_) => rows.push(row(&TypeRow { class: b'e', ..entry })),
            TypeForm::Range { .. } => rows.push(row(&TypeRow { class: b'r', ..entry })),
            TypeForm::Multirange(_) => {
                rows.push(row(&TypeRow { class: b'm', ..entry }));
            }
            TypeForm::Composite(_) => {
                rows.push(row(&TypeRow { class: b'c', relation: ty.id, ..entry }));
            }
            TypeForm::Domain(domain) => {
                let mut domain_row = row(&TypeRow { class: b'd', ..entry });
                let default = domain
                    .default
                    .as_ref()
                    .map_or(Datum::Null, |d| text(&expression(source, d, &[], false).text));
                VIEW.set(
                    &mut domain_row,
                    &[
                        ("oid", oid(ty.id)),
                        ("typinput", function("domain_in")),
                        ("typreceive", function("domain_recv")),
                        ("typmodin", oid(0)),
                        ("typmodout", oid(0)),
                        ("typsubscript", oid(0)),
                        ("typelem", oid(0)),
                        ("typarray", oid(kind.array().map_or(0, |_| array_oid(ty.id)))),
                        ("typcollation", oid(collation_of(domain.base))),
                        ("typnotnull", flag(domain.not_null.is_some())),
                        ("typbasetype", oid(domain.base.oid())),
                        (
                            "typtypmod",
                            int4(if domain.base.domain().is_some() { -1 } else { domain.base.modifier }),
                        ),
                        ("typdefaultbin", domain.default.as_deref().map_or(Datum::Null, text)),
                        ("typdefault", default),
                    ],
                );
                rows.push(domain_row);
                if let Some(array) = kind.array() {
                    let name = format!("_{}", ty.name);
                    let mut array_row = row(&TypeRow { kind: array, name: &name, ..entry });
                    let collation = collation_of(domain.base);
                    let cells = [
                        ("oid", oid(array_oid(ty.id))),
                        ("typelem", oid(ty.id)),
                        ("typcollation", oid(collation)),
                    ];
                    VIEW.set(&mut array_row, &cells);
                    rows.push(array_row);
                }
                continue;
            }
        }
        if let Some(array) = kind.array() {
            let name = format!("_{}", ty.name);
            rows.push(row(&TypeRow { kind: array, name: &name, ..entry }));
        }
    }
    let relations = objects.iter().filter_map(|object| object.as_table()).map(|table| &**table);
    let relations = relations.chain(DESCRIPTORS.values().filter(|view| is_candidate(view)));
    for table in relations.filter(|table| table.kind != DescriptorKind::Sequence) {
        let entry = TypeRow {
            kind: table.row_type(),
            name: &table.name,
            schema: table.schema,
            owner: table.owner,
            class: b'c',
            relation: table.id,
        };
        rows.extend(is_wanted(entry.kind, entry.name).then(|| row(&entry)));
        rows.extend(table.row_type().array().and_then(|array| {
            let name = format!("_{}", table.name);
            is_wanted(array, &name)
                .then(|| row(&TypeRow { kind: array, name: &name, class: b'b', relation: 0, ..entry }))
        }));
    }
    rows.sort_by_key(|r| r[0].as_i64());
    rows
}

/// Builds the row for one of [`SIGNATURE_TYPES`], from that of a type with the same storage.
fn signature_type_row(id: u32) -> Row {
    let bootstrap_row = bootstrap::TYPES[&id];
    let name = bootstrap_row.text("typname");
    let kind = if matches!(name, "internal" | "pg_ddl_command") { TypeKind::Int8 } else { TypeKind::Int4 };
    let mut row =
        row(&TypeRow { kind, name, schema: PG_CATALOG_OID, owner: OWNER, class: b'p', relation: 0 });
    let cells = [("typcategory", letter(b'P')), ("typarray", oid(0)), ("typcollation", oid(0))];
    VIEW.set(&mut row, &cells);
    with_bootstrap_row(&VIEW, row, bootstrap_row)
}

fn row(entry: &TypeRow<'_>) -> Row {
    let TypeRow { kind, .. } = *entry;
    let info = kind.info();
    let mut row = VIEW.row(&[
        ("oid", oid(kind.oid())),
        ("typname", name(entry.name)),
        ("typnamespace", oid(entry.schema)),
        ("typowner", oid(entry.owner)),
        ("typlen", Datum::Int2(info.length)),
        ("typbyval", flag(by_value(kind))),
        ("typtype", letter(entry.class)),
        ("typcategory", letter(info.category as u8)),
        ("typispreferred", flag(info.preferred)),
        ("typisdefined", flag(true)),
        ("typdelim", letter(delimiter(kind.element().unwrap_or(kind)))),
        ("typrelid", oid(entry.relation)),
        ("typelem", oid(element(kind))),
        ("typarray", oid(array_type(kind))),
        ("typalign", letter(alignment(kind))),
        ("typstorage", letter(default_storage(kind))),
        ("typnotnull", flag(false)),
        ("typbasetype", oid(0)),
        ("typtypmod", int4(-1)),
        ("typndims", int4(0)),
        ("typcollation", oid(collation(kind))),
    ]);
    VIEW.set(&mut row, functions(kind));
    row
}

/// The map key for the support functions of enums. No built-in enum type exists whose OID could
/// serve.
const ENUMS: u32 = 0;

type SupportFunctions = Vec<(&'static str, Datum)>;

/// Returns the columns that name a type's support functions.
fn functions(kind: TypeKind) -> &'static [(&'static str, Datum)] {
    static BY_TYPE: LazyLock<BTreeMap<u32, SupportFunctions>> = LazyLock::new(|| {
        let to_cells = |bootstrap_row: &bootstrap::BootstrapRow| -> SupportFunctions {
            // Skip the `oid` and `typname` columns.
            bootstrap_row
                .cells()
                .skip(2)
                .map(|(column, _)| (column, oid(bootstrap_row.oid(column))))
                .collect()
        };
        let mut all: BTreeMap<u32, SupportFunctions> =
            bootstrap::TYPES.iter().map(|(id, bootstrap_row)| (*id, to_cells(bootstrap_row))).collect();
        for (kind, stem) in EXTENSION_PREFIXES.into_iter().chain([(TypeKind::AnyEnum, "enum_")]) {
            let cells = IO_FUNCTIONS.map(|(column, end)| (column, function(&format!("{stem}{end}"))));
            let none = ["typsubscript", "typanalyze", "typmodin", "typmodout"].map(|column| (column, oid(0)));
            all.insert(if kind.is_extension() { kind.oid() } else { ENUMS }, [cells, none].concat());
        }
        all
    });
    let fallback = || match kind.repr() {
        Repr::Enum => ENUMS,
        Repr::Range => TypeKind::Int4Range.oid(),
        Repr::Multirange => TypeKind::Int4Multirange.oid(),
        Repr::Record => TypeKind::Record.oid(),
        _ => TypeKind::TextArray.oid(),
    };
    BY_TYPE.get(&kind.oid()).unwrap_or_else(|| &BY_TYPE[&fallback()])
}

fn function(name: &str) -> Datum {
    oid(proc_oid(name).unwrap_or(0))
}

/// Returns `typarray`.
fn array_type(kind: TypeKind) -> u32 {
    kind.array().map_or(0, TypeKind::oid)
}

/// Returns `typelem`. As in PostgreSQL, some types of fixed length have one without being arrays.
fn element(kind: TypeKind) -> u32 {
    let element = match kind {
        TypeKind::Name => Some(InternalChar),
        TypeKind::Point | TypeKind::Line => Some(TypeKind::Float8),
        TypeKind::Lseg | TypeKind::Box => Some(TypeKind::Point),
        _ => kind.element(),
    };
    element.map_or(0, TypeKind::oid)
}
