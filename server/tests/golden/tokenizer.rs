//! A simple SQL tokenizer, used to mutate and shrink statements.

/// Splits `sql` into strings, identifiers, numbers, operators and punctuation. Skips `--` comments.
pub fn tokenize(sql: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = sql.trim_start();
    while let Some(&first) = rest.as_bytes().first() {
        if rest.starts_with("--") {
            rest = rest.split_once('\n').map_or("", |(_, rest)| rest).trim_start();
            continue;
        }
        let run = |is: fn(char) -> bool| rest.find(|c: char| !is(c)).unwrap_or(rest.len());
        let length = match first {
            b'\'' | b'"' => quoted_len(rest, first),
            b'$' => dollar_quoted_len(rest),
            b'0'..=b'9' => run(|c| c.is_ascii_alphanumeric() || c == '.'),
            _ if is_identifier_char(rest.chars().next().expect("not empty")) => {
                let end = run(is_identifier_char);
                // A prefixed string such as `E'...'` or `X'...'`.
                if end == 1 && rest[end..].starts_with('\'') {
                    end + quoted_len(&rest[end..], b'\'')
                } else {
                    end
                }
            }
            _ => run(|c| "~!@#^&|`?+-*/%<>=:".contains(c)).max(1),
        };
        let (token, after) = rest.split_at(length);
        tokens.push(token);
        rest = after.trim_start();
    }
    tokens
}

fn is_identifier_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || !c.is_ascii()
}

/// Returns the length of the quoted token at the start of `text`.
fn quoted_len(text: &str, quote: u8) -> usize {
    let bytes = text.as_bytes();
    let mut pos = 1;
    while pos < bytes.len() {
        match bytes[pos] {
            b if b != quote => pos += 1,
            _ if bytes.get(pos + 1) == Some(&quote) => pos += 2,
            _ => return pos + 1,
        }
    }
    text.len()
}

/// Returns the length of the `$tag$...$tag$` string or `$1` parameter at the start of `text`.
fn dollar_quoted_len(text: &str) -> usize {
    let tag = text[1..].find(|c| !is_identifier_char(c)).map_or(text.len(), |end| end + 2);
    let Some(tag) = text.get(..tag).filter(|tag| tag.len() > 1 && tag.ends_with('$')) else {
        return 1 + text[1..].find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len() - 1);
    };
    text[tag.len()..].find(tag).map_or(text.len(), |end| end + 2 * tag.len())
}

/// Joins tokens into SQL text.
pub fn join_tokens(tokens: &[&str]) -> String {
    let mut text = String::new();
    for (i, token) in tokens.iter().enumerate() {
        let joins = |tokens: &[&str], token: &str| tokens.contains(&token);
        let omit_space = i == 0
            || joins(&["(", ".", "[", "::"], tokens[i - 1])
            || joins(&[")", ".", "]", "::", ",", "["], token);
        if !omit_space {
            text.push(' ');
        }
        text += token;
    }
    text
}

#[test]
fn tokenize_and_join_round_trip() {
    let sql = "SELECT a.b::text || E'it''s' -- why\n FROM \"A b\" WHERE c[1] >= 1.5e3 AND $1 = $x$ a $ $x$;";
    let tokens = tokenize(sql);
    assert_eq!(tokens.len(), 22);
    assert_eq!(
        join_tokens(&tokens),
        "SELECT a.b::text || E'it''s' FROM \"A b\" WHERE c[1] >= 1.5e3 AND $1 = $x$ a $ $x$ ;"
    );
}
