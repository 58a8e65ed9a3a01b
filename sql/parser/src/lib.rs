//! The SQL lexer and parser, and the syntax tree that they produce.

pub mod ast;
pub mod parse;
