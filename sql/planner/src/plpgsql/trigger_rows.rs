//! Finds the columns of NEW and OLD that a trigger function uses.
//!
//! Expressions are bound only when they first run, so this examines the tokens of the body. A
//! function can reach the two rows only by naming them. Any mention other than `NEW.column`,
//! `OLD.column` or a plain RETURN counts as a use of the whole row.

use cairn_sql_catalog::descriptor::routine::Language;
use cairn_sql_catalog::{RoutineDefinition, TableDesc};
use cairn_sql_parser::parse::lex::{self, TokenKind};

/// An upper bound on what a trigger function does with its rows. Columns are positions in the
/// table.
#[derive(Debug, Default)]
pub struct TriggerRowUse {
    /// The columns that it names, including those in `assigned`.
    pub read: Vec<usize>,
    /// The columns that it may assign.
    pub assigned: Vec<usize>,
    /// Whether it may return OLD. Otherwise it returns NEW or NULL.
    pub returns_old: bool,
}

impl TriggerRowUse {
    /// Analyzes a function as a row trigger of `table`. Returns `None` if it may use or replace a
    /// whole row.
    pub fn of(function: &RoutineDefinition, table: &TableDesc) -> Option<TriggerRowUse> {
        if function.language != Language::PlPgSql {
            return None;
        }
        let (source, mut texts) = (&function.source, Vec::new());
        for token in lex::tokens(source)? {
            texts.push(match token.kind {
                TokenKind::Word | TokenKind::Quoted | TokenKind::UnicodeIdent => {
                    let name = lex::identifier(source, token).ok()?;
                    // A variable of this name is not the key word.
                    if token.kind != TokenKind::Word && name == "null" {
                        return None;
                    }
                    (name, true)
                }
                TokenKind::Operator | TokenKind::Punctuation => {
                    (source[token.start..token.end].into(), false)
                }
                // A parameter number can refer to any variable.
                TokenKind::Param => return None,
                _ => (String::new(), false),
            });
        }
        let mut used = TriggerRowUse::default();
        for statement in texts.split(|(text, is_name)| !is_name && text == ";") {
            let words: Vec<&str> = statement.iter().map(|(text, _)| text.as_str()).collect();
            used.add_statement(&words, table)?;
        }
        Some(used)
    }

    /// Adds the tokens between two semicolons.
    fn add_statement(&mut self, words: &[&str], table: &TableDesc) -> Option<()> {
        let has_targets = (0..words.len()).any(|at| match &words[..=at] {
            ["insert", "into"] | [.., "begin" | "then" | "else" | "loop", "insert", "into"] => false,
            [.., word] => matches!(*word, "into" | "for" | "foreach" | "call"),
            [] => false,
        });
        for at in 0..words.len() {
            match &words[at..] {
                ["return", "new" | "null"] => break,
                ["return", "old"] | ["return", "coalesce", "(", "new" | "old", ",", "new" | "old", ")"] => {
                    self.returns_old = true;
                    break;
                }
                ["new" | "old", ".", field, rest @ ..] if *field != "*" => {
                    // A name that is not a column may be a function of the whole row.
                    let column = table.columns.iter().position(|own| !own.hidden && own.name == *field)?;
                    self.read.push(column);
                    let starts_assignment = |next: &&str| next.starts_with(['=', '[', '.']) || *next == ":=";
                    if has_targets || rest.first().is_some_and(starts_assignment) {
                        self.assigned.push(column);
                    }
                }
                ["new" | "old" | "return" | "execute", ..] => return None,
                _ => {}
            }
        }
        Some(())
    }
}
