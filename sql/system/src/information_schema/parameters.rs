//! `information_schema.parameters`: the arguments of user-defined functions and procedures.

use cairn_sql_catalog::RoutineDesc;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::routine::ArgDesc;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_parser::ast::ArgMode;

use super::data_type::declared_type;
use crate::cell::*;
use crate::{CatalogSource, Row, deparse};

view! {
    INFORMATION_SCHEMA "parameters" 13334 { "specific_catalog" Name, "specific_schema" Name, "specific_name" Name, "ordinal_position" Int4, "parameter_mode" Varchar, "is_result" Varchar, "as_locator" Varchar, "parameter_name" Name, "data_type" Varchar, "character_maximum_length" Int4, "character_octet_length" Int4, "character_set_catalog" Name, "character_set_schema" Name, "character_set_name" Name, "collation_catalog" Name, "collation_schema" Name, "collation_name" Name, "numeric_precision" Int4, "numeric_precision_radix" Int4, "numeric_scale" Int4, "datetime_precision" Int4, "interval_type" Varchar, "interval_precision" Int4, "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "scope_catalog" Name, "scope_schema" Name, "scope_name" Name, "maximum_cardinality" Int4, "dtd_identifier" Name, "parameter_default" Varchar }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for desc in source.routines() {
        if !source.has_any_privilege(&desc, Part::Whole, Privileges::EXECUTE) {
            continue;
        }
        for (position, arg) in (1..).zip(&desc.definition.args) {
            rows.push(row(source, &desc, position, arg));
        }
    }
    rows
}

fn row(source: &dyn CatalogSource, desc: &RoutineDesc, position: i32, arg: &ArgDesc) -> Row {
    let udt = declared_type(source, &source.types(), arg.ty);
    let mut row = VIEW.row(&[
        ("specific_catalog", name(&source.database())),
        ("specific_schema", name(&crate::schema_name(source, desc.schema))),
        ("specific_name", name(&format!("{}_{}", desc.name, desc.id))),
        ("ordinal_position", int4(position)),
        (
            "parameter_mode",
            text(match arg.mode {
                ArgMode::In | ArgMode::Variadic => "IN",
                ArgMode::Out | ArgMode::Table => "OUT",
                ArgMode::InOut => "INOUT",
            }),
        ),
        ("is_result", text("NO")),
        ("as_locator", text("NO")),
        ("data_type", text(&udt.data_type)),
        ("udt_catalog", name(&source.database())),
        ("udt_schema", name(&crate::schema_name(source, udt.schema))),
        ("udt_name", name(&udt.name)),
        ("dtd_identifier", name(&position.to_string())),
    ]);
    if !arg.name.is_empty() {
        VIEW.set(&mut row, &[("parameter_name", name(&arg.name))]);
    }
    if let Some(default) = &arg.default {
        VIEW.set(
            &mut row,
            &[("parameter_default", text(&deparse::expression(source, default, &[], false).text))],
        );
    }
    row
}
