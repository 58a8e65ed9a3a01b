//! Functions and operators of the `ltree` extension, for paths of labels such as `top.science`.
//!
//! Any ordered index on a path answers searches for descendants, which are one range of keys, for
//! ancestors, which are one key each, and for patterns that start with literal labels.

use cairn_sql_types::builtin::{Bool, Int4, Lquery, LqueryArray, Ltree, LtreeArray, Ltxtquery, Text};
use cairn_sql_types::interrupt::Interruptible;
use cairn_sql_types::ltree::{self, MAX_LABELS, descendant_keys, is_ancestor, key, labels};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::{extension_functions, null_element_error};
use crate::func::Builtin;
use crate::func::args::{array, int4, text};
use crate::func::index_support::{Candidates, IndexSupport};

/// Maximum number of ancestors that an index search looks up separately. Their total length is
/// quadratic in that of the path.
const MAX_SEARCHED_ANCESTORS: usize = 256;

pub(crate) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

static FUNCTIONS: &[Builtin] = extension_functions! { "ltree":
    "ltree_cmp"(Ltree Ltree) -> Int4 |a| Ok(Datum::Int4(difference(text(&a[0]), text(&a[1]))));
    "nlevel"(Ltree) -> Int4 |a| Ok(Datum::Int4(depth(&a[0])));
    "subltree"(Ltree Int4 Int4) -> Ltree |a| slice(&a[0], int4(&a[1]), int4(&a[2]));
    "subpath"(Ltree Int4) -> Ltree subpath;
    "subpath"(Ltree Int4 Int4) -> Ltree subpath;
    "index"(Ltree Ltree) -> Int4 index;
    "index"(Ltree Ltree Int4) -> Int4 index;
    "ltree2text"(Ltree) -> Text |a| Ok(a[0].clone());
    "text2ltree"(Text) -> Ltree |a| checked(&a[0]).cloned();
    "lca"(LtreeArray) -> Ltree |a| common_ancestor(elements(&a[0])?);
    "lca"(Ltree Ltree) -> Ltree common_ancestor;
    "lca"(Ltree Ltree Ltree) -> Ltree common_ancestor;
    "lca"(Ltree Ltree Ltree Ltree) -> Ltree common_ancestor;
    "lca"(Ltree Ltree Ltree Ltree Ltree) -> Ltree common_ancestor;
    "lca"(Ltree Ltree Ltree Ltree Ltree Ltree) -> Ltree common_ancestor;
    "lca"(Ltree Ltree Ltree Ltree Ltree Ltree Ltree) -> Ltree common_ancestor;
    "lca"(Ltree Ltree Ltree Ltree Ltree Ltree Ltree Ltree) -> Ltree common_ancestor;
    "ltree_addltree"(Ltree Ltree) -> Ltree |a| concat(&a[0], &a[1]), operator("||");
    "ltree_addtext"(Ltree Text) -> Ltree |a| concat(&a[0], checked(&a[1])?), operator("||");
    "ltree_textadd"(Text Ltree) -> Ltree |a| concat(checked(&a[0])?, &a[1]), operator("||");

    "ltree_isparent"(Ltree Ltree) -> Bool |a| is_found(find_ancestor(&a[0], &a[1])),
        operator("@>"), indexed(Some(&ANCESTORS), Some(&DESCENDANTS));
    "ltree_risparent"(Ltree Ltree) -> Bool |a| is_found(find_descendant(&a[0], &a[1])),
        operator("<@"), indexed(Some(&DESCENDANTS), Some(&ANCESTORS));
    "ltq_regex"(Ltree Lquery) -> Bool |a| is_found(find_match(&a[0], &a[1])),
        operator("~"), indexed(Some(&MATCHES), None);
    "ltq_rregex"(Lquery Ltree) -> Bool |a| is_found(find_match(&a[1], &a[0])),
        operator("~"), indexed(None, Some(&MATCHES));
    "lt_q_regex"(Ltree LqueryArray) -> Bool |a| is_found(find_match(&a[0], &a[1])),
        operator("?"), indexed(Some(&MATCHES_ANY), None);
    "lt_q_rregex"(LqueryArray Ltree) -> Bool |a| is_found(find_match(&a[1], &a[0])),
        operator("?"), indexed(None, Some(&MATCHES_ANY));
    "ltxtq_exec"(Ltree Ltxtquery) -> Bool |a| is_found(find_by_words(&a[0], &a[1])), operator("@");
    "ltxtq_rexec"(Ltxtquery Ltree) -> Bool |a| is_found(find_by_words(&a[1], &a[0])), operator("@");

    "_ltree_isparent"(LtreeArray Ltree) -> Bool |a| is_found(find_ancestor(&a[0], &a[1])),
        operator("@>"), indexed(Some(&HAS_ANCESTOR), None);
    "_ltree_r_isparent"(Ltree LtreeArray) -> Bool |a| is_found(find_ancestor(&a[1], &a[0])),
        operator("<@"), indexed(None, Some(&HAS_ANCESTOR));
    "_ltree_risparent"(LtreeArray Ltree) -> Bool |a| is_found(find_descendant(&a[0], &a[1])), operator("<@");
    "_ltree_r_risparent"(Ltree LtreeArray) -> Bool |a| is_found(find_descendant(&a[1], &a[0])), operator("@>");
    "_ltq_regex"(LtreeArray Lquery) -> Bool |a| is_found(find_match(&a[0], &a[1])), operator("~");
    "_ltq_rregex"(Lquery LtreeArray) -> Bool |a| is_found(find_match(&a[1], &a[0])), operator("~");
    "_lt_q_regex"(LtreeArray LqueryArray) -> Bool |a| is_found(find_match(&a[0], &a[1])), operator("?");
    "_lt_q_rregex"(LqueryArray LtreeArray) -> Bool |a| is_found(find_match(&a[1], &a[0])), operator("?");
    "_ltxtq_exec"(LtreeArray Ltxtquery) -> Bool |a| is_found(find_by_words(&a[0], &a[1])), operator("@");
    "_ltxtq_rexec"(Ltxtquery LtreeArray) -> Bool |a| is_found(find_by_words(&a[1], &a[0])), operator("@");
    "_ltree_extract_isparent"(LtreeArray Ltree) -> Ltree |a| or_null(find_ancestor(&a[0], &a[1])), operator("?@>");
    "_ltree_extract_risparent"(LtreeArray Ltree) -> Ltree |a| or_null(find_descendant(&a[0], &a[1])), operator("?<@");
    "_ltq_extract_regex"(LtreeArray Lquery) -> Ltree |a| or_null(find_match(&a[0], &a[1])), operator("?~");
    "_ltxtq_extract_exec"(LtreeArray Ltxtquery) -> Ltree |a| or_null(find_by_words(&a[0], &a[1])), operator("?@");
};

