//! Query normalization for statement statistics: replaces constants with parameters, as
//! `pg_stat_statements` does.

use super::lex::{self, Token, TokenKind};

/// Types whose modifiers must not be mistaken for constants.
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

/// Replaces each constant with a parameter, numbered after the existing ones, so that statements
/// that differ only in constants have the same text. Returns the input unchanged if it cannot be
/// tokenized.
pub fn normalize_query(sql: &str) -> String {
    let Some(tokens) = tokens(sql) else { return sql.to_owned() };
    let text = |token: &Token| &sql[token.start..token.end];
    let params = tokens.iter().filter(|token| token.kind == TokenKind::Param);
    let mut last: u32 = params.filter_map(|token| text(token)[1..].parse().ok()).max().unwrap_or(0);
    let (mut out, mut copied, mut in_by_list) = (String::with_capacity(sql.len()), 0, false);
    for (at, token) in tokens.iter().enumerate() {
        let before = |n: usize| at.checked_sub(n).map_or("", |pos| text(&tokens[pos]));
        let is = |word: &str, words: &[&str]| words.iter().any(|words| word.eq_ignore_ascii_case(words));
        let is_constant = match token.kind {
            // Keep column ordinals and type modifiers.
            TokenKind::Integer if in_by_list && (before(1) == "," || is(before(1), &["by"])) => false,
            TokenKind::Integer if is(before(2), &WITH_MODIFIERS) && before(1) == "(" => false,
            TokenKind::Integer if is(before(4), &["decimal", "numeric"]) && before(1) == "," => false,
            TokenKind::Integer
            | TokenKind::Numeric
            | TokenKind::String
            | TokenKind::EscapeString
            | TokenKind::UnicodeString
            | TokenKind::BitString
            | TokenKind::DollarString => true,
            TokenKind::Word => {
                let word = text(token);
                in_by_list =
                    is(word, &["by"]) || in_by_list && is(word, &["asc", "desc", "nulls", "first", "last"]);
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

/// Returns the tokens of the first statement, without the terminating semicolon.
fn tokens(sql: &str) -> Option<Vec<Token>> {
    let (mut tokens, mut pos) = (Vec::new(), 0);
    loop {
        let token = lex::scan(sql, pos).ok()?;
        if token.kind == TokenKind::End || &sql[token.start..token.end] == ";" {
            return Some(tokens);
        }
        pos = token.end;
        tokens.push(token);
    }
}

#[cfg(test)]
mod tests {
    use super::normalize_query;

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
            assert_eq!(normalize_query(sql), generic);
        }
    }
}
