//! Everything that has a type, and of which type the elements are where that is an array.

use super::cell::*;
use super::information_type::declared;
use super::relation::{Relation, RelationColumn, relations};
use super::{CatalogSource, Row};
use crate::catalog::dependency::Part;
use crate::catalog::privilege::Rights;
use crate::types::domain::split;

views! { INFORMATION_SCHEMA {
    VIEW "element_types" 13493 elements { "object_catalog" Name, "object_schema" Name, "object_name" Name, "object_type" Varchar, "collection_type_identifier" Name, "data_type" Varchar, "character_maximum_length" Int4, "character_octet_length" Int4, "character_set_catalog" Name, "character_set_schema" Name, "character_set_name" Name, "collation_catalog" Name, "collation_schema" Name, "collation_name" Name, "numeric_precision" Int4, "numeric_precision_radix" Int4, "numeric_scale" Int4, "datetime_precision" Int4, "interval_type" Varchar, "interval_precision" Int4, "domain_default" Varchar, "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "scope_catalog" Name, "scope_schema" Name, "scope_name" Name, "maximum_cardinality" Int4, "dtd_identifier" Name }
    ALL_TYPES "data_type_privileges" 13488 all_types { "object_catalog" Name, "object_schema" Name, "object_name" Name, "object_type" Varchar, "dtd_identifier" Name }
} }

/// Something that has a type, and that the session may use.
struct Typed {
    /// Of the object that it is a part of.
    schema: u32,
    name: String,
    class: &'static str,
    /// Its number there.
    number: i32,
    kind: TypeKind,
    /// The domain, or array of a domain, that it is declared as.
    domain: Option<u32>,
}

fn all(source: &dyn CatalogSource) -> Vec<Typed> {
    let mut all = Vec::new();
    for relation in relations(source) {
        let class = match &relation {
            Relation::Table(table) if table.view.is_some() => continue,
            Relation::Table(_) | Relation::View(_) | Relation::UserView(_) => "TABLE",
            Relation::Composite(_) => "USER-DEFINED TYPE",
            _ => continue,
        };
        let may = |column: &RelationColumn| match &relation {
            Relation::Composite(ty) => source.may(ty, Part::Whole, Rights::USAGE),
            Relation::View(_) => true,
            Relation::Table(table)
            | Relation::UserView(table)
            | Relation::Sequence(table)
            | Relation::Index(table, _) => source.may(table, Part::Column(column.number), Rights::OF_COLUMN),
        };
        let (schema, name) = (relation.schema(), relation.name());
        all.extend(relation.columns().into_iter().filter(may).map(|column| {
            let (kind, domain) = (column.ty.kind, column.domain);
            Typed { schema, name: name.to_owned(), class, number: column.ordinal.into(), kind, domain }
        }));
    }
    for ty in source.types() {
        let is_usable = source.may(&ty, Part::Whole, Rights::USAGE);
        let Some(domain) = ty.domain().filter(|_| is_usable) else { continue };
        let (kind, domain) = (domain.base.kind, domain.over);
        all.push(Typed {
            schema: ty.schema,
            name: ty.name.clone(),
            class: "DOMAIN",
            number: 1,
            kind,
            domain,
        });
    }
    for desc in source.routines() {
        let may = source.may(&desc, Part::Whole, Rights::EXECUTE);
        let Some(routine) = desc.routine.as_ref().filter(|_| may) else { continue };
        let args = routine.args.iter().map(|arg| (arg.ty.kind, arg.domain));
        let result = (routine.result.ty.kind, routine.result.domain);
        for (number, (kind, domain)) in (0..).zip([result].into_iter().chain(args)) {
            let name = format!("{}_{}", desc.name, desc.id);
            all.push(Typed { schema: desc.schema, name, class: "ROUTINE", number, kind, domain });
        }
    }
    all
}

fn elements(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    let row = |typed: Typed| {
        let element = typed.kind.element().filter(|_| typed.kind.is_array())?;
        let domain = match typed.domain.map(split) {
            // A domain over an array is not itself an array type.
            Some((_, false)) => return None,
            array => array.map(|(element, _)| element),
        };
        let udt = declared(source, &types, element, domain);
        Some(VIEW.row(&[
            ("object_catalog", name(&database)),
            ("object_schema", name(&super::schema_name(source, typed.schema))),
            ("object_name", name(&typed.name)),
            ("object_type", text(typed.class)),
            ("collection_type_identifier", name(&typed.number.to_string())),
            ("data_type", text(&udt.data_type)),
            ("udt_catalog", name(&database)),
            ("udt_schema", name(&super::schema_name(source, udt.schema))),
            ("udt_name", name(&udt.name)),
            ("dtd_identifier", name(&format!("a{}", typed.number))),
        ]))
    };
    all(source).into_iter().filter_map(row).collect()
}

fn all_types(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let row = |typed: Typed| {
        let schema = super::schema_name(source, typed.schema);
        vec![
            name(&database),
            name(&schema),
            name(&typed.name),
            text(typed.class),
            name(&typed.number.to_string()),
        ]
    };
    all(source).into_iter().map(row).collect()
}