static DESCENDANTS: IndexSupport =
    IndexSupport { symbol: "<@", candidates: |path| below_any(&[text(path).to_owned()]) };
static ANCESTORS: IndexSupport = IndexSupport { symbol: "@>", candidates: ancestor_keys };
static MATCHES: IndexSupport = IndexSupport { symbol: "~", candidates: matching_keys };
static MATCHES_ANY: IndexSupport = IndexSupport { symbol: "?", candidates: matching_keys };
static HAS_ANCESTOR: IndexSupport = IndexSupport {
    symbol: "@>",
    candidates: |path| match depth(path) as usize >= MAX_SEARCHED_ANCESTORS {
        true => Candidates::All,
        false => Candidates::AnyElement(ancestors(text(path)).map(Datum::text).collect()),
    },
};

fn ancestor_keys(path: &Datum) -> Candidates {
    let path = text(path);
    // One range covers all remaining ancestors of a very deep path.
    let searched = ancestors(path).zip(1..=MAX_SEARCHED_ANCESTORS);
    let ranges =
        searched.map(|(first, n)| key(first)..=key(if n == MAX_SEARCHED_ANCESTORS { path } else { first }));
    Candidates::Keys(ranges.collect())
}

fn matching_keys(queries: &Datum) -> Candidates {
    let prefixes =
        patterns(queries).map(|all| all.iter().map(ltree::Lquery::fixed_prefix).collect::<Vec<_>>());
    prefixes.map_or(Candidates::All, |prefixes| below_any(&prefixes))
}

fn below_any(paths: &[String]) -> Candidates {
    if paths.iter().any(String::is_empty) {
        return Candidates::All;
    }
    Candidates::Keys(paths.iter().map(|path| descendant_keys(path)).collect())
}

/// Returns all ancestors of a path, from the empty path to the path itself.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    let ends = path.match_indices('.').map(|(end, _)| end).chain((!path.is_empty()).then_some(path.len()));
    std::iter::once(0).chain(ends).map(move |end| &path[..end])
}

/// Returns the elements of an array, or any other value as the only element.
fn elements(value: &Datum) -> Result<&[Datum]> {
    if !matches!(value, Datum::Array(_)) {
        return Ok(std::slice::from_ref(value));
    }
    let value = array(value);
    if value.shape.as_ref().is_some_and(|shape| shape.len() > 1) {
        return Err(SqlError::new(SqlState::ARRAY_SUBSCRIPT, "array must be one-dimensional"));
    }
    if value.items.iter().any(Datum::is_null) { Err(null_element_error()) } else { Ok(&value.items) }
}

fn patterns(queries: &Datum) -> Result<Vec<ltree::Lquery<'_>>> {
    elements(queries)?.iter().map(|query| ltree::Lquery::parse(text(query))).collect()
}

