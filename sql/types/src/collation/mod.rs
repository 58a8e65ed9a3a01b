//! Collations: the rules for ordering text, for its equality and for its case conversion.
//!
//! - A [`Collation`] is a named [`Locale`]: a row of `pg_collation`.
//! - A [`Collator`] is the behavior of a locale, packed into a number that needs no catalog.
//! - A [`Derivation`] is the collation of a column or expression. Only the binder acts on it.
//!
//! See `docs/design/collations.md`.

mod case;
mod collator;
mod derivation;
mod fingerprint;
mod interruptible;
mod locale;

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub use collator::{Collator, VERSION};
pub(crate) use collator::{FUNCTIONS, text_of_key};
pub use derivation::Derivation;
pub use fingerprint::{FINGERPRINT, fingerprint};
pub use locale::Locale;

use crate::Oid;

/// OID of `default`, which stands for the locale of the database.
pub const DEFAULT: Oid = 100;
/// OID of "C", which is the collation of the type `name`.
pub const C: Oid = 950;
/// OID of `pg_c_utf8`.
pub const C_UTF8: Oid = 811;
/// OIDs of `pg_c_utf8`, `ucs_basic` and `pg_unicode_fast`, whose provider is `builtin`.
pub const OF_BUILTIN_PROVIDER: [Oid; 3] = [C_UTF8, 962, 6411];
/// A pseudo-schema by which stored SQL text refers to a collation by OID.
pub const COLLATIONS_BY_OID: &str = "pg_collation";

/// The collations that descriptors and stored text identify by name. All binaries know them.
const STORED_BY_NAME: [(Oid, &str); 5] =
    [(DEFAULT, "default"), (C, "C"), (951, "POSIX"), (962, "ucs_basic"), (12_341, "C.utf8")];

/// OID of the first collation from `locales.txt`. The OIDs up to 15999 are reserved for them.
const FIRST_LOCALE_OID: Oid = 14_400;

/// A predefined collation in `pg_catalog`.
#[derive(Debug)]
pub struct Collation {
    pub oid: Oid,
    pub name: String,
    /// The locale. For [`DEFAULT`] this is a placeholder.
    pub locale: Locale,
}

static BASIC: LazyLock<Vec<Collation>> = LazyLock::new(|| {
    let named = STORED_BY_NAME.into_iter().zip(["C", "C", "POSIX", "C", "C.utf8"]);
    let newer = [((C_UTF8, "pg_c_utf8"), "C.UTF-8"), ((6411, "pg_unicode_fast"), "PG_UNICODE_FAST")];
    let libc =
        named.chain(newer).map(|((oid, name), locale)| predefined(oid, name, Locale::libc(locale, locale)));
    libc.chain([predefined(963, "unicode", Locale::icu("und", true))]).collect()
});

/// In OID order. Separate from `BASIC`, so that a node that uses only "C" never builds it.
static OF_LOCALES: LazyLock<Vec<Collation>> = LazyLock::new(|| {
    let lines = include_str!("locales.txt").lines().filter(|line| !line.starts_with('#'));
    let mut all = Vec::new();
    let mut add =
        |name: &str, locale| all.push(predefined(FIRST_LOCALE_OID + all.len() as Oid, name, locale));
    for name in lines.flat_map(str::split_whitespace) {
        if name.contains('_') {
            let full = format!("{name}.utf8");
            add(&full, Locale::libc(&full, &full));
            add(name, Locale::libc(&full, &full));
        } else {
            add(&format!("{name}-x-icu"), Locale::icu(name, true));
        }
    }
    all
});

/// Returns the predefined collations.
pub fn all() -> impl Iterator<Item = &'static Collation> {
    BASIC.iter().chain(OF_LOCALES.iter())
}

/// Finds a predefined collation. The suffix `.UTF-8` is another spelling of `.utf8`.
pub fn by_name(name: &str) -> Option<&'static Collation> {
    static BY_NAME: LazyLock<BTreeMap<&str, &Collation>> =
        LazyLock::new(|| OF_LOCALES.iter().map(|found| (found.name.as_str(), found)).collect());
    if let Some(locale) = name.strip_suffix(".UTF-8") {
        return by_name(&format!("{locale}.utf8"));
    }
    BASIC.iter().find(|found| found.name == name).or_else(|| BY_NAME.get(name).copied())
}

/// Finds a predefined collation by OID.
pub fn by_oid(oid: Oid) -> Option<&'static Collation> {
    match oid.checked_sub(FIRST_LOCALE_OID) {
        Some(position) => OF_LOCALES.get(position as usize),
        None => BASIC.iter().find(|found| found.oid == oid),
    }
}

/// Returns the name under which a collation is stored, or `None` if it is stored as its OID.
pub fn stored_name(oid: Oid) -> Option<&'static str> {
    STORED_BY_NAME.iter().find(|(own, _)| *own == oid).map(|(_, name)| *name)
}

fn predefined(oid: Oid, name: &str, locale: crate::Result<Locale>) -> Collation {
    Collation { oid, name: name.to_owned(), locale: locale.expect("predefined locales are valid") }
}
