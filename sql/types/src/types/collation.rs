//! Collations: bytewise order, which is that of the characters, under each of its names.

/// A collation.
#[derive(Debug)]
pub struct Collation {
    /// OID.
    pub oid: u32,
    /// Name.
    pub name: &'static str,
    /// `pg_collation.collencoding`: the number of UTF8, or -1 for all.
    pub encoding: i32,
    /// The locale that PostgreSQL has it of; `None`: that of the database.
    pub locale: Option<&'static str>,
}

/// All of them, that of the database first.
pub static ALL: [Collation; 5] = [
    Collation { oid: 100, name: "default", encoding: -1, locale: None },
    Collation { oid: 950, name: "C", encoding: -1, locale: Some("C") },
    Collation { oid: 951, name: "POSIX", encoding: -1, locale: Some("POSIX") },
    Collation { oid: 12_340, name: "ucs_basic", encoding: 6, locale: Some("C") },
    Collation { oid: 12_341, name: "C.utf8", encoding: 6, locale: Some("C.utf8") },
];

/// A collation by name.
pub fn named(name: &str) -> Option<&'static Collation> {
    ALL.iter().find(|collation| collation.name == name)
}
