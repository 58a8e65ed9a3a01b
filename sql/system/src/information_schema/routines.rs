//! `information_schema.routines`: user-defined functions and procedures.

use cairn_sql_catalog::RoutineDesc;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::routine::Language;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_expr::func::Volatility;

use super::data_type::declared_type;
use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    INFORMATION_SCHEMA "routines" 13377 { "specific_catalog" Name, "specific_schema" Name, "specific_name" Name, "routine_catalog" Name, "routine_schema" Name, "routine_name" Name, "routine_type" Varchar, "module_catalog" Name, "module_schema" Name, "module_name" Name, "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "data_type" Varchar, "character_maximum_length" Int4, "character_octet_length" Int4, "character_set_catalog" Name, "character_set_schema" Name, "character_set_name" Name, "collation_catalog" Name, "collation_schema" Name, "collation_name" Name, "numeric_precision" Int4, "numeric_precision_radix" Int4, "numeric_scale" Int4, "datetime_precision" Int4, "interval_type" Varchar, "interval_precision" Int4, "type_udt_catalog" Name, "type_udt_schema" Name, "type_udt_name" Name, "scope_catalog" Name, "scope_schema" Name, "scope_name" Name, "maximum_cardinality" Int4, "dtd_identifier" Name, "routine_body" Varchar, "routine_definition" Varchar, "external_name" Varchar, "external_language" Varchar, "parameter_style" Varchar, "is_deterministic" Varchar, "sql_data_access" Varchar, "is_null_call" Varchar, "sql_path" Varchar, "schema_level_routine" Varchar, "max_dynamic_result_sets" Int4, "is_user_defined_cast" Varchar, "is_implicitly_invocable" Varchar, "security_type" Varchar, "to_sql_specific_catalog" Name, "to_sql_specific_schema" Name, "to_sql_specific_name" Name, "as_locator" Varchar, "created" TimestampTz, "last_altered" TimestampTz, "new_savepoint_level" Varchar, "is_udt_dependent" Varchar, "result_cast_from_data_type" Varchar, "result_cast_as_locator" Varchar, "result_cast_char_max_length" Int4, "result_cast_char_octet_length" Int4, "result_cast_char_set_catalog" Name, "result_cast_char_set_schema" Name, "result_cast_char_set_name" Name, "result_cast_collation_catalog" Name, "result_cast_collation_schema" Name, "result_cast_collation_name" Name, "result_cast_numeric_precision" Int4, "result_cast_numeric_precision_radix" Int4, "result_cast_numeric_scale" Int4, "result_cast_datetime_precision" Int4, "result_cast_interval_type" Varchar, "result_cast_interval_precision" Int4, "result_cast_type_udt_catalog" Name, "result_cast_type_udt_schema" Name, "result_cast_type_udt_name" Name, "result_cast_scope_catalog" Name, "result_cast_scope_schema" Name, "result_cast_scope_name" Name, "result_cast_maximum_cardinality" Int4, "result_cast_dtd_identifier" Name }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut routines = source.routines();
    routines.retain(|desc| source.has_any_privilege(desc, Part::Whole, Privileges::EXECUTE));
    routines.iter().map(|desc| row(source, desc)).collect()
}

fn row(source: &dyn CatalogSource, desc: &RoutineDesc) -> Row {
    let routine = &desc.definition;
    let (database, schema) = (source.database(), crate::schema_name(source, desc.schema));
    let is_sql = routine.language == Language::Sql;
    let mut row = VIEW.row(&[
        ("specific_catalog", name(&database)),
        ("specific_schema", name(&schema)),
        ("specific_name", name(&format!("{}_{}", desc.name, desc.id))),
        ("routine_catalog", name(&database)),
        ("routine_schema", name(&schema)),
        ("routine_name", name(&desc.name)),
        ("routine_type", text(if routine.is_procedure { "PROCEDURE" } else { "FUNCTION" })),
        ("routine_body", text(if is_sql { "SQL" } else { "EXTERNAL" })),
        ("routine_definition", text(&routine.source)),
        ("external_language", text(&routine.language.name().to_uppercase())),
        ("parameter_style", text("GENERAL")),
        ("is_deterministic", yes_or_no(routine.volatility == Volatility::Immutable)),
        ("sql_data_access", text("MODIFIES")),
        ("schema_level_routine", text("YES")),
        ("max_dynamic_result_sets", int4(0)),
        ("security_type", text(if routine.is_definer { "DEFINER" } else { "INVOKER" })),
        ("as_locator", text("NO")),
        ("is_udt_dependent", text("NO")),
    ]);
    if !routine.is_procedure {
        let udt = declared_type(source, &source.types(), routine.result.ty);
        VIEW.set(
            &mut row,
            &[
                ("data_type", text(&udt.data_type)),
                ("type_udt_catalog", name(&database)),
                ("type_udt_schema", name(&crate::schema_name(source, udt.schema))),
                ("type_udt_name", name(&udt.name)),
                ("dtd_identifier", name("0")),
                ("is_null_call", yes_or_no(routine.strict)),
            ],
        );
    }
    row
}
