//! What PostgreSQL 15's catalog says of its functions, operators, casts, aggregates and types: above all their OIDs, which
//! clients know by heart. What Cairn has of them is told by [`listed`].
//!
//! `regenerate.py` reads the tables from a running PostgreSQL. Each has the names of its columns in the first line, their usual
//! values in the second, and then a line for each row, between whose tabs a usual value is left out. `\N` is NULL, and `\e` an
//! empty text. No statement needs them unless it asks about the catalog.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::Oid;
use super::keyword::quote_identifier;
use crate::types::{TypeKind, bare_name};

/// A row of one of PostgreSQL's catalogs.
#[derive(Clone, Copy, Debug)]
pub struct Fact {
    columns: &'static str,
    usual: &'static str,
    line: &'static str,
}

/// A function or an operator.
#[derive(Clone, Debug)]
pub struct Named {
    /// Its OID.
    pub oid: Oid,
    /// Its name or symbol.
    pub name: &'static str,
    /// Types of its arguments.
    pub args: Vec<Oid>,
    /// All that is known of it.
    pub fact: Fact,
}

/// Functions, or operators.
pub struct Names {
    by_oid: BTreeMap<Oid, Named>,
    by_name: BTreeMap<&'static str, Vec<Oid>>,
}

/// `pg_proc`
pub static FUNCTIONS: LazyLock<Names> =
    LazyLock::new(|| Names::new(include_str!("functions.txt"), "proname", &["proargtypes"]));

/// `pg_operator`
pub static OPERATORS: LazyLock<Names> =
    LazyLock::new(|| Names::new(include_str!("operators.txt"), "oprname", &["oprleft", "oprright"]));

/// The functions of `pg_type`.
pub static TYPES: LazyLock<BTreeMap<Oid, Fact>> =
    LazyLock::new(|| facts(include_str!("types.txt")).map(|fact| (fact.oid("oid"), fact)).collect());

/// Returns the rows of `pg_cast`.
pub fn cast_facts() -> impl Iterator<Item = Fact> {
    facts(include_str!("casts.txt"))
}

/// Returns the rows of `pg_aggregate`.
pub fn aggregate_facts() -> impl Iterator<Item = Fact> {
    facts(include_str!("aggregates.txt"))
}

fn facts(table: &'static str) -> impl Iterator<Item = Fact> {
    let mut lines = table.lines();
    let (columns, usual) = lines.next().zip(lines.next()).expect("a table has its head");
    lines.map(move |line| Fact { columns, usual, line })
}

impl Fact {
    /// Its columns with their values as text; `None`: NULL.
    pub fn cells(self) -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
        let given = self.line.split('\t').chain(std::iter::repeat(""));
        let values = self.usual.split('\t').zip(given).map(|(usual, given)| {
            match if given.is_empty() { usual } else { given } {
                "\\N" => None,
                "\\e" => Some(""),
                value => Some(value),
            }
        });
        self.columns.split('\t').zip(values)
    }

    /// The value in a column; of NULL, nothing.
    pub fn text(self, column: &str) -> &'static str {
        self.cells().find(|(name, _)| *name == column).and_then(|(_, value)| value).unwrap_or_default()
    }

    /// The OID in a column.
    pub fn oid(self, column: &str) -> Oid {
        self.text(column).parse().unwrap_or(0)
    }

    /// The items of an array in a column, none of which needs quotes unless it is empty.
    fn items(self, column: &str) -> impl Iterator<Item = &'static str> {
        let items = self.text(column).trim_matches(['{', '}']).split(',');
        items.filter(|item| !item.is_empty()).map(|item| item.trim_matches('"'))
    }
}

impl Names {
    fn new(table: &'static str, name: &str, args: &[&str]) -> Names {
        let mut all = Names { by_oid: BTreeMap::new(), by_name: BTreeMap::new() };
        for fact in facts(table) {
            let types = args.iter().flat_map(|column| fact.text(column).split(' '));
            // A prefix operator has type 0 on its left.
            let args = types.filter_map(|oid| oid.parse::<Oid>().ok()).filter(|oid| *oid != 0).collect();
            let (oid, name) = (fact.oid("oid"), fact.text(name));
            all.by_name.entry(name).or_default().push(oid);
            all.by_oid.insert(oid, Named { oid, name, args, fact });
        }
        all
    }

    /// All of them, by OID.
    pub fn all(&self) -> impl Iterator<Item = &Named> {
        self.by_oid.values()
    }

    /// The one of an OID.
    pub fn get(&self, oid: Oid) -> Option<&Named> {
        self.by_oid.get(&oid)
    }

    /// Those of a name, by OID.
    pub fn named<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Named> + use<'a> {
        self.by_name.get(name).into_iter().flatten().map(|oid| &self.by_oid[oid])
    }

    /// The OID of the one of a name that takes these types.
    pub fn find(&self, name: &str, args: &[TypeKind]) -> Option<Oid> {
        let takes = |named: &&Named| named.args.iter().copied().eq(args.iter().map(|kind| kind.oid()));
        self.named(name).find(takes).map(|named| named.oid)
    }
}

impl Named {
    /// A function's arguments as `\df` shows them, but for their defaults.
    pub fn shown_arguments(&self) -> String {
        let all: Vec<Oid> = self.fact.items("proallargtypes").filter_map(|oid| oid.parse().ok()).collect();
        let (mut modes, mut names) = (self.fact.items("proargmodes"), self.fact.items("proargnames"));
        let shown = |oid: &Oid| {
            let mode = match modes.next() {
                Some("o") => "OUT ",
                Some("v") => "VARIADIC ",
                _ => "",
            };
            let name = names.next().filter(|name| !name.is_empty()).map(|name| quote_identifier(name) + " ");
            format!("{mode}{}{}", name.unwrap_or_default(), type_name(*oid))
        };
        let types = if all.is_empty() { &self.args } else { &all };
        types.iter().map(shown).collect::<Vec<_>>().join(", ")
    }

    /// The same of its result.
    pub fn shown_result(&self) -> String {
        let set = if self.fact.text("proretset") == "t" { "SETOF " } else { "" };
        format!("{set}{}", type_name(self.fact.oid("prorettype")))
    }
}

/// The name of a built-in type, also of one that no value has here, such as `internal`.
pub fn type_name(oid: Oid) -> String {
    if let Some(kind) = TypeKind::from_oid(oid) {
        return bare_name(kind);
    }
    let Some(name) = TYPES.get(&oid).map(|fact| fact.text("typname")) else { return oid.to_string() };
    name.strip_prefix('_').map_or_else(|| name.to_owned(), |element| format!("{element}[]"))
}
