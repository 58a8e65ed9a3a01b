//! Deparses user-defined routines and triggers: `pg_get_functiondef`, `pg_get_triggerdef` and
//! related functions.

use std::fmt::Write;
use std::sync::Arc;

use cairn_sql_catalog::descriptor::routine::ArgDesc;
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::settings::split_names;
use cairn_sql_catalog::{RoutineDefinition, RoutineDesc, TriggerDesc};
use cairn_sql_expr::func::{BuiltinTrigger, Volatility, quote_literal};
use cairn_sql_parser::ast::{ArgMode, TriggerTiming};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Oid, Result, SqlError, SqlState, TextContext};

use super::{expression, trigger_condition};
use crate::{CatalogSource, schema_name};

/// Finds a routine with a descriptor by OID.
fn find(source: &dyn CatalogSource, oid: Oid) -> Option<Arc<RoutineDesc>> {
    source
        .routines()
        .into_iter()
        .chain(cairn_sql_catalog::citus::routines().iter().cloned())
        .find(|desc| desc.id == oid)
}

fn argument(arg: &ArgDesc, is_procedure: bool, context: &TextContext) -> String {
    let mode = match arg.mode {
        ArgMode::In if is_procedure => "IN ",
        ArgMode::In | ArgMode::Table => "",
        ArgMode::Out => "OUT ",
        ArgMode::InOut => "INOUT ",
        ArgMode::Variadic => "VARIADIC ",
    };
    let name = if arg.name.is_empty() { String::new() } else { quote_identifier(&arg.name) + " " };
    format!("{mode}{name}{}", context.argument_type_name(arg.ty))
}

/// Formats the argument list as in CREATE FUNCTION. Without `defaults`, this is
/// `pg_get_function_identity_arguments`.
pub fn arguments(source: &dyn CatalogSource, oid: Oid, defaults: bool) -> Option<String> {
    let (desc, context) = (find(source, oid)?, source.text());
    let routine = &desc.definition;
    let args = routine.args.iter().filter(|arg| arg.mode != ArgMode::Table);
    let formatted = args.map(|arg| {
        let text = argument(arg, routine.is_procedure, &context);
        match arg.default.as_ref().filter(|_| defaults) {
            Some(default) => format!("{text} DEFAULT {}", expression(source, default, &[], false).text),
            None => text,
        }
    });
    let formatted: Vec<String> = formatted.collect();
    let Some(direct) = routine.aggregate.as_ref().and_then(|aggregate| aggregate.direct_arg_count) else {
        return Some(formatted.join(", "));
    };
    let (before, sorted) = formatted.split_at(direct);
    let space = if direct == 0 { "" } else { " " };
    Some(format!("{}{space}ORDER BY {}", before.join(", "), sorted.join(", ")))
}

/// Deparses the default of the argument with this 1-based number.
pub fn default(source: &dyn CatalogSource, oid: Oid, number: i32) -> Option<String> {
    let desc = find(source, oid)?;
    let position = usize::try_from(number).ok()?.checked_sub(1)?;
    let default = desc.definition.args.get(position)?.default.as_ref()?;
    Some(expression(source, default, &[], false).text)
}

/// Formats the RETURNS clause. Returns `None` for a procedure.
pub fn result(source: &dyn CatalogSource, oid: Oid) -> Option<String> {
    let (desc, context) = (find(source, oid)?, source.text());
    let routine = &desc.definition;
    if routine.is_procedure {
        return None;
    }
    let columns = routine.args.iter().filter(|arg| arg.mode == ArgMode::Table);
    let columns: Vec<String> = columns.map(|arg| argument(arg, false, &context)).collect();
    if !columns.is_empty() {
        return Some(format!("TABLE({})", columns.join(", ")));
    }
    let set = if routine.result.is_set { "SETOF " } else { "" };
    Some(format!("{set}{}", context.argument_type_name(routine.result.ty)))
}

/// Formats the attributes that differ from their defaults.
fn options(routine: &RoutineDefinition) -> String {
    let mut out = String::new();
    out.push_str(match routine.volatility {
        Volatility::Immutable => " IMMUTABLE",
        Volatility::Stable => " STABLE",
        Volatility::Volatile => "",
    });
    out.push_str(match routine.parallel {
        b's' => " PARALLEL SAFE",
        b'r' => " PARALLEL RESTRICTED",
        _ => "",
    });
    for (is_set, keyword) in [
        (routine.strict, " STRICT"),
        (routine.is_definer, " SECURITY DEFINER"),
        (routine.leakproof, " LEAKPROOF"),
    ] {
        if is_set {
            out.push_str(keyword);
        }
    }
    if routine.cost != 100.0 {
        write!(out, " COST {}", routine.cost).expect("writing to a String cannot fail");
    }
    if routine.rows > 0.0 && routine.rows != 1000.0 {
        write!(out, " ROWS {}", routine.rows).expect("writing to a String cannot fail");
    }
    out
}

/// Implements `pg_get_functiondef`.
pub fn definition(source: &dyn CatalogSource, oid: Oid) -> Result<Option<String>> {
    let Some(desc) = find(source, oid) else { return Ok(None) };
    if desc.definition.aggregate.is_some() {
        let message = format!("\"{}\" is an aggregate function", desc.name);
        return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
    }
    Ok(format_definition(source, &desc))
}

/// `pg_get_function_sqlbody`: a body with RETURN or BEGIN ATOMIC, with current object names.
pub fn sql_body(source: &dyn CatalogSource, oid: Oid) -> Option<String> {
    let desc = find(source, oid)?;
    let stored = desc.definition.sql_body.as_ref()?;
    let formatted = super::with_binder(source, &source.text(), |binder| binder.deparse_body(&desc));
    formatted.flatten().or_else(|| Some(stored.to_string()))
}

