//! The SQL lexer and parser, and the syntax tree that they produce.

pub mod ast;
pub mod parse;

use cairn_sql_types::{Result, SqlError, SqlState, error, interrupt, types};
