//! The passes that turn a syntax tree into a plan, and the PL/pgSQL compiler.
//!
//! [`bind`] builds a query tree, [`rewrite`] expands it, [`lower`] turns it into a logical plan,
//! and [`optimize`] into a physical one. [`mod@print`] formats query trees.

pub mod bind;
pub mod check;
pub mod lower;
pub mod optimize;
pub mod plan;
pub mod plpgsql;
pub mod print;
pub mod rewrite;
