//! Typed expressions, their evaluation, and the built-in functions that need no catalog.

pub mod expr;
pub mod func;

use cairn_sql_parser::{ast, parse};
use cairn_sql_types::{Result, SqlError, SqlState, batch, interrupt, types};
