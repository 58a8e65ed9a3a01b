//! `information_schema.data_type_privileges` and `element_types`: every use of a data type in an
//! accessible object, and the element types of those that are arrays.

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_types::Type;

use super::data_type::declared_type;
use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::relation::{Relation, RelationColumn, relations};
use crate::{CatalogSource, Row};

views! { INFORMATION_SCHEMA {
    VIEW "element_types" 13493 elements { "object_catalog" Name, "object_schema" Name, "object_name" Name, "object_type" Varchar, "collection_type_identifier" Name, "data_type" Varchar, "character_maximum_length" Int4, "character_octet_length" Int4, "character_set_catalog" Name, "character_set_schema" Name, "character_set_name" Name, "collation_catalog" Name, "collation_schema" Name, "collation_name" Name, "numeric_precision" Int4, "numeric_precision_radix" Int4, "numeric_scale" Int4, "datetime_precision" Int4, "interval_type" Varchar, "interval_precision" Int4, "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "scope_catalog" Name, "scope_schema" Name, "scope_name" Name, "maximum_cardinality" Int4, "dtd_identifier" Name }
    ALL_TYPES "data_type_privileges" 13488 all_types { "object_catalog" Name, "object_schema" Name, "object_name" Name, "object_type" Varchar, "dtd_identifier" Name }
} }

/// A use of a type by a column, field, domain, routine argument or routine result. The SQL standard
/// calls this a data type descriptor.
struct TypeUsage {
    /// This and the next two fields identify the containing object.
    schema: u32,
    name: String,
    object_type: &'static str,
    /// The position within the object (`dtd_identifier`).
    number: i32,
    ty: Type,
}

fn type_usages(source: &dyn CatalogSource) -> Vec<TypeUsage> {
    let mut all = Vec::new();
    for relation in relations(source, &KeyFilter::default()) {
        let object_type = match &relation {
            Relation::Table(table) if table.view.is_some() => continue,
            Relation::Table(_) | Relation::SystemView(_) | Relation::UserView(_) => "TABLE",
            Relation::Composite(_) => "USER-DEFINED TYPE",
            _ => continue,
        };
        let is_accessible = |column: &RelationColumn| match &relation {
            Relation::Composite(ty) => source.has_any_privilege(ty, Part::Whole, Privileges::USAGE),
            Relation::SystemView(_) => true,
            Relation::Table(table)
            | Relation::UserView(table)
            | Relation::Sequence(table)
            | Relation::Index(table, _) => {
                source.has_any_privilege(table, Part::Column(column.number), Privileges::ALL_ON_COLUMN)
            }
        };
        let (schema, name) = (relation.schema(), relation.name());
        all.extend(relation.columns().into_iter().filter(is_accessible).map(|column| TypeUsage {
            schema,
            name: name.to_owned(),
            object_type,
            number: column.ordinal.into(),
            ty: column.ty,
        }));
    }
    for ty in source.types() {
        let is_usable = source.has_any_privilege(&ty, Part::Whole, Privileges::USAGE);
        let Some(domain) = ty.domain().filter(|_| is_usable) else { continue };
        all.push(TypeUsage {
            schema: ty.schema,
            name: ty.name.clone(),
            object_type: "DOMAIN",
            number: 1,
            ty: domain.base,
        });
    }
    for desc in source.routines() {
        if !source.has_any_privilege(&desc, Part::Whole, Privileges::EXECUTE) {
            continue;
        }
        let routine = &desc.definition;
        let args = routine.args.iter().map(|arg| arg.ty);
        for (number, ty) in (0..).zip([routine.result.ty].into_iter().chain(args)) {
            let name = format!("{}_{}", desc.name, desc.id);
            all.push(TypeUsage { schema: desc.schema, name, object_type: "ROUTINE", number, ty });
        }
    }
    all
}

fn elements(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    let row = |usage: TypeUsage| {
        // A domain over an array is not itself an array type.
        let element =
            usage.ty.element().filter(|element| usage.ty.domain().is_none() || element.domain().is_some())?;
        let udt = declared_type(source, &types, element);
        Some(VIEW.row(&[
            ("object_catalog", name(&database)),
            ("object_schema", name(&crate::schema_name(source, usage.schema))),
            ("object_name", name(&usage.name)),
            ("object_type", text(usage.object_type)),
            ("collection_type_identifier", name(&usage.number.to_string())),
            ("data_type", text(&udt.data_type)),
            ("udt_catalog", name(&database)),
            ("udt_schema", name(&crate::schema_name(source, udt.schema))),
            ("udt_name", name(&udt.name)),
            ("dtd_identifier", name(&format!("a{}", usage.number))),
        ]))
    };
    type_usages(source).into_iter().filter_map(row).collect()
}

fn all_types(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let row = |usage: TypeUsage| {
        let schema = crate::schema_name(source, usage.schema);
        vec![
            name(&database),
            name(&schema),
            name(&usage.name),
            text(usage.object_type),
            name(&usage.number.to_string()),
        ]
    };
    type_usages(source).into_iter().map(row).collect()
}
