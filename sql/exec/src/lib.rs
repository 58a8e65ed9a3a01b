//! The executor, `COPY`, and automatic statistics.

pub mod copy;
pub mod exec;
pub mod statistics;

use cairn_sql_catalog::{catalog, role, settings, storage};
use cairn_sql_expr::{expr, func};
use cairn_sql_parser::ast;
use cairn_sql_planner::{bind, plan};
use cairn_sql_types::{Result, SqlError, SqlState, batch, interrupt, memory, types};
