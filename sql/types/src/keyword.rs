//! SQL keywords and their categories, as in PostgreSQL 18's `kwlist.h`.

/// Reserved keywords, which must be quoted to be used as names.
const RESERVED: &[&str] = &[
    "all",
    "analyse",
    "analyze",
    "and",
    "any",
    "array",
    "as",
    "asc",
    "asymmetric",
    "both",
    "case",
    "cast",
    "check",
    "collate",
    "column",
    "constraint",
    "create",
    "current_catalog",
    "current_date",
    "current_role",
    "current_time",
    "current_timestamp",
    "current_user",
    "default",
    "deferrable",
    "desc",
    "distinct",
    "do",
    "else",
    "end",
    "except",
    "false",
    "fetch",
    "for",
    "foreign",
    "from",
    "grant",
    "group",
    "having",
    "in",
    "initially",
    "intersect",
    "into",
    "lateral",
    "leading",
    "limit",
    "localtime",
    "localtimestamp",
    "not",
    "null",
    "offset",
    "on",
    "only",
    "or",
    "order",
    "placing",
    "primary",
    "references",
    "returning",
    "select",
    "session_user",
    "some",
    "symmetric",
    "system_user",
    "table",
    "then",
    "to",
    "trailing",
    "true",
    "union",
    "unique",
    "user",
    "using",
    "variadic",
    "when",
    "where",
    "window",
    "with",
];

/// Keywords that can name functions and types, but not columns or tables.
const TYPE_OR_FUNCTION: &[&str] = &[
    "authorization",
    "binary",
    "collation",
    "concurrently",
    "cross",
    "current_schema",
    "freeze",
    "full",
    "ilike",
    "inner",
    "is",
    "isnull",
    "join",
    "left",
    "like",
    "natural",
    "notnull",
    "outer",
    "overlaps",
    "right",
    "similar",
    "tablesample",
    "verbose",
];

/// Keywords that can name columns, but not functions or types.
const COLUMN_ONLY: &[&str] = &[
    "between",
    "bigint",
    "bit",
    "boolean",
    "char",
    "character",
    "coalesce",
    "dec",
    "decimal",
    "exists",
    "extract",
    "float",
    "greatest",
    "grouping",
    "inout",
    "int",
    "integer",
    "interval",
    "least",
    "national",
    "nchar",
    "none",
    "normalize",
    "nullif",
    "numeric",
    "out",
    "overlay",
    "position",
    "precision",
    "real",
    "row",
    "setof",
    "smallint",
    "substring",
    "time",
    "timestamp",
    "treat",
    "trim",
    "values",
    "varchar",
    "xmlattributes",
    "xmlconcat",
    "xmlelement",
    "xmlexists",
    "xmlforest",
    "xmlnamespaces",
    "xmlparse",
    "xmlpi",
    "xmlroot",
    "xmlserialize",
    "xmltable",
];

/// Keywords of the same category as [`COLUMN_ONLY`], which the parser also accepts as the names of
/// functions and types.
const CALL_SYNTAX: &[&str] = &[
    "json",
    "json_array",
    "json_arrayagg",
    "json_exists",
    "json_object",
    "json_objectagg",
    "json_query",
    "json_scalar",
    "json_serialize",
    "json_table",
    "json_value",
    "merge_action",
];