/// Returns the first of one or more paths that passes a test.
fn find(paths: &Datum, test: impl Fn(&str) -> bool) -> Result<Option<&Datum>> {
    Ok(elements(paths)?.iter().interruptible().find(|path| test(text(path))))
}

fn find_ancestor<'a>(paths: &'a Datum, of: &Datum) -> Result<Option<&'a Datum>> {
    find(paths, |path| is_ancestor(path, text(of)))
}

fn find_descendant<'a>(paths: &'a Datum, of: &Datum) -> Result<Option<&'a Datum>> {
    find(paths, |path| is_ancestor(text(of), path))
}

fn find_match<'a>(paths: &'a Datum, queries: &Datum) -> Result<Option<&'a Datum>> {
    let queries = patterns(queries)?;
    find(paths, |path| queries.iter().any(|query| query.matches(path)))
}

fn find_by_words<'a>(paths: &'a Datum, query: &Datum) -> Result<Option<&'a Datum>> {
    let query = ltree::Ltxtquery::parse(text(query))?;
    find(paths, |path| query.matches(path))
}

fn is_found(found: Result<Option<&Datum>>) -> Result<Datum> {
    Ok(Datum::Bool(found?.is_some()))
}

fn or_null(found: Result<Option<&Datum>>) -> Result<Datum> {
    Ok(found?.cloned().unwrap_or(Datum::Null))
}

/// Returns a `text` value if it is a valid path.
fn checked(value: &Datum) -> Result<&Datum> {
    ltree::check(text(value)).map(|()| value)
}

fn depth(path: &Datum) -> i32 {
    labels(text(path)).count() as i32
}

/// Returns a number with the sign of the comparison of two paths: the first difference between
/// their bytes, the lengths of their labels, or their depths.
fn difference(a: &str, b: &str) -> i32 {
    match labels(a).zip(labels(b)).find(|(a, b)| a != b) {
        Some((a, b)) => match a.bytes().zip(b.bytes()).find(|(a, b)| a != b) {
            Some((a, b)) => i32::from(a) - i32::from(b),
            None => a.len() as i32 - b.len() as i32,
        },
        None => labels(a).count() as i32 - labels(b).count() as i32,
    }
}

fn concat(a: &Datum, b: &Datum) -> Result<Datum> {
    let count = (depth(a) + depth(b)) as usize;
    if count > MAX_LABELS {
        let message = format!("number of ltree levels ({count}) exceeds the maximum allowed ({MAX_LABELS})");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    let (a, b) = (text(a), text(b));
    Ok(Datum::text([a, b].join(if a.is_empty() || b.is_empty() { "" } else { "." })))
}

/// Returns the labels at the positions `start..end`, which count from 0.
fn slice(path: &Datum, start: i32, end: i32) -> Result<Datum> {
    if !(0..depth(path)).contains(&start) || end < start {
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "invalid positions"));
    }
    let kept: Vec<&str> = labels(text(path)).take(end as usize).skip(start as usize).collect();
    Ok(Datum::text(kept.join(".")))
}

fn subpath(a: &[Datum]) -> Result<Datum> {
    let depth = depth(&a[0]);
    let from_end = |offset: i32| if offset < 0 { depth + offset } else { offset };
    // As in PostgreSQL, an offset before the first label wraps around once more.
    let start = from_end(from_end(int4(&a[1])));
    let end = match a.get(2).map(int4) {
        None => depth,
        Some(length @ ..0) => depth + length,
        Some(length) => start.wrapping_add(length),
    };
    slice(&a[0], start, end)
}

/// Returns the position of the first occurrence of `a[1]` in `a[0]` from offset `a[2]` on, or -1.
fn index(a: &[Datum]) -> Result<Datum> {
    let [path, wanted] = [&a[0], &a[1]].map(|path| labels(text(path)).collect::<Vec<_>>());
    let offset = a.get(2).map_or(0, int4);
    let start = if offset < 0 { (path.len() as i32 + offset).max(0) } else { offset };
    let mut positions = (start as usize..path.len()).interruptible();
    let found = positions.find(|at| !wanted.is_empty() && path[*at..].starts_with(&wanted));
    Ok(Datum::Int4(found.map_or(-1, |at| at as i32)))
}

/// `lca`: returns the longest path that is a proper ancestor of all paths, or NULL if none is.
fn common_ancestor(paths: &[Datum]) -> Result<Datum> {
    let Some(first) = paths.first() else { return Ok(Datum::Null) };
    let mut common: Vec<&str> = labels(text(first)).collect();
    for path in paths.iter().interruptible() {
        let Some(parent_depth) = (depth(path) as usize).checked_sub(1) else { return Ok(Datum::Null) };
        let shared = common.iter().zip(labels(text(path))).take_while(|(a, b)| *a == b).count();
        common.truncate(shared.min(parent_depth));
    }
    Ok(Datum::text(common.join(".")))
}
