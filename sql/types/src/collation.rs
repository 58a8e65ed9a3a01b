//! The supported collations. All of them compare bytewise, which for UTF-8 is code point order.

/// A row of `pg_collation`.
#[derive(Debug)]
pub struct Collation {
    pub oid: u32,
    pub name: &'static str,
    /// `pg_collation.collencoding`: the ID of UTF8, or -1 for any encoding.
    pub encoding: i32,
    /// The locale that PostgreSQL reports for the collation. `None` means the database's locale.
    pub locale: Option<&'static str>,
}

/// All collations. The first is the database default.
pub static ALL: [Collation; 5] = [
    Collation { oid: 100, name: "default", encoding: -1, locale: None },
    Collation { oid: 950, name: "C", encoding: -1, locale: Some("C") },
    Collation { oid: 951, name: "POSIX", encoding: -1, locale: Some("POSIX") },
    Collation { oid: 12_340, name: "ucs_basic", encoding: 6, locale: Some("C") },
    Collation { oid: 12_341, name: "C.utf8", encoding: 6, locale: Some("C.utf8") },
];

pub fn by_name(name: &str) -> Option<&'static Collation> {
    ALL.iter().find(|collation| collation.name == name)
}
