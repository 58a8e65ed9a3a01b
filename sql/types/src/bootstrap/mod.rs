//! Catalog bootstrap data: PostgreSQL 18's rows for its built-in functions, operators, casts,
//! aggregates and types.
//!
//! Clients hard-code many of these OIDs, so Cairn must report the same ones.
//! `sql/system/src/bootstrap_filter.rs` selects the rows that Cairn exposes. The data is parsed
//! lazily, when a statement first queries the system catalogs.
//!
//! `regenerate.py` dumps the data files from a running PostgreSQL server. The files are
//! tab-separated. Line 1 has the column names, line 2 has each column's default value, and every
//! further line is a row. An empty field means the default, `\N` means NULL and `\e` means the
//! empty string.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::keyword::quote_identifier;
use crate::{Oid, TypeKind, bare_name};

/// A row of one of PostgreSQL's system catalogs, as an unparsed line of a data file.
#[derive(Clone, Copy, Debug)]
pub struct BootstrapRow {
    columns: &'static str,
    defaults: &'static str,
    line: &'static str,
}

/// A built-in function or operator of PostgreSQL.
#[derive(Clone, Debug)]
pub struct BootstrapEntry {
    pub oid: Oid,
    /// The function name or operator symbol.
    pub name: &'static str,
    /// OIDs of the argument types.
    pub args: Vec<Oid>,
    /// The complete row of `pg_proc` or `pg_operator`.
    pub row: BootstrapRow,
}

/// PostgreSQL's built-in functions or operators, indexed by OID and by name.
pub struct BootstrapTable {
    by_oid: BTreeMap<Oid, BootstrapEntry>,
    by_name: BTreeMap<&'static str, Vec<Oid>>,
}

/// `pg_proc`
pub static FUNCTIONS: LazyLock<BootstrapTable> =
    LazyLock::new(|| BootstrapTable::new(include_str!("functions.txt"), "proname", &["proargtypes"]));

/// `pg_operator`
pub static OPERATORS: LazyLock<BootstrapTable> =
    LazyLock::new(|| BootstrapTable::new(include_str!("operators.txt"), "oprname", &["oprleft", "oprright"]));

/// The columns of `pg_type` that name a type's support functions, by type OID.
pub static TYPES: LazyLock<BTreeMap<Oid, BootstrapRow>> =
    LazyLock::new(|| parse_rows(include_str!("types.txt")).map(|row| (row.oid("oid"), row)).collect());

/// Returns the rows of `pg_cast`.
pub fn cast_facts() -> impl Iterator<Item = BootstrapRow> {
    parse_rows(include_str!("casts.txt"))
}

/// Returns the rows of `pg_aggregate`.
pub fn aggregate_facts() -> impl Iterator<Item = BootstrapRow> {
    parse_rows(include_str!("aggregates.txt"))
}

fn parse_rows(table: &'static str) -> impl Iterator<Item = BootstrapRow> {
    let mut lines = table.lines();
    let (columns, defaults) =
        lines.next().zip(lines.next()).expect("a data file starts with two header lines");
    lines.map(move |line| BootstrapRow { columns, defaults, line })
}

impl BootstrapRow {
    /// Iterates over the column names and text values. `None` means NULL.
    pub fn cells(self) -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
        let given = self.line.split('\t').chain(std::iter::repeat(""));
        let values = self.defaults.split('\t').zip(given).map(|(default, given)| {
            match if given.is_empty() { default } else { given } {
                "\\N" => None,
                "\\e" => Some(""),
                value => Some(value),
            }
        });
        self.columns.split('\t').zip(values)
    }

    /// Returns a column's value, or an empty string for NULL.
    pub fn text(self, column: &str) -> &'static str {
        self.cells().find(|(name, _)| *name == column).and_then(|(_, value)| value).unwrap_or_default()
    }

    /// Returns a column's value as an OID, or 0 if it is not one.
    pub fn oid(self, column: &str) -> Oid {
        self.text(column).parse().unwrap_or(0)
    }

    /// Returns the elements of an array column. The only elements that need quotes in this data are
    /// empty strings.
    fn items(self, column: &str) -> impl Iterator<Item = &'static str> {
        let items = self.text(column).trim_matches(['{', '}']).split(',');
        items.filter(|item| !item.is_empty()).map(|item| item.trim_matches('"'))
    }
}

