//! Removes secrets from statement text before it reaches a log or a system view.
//!
//! Redaction works on tokens and not on the syntax tree, because a mistyped statement contains the
//! same secrets as a valid one. It hides:
//!
//! - in a statement that takes a storage URL, everything after INTO, FROM, IN or WITH, or from the
//!   first constant if that comes earlier;
//! - in any statement, a string after PASSWORD or PASSPHRASE, and a quoted token that contains an
//!   assignment to one of the [`SECRET_NAMES`], such as the body of a DO block.

use std::borrow::Cow;
use std::ops::Range;

use cairn_sql_types::error::SqlError;

use super::lex::{self, TokenKind};

const REPLACEMENT: &str = "***";

/// Endings of the names of options and URL parameters whose values are secret.
const SECRET_NAMES: [&str; 3] = ["passphrase", "secret_access_key", "session_token"];

/// Replaces passwords, passphrases and storage URLs in `sql` by `***`. The text may have several
/// statements and need not be valid. Truncate it only afterwards.
pub fn redact(sql: &str) -> Cow<'_, str> {
    let secrets = find_secrets(sql, true);
    if secrets.is_empty() {
        return Cow::Borrowed(sql);
    }
    let (mut out, mut copied) = (String::new(), 0);
    for secret in secrets {
        out.push_str(&sql[copied..secret.start]);
        out.push_str(REPLACEMENT);
        copied = secret.end;
    }
    Cow::Owned(out + &sql[copied..])
}

/// Removes the quoted token from a syntax error in `sql` if it may be a URL or a passphrase.
/// Errors near role passwords keep PostgreSQL's message.
pub(super) fn redact_syntax_error(sql: &str, mut error: SqlError) -> SqlError {
    if let Some(position) = error.fields().position
        && let Some((problem, _)) = error.message().split_once(" at or near ")
        && find_secrets(sql, false).iter().any(|secret| secret.contains(&position))
    {
        error.fields_mut().message = problem.to_owned().into();
    }
    error
}

/// Returns the byte ranges to hide, ascending and disjoint.
fn find_secrets(sql: &str, with_passwords: bool) -> Vec<Range<usize>> {
    let mut secrets: Vec<Range<usize>> = Vec::new();
    // `previous` holds the last two tokens of the current statement, the latest first.
    let (mut position, mut previous) = (0, ["", ""]);
    let (mut takes_url, mut hides_rest) = (false, false);
    loop {
        let follows_keyword = is_any(previous[usize::from(previous[0] == "=")], &["passphrase"])
            || with_passwords && is_any(previous[0], &["password"]);
        let Ok(token) = lex::scan(sql, position) else {
            // Token boundaries are unknown from here on.
            let rest = sql[position..].trim_start();
            let has_password = with_passwords && rest.to_ascii_lowercase().contains("password");
            match secrets.last_mut().filter(|_| hides_rest) {
                Some(secret) => secret.end = sql.len(),
                None if takes_url || follows_keyword || has_password || assigns_secret(rest) => {
                    secrets.push(sql.len() - rest.len()..sql.len());
                }
                None => {}
            }
            return secrets;
        };
        let text = &sql[token.start..token.end];
        position = token.end;
        if token.kind == TokenKind::End {
            return secrets;
        }
        if text == ";" {
            (previous, takes_url, hides_rest) = (["", ""], false, false);
            continue;
        }
        let is_string = matches!(
            token.kind,
            TokenKind::String | TokenKind::EscapeString | TokenKind::UnicodeString | TokenKind::DollarString
        );
        let is_name = matches!(token.kind, TokenKind::Word | TokenKind::Quoted) || text == ".";
        if let Some(secret) = secrets.last_mut().filter(|_| hides_rest) {
            secret.end = token.end;
        } else {
            hides_rest = takes_url && (!is_name || is_any(previous[0], &["into", "from", "in", "with"]));
            let is_quoted = is_string || token.kind == TokenKind::Quoted;
            // The body of a DO block or a function can set a password.
            let has_password = with_passwords
                && is_string
                && text
                    .to_ascii_lowercase()
                    .split("password")
                    .skip(1)
                    .any(|rest| rest.starts_with(char::is_whitespace));
            if hides_rest || has_password || is_string && follows_keyword || is_quoted && assigns_secret(text)
            {
                secrets.push(token.start..token.end);
            }
        }
        takes_url |= match previous {
            ["", _] => is_any(text, &["backup", "restore"]),
            [first, ""] => is_any(first, &["show", "create"]) && is_any(text, &["backups", "schedule"]),
            _ => false,
        };
        previous = [text, previous[0]];
    }
}

fn is_any(token: &str, words: &[&str]) -> bool {
    words.iter().any(|word| token.eq_ignore_ascii_case(word))
}

/// Returns whether `text` contains one of the [`SECRET_NAMES`] followed by an equals sign.
fn assigns_secret(text: &str) -> bool {
    text.match_indices('=').any(|(at, _)| {
        let before = text[..at].trim_end().as_bytes();
        SECRET_NAMES.iter().any(|name| {
            before[before.len().saturating_sub(name.len())..].eq_ignore_ascii_case(name.as_bytes())
        })
    })
}
