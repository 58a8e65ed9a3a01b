//! Names of types, as SQL writes them and as the catalog holds them.

use super::builtin::*;
use super::text::split_name;
use super::{ObjectNames, Type, TypeKind, modifier};

/// Where stored text finds the users' types by OID, as if it were their schema.
pub const TYPES_BY_OID: &str = "pg_type";

/// What stored text calls a user's type.
pub fn by_oid(oid: u32) -> String {
    format!("{TYPES_BY_OID}.\"{oid}\"")
}

/// Where stored text finds the users' routines by OID, likewise.
pub const ROUTINES_BY_OID: &str = "pg_proc";

/// What stored text calls a user's routine.
pub fn routine_by_oid(oid: u32) -> String {
    format!("{ROUTINES_BY_OID}.\"{oid}\"")
}

/// What stored text calls a user's operator: its OID stands for the schema.
pub fn operator_by_oid(oid: u32, symbol: &str) -> String {
    format!("OPERATOR(\"{oid}\".{symbol})")
}

/// The name of a built-in type as PostgreSQL prints it, modifier included: `character varying(20)`. Those of the users'
/// types are in the catalog ([`super::TextContext::type_name`]): here they go by their OIDs.
pub fn format_type(ty: Type) -> String {
    shown(ty, None)
}

/// The name of a built-in type of which nothing is said but itself: `character` is that of all its values then.
pub fn bare_name(kind: TypeKind) -> String {
    match kind {
        TypeKind::Bpchar | TypeKind::BpcharArray | TypeKind::Bit | TypeKind::BitArray => {
            kind.info().display.to_owned()
        }
        kind => format_type(kind.into()),
    }
}

pub(super) fn shown(ty: Type, names: Option<&dyn ObjectNames>) -> String {
    let (base, array) = match ty.kind.element() {
        Some(element) if element.array() == Some(ty.kind) => (element, "[]"),
        _ => (ty.kind, ""),
    };
    let m = ty.modifier;
    if TypeKind::from_oid(base.oid()).is_none() {
        let name = names.and_then(|names| names.type_name(base.oid()));
        return name.unwrap_or_else(|| by_oid(base.oid())) + array;
    }
    if base.is_extension()
        && let Some(name) = names.and_then(|names| names.type_name(base.oid()))
    {
        return name + array;
    }
    let named = match base {
        // A bare "character" would mean character(1), so a bpchar without length has its own name.
        TypeKind::Bpchar if m < 0 => return format!("bpchar{array}"),
        TypeKind::Bit if m < 0 => return format!("\"bit\"{array}"),
        TypeKind::Time | TypeKind::TimeTz | TypeKind::Timestamp | TypeKind::TimestampTz if m >= 0 => {
            let (word, zone) = base.info().display.split_once(' ').expect("these names have several words");
            format!("{word}({m}) {zone}")
        }
        _ => match modifier::print(base, m) {
            Some(arguments) => format!("{}{arguments}", base.info().display),
            None => base.info().display.to_owned(),
        },
    };
    named + array
}

impl std::fmt::Display for Type {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&format_type(*self))
    }
}

/// The base type of a name in lower case, either the catalog's (`int4`, `_int4`) or SQL's (`integer`,
/// `character varying`, `double precision`). Modifiers are [`modifier::parse`]'s. `char` is
/// `character(1)` in SQL unless quoted: the caller tells.
pub fn type_by_name(name: &str) -> Option<TypeKind> {
    Some(match name {
        "boolean" => Bool,
        "smallint" => Int2,
        "int" | "integer" => Int4,
        "bigint" => Int8,
        "real" => Float4,
        "float" | "double precision" => Float8,
        "decimal" | "dec" => Numeric,
        "character varying" | "char varying" | "nchar varying" | "national character varying" => Varchar,
        "character" | "nchar" | "national character" => Bpchar,
        "bit varying" => VarBit,
        "time without time zone" => Time,
        "time with time zone" => TimeTz,
        "timestamp without time zone" => Timestamp,
        "timestamp with time zone" => TimestampTz,
        _ => return TYPES.iter().find(|t| t.name == name).map(|t| t.kind),
    })
}

/// Parses a type written as text, as `::regtype` and `to_regtype` do: a name, modifiers, `[]`.
pub fn parse_type(input: &str, names: Option<&dyn ObjectNames>) -> Option<Type> {
    let text = input.trim();
    let (text, array) = match text.strip_suffix("[]") {
        Some(rest) => (rest.trim_end(), true),
        None => (text, false),
    };
    let (name, arguments, rest) = match text.split_once('(') {
        Some((name, rest)) => {
            let (arguments, rest) = rest.split_once(')')?;
            let arguments =
                arguments.split(',').map(|a| a.trim().parse().ok()).collect::<Option<Vec<i32>>>()?;
            (name.trim_end(), arguments, rest.trim())
        }
        None => (text, Vec::new(), ""),
    };
    let parts = split_name(name);
    let builtin = match parts.as_deref() {
        Some([schema, name]) if schema == "pg_catalog" => type_by_name(name),
        Some([_, name]) => type_by_name(name).filter(|kind| kind.is_extension()),
        Some([of_catalog]) if name.starts_with('"') => type_by_name(of_catalog),
        _ => {
            let lower = name.to_ascii_lowercase();
            let words = lower.split_whitespace().chain(rest.split_whitespace()).collect::<Vec<_>>().join(" ");
            match words.as_str() {
                "char" => Some(Bpchar),
                words => type_by_name(words),
            }
        }
    };
    let users = || {
        let (schema, name) = match parts.as_deref()? {
            [name] => (None, name),
            [schema, name] => (Some(schema.as_str()), name),
            _ => return None,
        };
        // The array of a type is named after it.
        let array = || names?.type_named(schema, name.strip_prefix('_')?)?.array();
        names?.type_named(schema, name).or_else(array)
    };
    let kind = builtin.or_else(users)?;
    let modifier = match (kind, arguments.is_empty()) {
        (TypeKind::Bpchar, true) if !name.starts_with('"') && !name.ends_with("bpchar") => {
            modifier::parse(Bpchar, &[1]).ok()?
        }
        (_, true) => -1,
        (_, false) => modifier::parse(kind, &arguments).ok()?,
    };
    Some(Type { kind: if array { kind.array()? } else { kind }, modifier })
}
