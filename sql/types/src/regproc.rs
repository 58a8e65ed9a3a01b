//! Input and output of `regprocedure`, `regoper` and `regoperator`, and output of `regproc`. These
//! types identify a function or operator by its name and argument types.

use std::collections::BTreeMap;
use std::sync::{LazyLock, OnceLock};

use crate::bootstrap::{self, BootstrapTable};
use crate::keyword::quote_identifier;
use crate::{Result, SqlError, SqlState, TextContext, Type, TypeKind};

/// Returns the text form, or `None` if no function or operator has this OID.
pub fn format(oid: u32, kind: TypeKind, context: &TextContext) -> Option<String> {
    if let Some((name, args)) = context.names.as_ref().and_then(|names| names.routine(oid)) {
        let type_name = |oid| context.type_of(oid).map(|ty| context.argument_type_name(ty));
        let args = args.into_iter().map(type_name).collect::<Option<Vec<_>>>()?;
        return Some(if kind == TypeKind::Regproc { name } else { format!("{name}({})", args.join(",")) });
    }
    if let Some((name, args)) = context.names.as_ref().and_then(|names| names.operator(oid)) {
        let mut args: Vec<String> = args.into_iter().map(|ty| context.argument_type_name(ty)).collect();
        if args.len() == 1 {
            args.insert(0, "NONE".into());
        }
        return Some(if kind == TypeKind::Regoper { name } else { format!("{name}({})", args.join(",")) });
    }
    let is_function = matches!(kind, TypeKind::Regproc | TypeKind::Regprocedure);
    let all = if is_function { builtins().functions } else { builtins().operators };
    let (name, args) = all.get(oid)?;
    let display_name = if is_function { quote_identifier(name) } else { name.to_owned() };
    // A dump names the support functions of an aggregate or operator in this way.
    if kind == TypeKind::Regproc
        && oid >= FIRST_CAIRN_OID
        && let Some(shown) = context.names.as_ref().and_then(|names| names.extension_function(name))
        && shown != display_name
    {
        return Some(shown);
    }
    if matches!(kind, TypeKind::Regproc | TypeKind::Regoper) {
        return Some(if all.is_ambiguous(name) {
            format!("pg_catalog.{display_name}")
        } else {
            display_name
        });
    }
    let mut args: Vec<String> = args.iter().map(|oid| bootstrap::type_name(*oid)).collect();
    if !is_function && args.len() == 1 {
        args.insert(0, "NONE".into());
    }
    Some(format!("{display_name}({})", args.join(",")))
}

/// Resolves a function or operator signature to its OID.
pub fn parse(text: &str, kind: TypeKind, context: &TextContext) -> Result<u32> {
    let is_function = kind == TypeKind::Regprocedure;
    let (name, args) = match text.strip_suffix(')').and_then(|text| text.split_once('(')) {
        _ if kind == TypeKind::Regoper => (text, None),
        Some((name, args)) => (name.trim(), Some(parse_argument_types(args, context)?)),
        None => return Err(SqlError::new(SqlState::INVALID_TEXT, "expected a left parenthesis")),
    };
    if let (true, Some(args), Some(names), Some(parts)) =
        (is_function, &args, &context.names, crate::text::split_name(name))
        && let Some((name, before)) = parts.split_last()
    {
        let user_defined = names.routines_by_name(before.last().map(String::as_str), name);
        if let Some((oid, _)) = user_defined.iter().find(|(_, types)| types == args) {
            return Ok(*oid);
        }
    }
    if let (false, Some(names)) = (is_function, &context.names) {
        // Operator symbols cannot contain a dot, so a dot ends the schema name.
        let (schema, symbol) =
            name.rsplit_once('.').map_or((None, name), |(schema, symbol)| (Some(schema), symbol));
        let mut user_defined =
            names.operators_by_symbol(schema.map(|schema| schema.trim_matches('"')), symbol);
        let same_types =
            |types: &[Type], args: &Vec<u32>| types.iter().map(|ty| ty.oid()).eq(args.iter().copied());
        user_defined.retain(|(_, types)| args.as_ref().is_none_or(|args| same_types(types, args)));
        if let [(oid, _)] = user_defined[..] {
            return Ok(oid);
        }
    }
    let name = name.strip_prefix("pg_catalog.").unwrap_or(name).trim_matches('"');
    let all = if is_function { builtins().functions } else { builtins().operators };
    let matches_args = |oid: &u32| {
        args.as_ref().is_none_or(|args| all.get(*oid).is_some_and(|(_, types)| types == args.as_slice()))
    };
    let mut found = all.oids_by_name(name).iter().copied().filter(matches_args);
    match (found.next(), found.next()) {
        (Some(_), Some(_)) if kind == TypeKind::Regoper => {
            Err(SqlError::new(SqlState::AMBIGUOUS_FUNCTION, format!("more than one operator named {name}")))
        }
        (Some(oid), _) => Ok(oid),
        (None, _) => {
            let message = match is_function {
                true => format!("function \"{text}\" does not exist"),
                false => format!("operator does not exist: {text}"),
            };
            Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message))
        }
    }
}

