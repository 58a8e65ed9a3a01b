//! `pg_type`: types.

use super::cell::*;
use super::definition::expression;
use super::{CatalogSource, Row};
use crate::catalog::{RelationKind, TypeForm};
use crate::func::proc_oid;
use crate::func::support::{self, Use};
use crate::types::array::delimiter;
use crate::types::builtin::TYPES;
use crate::types::domain::array_over;
use crate::types::{Category, Repr};

view! {
    PG_CATALOG "pg_type" 1247 { "oid" Oid, "typname" Name, "typnamespace" Oid, "typowner" Oid, "typlen" Int2, "typbyval" Bool, "typtype" InternalChar, "typcategory" InternalChar, "typispreferred" Bool, "typisdefined" Bool, "typdelim" InternalChar, "typrelid" Oid, "typsubscript" Regproc, "typelem" Oid, "typarray" Oid, "typinput" Regproc, "typoutput" Regproc, "typreceive" Regproc, "typsend" Regproc, "typmodin" Regproc, "typmodout" Regproc, "typanalyze" Regproc, "typalign" InternalChar, "typstorage" InternalChar, "typnotnull" Bool, "typbasetype" Oid, "typtypmod" Int4, "typndims" Int4, "typcollation" Oid, "typdefaultbin" PgNodeTree, "typdefault" Text, "typacl" AclitemArray }
}

/// What distinguishes a type's row from others.
struct Entry<'a> {
    kind: TypeKind,
    name: &'a str,
    schema: u32,
    owner: u32,
    /// `typtype`
    class: u8,
    /// `typrelid`
    relation: u32,
    /// Names of its functions.
    support: &'a dyn Fn(Use) -> Option<String>,
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for info in TYPES {
        let pseudo = info.category == Category::Pseudo || info.name == "unknown";
        rows.push(row(&Entry {
            kind: info.kind,
            name: info.name,
            schema: super::schema_of_builtin(source, info.kind),
            owner: OWNER,
            class: match info.kind.repr() {
                _ if pseudo => b'p',
                Repr::Range => b'r',
                Repr::Multirange => b'm',
                _ => b'b',
            },
            relation: 0,
            support: &|purpose| support::name_of(info, purpose),
        }));
    }
    for ty in source.types() {
        let (Some(kind), Some(definition)) = (ty.type_kind(), &ty.definition) else { continue };
        let entry = Entry {
            kind,
            name: &ty.name,
            schema: ty.schema,
            owner: ty.owner,
            class: b'b',
            relation: 0,
            support: &|_| None,
        };
        let users = |stem: &'static str| move |purpose| support::name_for(stem, purpose);
        match &definition.form {
            TypeForm::Enum(_) => rows.push(row(&Entry { class: b'e', support: &users("enum"), ..entry })),
            TypeForm::Range { .. } => {
                rows.push(row(&Entry { class: b'r', support: &users("range"), ..entry }))
            }
            TypeForm::Multirange(_) => {
                rows.push(row(&Entry { class: b'm', support: &users("multirange"), ..entry }));
            }
            TypeForm::Composite(_) => {
                rows.push(row(&Entry { class: b'c', relation: ty.id, support: &users("record"), ..entry }));
            }
            TypeForm::Domain(domain) => {
                let support = |purpose| match purpose {
                    Use::Input => Some("domain_in".to_owned()),
                    Use::Receive => Some("domain_recv".to_owned()),
                    Use::Output | Use::Send => support::name_of(kind.info(), purpose),
                    _ => None,
                };
                let mut of_domain = row(&Entry { class: b'd', support: &support, ..entry });
                let default = domain
                    .default
                    .as_ref()
                    .map_or(Datum::Null, |d| text(&expression(source, d, &[], false).text));
                VIEW.set(
                    &mut of_domain,
                    &[
                        ("oid", oid(ty.id)),
                        ("typsubscript", oid(0)),
                        ("typelem", oid(0)),
                        ("typarray", oid(kind.array().map_or(0, |_| array_over(ty.id)))),
                        ("typcollation", oid(collation_of(domain.collation.as_deref(), kind))),
                        ("typnotnull", flag(domain.not_null)),
                        ("typbasetype", oid(domain.over.unwrap_or(kind.oid()))),
                        ("typtypmod", int4(domain.base.modifier)),
                        ("typdefaultbin", domain.default.as_deref().map_or(Datum::Null, text)),
                        ("typdefault", default),
                    ],
                );
                rows.push(of_domain);
                if let Some(array) = kind.array() {
                    let name = format!("_{}", ty.name);
                    let support = |purpose| support::name_of(TypeKind::TextArray.info(), purpose);
                    let mut of_array = row(&Entry { kind: array, name: &name, support: &support, ..entry });
                    let collation = collation_of(domain.collation.as_deref(), kind);
                    let own = [
                        ("oid", oid(array_over(ty.id))),
                        ("typelem", oid(ty.id)),
                        ("typcollation", oid(collation)),
                    ];
                    VIEW.set(&mut of_array, &own);
                    rows.push(of_array);
                }
                continue;
            }
        }
        if let Some(array) = kind.array() {
            let name = format!("_{}", ty.name);
            let support = |purpose| support::name_of(TypeKind::TextArray.info(), purpose);
            rows.push(row(&Entry { kind: array, name: &name, support: &support, ..entry }));
        }
    }
    for table in source.relations().iter().filter(|table| table.kind != RelationKind::Sequence) {
        let entry = Entry {
            kind: table.row_type(),
            name: &table.name,
            schema: table.schema,
            owner: table.owner,
            class: b'c',
            relation: table.id,
            support: &|purpose| support::name_for("record", purpose),
        };
        rows.push(row(&entry));
        rows.extend(table.row_type().array().map(|array| {
            let name = format!("_{}", table.name);
            let support = |purpose| support::name_of(TypeKind::TextArray.info(), purpose);
            row(&Entry { kind: array, name: &name, class: b'b', relation: 0, support: &support, ..entry })
        }));
    }
    rows.sort_by_key(|r| r[0].as_i64());
    rows
}

fn row(entry: &Entry<'_>) -> Row {
    let Entry { kind, .. } = *entry;
    let info = kind.info();
    let support = |purpose| oid((entry.support)(purpose).and_then(|name| proc_oid(&name)).unwrap_or(0));
    let subscript = match kind {
        TypeKind::Name => Some("raw_array_subscript_handler"),
        _ => kind.is_array().then_some("array_subscript_handler"),
    };
    VIEW.row(&[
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
        ("typsubscript", oid(subscript.and_then(proc_oid).unwrap_or(0))),
        ("typelem", oid(element(kind))),
        ("typarray", oid(kind.array().map_or(0, TypeKind::oid))),
        ("typinput", support(Use::Input)),
        ("typoutput", support(Use::Output)),
        ("typreceive", support(Use::Receive)),
        ("typsend", support(Use::Send)),
        ("typmodin", support(Use::ModifierInput)),
        ("typmodout", support(Use::ModifierOutput)),
        ("typanalyze", oid(0)),
        ("typalign", letter(alignment(kind))),
        ("typstorage", letter(natural_storage(kind))),
        ("typnotnull", flag(false)),
        ("typbasetype", oid(0)),
        ("typtypmod", int4(-1)),
        ("typndims", int4(0)),
        ("typcollation", oid(collation(kind))),
    ])
}

/// `typelem`; names give single characters, too.
fn element(kind: TypeKind) -> u32 {
    let element = if kind == Name { Some(InternalChar) } else { kind.element() };
    element.map_or(0, TypeKind::oid)
}