impl BootstrapTable {
    fn new(table: &'static str, name: &str, args: &[&str]) -> BootstrapTable {
        let mut all = BootstrapTable { by_oid: BTreeMap::new(), by_name: BTreeMap::new() };
        for row in parse_rows(table) {
            let types = args.iter().flat_map(|column| row.text(column).split(' '));
            // A prefix operator has type 0 on its left.
            let args = types.filter_map(|oid| oid.parse::<Oid>().ok()).filter(|oid| *oid != 0).collect();
            let (oid, name) = (row.oid("oid"), row.text(name));
            all.by_name.entry(name).or_default().push(oid);
            all.by_oid.insert(oid, BootstrapEntry { oid, name, args, row });
        }
        all
    }

    /// Iterates over all entries in OID order.
    pub fn all(&self) -> impl Iterator<Item = &BootstrapEntry> {
        self.by_oid.values()
    }

    pub fn get(&self, oid: Oid) -> Option<&BootstrapEntry> {
        self.by_oid.get(&oid)
    }

    /// Returns the entries with this name.
    pub fn named<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a BootstrapEntry> + use<'a> {
        self.by_name.get(name).into_iter().flatten().map(|oid| &self.by_oid[oid])
    }

    /// Returns the OID of the entry with this name and these argument types.
    pub fn find(&self, name: &str, args: &[TypeKind]) -> Option<Oid> {
        let takes =
            |entry: &&BootstrapEntry| entry.args.iter().copied().eq(args.iter().map(|kind| kind.oid()));
        self.named(name).find(takes).map(|entry| entry.oid)
    }
}

impl BootstrapEntry {
    /// Formats a function's arguments like psql's `\df`, but without defaults.
    pub fn format_arguments(&self) -> String {
        let all: Vec<Oid> = self.row.items("proallargtypes").filter_map(|oid| oid.parse().ok()).collect();
        let (mut modes, mut names) = (self.row.items("proargmodes"), self.row.items("proargnames"));
        let format_arg = |oid: &Oid| {
            let mode = match modes.next() {
                Some("o") => "OUT ",
                Some("v") => "VARIADIC ",
                _ => "",
            };
            let name = names.next().filter(|name| !name.is_empty()).map(|name| quote_identifier(name) + " ");
            format!("{mode}{}{}", name.unwrap_or_default(), type_name(*oid))
        };
        let types = if all.is_empty() { &self.args } else { &all };
        types.iter().map(format_arg).collect::<Vec<_>>().join(", ")
    }

    /// Returns the names and types of a function's OUT parameters.
    pub fn out_parameters(&self) -> impl Iterator<Item = (&'static str, Oid)> + use<> {
        let types = self.row.items("proallargtypes").filter_map(|oid| oid.parse().ok());
        let all = self.row.items("proargnames").zip(types).zip(self.row.items("proargmodes"));
        all.filter(|(_, mode)| *mode == "o").map(|(parameter, _)| parameter)
    }

    /// Formats a function's result type like psql's `\df`.
    pub fn format_result(&self) -> String {
        let set = if self.row.text("proretset") == "t" { "SETOF " } else { "" };
        format!("{set}{}", type_name(self.row.oid("prorettype")))
    }
}

/// Returns the name of a built-in type. This includes types such as `internal`, which Cairn does
/// not implement.
pub fn type_name(oid: Oid) -> String {
    if let Some(kind) = TypeKind::from_oid(oid) {
        return bare_name(kind);
    }
    let Some(name) = TYPES.get(&oid).map(|row| row.text("typname")) else { return oid.to_string() };
    name.strip_prefix('_').map_or_else(|| name.to_owned(), |element| format!("{element}[]"))
}