/// Parses an argument list such as `integer,text` into type OIDs. Skips NONE, which stands for the
/// missing left operand of a prefix operator.
fn parse_argument_types(text: &str, context: &TextContext) -> Result<Vec<u32>> {
    let type_names =
        text.split(',').map(str::trim).filter(|arg| !arg.is_empty() && !arg.eq_ignore_ascii_case("none"));
    type_names.map(|name| context.parse_type(name).map(|ty| ty.oid())).collect()
}

/// Index of function or operator signatures for `regproc`, `regoper` and related types.
/// PostgreSQL's entries come before Cairn's.
pub struct Signatures {
    by_oid: BTreeMap<u32, (&'static str, Vec<u32>)>,
    by_name: BTreeMap<&'static str, Vec<u32>>,
}

impl Signatures {
    pub fn new(postgres: &BootstrapTable, cairn: Vec<(u32, &'static str, Vec<u32>)>) -> Signatures {
        let mut all = Signatures { by_oid: BTreeMap::new(), by_name: BTreeMap::new() };
        for (oid, name, args) in
            postgres.all().map(|entry| (entry.oid, entry.name, entry.args.clone())).chain(cairn)
        {
            all.by_name.entry(name).or_default().push(oid);
            all.by_oid.insert(oid, (name, args));
        }
        all
    }

    /// Returns the name and argument types for an OID.
    pub fn get(&self, oid: u32) -> Option<(&'static str, &[u32])> {
        self.by_oid.get(&oid).map(|(name, args)| (*name, args.as_slice()))
    }

    /// Returns the OIDs of all overloads of `name`.
    pub fn oids_by_name(&self, name: &str) -> &[u32] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns whether `name` has several overloads. Overloads that Cairn adds to a PostgreSQL name
    /// are not counted.
    pub fn is_ambiguous(&self, name: &str) -> bool {
        matches!(self.oids_by_name(name), [first, second, ..] if (*first < FIRST_CAIRN_OID) == (*second < FIRST_CAIRN_OID))
    }
}

/// Functions that core PostgreSQL lacks have OIDs from here on; see `func/oids.txt` in
/// `cairn-sql-expr`.
pub const FIRST_CAIRN_OID: u32 = 8_000;

/// The built-in functions and operators.
#[derive(Clone, Copy)]
pub struct BuiltinSignatures {
    pub functions: &'static LazyLock<Signatures>,
    pub operators: &'static LazyLock<Signatures>,
}

static REGISTERED: OnceLock<BuiltinSignatures> = OnceLock::new();

/// Makes the signatures of the function registry known to type input and output. Only the first
/// call has an effect.
pub fn register(signatures: BuiltinSignatures) {
    REGISTERED.get_or_init(|| signatures);
}

/// Returns the registered signatures. Panics before [`register`].
pub(crate) fn builtins() -> BuiltinSignatures {
    *REGISTERED.get().expect("call cairn_sql_system::install() before reading or writing a routine name")
}
