//! Statements as statistics name them: without their constants.

use super::lex::{self, Kind, Token};

/// Types whose names are followed by numbers that are no constants.
const WITH_MODIFIERS: [&str; 12] = [
    "bit",
    "char",
    "character",
    "decimal",
    "dec",
    "interval",
    "numeric",
    "time",
    "timestamp",
    "timestamptz",
    "varbit",
    "varchar",
];

/// A statement with a parameter in the place of each constant, numbered behind those that it has: two that differ in constants
/// only are one. A text that cannot be read stays as it is.
pub fn without_constants(sql: &str) -> String {
    let Some(tokens) = tokens(sql) else { return sql.to_owned() };
    let text = |token: &Token| &sql[token.start..token.end];
    let given = tokens.iter().filter(|token| token.kind == Kind::Param);
    let mut last: u32 = given.filter_map(|token| text(token)[1..].parse().ok()).max().unwrap_or(0);
    let (mut out, mut copied, mut orders) = (String::with_capacity(sql.len()), 0, false);
    for (at, token) in tokens.iter().enumerate() {
        let before = |n: usize| at.checked_sub(n).map_or("", |place| text(&tokens[place]));
        let is = |word: &str, known: &[&str]| known.iter().any(|known| word.eq_ignore_ascii_case(known));
        let is_constant = match token.kind {
            // Columns by their places, and the lengths of types.
            Kind::Integer if orders && (before(1) == "," || is(before(1), &["by"])) => false,
            Kind::Integer if is(before(2), &WITH_MODIFIERS) && before(1) == "(" => false,
            Kind::Integer if is(before(4), &["decimal", "numeric"]) && before(1) == "," => false,
            Kind::Integer
            | Kind::Numeric
            | Kind::String
            | Kind::EscapeString
            | Kind::UnicodeString
            | Kind::BitString
            | Kind::DollarString => true,
            Kind::Word => {
                let word = text(token);
                orders = is(word, &["by"]) || orders && is(word, &["asc", "desc", "nulls", "first", "last"]);
                is(word, &["null", "true", "false"]) && !is(before(1), &["is", "not"])
            }
            _ => false,
        };
        if is_constant {
            last += 1;
            out.push_str(&sql[copied..token.start]);
            out.push_str(&format!("${last}"));
            copied = token.end;
        }
    }
    let end = tokens.last().map_or(0, |token| token.end);
    out.push_str(&sql[copied.min(end)..end]);
    out
}

/// The tokens of a statement, without what ends it.
fn tokens(sql: &str) -> Option<Vec<Token>> {
    let (mut tokens, mut place) = (Vec::new(), 0);
    loop {
        let token = lex::scan(sql, place).ok()?;
        if token.kind == Kind::End || &sql[token.start..token.end] == ";" {
            return Some(tokens);
        }
        place = token.end;
        tokens.push(token);
    }
}

#[cfg(test)]
mod tests {
    use super::without_constants;

    #[test]
    fn constants_become_parameters() {
        for (sql, generic) in [
            (
                "SELECT 1, 'a', x FROM t WHERE y = $2 AND z IS NULL;",
                "SELECT $3, $4, x FROM t WHERE y = $2 AND z IS NULL",
            ),
            ("INSERT INTO t VALUES (NULL, true, 1.5)", "INSERT INTO t VALUES ($1, $2, $3)"),
            (
                "SELECT a::numeric(8, 2) FROM t ORDER BY 1, 2 LIMIT 5",
                "SELECT a::numeric(8, 2) FROM t ORDER BY 1, 2 LIMIT $1",
            ),
            ("SELECT 'unfinished", "SELECT 'unfinished"),
            ("", ""),
        ] {
            assert_eq!(without_constants(sql), generic);
        }
    }
}