fn format_definition(source: &dyn CatalogSource, desc: &RoutineDesc) -> Option<String> {
    let (routine, oid) = (&desc.definition, desc.id);
    let keyword = if routine.is_procedure { "procedure" } else { "function" };
    let schema = quote_identifier(&schema_name(source, desc.schema));
    let mut out = format!(
        "CREATE OR REPLACE {} {schema}.{}({})\n",
        keyword.to_uppercase(),
        quote_identifier(&desc.name),
        arguments(source, oid, true)?
    );
    if let Some(result) = result(source, oid) {
        writeln!(out, " RETURNS {result}").expect("writing to a String cannot fail");
    }
    writeln!(out, " LANGUAGE {}", routine.language.name()).expect("writing to a String cannot fail");
    let options = options(routine);
    if !options.is_empty() {
        writeln!(out, "{options}").expect("writing to a String cannot fail");
    }
    for (name, value) in &routine.settings {
        let values: Vec<String> = match name.as_str() {
            "search_path" => match split_names(value).filter(|names| !names.is_empty()) {
                Some(names) => names.iter().map(|name| quote_literal(name)).collect(),
                None => vec![quote_literal("")],
            },
            _ => vec![quote_literal(value)],
        };
        writeln!(out, " SET {} TO {}", quote_identifier(name), values.join(", "))
            .expect("writing to a String cannot fail");
    }
    match &sql_body(source, oid) {
        Some(body) => out.push_str(body),
        None => {
            let mut tag = format!("${keyword}");
            while routine.source.contains(&tag) {
                tag.push('x');
            }
            write!(out, "AS {tag}${}{tag}$", routine.source).expect("writing to a String cannot fail");
        }
    }
    out.push('\n');
    Some(out)
}

/// Formats a trigger's action: `EXECUTE FUNCTION f('a')`.
pub fn trigger_action(source: &dyn CatalogSource, trigger: &TriggerDesc) -> String {
    let routine = source.text().names.and_then(|names| names.routine(trigger.function));
    let builtin = BuiltinTrigger::from_oid(trigger.function).map_or("", BuiltinTrigger::name);
    let name = routine.map_or_else(|| builtin.into(), |(name, _)| name);
    let arguments: Vec<String> = trigger.arguments.iter().map(|arg| quote_literal(arg)).collect();
    format!("EXECUTE FUNCTION {name}({})", arguments.join(", "))
}

/// Implements `pg_get_triggerdef`. With `pretty`, table names are qualified only if the search path
/// requires it.
pub fn trigger(source: &dyn CatalogSource, oid: Oid, pretty: bool) -> Option<String> {
    let catalog = source.objects();
    let found = catalog
        .tables_with(ObjectKey::Part(oid))
        .find_map(|t| Some((t, t.triggers.iter().find(|trigger| trigger.id == oid)?)));
    let (table, trigger) = found?;
    let relation = |oid: Oid| {
        let found = source.relation(oid)?;
        let schema = quote_identifier(&schema_name(source, found.schema));
        match pretty {
            true => super::relation_name(source, oid),
            false => Some(format!("{schema}.{}", quote_identifier(&found.name))),
        }
    };
    let timing = match trigger.timing {
        TriggerTiming::Before => "BEFORE",
        TriggerTiming::After => "AFTER",
        TriggerTiming::InsteadOf => "INSTEAD OF",
    };
    let columns = trigger.columns.iter().filter_map(|attnum| table.position_of(*attnum));
    let columns: Vec<String> =
        columns.map(|position| quote_identifier(&table.columns[position].name)).collect();
    let update =
        if columns.is_empty() { "UPDATE".to_owned() } else { format!("UPDATE OF {}", columns.join(", ")) };
    let events = [
        (trigger.on_insert, "INSERT"),
        (trigger.on_delete, "DELETE"),
        (trigger.on_update, update.as_str()),
        (trigger.on_truncate, "TRUNCATE"),
    ];
    let events: Vec<&str> = events.into_iter().filter(|(is_on, _)| *is_on).map(|(_, event)| event).collect();
    let mut out = format!(
        "CREATE {}TRIGGER {} {timing} {} ON {} ",
        if trigger.is_constraint { "CONSTRAINT " } else { "" },
        quote_identifier(&trigger.name),
        events.join(" OR "),
        relation(table.id)?
    );
    if trigger.is_constraint {
        if let Some(referenced) = trigger.referenced.and_then(relation) {
            write!(out, "FROM {referenced} ").expect("writing to a String cannot fail");
        }
        out += if trigger.deferrable { "DEFERRABLE " } else { "NOT DEFERRABLE " };
        out += if trigger.deferred { "INITIALLY DEFERRED " } else { "INITIALLY IMMEDIATE " };
    }
    if trigger.old_table.is_some() || trigger.new_table.is_some() {
        out += "REFERENCING ";
        for (keyword, name) in [("OLD", &trigger.old_table), ("NEW", &trigger.new_table)] {
            if let Some(name) = name {
                write!(out, "{keyword} TABLE AS {} ", quote_identifier(name))
                    .expect("writing to a String cannot fail");
            }
        }
    }
    out += if trigger.for_each_row { "FOR EACH ROW " } else { "FOR EACH STATEMENT " };
    if let Some(condition) = &trigger.condition {
        let condition = trigger_condition(source, table, condition, pretty);
        write!(out, "WHEN ({condition}) ").expect("writing to a String cannot fail");
    }
    Some(out + &trigger_action(source, trigger))
}
