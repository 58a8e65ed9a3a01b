//! The binder, the optimizer, plans, and the PL/pgSQL compiler.

pub mod bind;
pub mod check;
pub mod optimize;
pub mod plan;
pub mod plpgsql;

use cairn_sql_catalog::{catalog, notify, role, settings, storage};
use cairn_sql_expr::{expr, func};
use cairn_sql_parser::{ast, parse};
use cairn_sql_types::{Result, SqlError, SqlState, error, interrupt, memory, types};
