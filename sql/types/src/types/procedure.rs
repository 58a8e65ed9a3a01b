//! `regprocedure`, `regoper` and `regoperator`: functions and operators told by name and arguments.

use std::collections::BTreeMap;
use std::sync::{LazyLock, OnceLock};

use super::facts::{self, Names};
use super::keyword::quote_identifier;
use super::{TextContext, TypeKind, name};
use crate::{Result, SqlError, SqlState};

/// The text form.
pub fn show(oid: u32, kind: TypeKind, context: &TextContext) -> Option<String> {
    if let Some((name, args)) = context.names.as_ref().and_then(|names| names.routine(oid)) {
        let args: Vec<String> = args.into_iter().map(|kind| context.type_name(kind)).collect();
        return Some(if kind == TypeKind::Regproc { name } else { format!("{name}({})", args.join(",")) });
    }
    if let Some((name, args)) = context.names.as_ref().and_then(|names| names.operator(oid)) {
        let mut args: Vec<String> = args.into_iter().map(|kind| context.type_name(kind)).collect();
        if args.len() == 1 {
            args.insert(0, "NONE".into());
        }
        return Some(if kind == TypeKind::Regoper { name } else { format!("{name}({})", args.join(",")) });
    }
    let is_function = matches!(kind, TypeKind::Regproc | TypeKind::Regprocedure);
    let all = if is_function { builtins().functions } else { builtins().operators };
    let (name, args) = all.get(oid)?;
    let shown = if is_function { quote_identifier(name) } else { name.to_owned() };
    if matches!(kind, TypeKind::Regproc | TypeKind::Regoper) {
        return Some(if all.is_ambiguous(name) { format!("pg_catalog.{shown}") } else { shown });
    }
    let mut args: Vec<String> = args.iter().map(|oid| facts::type_name(*oid)).collect();
    if !is_function && args.len() == 1 {
        args.insert(0, "NONE".into());
    }
    Some(format!("{shown}({})", args.join(",")))
}

/// The OID of what `text` tells.
pub fn parse(text: &str, kind: TypeKind, context: &TextContext) -> Result<u32> {
    let is_function = kind == TypeKind::Regprocedure;
    let (name, args) = match text.strip_suffix(')').and_then(|text| text.split_once('(')) {
        _ if kind == TypeKind::Regoper => (text, None),
        Some((name, args)) => (name.trim(), Some(arguments(args, context)?)),
        None => return Err(SqlError::new(SqlState::INVALID_TEXT, "expected a left parenthesis")),
    };
    if let (true, Some(args), Some(names), Some(parts)) =
        (is_function, &args, &context.names, super::text::split_name(name))
        && let Some((name, before)) = parts.split_last()
    {
        let users = names.routines_named(before.last().map(String::as_str), name);
        let same =
            |(_, types): &&(u32, Vec<TypeKind>)| types.iter().map(|kind| kind.oid()).eq(args.iter().copied());
        if let Some((oid, _)) = users.iter().find(same) {
            return Ok(*oid);
        }
    }
    if let (false, Some(names)) = (is_function, &context.names) {
        // No symbol has a dot.
        let (schema, symbol) =
            name.rsplit_once('.').map_or((None, name), |(schema, symbol)| (Some(schema), symbol));
        let mut users = names.operators_named(schema.map(|schema| schema.trim_matches('"')), symbol);
        let same = |types: &[TypeKind], args: &Vec<u32>| {
            types.iter().map(|kind| kind.oid()).eq(args.iter().copied())
        };
        users.retain(|(_, types)| args.as_ref().is_none_or(|args| same(types, args)));
        if let [(oid, _)] = users[..] {
            return Ok(oid);
        }
    }
    let name = name.strip_prefix("pg_catalog.").unwrap_or(name).trim_matches('"');
    let all = if is_function { builtins().functions } else { builtins().operators };
    let takes = |oid: &u32| {
        args.as_ref().is_none_or(|args| all.get(*oid).is_some_and(|(_, types)| types == args.as_slice()))
    };
    let mut found = all.named(name).iter().copied().filter(takes);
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

/// The types of `integer,text`; NONE stands for the left side of a prefix operator.
fn arguments(text: &str, context: &TextContext) -> Result<Vec<u32>> {
    let written =
        text.split(',').map(str::trim).filter(|arg| !arg.is_empty() && !arg.eq_ignore_ascii_case("none"));
    let kind = |arg: &str| match name::parse_type(arg, context.names.as_deref()) {
        Some(ty) => Ok(ty.kind.oid()),
        None => Err(SqlError::new(SqlState::UNDEFINED_OBJECT, format!("type \"{arg}\" does not exist"))),
    };
    written.map(kind).collect()
}

/// Functions or operators, as `regproc` and its like tell them: PostgreSQL's and then Cairn's own.
pub struct Signatures {
    by_oid: BTreeMap<u32, (&'static str, Vec<u32>)>,
    by_name: BTreeMap<&'static str, Vec<u32>>,
}

impl Signatures {
    pub fn new(theirs: &Names, own: Vec<(u32, &'static str, Vec<u32>)>) -> Signatures {
        let mut all = Signatures { by_oid: BTreeMap::new(), by_name: BTreeMap::new() };
        for (oid, name, args) in theirs.all().map(|one| (one.oid, one.name, one.args.clone())).chain(own) {
            all.by_name.entry(name).or_default().push(oid);
            all.by_oid.insert(oid, (name, args));
        }
        all
    }

    /// The name and the argument types of an OID.
    pub fn get(&self, oid: u32) -> Option<(&'static str, &[u32])> {
        self.by_oid.get(&oid).map(|(name, args)| (*name, args.as_slice()))
    }

    /// The OIDs of a name.
    pub fn named(&self, name: &str) -> &[u32] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    /// Whether a name alone does not tell which one is meant. What Cairn adds to a name of PostgreSQL's does not count.
    pub fn is_ambiguous(&self, name: &str) -> bool {
        matches!(self.named(name), [first, second, ..] if (*first < FIRST_OID) == (*second < FIRST_OID))
    }
}

/// Functions that core PostgreSQL lacks have OIDs from here on; see `own_oid`.
pub const FIRST_OID: u32 = 8_000;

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

/// Returns the registered signatures, or only those of core PostgreSQL before [`register`].
pub(super) fn builtins() -> BuiltinSignatures {
    static FUNCTIONS: LazyLock<Signatures> = LazyLock::new(|| Signatures::new(&facts::FUNCTIONS, Vec::new()));
    static OPERATORS: LazyLock<Signatures> = LazyLock::new(|| Signatures::new(&facts::OPERATORS, Vec::new()));
    REGISTERED.get().copied().unwrap_or(BuiltinSignatures { functions: &FUNCTIONS, operators: &OPERATORS })
}
