//! Tells the descriptors of releases from those of development builds before 0.1.0.
//!
//! Backups record no version, and 0.1.0 left a definition as SQL text if it could not convert it.
//! The descriptors themselves are therefore checked before they enter a catalog. Decoding accepts
//! them, so that superseded versions do not hinder inspection or the replay of an archive.

use cairn_sql_expr::func::{BuiltinRoutine, lookup_function};
use cairn_sql_types::{Result, SqlError, SqlState, StoredDefinition, TypeKind};
use prost::Message;

use super::corrupt;
use crate::Descriptor;
use crate::proto::StoredTable;
use crate::tree::{Call, CallStyle, Constant, Definition, Expr, Form, Function};

/// The remedy for data that is older than the first release.
pub const DUMP_AND_RESTORE: &str =
    "dump the data with pg_dump from the build that wrote it, and restore the dump into a new cluster";

/// Returns `object`, which was decoded from `row`. Fails with 0A000 if it has SQL text in place of
/// a query tree, or if it is a database whose row holds other objects. Decodes its trees, and fails
/// with XX001 if one is malformed, because its dependencies would be unknown.
pub fn check_released(mut object: Descriptor, row: &[u8]) -> Result<Descriptor> {
    let (mut is_older, mut malformed) = (false, None);
    object.for_each_definition(&mut |stored| {
        if let Err(error) = Definition::read(stored, |_| ()) {
            is_older |= !stored.starts_with('{');
            malformed = Some(error);
        }
    });
    if object.as_database().is_some() {
        let stored = StoredTable::decode(row).map_err(|error| corrupt(&error.to_string()))?;
        let mut settings = stored.database.iter().flat_map(|database| &database.settings);
        is_older = !stored.embedded_publications.is_empty() || settings.any(|setting| setting.role != 0);
    }
    let (kind, name) = (object.kind_noun(), &object.name);
    if is_older {
        let message = format!("{kind} \"{name}\" has a format older than Cairn 0.1.0: {DUMP_AND_RESTORE}");
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    match malformed {
        Some(error) => Err(error.context(format!("{kind} \"{name}\""))),
        None => Ok(object),
    }
}

/// Returns the stored default of `information_schema.time_stamp`.
pub fn time_stamp_default() -> StoredDefinition {
    let function = lookup_function("current_timestamp").iter().find(|function| function.args.len() == 1);
    let oid = BuiltinRoutine::Scalar(function.expect("current_timestamp takes a precision")).oid();
    let call = Call { style: CallStyle::Keywords, ..Call::new(Function::BuiltIn(oid)) };
    let precision = Expr::leaf(Form::Const(Constant::Text("2".into())), TypeKind::Int4);
    Definition::of_expr(Expr::new(Form::Call(call), vec![precision], TypeKind::TimestampTz)).encode()
}

/// Decodes the default of a domain. In 0.1.0, a domain over `information_schema.time_stamp`
/// inherits its default as SQL text.
pub(super) fn domain_default(stored: String) -> StoredDefinition {
    if stored == "CURRENT_TIMESTAMP(2)" { time_stamp_default() } else { StoredDefinition::new(stored) }
}
