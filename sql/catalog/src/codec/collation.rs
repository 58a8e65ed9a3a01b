//! The stored forms of locales and of references to collations.

use cairn_sql_types::collation::{Collator, Locale, by_name, stored_name};
use cairn_sql_types::{Oid, Result, SqlError};

use super::corrupt;
use crate::proto::StoredLocale;

impl From<&Locale> for StoredLocale {
    fn from(locale: &Locale) -> StoredLocale {
        let Locale { collate, ctype, icu, collator } = locale.clone();
        StoredLocale { collate, ctype, icu, collator: collator.to_stored() }
    }
}

impl TryFrom<StoredLocale> for Locale {
    type Error = SqlError;

    fn try_from(StoredLocale { collate, ctype, icu, collator }: StoredLocale) -> Result<Locale> {
        Ok(Locale { collate, ctype, icu, collator: decode_collator(collator)? })
    }
}

pub(super) fn decode_collator(bits: u32) -> Result<Collator> {
    Collator::from_stored(bits).ok_or_else(|| corrupt("unknown collation rules"))
}

/// Returns the fields `collation` and `collation_oid`, of which at most one is set.
pub(super) fn encode_reference(collation: Option<Oid>) -> (Option<String>, Oid) {
    match collation.and_then(stored_name) {
        Some(name) => (Some(name.to_owned()), 0),
        None => (None, collation.unwrap_or(0)),
    }
}

pub(super) fn decode_reference(name: Option<&str>, oid: Oid) -> Option<Oid> {
    name.and_then(by_name).map(|found| found.oid).or((oid != 0).then_some(oid))
}