/// Unreserved keywords, which can name anything.
const UNRESERVED: &str = "
    abort absent absolute access action add admin after aggregate also alter always asensitive assertion
    assignment at atomic attach attribute backward before begin breadth by cache call called cascade
    cascaded catalog chain characteristics checkpoint class close cluster columns comment comments commit
    committed compression conditional configuration conflict connection constraints content continue
    conversion copy cost csv cube current cursor cycle data database day deallocate declare defaults
    deferred definer delete delimiter delimiters depends depth detach dictionary disable discard document
    domain double drop each empty enable encoding encrypted enforced enum error escape event exclude
    excluding exclusive execute explain expression extension external family filter finalize first following
    force format forward function functions generated global granted groups handler header hold hour
    identity if immediate immutable implicit import include including increment indent index indexes inherit
    inherits inline input insensitive insert instead invoker isolation keep key keys label language large
    last leakproof level listen load local location lock locked logged mapping match matched materialized
    maxvalue merge method minute minvalue mode month move name names nested new next nfc nfd nfkc nfkd no
    normalized nothing notify nowait nulls object objects of off oids old omit operator option options
    ordinality others over overriding owned owner parallel parameter parser partial partition passing
    password path period plan plans policy preceding prepare prepared preserve prior privileges procedural
    procedure procedures program publication quote quotes range read reassign recursive ref referencing
    refresh reindex relative release rename repeatable replace replica reset restart restrict return returns
    revoke role rollback rollup routine routines rows rule savepoint scalar schema schemas scroll search
    second security sequence sequences serializable server session set sets share show simple skip snapshot
    source sql stable standalone start statement statistics stdin stdout storage stored strict string strip
    subscription support sysid system tables tablespace target temp template temporary text ties transaction
    transform trigger truncate trusted type types uescape unbounded uncommitted unconditional unencrypted
    unknown unlisten unlogged until update vacuum valid validate validator value varying version view views
    virtual volatile whitespace within without work wrapper write xml year yes zone
";

/// Keywords that require AS when used as a column alias.
const NOT_BARE: &[&str] = &[
    "array",
    "as",
    "char",
    "character",
    "create",
    "day",
    "except",
    "fetch",
    "filter",
    "for",
    "from",
    "grant",
    "group",
    "having",
    "hour",
    "intersect",
    "into",
    "isnull",
    "limit",
    "minute",
    "month",
    "notnull",
    "offset",
    "on",
    "order",
    "over",
    "overlaps",
    "precision",
    "returning",
    "second",
    "to",
    "union",
    "varying",
    "where",
    "window",
    "with",
    "within",
    "without",
    "year",
];

fn contains(list: &[&str], word: &str) -> bool {
    let mut buffer = [0_u8; 24];
    let Some(lower) = buffer.get_mut(..word.len()) else { return false };
    lower.copy_from_slice(word.as_bytes());
    lower.make_ascii_lowercase();
    std::str::from_utf8(lower).is_ok_and(|lower| list.binary_search(&lower).is_ok())
}

/// Returns all keywords in sorted order, each with its category code (`U`, `C`, `T` or `R`).
pub fn all() -> Vec<(&'static str, u8)> {
    let with = |list: &'static [&'static str], kind: u8| list.iter().map(move |word| (*word, kind));
    let unreserved = UNRESERVED.split_whitespace().map(|word| (word, b'U'));
    let mut all: Vec<_> = unreserved
        .chain(with(COLUMN_ONLY, b'C'))
        .chain(with(CALL_SYNTAX, b'C'))
        .chain(with(TYPE_OR_FUNCTION, b'T'))
        .chain(with(RESERVED, b'R'))
        .collect();
    all.sort_unstable();
    all
}

/// Returns true if an unquoted word can name a column, table or alias.
pub fn is_column_name(word: &str) -> bool {
    !contains(RESERVED, word) && !contains(TYPE_OR_FUNCTION, word)
}

/// Returns true if an unquoted word can name a function or type.
pub fn is_function_name(word: &str) -> bool {
    !contains(RESERVED, word) && !contains(COLUMN_ONLY, word)
}

/// Returns true if an unquoted word can be a column alias without AS.
pub fn is_bare_label(word: &str) -> bool {
    !contains(NOT_BARE, word)
}

/// Returns true if `name` must be quoted to parse back as the same identifier.
fn needs_quotes(name: &str) -> bool {
    let plain = name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
        && !name.as_bytes().first().is_none_or(u8::is_ascii_digit);
    !plain || [RESERVED, TYPE_OR_FUNCTION, COLUMN_ONLY, CALL_SYNTAX].iter().any(|list| contains(list, name))
}

/// Quotes an identifier if necessary.
pub fn quote_identifier(name: &str) -> String {
    if needs_quotes(name) { format!("\"{}\"", name.replace('"', "\"\"")) } else { name.to_owned() }
}

#[cfg(test)]
mod tests {
    #[test]
    fn lists_are_sorted_for_binary_search() {
        for list in [
            super::RESERVED,
            super::TYPE_OR_FUNCTION,
            super::COLUMN_ONLY,
            super::CALL_SYNTAX,
            super::NOT_BARE,
        ] {
            assert!(list.is_sorted(), "{list:?}");
        }
    }
}
