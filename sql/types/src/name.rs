//! Formatting and parsing of type names, in both SQL spelling (`integer`) and catalog spelling
//! (`int4`).
//!
//! SQL text stored in the catalog refers to user-defined types, routines and operators by OID, so
//! that it survives renames. This module also formats those references.

use crate::builtin::*;
use crate::text::split_name;
use crate::{ObjectNames, Type, TypeKind, modifier};

/// Pseudo-schema through which stored SQL text refers to user-defined types by OID.
pub const TYPES_BY_OID: &str = "pg_type";

/// Returns the name of a user-defined type in stored SQL text.
pub fn type_by_oid(oid: u32) -> String {
    format!("{TYPES_BY_OID}.\"{oid}\"")
}

/// Pseudo-schema through which stored SQL text refers to user-defined routines by OID.
pub const ROUTINES_BY_OID: &str = "pg_proc";

/// Returns the name of a user-defined routine in stored SQL text.
pub fn routine_by_oid(oid: u32) -> String {
    format!("{ROUTINES_BY_OID}.\"{oid}\"")
}

/// Returns the name of a user-defined operator in stored SQL text. The OID takes the place of the
/// schema.
pub fn operator_by_oid(oid: u32, symbol: &str) -> String {
    format!("OPERATOR(\"{oid}\".{symbol})")
}

/// Formats a built-in type and its modifier as PostgreSQL does: `character varying(20)`.
/// User-defined types are printed by OID. Use [`crate::TextContext::type_name`] to get their names
/// from the catalog. A domain is printed as its base type.
pub fn format_type(ty: Type) -> String {
    format_type_with_names(ty.base(), None)
}

/// Returns the name of a type in stored SQL text. Unlike [`format_type`], this keeps a domain.
pub fn stored_type_name(ty: Type) -> String {
    if ty.domain().is_some() { format_type_with_names(ty, None) } else { ty.to_string() }
}

/// Formats a built-in type when no modifier is known. Unlike [`format_type`], this prints
/// `character` and `bit` without implying a length of 1.
pub fn bare_name(kind: TypeKind) -> String {
    match kind {
        TypeKind::Bpchar | TypeKind::BpcharArray | TypeKind::Bit | TypeKind::BitArray => {
            kind.info().display.to_owned()
        }
        kind => format_type(kind.into()),
    }
}

pub(crate) fn format_type_with_names(ty: Type, names: Option<&dyn ObjectNames>) -> String {
    if ty.domain().is_some() {
        let (oid, is_array) = ty.named_oid();
        let name = names.and_then(|names| names.type_name(oid)).unwrap_or_else(|| type_by_oid(oid));
        return if is_array { name + "[]" } else { name };
    }
    let (base, array) = match ty.kind.element() {
        Some(element) if element.array() == Some(ty.kind) => (element, "[]"),
        _ => (ty.kind, ""),
    };
    let m = ty.modifier;
    if TypeKind::from_oid(base.oid()).is_none() {
        let name = names.and_then(|names| names.type_name(base.oid()));
        return name.unwrap_or_else(|| type_by_oid(base.oid())) + array;
    }
    if base.is_extension()
        && let Some(name) = names.and_then(|names| names.type_name(base.oid()))
    {
        return name + modifier::print(base, m).as_deref().unwrap_or("") + array;
    }
    let formatted = match base {
        // A bare `character` means character(1), so print `bpchar` if there is no length.
        TypeKind::Bpchar if m < 0 => return format!("bpchar{array}"),
        TypeKind::Bit if m < 0 => return format!("\"bit\"{array}"),
        TypeKind::Time | TypeKind::TimeTz | TypeKind::Timestamp | TypeKind::TimestampTz if m >= 0 => {
            let (word, zone) = base.info().display.split_once(' ').expect("time type names contain a space");
            format!("{word}({m}) {zone}")
        }
        _ => match modifier::print(base, m) {
            Some(arguments) => format!("{}{arguments}", base.info().display),
            None => base.info().display.to_owned(),
        },
    };
    formatted + array
}

impl std::fmt::Display for Type {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.kind.is_collated() {
            return f.write_str(if self.kind.is_array() { "text[]" } else { "text" });
        }
        f.write_str(&format_type(*self))
    }
}

/// Looks up a built-in type by its lower-case catalog name (`int4`, `_int4`) or SQL name
/// (`integer`, `character varying`). Modifiers are handled by [`modifier::parse`]. The caller must
/// handle unquoted `char`, which means `character(1)` in SQL.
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

/// Parses the type names that [`format_type`] prints, for a context that has no SQL parser.
pub(crate) fn parse_type(input: &str, names: Option<&dyn ObjectNames>) -> Option<Type> {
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
        Some([catalog_name]) if name.starts_with('"') => type_by_name(catalog_name),
        _ => {
            let lower = name.to_ascii_lowercase();
            let words = lower.split_whitespace().chain(rest.split_whitespace()).collect::<Vec<_>>().join(" ");
            match words.as_str() {
                "char" => Some(Bpchar),
                words => type_by_name(words),
            }
        }
    };
    let user_defined = || {
        let (schema, name) = match parts.as_deref()? {
            [name] => (None, name),
            [schema, name] => (Some(schema.as_str()), name),
            _ => return None,
        };
        // An array type is named after its element type, with a `_` prefix.
        let array = || names?.type_by_name(schema, name.strip_prefix('_')?)?.array();
        names?.type_by_name(schema, name).or_else(array)
    };
    let builtin = builtin.map(Type::new);
    let ty = builtin.filter(|ty| !ty.kind.is_extension()).or_else(user_defined).or(builtin)?;
    let modifier = match (ty.kind, arguments.is_empty()) {
        _ if ty.domain().is_some() => arguments.is_empty().then_some(ty.modifier)?,
        (TypeKind::Bpchar, true) if !name.starts_with('"') && !name.ends_with("bpchar") => {
            modifier::parse(Bpchar, &[1]).ok()?
        }
        (_, true) => -1,
        (_, false) => modifier::parse(ty.kind, &arguments).ok()?,
    };
    let ty = Type { modifier, ..ty };
    if array { ty.array() } else { Some(ty) }
}
